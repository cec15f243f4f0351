//! Reads and changes a cluster's access list, or the `access.toml` with which the cluster will be created.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_admin::access::{self, AccessList, AccessSurvey, AccessVersion, Coverage};
use drachma_admin::{Admin, Error};
use drachma_client::Client;
use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::NodeId;
use drachma_tls::{Access, AccessText, Denial, Directory, FileError, LIST, Token, files};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::advice::RIGHTS_HINT;
use super::context::current_settings;
use super::exit::{Exit, Failure, Outcome};
use super::globals::Globals;
use super::output::{self, Format};
use super::startup::READY_TIMEOUT;
use super::{Context, data_dir, settings, settings_without_warnings};
use crate::local::{LocalCluster, tls};

/// How long a command that needs no running cluster looks for one: a round trip of 1 s after a lost packet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before a change is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The first line of an exported list, before its version.
const HEADER: &str = "# Access list ";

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
    let identity =
        tls::identity(&settings_without_warnings(globals)?, globals.identity.as_deref(), directory.owner()).file();
    Context::connect(&Globals { identity, ..globals.clone() }).await
}

/// Like `connect`, but its error explains that the access list is in the cluster: the user may expect the command to
/// need only files.
pub(crate) async fn connect_for_list(directory: &Directory, globals: &Globals) -> Result<Admin, Failure> {
    let context = connect(directory, globals).await.map_err(|failure| Failure {
        message: format!("cannot reach the cluster's access list: {}", failure.message),
        ..failure
    })?;
    Ok(context.admin())
}

/// The users as this machine last saw them, for warnings.
pub(crate) fn last_seen(directory: &Directory) -> Option<AccessText> {
    match directory.read_file(&directory.last_list()) {
        Ok(copy) => AccessText::parse(copy.text().to_owned(), Path::new(LIST), directory.domain()).ok(),
        Err(_) => directory.read_access().ok(),
    }
}

pub(crate) fn exported(list: &AccessList) -> String {
    format!("{HEADER}{}\n{}", list.version, list.text)
}

/// The version in the first line of an exported list, if there is one, and the rest.
pub(crate) fn split_header(text: &str) -> (Option<&str>, &str) {
    let parts = text.strip_prefix(HEADER).and_then(|rest| rest.split_once('\n'));
    parts.map_or((None, text), |(version, rest)| (Some(version.trim()), rest))
}

/// Names the direct revocations that a cluster with only this list would undo.
pub(crate) fn warn_of_direct_revocations(list: &str, denials: impl IntoIterator<Item = String>) {
    // A list names the tokens that it admits, but the certificates that it revokes.
    let is_admitted = |denial: &String| match denial.parse() {
        Ok(Denial::Token(id)) => list.contains(&id),
        Ok(Denial::Certificate(serial)) => !list.contains(serial.as_str()),
        Err(_) => false,
    };
    for denial in denials.into_iter().filter(is_admitted).collect::<BTreeSet<_>>() {
        output::remark(format!("warning: {denial} is only revoked directly, not in this list"));
    }
}

/// Warns if a new cluster's initial users will not be those of `access.toml`.
pub(crate) fn warn_of_inherited_users(settings: &Settings, directory: &Directory) {
    let file = directory.access();
    let list = directory.last_list();
    let is_used = settings.tls_mode() != TlsMode::Off && !settings.is_restored() && list.exists();
    if is_used && std::fs::read(&file).ok() != std::fs::read(&list).ok() {
        output::remark(format!(
            "warning: a new cluster keeps the users of the previous one, from {}. Without that file it would get those of {}",
            list.display(),
            file.display()
        ));
    }
}

/// Changes the access list of a running local cluster, and waits for its nodes.
///
/// # Errors
/// Those of `edit`; or if the change is refused, or the placement group is down.
pub async fn change_local<T>(
    cluster: &LocalCluster,
    mut edit: impl FnMut(&mut AccessText) -> Result<T, FileError>,
) -> Result<T, Failure> {
    let client = Client::connect(cluster.client_options(Some(READY_TIMEOUT))).await?;
    let admin = Admin::new(client, READY_TIMEOUT);
    let directory = cluster.tls();
    let changed = UserStore::of(&directory, admin.clone(), Format::Table).change(|users, _| edit(users)).await?;
    if let Some(version) = changed.version {
        access::wait_in_force(&admin, version).await;
    }
    Ok(changed.result)
}

