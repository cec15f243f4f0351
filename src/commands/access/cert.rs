//! `drachma access cert`: creates, revokes and shows certificates.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::UserName;
use drachma_tls::files::{self, Protection};
use drachma_tls::{
    Certificate, Denial, Directory, FileError, JOIN_DAYS, MAX_DAYS, NODE_DAYS, Serial, USER_DAYS, expiry_warning,
};

use super::replace_ca::{ReplaceCaArgs, replace_ca};
use crate::cli::block_on;
use crate::cli::context::current_settings;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::grants::{RightsArgs, warn_of_shared_names};
use crate::cli::output::{self, Cell, Format};
use crate::cli::users::{self, UserStore};

/// `drachma access cert`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CertArgs {
    /// Directory with the certificates [default: from the configuration]
    #[arg(long, global = true, value_name = "DIR", value_parser = crate::cli::files::local())]
    dir: Option<PathBuf>,
    #[command(subcommand)]
    command: CertCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum CertCommand {
    /// Create any missing files: the CA, one identity file per node, owner.pem and access.toml
    Create,
    /// Add a user and create NAME.pem; without --role, renew the certificate of an existing user
    User(UserArgs),
    /// Issue new identity files for nodes or users
    Renew {
        /// Nodes and users, such as `n1 n10 payments`
        #[arg(required = true)]
        names: Vec<UserName>,
        /// Validity in days [default: that of the previous file, or else 3653 for nodes and 365 for users]
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_DAYS)))]
        days: Option<u16>,
    },
    /// Replace the CA in steps, while the cluster serves
    ReplaceCa(ReplaceCaArgs),
    /// Revoke a certificate of a user or node
    Revoke {
        /// The user or node
        name: UserName,
        /// The serial number, from `access cert show` or a node's log [default: that of NAME.pem]
        #[arg(long)]
        serial: Option<Serial>,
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
    /// Validity in days [default: 365, or that of the previous file for a renewal]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_DAYS)))]
    days: Option<u16>,
}

/// Runs an `access cert` command.
///
/// # Errors
/// Exit status 2 if a file is unusable, or the CA's key is not on this machine.
pub(crate) fn cert(args: CertArgs, globals: &Globals) -> Outcome {
    let (settings, directory) = users::directory(args.dir, globals)?;
    let files = match args.command {
        CertCommand::Show { file: Some(file) } => return show(&[file], globals.output),
        CertCommand::Show { file: None } => return show(&directory.pem_files()?, globals.output),
        CertCommand::Create => create(&directory, &settings)?,
        CertCommand::User(args) => return block_on(user(&directory, args, globals)),
        CertCommand::ReplaceCa(args) => return block_on(replace_ca(&directory, args, globals)),
        CertCommand::Revoke { name, serial } => return block_on(revoke(&directory, name, serial, globals)),
        CertCommand::Renew { names, days } => block_on(renew(&directory, &names, days, globals))?,
        CertCommand::Join { node: NodeId(0), .. } => return Err(Failure::usage("nodes are numbered from n1")),
        CertCommand::Join { node, zone } => {
            let settings = current_settings(globals, &settings);
            let seeds =
                if globals.endpoints.is_empty() { settings.seeds(Some(node)) } else { globals.endpoints.clone() };
            let advice =
                format!("This file contains the key of {node}: keep it secret. Use it within {JOIN_DAYS} days");
            CreatedFiles { created: vec![directory.join(node, &seeds, zone.as_deref())?], advice }
        }
    };
    print(files, globals)
}

fn print(CreatedFiles { created, advice }: CreatedFiles, globals: &Globals) -> Outcome {
    let rows: Vec<Vec<Cell>> = created.iter().map(|file| vec![Cell::text(file.display())]).collect();
    if !rows.is_empty() {
        output::print(globals.output, &["created"], &rows)?;
    }
    if globals.output == Format::Table && !advice.is_empty() {
        output::remark(advice);
    }
    Ok(Exit::Done)
}

struct CreatedFiles {
    created: Vec<PathBuf>,
    /// What the user should do next.
    advice: String,
}

fn create(directory: &Directory, settings: &Settings) -> Result<CreatedFiles, FileError> {
    let nodes: Vec<NodeId> = settings.nodes().iter().map(|node| node.id).collect();
    let created = directory.create_missing(&nodes, settings.restored_users().map(|users| users.text.as_str()))?;
    let mut advice = if created.is_empty() {
        "Nothing is missing. `drachma access cert renew` replaces certificates".to_owned()
    } else {
        "Copy access.toml and its own file to each node. Keep ca.key on a machine that runs no node".to_owned()
    };
    if settings.tls_mode() == TlsMode::Off {
        advice += &format!("\nTLS is still off: set `mode` in [tls] of {}", settings.origin());
    }
    Ok(CreatedFiles { created, advice })
}

