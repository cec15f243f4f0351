//! Turns the transactions of the change stream into events, which have names and decimal amounts.
//!
//! A record has all that its event needs. Other rows only have numbers, so an [`EventBatch`] collects the transactions
//! of a page, says what it [needs](EventBatch::lookups), and gets that in one round of lookups.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{
    AccountClosure, Change, ChangeContent, ChangeFilter, Grant, LedgerSetting, NewAccount, Outcome, PendingState,
    PendingTransfer, PeriodFence, Record, Transfer, Transition, TxnName, UpdateRecord, UserName,
};
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::to_vec;

use crate::note::{Fields, hash128};
use crate::question::Titles;
use crate::request::AccountRef;
use crate::stored::VerifiedRecord;
use crate::view::{ControlsChange, Effect, Ledger, Ledgers, Line, Receipt, Title};

/// Identifies an event in its cluster, and in those that are restored from it. Its text is `evt_` and 32 hexadecimal
/// digits.
///
/// It never depends on when the event happened, so a payment that is sent again after a restore has the same id.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct EventId(u128);

impl EventId {
    /// Receivers store these ids, so the derivation never changes.
    fn of(kind: &str, account: Option<AccountId>, txn: Option<TxnId>) -> EventId {
        // The home of a name depends on the layout, and its id is unique anyway.
        let id = txn.map(|txn| txn.id);
        let first = txn.map(|txn| txn.first).filter(|first| !first.is_name_home());
        EventId(hash128(&to_vec(&Fields(&[&kind, &account, &id, &first]))))
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "evt_{:032x}", self.0)
    }
}

impl FromStr for EventId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<EventId, &'static str> {
        let id = text.strip_prefix("evt_").and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(EventId);
        id.filter(|id| id.to_string() == text).ok_or("expected the id of an event: `evt_` and 32 hexadecimal digits")
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EventKind {
    /// A payment, hold, capture, release or reversal has committed.
    TransactionCommitted,
    /// A named transaction was rejected or cancelled.
    TransactionRejected,
    /// A transfer of a hold has expired.
    HoldExpired,
    AccountCreated,
    /// An account has got new controls or metadata, or was closed or opened again.
    AccountUpdated,
    /// A ledger's periods before a date were closed.
    PeriodClosed,
    /// A setting of a ledger was set, such as its chart of accounts.
    LedgerUpdated,
}

impl EventKind {
    /// Every type, in the order of declaration.
    pub const ALL: [EventKind; 7] = [
        EventKind::TransactionCommitted,
        EventKind::TransactionRejected,
        EventKind::HoldExpired,
        EventKind::AccountCreated,
        EventKind::AccountUpdated,
        EventKind::PeriodClosed,
        EventKind::LedgerUpdated,
    ];

    /// The type as a word, such as `hold.expired`.
    pub fn name(self) -> &'static str {
        match self {
            EventKind::TransactionCommitted => "transaction.committed",
            EventKind::TransactionRejected => "transaction.rejected",
            EventKind::HoldExpired => "hold.expired",
            EventKind::AccountCreated => "account.created",
            EventKind::AccountUpdated => "account.updated",
            EventKind::PeriodClosed => "period.closed",
            EventKind::LedgerUpdated => "ledger.updated",
        }
    }
}

impl FromStr for EventKind {
    type Err = String;

    fn from_str(text: &str) -> Result<EventKind, String> {
        let unknown = || format!("the types of events are {}", EventKind::ALL.map(EventKind::name).join(", "));
        EventKind::ALL.into_iter().find(|kind| kind.name() == text).ok_or_else(unknown)
    }
}

