//! `drachma cert`: creates and shows certificates. It needs a running cluster only to look up the names of ledgers.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use drachma_config::{Settings, TlsMode};
use drachma_formats::literals::{LedgerWord, read};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{DEFAULT_MAX_AMOUNT, UserName, UserRole};
use drachma_tls::files::{self, Protection};
use drachma_tls::{
    Certificate, Directory, FileError, JOIN_DAYS, Keys, MaxAmount, NODE_DAYS, NewUser, USER_DAYS, expiry,
};

use super::context::present;
use super::{Context, block_on, configured, data_dir, settings};
use crate::exit::{Exit, Failure, Outcome};
use crate::globals::Globals;
use crate::local::{data, tls};
use crate::named::request;
use crate::output::{self, Cell, Format};

/// How long the creation of a user waits for the cluster, which need not run.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(2);

/// `drachma cert`.
#[derive(Args, Clone, Debug)]
pub struct CertArgs {
    /// Directory with the certificates [default: from the configuration]
    #[arg(long, global = true, value_name = "DIR", value_parser = crate::files::local())]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum CertCommand {
    /// Create any missing files: the CA, one identity file per node, owner.pem and access.toml
    Create,
    /// Add a user to access.toml and create NAME.pem; without --role, renew the certificate of an existing user
    User(UserArgs),
    /// Issue new identity files for nodes or users
    Renew {
        /// Nodes and users, such as `n1 n10 payments`
        #[arg(required = true)]
        names: Vec<UserName>,
        /// Validity of the certificates [default: 3653 for nodes, 365 for users]
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=7300))]
        days: Option<u16>,
    },
    /// Show names, serial numbers and expiry dates; exit status 1 if a certificate in use is due for renewal
    Show {
        /// An identity file [default: all in the directory]
        file: Option<PathBuf>,
    },
    /// Create a new node's identity file: its key, its certificate and the cluster's addresses
    Join {
        /// The new node, such as n10
        node: NodeId,
        /// The node's failure domain, such as a rack
        #[arg(long, value_name = "NAME", value_parser = drachma_config::zone)]
        zone: Option<String>,
    },
}

#[derive(Args, Clone, Debug)]
struct UserArgs {
    /// Lower-case letters, digits and hyphens
    name: UserName,
    #[command(flatten)]
    rights: RightsArgs,
    /// Validity of the certificate
    #[arg(long, default_value_t = USER_DAYS, value_parser = clap::value_parser!(u16).range(1..=7300))]
    days: u16,
}

/// The rights of a new user.
#[derive(Args, Clone, Debug)]
pub(super) struct RightsArgs {
    /// reader, poster, importer, manager or operator; several are comma-separated
    #[arg(long, value_delimiter = ',')]
    role: Vec<UserRole>,
    /// The user's ledgers, comma-separated, such as `EUR,840`; names need a running cluster [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = read::<LedgerWord>, requires = "role")]
    ledgers: Option<Vec<LedgerWord>>,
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
    pub(super) fn user(
        self,
        name: &UserName,
        directory: &Directory,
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
        let ledgers = ledgers.map(|ledgers| numbers(&ledgers, directory, globals)).transpose()?;
        let keys = if keys == ["all"] { Keys::All } else { Keys::Parts(keys) };
        let posts = roles.iter().any(|role| matches!(role, UserRole::Poster | UserRole::Manager | UserRole::Importer));
        let max_amount = max_amount.or_else(|| posts.then(|| default_max_amount(name, directory, globals))?);
        Ok((!roles.is_empty()).then(|| NewUser { name: name.clone(), roles, ledgers, keys, names, max_amount }))
    }
}

/// The bound of a new poster. Nodes of version 0.2.0 would refuse the file, so it is left out while they may come back.
fn default_max_amount(name: &UserName, directory: &Directory, globals: &Globals) -> Option<MaxAmount> {
    // A file that cannot be read gets its own error.
    let is_new = directory.read_access().map_or(true, |(_, access)| access.has_max_amounts());
    let found = if is_new { Some(FORMAT) } else { level(directory, globals) }.and_then(MaxAmount::default_at);
    if found.is_none() {
        output::remark(format!(
            "warning: {name} gets no max_amount, because the cluster is not known to have format level 2; set it after \
             `drachma upgrade finish`"
        ));
    }
    found
}

