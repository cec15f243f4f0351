//! The options that give a new user its rights, for `access cert user` and `access token create`, and the warnings about risky rights.

use std::time::Duration;

use clap::Args;
use drachma_client::books::LedgerRef;
use drachma_protocol::format::FORMAT;
use drachma_protocol::model::{DEFAULT_MAX_AMOUNT, UserName, UserRole};
use drachma_tls::{AccessText, Directory, Keys, MaxAmount, NewUser};

use super::context::present;
use super::exit::Failure;
use super::globals::Globals;
use super::users::{self, Users};
use super::{configured, data_dir, output};
use crate::local::data;

/// How long the creation of a user waits for the cluster, which need not run.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// The rights of a new user.
#[derive(Args, Clone, Debug)]
pub(crate) struct RightsArgs {
    /// reader, poster, importer, forcer, manager, operator or admin; several are comma-separated
    #[arg(long, value_delimiter = ',')]
    pub(crate) role: Vec<UserRole>,
    /// The user's ledgers, comma-separated, such as `EUR,USD`; they must be defined [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "role")]
    ledgers: Option<Vec<LedgerRef>>,
    /// Prefixes of the user's transaction names, comma-separated: `shop` allows only `shop:...`; or `all`. Required
    /// with --ledgers [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "role")]
    names: Option<Vec<String>>,
    /// The user's keys, by their part before the first `/`, comma-separated; or `all` [default: none]
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "role")]
    keys: Vec<String>,
    /// The most that one transfer may move or hold, in smallest units; or `unlimited` [default: 2^88, from format level 2 on]
    #[arg(long, value_name = "AMOUNT", requires = "role")]
    max_amount: Option<MaxAmount>,
}

impl RightsArgs {
    /// The entry for `access.toml`; `None` without a role, which means an existing user.
    pub(crate) async fn user(
        self,
        name: &UserName,
        users: &Users<'_>,
        globals: &Globals,
    ) -> Result<Option<NewUser>, Failure> {
        let RightsArgs { role: roles, ledgers, names, keys, max_amount } = self;
        if ledgers.is_some() && names.is_none() {
            let why = "transaction names are shared by all ledgers, so it could look up or use up those of others";
            return Err(Failure::usage(format!("a user with --ledgers needs --names: {why}")).hint(format!(
                "`--names {name}` allows only names such as `{name}:order-1`; `--names all` allows every name"
            )));
        }
        let names = names.filter(|names| *names != ["all"]);
        let ledgers = match ledgers {
            Some(ledgers) => Some(numbers(&ledgers, users.directory, globals).await?),
            None => None,
        };
        let keys = if keys == ["all"] { Keys::All } else { Keys::Parts(keys) };
        let posts = roles
            .iter()
            .any(|role| matches!(role, UserRole::Poster | UserRole::Manager | UserRole::Importer | UserRole::Forcer));
        if max_amount.is_some()
            && users_level(users, globals).await.is_some_and(|level| MaxAmount::default_at(level).is_none())
        {
            return Err(Failure::failed("--max-amount needs format level 2: version 0.2.0 would not start with it")
                .hint("run `drachma cluster upgrade finish` first"));
        }
        let max_amount =
            if max_amount.is_none() && posts { default_max_amount(name, users, globals).await } else { max_amount };
        Ok((!roles.is_empty()).then(|| NewUser { name: name.clone(), roles, ledgers, keys, names, max_amount }))
    }
}

/// The bound of a new poster. Nodes of version 0.2.0 would refuse the file, so it is left out while they may come back.
async fn default_max_amount(name: &UserName, users: &Users<'_>, globals: &Globals) -> Option<MaxAmount> {
    let found = users_level(users, globals).await.and_then(MaxAmount::default_at);
    if found.is_none() {
        output::remark(format!(
            "warning: {name} gets no max_amount, because the cluster is not known to have format level 2; set it after \
             `drachma cluster upgrade finish`"
        ));
    }
    found
}

/// The format level that the users' settings may assume, if it is known.
async fn users_level(users: &Users<'_>, globals: &Globals) -> Option<u8> {
    // A file that cannot be read gets its own error.
    let is_new = users.is_adopted() || users.directory.read_access().map_or(true, |it| it.access().has_max_amounts());
    if is_new { Some(FORMAT) } else { level(users.directory, globals).await }
}

/// The lowest format level of the cluster's groups: from the running cluster, or else from data directories on this machine.
async fn level(directory: &Directory, globals: &Globals) -> Option<u8> {
    let settings = configured(globals).ok()?;
    let globals = Globals { timeout: globals.timeout.or(Some(LEVEL_TIMEOUT)), ..globals.clone() };
    let asked = async { users::connect(directory, &globals).await.ok()?.admin().cluster_map().await.ok() };
    asked.await.map(|map| map.founding_level()).or_else(|| {
        let is_local = !data::inspect(&settings, &data_dir(&globals, &settings)).ok()?.filled.is_empty();
        is_local.then(|| present(&globals, &settings).cluster_map().founding_level())
    })
}

/// The numbers of ledgers, as `access.toml` needs them. Only names are looked up in the cluster.
async fn numbers(ledgers: &[LedgerRef], directory: &Directory, globals: &Globals) -> Result<Vec<u32>, Failure> {
    let number = |ledger: &LedgerRef| if let LedgerRef::Number(number) = ledger { Some(*number) } else { None };
    let Some(name) = ledgers.iter().find(|ledger| number(ledger).is_none()) else {
        return Ok(ledgers.iter().filter_map(number).collect());
    };
    let context = users::connect(directory, globals).await.map_err(|failure| {
        Failure { message: format!("cannot look up the ledger {name}: {}", failure.message), ..failure }
            .hint("a name needs the running cluster: start it, or name it with --endpoints")
    })?;
    let mut numbers = Vec::new();
    for ledger in ledgers {
        numbers.push(context.books.ledger(ledger, Some(context.timeout)).await?.number);
    }
    Ok(numbers)
}

/// The warning if users of different ledgers can use up each other's transaction names.
pub(crate) fn shared_names(users: &AccessText) -> Option<String> {
    let [left, right] = users.access().shared_names()?;
    Some(format!(
        "{left} and {right} have no ledger in common, but can use up or cancel each other's transaction names: give each a \
         prefix with `names` in {}",
        users.place().display()
    ))
}

/// The warning if users can fill up accounts.
pub(crate) fn unbounded_posters(all: &AccessText) -> Option<String> {
    let users = Vec::from_iter(all.access().unbounded_posters().into_iter().map(UserName::as_str));
    (!users.is_empty()).then(|| {
        format!(
            "{} can block an account for good, by paying a huge amount to and fro: add \
             `max_amount = \"{DEFAULT_MAX_AMOUNT}\"` or less to each in {}; `max_amount = \"unlimited\"` accepts the risk. \
             Both need format level 2",
            users.join(", "),
            all.place().display()
        )
    })
}

/// Prints the warning of shared names.
pub(crate) fn warn_of_shared_names(users: &AccessText) {
    shared_names(users).into_iter().for_each(|warning| output::remark(format!("warning: {warning}")));
}
