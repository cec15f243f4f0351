//! Planted bugs: reads that do not wait until nothing is in doubt. Not part of other builds.

use std::collections::BTreeMap;

use drachma_ledger::Ledger;
use drachma_protocol::ids::TxnId;
use drachma_protocol::message::client::{ReadDone, Response};
use drachma_protocol::model::{Account, Outcome};
use drachma_protocol::planted::planted;

use crate::role::Effects;
use crate::role::local::ReadTicket;

/// A read, the account's posted state at its arrival, and the transactions in doubt at that time.
#[derive(Clone, Debug)]
struct CapturedRead {
    ticket: ReadTicket,
    account: Account,
    in_doubt: BTreeMap<TxnId, Amounts>,
}

#[derive(Clone, Debug)]
struct Amounts {
    debit: u128,
    credit: u128,
}

impl CapturedRead {
    /// The captured account, with the transactions that were in doubt and are committed by now.
    fn with_outcomes(&self, ledger: &Ledger) -> Account {
        let mut account = self.account;
        for (txn, Amounts { debit, credit }) in &self.in_doubt {
            if ledger.view().outcome(*txn) == Some(Outcome::Committed) {
                account.debits_posted += debit;
                account.credits_posted += credit;
            }
        }
        account
    }
}

/// Reads that met transactions in doubt.
#[derive(Clone, Debug, Default)]
pub(super) struct CapturedReads(Vec<CapturedRead>);

impl CapturedReads {
    /// Stores what such a read saw; returns false if the bug is not enabled.
    pub(super) fn capture(&mut self, ticket: &ReadTicket, ledger: &Ledger) -> bool {
        planted!(Bug::ReadAddsOutcomes => {}, Bug::ReadOmitsPrepares => {}, else return false);
        let Some(account) = ledger.view().posted_account(ticket.account) else { return false };
        let doubts = ledger.view().in_doubt_at(ticket.account);
        let in_doubt = doubts.into_iter().map(|(txn, debit, credit)| (txn, Amounts { debit, credit })).collect();
        self.0.push(CapturedRead { ticket: ticket.clone(), account, in_doubt });
        true
    }

    /// Responds to the reads for which all transactions in doubt at their arrival are resolved.
    pub(super) fn serve(&mut self, ledger: &Ledger, effects: &mut Effects) {
        let open = |read: &CapturedRead| {
            ledger.view().in_doubt_at(read.ticket.account).iter().any(|(txn, ..)| read.in_doubt.contains_key(txn))
        };
        for read in self.0.extract_if(.., |read| !open(read)) {
            let account = planted!(
                Bug::ReadAddsOutcomes => read.with_outcomes(ledger),
                else ledger.view().posted_account(read.ticket.account).unwrap_or(read.account)
            );
            let done = ReadDone { account: Some(account), slot: ledger.applied() };
            effects.reply(read.ticket.origin, Response::Read(done));
        }
    }
}