/// Something that has happened in the books.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Event {
    /// Its id, by which a consumer recognises a repeat.
    pub id: EventId,
    /// Where to continue after this event. A cursor cannot point into a transaction, so all events of a transaction but
    /// the last point before it: they may be repeated, but none is lost.
    pub cursor: ChangeCursor,
    /// When it happened.
    pub at: Date,
    pub what: EventContent,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum EventContent {
    /// A named transaction has its outcome. It appears whole, whatever the filter.
    Named(Box<Receipt>),
    /// A transaction has committed that has no name, or whose record the user may not see.
    Raw {
        txn: TxnId,
        /// Its transfers, as far as the filter selects them and the user may read them.
        transfers: Vec<Line>,
    },
    /// A held transfer has expired.
    Expired {
        /// The identity of the pending transfer.
        hold: TxnId,
        /// The transfer, which is released.
        transfer: Box<Line>,
        /// The payment that held it, if that has a record that the user may see.
        title: Option<Title>,
    },
    Created {
        ledger: Ledger,
        /// The account's name, or its number if it has none.
        name: AccountRef,
        /// Its number, code and flags.
        account: NewAccount,
    },
    /// An account was closed, or opened again.
    Switched {
        ledger: Ledger,
        /// The account's name, or its number if it has none.
        name: AccountRef,
        /// Whether it is closed after the transaction.
        is_closed: bool,
    },
    /// An account has got new controls or metadata. Forcing a transfer is no such event.
    Updated {
        ledger: Ledger,
        /// The account's name, or its number if it has none.
        name: AccountRef,
        /// What has changed, and who did it.
        change: Box<ControlsChange>,
    },
    /// A ledger's periods were closed. All their transfers come before this event.
    PeriodClosed {
        ledger: Ledger,
        /// The first date that stays open.
        before: Date,
        /// The user who closed them, if the reader may know.
        by: Option<UserName>,
    },
    /// A setting of a ledger was set.
    LedgerUpdated {
        ledger: Ledger,
        /// The setting. Its value is not part of the event.
        setting: LedgerSetting,
        /// The user who set it, if the reader may know.
        by: Option<UserName>,
    },
}

impl Event {
    pub fn kind(&self) -> EventKind {
        match &self.what {
            EventContent::Named(receipt) => outcome_kind(receipt.outcome),
            EventContent::Raw { .. } => EventKind::TransactionCommitted,
            EventContent::Expired { .. } => EventKind::HoldExpired,
            EventContent::Created { .. } => EventKind::AccountCreated,
            EventContent::Switched { .. } | EventContent::Updated { .. } => EventKind::AccountUpdated,
            EventContent::PeriodClosed { .. } => EventKind::PeriodClosed,
            EventContent::LedgerUpdated { .. } => EventKind::LedgerUpdated,
        }
    }

    /// The accounts that it is about, with repetitions. Those of a rejection may not exist.
    pub fn accounts(&self) -> Vec<(&Ledger, &AccountRef)> {
        let lines: &[Line] = match &self.what {
            EventContent::Named(receipt) => &receipt.transfers,
            EventContent::Raw { transfers, .. } => transfers,
            EventContent::Expired { transfer, .. } => std::slice::from_ref(&**transfer),
            EventContent::PeriodClosed { .. } | EventContent::LedgerUpdated { .. } => &[],
            EventContent::Created { ledger, name, .. }
            | EventContent::Switched { ledger, name, .. }
            | EventContent::Updated { ledger, name, .. } => {
                return vec![(ledger, name)];
            }
        };
        lines.iter().flat_map(|line| [(&line.ledger, &line.from), (&line.ledger, &line.to)]).collect()
    }
}

fn outcome_kind(outcome: Outcome) -> EventKind {
    if outcome == Outcome::Committed { EventKind::TransactionCommitted } else { EventKind::TransactionRejected }
}

/// The lookups that the events of a batch need. Each list is sorted, and has no duplicates.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct EventLookups {
    /// The definitions of these ledgers.
    pub ledgers: Vec<u32>,
    /// The names of these accounts.
    pub names: Vec<AccountId>,
    /// The [titles](crate::title) of these transactions.
    pub records: Vec<TxnId>,
}

/// The answers to [`EventLookups`]. Whatever is missing appears as a number.
#[derive(Default)]
pub struct EventLookupResults {
    pub ledgers: Ledgers,
    pub names: BTreeMap<AccountId, AccountRef>,
    /// The titles of the transactions whose records the user may see.
    pub titles: Titles,
}

impl EventLookupResults {
    fn name(&self, id: AccountId) -> AccountRef {
        self.names.get(&id).cloned().unwrap_or(AccountRef::Raw(id))
    }

    fn line(&self, effect: Effect, transfer: &Transfer) -> Line {
        let ledger = self.ledgers.by_number(transfer.ledger);
        let from = self.name(transfer.debit);
        let to = self.name(transfer.credit);
        Line {
            amount: ledger.amount(transfer.amount),
            ledger,
            from,
            to,
            code: transfer.code,
            effect,
            forced: false,
            fallback: false,
        }
    }
}

/// The fields of a transfer or a new account that a filter examines.
pub struct EventSubject {
    pub ledger: u32,
    /// The debit and the credit account, or the new account twice.
    pub accounts: [AccountId; 2],
    pub code: u16,
}

/// An event that still has numbers in place of the names that must be looked up.
struct DraftEvent {
    id: EventId,
    cursor: ChangeCursor,
    at: Date,
    draft: Draft,
}

