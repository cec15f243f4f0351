//! Looks up the names of accounts, for output that would otherwise show their numbers of 39 digits.
//!
//! Any replica can answer, because a name never changes. So lookups need no quorum, and work during the outages in
//! which operators read logs. They never fail: an account whose name cannot be read keeps its number.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use drachma_client::books::{Ledger, LedgerRef};
use drachma_protocol::ids::{AccountId, GroupId, NodeId, Slot};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::level::{ReplicaReadCall, ReplicaReadDone};
use drachma_protocol::model::{AccountName, Label, Operation, Reply};
use drachma_protocol::time::Span;
use tokio::time::Instant;

use crate::Admin;

/// Labels per request: a replica does nothing else while it reads them.
const LABELS_PER_REQUEST: usize = 256;
/// How long a replica may wait for its leader to confirm its age, which does not matter here.
const AGE_WAIT: Span = Span::from_millis(1);
/// How long a node is skipped after it has not responded, or has denied a lookup.
const SKIP_PERIOD: Duration = Duration::from_secs(30);
/// The number of labels at which the cache is emptied, so that following a log takes bounded memory.
const CACHE_LIMIT: usize = 100_000;

/// An account's name and ledger. It is shown as `EUR/alice`, because a name is only unique within its ledger.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NamedAccount {
    /// It has only its number if it is not defined, or its definition cannot be read.
    pub ledger: Ledger,
    pub name: AccountName,
}

impl fmt::Display for NamedAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", LedgerRef::from(&self.ledger), self.name)
    }
}

/// The names that were looked up so far.
#[derive(Debug, Default)]
pub struct AccountNames {
    labels: BTreeMap<AccountId, Label>,
    skipped_until: BTreeMap<NodeId, Instant>,
}

/// Why a replica has returned no labels.
enum LookupFailure {
    /// One of the accounts is in another group.
    Moved,
    /// The replica is busy or behind.
    Refused,
    /// Its node does not respond, or the user may not read these accounts.
    Lasting,
}

impl AccountNames {
    /// Looks up these accounts. Numbered accounts cost no request.
    pub async fn of(admin: &Admin, accounts: impl IntoIterator<Item = AccountId>) -> AccountNames {
        let mut names = AccountNames::default();
        names.load(admin, accounts).await;
        names
    }

    /// Looks up those of these accounts that are not known yet. It may forget those of earlier calls.
    pub async fn load(&mut self, admin: &Admin, accounts: impl IntoIterator<Item = AccountId>) {
        if self.labels.len() >= CACHE_LIMIT {
            self.labels.clear();
        }
        let is_new = |account: &AccountId| account.is_named() && !self.labels.contains_key(account);
        let new: BTreeSet<AccountId> = accounts.into_iter().filter(is_new).collect();
        self.load_labels(admin, &new).await;

        let labels = new.iter().filter_map(|account| self.labels.get(account));
        let definitions = labels.map(|label| AccountId::of_ledger(label.ledger())).collect();
        self.load_labels(admin, &definitions).await;
    }

    /// `None` for a numbered account, and for one whose name could not be read.
    pub fn get(&self, account: AccountId) -> Option<NamedAccount> {
        let Label::Account { ledger: number, name } = self.labels.get(&account)? else { return None };
        let ledger = match self.labels.get(&AccountId::of_ledger(*number)) {
            Some(Label::Ledger(definition)) => definition.clone().into(),
            _ => Ledger { name: None, number: *number, scale: 0 },
        };
        Some(NamedAccount { ledger, name: name.clone() })
    }

    /// Adds its name after the number of each known account in a text.
    pub(crate) fn annotate(&self, text: &str) -> String {
        let word = |word: &str| match account_in(word).and_then(|account| Some((account, self.get(account)?))) {
            Some((account, named)) => word.replace(&account.to_string(), &format!("{account} ({named})")),
            None => word.to_owned(),
        };
        text.split(' ').map(word).collect::<Vec<_>>().join(" ")
    }

    async fn load_labels(&mut self, admin: &Admin, accounts: &BTreeSet<AccountId>) {
        // A shell's map may be old, so an account that has moved gets a second try.
        if self.ask_owners(admin, accounts).await.is_some() {
            admin.client.refresh_map(admin.timeout).await;
            self.ask_owners(admin, accounts).await;
        }
    }

