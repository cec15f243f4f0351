//! The users in a backup: the newest access list, and the *denials*, which are the tokens and certificates that were
//! revoked directly at a node.

use std::collections::BTreeSet;

use drachma_ledger::backup::chain::{BackupCorruption, SavedUsers};
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::time::Date;

use crate::{Backup, Error};

/// The most denials that a backup keeps, and the longest valid one in bytes. A node could invent any number of them.
const DENIALS_LIMIT: usize = 100_000;
const DENIAL_BYTES: usize = 80;

/// What is known of a cluster's users. It only moves forward, so a lagging source cannot undo a revocation.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct KnownUsers {
    /// The newest access list.
    pub list: Option<AccessList>,
    /// When that was last known to be the cluster's newest.
    pub confirmed: Option<Date>,
    /// The tokens and certificates that single nodes have refused.
    pub denials: BTreeSet<String>,
}

impl KnownUsers {
    /// Adds what another source knows.
    pub fn merge(&mut self, other: KnownUsers) {
        let rank = |users: &KnownUsers| users.list.as_ref().map(|list| list.version.rank());
        if rank(&other) >= rank(self) {
            self.list = other.list;
            self.confirmed = self.confirmed.max(other.confirmed);
        }
        for denial in other.denials {
            if self.denials.len() < DENIALS_LIMIT && denial.len() <= DENIAL_BYTES && !denial.contains('\n') {
                self.denials.insert(denial);
            }
        }
    }

    /// Whether an object must store these users, if the backup has the `stored` ones.
    pub(crate) fn differ_from(&self, stored: &KnownUsers) -> bool {
        self.list.is_some() && (self.list != stored.list || self.denials != stored.denials)
    }

    pub(crate) fn to_saved(&self) -> Option<SavedUsers> {
        let denials = self.denials.iter().flat_map(|denial| [denial.as_str(), "\n"]).collect();
        Some(SavedUsers { list: self.list.clone()?, denials })
    }
}

impl Backup {
    /// The newest users that it has.
    ///
    /// # Errors
    /// If their object is missing or damaged.
    pub async fn users(&self) -> Result<KnownUsers, Error> {
        let Some(users_at) = self.last.users_at else { return Ok(KnownUsers::default()) };
        let link = self.require_link(users_at.object).await?.link;
        let saved = link
            .users
            .ok_or_else(|| self.store.corrupt(users_at.object, BackupCorruption::Invalid("it lacks the users")))?;
        let denials = saved.denials.lines().take(DENIALS_LIMIT).map(str::to_owned).collect();
        Ok(KnownUsers { list: Some(saved.list), confirmed: users_at.confirmed, denials })
    }
}
