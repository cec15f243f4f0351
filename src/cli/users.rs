//! Finds out where a cluster's users are listed, in `access.toml` or in its access list, and changes them there.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_admin::access::{self, AccessList, AccessVersion, Coverage, Survey};
use drachma_admin::{Admin, Error};
use drachma_config::{Settings, TlsMode};
use drachma_protocol::model::UserRole;
use drachma_tls::{AccessText, Denial, Directory, FileError, LIST, files};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::context::present;
use super::exit::{Exit, Failure, Outcome};
use super::globals::Globals;
use super::output::{self, Format};
use super::{Context, configured, data_dir, settings};
use crate::local::tls;

/// How long a command that needs no running cluster looks for one.
const PROBE: Duration = Duration::from_secs(1);
/// The pause before a change is tried again.
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// The first line of an exported list, before its version.
const HEADER: &str = "# Access list ";
/// The warning after an edit of a file that may not count.
const UNCERTAIN: &str = "warning: cannot ask the cluster; if it has adopted an access list, this has no effect";

/// The TLS directory that `--dir` names, or else that of the configuration.
pub(crate) fn directory(dir: Option<PathBuf>, globals: &Globals) -> Result<(Settings, Directory), Failure> {
    let mut settings = settings(globals)?;
    if dir.is_some() {
        settings = settings.with_tls_dir(dir);
    }
    let directory = tls::directory(&settings, &data_dir(globals, &settings));
    Ok((settings, directory))
}

/// Connects to the cluster. With `--dir`, the owner's file is not where the configuration says.
pub(crate) async fn connect(directory: &Directory, globals: &Globals) -> Result<Context, Failure> {
    let identity = tls::identity(&configured(globals)?, globals.identity.as_deref(), directory.owner()).file();
    Context::connect(&Globals { identity, ..globals.clone() }).await
}

/// The users as this machine last saw them, for warnings.
pub(crate) fn last_seen(directory: &Directory) -> Option<AccessText> {
    match directory.read_file(&directory.adopted()) {
        Ok(copy) => AccessText::parse(copy.text().to_owned(), Path::new(LIST), directory.domain()).ok(),
        Err(_) => directory.read_access().ok(),
    }
}

/// A list as `access export` prints it.
pub(crate) fn exported(list: &AccessList) -> String {
    format!("{HEADER}{}\n{}", list.version, list.text)
}

/// The version in the first line of an exported list, if there is one, and the rest.
pub(crate) fn split_header(text: &str) -> (Option<&str>, &str) {
    let parts = text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n'));
    parts.map_or((None, text), |(version, rest)| (Some(version.trim()), rest))
}

/// Lets later commands on this machine know of the list while the cluster is down.
pub(crate) fn remember(directory: &Directory, list: &AccessList) {
    // The directory may be missing or read-only. Such a machine has no access.toml that a command could edit by mistake.
    let _ = files::write(&directory.adopted(), &exported(list));
}

/// Warns the founder of a new cluster if its `access.toml` is one that an earlier cluster has replaced by a list.
pub(crate) fn warn_of_earlier_list(directory: &Directory) {
    let (file, list) = (directory.access(), directory.adopted());
    if list.exists() && std::fs::read(&file).ok() != std::fs::read(&list).ok() {
        output::remark(format!(
            "warning: the new cluster takes its users from {}, so the tokens and certificates that an earlier cluster's access \
             list has revoked may be valid again. Replace that file now with the last `drachma access export`, or with {}, \
             the list as this machine last saw it. The next command about users deletes that copy",
            file.display(),
            list.display()
        ));
    }
}

/// What the cluster has said about the place of its users.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Answer {
    /// The place is certain.
    Given,
    /// Nothing listens at its addresses, as before its first start.
    Down,
    /// It seems to run, but no node has said whether it has a list.
    Withheld,
}

/// The place of a cluster's users.
pub(crate) struct Users<'a> {
    pub(crate) directory: &'a Directory,
    /// `None` if `access.toml` counts.
    cluster: Option<Admin>,
    answer: Answer,
    format: Format,
}

/// A change that was made.
pub(crate) struct Changed<T> {
    pub(crate) result: T,
    pub(crate) users: AccessText,
    /// `None` for `access.toml`.
    version: Option<AccessVersion>,
}

