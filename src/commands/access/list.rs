//! Adopts, exports and replaces the cluster's access list, and shows where it is in force.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Subcommand;
use drachma_actors::storage::{self, StoredAccess};
use drachma_admin::access::{AccessList, AccessPage, Survey};
use drachma_admin::{Admin, Error};
use drachma_protocol::ids::NodeId;
use drachma_tls::{AccessText, Denial, Directory, FileError, LIST};
use tokio::time::sleep;

use crate::cli::block_on;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::grants::warn_of_shared_names;
use crate::cli::output::{self, Cell, Format};
use crate::cli::users::{self, PAUSE, Users, advised, seed, split_header, without_header};

/// The advice if nodes are silent that may be healthy.
const UPGRADE_FIRST: &str =
    "nodes of version 0.2.0 do not respond to this: upgrade them, and run `drachma cluster upgrade finish` first";

#[derive(Clone, Debug, Subcommand)]
pub(super) enum ListCommand {
    /// Store access.toml in the cluster; from then on, one command changes the users on all nodes
    #[command(after_help = "It needs the role admin and format level 2, and cannot be undone.")]
    Adopt {
        /// The users [default: access.toml, if all nodes have the same; after `cluster placement reset`, the list that they agree on]
        #[arg(value_parser = crate::cli::files::local())]
        file: Option<PathBuf>,
    },
    /// Print the access list, to edit it, or as the access.toml of a restored cluster
    Export {
        /// Print this node's list [default: the newest]
        #[arg(long, value_name = "NODE")]
        from: Option<NodeId>,
        /// Read it from a node's data directory; the cluster need not run
        #[arg(long, value_name = "DIR", value_parser = crate::cli::files::local(), conflicts_with = "from")]
        offline: Option<PathBuf>,
    },
    /// Replace the access list by an edited export; refused if the list has changed since
    Apply {
        /// The edited output of `access export`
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
    let (_, directory) = users::directory(dir, globals)?;
    block_on(async {
        let admin = users::connect(&directory, globals).await?.admin();
        match command {
            ListCommand::Adopt { file } => adopt(&admin, &directory, file.as_deref()).await,
            ListCommand::Export { from, .. } => export(&admin, from).await,
            ListCommand::Apply { file } => apply(&Users::of(&directory, admin, globals.output), &file).await,
            ListCommand::Status => status(&admin, globals.output).await,
        }
    })
}

async fn adopt(admin: &Admin, directory: &Directory, file: Option<&Path>) -> Outcome {
    let survey = users::survey(admin).await?;
    let unanswered = |error: Error| match error {
        Error::PlacementDown(_) if !survey.is_adopted() => {
            Failure::unavailable("too few nodes of the placement group respond").hint(UPGRADE_FIRST)
        }
        error => advised(error),
    };
    if let Some(list) = survey.current().map_err(unanswered)? {
        users::remember(directory, &list);
        return Err(Failure::failed(format!("the cluster already has access list {}", list.version))
            .hint("`drachma access export` and `drachma access apply` change it"));
    }
    let text = match file {
        Some(file) => without_header(&directory.read_file(file)?),
        None if survey.is_adopted() => survey.agreed()?.text,
        None => shared_file(admin, directory).await?,
    };
    seed(admin, directory, text).await
}

/// The text of `access.toml`, once all nodes that respond have it. An old copy would revive revoked tokens.
async fn shared_file(admin: &Admin, directory: &Directory) -> Result<String, Failure> {
    let (file, end) = (directory.read_access()?, Instant::now() + admin.timeout());
    loop {
        let survey = Survey::take(admin, false).await;
        let others = survey.pages().filter(|(_, page)| page.file_hash != file.access().hash());
        let others = Vec::from_iter(others.map(|(node, _)| node));
        if others.is_empty() {
            return Ok(without_header(&file));
        }
        if Instant::now() >= end {
            let path = directory.access();
            return Err(Failure::failed(format!("{} is not in force on {}", path.display(), output::list(others)))
                .hint("compare it with their files; `drachma access adopt FILE` takes a file without this check"));
        }
        sleep(PAUSE).await;
    }
}

async fn export(admin: &Admin, from: Option<NodeId>) -> Outcome {
    let survey = users::survey(admin).await?;
    let list = match (from, survey.current()) {
        _ if !survey.is_adopted() => return Err(not_adopted()),
        (Some(node), _) => survey.of(node).ok_or_else(|| Failure::unavailable(format!("{node} has sent no list")))?,
        (None, Ok(Some(list))) => list,
        (None, _) => survey.agreed()?,
    };
    print(&list, survey.pages().flat_map(|(_, page)| page.denials.clone()))
}

fn print(list: &AccessList, denials: impl IntoIterator<Item = String>) -> Outcome {
    output::value(users::exported(list).trim_end().as_bytes())?;
    // A cluster that begins with this text would admit them again.
    let is_listed = |denial: &String| match denial.parse() {
        Ok(Denial::Token(id)) => list.text.contains(&id),
        Ok(Denial::Certificate(serial)) => !list.text.contains(serial.as_str()),
        Err(_) => false,
    };
    for denial in BTreeSet::from_iter(denials.into_iter().filter(is_listed)) {
        output::remark(format!("warning: {denial} is only revoked directly, not in this list"));
    }
    Ok(Exit::Done)
}

fn not_adopted() -> Failure {
    Failure::failed("the cluster has no access list: each node's access.toml is in force")
        .hint("`drachma access adopt` stores that file in the cluster")
}

async fn apply(users: &Users<'_>, path: &Path) -> Outcome {
    let file = users.directory.read_file(path)?;
    let (exported, text) = split_header(file.text());
    let edited = AccessText::parse(text.to_owned(), Path::new(LIST), users.directory.domain())?;
    let changed = users.change(|present, version| {
        let version = version.map(|it| it.to_string()).unwrap_or_default();
        // Otherwise it would undo the revocations since.
        if exported != Some(&version) {
            let why = format!(
                "it is no export of the present list, {version}: repeat your edits in a new `drachma access export`"
            );
            return Err(FileError::new(path, why));
        }
        present.clone_from(&edited);
        Ok(())
    });
    let changed = changed.await?;
    warn_of_shared_names(&changed.users);
    users.conclude(&format!("Stored {} as", path.display()), &changed).await
}

async fn status(admin: &Admin, format: Format) -> Outcome {
    let survey = users::survey(admin).await?;
    let newest = survey.current().ok().flatten().map(|list| list.version);
    let state = |page: &Option<AccessPage>| match page {
        None => "no response",
        Some(_) if !survey.is_adopted() => "access.toml",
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
    let rows = Vec::from_iter(survey.nodes.iter().map(row));
    output::print(format, &["node", "list", "state", "revoked_directly", "rescue"], &rows)?;
    if format == Format::Table && !survey.is_adopted() && survey.pages().count() < survey.nodes.len() {
        output::remark(format!("hint: {UPGRADE_FIRST}"));
    }
    let is_good = survey.nodes.values().all(|page| ["newest", "access.toml"].contains(&state(page)));
    Ok(if is_good { Exit::Done } else { Exit::Unavailable })
}