/// The lowest format level of the cluster's groups: from the running cluster, or else from data directories on this machine.
fn level(directory: &Directory, globals: &Globals) -> Option<u8> {
    let settings = configured(globals).ok()?;
    let identity = tls::identity(&settings, globals.identity.as_deref(), directory.owner()).file();
    let globals = Globals { identity, timeout: globals.timeout.or(Some(LEVEL_TIMEOUT)), ..globals.clone() };
    let asked = block_on(async { Ok(Context::connect(&globals).await?.admin().cluster_map().await?.founding_level()) });
    asked.ok().or_else(|| {
        let is_local = !data::inspect(&settings, &data_dir(&globals, &settings)).ok()?.filled.is_empty();
        is_local.then(|| present(&globals, &settings).cluster_map().founding_level())
    })
}

/// The numbers of ledgers, as `access.toml` needs them. Only names are looked up in the cluster.
fn numbers(ledgers: &[LedgerWord], directory: &Directory, globals: &Globals) -> Result<Vec<u32>, Failure> {
    let Some(name) = ledgers.iter().find_map(LedgerWord::name) else {
        return Ok(ledgers.iter().filter_map(LedgerWord::number).collect());
    };
    // With --dir, the owner's file is not where the configuration says.
    let identity = tls::identity(&configured(globals)?, globals.identity.as_deref(), directory.owner()).file();
    block_on(async {
        let context = Context::connect(&Globals { identity, ..globals.clone() }).await.map_err(|failure| {
            Failure { message: format!("cannot look up the ledger {name}: {}", failure.message), ..failure }
                .hint("a name needs the running cluster: start it, or name it with --endpoints. A number, such as 978, needs none")
        })?;
        let mut numbers = Vec::new();
        for ledger in ledgers {
            numbers.push(context.books.ledger(&request::ledger(ledger), Some(context.timeout)).await?.number);
        }
        Ok(numbers)
    })
}

/// The warning if users of different ledgers can use up each other's transaction names.
pub(super) fn shared_names(directory: &Directory) -> Option<String> {
    let (_, access) = directory.read_access().ok()?;
    let [left, right] = access.shared_names()?;
    Some(format!(
        "{left} and {right} have no ledger in common, but can use up or cancel each other's transaction names: give each a \
         prefix with `names` in {}",
        directory.access().display()
    ))
}

/// The warning if users can fill up accounts.
pub(super) fn unbounded_posters(directory: &Directory) -> Option<String> {
    let (_, access) = directory.read_access().ok()?;
    let users = Vec::from_iter(access.unbounded_posters().into_iter().map(UserName::as_str));
    (!users.is_empty()).then(|| {
        format!(
            "{} can block an account for good, by paying a huge amount to and fro: after `drachma upgrade finish`, add \
             `max_amount = \"{DEFAULT_MAX_AMOUNT}\"` or less to each in {}; `max_amount = \"unlimited\"` accepts the risk",
            users.join(", "),
            directory.access().display()
        )
    })
}

/// Prints the warning of shared names.
pub(super) fn warn_of_shared_names(directory: &Directory) {
    shared_names(directory).into_iter().for_each(|warning| output::remark(format!("warning: {warning}")));
}

/// Runs a `cert` command.
///
/// # Errors
/// Exit status 2 if a file is unusable, or the CA's key is not on this machine.
pub fn cert(args: CertArgs, globals: &Globals) -> Outcome {
    let mut settings = settings(globals)?;
    if args.dir.is_some() {
        settings = settings.with_tls_dir(args.dir);
    }
    let directory = tls::directory(&settings, &data_dir(globals, &settings));
    let (created, advice) = match args.command {
        CertCommand::Show { file: Some(file) } => return show(&[file], globals.output),
        CertCommand::Show { file: None } => return show(&all_in(directory.path())?, globals.output),
        CertCommand::Create => create(&directory, &settings, &present(globals, &settings))?,
        CertCommand::User(args) => user(&directory, args, globals)?,
        CertCommand::Renew { names, days } => renew(&directory, &names, days)?,
        CertCommand::Join { node: NodeId(0), .. } => return Err(Failure::usage("nodes are numbered from n1")),
        CertCommand::Join { node, zone } => {
            let settings = present(globals, &settings);
            let seeds =
                if globals.endpoints.is_empty() { settings.seeds(Some(node)) } else { globals.endpoints.clone() };
            let advice =
                format!("This file contains the key of {node}: keep it secret. Use it within {JOIN_DAYS} days");
            (vec![directory.join(node, &seeds, zone.as_deref())?], advice)
        }
    };
    let rows: Vec<Vec<Cell>> = created.iter().map(|file| vec![Cell::text(file.display())]).collect();
    if !rows.is_empty() {
        output::print(globals.output, &["created"], &rows)?;
    }
    if globals.output == Format::Table {
        output::remark(advice);
    }
    Ok(Exit::Done)
}

/// The new files, and what to do next.
type Created = (Vec<PathBuf>, String);

