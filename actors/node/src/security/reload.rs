//! Loads the node's TLS files, and reloads them when they change.
//!
//! The files are polled, because Kubernetes replaces secrets by moving links, which notifications miss. Each is
//! reloaded by itself, so that a damaged certificate cannot delay a revocation.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use drachma_config::TlsConfig;
use drachma_protocol::ids::NodeId;
use drachma_tls::files::{self, Protection};
use drachma_tls::{AccessRules, AccessText, Credentials, Domain, FileError, HttpsCertificate};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{AuditLog, Security, TrustState};
use crate::process::counters::Counters;

/// Interval between two reads of the files.
const INTERVAL: Duration = Duration::from_secs(1);
/// A changed file must stay the same for this long. Half of an `access.toml` may be valid, and grant other rights.
const DEBOUNCE: Duration = Duration::from_millis(100);

type Parser<T> = Box<dyn Fn(&str, &Path) -> Result<T, FileError> + Send>;

/// A file that is reloaded.
struct WatchedFile<T> {
    path: PathBuf,
    protection: Protection,
    parse: Parser<T>,
    // The text in force.
    text: String,
    // The last error, so that it is logged once.
    error: Option<FileError>,
}

impl<T> WatchedFile<T> {
    fn load(path: PathBuf, protection: Protection, parse: Parser<T>) -> Result<(WatchedFile<T>, Arc<T>), FileError> {
        files::remove_group_access(&path);
        let text = if is_omitted(&path, protection) { String::new() } else { files::read(&path, protection)? };
        let value = Arc::new(parse(&text, &path)?);
        Ok((WatchedFile { path, protection, parse, text, error: None }, value))
    }

    /// The new contents, if the file has changed, is valid, and passes `check`.
    async fn poll(&mut self, counters: &Counters, check: impl Fn(&T) -> Result<(), String>) -> Option<Arc<T>> {
        let result = self.changed(check).await;
        let error = result.as_ref().err();
        if let Some(error) = error.filter(|_| error != self.error.as_ref()) {
            tracing::error!(error = error.to_string(), "cannot reload a file; its previous contents stay in force");
            counters.tls_reloads_failed.increment();
        }
        self.error = error.cloned();
        result.ok().flatten().map(Arc::new)
    }

    async fn changed(&mut self, check: impl Fn(&T) -> Result<(), String>) -> Result<Option<T>, FileError> {
        if self.text.is_empty() && is_omitted(&self.path, self.protection) {
            return Ok(None);
        }
        let text = files::read(&self.path, self.protection)?;
        if text == self.text {
            return Ok(None);
        }
        sleep(DEBOUNCE).await;
        if text != files::read(&self.path, self.protection)? {
            return Ok(None);
        }
        let value = (self.parse)(&text, &self.path)?;
        check(&value).map_err(|message| FileError::new(&self.path, message))?;
        self.text = text;
        tracing::info!(target: "audit", file = %self.path.display(), "reloaded");
        Ok(Some(value))
    }
}

/// Whether this file is optional and absent. A node needs its keys, but no `access.toml`.
fn is_omitted(path: &Path, protection: Protection) -> bool {
    protection == Protection::Trusted && matches!(path.try_exists(), Ok(false))
}

/// Refuses an identity file that the node's peers would refuse. Copied to all nodes, it would stop the cluster.
fn check_identity(security: &Security, new: &Credentials) -> Result<(), String> {
    let serial = &new.certificate().serial;
    if security.rules().revokes(serial) {
        return Err(format!("certificate {serial} is revoked: get a new one with `drachma access cert renew`"));
    }
    // A node that has missed a replacement of the CA has no link to lose, and only such a file can bring it back.
    if security.is_shut_out.load(Ordering::Relaxed) {
        return Ok(());
    }
    new.check_replaces(&security.credentials())
}

/// Keeps a [`Security`] up to date.
pub(crate) struct TlsReloader {
    pub(crate) security: Arc<Security>,
    identity: WatchedFile<Credentials>,
    https: Option<WatchedFile<HttpsCertificate>>,
    access: WatchedFile<AccessText>,
}

impl TlsReloader {
    /// Reads the files of `node`, and its certificate for HTTPS, if it has one.
    ///
    /// # Errors
    /// If one is missing, unprotected or invalid.
    pub(crate) fn load(config: &TlsConfig, node: NodeId, https: Option<PathBuf>) -> Result<TlsReloader, FileError> {
        let domain = Domain::new(&config.domain);
        let parse: Parser<Credentials> = Box::new(move |text, path| {
            let credentials = Credentials::parse(text).and_then(|parsed| parsed.of_node(node, &domain));
            credentials.map_err(|message| FileError::new(path, message))
        });
        let (identity, credentials) = WatchedFile::load(config.identity.clone(), Protection::Secret, parse)?;
        let domain = Domain::new(&config.domain);
        let parse: Parser<AccessText> = Box::new(move |text, path| AccessText::parse(text.to_owned(), path, &domain));
        let (access, users) = WatchedFile::load(config.access.clone(), Protection::Trusted, parse)?;
        let parse: Parser<HttpsCertificate> =
            Box::new(|text, path| HttpsCertificate::parse(text).map_err(|message| FileError::new(path, message)));
        let (https, served) = https.map(|file| WatchedFile::load(file, Protection::Secret, parse)).transpose()?.unzip();
        let trust = watch::Sender::new(TrustState { credentials, https: served, rules: AccessRules::new(users) });
        let security = Arc::new(Security {
            allows_plain: config.allows_plain,
            audit: AuditLog::default(),
            trust,
            unusable_files: 0.into(),
            callers: Arc::default(),
            had_trusted_https: false.into(),
            is_shut_out: false.into(),
            has_started: false.into(),
        });
        Ok(TlsReloader { security, identity, https, access })
    }

    /// Polls the files until it is dropped. Its reads block, so it must not share a thread with a role.
    pub(crate) async fn run(mut self, counters: Arc<Counters>) {
        let identity = self.identity.path.display();
        let access = self.access.path.display();
        tracing::info!(%identity, %access, "watching these files; replace them to renew the certificate or add a rescue user");
        let mut known_expired = Vec::new();
        loop {
            sleep(INTERVAL).await;
            self.security.audit.tick();
            let expired = self.security.rules().list.map(|list| list.access().expired_tokens()).unwrap_or_default();
            if expired != known_expired {
                // Open connections are checked again at each change, which closes those of these tokens.
                self.security.trust.send_modify(|_| {});
                known_expired = expired;
            }
            if let Some(access) = self.access.poll(&counters, |_| Ok(())).await {
                self.security.trust.send_modify(|trust| trust.rules.file = access);
                tracing::warn!(target: "audit", "access.toml does not change the access list: only `revoked` and `rescue` count");
                counters.tls_reloads.increment();
            }
            if let Some(credentials) = self.identity.poll(&counters, |new| check_identity(&self.security, new)).await {
                self.security.trust.send_modify(|trust| trust.credentials = credentials);
                counters.tls_reloads.increment();
            }
            if let Some(file) = &mut self.https
                && let Some(https) = file.poll(&counters, |_| Ok(())).await
            {
                self.security.trust.send_modify(|trust| trust.https = Some(https));
                counters.tls_reloads.increment();
            }
            let errors =
                [Some(&self.access.error), Some(&self.identity.error), self.https.as_ref().map(|file| &file.error)];
            let unusable = errors.into_iter().flatten().flatten().count() as u64;
            self.security.unusable_files.store(unusable, Ordering::Relaxed);
        }
    }
}
