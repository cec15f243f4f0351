//! The history is complete, wherever shards and accounts have moved.
//!
//! - Replaying its transitions (creations, closings, updates and holds) yields the accounts and the open holds.
//! - Each name has a record, which agrees with its outcome and its postings.
//! - Lists, statements and balances at dates agree with the state and the history.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::{Ledger, LedgerQueryResult};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{
    Account, AccountControls, AppliedUpdate, BalancesAt, Flags, Grant, Label, List, ListOf, ListedRows, Operation,
    Outcome, PendingState, PendingTransfer, PostedTransfer, Record, Reply, Sides, StatementEntry, Transition,
    UpdateRecord,
};
use drachma_protocol::time::{Date, DateBasis};

use super::{Checker, FinalState, ReplicaView, Verdict, sides_of};

/// Number of accounts of a replica whose statements are read.
const STATEMENTS: usize = 6;

/// Checks each replica's stored history against its state.
#[derive(Default)]
pub struct Rows {
    /// The named accounts that a restored backup has without their names. `recover` recreates an account from a
    /// transfer, which only has its number; the checker of recoveries requires that it reports this.
    pub nameless: BTreeSet<AccountId>,
}

/// A replica's history apart from its postings, as queries return it.
#[derive(Clone, Debug, Default)]
pub struct StoredHistory {
    /// The transitions that count, in order.
    pub transitions: Vec<Transition>,
    /// The outcomes of names, each with its record.
    pub names: Vec<(TxnId, Outcome, Option<Record>)>,
    /// The lists of the accounts of all ledgers.
    pub listed: Vec<(Account, Option<Label>)>,
    /// The lists of the open holds of all accounts that have any.
    pub open: Vec<(AccountId, PendingTransfer)>,
    /// The lists of the updates of accounts, by account. The definitions of ledgers are left out.
    pub updates: Vec<UpdateRecord>,
    pub statements: Vec<Statement>,
}

/// The statement of an account from a date on, or before it.
#[derive(Clone, Debug)]
pub struct Statement {
    pub account: Account,
    /// Where the periods meet.
    pub date: (Date, DateBasis),
    /// The balance at the date.
    pub balance: Vec<BalancesAt>,
    /// The entries before the date, read newest first, and then those from the date on; all in the order of posting.
    pub entries: [Vec<StatementEntry>; 2],
}

fn pages(ledger: &Ledger, mut list: List) -> Vec<ListedRows> {
    let mut pages = Vec::new();
    while let LedgerQueryResult::Ready(mut found) = ledger.peek(&[Operation::List(list.clone())], &Grant::UNRESTRICTED)
        && let Some(Reply::Listed(page)) = found.pop().map(|found| found.reply)
    {
        pages.push(page.rows);
        list.from = page.next;
        if list.from.is_none() {
            break;
        }
    }
    pages
}

/// The rows of all pages, which are of this kind.
macro_rules! rows {
    ($ledger:expr, $kind:ident, $list:expr) => {
        pages($ledger, $list)
            .into_iter()
            .flat_map(|page| if let ListedRows::$kind(rows) = page { rows } else { Vec::new() })
    };
}

/// The stored balances of an account, oldest first.
pub(super) fn balances(ledger: &Ledger, account: AccountId) -> impl Iterator<Item = BalancesAt> {
    let of = ListOf::Balances(account);
    rows!(ledger, Balances, List { of, newest: false, since: None, until: None, from: None, limit: 200 })
}

fn date_of(row: &PostedTransfer, dated: DateBasis) -> Date {
    let effective = row.transfer.effective_at;
    if dated == DateBasis::Posted || effective == Date(0) { row.posted_at } else { effective }
}