fn create(directory: &Directory, settings: &Settings, present: &Settings) -> Result<Created, FileError> {
    let nodes: Vec<NodeId> = settings.nodes().iter().map(|node| node.id).collect();
    let created = directory.complete(&nodes, present.cluster_map().founding_level())?;
    let mut advice = match created.is_empty() {
        true => "Nothing is missing. `drachma cert renew` replaces certificates".to_owned(),
        false => {
            "Copy access.toml and its own file to each node. Keep ca.key on a machine that runs no node".to_owned()
        }
    };
    if settings.tls_mode() == TlsMode::Off {
        advice += &format!("\nTLS is still off: set `mode` in [tls] of {}", settings.origin());
    }
    Ok((created, advice))
}

fn user(directory: &Directory, args: UserArgs, globals: &Globals) -> Result<Created, Failure> {
    let UserArgs { name, rights, days } = args;
    // The file is the only record of the serial number.
    let old = certificates(&directory.identity(&name)).ok().and_then(|all| all.into_iter().next());
    let serial = old.map(|old| format!(" ({})", old.serial)).unwrap_or_default();
    let Some(user) = rights.user(&name, directory, globals)? else {
        let advice = format!("The previous certificate{serial} stays valid unless you revoke it in access.toml");
        return Ok((vec![directory.renew_user(&name, days)?], advice));
    };
    let mut advice = format!(
        "Added {name} to {}; copy that to nodes on other machines. Nodes read it within two seconds",
        directory.access().display()
    );
    if !serial.is_empty() {
        advice +=
            &format!("\nEarlier certificates of {name}{serial} are valid again unless you revoke them in access.toml");
    }
    let file = directory.add_user(&user, days)?;
    warn_of_shared_names(directory);
    Ok((vec![file], advice))
}

fn renew(directory: &Directory, names: &[UserName], days: Option<u16>) -> Result<Created, FileError> {
    let renew = |name: &UserName| match name.as_str().parse() {
        Ok(node) => directory.renew_node(node, days.unwrap_or(NODE_DAYS)),
        Err(_) => directory.renew_user(name, days.unwrap_or(USER_DAYS)),
    };
    let advice = "Replace the file that each node or program uses; none needs a restart. The previous certificates stay valid \
                  unless you revoke them in access.toml";
    Ok((names.iter().map(renew).collect::<Result<_, _>>()?, advice.to_owned()))
}

fn all_in(directory: &Path) -> Result<Vec<PathBuf>, FileError> {
    let wrong = |what: String| FileError::new(directory, format!("{what}; `drachma cert create` creates certificates"));
    let entries = std::fs::read_dir(directory).map_err(|error| wrong(error.to_string()))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "pem"));
    files.sort();
    if files.is_empty() { Err(wrong("no .pem files".to_owned())) } else { Ok(files) }
}

fn certificates(file: &Path) -> Result<Vec<Certificate>, FileError> {
    Certificate::all_in(&files::read(file, Protection::None)?).map_err(|message| FileError::new(file, message))
}

fn show(files: &[PathBuf], format: Format) -> Outcome {
    let (mut rows, mut seen, mut exit) = (Vec::new(), std::collections::BTreeSet::new(), Exit::Done);
    for file in files {
        let all = certificates(file)?;
        // A file without an owner, such as ca.pem, uses all its certificates.
        let path = all.first().filter(|own| !own.is_authority).map(|own| own.path(all[1..].iter()));
        for certificate in &all {
            let is_used = path.as_ref().is_none_or(|path| path.iter().any(|it| std::ptr::eq(*it, certificate)));
            let Certificate { names, title, serial, begins, expires, is_authority, .. } = certificate.clone();
            // Every file contains the CA.
            if is_authority && !seen.insert((title.clone(), serial.clone(), is_used)) {
                continue;
            }
            let problem = match drachma_tls::now() {
                _ if !is_used => Some("only trusted; not an issuer of this file's certificate".to_owned()),
                now if now < begins => Some("is not valid yet".to_owned()),
                now => (certificate.due() <= now).then(|| expiry(u64::try_from(expires - now).unwrap_or(0))),
            };
            if is_used && problem.is_some() {
                exit = Exit::Failed;
            }
            rows.push(vec![
                Cell::text(file.display()),
                Cell::Text(if names.is_empty() { title } else { names.join(", ") }),
                Cell::Text(serial),
                Cell::Moment(u64::try_from(expires).unwrap_or(0).saturating_mul(1_000_000)),
                Cell::maybe(problem),
            ]);
        }
    }
    output::print(format, &["file", "names", "serial", "expires", "remark"], &rows)?;
    Ok(exit)
}
