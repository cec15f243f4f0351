//! Compares the short path for plain payments with the general one, on random histories.

use std::collections::BTreeSet;

use drachma_protocol::model::{Flags, Freeze, Operation, PeriodFence, TxnName, UserRole};
use drachma_protocol::rng::{Rng, test_rounds};

use super::controls::{freeze, limit};
use super::keys::{at_once, command, transaction_of};
use super::names::{named, user};
use super::*;
use crate::apply::plain::IS_DISABLED;
use crate::output::ClientOutput;

/// Accounts with every rule, some with a history of balances, and one in another ledger.
fn accounts() -> Vec<NewAccount> {
    let new = |id, ledger, flags| NewAccount { id: AccountId(id), ledger, code: 1, flags, ..NewAccount::default() };
    vec![
        new(101, 1, Flags::HISTORY),
        new(102, 1, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS.with(Flags::HISTORY)),
        new(103, 1, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS.with(Flags::HISTORY)),
        new(104, 1, Flags::default()),
        new(105, 2, Flags::default()),
    ]
}

fn account(rng: &mut Rng) -> u128 {
    // The rare ones are of another ledger, missing, in another group, and outside all ranges.
    let choices: &[u128] = if rng.chance(4) { &[105, 106, 11, 999] } else { &[1, 2, 3, 4, 101, 102, 103, 104] };
    choices[rng.below(choices.len() as u64) as usize]
}

fn transfer(rng: &mut Rng) -> Transfer {
    let amount = match rng.below(40) {
        0 => 0,
        1 => u128::MAX - u128::from(rng.below(9)),
        _ => 1 + u128::from(rng.below(8)),
    };
    let effective_at = match rng.below(60) {
        0 => Date(1),
        1 => Date(u64::MAX),
        _ => Date(0),
    };
    Transfer { effective_at, ..move_money(0, account(rng), account(rng), amount) }
}

fn next_command(rng: &mut Rng, number: u64) -> Command {
    // A few transfers stay in doubt for a while, so that payments have to wait.
    let across = |number: u64| move_money(number.into(), 1 + u128::from(number % 4), 11, 3);
    let control = |operation| command(&transaction_of(1_000 + u128::from(number), &[operation]));
    match rng.below(30) {
        0 | 1 => begin(across(number), 1),
        2..=6 => decide(across(number.saturating_sub(1 + rng.below(6))), 1, Verdict::Abort),
        7 => control(freeze(4, if rng.chance(30) { Freeze::Debits } else { Freeze::No })),
        8 => control(limit(3, rng.below(20).into())),
        9 => control(if rng.chance(30) { Operation::Close(AccountId(104)) } else { Operation::Open(AccountId(104)) }),
        10 => Command::Fence(PeriodFence { ledger: 1, before: Date(number) }),
        _ => {
            let count = if rng.chance(70) { 1 } else { 2 + rng.below(5) };
            let operations: Vec<_> = (0..count).map(|_| Operation::Transfer(transfer(rng))).collect();
            let name: TxnName = format!("pay-{}@~1", number + rng.below(3)).parse().unwrap();
            let payment = named(&name, &[], &operations);
            assert!(payment.is_plain_payment());
            let sent = if rng.chance(50) { command(&payment) } else { at_once(&[payment.clone(), payment]) };
            if rng.chance(20) { sent_by(&user(&[UserRole::Poster], Some(1), None), sent) } else { sent }
        }
    }
}

#[test]
fn the_short_path_gives_the_same_rows_reasons_blame_and_charges() {
    let mut results = BTreeSet::new();
    for seed in 0..test_rounds(40).max(20) {
        let mut rng = Rng::new(seed);
        let mut short = LedgerFixture::new(G1);
        short.create(&accounts());
        let mut general = short.clone();
        for number in 1..=200 {
            let command = next_command(&mut rng, number);
            (short.time, general.time) = (number, number);
            let outputs = short.run_one(command.clone());
            IS_DISABLED.set(true);
            let expected = general.run_one(command.clone());
            IS_DISABLED.set(false);

            // The outputs have the reason and the blame, and the digest in the totals covers every row.
            assert_eq!(outputs, expected, "seed {seed}: {command:?}");
            assert_eq!(short.ledger.view().totals(), general.ledger.view().totals(), "seed {seed}: {command:?}");
            assert_eq!(short.ledger.recent_cost(), general.ledger.recent_cost(), "seed {seed}: {command:?}");
            for output in outputs {
                if let ApplyOutput::Client(ClientOutput { result: CommandResult::Transactions(items), .. }) = output {
                    results.extend(items.iter().map(|item| format!("{:?}", item.done.result)));
                }
            }
        }
    }
    let reasons = "Committed ExceedsCredits ExceedsDebits NoSuchAccount SameAccount ZeroAmount LedgerMismatch (Closed \
        Overflow Frozen PeriodClosed IdConflict Moved Waiting Denied";
    for reason in reasons.split(' ') {
        assert!(results.iter().any(|result| result.contains(reason)), "no {reason} among {results:?}");
    }
}