impl<'a> Users<'a> {
    /// Asks the cluster, if it runs.
    ///
    /// # Errors
    /// If it is known to have had a list, and cannot be asked: an edit of the file would seem to work.
    pub(crate) async fn find(directory: &'a Directory, globals: &Globals) -> Result<Users<'a>, Failure> {
        let (settings, note) = (present(globals, &configured(globals)?), directory.adopted());
        let users = |cluster, answer| Users { directory, cluster, answer, format: globals.output };
        let has_tls = settings.tls_mode() != TlsMode::Off || !globals.endpoints.is_empty();
        let may_have_list = note.exists() || has_tls && is_listening(&settings, globals).await;
        if !may_have_list {
            return Ok(users(None, if has_tls { Answer::Down } else { Answer::Given }));
        }
        let hint = format!("the cluster has an access list; if this is another cluster, delete {}", note.display());
        let admin = match connect(directory, globals).await {
            Ok(context) => context.admin(),
            Err(failure) if note.exists() => return Err(failure.hint(hint)),
            Err(_) => return Ok(users(None, Answer::Withheld)),
        };
        let survey = Survey::take(&admin, false).await;
        if survey.is_adopted() {
            return Ok(users(Some(admin), Answer::Given));
        }
        if note.exists() && survey.pages().count() < survey.nodes.len() {
            return Err(Failure::unavailable("not all nodes respond, and the others know of no access list").hint(hint));
        }
        // It is of an earlier cluster, if it exists.
        let _ = std::fs::remove_file(note);
        let has_page = survey.pages().next().is_some();
        // Nodes of 0.2.0 do not know the question, but their format level rules out a list.
        let is_certain = has_page || admin.cluster_map().await.is_ok_and(|map| !map.allows_access_list());
        Ok(users(None, if is_certain { Answer::Given } else { Answer::Withheld }))
    }

    /// The users of a cluster that has an access list.
    pub(crate) fn of(directory: &'a Directory, admin: Admin, format: Format) -> Users<'a> {
        Users { directory, cluster: Some(admin), answer: Answer::Given, format }
    }

    /// Whether the cluster has an access list.
    pub(crate) fn is_adopted(&self) -> bool {
        self.cluster.is_some()
    }

    /// The present users.
    pub(crate) async fn read(&self) -> Result<AccessText, Failure> {
        let Some(admin) = &self.cluster else { return Ok(self.directory.read_access()?) };
        let list = current(admin).await?;
        remember(self.directory, &list);
        self.parse(list)
    }

    fn parse(&self, list: AccessList) -> Result<AccessText, Failure> {
        Ok(AccessText::parse(list.text, Path::new(LIST), self.directory.domain())?)
    }

    /// Makes a change. `edit` runs again if another admin was faster.
    pub(crate) async fn change<T>(
        &self,
        mut edit: impl FnMut(&mut AccessText, Option<AccessVersion>) -> Result<T, FileError>,
    ) -> Result<Changed<T>, Failure> {
        let Some(admin) = &self.cluster else {
            let changed = |users: &mut AccessText| Ok((edit(users, None)?, users.clone()));
            let (result, users) = self.directory.edit(changed)?;
            return Ok(Changed { result, users, version: None });
        };
        let (end, mut list) = (Instant::now() + 2 * admin.timeout(), current(admin).await?);
        loop {
            let (read, mut users) = (list.version, self.parse(list)?);
            let result = edit(&mut users, Some(read))?;
            list = match access::submit(admin, read.number, users.text()).await.map_err(advised)? {
                Some(version) => AccessList { version, text: users.text().to_owned() },
                None => {
                    sleep(PAUSE).await;
                    current(admin).await?
                }
            };
            if list.text == users.text() {
                remember(self.directory, &list);
                return Ok(Changed { result, users, version: Some(list.version) });
            }
            if Instant::now() >= end {
                return Err(Failure::unavailable("the access list keeps changing").hint("repeat the command"));
            }
        }
    }

    /// Says where a change is in force; `what` is a sentence that lacks the place, such as `Added shop to`.
    pub(crate) async fn conclude<T>(&self, what: &str, changed: &Changed<T>) -> Outcome {
        if let Some((admin, version)) = self.cluster.as_ref().zip(changed.version) {
            return Ok(report(&format!("{what} access list {version}"), &access::wait_in_force(admin, version).await));
        }
        if self.format == Format::Table {
            let file = self.directory.access();
            let copy = "copy that to nodes on other machines. Nodes read it within two seconds";
            output::remark(format!("{what} {}; {copy}", file.display()));
        }
        if self.answer == Answer::Withheld {
            output::remark(UNCERTAIN);
        }
        Ok(Exit::Done)
    }

    /// The same for a revocation. It must not look like a success while a running cluster may ignore it.
    pub(crate) async fn conclude_revocation<T>(&self, what: &str, changed: &Changed<T>) -> Outcome {
        let exit = self.conclude(what, changed).await?;
        if self.answer == Answer::Down {
            output::remark(UNCERTAIN);
        }
        Ok(if self.answer == Answer::Withheld { Exit::Unavailable } else { exit })
    }
}

/// Whether a program accepts connections at one of the cluster's addresses. A client would keep trying until its deadline.
async fn is_listening(settings: &Settings, globals: &Globals) -> bool {
    let endpoints = if globals.endpoints.is_empty() { settings.seeds(None) } else { globals.endpoints.clone() };
    let mut calls =
        JoinSet::from_iter(endpoints.into_iter().map(|address| timeout(PROBE, TcpStream::connect(address))));
    while let Some(call) = calls.join_next().await {
        if matches!(call, Ok(Ok(Ok(_)))) {
            return true;
        }
    }
    false
}

/// Asks the nodes for their lists.
///
/// # Errors
/// Exit status 1 if the user may not read them.
pub(crate) async fn survey(admin: &Admin) -> Result<Survey, Failure> {
    let (grant, survey) = tokio::join!(admin.client().grant(admin.timeout()), Survey::take(admin, true));
    match grant? {
        grant if grant.has(UserRole::Admin) || grant.has(UserRole::Operator) => Ok(survey),
        _ => Err(Error::NotAdmin.into()),
    }
}

async fn current(admin: &Admin) -> Result<AccessList, Failure> {
    let orphaned =
        || Failure::failed("the placement group has no access list").hint("run `drachma access adopt` first");
    survey(admin).await?.current().map_err(advised)?.ok_or_else(orphaned)
}

/// The failure of a change, with advice that fits the access list.
pub(crate) fn advised(error: Error) -> Failure {
    match error {
        Error::PlacementDown(_) | Error::NoPlacementGroup => Failure::from(error).hint(
            "users keep their rights meanwhile. `access token revoke --direct` and `access cert revoke --direct` need no placement group",
        ),
        error => error.into(),
    }
}

/// Makes every node that responds refuse a token or certificate, and says which ones do.
pub(crate) async fn deny(admin: &Admin, denial: &Denial) -> Outcome {
    let coverage = access::deny(admin, denial.to_string()).await?;
    let exit = print_coverage(&format!("Revoked {denial} directly"), &coverage);
    if exit != Exit::Done {
        let nodes = output::list(coverage.lacking.keys().copied());
        output::remark(format!("hint: {nodes} may still accept it, and will not catch up: repeat this command"));
    }
    output::remark(
        "hint: a node that joins, or gets a new disk, does not know of this: revoke it without --direct, too",
    );
    Ok(exit)
}

/// Prints where a change is in force. The exit status is 3 unless that is everywhere.
fn print_coverage(what: &str, Coverage { nodes, lacking }: &Coverage) -> Exit {
    output::remark(format!("{what}: in force on {} of {nodes} nodes", nodes - lacking.len()));
    for (node, why) in lacking {
        output::remark(format!("{node}: {why}"));
    }
    if lacking.is_empty() { Exit::Done } else { Exit::Unavailable }
}

/// The same for a list, which the other nodes fetch by themselves.
pub(crate) fn report(what: &str, coverage: &Coverage) -> Exit {
    if print_coverage(what, coverage) == Exit::Done {
        return Exit::Done;
    }
    output::remark(
        "hint: a node gets the list when it reaches the placement group; `drachma access status` shows which have it. \
         `revoke --direct` reaches nodes that are cut off from that group",
    );
    Exit::Unavailable
}

/// The text of a file, which may be an export.
pub(crate) fn without_header(file: &AccessText) -> String {
    split_header(file.text()).1.to_owned()
}

/// Gives a placement group its first list, and says where that is in force.
pub(crate) async fn seed(admin: &Admin, directory: &Directory, text: String) -> Outcome {
    let end = Instant::now() + 2 * admin.timeout();
    let first_admin = |error| match error {
        Error::NotAdmin => {
            Failure::from(error).hint("before the first list, add \"admin\" to your `roles` in each node's access.toml")
        }
        error => advised(error),
    };
    let list = loop {
        if let Some(version) = access::submit(admin, 0, &text).await.map_err(first_admin)? {
            break AccessList { version, text };
        }
        match survey(admin).await?.current().map_err(advised)? {
            Some(list) if list.text == text => break list,
            None if Instant::now() < end => sleep(PAUSE).await,
            _ => {
                return Err(Failure::failed("the placement group has not taken the list")
                    .hint("`drachma access status` shows whether another admin was faster"));
            }
        }
    };
    remember(directory, &list);
    let coverage = access::wait_in_force(admin, list.version).await;
    Ok(report(&format!("Adopted access list {}", list.version), &coverage))
}
