//! The node's certificate and the rules for its callers, shared by all its threads. [`reload`] keeps its files up to
//! date.

mod audit;
mod callers;
pub(crate) mod reload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::access::{CertificateReport, CertificateUse};
use drachma_protocol::model::Grant;
use drachma_tls::{
    AccessRules, Credentials, DAY, Denial, FileError, HttpsCertificate, Principal, TokenHash, TokenRefusal,
    VerifiedIdentity, expiry_warning, seconds_left,
};

use tokio::sync::watch;

pub(crate) use audit::AuditLog;
pub(crate) use callers::OpenUse;
use callers::{Callers, SeenCertificate};

/// A certificate or token counts as in use for this many seconds, which is enough to cover a daily job.
const IN_USE_SECS: i64 = DAY + 3_600;
/// Maximum number of users' certificates in a report. They fit in the bytes that are reserved for an access list.
const REPORTED_USES: usize = 2_000;

/// The contents of the node's files, and its access list, at one time.
#[derive(Clone)]
pub(crate) struct TrustState {
    credentials: Arc<Credentials>,
    https: Option<Arc<HttpsCertificate>>,
    rules: AccessRules,
}

/// The TLS state of a node. A node without TLS has none.
pub(crate) struct Security {
    /// Whether connections without TLS are allowed, too.
    pub(crate) allows_plain: bool,
    pub(crate) audit: AuditLog,
    trust: watch::Sender<TrustState>,
    unusable_files: AtomicU64,
    callers: Arc<Callers>,
    // Whether a certificate for HTTPS has been from a CA that the node trusts, so that callers may trust only that.
    had_trusted_https: AtomicBool,
    // Whether a refused certificate has left the node without any peer.
    is_shut_out: AtomicBool,
    // Whether the node has stopped waiting for the newest access list.
    has_started: AtomicBool,
}

impl Security {
    pub(crate) fn credentials(&self) -> Arc<Credentials> {
        self.trust.borrow().credentials.clone()
    }

    /// The current certificate for HTTPS, if the node has one.
    pub(crate) fn https(&self) -> Option<Arc<HttpsCertificate>> {
        self.trust.borrow().https.clone()
    }

    /// The current rights of the user with a token.
    pub(crate) fn bearer(&self, token: TokenHash) -> Result<Grant, TokenRefusal> {
        if !self.admits_users() {
            return Err(TokenRefusal::NotReady);
        }
        let trust = self.trust.borrow();
        if trust.rules.list.as_ref().is_some_and(|list| list.access().is_due(token)) {
            self.callers.on_due_token(token);
        }
        let refusal = || trust.rules.expired_at(token).map_or(TokenRefusal::Unknown, TokenRefusal::Expired);
        trust.rules.bearer(token).ok_or_else(refusal)
    }

    /// The rules in force.
    pub(crate) fn rules(&self) -> AccessRules {
        self.trust.borrow().rules.clone()
    }

    /// Puts an access list in force.
    ///
    /// # Errors
    /// If it is invalid. Nothing changes then.
    pub(crate) fn set_list(&self, text: String) -> Result<(), FileError> {
        let list = self.rules().with_list(text)?.list;
        self.trust.send_modify(|trust| trust.rules.list = list);
        Ok(())
    }

    /// Refuses these tokens and certificates.
    pub(crate) fn deny(&self, denials: impl IntoIterator<Item = Denial>) {
        self.trust.send_modify(|trust| Arc::make_mut(&mut trust.rules.denials).extend(denials));
    }

    /// Ends the wait for the newest access list.
    pub(crate) fn start(&self) {
        self.has_started.store(true, Ordering::Release);
    }

    /// Whether the wait for the newest access list has ended.
    pub(crate) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    /// Whether the node has started, and knows its users.
    pub(crate) fn admits_users(&self) -> bool {
        self.has_started() && self.trust.borrow().rules.list.is_some()
    }

    /// The owner of a certificate according to the current files. Expiry is only checked in handshakes, so that it
    /// cuts no open connection.
    ///
    /// # Errors
    /// The reason, if the certificate gives no access.
    pub(crate) fn identify(&self, certificate: &VerifiedIdentity) -> Result<Principal, String> {
        let trust = self.trust.borrow();
        if !trust.credentials.still_trusts(certificate) {
            return Err("the certificate's CA is no longer trusted".to_owned());
        }
        trust.rules.identify(certificate)
    }

    /// The node to which a certificate belongs; `None` for that of a user, or one without access.
    pub(crate) fn node_of(&self, certificate: &VerifiedIdentity) -> Option<NodeId> {
        if let Ok(Principal::Node(node)) = self.identify(certificate) { Some(node) } else { None }
    }

    /// Signals each later change of the files.
    pub(crate) fn changes(&self) -> watch::Receiver<TrustState> {
        self.trust.subscribe()
    }