/// Creates the owner's token for a running local cluster that serves HTTP and has none, as after a restore.
///
/// # Errors
/// If the list has no owner, or cannot be changed.
pub async fn ensure_owner_token(cluster: &LocalCluster) -> Result<(), Failure> {
    let directory = cluster.tls();
    let is_owner = cluster.identity().file() == Some(directory.owner());
    if !is_owner || cluster.http_urls().is_empty() || directory.owner_token().exists() {
        return Ok(());
    }
    let owner = "owner".parse().map_err(Failure::usage)?;
    let token = Token::generate().ok_or_else(|| Failure::usage("the system has no random numbers"))?;
    change_local(cluster, |users| users.add_token(&owner, token.digest(), None)).await?;
    Ok(files::write(&directory.owner_token(), &format!("{}\n", token.as_str()))?)
}

/// Where a cluster's users are stored: in its replicated access list, or in `access.toml` before it is bootstrapped.
pub(crate) struct UserStore<'a> {
    pub(crate) directory: &'a Directory,
    /// `None` while there is only `access.toml`.
    cluster: Option<Admin>,
    format: Format,
}

/// The result of a successful change, with the users after it.
pub(crate) struct AccessChange<T> {
    pub(crate) result: T,
    pub(crate) users: AccessText,
    /// `None` for `access.toml`.
    version: Option<AccessVersion>,
}