    /// Asks the replicas of each account's group in turn, until one has its label. Returns a group that no longer owns
    /// one of its accounts, if there is any.
    async fn ask_owners(&mut self, admin: &Admin, accounts: &BTreeSet<AccountId>) -> Option<GroupId> {
        let missing = self.missing(accounts);
        admin.client.locate(missing.iter().copied(), Some(admin.timeout)).await;
        let mut by_group: BTreeMap<GroupId, Vec<AccountId>> = BTreeMap::new();
        for account in missing {
            if let Some(group) = admin.client.group_of(account) {
                by_group.entry(group).or_default().push(account);
            }
        }

        let mut former_owner = None;
        for (group, accounts) in by_group {
            for (node, _) in admin.full_replicas(|other| other == group) {
                for page in self.missing(&accounts).chunks(LABELS_PER_REQUEST) {
                    if self.skipped_until.get(&node).is_some_and(|until| Instant::now() < *until) {
                        break;
                    }
                    match self.ask_replica(admin, node, group, page).await {
                        Ok(()) | Err(LookupFailure::Refused) => {}
                        Err(LookupFailure::Moved) => former_owner = Some(group),
                        Err(LookupFailure::Lasting) => {
                            self.skipped_until.insert(node, Instant::now() + SKIP_PERIOD);
                        }
                    }
                }
            }
        }
        former_owner
    }

    async fn ask_replica(
        &mut self,
        admin: &Admin,
        node: NodeId,
        group: GroupId,
        accounts: &[AccountId],
    ) -> Result<(), LookupFailure> {
        let mut open = accounts.to_vec();
        while !open.is_empty() {
            let operations = open.iter().copied().map(Operation::Label).collect();
            let epoch = admin.client.map().map.epoch;
            let read = ReplicaReadCall { operations, after: Slot(0), settled: false, deadline: AGE_WAIT, epoch };
            let request = Request { group, call: Call::ReplicaRead(read) };
            let found = match admin.client.request(node, &request, admin.timeout).await {
                Ok(Response::ReplicaRead(ReplicaReadDone { found: Some(found), .. })) => found,
                Ok(Response::Refused(refused)) if refused.why == RefusalReason::Moved => {
                    return Err(LookupFailure::Moved);
                }
                Ok(Response::Refused(refused)) if refused.why != RefusalReason::Denied => {
                    return Err(LookupFailure::Refused);
                }
                _ => return Err(LookupFailure::Lasting),
            };

            // A replica postpones the reads that exceed its budget for one request.
            let mut postponed = Vec::new();
            for (account, found) in open.iter().zip(found) {
                match found.reply {
                    Reply::Label(Some(label)) => {
                        self.labels.insert(*account, label);
                    }
                    Reply::Later(_) => postponed.push(*account),
                    _ => {}
                }
            }
            if postponed.len() == open.len() {
                return Err(LookupFailure::Refused);
            }
            open = postponed;
        }
        Ok(())
    }

    fn missing<'a>(&self, accounts: impl IntoIterator<Item = &'a AccountId>) -> Vec<AccountId> {
        accounts.into_iter().copied().filter(|account| !self.labels.contains_key(account)).collect()
    }
}

/// The numbers of named accounts that a text mentions.
pub(crate) fn accounts_in(text: &str) -> impl Iterator<Item = AccountId> {
    text.split(' ').filter_map(account_in)
}

fn account_in(word: &str) -> Option<AccountId> {
    word.trim_end_matches([',', ':']).parse().ok().map(AccountId).filter(|account| account.is_named())
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::LedgerDefinition;

    use super::*;

    #[test]
    fn a_text_gains_the_names_that_are_known() {
        let name: AccountName = "alice".parse().unwrap();
        let [euros, points, unknown] = [978, 7, 8].map(|ledger| name.account(ledger));
        let definition = LedgerDefinition { name: "EUR".parse().unwrap(), number: 978, scale: 2 };
        let labels = BTreeMap::from([
            (euros, Label::Account { ledger: 978, name: name.clone() }),
            (points, Label::Account { ledger: 7, name }),
            (AccountId::of_ledger(978), Label::Ledger(definition)),
        ]);
        let names = AccountNames { labels, ..AccountNames::default() };

        let text = format!("account {euros}: 5 from {points} to {unknown}, and 12");
        assert_eq!(accounts_in(&text).collect::<Vec<_>>(), [euros, points, unknown]);
        let expected = format!("account {euros} (EUR/alice): 5 from {points} (7/alice) to {unknown}, and 12");
        assert_eq!(names.annotate(&text), expected);
    }
}
