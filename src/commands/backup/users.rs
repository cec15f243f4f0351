//! Reads the cluster's users for a backup, and chooses those of a restored cluster.

use std::convert::Infallible;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use drachma_admin::access::AccessSurvey;
use drachma_admin::{Admin, count};
use drachma_backup::{Backup, KnownUsers};
use drachma_client::Client;
use drachma_config::{RestoredUsers, Settings, TlsMode};
use drachma_formats::date;
use drachma_protocol::time::Date;
use drachma_tls::files::{self, Protection};
use drachma_tls::{AccessText, Directory, Domain};
use tokio::sync::watch;

use crate::cli::backups::rough_duration;
use crate::cli::context::refused_identity;
use crate::cli::exit::Failure;
use crate::cli::output;
use crate::cli::users::{warn_of_direct_revocations, without_header};

/// The pause between two surveys of a running backup.
const SURVEY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a survey waits for a silent node.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a backup that is stopped waits for a last survey.
const LAST_SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) const UNCONFIRMED: &str =
    "the nodes cannot confirm the access list, so the backup may lack changes of users";
const NAME_A_FILE: &str = "name the users with --access FILE: the last `drachma access export`, or an access.toml. Check \
                           that it has no token or user that was revoked since";

fn now() -> Date {
    Date(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64)
}

/// Tracks the access list of a running cluster. It runs concurrently with the backup, so that an unresponsive node does
/// not delay the copying of payments.
pub(super) struct UserWatch {
    admin: Admin,
    pub(super) known: watch::Sender<KnownUsers>,
}

impl UserWatch {
    pub(super) fn new(client: Client) -> UserWatch {
        UserWatch { admin: Admin::new(client, SURVEY_TIMEOUT), known: watch::Sender::default() }
    }

