//! Access control. No request has an effect or shows data beyond its user's rights. Every row of the history names a
//! user who requested it. A user with every right is never denied.
//!
//! Rights are those that the node had when the request arrived. The ledger of an account is known from samples, so an
//! account that no sample has shown yet counts as allowed.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, Origin, TxnId};
use drachma_protocol::message::client::{Call, CancelCall, Request, Response, TransactionDone, VersionedReply};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::level::{WriteCall, WriteResult};
use drachma_protocol::model::Permission::{
    self, Authors, Backdate, Books, Control, Force, Issue, Open, Pay, Read, Refund, Write,
};
use drachma_protocol::model::UserRole::{self, Forcer, Importer, Manager, Only, Operator, Poster};
use drachma_protocol::model::{
    CreateResult, Flags, ItemResult, Key, KeyPage, Label, NewAccount, Operation, Outcome, PlaceHold, Reason,
    RecordReply, Reply, Subject, Transaction, Transfer, TransferResult, TxnName, Update, UpdateRecord, UserName,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::from_slice;

use super::owners::OwnershipHistory;
use super::{AccountSample, Checker, FinalState, SentReply, ShardsUpdate, TransferAnswer, Verdict};
use crate::faults::Swarm;
use crate::users::Rights;

const COMMITTED: TransferResult = TransferResult::Done(Outcome::Committed);

/// Checks every response and effect against the rights of its user.
#[derive(Default)]
pub struct Grants {
    /// `None` in a run without users.
    owners: Option<OwnershipHistory>,
    ledgers: BTreeMap<AccountId, u32>,
    without_floor: BTreeSet<AccountId>,
    /// The arrivals of each request. There are several if the network has duplicated it.
    arrivals: BTreeMap<Origin, Vec<Arrival>>,
    /// The ids that users have asked for with sufficient rights.
    authorized: BTreeSet<(TxnId, UserName)>,
    /// The ids that were cancelled with sufficient rights.
    cancelled: BTreeSet<TxnId>,
}

struct Arrival {
    rights: Rights,
    /// The permission for each transfer, transaction, new account or id of the request. A query has one for all its
    /// keys.
    items: Vec<Allowed>,
    /// The index and accounts of each item that uses a forbidden account in its home group. If one of the accounts
    /// moves, the forbidden one may be in another group, so the permission becomes `AtHome`.
    may_separate: Vec<(usize, Vec<AccountId>)>,
}

/// How much of an operation its user may do.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Allowed {
    Nothing,
    /// Everything in the home group. Only accounts of other groups are forbidden, and the home group may answer without
    /// asking those groups.
    AtHome,
    All,
}

/// Whether the rights include `needed`, and the subject `is_within` their scope. Operators may read everything.
fn has_permission(rights: &Rights, needed: Permission, is_within: impl FnOnce() -> bool) -> bool {
    let is_auditor = [Read, Authors].contains(&needed) && rights.roles.contains(&Operator);
    let posts = [Read, Write, Pay, Refund, Issue].contains(&needed);
    let includes = |own: &UserRole| match *own {
        Poster => posts,
        Importer => posts || needed == Backdate,
        Forcer => posts || needed == Force,
        Manager => posts || [Open, Control, Books].contains(&needed),
        Only(only) => needed == only || needed == Read || (needed == Write && ![Read, Authors].contains(&only)),
        _ => needed == Read,
    };
    is_auditor || rights.roles.iter().any(includes) && is_within()
}

fn has_ledger(rights: &Rights, needed: Permission, ledger: Option<u32>) -> bool {
    has_permission(rights, needed, || rights.ledger.zip(ledger).is_none_or(|(own, ledger)| own == ledger))
}

fn has_part(rights: &Rights, needed: Permission, key: &Key) -> bool {
    has_permission(rights, needed, || {
        rights.keys.as_ref().is_none_or(|parts| parts.iter().any(|part| part.as_bytes() == key.part()))
    })
}

fn has_name(rights: &Rights, needed: Permission, name: &TxnName) -> bool {
    has_permission(rights, needed, || rights.names.is_none_or(|prefix| name.as_str().split(':').next() == Some(prefix)))
}

/// What a cancel or lookup needs the right for.
fn subject_of(call: &CancelCall) -> Subject<'_> {
    call.name.as_ref().filter(|name| name.id() == call.txn.id).map_or(Subject::Account(call.txn.first), Subject::Name)
}

fn access_of(operation: &Operation) -> Permission {
    match operation {
        Operation::Get(_) | Operation::Scan(_) | Operation::Keys(_) | Operation::Read(_) | Operation::List(_) => Read,
        _ => Write,
    }
}

