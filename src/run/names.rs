//! Checks a run's named rows against the cluster before anything is paid, and remembers the names of their accounts.
//!
//! A rejection is permanent: a row that was sent before its account existed could never be paid under its name.

use std::collections::BTreeMap;

use drachma_client::books::{AccountRef, Amount, Books, Found, Ledger, LedgerRef, PAGE_LIMIT, Quantity, Read};
use drachma_formats::run_file::Action;
use drachma_protocol::ids::AccountId;
use drachma_protocol::model::Balance;

use super::identity::Work;
use super::plan::Plan;
use crate::cli::exit::Failure;
use crate::named::Ledgers;

/// The ledgers and accounts of a run's named rows.
pub(super) struct Names {
    ledgers: Ledgers,
    accounts: BTreeMap<AccountId, Known>,
}

/// An account that a named row pays from or to.
struct Known {
    ledger: Ledger,
    name: AccountRef,
    // The first such row.
    row: usize,
}

impl Names {
    /// Looks up the ledgers, and checks the amounts. Also checks that the accounts exist, unless rejections are expected.
    ///
    /// # Errors
    /// Exit status 2 with the first wrong row, 3 if a group does not respond in time.
    pub(super) async fn check(books: &Books, plan: &Plan) -> Result<Names, Failure> {
        let mut accounts = BTreeMap::new();
        let ledgers = Ledgers::of(books, &plan.scenario, plan.deadline).await?;
        for row in plan.scenario.named_rows() {
            let (Some(Work::Pay(_, payment)), Some((ledger, names))) =
                (plan.identities.work(&row), ledgers.named(&row.action))
            else {
                continue;
            };
            for leg in &payment.transfers {
                if let Quantity::Exactly(amount) = leg.amount {
                    amount.units(ledger.scale).map_err(|error| wrong(plan, row.index, error))?;
                }
            }
            for name in names {
                accounts.entry(name.id(ledger.number)).or_insert_with(|| Known {
                    ledger: ledger.clone(),
                    name,
                    row: row.index,
                });
            }
        }
        let names = Names { ledgers, accounts };
        if plan.expectation.is_none() {
            names.require_accounts(books, plan).await?;
        }
        Ok(names)
    }

    async fn require_accounts(&self, books: &Books, plan: &Plan) -> Result<(), Failure> {
        let mut missing: Vec<&Known> = Vec::new();
        for some in Vec::from_iter(self.accounts.values()).chunks(PAGE_LIMIT as usize) {
            let read = |known: &&Known| Read::Account(LedgerRef::Number(known.ledger.number), known.name.clone());
            let found = books.read(&Vec::from_iter(some.iter().map(read)), plan.deadline).await?;
            missing.extend(
                some.iter().zip(found).filter(|(_, found)| *found == Found::Account(None)).map(|(known, _)| known),
            );
        }
        let Some(Known { ledger, name, row }) = missing.iter().min_by_key(|known| known.row) else { return Ok(()) };
        let more =
            if missing.len() > 1 { format!(", and {} more are missing", missing.len() - 1) } else { String::new() };
        let failure = wrong(plan, *row, format!("ledger {ledger} has no account {name}{more}"));
        Err(failure.hint(format!("create them with `drachma account create ACCOUNT... --ledger {ledger}`")))
    }

    /// The accounts of any row.
    pub(super) fn accounts(&self, action: &Action) -> Vec<AccountId> {
        self.ledgers.accounts(action)
    }

    /// An account as its rows have it: by name, or else by number.
    pub(super) fn account(&self, id: AccountId) -> String {
        self.named(id).map_or_else(|| id.to_string(), |known| known.name.to_string())
    }

    /// An account's balance as its rows have amounts: decimal, or else in smallest units.
    pub(super) fn amount(&self, id: AccountId, balance: Balance) -> Amount {
        Amount::signed(balance, self.named(id).map_or(0, |known| known.ledger.scale))
    }

    fn named(&self, id: AccountId) -> Option<&Known> {
        self.accounts.get(&id).filter(|known| known.ledger.name.is_some())
    }
}

fn wrong(plan: &Plan, row: usize, message: String) -> Failure {
    Failure { at: Some(plan.scenario.place(row)), ..Failure::usage(message + "; nothing was paid") }
}
