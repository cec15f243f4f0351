//! The node's certificate and `access.toml`, shared by all its threads, and kept up to date by [`reload`].

mod audit;
pub(crate) mod reload;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use drachma_config::TlsConfig;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::operator::Counter;
use drachma_protocol::model::Grant;
use drachma_tls::{Access, Credentials, Https, Principal, Proof, TokenHash};
use tokio::sync::watch;

pub(crate) use audit::Audit;

/// The contents of the node's files at one time.
#[derive(Clone)]
pub(crate) struct Trust {
    credentials: Arc<Credentials>,
    https: Option<Arc<Https>>,
    access: Arc<Access>,
    // The text from which `access` was parsed.
    access_text: Arc<str>,
}

/// The TLS state of a node. A node without TLS has none.
pub(crate) struct Security {
    /// Whether connections without TLS are allowed, too.
    pub(crate) allows_plain: bool,
    pub(crate) audit: Audit,
    trust: watch::Sender<Trust>,
    unusable_files: AtomicU64,
}

impl Security {
    /// The node's current credentials.
    pub(crate) fn credentials(&self) -> Arc<Credentials> {
        self.trust.borrow().credentials.clone()
    }

    /// The current certificate for HTTPS, if the node has one.
    pub(crate) fn https(&self) -> Option<Arc<Https>> {
        self.trust.borrow().https.clone()
    }

    /// The current rights of the user with a token.
    pub(crate) fn bearer(&self, token: TokenHash) -> Option<Grant> {
        self.trust.borrow().access.bearer(token)
    }

    /// The owner of a certificate according to the current files. Expiry is only checked in handshakes, so that it
    /// cuts no open connection.
    ///
    /// # Errors
    /// The reason, if the certificate gives no access.
    pub(crate) fn identify(&self, proof: &Proof) -> Result<Principal, String> {
        let trust = self.trust.borrow();
        if !trust.credentials.still_trusts(proof) {
            return Err("the certificate's CA is no longer trusted".to_owned());
        }
        trust.access.identify(proof)
    }

    /// The node to which a certificate belongs; `None` for that of a user, or one without access.
    pub(crate) fn node_of(&self, proof: &Proof) -> Option<NodeId> {
        if let Ok(Principal::Node(node)) = self.identify(proof) { Some(node) } else { None }
    }

    /// The text of the `access.toml` in force.
    pub(crate) fn access_text(&self) -> String {
        self.trust.borrow().access_text.to_string()
    }

    /// Signals each later change of the files.
    pub(crate) fn changes(&self) -> watch::Receiver<Trust> {
        self.trust.subscribe()
    }

    /// Seconds until a certificate that the node uses expires; 0 if one has.
    pub(crate) fn expires_in(&self) -> u64 {
        let first = self.credentials().expires().min(self.https().map_or(i64::MAX, |https| https.expires()));
        u64::try_from(first - drachma_tls::now()).unwrap_or(0)
    }

    /// The same for the most urgent certificate that is due for renewal, if any.
    pub(crate) fn due(&self) -> Option<u64> {
        self.credentials().due().into_iter().chain(self.https().and_then(|https| https.due())).min()
    }

    /// Whether a certificate or `access.toml` cannot be reloaded at the moment.
    pub(crate) fn reload_fails(&self) -> bool {
        self.unusable_files.load(Ordering::Relaxed) > 0
    }

    /// The values that `status` checks.
    pub(crate) fn status(&self) -> [Counter; 1] {
        [Counter { name: TlsConfig::ACCESS_HASH.to_owned(), value: self.trust.borrow().access.hash().into() }]
    }
}
