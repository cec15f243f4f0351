//! Exports and replaces the cluster's access list, and shows where it is in force.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use drachma_admin::Admin;
use drachma_admin::access::{AccessList, AccessPage, AccessVersion};
use drachma_backup::Backup;
use drachma_node::storage::{self, StoredAccess};
use drachma_protocol::ids::NodeId;
use drachma_tls::files::{self, Protection};
use drachma_tls::{AccessText, Denial, Directory, FileError, LIST, ledger_entry, named_ledgers};

use crate::cli::accounts::ledger_name;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::grants::warn_of_shared_names;
use crate::cli::output::{self, Cell, Format};
use crate::cli::users::{self, UserStore, change_failure, split_header, store_first_list};
use crate::cli::{Context, block_on};

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ListCommand {
    /// Print the access list, to read or edit it
    Export {
        /// Print this node's list [default: the newest]
        #[arg(long, value_name = "NODE")]
        from: Option<NodeId>,
        /// Read it from a node's data directory; the cluster need not run
        #[arg(long, value_name = "DIR", value_parser = crate::cli::files::local(), conflicts_with = "from")]
        offline: Option<PathBuf>,
        /// Read the newest list of this backup; the cluster need not run
        #[arg(
            long,
            value_name = "URL",
            value_parser = crate::cli::files::location,
            conflicts_with_all = ["from", "offline"]
        )]
        backup: Option<String>,
        /// The file with that backup's encryption key
        #[arg(long, value_name = "FILE", requires = "backup")]
        key: Option<PathBuf>,
    },
    /// Replace the access list by an edited export; refused if the list has changed since
    Apply {
        /// The edited output of `access export`; any access.toml if the cluster has no list
        #[arg(value_parser = crate::cli::files::local())]
        file: PathBuf,
    },
    /// Show which list each node has in force; exit status 3 unless all have the newest
    Status,
}

/// Runs an `access` command.
///
/// # Errors
/// Exit status 1 if a change is refused, 2 if a file is unusable, 3 if the placement group is down.
pub(super) fn run(command: ListCommand, dir: Option<PathBuf>, globals: &Globals) -> Outcome {
    if let ListCommand::Export { offline: Some(data), .. } = &command {
        let StoredAccess { list, denials } = storage::stored_access(data).map_err(Failure::usage)?;
        let list = list.ok_or_else(|| Failure::failed(format!("{} has no intact access list", data.display())))?;
        return print(&list, denials);
    }
    if let ListCommand::Export { backup: Some(url), key, .. } = &command {
        return block_on(async {
            let saved = Backup::open(url, key.as_deref()).await?.users().await?;
            let list = saved.list.ok_or_else(|| Failure::failed(format!("{url} has no access list")))?;
            print(&list, saved.denials)
        });
    }
    let (_, directory) = users::directory(dir, globals)?;
    block_on(async {
        let context = users::connect(&directory, globals).await?;
        let admin = context.admin();
        match command {
            ListCommand::Export { from, .. } => export(&admin, from).await,
            ListCommand::Apply { file } => apply(&context, &directory, &file, globals.output).await,
            ListCommand::Status => status(&admin, globals.output).await,
        }
    })
}

async fn export(admin: &Admin, from: Option<NodeId>) -> Outcome {
    let survey = users::survey(admin).await?;
    let list = match from {
        _ if !survey.has_list() => return Err(no_list()),
        Some(node) => survey.list_on(node).ok_or_else(|| Failure::unavailable(format!("{node} has sent no list")))?,
        None => survey.newest()?,
    };
    print(&list, survey.pages().flat_map(|(_, page)| page.denials.clone()))
}

fn print(list: &AccessList, denials: impl IntoIterator<Item = String>) -> Outcome {
    output::value(users::exported(list).trim_end().as_bytes())?;
    users::warn_of_direct_revocations(&list.text, denials);
    Ok(Exit::Done)
}