impl StoredHistory {
    /// Reads a ledger with these accounts and postings; `None` within an entry.
    pub fn of(ledger: &Ledger, accounts: &[Account], posted: &[PostedTransfer]) -> Option<StoredHistory> {
        if ledger.is_busy() {
            return None;
        }
        let list = |of, limit| List { of, newest: false, since: None, until: None, from: None, limit };
        let transitions = ledger.view().transitions().collect();
        let names = ledger.view().names();
        let mut stored = StoredHistory { transitions, names, ..StoredHistory::default() };
        for number in accounts.iter().map(|account| account.ledger).collect::<BTreeSet<_>>() {
            let all = list(ListOf::Accounts((number, None)), 1 + accounts.len() as u32 / 5);
            stored.listed.extend(rows!(ledger, Accounts, all));
        }
        for account in accounts.iter().filter(|account| account.debits_pending > 0 || account.credits_pending > 0) {
            stored.open.extend(rows!(ledger, Pending, list(ListOf::Open(account.id), 2)).map(|row| (account.id, row)));
        }
        for account in stored.updated().map(|update| update.account).collect::<BTreeSet<_>>() {
            stored.updates.extend(rows!(ledger, Updates, list(ListOf::Updates(account), 2)));
        }
        let mut postings: BTreeMap<AccountId, Vec<&PostedTransfer>> = BTreeMap::new();
        for row in posted {
            for (own, _) in sides_of(row) {
                postings.entry(own).or_default().push(row);
            }
        }
        // Choose accounts for statements: half with the `HISTORY` flag and half without, preferring those with
        // backdated postings.
        let mut used: Vec<&Account> = accounts.iter().filter(|account| postings.contains_key(&account.id)).collect();
        used.sort_by_key(|account| postings[&account.id].is_sorted_by_key(|row| date_of(row, DateBasis::Effective)));
        let half = |is_kept| {
            used.iter().filter(move |account| account.flags.has(Flags::HISTORY) == is_kept).take(STATEMENTS / 2)
        };
        for (account, dated) in half(true)
            .chain(half(false))
            .flat_map(|account| [(**account, DateBasis::Posted), (**account, DateBasis::Effective)])
        {
            let dates: Vec<Date> = postings[&account.id].iter().map(|row| date_of(row, dated)).collect();
            // Split at the first date that is followed by an earlier one, or else in the middle.
            let date = dates.windows(2).find(|pair| pair[1] < pair[0]).map_or(dates[dates.len() / 2], |pair| pair[0]);
            let entries = list(ListOf::Entries((account.id, dated)), 1 + dates.len() as u32 / 4);
            let older = List { newest: true, until: Some(date), ..entries.clone() };
            let balance = List { of: ListOf::BalanceAt((account.id, dated)), ..older.clone() };
            let newer = rows!(ledger, Entries, List { since: Some(date), ..entries }).collect();
            let entries = [rows!(ledger, Entries, older).rev().collect(), newer];
            let balance = rows!(ledger, Balances, balance).collect();
            stored.statements.push(Statement { account, date: (date, dated), balance, entries });
        }
        Some(stored)
    }

    /// The updates among the transitions, without closings.
    fn updated(&self) -> impl Iterator<Item = AppliedUpdate> {
        self.transitions.iter().filter_map(|transition| match transition {
            Transition::Updated(update) if !update.account.is_definition() => Some(*update),
            _ => None,
        })
    }
}

impl Checker for Rows {
    fn name(&self) -> &'static str {
        "rows"
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        for (group, replica) in
            end.groups.iter().flat_map(|(group, all)| all.iter().map(move |replica| (group, replica)))
        {
            let Some(stored) = &replica.stored else { continue };
            check_accounts(end, replica, stored, &self.nameless)
                .and_then(|()| check_holds(replica, stored))
                .and_then(|()| check_updates(stored))
                .and_then(|()| stored.statements.iter().try_for_each(|read| check_statement(read, &replica.posted)))
                .map_err(|text| format!("{group} on {}: {text}", replica.node))?;
        }
        let mut posted: BTreeMap<TxnId, BTreeSet<TxnId>> = BTreeMap::new();
        for row in end.furthest().flat_map(|(_, replica)| &replica.posted) {
            posted.entry(row.transaction.unwrap_or_default()).or_default().insert(TxnId::from(&row.transfer));
        }
        let mut names =
            end.furthest().filter_map(|(_, replica)| replica.stored.as_ref()).flat_map(|stored| &stored.names);
        names.try_for_each(|(txn, outcome, record)| match record {
            Some(record) => check_record(end, (*txn, *outcome), record, posted.remove(txn).unwrap_or_default()),
            None => Err(format!("the name with the identity {txn} has an outcome, and no record")),
        })
    }
}