async fn user(directory: &Directory, args: UserArgs, globals: &Globals) -> Outcome {
    let UserArgs { name, rights, days } = args;
    if name.as_str().parse::<NodeId>().is_ok() && rights.role.is_empty() {
        return Err(Failure::usage(format!("{name} is a node"))
            .hint(format!("`drachma access cert renew {name}` renews its certificate")));
    }
    let old = directory.serial(&name).ok();
    let unless = |old| format!("unless you run `drachma access cert revoke {name} --serial {old}`");
    if rights.role.is_empty() {
        let CreatedFiles { created, advice } = renew(directory, std::slice::from_ref(&name), days, globals).await?;
        let advice = old.map_or(advice, |old| format!("The previous certificate stays valid {}", unless(old)));
        return print(CreatedFiles { created, advice }, globals);
    }
    let user = rights.user(&name, directory, globals).await?.expect("it has a role");
    let users = UserStore::find(directory, globals).await?;
    let changed = users.change(|users, _| directory.add_user(users, &user, days.unwrap_or(USER_DAYS))).await?;
    let advice = old.map(|old| format!("Earlier certificates of {name} are valid again {}", unless(old)));
    print(CreatedFiles { created: vec![changed.result.clone()], advice: advice.unwrap_or_default() }, globals)?;
    warn_of_shared_names(&changed.users);
    users.report_change(&format!("Added {name} to"), &changed).await
}

async fn revoke(directory: &Directory, name: UserName, serial: Option<Serial>, globals: &Globals) -> Outcome {
    let serial = serial.map_or_else(|| directory.serial(&name), Ok);
    let serial =
        serial.map_err(|error| Failure::from(error).hint("--serial names a certificate whose file is elsewhere"))?;
    let admin = users::connect_for_list(directory, globals).await?;
    let denial = Denial::Certificate(serial.clone());
    let exit = users::revoke(&admin, directory, &denial, |users| users.revoke_certificate(&name, &serial)).await?;
    output::print(globals.output, &["name", "revoked"], &[vec![Cell::text(name), Cell::text(serial)]])?;
    Ok(exit)
}

async fn renew(
    directory: &Directory,
    names: &[UserName],
    days: Option<u16>,
    globals: &Globals,
) -> Result<CreatedFiles, Failure> {
    let mut created = Vec::new();
    for name in names {
        let days = days.or_else(|| directory.lifetime(name));
        if let Ok(node) = name.as_str().parse() {
            created.push(directory.renew_node(node, days.unwrap_or(NODE_DAYS))?);
            continue;
        }
        // Files come first, because the certificate with which to ask the cluster may be the one that has expired.
        let mut known = users::last_seen(directory).into_iter().chain(directory.read_access());
        let users = match known.find(|users| users.access().has(name)) {
            Some(users) => users,
            None => UserStore::find(directory, globals).await?.read().await?,
        };
        created.push(directory.renew_user(&users, name, days.unwrap_or(USER_DAYS))?);
        if days.is_none() {
            output::remark(format!(
                "{name} had no file here, so the new one lasts {USER_DAYS} days; --days changes that"
            ));
        }
    }
    let advice = "Replace the file that each node or program uses; none needs a restart. The previous certificates stay valid \
                  unless you revoke them with `drachma access cert revoke`";
    Ok(CreatedFiles { created, advice: advice.to_owned() })
}

fn certificates(file: &Path) -> Result<Vec<Certificate>, FileError> {
    Certificate::all_in(&files::read(file, Protection::None)?).map_err(|message| FileError::new(file, message))
}

fn show(files: &[PathBuf], format: Format) -> Outcome {
    let mut rows = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    let mut exit = Exit::Done;
    for file in files {
        let all = certificates(file)?;
        // An identity file uses only the chain from its own certificate to a root.
        // A file without an owner, such as ca.pem, uses all its certificates.
        let chain = all.first().filter(|own| !own.is_authority).map(|own| own.path(all[1..].iter()));
        for certificate in &all {
            let is_used = chain.as_ref().is_none_or(|chain| chain.iter().any(|link| std::ptr::eq(*link, certificate)));
            let Certificate { names, title, serial, not_before, expires, is_authority, .. } = certificate.clone();
            // Every file contains the CA.
            if is_authority && !seen.insert((title.clone(), serial.clone(), is_used)) {
                continue;
            }
            let problem = match drachma_tls::now() {
                _ if !is_used => Some("only trusted; not an issuer of this file's certificate".to_owned()),
                now if now < not_before => Some("is not valid yet".to_owned()),
                now => (certificate.renewal_due_at() <= now)
                    .then(|| expiry_warning(u64::try_from(expires - now).unwrap_or(0))),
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
