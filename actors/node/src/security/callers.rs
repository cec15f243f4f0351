//! Remembers the certificates and expiring tokens that users present. The access list does not know the certificates,
//! so this is the only way to warn of their expiry, and to tell who still depends on a CA.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use drachma_protocol::model::UserName;
use drachma_tls::{TokenHash, VerifiedIdentity};

use crate::process::locked;

/// For each user, the certificates of its open connections and that of its last one. So its size is bounded by the
/// connections and by the users that the access list has had.
#[derive(Default)]
pub(super) struct Callers {
    certificates: Mutex<BTreeMap<UserName, Vec<SeenCertificate>>>,
    // When each token was last used while it was due, in seconds since 1970.
    due_tokens: Mutex<BTreeMap<TokenHash, i64>>,
}

#[derive(Clone)]
pub(super) struct SeenCertificate {
    pub(super) identity: VerifiedIdentity,
    /// The number of open connections.
    pub(super) open: usize,
    /// The start of the last connection, in microseconds since 1970.
    pub(super) connected: u64,
}

/// Counts a connection as open until it is dropped.
pub(crate) struct OpenUse {
    callers: Arc<Callers>,
    user: UserName,
    serial: String,
}

impl Callers {
    pub(super) fn enter(self: &Arc<Self>, user: UserName, identity: &VerifiedIdentity) -> OpenUse {
        let connected = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_micros() as u64);
        let mut certificates = locked(&self.certificates);
        let seen = certificates.entry(user.clone()).or_default();
        let others = seen.extract_if(.., |known| known.identity.serial == identity.serial).next();
        let open = 1 + others.map_or(0, |known| known.open);
        seen.retain(|known| known.open > 0);
        seen.push(SeenCertificate { identity: identity.clone(), open, connected });
        OpenUse { callers: self.clone(), user, serial: identity.serial.clone() }
    }

    /// The certificates for which `is_wanted` holds, with their users.
    pub(super) fn certificates(
        &self,
        is_wanted: impl Fn(&SeenCertificate) -> bool,
    ) -> Vec<(UserName, SeenCertificate)> {
        let certificates = locked(&self.certificates);
        let all = certificates.iter().flat_map(|(user, seen)| seen.iter().map(move |seen| (user, seen)));
        all.filter(|(_, seen)| is_wanted(seen)).map(|(user, seen)| (user.clone(), seen.clone())).collect()
    }

    pub(super) fn on_due_token(&self, token: TokenHash) {
        locked(&self.due_tokens).insert(token, drachma_tls::now());
    }

    /// The due tokens that were used since this time. Forgets the others.
    pub(super) fn due_tokens_since(&self, since: i64) -> Vec<TokenHash> {
        let mut tokens = locked(&self.due_tokens);
        tokens.retain(|_, used| *used >= since);
        tokens.keys().copied().collect()
    }
}

impl Drop for OpenUse {
    fn drop(&mut self) {
        let mut certificates = locked(&self.callers.certificates);
        let Some(seen) = certificates.get_mut(&self.user) else { return };
        let Some(at) = seen.iter().position(|known| known.identity.serial == self.serial) else { return };
        seen[at].open -= 1;
        if seen[at].open == 0 && at + 1 < seen.len() {
            seen.remove(at);
        }
    }
}
