//! A client's sessions: several identities, each registered in a group on first use.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{GroupId, Session, SessionId};
use drachma_protocol::model::NewAccount;
use drachma_protocol::rng::Rng;

use super::exchange::JobPart;
use crate::draw::{between, permille};

/// Per 1,000 sequence numbers: those that skip more than a session's window.
const GAPS: u64 = 2;

/// A request that waits for its session to be registered.
#[derive(Debug)]
pub(super) struct PendingCreation {
    pub(super) identity: usize,
    pub(super) group: GroupId,
    pub(super) accounts: Vec<NewAccount>,
    pub(super) part: Option<JobPart>,
}

/// The sessions of a client.
#[derive(Debug)]
pub(super) struct Sessions {
    /// The id and next sequence number of each identity.
    identities: Vec<(SessionId, u64)>,
    known: BTreeMap<(usize, GroupId), Session>,
    pub(super) registering: BTreeSet<(usize, GroupId)>,
    pub(super) pending: Vec<PendingCreation>,
}

impl Sessions {
    /// New identities that are not registered yet.
    pub(super) fn new(rng: &mut Rng, count: u64) -> Sessions {
        Sessions {
            identities: (0..count.max(1)).map(|_| (SessionId(rng.next_u128()), 1)).collect(),
            known: BTreeMap::new(),
            registering: BTreeSet::new(),
            pending: Vec::new(),
        }
    }

    /// One of the identities.
    pub(super) fn pick(&self, rng: &mut Rng) -> usize {
        rng.below(self.identities.len() as u64) as usize
    }

    pub(super) fn id(&self, identity: usize) -> SessionId {
        self.identities[identity].0
    }

    /// The session of an identity in a group, if it is registered there.
    pub(super) fn in_group(&self, identity: usize, group: GroupId) -> Option<Session> {
        self.known.get(&(identity, group)).copied()
    }

    /// The next sequence number of an identity.
    pub(super) fn sequence(&mut self, rng: &mut Rng, identity: usize) -> u64 {
        let next = &mut self.identities[identity].1;
        let sequence = *next;
        *next += if permille(rng, GAPS) { between(rng, 1000, 3000) } else { 1 };
        sequence
    }

    /// An identity has been registered: returns the requests that were waiting for it. A second response is ignored.
    pub(super) fn registered(&mut self, identity: usize, group: GroupId, session: Session) -> Vec<PendingCreation> {
        self.registering.remove(&(identity, group));
        if session.id != self.id(identity) {
            return Vec::new();
        }
        self.known.entry((identity, group)).or_insert(session);
        let is_ready = |pending: &mut PendingCreation| (pending.identity, pending.group) == (identity, group);
        self.pending.extract_if(.., is_ready).collect()
    }

    /// A group does not know this session, or no longer: it is not used again. The identity registers again, or a new
    /// one replaces it.
    pub(super) fn lose(&mut self, rng: &mut Rng, session: Session) {
        self.known.retain(|_, known| *known != session);
        if rng.chance(50) {
            return;
        }
        if let Some(identity) = self.identities.iter().position(|(id, _)| *id == session.id) {
            self.identities[identity] = (SessionId(rng.next_u128()), 1);
            self.known.retain(|(of, _), _| *of != identity);
        }
    }
}