    /// Seconds until a certificate that the node uses expires; 0 if one has.
    pub(crate) fn expires_in(&self) -> u64 {
        let first =
            self.credentials().expires().min(self.https().map_or(i64::MAX, |https| https.certificate().expires));
        seconds_left(first)
    }

    /// Whether the certificate with which the node accepts clients and peers has expired.
    pub(crate) fn has_expired(&self) -> bool {
        seconds_left(self.credentials().expires()) == 0
    }

    /// Whether the node's own certificate is revoked.
    pub(crate) fn is_revoked(&self) -> bool {
        self.rules().revokes(&self.credentials().certificate().serial)
    }

    /// Records whether a refused certificate has left the node without any peer. It may then change to any CA.
    pub(crate) fn set_shut_out(&self, is_shut_out: bool) {
        self.is_shut_out.store(is_shut_out, Ordering::Relaxed);
    }

    /// Records that a connection has this certificate, if it is a user's, until the result is dropped.
    pub(crate) fn record_use(&self, certificate: &VerifiedIdentity) -> Option<OpenUse> {
        let Ok(Principal::User(grant)) = self.identify(certificate) else { return None };
        Some(self.callers.enter(grant.user()?.clone(), certificate))
    }

    /// Whether a user can still work with a certificate. Expiry cuts no open connection.
    fn is_usable(&self, seen: &SeenCertificate) -> bool {
        (seen.open > 0 || seen.identity.expires >= drachma_tls::now()) && self.identify(&seen.identity).is_ok()
    }

    /// A warning for everything that is due for renewal: the node's certificates and their CAs, the certificates that
    /// users have presented recently, and tokens.
    pub(crate) fn due(&self) -> Vec<String> {
        let now = drachma_tls::now();
        let mut due = self.credentials().warnings();
        due.extend(self.https().iter().flat_map(|https| https.warnings()));

        let is_recent = |seen: &SeenCertificate| (seen.connected / 1_000_000).cast_signed() >= now - IN_USE_SECS;
        let seen = self.callers.certificates(|seen| seen.identity.due <= now && (seen.open > 0 || is_recent(seen)));
        for (user, SeenCertificate { identity, .. }) in seen.iter().filter(|(_, seen)| self.is_usable(seen)) {
            due.push(format!("the certificate of the user {user} {}", expiry_warning(seconds_left(identity.expires))));
        }

        let Some(list) = self.rules().list else { return due };
        for (user, token) in list.access().due_tokens(&self.callers.due_tokens_since(now - IN_USE_SECS)) {
            let left = list.access().expiry(token).map_or(0, |expiry| seconds_left(expiry.seconds()));
            due.push(format!("token {} of the user {user} {}", token.id(), expiry_warning(left)));
        }
        due
    }

    /// The issuer of the certificate for HTTPS, if callers who trust the cluster's CA refuse it. A certificate that has
    /// been from a public or a company's CA since the node's start is meant for callers who trust that one.
    pub(crate) fn untrusted_https(&self) -> Option<String> {
        let https = self.https()?;
        if self.credentials().trusts_https(&https) {
            self.had_trusted_https.store(true, Ordering::Relaxed);
            return None;
        }
        let should_be_trusted = https.is_from_a_cluster() || self.had_trusted_https.load(Ordering::Relaxed);
        should_be_trusted.then(|| https.certificate().issuer_title.clone())
    }

    /// The CAs on which the node and its users depend.
    pub(crate) fn report(&self) -> CertificateReport {
        let credentials = self.credentials();
        let trusted: Vec<String> = credentials.authorities().iter().map(|authority| authority.title.clone()).collect();
        let mut seen = self.callers.certificates(|_| true);
        seen.retain(|(_, seen)| self.is_usable(seen));
        // A new CA is last in the file, so the limit never hides that the old one is in use.
        seen.sort_by_key(|(_, seen)| {
            trusted.iter().position(|title| *title == seen.identity.issuer).unwrap_or(usize::MAX)
        });
        let users = seen.into_iter().take(REPORTED_USES).map(|(user, seen)| CertificateUse {
            user: user.to_string(),
            serial: seen.identity.serial,
            issuer: seen.identity.issuer,
            connected: seen.connected,
            is_open: seen.open > 0,
        });
        CertificateReport {
            users: users.collect(),
            trusted,
            issuer: credentials.certificate().issuer_title.clone(),
            https_issuer: self.https().map(|https| https.certificate().issuer_title.clone()).unwrap_or_default(),
        }
    }

    /// Whether a certificate or `access.toml` cannot be reloaded at the moment.
    pub(crate) fn reload_fails(&self) -> bool {
        self.unusable_files.load(Ordering::Relaxed) > 0
    }
}