/// The permissions that the operation with this index needs, whatever the state is.
fn needs_of(transaction: &Transaction, index: usize) -> Vec<Permission> {
    let dated = |needed, date: Date| if date.0 > 0 { vec![needed, Backdate] } else { vec![needed] };
    let bare = |update: &Update| Update::of(update.account, update.ledger);
    let is_new = |update: &Update| transaction.creations().any(|new| new.id == update.account);
    match &transaction.operations[index] {
        Operation::Transfer(transfer) if transaction.is_refund(index) => dated(Refund, transfer.effective_at),
        Operation::Transfer(transfer) if transaction.naming.is_some() && transfer.id.0 != 0 => {
            [dated(Pay, transfer.effective_at), vec![Refund]].concat()
        }
        Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => {
            dated(Pay, transfer.effective_at)
        }
        Operation::Capture(capture) => dated(Pay, capture.effective_at),
        Operation::Release(_) => vec![Pay],
        Operation::Create(new) if new.id.is_definition() => vec![Books],
        Operation::Create(new) if has_floor(new.flags) => vec![Open],
        Operation::Create(_) => vec![Open, Issue],
        Operation::Update(update) if update.account.is_definition() => vec![Books],
        Operation::Update(update) if *update == Update { forced: true, ..bare(update) } => vec![Force],
        Operation::Update(update) if is_new(update) && *update == Update { metadata: true, ..bare(update) } => {
            vec![Open]
        }
        Operation::Update(_) | Operation::Close(_) | Operation::Open(_) => vec![Control],
        other => vec![access_of(other)],
    }
}

/// Whether a transaction writes a reserved key of a ledger in which it updates nothing.
fn writes_without_update(transaction: &Transaction) -> bool {
    let writes = transaction.operations.iter().filter(|operation| operation.writes());
    writes.flat_map(Operation::subjects).flatten().any(|subject| {
        let Subject::Key(key) = subject else { return false };
        key.is_reserved() && !transaction.updates().any(|update| Some(update.ledger) == key.ledger())
    })
}

fn has_floor(flags: Flags) -> bool {
    flags.has(Flags::DEBITS_MUST_NOT_EXCEED_CREDITS)
}

fn amount_of(operation: &Operation) -> u128 {
    match operation {
        Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => transfer.amount,
        Operation::Capture(post) => post.amount.unwrap_or(0),
        _ => 0,
    }
}

pub(super) fn items_of(command: &ClientCommand) -> Vec<Transaction> {
    let alone = |id, operation| Transaction::new(id, Vec::new(), vec![operation]);
    match command.kind {
        CommandKind::Transfers
        | CommandKind::TransfersAtOnce
        | CommandKind::TransfersAcross
        | CommandKind::TransfersAcrossAtOnce => {
            let transfers: Vec<Transfer> = from_slice(&command.body).unwrap_or_default();
            transfers.into_iter().map(|transfer| alone(transfer.id, Operation::Transfer(transfer))).collect()
        }
        CommandKind::CreateAccounts => {
            let accounts: Vec<NewAccount> = from_slice(&command.body).unwrap_or_default();
            accounts.into_iter().map(|new| alone(Default::default(), Operation::Create(new))).collect()
        }
        CommandKind::Transaction | CommandKind::TransactionAcross => from_slice(&command.body).into_iter().collect(),
        CommandKind::TransactionsAtOnce | CommandKind::TransactionsAcrossAtOnce => {
            from_slice(&command.body).unwrap_or_default()
        }
    }
}

impl Grants {
    fn names_its_author(&self, row: &UpdateRecord) -> bool {
        row.by.clone().is_some_and(|user| self.authorized.contains(&(row.transaction, user)))
    }

    fn may_use(&self, rights: &Rights, needed: Permission, subject: Subject<'_>) -> bool {
        match subject {
            Subject::Account(account) if account.is_name_home() => false,
            Subject::Account(account) => has_ledger(rights, needed, self.ledgers.get(&account).copied()),
            Subject::Key(key) if key.ledger().is_some() => has_ledger(rights, needed, key.ledger()),
            Subject::Key(key) => has_part(rights, needed, key),
            Subject::Name(name) => {
                let ledger = name.home_ledger().or_else(|| self.ledgers.get(&name.home()?).copied());
                has_name(rights, needed, name) && (needed == Read || has_ledger(rights, needed, ledger))
            }
        }
    }