fn no_list() -> Failure {
    Failure::failed("the cluster has no access list, because it was created without TLS")
        .hint("`drachma access apply FILE` gives it one")
}

/// Reads an edited list, and adds the numbers of the ledgers that it names. Those that the `present` list has are not
/// looked up again, so that other edits need neither the ledgers' groups nor the right to read them.
async fn with_ledger_numbers(context: &Context, path: &Path, present: &str) -> Result<String, Failure> {
    let mut text = files::read(path, Protection::Trusted)?;
    let known = named_ledgers(present);
    for (name, written) in named_ledgers(&text) {
        if written.is_some() && known.get(&name) == Some(&written) {
            continue;
        }
        let invalid = |reason: &str| FileError::new(path, format!("the ledger {name}: {reason}"));
        let ledger = ledger_name(&name).map_err(|reason| invalid(&reason))?.into();
        let number = context.books.ledger(&ledger, Some(context.timeout)).await?.number;
        match written {
            None => text += &ledger_entry(&name, number),
            Some(written) if written == number => {}
            Some(_) => return Err(invalid("its [[ledger]] table has the wrong number; remove that table").into()),
        }
    }
    Ok(text)
}

async fn apply(context: &Context, directory: &Directory, path: &Path, format: Format) -> Outcome {
    let admin = context.admin();
    let survey = users::survey(&admin).await?;
    let present = survey.current().ok().flatten().map(|list| list.text).unwrap_or_default();
    let file = AccessText::parse(with_ledger_numbers(context, path, &present).await?, path, directory.domain())?;
    let (exported, text) = split_header(file.text());
    let edited = AccessText::parse(text.to_owned(), Path::new(LIST), directory.domain())?;
    edited.check_as_list().map_err(Failure::failed)?;
    // Accept only an export of the current list. An older file would undo the revocations made since.
    let check_exported = |present: Option<AccessVersion>| match present {
        Some(version) if exported != Some(&version.to_string()) => Err(FileError::new(
            path,
            format!(
                "it is no export of the present list, {version}: repeat your edits in a new `drachma access export`"
            ),
        )),
        _ => Ok(()),
    };
    if survey.current().map_err(change_failure)?.is_none() {
        check_exported(survey.agreed().ok().map(|list| list.version))?;
        return store_first_list(&admin, directory, text.to_owned()).await;
    }
    let users = UserStore::of(directory, admin, format);
    let changed = users.change(|present, version| {
        check_exported(version)?;
        // Keep the revocations of removed users. Otherwise adding such a user again would revive its stolen
        // certificates.
        let kept = present.access().revoked_of_removed(edited.access()).map(Denial::Certificate).collect();
        present.clone_from(&edited);
        present.revoke_denied(&kept)
    });
    let changed = changed.await?;
    warn_of_shared_names(&changed.users);
    users.report_change(&format!("Stored {} as", path.display()), &changed).await
}

async fn status(admin: &Admin, format: Format) -> Outcome {
    let survey = users::survey(admin).await?;
    let newest = survey.current().ok().flatten().map(|list| list.version);
    let state = |page: &Option<AccessPage>| match page {
        None => "no response",
        Some(_) if !survey.has_list() => "no list",
        Some(_) if newest.is_none() => "unconfirmed",
        Some(page) if page.version == newest => "newest",
        Some(_) => "stale",
    };
    let row = |(node, page): (&NodeId, &Option<AccessPage>)| {
        let AccessPage { version, denials, rescuers, .. } = page.clone().unwrap_or_default();
        vec![
            Cell::text(node),
            Cell::maybe(version),
            Cell::text(state(page)),
            Cell::list(&denials),
            Cell::list(&rescuers),
        ]
    };
    let rows: Vec<_> = survey.nodes.iter().map(row).collect();
    output::print(format, &["node", "list", "state", "revoked_directly", "rescue"], &rows)?;
    let is_good = survey.nodes.values().all(|page| ["newest", "no list"].contains(&state(page)));
    Ok(if is_good { Exit::Done } else { Exit::Unavailable })
}
