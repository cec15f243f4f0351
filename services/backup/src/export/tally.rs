//! Adds up the rows of a report.
//!
//! If clocks differ, an effect can have an earlier date than its cause. As of a date, an account may then break its
//! rule, have a posting before its creation, or a hold may end before it begins. So nothing here checks the ledger's
//! rules.

use std::collections::{BTreeMap, HashMap};

use drachma_client::books::{self, Ledger, LedgerRef};
use drachma_ledger::backup::Replay;
use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::{
    Account, AccountName, AppliedUpdate, Change, ChangeContent, Flags, Label, LedgerDefinition, PendingState,
    PendingTransfer, PeriodFence, Posting, Transfer, Transition, TxnName, UserName,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::{Date, Timestamp};

use super::error::ExportError;

/// The point in the history up to which a report includes rows.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cutoff {
    /// Includes the rows with an earlier date, as statements do.
    Date(Date),
    /// Includes the rows before this cursor, which gives a state that the cluster really had.
    Cursor(ChangeCursor),
    /// Of the rows before the cursor, includes the postings with an earlier effective date, and the other rows with an
    /// earlier date.
    Effective(Date, ChangeCursor),
}

impl Cutoff {
    /// Whether the report has a row. The opening accounts are older than any date.
    pub(super) fn includes(&self, row: &Change) -> bool {
        let is_before = |date: Date, cutoff: &Date| date < *cutoff || row.at.timestamp == Timestamp(0);
        match (self, &row.what) {
            (Cutoff::Date(cutoff), _) => is_before(row.at.date, cutoff),
            (Cutoff::Cursor(cursor), _) => cursor.has_passed(row),
            (Cutoff::Effective(cutoff, cursor), ChangeContent::Posted(posting)) => {
                cursor.has_passed(row) && is_before(posting.transfer.effective_date(row.at.date), cutoff)
            }
            (Cutoff::Effective(cutoff, cursor), _) => cursor.has_passed(row) && is_before(row.at.date, cutoff),
        }
    }
}

/// The human-readable identity of a transaction.
#[derive(Clone)]
pub(super) struct TxnDescription {
    pub(super) txn: TxnId,
    pub(super) name: Option<TxnName>,
    pub(super) reference: Option<String>,
    pub(super) author: Option<UserName>,
}

/// A row that no later change alters.
pub(super) enum ExportRow<'a> {
    Posted(&'a Transfer, Date, &'a TxnDescription),
    /// The description is that of the transaction that began the hold.
    Hold(&'a PendingTransfer, &'a TxnDescription),
    /// An update of an account, a forced debit, or the closing of a period.
    Updated(&'a AppliedUpdate, Date, &'a TxnDescription),
}

/// An account with the sums of the report's rows.
pub(super) struct AccountEntry {
    pub(super) account: Account,
    pub(super) name: Option<AccountName>,
    pub(super) created_at: Date,
    pub(super) is_reserved: bool,
    /// Whether a row of the report mentions it.
    is_included: bool,
}

struct DefinitionEntry {
    definition: LedgerDefinition,
    is_included: bool,
}

struct HoldEntry {
    hold: PendingTransfer,
    begun_by: TxnDescription,
    is_included: bool,
}

/// The accounts and open holds at the cutoff.
pub(super) struct ExportTally {
    layout: Layout,
    cutoff: Cutoff,
    accounts: HashMap<AccountId, AccountEntry>,
    definitions: BTreeMap<u32, DefinitionEntry>,
    holds: BTreeMap<TxnId, HoldEntry>,
    /// The last closing date of each ledger. It is removed if a later posting falls into the closed period, whose
    /// figures are then not final. A closing follows the transfers of its period, so it counts whatever its own date
    /// is.
    closings: BTreeMap<u32, Date>,
}