    /// How much of a transaction the rights allow. Accounts for which `location_of` is equal count as being in one
    /// group.
    fn allowed<P: Eq>(
        &self,
        rights: &Rights,
        transaction: &Transaction,
        map: &ShardMap,
        location_of: fn(&ShardMap, AccountId) -> P,
    ) -> Allowed {
        let Transaction { conditions, operations, .. } = transaction;
        let defines = transaction.labels.iter().any(|label| matches!(label, Label::Ledger(_)));
        let is_permitted = |index: usize| {
            needs_of(transaction, index)
                .into_iter()
                .all(|needed| has_ledger(rights, needed, operations[index].ledger()))
        };
        if !(0..operations.len()).all(is_permitted)
            || !transaction.ledgers().all(|ledger| has_ledger(rights, Read, Some(ledger)))
            || transaction.updates().any(|update| update.forced && !has_ledger(rights, Force, Some(update.ledger)))
            || writes_without_update(transaction)
            || (defines && rights.ledger.is_some())
            || rights.max_amount.is_some_and(|most| operations.iter().any(|operation| amount_of(operation) > most))
        {
            return Allowed::Nothing;
        }
        let used = operations.iter().flat_map(|operation| {
            operation.subjects().into_iter().flatten().map(|subject| (access_of(operation), subject))
        });
        let used = used.chain(conditions.iter().filter_map(|condition| Some((Read, condition.subject()?))));
        let used = used.chain(transaction.name().map(|name| (Write, Subject::Name(name))));
        let home = location_of(map, transaction.txn(map).first);
        let allowed = used.map(|(needed, subject)| match subject {
            _ if self.may_use(rights, needed, subject) => Allowed::All,
            Subject::Account(account) if !account.is_name_home() && location_of(map, account) != home => {
                Allowed::AtHome
            }
            _ => Allowed::Nothing,
        });
        let pays_freely = has_ledger(rights, Pay, None) && has_ledger(rights, Issue, None);
        let mut sources = transaction.guards().iter().filter_map(|guard| guard.subject()?.account());
        let issues = self.issues_money(transaction) || sources.any(|source| self.without_floor.contains(&source));
        let most = if !pays_freely && issues { Allowed::AtHome } else { Allowed::All };
        allowed.fold(most, Allowed::min)
    }

    /// Whether it pays from an account without a floor, or has a forged refund. Only forgers send a proof without a
    /// note. The checker `payments` checks the sums of the other refunds.
    fn issues_money(&self, transaction: &Transaction) -> bool {
        let lacks_note = transaction.naming.as_ref().is_none_or(|naming| naming.note.is_empty());
        transaction.operations.iter().enumerate().any(|(index, operation)| match operation {
            _ if transaction.is_refund(index) => lacks_note,
            Operation::Transfer(transfer) | Operation::Hold(PlaceHold { transfer, .. }) => {
                self.without_floor.contains(&transfer.debit)
            }
            Operation::Capture(capture) => self.without_floor.contains(&capture.debit),
            _ => false,
        })
    }
}

impl Arrival {
    fn allows(&self, index: usize, needed: Allowed) -> bool {
        self.items.get(index).is_none_or(|allowed| *allowed >= needed)
    }

    fn may_see(&self, shown: &Reply) -> bool {
        let reads = |ledger: &u32| has_ledger(&self.rights, Read, Some(*ledger));
        match shown {
            Reply::Account(account) => reads(&account.ledger),
            Reply::Keys(KeyPage { found, .. }) => {
                let mut keys = found.rows.iter().map(|(key, _)| key).chain(&found.next);
                keys.all(|key| has_part(&self.rights, Read, key))
            }
            Reply::Record(RecordReply::Found(record, by)) => {
                let is_shown = by.is_none() || has_ledger(&self.rights, Authors, None);
                is_shown && has_name(&self.rights, Read, &record.name) && record.ledgers.iter().all(reads)
            }
            _ => true,
        }
    }

    fn explains_done(&self, index: usize, done: &TransactionDone) -> bool {
        let needed = match done.result {
            COMMITTED if !done.replayed => Allowed::All,
            TransferResult::Done(outcome) if outcome != Outcome::Rejected(Reason::ZeroId) => Allowed::AtHome,
            _ => Allowed::Nothing,
        };
        self.allows(index, needed) && done.replies.iter().flatten().all(|shown| self.may_see(shown))
    }

    /// Items of a batch that are not listed have committed.
    fn explains_batch(&self, listed: impl Iterator<Item = (u32, TransactionDone)>) -> bool {
        let listed: BTreeMap<_, _> = listed.collect();
        let committed = COMMITTED.into();
        (0..self.items.len()).all(|index| self.explains_done(index, listed.get(&(index as u32)).unwrap_or(&committed)))
    }