/// The content of a [`DraftEvent`].
enum Draft {
    Named(Box<VerifiedRecord>),
    Raw { txn: TxnId, transfers: Vec<RawTransfer>, forced_debits: Vec<AccountId> },
    Expired(Box<PendingTransfer>),
    Created { account: NewAccount, name: AccountRef },
    Switched(AccountClosure),
    Updated { update: Box<UpdateRecord>, transaction: Option<TxnName> },
    Closed { fence: PeriodFence, by: Option<UserName> },
    LedgerUpdated { ledger: u32, setting: LedgerSetting, by: Option<UserName> },
}

struct RawTransfer {
    effect: Effect,
    transfer: Transfer,
}

impl Draft {
    fn kind(&self) -> EventKind {
        match self {
            Draft::Named(stored) => outcome_kind(stored.record.decision.outcome),
            Draft::Raw { .. } => EventKind::TransactionCommitted,
            Draft::Expired(_) => EventKind::HoldExpired,
            Draft::Created { .. } => EventKind::AccountCreated,
            Draft::Switched(_) | Draft::Updated { .. } => EventKind::AccountUpdated,
            Draft::Closed { .. } => EventKind::PeriodClosed,
            Draft::LedgerUpdated { .. } => EventKind::LedgerUpdated,
        }
    }

    fn id(&self, txn: TxnId) -> EventId {
        let (account, txn) = match self {
            Draft::Named(_) | Draft::Raw { .. } | Draft::LedgerUpdated { .. } => (None, Some(txn)),
            // An expiry or a creation happens only once, but any of several transactions may cause it, so the
            // transaction's id is left out.
            Draft::Expired(hold) => (None, Some(TxnId::from(&hold.transfer))),
            Draft::Created { account, .. } => (Some(account.id), None),
            Draft::Switched(switch) => (Some(switch.account), Some(txn)),
            // After a restore, another transaction may close the same period.
            Draft::Closed { fence: PeriodFence { ledger, before }, .. } => {
                (None, Some(TxnId { id: TransferId(before.0.into()), first: AccountId::of_ledger(*ledger) }))
            }
            // A transaction may close an account and update it, so the type alone would give both one id.
            Draft::Updated { update, .. } => {
                return EventId::of("account.terms", Some(update.updated.account), Some(txn));
            }
        };
        EventId::of(self.kind().name(), account, txn)
    }

    fn finish(self, lookups: &EventLookupResults) -> EventContent {
        match self {
            Draft::Named(stored) => EventContent::Named(Box::new(stored.receipt(&lookups.ledgers, false))),
            Draft::Raw { txn, transfers, forced_debits } => {
                let line = |RawTransfer { effect, transfer }: &RawTransfer| Line {
                    forced: *effect != Effect::Released && forced_debits.contains(&transfer.debit),
                    ..lookups.line(*effect, transfer)
                };
                EventContent::Raw { txn, transfers: transfers.iter().map(line).collect() }
            }
            Draft::Updated { update, transaction } => {
                let ledger = lookups.ledgers.by_number(update.updated.ledger);
                let name = lookups.name(update.updated.account);
                let change = Box::new(ControlsChange::of(&ledger, *update, transaction));
                EventContent::Updated { ledger, name, change }
            }
            Draft::Closed { fence: PeriodFence { ledger, before }, by } => {
                EventContent::PeriodClosed { ledger: lookups.ledgers.by_number(ledger), before, by }
            }
            Draft::LedgerUpdated { ledger, setting, by } => {
                EventContent::LedgerUpdated { ledger: lookups.ledgers.by_number(ledger), setting, by }
            }
            Draft::Expired(hold) => EventContent::Expired {
                hold: TxnId::from(&hold.transfer),
                transfer: Box::new(lookups.line(Effect::Released, &hold.transfer)),
                title: lookups.titles.get(&hold.begun_by).cloned(),
            },
            Draft::Created { account, name } => {
                EventContent::Created { ledger: lookups.ledgers.by_number(account.ledger), name, account }
            }
            Draft::Switched(AccountClosure { account, ledger, is_closed }) => EventContent::Switched {
                ledger: lookups.ledgers.by_number(ledger),
                name: lookups.name(account),
                is_closed,
            },
        }
    }
}

/// The events of consecutive transactions of the change stream.
pub struct EventBatch {
    grant: Grant,
    filter: ChangeFilter,
    kinds: Vec<EventKind>,
    drafts: Vec<DraftEvent>,
}

impl EventBatch {
    /// An empty batch for the reader with these rights. Nodes have removed what it may not read; the rights only decide
    /// about records without a ledger.
    pub fn new(grant: Grant) -> EventBatch {
        EventBatch { grant, filter: ChangeFilter::LEDGER, kinds: Vec::new(), drafts: Vec::new() }
    }