    /// Repeats the first [survey](UserWatch::survey) until it confirms the list, or the timeout has passed.
    pub(super) async fn begin(&self, timeout: Duration) -> Result<bool, Failure> {
        let began = Instant::now();
        while !self.survey().await? {
            if began.elapsed() >= timeout {
                output::remark(format!("warning: {UNCONFIRMED}"));
                return Ok(false);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(true)
    }

    /// Takes in the users that the backup has. Returns whether their list is later than the cluster's.
    pub(super) fn resume(&self, stored: KnownUsers) -> bool {
        let surveyed = self.known.send_replace(stored);
        let list = surveyed.list.clone();
        self.known.send_modify(|known| known.merge(surveyed));
        self.known.borrow().list != list
    }

    /// Asks the nodes once. Returns whether they have confirmed the list, or that there is none.
    ///
    /// # Errors
    /// If the user may not read the list.
    async fn survey(&self) -> Result<bool, Failure> {
        let Ok(grant) = self.admin.client().grant(self.admin.timeout()).await else {
            return self.admin.client().refusal().map_or(Ok(false), |reason| Err(refused_identity(&reason)));
        };
        if !grant.reads_access_list() {
            return Err(Failure::failed("denied: a backup contains the access list, so it needs the role backup")
                .hint("`drachma access cert user NAME --role backup` creates such a user"));
        }
        let began = now();
        let survey = AccessSurvey::take(&self.admin, false).await;
        let held = self.known.borrow().list.clone();
        let list = match survey.newest() {
            // The backup never goes back to an earlier list, so it must not look current if its own was forged.
            Ok(newest) if held.as_ref().is_some_and(|held| held.version.rank() > newest.version.rank()) => None,
            Ok(newest) if held.as_ref().is_some_and(|held| held.version == newest.version) => held,
            // A node that has just withdrawn the right sends no text.
            Ok(_) => AccessSurvey::take(&self.admin, true).await.newest().ok().filter(|list| !list.text.is_empty()),
            Err(_) => None,
        };
        let has_no_users = grant.user().is_none() && survey.pages().next().is_some() && !survey.has_list();
        let confirmed = list.is_some().then_some(began);
        let denials = survey.pages().flat_map(|(_, page)| page.denials.clone()).collect();
        self.known.send_modify(|known| known.merge(KnownUsers { list, confirmed, denials }));
        Ok(confirmed.is_some() || has_no_users)
    }

    /// Keeps asking, and reports when the list can no longer be confirmed.
    pub(super) async fn follow(&self, is_confirmed: &watch::Sender<bool>) -> Result<Infallible, Failure> {
        loop {
            tokio::time::sleep(SURVEY_INTERVAL).await;
            let is_confirmed_now = self.survey().await?;
            if is_confirmed.send_replace(is_confirmed_now) && !is_confirmed_now {
                output::remark(format!("warning: {UNCONFIRMED}"));
            }
        }
    }

    /// Catches a revocation that was made just before the backup is stopped.
    pub(super) async fn finish(&self) {
        // The changes that were read must still be stored, whatever happens here.
        let _ = tokio::time::timeout(LAST_SURVEY_TIMEOUT, self.survey()).await;
    }
}

/// The version and age of a backup's list.
pub(super) fn describe(users: &KnownUsers) -> String {
    let Some(list) = &users.list else { return "no access list".to_owned() };
    let Some(confirmed) = users.confirmed else { return format!("access list {}, of unknown age", list.version) };
    let age = rough_duration(Duration::from_micros(now().0.saturating_sub(confirmed.0)));
    format!("access list {}, as of {} ({age} ago)", list.version, date::show(confirmed.0))
}

/// The list of a backup without what was revoked directly, and the number of those tokens and certificates.
pub(super) fn effective_list(users: &KnownUsers, settings: &Settings) -> Result<Option<(String, usize)>, Failure> {
    let Some(list) = &users.list else { return Ok(None) };
    let domain = Domain::new(settings.tls_domain());
    let mut text = AccessText::parse(list.text.clone(), Path::new("the backup's access list"), &domain)?;
    let revoked = text.revoke_denied(&users.denials.iter().filter_map(|denial| denial.parse().ok()).collect())?;
    text.check_as_list()?;
    Ok(Some((text.text().to_owned(), revoked)))
}

pub(super) fn from_file(file: &Path, settings: &Settings) -> Result<RestoredUsers, Failure> {
    let text = AccessText::parse(files::read(file, Protection::Trusted)?, file, &Domain::new(settings.tls_domain()))?;
    text.check_as_list()?;
    Ok(RestoredUsers { text: without_header(&text), is_override: true })
}

/// Chooses the users of a new cluster, and says which they are. A cluster without TLS needs none, but keeps the
/// backup's.
///
/// # Errors
/// Exit status 2 if the file is unusable, or one is needed.
pub(super) fn choose(
    saved: &KnownUsers,
    file: Option<&Path>,
    template: &Settings,
) -> Result<Option<RestoredUsers>, Failure> {
    if let Some(file) = file {
        let users = from_file(file, template)?;
        output::remark(format!(
            "The new cluster gets the users of {}; the backup has {}",
            file.display(),
            describe(saved)
        ));
        warn_of_direct_revocations(&users.text, saved.denials.iter().cloned());
        return Ok(Some(users));
    }
    let has_tls = template.tls_mode() != TlsMode::Off;
    let Some((text, revoked)) = effective_list(saved, template).map_err(|failure| failure.hint(NAME_A_FILE))? else {
        let lacking = Failure::usage("the new cluster has TLS, but the backup has no usable access list");
        return if has_tls { Err(lacking.hint(NAME_A_FILE)) } else { Ok(None) };
    };
    output::remark(format!("The new cluster gets {}. Repeat any later revocation there", describe(saved)));
    if revoked > 0 {
        let revocations = count(revoked as u64, "direct revocation");
        output::remark(format!("Its list also includes {revocations}; see `drachma access export --backup URL`"));
    }
    if !has_tls {
        output::remark("warning: the new cluster has no TLS, so it admits every caller with all rights");
    }
    Ok(Some(RestoredUsers { text, is_override: false }))
}

/// The credentials that the backup's list admits, but the list that this machine last saw does not. That copy has no
/// version: it may be older, or belong to another cluster.
fn revived_credentials(users: &RestoredUsers, directory: &Directory) -> Result<Vec<String>, Failure> {
    let Ok(last_seen) = directory.read_file(&directory.last_list()) else { return Ok(Vec::new()) };
    let restored = AccessText::parse(users.text.clone(), Path::new("the backup's access list"), directory.domain())?;
    Ok(restored.access().admitted_beyond(last_seen.access()))
}

/// Refuses the users of the backup at `url` if they may include revoked credentials.
pub(super) fn refuse_later_revocations(users: &RestoredUsers, directory: &Directory, url: &str) -> Result<(), Failure> {
    let revived = revived_credentials(users, directory)?;
    if revived.is_empty() {
        return Ok(());
    }
    let file = directory.last_list();
    let file = file.display();
    let reason = format!("the new cluster would admit these, although {file} does not: {}", revived.join(", "));
    Err(Failure::usage(reason).hint(format!(
        "if they were revoked, repeat this command with --access {file}. If that file is outdated or from another \
         cluster, pass a checked copy of `drachma access export --backup {url}` instead"
    )))
}

/// Names the credentials that may have been revoked. A warning is enough for `--prepare`, which creates no cluster.
pub(super) fn warn_of_later_revocations(users: &RestoredUsers, directory: &Directory) -> Result<(), Failure> {
    let revived = revived_credentials(users, directory)?;
    if !revived.is_empty() {
        let file = directory.last_list();
        let file = file.display();
        output::remark(format!(
            "warning: the new cluster will admit these, although {file} does not: {}. If they were revoked after \
             the backup, prepare again with --access {file}",
            revived.join(", ")
        ));
    }
    Ok(())
}

/// Refuses to restore a cluster whose users the backup has replaced since `--prepare`.
pub(super) async fn check_unchanged(backup: &Backup, settings: &Settings) -> Result<(), Failure> {
    let saved = backup.users().await?;
    let is_enforced = settings.tls_mode() != TlsMode::Off;
    let Some(prepared) = settings.restored_users().filter(|users| is_enforced && !users.is_override) else {
        return Ok(());
    };
    if effective_list(&saved, settings)?.is_some_and(|(text, _)| text.lines().ne(prepared.text.lines())) {
        let reason = format!("the backup's users have changed since --prepare: it now has {}", describe(&saved));
        return Err(
            Failure::usage(reason).hint("the new cluster might admit revoked users; begin again with --prepare")
        );
    }
    Ok(())
}