    fn explains_transfers(&self, items: &[ItemResult]) -> bool {
        self.explains_batch(
            items.iter().map(|item| (item.index, TransactionDone { replayed: item.replayed, ..item.result.into() })),
        )
    }

    fn explains_found(&self, found: Option<&Vec<VersionedReply>>) -> bool {
        found.is_none_or(|found| self.allows(0, Allowed::All) && found.iter().all(|found| self.may_see(&found.reply)))
    }

    /// Whether the user's rights at this arrival justify the response.
    fn explains(&self, response: &Response) -> bool {
        // No user may use the identity of a name without the name.
        if self.rights.are_all() && !self.items.contains(&Allowed::Nothing) {
            return !response.has_denial();
        }
        match response {
            Response::Transfers(done) => self.explains_transfers(&done.items),
            Response::Transaction(done) => self.explains_done(0, done),
            Response::Transactions(done) => {
                self.explains_batch(done.items.iter().map(|item| (item.index, item.done.clone())))
            }
            Response::Late(item) => self.explains_done(item.index as usize, &item.done),
            Response::Written(done) => match &done.result {
                WriteResult::Transfers(done) => self.explains_transfers(&done.items),
                WriteResult::Transaction(done) => self.explains_done(0, done),
                WriteResult::Accepted(_) => true,
            },
            // Even the result that an account exists needs the right to create it.
            Response::Created(done) => done.results.iter().enumerate().all(|(index, result)| {
                matches!(result, CreateResult::Denied | CreateResult::Moved) || self.allows(index, Allowed::AtHome)
            }),
            Response::Outcome(_) => self.allows(0, Allowed::All),
            Response::Read(done) => done.account.is_none_or(|account| self.may_see(&Reply::Account(account))),
            Response::Queried(done) => self.explains_found(done.found.as_ref()),
            Response::ReplicaRead(done) => self.explains_found(done.found.as_ref()),
            Response::Operator(_) => self.rights.roles.contains(&Operator),
            _ => true,
        }
    }
}