impl<'a> UserStore<'a> {
    /// The cluster's list, or `access.toml` if nothing shows that there is one yet. Only for additions: if that guess
    /// is wrong, a revocation would seem to work.
    ///
    /// # Errors
    /// If the cluster seems to exist, and cannot be asked.
    pub(crate) async fn find(directory: &'a Directory, globals: &Globals) -> Result<UserStore<'a>, Failure> {
        let written = settings_without_warnings(globals)?;
        let settings = current_settings(globals, &written);
        let has_list = directory.last_list().exists() || written.restored_users().is_some();
        let has_tls = settings.tls_mode() != TlsMode::Off || !globals.endpoints.is_empty();
        if has_list || has_tls && is_listening(&settings, globals).await {
            return Ok(UserStore::of(directory, connect_for_list(directory, globals).await?, globals.output));
        }
        Ok(UserStore { directory, cluster: None, format: globals.output })
    }

    /// The list of a running cluster.
    pub(crate) fn of(directory: &'a Directory, admin: Admin, format: Format) -> UserStore<'a> {
        UserStore { directory, cluster: Some(admin), format }
    }

    pub(crate) async fn read(&self) -> Result<AccessText, Failure> {
        let Some(admin) = &self.cluster else { return Ok(self.directory.read_access()?) };
        let list = current(admin).await?;
        self.directory.save_last_list(&list.text);
        self.parse(list)
    }

    fn parse(&self, list: AccessList) -> Result<AccessText, Failure> {
        Ok(AccessText::parse(list.text, Path::new(LIST), self.directory.domain())?)
    }

    /// Reads the list, edits it, and stores it if its version is unchanged. `edit` runs again if another admin was
    /// faster.
    pub(crate) async fn change<T>(
        &self,
        mut edit: impl FnMut(&mut AccessText, Option<AccessVersion>) -> Result<T, FileError>,
    ) -> Result<AccessChange<T>, Failure> {
        let Some(admin) = &self.cluster else {
            let changed = |users: &mut AccessText| Ok((edit(users, None)?, users.clone()));
            let (result, users) = self.directory.edit(changed)?;
            return Ok(AccessChange { result, users, version: None });
        };
        let deadline = Instant::now() + 2 * admin.timeout();
        let mut list = current(admin).await?;
        loop {
            let read_version = list.version;
            let before = self.parse(list)?;
            let mut users = before.clone();
            let result = edit(&mut users, Some(read_version))?;
            let newly_revoked = users.access().revoked() - before.access().revoked();
            require_majorities(admin, self.directory, &newly_revoked).await?;
            list = match access::submit(admin, read_version.number, users.text()).await.map_err(change_failure)? {
                Some(version) => AccessList { version, text: users.text().to_owned() },
                None => {
                    sleep(RETRY_DELAY).await;
                    current(admin).await?
                }
            };
            // Either the change was stored, or the current list has the wanted text anyway.
            if list.text == users.text() {
                self.directory.save_last_list(&list.text);
                return Ok(AccessChange { result, users, version: Some(list.version) });
            }
            if Instant::now() >= deadline {
                return Err(Failure::unavailable("the access list keeps changing").hint("repeat the command"));
            }
        }
    }

    /// Reports where a change is in force. `summary` is the start of the sentence, such as `Added shop to`.
    pub(crate) async fn report_change<T>(&self, summary: &str, changed: &AccessChange<T>) -> Outcome {
        if let Some((admin, version)) = self.cluster.as_ref().zip(changed.version) {
            return Ok(report(
                &format!("{summary} access list {version}"),
                &access::wait_in_force(admin, version).await,
            ));
        }
        if self.format == Format::Table {
            let file = self.directory.access();
            output::remark(format!(
                "{summary} {}, from which a new cluster gets its first access list",
                file.display()
            ));
        }
        Ok(Exit::Done)
    }
}

/// Whether a program accepts connections at one of the cluster's addresses. A client would keep trying until its
/// deadline.
async fn is_listening(settings: &Settings, globals: &Globals) -> bool {
    let endpoints = if globals.endpoints.is_empty() { settings.seeds(None) } else { globals.endpoints.clone() };
    let mut calls: JoinSet<_> =
        endpoints.into_iter().map(|address| timeout(PROBE_TIMEOUT, TcpStream::connect(address))).collect();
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
pub(crate) async fn survey(admin: &Admin) -> Result<AccessSurvey, Failure> {
    let (grant, survey) = tokio::join!(admin.client().grant(admin.timeout()), AccessSurvey::take(admin, true));
    match grant? {
        grant if grant.reads_access_list() => Ok(survey),
        _ => Err(Failure::failed("reading the access list needs the role admin, operator or backup").hint(RIGHTS_HINT)),
    }
}

async fn current(admin: &Admin) -> Result<AccessList, Failure> {
    let orphaned = || {
        Failure::failed("the placement group has no access list").hint("give it one with `drachma access apply FILE`")
    };
    survey(admin).await?.current().map_err(change_failure)?.ok_or_else(orphaned)
}

/// The failure of a change, with advice that fits the access list.
pub(crate) fn change_failure(error: Error) -> Failure {
    match error {
        Error::PlacementDown(_) | Error::PlacementWithoutDate { .. } | Error::NoPlacementGroup => Failure::from(error)
            .hint("users keep their rights meanwhile, but `access token revoke` and `access cert revoke` still work"),
        error => error.into(),
    }
}

/// The lists of all nodes that have sent one.
pub(crate) fn lists(survey: &AccessSurvey, directory: &Directory) -> impl Iterator<Item = Access> {
    let texts: BTreeSet<&str> = survey.pages().map(|(_, page)| page.text.as_str()).collect();
    texts.into_iter().filter_map(move |text| Access::parse(text, Path::new(LIST), directory.domain()).ok())
}

/// Refuses to revoke the certificates with these serial numbers if a group needs their nodes. A node's file in the
/// directory counts like the certificate that it uses, because a stopped node would start with that file.
async fn require_majorities(admin: &Admin, directory: &Directory, serials: &BTreeSet<String>) -> Result<(), Failure> {
    if serials.is_empty() {
        return Ok(());
    }
    let survey = survey(admin).await?;
    let list =
        survey.newest().ok().and_then(|list| Access::parse(&list.text, Path::new(LIST), directory.domain()).ok());
    let mut working = Vec::new();
    let mut revoked = Vec::new();
    for (node, page) in &survey.nodes {
        let in_file = directory.serial(node).ok().map(|serial| serial.to_string());
        let own: Vec<&String> = page.iter().map(|page| &page.serial).chain(&in_file).collect();
        let was_revoked = |serial: &String| {
            list.as_ref().is_some_and(|list| list.revokes(serial))
                || page.as_ref().is_some_and(|page| page.denials.contains(&format!("certificate {serial}")))
        };
        if page.is_some() && !own.iter().any(|serial| was_revoked(serial)) {
            working.push(*node);
        }
        if own.iter().any(|serial| serials.contains(*serial) && !was_revoked(serial)) {
            revoked.push(*node);
        }
    }
    let map = admin.client().map();
    let mut groups = map.groups.iter().chain(&map.placement);
    let Some(group) = groups.find(|group| access::costs_majority(group, &working, &revoked)) else { return Ok(()) };
    revoked.retain(|node| group.nodes.contains(node));
    let nodes = output::list(&revoked);
    Err(Failure::failed(format!("without the certificate of {nodes}, {} would have no majority", group.group)).hint(
        "note its serial number from `drachma access cert show`, give the node a new file with `drachma access cert \
         renew`, and then revoke the old one with --serial. For a stolen node, write the number under `revoked` in the \
         other nodes' access.toml",
    ))
}

/// Revokes a token or certificate in the list, by `edit`, and directly at each node that the list does not reach.
pub(crate) async fn revoke(
    admin: &Admin,
    directory: &Directory,
    denial: &Denial,
    mut edit: impl FnMut(&mut AccessText) -> Result<(), FileError>,
) -> Outcome {
    let users = UserStore::of(directory, admin.clone(), Format::Table);
    let version = match users.change(|users, _| edit(users)).await {
        Ok(changed) => changed.version.expect("a cluster's list has a version"),
        Err(failure) => {
            // The list could not be changed. Unless the change was refused, revoke at each node directly, so that an
            // outage of the placement group does not keep a stolen credential valid.
            let survey = survey(admin).await?;
            let is_refused = failure.exit != Exit::Unavailable && matches!(survey.current(), Ok(Some(_)));
            if is_refused || !survey.has_list() {
                return Err(failure);
            }
            if let Denial::Certificate(serial) = denial {
                require_majorities(admin, directory, &[serial.to_string()].into()).await?;
            }
            let nodes: Vec<NodeId> = survey.nodes.into_keys().collect();
            let coverage = access::deny(admin, &nodes, denial.to_string()).await?;
            print_coverage(&format!("Revoked {denial} directly"), &coverage);
            return Err(Failure::unavailable(format!("the access list may still admit it: {}", failure.message))
                .hint("a new node or disk would accept it, so repeat this command once the list can be changed"));
        }
    };

    // Nodes that have not received the new list in time get the revocation directly.
    let mut coverage = access::wait_in_force(admin, version).await;
    let stale = coverage.stale();
    if let Ok(direct) = access::deny(admin, &stale, denial.to_string()).await {
        for node in stale.iter().filter(|node| !direct.lacking.contains_key(node)) {
            output::remark(format!("{node} lacks the new list, and was notified directly"));
            coverage.lacking.remove(node);
        }
    }
    Ok(report(&format!("Revoked it in access list {version}"), &coverage))
}

/// Prints where a change is in force. The exit status is 3 unless that is everywhere.
fn print_coverage(summary: &str, Coverage { nodes, lacking }: &Coverage) -> Exit {
    output::remark(format!("{summary}: in force on {} of {nodes} nodes", nodes - lacking.len()));
    for (node, reason) in lacking {
        output::remark(format!("{node}: {reason}"));
    }
    if lacking.is_empty() { Exit::Done } else { Exit::Unavailable }
}

/// Like `print_coverage`, with a hint that the remaining nodes fetch the list by themselves.
pub(crate) fn report(summary: &str, coverage: &Coverage) -> Exit {
    if print_coverage(summary, coverage) == Exit::Done {
        return Exit::Done;
    }
    output::remark(
        "hint: a node gets the list when it reaches the placement group; `drachma access status` shows which have it",
    );
    Exit::Unavailable
}

/// The text of a file, which may be an export.
pub(crate) fn without_header(file: &AccessText) -> String {
    let (_, text) = split_header(file.text());
    text.to_owned()
}

/// Gives a placement group its first list, and says where that is in force.
pub(crate) async fn store_first_list(admin: &Admin, directory: &Directory, text: String) -> Outcome {
    let users = Access::parse(&text, Path::new(LIST), directory.domain())?;
    require_majorities(admin, directory, users.revoked()).await?;
    let deadline = Instant::now() + 2 * admin.timeout();
    let list = loop {
        if let Some(version) = access::submit(admin, 0, &text).await.map_err(change_failure)? {
            break AccessList { version, text };
        }
        match survey(admin).await?.current().map_err(change_failure)? {
            Some(list) if list.text == text => break list,
            None if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            _ => {
                return Err(Failure::failed("the placement group has not taken the list")
                    .hint("`drachma access status` shows whether another admin was faster"));
            }
        }
    };
    directory.save_last_list(&list.text);
    let coverage = access::wait_in_force(admin, list.version).await;
    Ok(report(&format!("Stored access list {}", list.version), &coverage))
}