    /// Takes only events of these types from now on; all if there are none.
    #[must_use]
    pub fn only(self, kinds: &[EventKind]) -> EventBatch {
        EventBatch { kinds: kinds.to_vec(), ..self }
    }

    /// Takes only the events that a filter selects from now on. The rows must be read by [`EventBatch::source`].
    pub fn select(&mut self, filter: &ChangeFilter) {
        self.filter.clone_from(filter);
    }

    /// The wider filter to send to the nodes; the reader must also keep all commits. Nodes do not look into notes, so a
    /// filter by account or code would miss a payment that was rejected without operations.
    pub fn source(filter: &ChangeFilter) -> ChangeFilter {
        ChangeFilter { account: None, code: None, keys: None, ..filter.clone() }
    }

    /// The transfers and creations in the event of a record. A filter that matches one selects the event.
    pub fn subjects(record: Record) -> Vec<EventSubject> {
        VerifiedRecord::from(record).subjects().collect()
    }

    /// Where to start reading for the events after a cursor. This skips the accounts that the cluster was created with:
    /// they are not events, and there may be millions.
    pub fn start(from: ChangeCursor) -> ChangeCursor {
        if from.timestamp == Timestamp(0) { ChangeCursor::before(from.cluster, Timestamp(1)) } else { from }
    }

    pub fn len(&self) -> usize {
        self.drafts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.drafts.is_empty()
    }

    /// Adds the events in the rows of one transaction, if it has any. `before` is a cursor after all earlier selected
    /// transactions.
    pub fn push(&mut self, before: ChangeCursor, rows: &[Change]) {
        let Some(first) = rows.first().filter(|first| first.at.timestamp > Timestamp(0)) else { return };
        let selected: Vec<_> = rows.iter().map(|row| &row.what).filter(|row| self.filter.selects(row)).collect();
        let own = self.transaction(first.txn, rows, &selected);
        let updates = self.updates(rows, own.as_ref());
        let drafts = transitions(&selected).into_iter().chain(updates).chain(own);
        let drafts = drafts.filter(|draft| self.kinds.is_empty() || self.kinds.contains(&draft.kind()));
        let count = self.drafts.len();
        self.drafts.extend(drafts.map(|draft| DraftEvent {
            id: draft.id(first.txn),
            cursor: before,
            at: first.at.date,
            draft,
        }));
        // Only the last event may point past the transaction, or a consumer that stops in between would lose the rest.
        if let Some(last) = self.drafts[count..].last_mut() {
            last.cursor = ChangeCursor::after(before.cluster, first);
        }
    }

    /// The updates of accounts and ledgers in a transaction whose own event is `own`.
    fn updates(&self, rows: &[Change], own: Option<&Draft>) -> Vec<Draft> {
        let name = if let Some(Draft::Named(stored)) = own { Some(&stored.record.name) } else { None };
        let draft = |row: &Change| {
            let updated =
                *row.what.updated().filter(|update| !update.only_forces() && self.filter.selects(&row.what))?;
            if let Some(setting) = updated.setting {
                return Some(Draft::LedgerUpdated { ledger: updated.ledger, setting, by: row.by.clone() });
            }
            if updated.account.is_definition() {
                return PeriodFence::of(&updated).map(|fence| Draft::Closed { fence, by: row.by.clone() });
            }
            let raw = UpdateRecord { updated, at: row.at.date, transaction: row.txn, by: row.by.clone() };
            Some(Draft::Updated { update: Box::new(raw), transaction: name.cloned() })
        };
        rows.iter().filter(|row| !row.is_part_of_definition(rows)).filter_map(draft).collect()
    }

    /// The event of the transaction itself. A rejection without a name has none: its content is not stored, and an
    /// expiry that loses a race against a capture leaves such a rejection, too.
    fn transaction(&self, txn: TxnId, rows: &[Change], selected: &[&ChangeContent]) -> Option<Draft> {
        let record = rows.iter().find_map(|row| match &row.what {
            ChangeContent::Outcome(decided) if decided.id == txn => decided.decode_record(),
            _ => None,
        });
        match record.filter(|record| record.is_listed_for(&self.grant)) {
            Some(record) => {
                let stored = VerifiedRecord::from(record);
                (!selected.is_empty() || stored.matches(&self.filter)).then(|| Draft::Named(Box::new(stored)))
            }
            None => Some(raw_transfers(selected)).filter(|transfers| !transfers.is_empty()).map(|transfers| {
                let forced = rows.iter().filter_map(|row| row.what.updated()).filter(|update| update.forced);
                Draft::Raw { txn, transfers, forced_debits: forced.map(|update| update.account).collect() }
            }),
        }
    }

