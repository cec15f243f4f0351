//! The node's certificate and the rules for its callers, shared by all its threads. [`reload`] keeps its files up to
//! date.

mod audit;
pub(crate) mod reload;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::Grant;
use drachma_tls::{
    AccessRules, Credentials, Denial, FileError, HttpsCertificate, Principal, TokenHash, TokenRefusal, VerifiedIdentity,
};

use tokio::sync::watch;

pub(crate) use audit::AuditLog;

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
        let first = self.credentials().expires().min(self.https().map_or(i64::MAX, |https| https.expires()));
        u64::try_from(first - drachma_tls::now()).unwrap_or(0)
    }

    /// Whether the node's own certificate is revoked.
    pub(crate) fn is_revoked(&self) -> bool {
        self.rules().revokes(&self.credentials().certificate().serial)
    }

    /// The seconds left of the most urgent certificate that is due for renewal, if any.
    pub(crate) fn due(&self) -> Option<u64> {
        self.credentials().due().into_iter().chain(self.https().and_then(|https| https.due())).min()
    }

    /// Whether a certificate or `access.toml` cannot be reloaded at the moment.
    pub(crate) fn reload_fails(&self) -> bool {
        self.unusable_files.load(Ordering::Relaxed) > 0
    }
}
