//! The options that give a new user its rights, for `access cert user` and `access token create`, and the warnings
//! about risky rights.

use clap::Args;
use drachma_client::books::LedgerRef;
use drachma_config::TlsMode;
use drachma_protocol::model::{DEFAULT_MAX_AMOUNT, Permission, UserName, UserRole};
use drachma_tls::{AccessText, AllowedKeys, Directory, MaxAmount, NewUser};

use super::exit::Failure;
use super::globals::Globals;
use super::{output, settings_without_warnings, users};

/// The rights of a new user.
#[derive(Args, Clone, Debug)]
pub(crate) struct RightsArgs {
    /// reader, poster, importer, forcer, manager, operator, backup or admin; or single permissions: read, write, pay,
    /// refund, issue, backdate, force, open, control, books, authors, operate. Several are comma-separated
    #[arg(long, value_delimiter = ',')]
    pub(crate) role: Vec<UserRole>,
    /// The user's ledgers, comma-separated, such as `EUR,USD`; or `none`. They must be defined [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "role")]
    ledgers: Option<Vec<LedgerRef>>,
    /// Prefixes of the user's transaction names, comma-separated: `shop` allows only `shop:...`; or `all`. Required
    /// with --ledgers [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "role")]
    names: Option<Vec<String>>,
    /// The user's keys, by their part before the first `/`, comma-separated; or `all` [default: none; all for a backup]
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "role")]
    keys: Vec<String>,
    /// The most that one transfer may move or hold, in smallest units; or `unlimited` [default: 2^88]
    #[arg(long, value_name = "AMOUNT", requires = "role")]
    max_amount: Option<MaxAmount>,
}

impl RightsArgs {
    /// The entry for the access list; `None` without a role, which means an existing user.
    pub(crate) async fn user(
        self,
        name: &UserName,
        directory: &Directory,
        globals: &Globals,
    ) -> Result<Option<NewUser>, Failure> {
        let RightsArgs { role: roles, ledgers, names, keys, max_amount } = self;
        if ledgers.is_some() && names.is_none() {
            let reason = "transaction names are shared by all ledgers, so it could look up or use up those of others";
            return Err(Failure::usage(format!("a user with --ledgers needs --names: {reason}")).hint(format!(
                "`--names {name}` allows only names such as `{name}:order-1`; `--names all` allows every name. \
                 To read or refund payments, a user needs their prefixes too"
            )));
        }
        // This is only a warning, because a cluster gets its users before it changes over to TLS.
        let settings = settings_without_warnings(globals)?;
        if !roles.is_empty() && settings.tls_mode() != TlsMode::Required {
            output::remark(format!(
                "warning: {} does not require TLS, so a caller without a certificate still has every right",
                settings.origin()
            ));
        }
        let names = names.filter(|names| *names != ["all"]);
        let ledgers = match ledgers {
            Some(ledgers) if ledgers.iter().all(|ledger| ledger.to_string() == "none") => Some(Vec::new()),
            Some(ledgers) => Some(resolve_ledgers(&ledgers, directory, globals).await?),
            None => None,
        };
        let needs_all_keys = keys.is_empty() && roles == [UserRole::Backup];
        let keys = if keys == ["all"] || needs_all_keys { AllowedKeys::All } else { AllowedKeys::Parts(keys) };
        let posts = roles.iter().any(|role| role.permissions().has(Permission::Pay));
        let max_amount = max_amount.or(posts.then_some(MaxAmount::DEFAULT));
        Ok((!roles.is_empty()).then(|| NewUser { name: name.clone(), roles, ledgers, keys, names, max_amount }))
    }
}

/// The numbers of ledgers, with the names that were given. Only names are looked up in the cluster.
async fn resolve_ledgers(
    ledgers: &[LedgerRef],
    directory: &Directory,
    globals: &Globals,
) -> Result<Vec<(u32, Option<String>)>, Failure> {
    let number = |ledger: &LedgerRef| if let LedgerRef::Number(number) = ledger { Some((*number, None)) } else { None };
    let Some(name) = ledgers.iter().find(|ledger| number(ledger).is_none()) else {
        return Ok(ledgers.iter().filter_map(number).collect());
    };
    let context = users::connect(directory, globals).await.map_err(|failure| {
        Failure { message: format!("cannot look up the ledger {name}: {}", failure.message), ..failure }
            .hint("a name needs the running cluster: start it, or name it with --endpoints")
    })?;
    let mut numbers = Vec::new();
    for ledger in ledgers {
        let found = context.books.ledger(ledger, Some(context.timeout)).await?;
        numbers.push(number(ledger).unwrap_or((found.number, Some(ledger.to_string()))));
    }
    Ok(numbers)
}

/// The warning if users of different ledgers can use up each other's transaction names.
pub(crate) fn shared_names_warning(users: &AccessText) -> Option<String> {
    let [left, right] = users.access().shared_names()?;
    Some(format!(
        "{left} and {right} have no ledger in common, but can use up or cancel each other's transaction names: give each a \
         prefix with `names` in {}",
        users.place().display()
    ))
}

/// The warning for users without a `max_amount`, who could exhaust an account's debit and credit totals.
pub(crate) fn unbounded_posters_warning(all: &AccessText) -> Option<String> {
    let users: Vec<_> = all.access().unbounded_posters().into_iter().map(UserName::as_str).collect();
    (!users.is_empty()).then(|| {
        format!(
            "{} can block an account for good, by paying a huge amount to and fro: add \
             `max_amount = \"{DEFAULT_MAX_AMOUNT}\"` or less to each in {}; `max_amount = \"unlimited\"` accepts the risk",
            users.join(", "),
            all.place().display()
        )
    })
}

pub(crate) fn warn_of_shared_names(users: &AccessText) {
    if let Some(warning) = shared_names_warning(users) {
        output::remark(format!("warning: {warning}"));
    }
}