/// Checks that the transitions give the accounts, and that the lists have each once.
fn check_accounts(
    end: &FinalState<'_>,
    replica: &ReplicaView,
    stored: &StoredHistory,
    nameless: &BTreeSet<AccountId>,
) -> Verdict {
    let mut replayed = BTreeMap::new();
    let mut closed: BTreeMap<AccountId, bool> = BTreeMap::new();
    let mut controls: BTreeMap<AccountId, AccountControls> = BTreeMap::new();
    for transition in &stored.transitions {
        let is_possible = match transition {
            Transition::Created((new, label)) => {
                closed.insert(new.id, new.flags.has(Flags::CLOSED));
                let needs_label = new.id.needs_label() && !nameless.contains(&new.id);
                label.iter().any(|label| label.accounts().any(|id| id == new.id)) == needs_label
                    && replayed.insert(new.id, (*new, label.clone())).is_none()
            }
            Transition::Switched(switch) => {
                closed.insert(switch.account, switch.is_closed).unwrap_or(false) != switch.is_closed
            }
            Transition::Updated(update) => {
                controls.insert(update.account, update.after).unwrap_or_default() == update.before
            }
            Transition::Hold(_) => true,
        };
        if !is_possible {
            return Err(format!("{transition:?} is repeated, follows a lost one, or has a wrong label"));
        }
    }
    let mut expected = Vec::new();
    for account in replica.accounts.iter().filter(|account| !end.map.layout.is_reserved(account.id)) {
        let created = replayed.remove(&account.id);
        // The accounts that the cluster begins with are the only ones without a row for their creation.
        let is_opening = (1..=end.shape.accounts.into()).contains(&account.id.0);
        let is_closed = closed.get(&account.id).copied().unwrap_or(false);
        if created.as_ref().map_or(!is_opening, |(new, _)| !new.matches(account))
            || is_closed != account.flags.has(Flags::CLOSED)
        {
            return Err(format!("{account:?} was created as {created:?}, and is closed by its rows: {is_closed}"));
        }
        if controls.get(&account.id).copied().unwrap_or_default() != account.controls {
            return Err(format!("{account:?} has {:?} by its rows", controls.get(&account.id)));
        }
        if !account.id.is_definition() {
            expected.push((*account, created.and_then(|(_, label)| label)));
        }
    }
    if let Some(created) = replayed.values().next() {
        return Err(format!("{created:?} counts, but the account is not here"));
    }
    let mut listed = stored.listed.clone();
    for all in [&mut listed, &mut expected] {
        all.sort_by_key(|(account, _)| account.id);
    }
    if listed == expected { Ok(()) } else { Err(format!("the lists have the accounts {listed:?}, not {expected:?}")) }
}

/// Checks that the list of an account has its updates in order, except those that only force.
fn check_updates(stored: &StoredHistory) -> Verdict {
    let mut expected: Vec<_> =
        stored.updated().filter(|update| !update.forced || update.metadata || update.before != update.after).collect();
    expected.sort_by_key(|update| update.account);
    let listed: Vec<_> = stored.updates.iter().map(|row| row.updated).collect();
    if listed == expected { Ok(()) } else { Err(format!("the lists have the updates {listed:?}, not {expected:?}")) }
}

/// Each side of a pending transfer with its account, and what all rows of that side agree on.
fn hold_sides(hold: &PendingTransfer) -> impl Iterator<Item = ((AccountId, TxnId), PendingTransfer)> + use<> {
    let hold = *hold;
    let txn = TxnId::from(&hold.transfer);
    let sides = [(hold.transfer.debit, Sides::Debit), (hold.transfer.credit, Sides::Credit)].into_iter();
    sides
        .filter(move |(_, side)| [Sides::Both, *side].contains(&hold.sides))
        .map(move |(account, side)| ((account, txn), hold.with_sides(side)))
}