    /// What [`EventBatch::finish`] needs to know.
    pub fn lookups(&self) -> EventLookups {
        let mut ledgers = BTreeSet::new();
        let mut names = BTreeSet::new();
        let mut records = BTreeSet::new();
        let mut transfers = Vec::new();
        for DraftEvent { draft, .. } in &self.drafts {
            match draft {
                Draft::Named(stored) => ledgers.extend(stored.ledgers().iter().copied()),
                Draft::Raw { transfers: raw, .. } => transfers.extend(raw.iter().map(|raw| &raw.transfer)),
                Draft::Expired(hold) => {
                    transfers.push(&hold.transfer);
                    records.insert(hold.begun_by);
                }
                Draft::Created { account, .. } => _ = ledgers.insert(account.ledger),
                Draft::Closed { fence, .. } => _ = ledgers.insert(fence.ledger),
                Draft::LedgerUpdated { ledger, .. } => _ = ledgers.insert(*ledger),
                Draft::Switched(switch) => {
                    ledgers.insert(switch.ledger);
                    names.insert(switch.account);
                }
                Draft::Updated { update, .. } => {
                    ledgers.insert(update.updated.ledger);
                    names.insert(update.updated.account);
                }
            }
        }
        ledgers.extend(transfers.iter().map(|transfer| transfer.ledger));
        names.extend(transfers.iter().flat_map(|transfer| [transfer.debit, transfer.credit]));
        EventLookups {
            ledgers: ledgers.into_iter().collect(),
            names: names.into_iter().filter(|id| id.is_named()).collect(),
            records: records.into_iter().filter(|txn| txn.first.is_name_home()).collect(),
        }
    }

    /// Its events, in the order of the stream.
    pub fn finish(self, lookups: &EventLookupResults) -> Vec<Event> {
        self.drafts
            .into_iter()
            .map(|DraftEvent { id, cursor, at, draft }| Event { id, cursor, at, what: draft.finish(lookups) })
            .collect()
    }
}

/// The events of a transaction besides its own: new accounts, changed ones, and expiries.
fn transitions(rows: &[&ChangeContent]) -> Vec<Draft> {
    let mut created = Vec::new();
    let mut switched = BTreeMap::new();
    let mut expired = Vec::new();
    for row in rows {
        let ChangeContent::Transition(transition) = row else { continue };
        match &**transition {
            Transition::Created((new, _)) if new.id.is_definition() => {}
            Transition::Created((new, label)) => {
                created.push(Draft::Created { account: *new, name: AccountRef::of(new.id, label.as_ref()) })
            }
            // A transaction may close an account and open it again. Two events would have one id.
            Transition::Switched(switch) => _ = switched.insert(switch.account, *switch),
            Transition::Hold(hold) if hold.state == PendingState::Expired => {
                expired.push(Draft::Expired(Box::new(*hold)))
            }
            Transition::Hold(_) | Transition::Updated(_) => {}
        }
    }
    created.into_iter().chain(switched.into_values().map(Draft::Switched)).chain(expired).collect()
}

/// What a transaction has done with money, by its rows alone.
fn raw_transfers(rows: &[&ChangeContent]) -> Vec<RawTransfer> {
    let content = |transfer: &Transfer| (transfer.debit, transfer.credit, transfer.amount);
    // A capture is also a posting, which comes after it, and must not count twice.
    let mut transfers = Vec::new();
    let mut captures = BTreeMap::<_, Vec<usize>>::new();
    for row in rows {
        match row {
            ChangeContent::Transition(transition) => {
                let Transition::Hold(hold) = &**transition else { continue };
                match hold.state {
                    PendingState::Open => transfers.push(RawTransfer { effect: Effect::Held, transfer: hold.transfer }),
                    PendingState::Voided => {
                        transfers.push(RawTransfer { effect: Effect::Released, transfer: hold.transfer })
                    }
                    PendingState::Expired => {}
                    PendingState::Posted => {
                        let captured = Transfer { amount: hold.posted, ..hold.transfer };
                        captures.entry(content(&captured)).or_default().push(transfers.len());
                        transfers.push(RawTransfer { effect: Effect::Captured, transfer: captured });
                    }
                }
            }
            ChangeContent::Posted(posting) => match captures.get_mut(&content(&posting.transfer)).and_then(Vec::pop) {
                Some(index) => transfers[index].transfer = posting.transfer,
                None => transfers.push(RawTransfer { effect: Effect::Posted, transfer: posting.transfer }),
            },
            ChangeContent::Outcome(_) | ChangeContent::Key(_) => {}
        }
    }
    transfers
}