impl ExportTally {
    pub(super) fn new(layout: Layout, cutoff: Cutoff) -> ExportTally {
        // The stream creates the reserved accounts only if there are opening ones, but every cluster has them.
        let empty = Replay::new(&StreamOrigin {
            layout: layout.clone(),
            accounts: 0,
            initial_balance: 0,
            ancestors: Vec::new(),
        });
        let reserved =
            |account| AccountEntry { account, name: None, created_at: Date(0), is_reserved: true, is_included: true };
        let accounts = empty.accounts().map(|account| (account.id, reserved(*account))).collect();
        ExportTally {
            layout,
            cutoff,
            accounts,
            definitions: BTreeMap::new(),
            holds: BTreeMap::new(),
            closings: BTreeMap::new(),
        }
    }

    /// Adds a transaction, and passes its postings, updates and ended holds to `each` if the report has it.
    pub(super) fn add(
        &mut self,
        rows: &[Change],
        each: &mut impl FnMut(&ExportTally, ExportRow<'_>) -> Result<(), ExportError>,
    ) -> Result<(), ExportError> {
        let Some(first) = rows.first() else { return Ok(()) };
        let record = rows.iter().find_map(|row| match &row.what {
            ChangeContent::Outcome(outcome) => outcome.decode_record(),
            _ => None,
        });
        let name = record.as_ref().map(|record| record.name.clone());
        let description = TxnDescription {
            txn: first.txn,
            name,
            reference: record.and_then(books::reference),
            author: first.by.clone(),
        };
        for row in rows {
            // Creations and new holds are kept even if they are after the cutoff: a row that counts may refer to them.
            let is_included = self.cutoff.includes(row);
            self.follow_closings(row);
            match &row.what {
                ChangeContent::Posted(posting) if is_included => {
                    let transfer = &posting.transfer;
                    self.book(transfer.debit, transfer.amount, |account| &mut account.debits_posted)?;
                    self.book(transfer.credit, transfer.amount, |account| &mut account.credits_posted)?;
                    each(self, ExportRow::Posted(transfer, row.at.date, &description))?;
                }
                ChangeContent::Transition(transition) => match &**transition {
                    Transition::Created((_, Some(Label::Ledger(definition)))) => {
                        let entry = DefinitionEntry { definition: definition.clone(), is_included };
                        self.definitions.insert(definition.number, entry);
                    }
                    Transition::Created((new, _)) if new.id.is_definition() => {}
                    Transition::Created((new, label)) => {
                        let name =
                            if let Some(Label::Account { name, .. }) = label { Some(name.clone()) } else { None };
                        let is_reserved = self.layout.is_reserved(new.id);
                        let created_at = row.at.date;
                        let entry = AccountEntry { account: (*new).into(), name, created_at, is_reserved, is_included };
                        self.accounts.insert(new.id, entry);
                    }
                    Transition::Switched(switch) if is_included => {
                        let flags = &mut self.include_account(switch.account)?.flags;
                        *flags =
                            if switch.is_closed { flags.with(Flags::CLOSED) } else { flags.without(Flags::CLOSED) };
                    }
                    Transition::Hold(hold) if hold.state == PendingState::Open => {
                        let entry = HoldEntry { hold: *hold, begun_by: description.clone(), is_included };
                        self.holds.insert(TxnId::from(&hold.transfer), entry);
                    }
                    Transition::Hold(hold) if is_included => {
                        let begun = self.holds.remove(&TxnId::from(&hold.transfer));
                        self.include_account(hold.transfer.debit)?;
                        self.include_account(hold.transfer.credit)?;
                        let begun_by = begun.as_ref().map_or(&description, |entry| &entry.begun_by);
                        each(self, ExportRow::Hold(hold, begun_by))?;
                    }
                    Transition::Updated(updated) if is_included && !row.is_part_of_definition(rows) => {
                        // A manager gets the author of this row, but not that of the transaction's others.
                        let description = TxnDescription { author: row.by.clone(), ..description.clone() };
                        each(self, ExportRow::Updated(updated, row.at.date, &description))?;
                    }
                    Transition::Switched(_) | Transition::Hold(_) | Transition::Updated(_) => {}
                },
                _ => {}
            }
        }
        Ok(())
    }

    fn follow_closings(&mut self, row: &Change) {
        self.closings.extend(row.what.updated().and_then(PeriodFence::of).map(|fence| (fence.ledger, fence.before)));
        if let ChangeContent::Posted(Posting { transfer, .. }) = &row.what
            && self.closings.get(&transfer.ledger).is_some_and(|closed| transfer.effective_date(row.at.date) < *closed)
        {
            self.closings.remove(&transfer.ledger);
        }
    }

    /// Adds the holds that are still open to their accounts.
    pub(super) fn finish(mut self) -> Result<ExportTally, ExportError> {
        let held: Vec<Transfer> = self.open_holds().map(|(hold, _)| hold.transfer).collect();
        for transfer in held {
            self.book(transfer.debit, transfer.amount, |account| &mut account.debits_pending)?;
            self.book(transfer.credit, transfer.amount, |account| &mut account.credits_pending)?;
        }
        Ok(self)
    }

    /// Includes an account in the report, even if its creation is dated later.
    fn include_account(&mut self, id: AccountId) -> Result<&mut Account, ExportError> {
        let entry = self.accounts.get_mut(&id).ok_or(ExportError::UnknownAccount(id))?;
        entry.is_included = true;
        Ok(&mut entry.account)
    }

    fn book(&mut self, id: AccountId, amount: u128, side: fn(&mut Account) -> &mut u128) -> Result<(), ExportError> {
        let sum = side(self.include_account(id)?);
        *sum = sum.checked_add(amount).ok_or(ExportError::Overflow(id))?;
        Ok(())
    }

    pub(super) fn name(&self, account: AccountId) -> Option<&AccountName> {
        self.accounts.get(&account)?.name.as_ref()
    }

    pub(super) fn open_holds(&self) -> impl Iterator<Item = (&PendingTransfer, &TxnDescription)> {
        self.holds.values().filter(|entry| entry.is_included).map(|entry| (&entry.hold, &entry.begun_by))
    }

    /// The accounts by ledger, name and number. Reserved ones are included only if the sums need them.
    pub(super) fn accounts(&self) -> Vec<&AccountEntry> {
        let is_used = |account: &Account| {
            account.debits_posted | account.credits_posted | account.debits_pending | account.credits_pending != 0
        };
        let mut all: Vec<_> = self
            .accounts
            .values()
            .filter(|entry| entry.is_included && (!entry.is_reserved || is_used(&entry.account)))
            .collect();
        all.sort_unstable_by_key(|entry| (entry.account.ledger, entry.name.clone(), entry.account.id));
        all
    }

    /// The ledgers that have a definition or an account, by number.
    pub(super) fn ledgers(&self) -> impl Iterator<Item = Ledger> {
        let defined = self.definitions.iter().filter(|(_, entry)| entry.is_included);
        let mut has_name: BTreeMap<_, _> = defined.map(|(number, _)| (*number, true)).collect();
        for entry in self.accounts() {
            *has_name.entry(entry.account.ledger).or_default() |=
                entry.name.is_some() || matches!(self.cutoff, Cutoff::Effective(..));
        }
        has_name.into_iter().map(|(number, has_name)| match self.definitions.get(&number) {
            Some(entry) if has_name => entry.definition.clone().into(),
            _ => Ledger { name: None, number, scale: 0 },
        })
    }

    /// All accounts of a ledger that have been read, even those created after the cutoff.
    pub(super) fn entries(&self, ledger: u32) -> impl Iterator<Item = &AccountEntry> {
        self.accounts.values().filter(move |entry| entry.account.ledger == ledger)
    }

    /// The number of a ledger's accounts by code. Reserved accounts add their code, but are not counted.
    pub(super) fn counts_by_code(&self, ledger: u32) -> BTreeMap<u16, u64> {
        let mut counts = BTreeMap::new();
        for entry in self.entries(ledger).filter(|entry| entry.is_included) {
            *counts.entry(entry.account.code).or_default() += u64::from(!entry.is_reserved);
        }
        counts
    }

    /// Finds a ledger even if it was defined after the cutoff: by effective dates, its transfers can be older.
    pub(super) fn ledger(&self, ledger: &LedgerRef) -> Result<Ledger, ExportError> {
        let definitions = || self.definitions.values().map(|entry| &entry.definition);
        match ledger {
            LedgerRef::Number(number) => Ok(match self.definitions.get(number) {
                Some(entry) => entry.definition.clone().into(),
                None => Ledger { name: None, number: *number, scale: 0 },
            }),
            LedgerRef::Name(name) => match definitions().find(|definition| definition.name == *name) {
                Some(definition) => Ok(definition.clone().into()),
                None => Err(ExportError::UnknownLedger {
                    name: name.clone(),
                    defined: definitions().map(|definition| definition.name.clone()).collect(),
                }),
            },
        }
    }

    /// The date before which a ledger's figures are final.
    pub(super) fn closed_before(&self, ledger: u32) -> Option<Date> {
        self.closings.get(&ledger).copied()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::TransferId;
    use drachma_protocol::model::{AccountControls, NewAccount, PostingKind, Sides, Update};
    use drachma_protocol::time::Moment;

    use super::*;

    #[test]
    fn dates_decide_what_counts_even_if_an_effect_is_dated_before_its_cause() {
        let created =
            |id| ChangeContent::Transition(Box::new(Transition::Created((NewAccount::new(AccountId(id), 1), None))));
        let paid = |debit, credit, amount| {
            let debit = AccountId(debit);
            let credit = AccountId(credit);
            let transfer = Transfer { debit, credit, amount, ledger: 1, ..Transfer::default() };
            ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone })
        };
        let rows = [(1, created(1)), (10, created(2)), (10, created(3)), (10, paid(1, 2, 7)), (9, paid(2, 1, 5))];
        let mut tally = ExportTally::new(Layout::hash(1), Cutoff::Date(Date(10)));
        let mut posted = Vec::new();
        for (timestamp, (date, what)) in (1..).zip(rows) {
            let at = Moment { date: Date(date), timestamp: Timestamp(timestamp) };
            let row = Change { at, txn: TxnId { id: TransferId(1), first: AccountId(1) }, by: None, what };
            let mut each = |_: &ExportTally, event: ExportRow<'_>| {
                if let ExportRow::Posted(transfer, ..) = event {
                    posted.push(transfer.amount);
                }
                Ok(())
            };
            tally.add(&[row], &mut each).unwrap();
        }
        assert_eq!(
            tally.accounts().iter().map(|entry| entry.account.balance().to_string()).collect::<Vec<_>>(),
            ["5", "-5"]
        );
        assert_eq!(tally.counts_by_code(1).values().sum::<u64>(), 2);
        assert_eq!(posted, [5]);
    }

    #[test]
    fn a_closing_that_a_posting_has_passed_makes_nothing_final_until_the_next_one() {
        let closed = |before| {
            let update = Update { closed_before: Some(Date(before)), ..Update::of(AccountId::of_ledger(1), 1) };
            ChangeContent::Transition(Box::new(Transition::Updated(update.applied_to(AccountControls::default()))))
        };
        let paid = |ledger, date| {
            let transfer = Transfer { ledger, effective_at: Date(date), ..Transfer::default() };
            ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone })
        };
        // No row is before this date, so the postings need no accounts.
        let mut tally = ExportTally::new(Layout::hash(1), Cutoff::Date(Date(1)));
        let closings = [closed(50), paid(1, 50), paid(1, 0), paid(2, 49), paid(1, 49), closed(60)].map(|what| {
            let at = Moment { date: Date(100), timestamp: Timestamp(1) };
            let row = Change { at, txn: TxnId { id: TransferId(1), first: AccountId(1) }, by: None, what };
            tally.add(&[row], &mut |_, _| Ok(())).unwrap();
            tally.closings.get(&1).map(|date| date.0)
        });
        assert_eq!(closings, [Some(50), Some(50), Some(50), Some(50), None, Some(60)]);
    }
}