impl Checker for Grants {
    fn name(&self) -> &'static str {
        "grants"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.owners = swarm.rights.map(|_| OwnershipHistory::new(&swarm.shape.map));
    }

    fn on_shards(&mut self, shards: &ShardsUpdate<'_>) -> Verdict {
        if let Some(owners) = &mut self.owners {
            owners.update(shards);
        }
        Ok(())
    }

    fn on_sample(&mut self, sample: &AccountSample<'_>) -> Verdict {
        let Some(map) = self.owners.as_ref().map(OwnershipHistory::initial_map) else { return Ok(()) };
        let ordinary = sample.accounts.iter().filter(|account| !map.layout.is_reserved(account.id));
        self.without_floor
            .extend(ordinary.clone().filter(|account| !has_floor(account.flags)).map(|account| account.id));
        self.ledgers.extend(ordinary.map(|account| (account.id, account.ledger)));
        Ok(())
    }

    fn on_arrival(&mut self, origin: Origin, request: &Request, rights: &Rights) -> Verdict {
        let Some(map) = self.owners.as_ref().map(OwnershipHistory::initial_map) else { return Ok(()) };
        let whole = |is_allowed| vec![if is_allowed { Allowed::All } else { Allowed::Nothing }];
        let keys = |operations: &[Operation]| {
            let mut keys = operations
                .iter()
                .filter_map(|operation| operation.subjects()[0])
                .filter(|subject| matches!(subject, Subject::Key(_)));
            whole(keys.all(|key| self.may_use(rights, Read, key)))
        };
        let mut may_separate = Vec::new();
        let items = match &request.call {
            Call::Command(command) | Call::Write(WriteCall { command, .. }) => {
                let items = items_of(command);
                let allowed: Vec<Allowed> =
                    items.iter().map(|item| self.allowed(rights, item, map, ShardMap::owner_of)).collect();
                for (index, item) in items.iter().enumerate() {
                    // Compare with the case that every account has a group of its own, which moves can bring about.
                    if allowed[index] < self.allowed(rights, item, map, |_, account| account) {
                        may_separate.push((
                            index,
                            item.subjects().filter_map(Subject::account).chain([item.txn(map).first]).collect(),
                        ));
                    }
                }
                let asked = items.iter().zip(&allowed).filter(|(_, allowed)| **allowed == Allowed::All);
                self.authorized.extend(asked.map(|(item, _)| (item.txn(map), rights.user.clone())));
                allowed
            }
            Call::Cancel(call @ CancelCall { txn, .. }) => {
                let is_allowed = self.may_use(rights, Write, subject_of(call));
                if is_allowed {
                    self.cancelled.insert(*txn);
                }
                whole(is_allowed)
            }
            Call::Lookup(call) => whole(self.may_use(rights, Read, subject_of(call))),
            Call::Query(query) => keys(&query.operations),
            Call::ReplicaRead(read) => keys(&read.operations),
            _ => Vec::new(),
        };
        self.arrivals.entry(origin).or_default().push(Arrival { rights: rights.clone(), items, may_separate });
        Ok(())
    }

    fn on_reply(&mut self, reply: &SentReply<'_>) -> Verdict {
        let (Some(arrivals), Some(owners)) = (self.arrivals.get_mut(&reply.to), &self.owners) else { return Ok(()) };
        for Arrival { items, may_separate, .. } in arrivals.iter_mut() {
            let parted =
                may_separate.iter().filter(|(_, accounts)| accounts.iter().any(|account| owners.has_moved(*account)));
            for (index, _) in parted {
                items[*index] = Allowed::AtHome;
            }
        }
        if arrivals.iter().any(|arrival| arrival.explains(reply.response)) {
            return Ok(());
        }
        let Arrival { rights, items, .. } = &arrivals[0];
        Err(format!("{rights:?} allow {items:?} of request {}, but it got {:?}", reply.to.correlation, reply.response))
    }

    fn on_answer(&mut self, answered: &TransferAnswer<'_>) -> Verdict {
        let txn = TxnId::from(&answered.record.transfer);
        let is_cancelled =
            answered.record.answers.iter().any(|(_, outcome)| *outcome == Outcome::Rejected(Reason::Cancelled));
        if self.owners.is_some() && is_cancelled && !self.cancelled.contains(&txn) {
            return Err(format!("{txn} is cancelled, but by no user who may do that"));
        }
        Ok(())
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        if self.owners.is_none() {
            return Ok(());
        }
        for (group, replica) in end.furthest() {
            for (index, row) in replica.posted.iter().enumerate() {
                let txn = row.transaction.unwrap_or(TxnId::from(&row.transfer));
                let by = replica.posted_by.get(index).cloned().flatten();
                if !by.clone().is_some_and(|user| self.authorized.contains(&(txn, user))) {
                    return Err(format!("{group} posted {txn} for {by:?}, who did not ask for it with the right to"));
                }
            }
            if let Some(row) =
                replica.stored.iter().flat_map(|stored| &stored.updates).find(|update| !self.names_its_author(update))
            {
                return Err(format!("{group} lists {row:?}, whose user did not ask for it with the right to"));
            }
        }
        let allowed: BTreeSet<TxnId> = self.authorized.iter().map(|(txn, _)| *txn).collect();
        for creation in &end.history.creations {
            for (new, result) in creation.answers.iter().flat_map(|(_, results)| creation.accounts.iter().zip(results))
            {
                if *result == CreateResult::Created && !allowed.contains(&TxnId { first: new.id, ..TxnId::default() }) {
                    return Err(format!("{new:?} was created, but by no user who may do that"));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::message::client::CreatedDone;
    use drachma_protocol::model::AccountControls;

    use super::*;

    #[test]
    fn an_update_without_a_user_or_with_another_one_is_found() {
        let transaction = TxnId::default();
        let updated = Update::of(AccountId(1), 1).applied_to(AccountControls::default());
        let grants = Grants { authorized: BTreeSet::from([(transaction, Rights::all(1).user)]), ..Grants::default() };
        let passes = |client: Option<u32>| {
            let by = client.map(|client| Rights::all(client).user);
            grants.names_its_author(&UpdateRecord { updated, at: Date(1), transaction, by })
        };
        assert!(passes(Some(1)) && !passes(Some(2)) && !passes(None));
    }

    #[test]
    fn a_result_for_an_account_that_the_user_may_not_create_is_found() {
        let passes = |allowed, result| {
            let arrival = Arrival { rights: Rights::all(1), items: vec![allowed], may_separate: Vec::new() };
            arrival.explains(&Response::Created(CreatedDone { results: vec![result] }))
        };
        for result in [CreateResult::Created, CreateResult::Exists, CreateResult::ExistsDifferent] {
            assert!(passes(Allowed::All, result) && !passes(Allowed::Nothing, result), "{result:?}");
        }
        assert!(passes(Allowed::Nothing, CreateResult::Denied) && !passes(Allowed::All, CreateResult::Denied));
    }
}