/// Checks that each side of a pending transfer begins once and ends at most once, and that the others are the open
/// ones.
fn check_holds(replica: &ReplicaView, stored: &StoredHistory) -> Verdict {
    let mut replayed = BTreeMap::new();
    for transition in &stored.transitions {
        let Transition::Hold(hold) = transition else { continue };
        for (key, side) in hold_sides(hold) {
            let begun =
                PendingTransfer { state: PendingState::Open, ended_at: None, posted: 0, ended_by: None, ..side };
            let is_ended_by_client = matches!(side.state, PendingState::Posted | PendingState::Voided);
            if replayed.insert(key, side) != (side != begun).then_some(begun)
                || side.ended_by.is_some() != is_ended_by_client
            {
                return Err(format!("{side:?} begins twice, or ends without being open"));
            }
        }
    }
    let all: BTreeMap<_, _> = replica.pending.iter().flat_map(hold_sides).collect();
    if let Some(hold) = replayed.iter().chain(&all).find(|(key, _)| replayed.get(key) != all.get(key)) {
        return Err(format!("{hold:?} is in the rows or in the state, and not the same in the other"));
    }
    replayed.retain(|_, hold| hold.state == PendingState::Open);
    let own = stored.open.iter().flat_map(|(account, hold)| hold_sides(hold).filter(move |(key, _)| key.0 == *account));
    if stored.open.len() != replayed.len() || own.collect::<BTreeMap<_, _>>() != replayed {
        return Err(format!("the lists have the open holds {:?}, not {replayed:?}", stored.open));
    }
    Ok(())
}

/// Checks that a statement has the postings of its periods, and that its balances add up to the account's.
pub(crate) fn check_statement(statement: &Statement, posted: &[PostedTransfer]) -> Verdict {
    let Statement { account, balance, entries, .. } = statement;
    let (date, dated) = statement.date;
    let wrong = |defect: &str| Err(format!("a statement has {defect}: {statement:?}"));
    // Backwards from the present totals.
    let mut debits = account.debits_posted;
    let mut credits = account.credits_posted;
    for (entries, is_newer) in entries.iter().zip([false, true]).rev() {
        let mut expected = Vec::new();
        for row in posted.iter().filter(|row| (date_of(row, dated) >= date) == is_newer) {
            let PostedTransfer { transfer, posted_at, transaction, .. } = *row;
            for (_, is_debit) in sides_of(row).filter(|(own, _)| *own == account.id) {
                let other = if is_debit { transfer.credit } else { transfer.debit };
                expected.push((transfer.id, other, is_debit, transfer.amount, posted_at, transaction));
            }
        }
        let mut found: Vec<_> = entries
            .iter()
            .map(|entry| (entry.transfer, entry.other, entry.is_debit, entry.amount, entry.at, entry.transaction))
            .collect();
        for all in [&mut found, &mut expected] {
            all.sort_unstable();
        }
        if found != expected {
            return wrong("other entries than the postings of its period");
        }
        for entry in entries.iter().rev() {
            if (entry.debits_posted, entry.credits_posted) != (debits, credits) {
                return wrong("a wrong balance after an entry");
            }
            *if entry.is_debit { &mut debits } else { &mut credits } -= entry.amount;
        }
        if is_newer && !balance.iter().map(|row| (row.debits_posted, row.credits_posted)).eq([(debits, credits)]) {
            return wrong("a wrong balance at its date");
        }
    }
    Ok(())
}

/// Checks that a record is that of its name and outcome, and lists exactly the transfers that were posted under it.
fn check_record(
    end: &FinalState<'_>,
    (txn, outcome): (TxnId, Outcome),
    record: &Record,
    posted: BTreeSet<TxnId>,
) -> Verdict {
    let posting = |(index, operation): &(u32, Operation)| {
        let (id, first) = match operation {
            Operation::Transfer(transfer) => (transfer.id, transfer.debit),
            Operation::Capture(capture) => (capture.id, capture.debit),
            _ => return None,
        };
        Some(TxnId { id: if id == TransferId(0) { txn.posting_id(*index as usize) } else { id }, first })
    };
    let listed: BTreeSet<TxnId> =
        record.operations.iter().filter(|_| outcome == Outcome::Committed).filter_map(posting).collect();
    if record.name.txn(end.map) != txn || record.decision.outcome != outcome || listed != posted {
        return Err(format!("{txn} is {outcome:?} and has posted {posted:?}, but its record is {record:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::ClusterId;
    use drachma_protocol::model::{CaptureHold, Transfer, Update};
    use drachma_protocol::rng::Rng;
    use drachma_protocol::time::Timestamp;

    use super::*;
    use crate::history::History;
    use crate::shape::ClusterShape;

    fn transfer() -> Transfer {
        Transfer { id: TransferId(7), debit: AccountId(1), credit: AccountId(2), amount: 3, ..Transfer::default() }
    }

    #[test]
    fn a_name_has_exactly_the_postings_of_its_record_also_after_a_recovery() {
        let capture = Operation::Capture(Box::new(CaptureHold {
            id: TransferId(8),
            debit: AccountId(1),
            ..CaptureHold::default()
        }));
        let operations = vec![(0, Operation::Transfer(transfer())), (1, capture)];
        let mut record = Record { operations, ..Record::cancelled("order".parse().unwrap(), Date(1)) };
        record.decision.outcome = Outcome::Committed;
        let passes = |is_restored: bool, ids: &[u128]| {
            let ancestors: Vec<_> = is_restored.then_some((ClusterId(1), Timestamp(1))).into_iter().collect();
            let shape = ClusterShape { ancestors, ..ClusterShape::draw(&mut Rng::new(1), 1) };
            let history = History::default();
            let groups = BTreeMap::new();
            let posted = ids.iter().map(|id| TxnId { id: TransferId(*id), first: AccountId(1) }).collect();
            let decided = (record.name.txn(&shape.map), Outcome::Committed);
            check_record(&FinalState::new(&shape, &history, &groups, None), decided, &record, posted).is_ok()
        };
        assert!(passes(false, &[7, 8]) && passes(true, &[7, 8]) && !passes(true, &[7]));
        assert!(!passes(false, &[7]) && !passes(true, &[8]) && !passes(true, &[7, 9]));
    }

    #[test]
    fn a_list_of_updates_with_a_gap_a_forcing_or_another_order_is_found() {
        let plain = Update::of(AccountId(1), 1);
        let all = [plain, Update { forced: true, ..plain }, Update { metadata: true, ..plain }]
            .map(|update| update.applied_to(AccountControls::default()));
        let passes = |listed: &[usize]| {
            let row =
                |at: &usize| UpdateRecord { updated: all[*at], at: Date(1), transaction: TxnId::default(), by: None };
            let transitions = all.map(Transition::Updated).to_vec();
            check_updates(&StoredHistory {
                transitions,
                updates: listed.iter().map(row).collect(),
                ..StoredHistory::default()
            })
            .is_ok()
        };
        assert!(passes(&[0, 2]) && !passes(&[0]) && !passes(&[0, 1, 2]) && !passes(&[2, 0]));
    }

    #[test]
    fn a_statement_with_a_missing_entry_or_a_wrong_balance_is_found() {
        let posted =
            [PostedTransfer { transfer: transfer(), sides: Sides::Both, posted_at: Date(5), transaction: None }];
        let passes = |entries: usize, after: u128, opening: u128| {
            let account = AccountId(1);
            let transfer = TransferId(7);
            let at = Date(5);
            let debits_pending = 0;
            let credits_pending = 0;
            let credits_posted = 0;
            let balance = BalancesAt {
                account,
                transfer,
                at,
                debits_pending,
                debits_posted: opening,
                credits_pending,
                credits_posted,
            };
            let effective_at = Date(0);
            let other = AccountId(2);
            let debits_posted = after;
            let transaction = None;
            let is_debit = true;
            let amount = 3;
            let code = 0;
            let entry = StatementEntry {
                at,
                effective_at,
                transfer,
                transaction,
                other,
                is_debit,
                amount,
                code,
                debits_posted,
                credits_posted,
            };
            let account = Account { id: account, debits_posted: 4, ..Account::default() };
            let entries = [Vec::new(), vec![entry; entries]];
            check_statement(
                &Statement { account, date: (at, DateBasis::Posted), balance: vec![balance], entries },
                &posted,
            )
            .is_ok()
        };
        assert!(passes(1, 4, 1));
        assert!(!passes(0, 4, 1) && !passes(2, 4, 1) && !passes(1, 3, 1) && !passes(1, 4, 0));
    }
}
