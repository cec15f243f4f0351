//! Tests the rules for transfers and accounts, in one group with nothing in doubt.

use drachma_protocol::message::operator::AccountsCall;
use drachma_protocol::model::{Account, CreateResult, Flags, Freeze, Operation, Transaction, Update};

use super::*;
use crate::AccountReadResult;

fn account(id: u128, ledger: u32, flags: Flags) -> NewAccount {
    NewAccount { id: AccountId(id), ledger, code: 1, flags, ..NewAccount::default() }
}

#[test]
fn a_group_opens_with_its_own_accounts_in_double_entry() {
    let fixture = LedgerFixture::new(G1);
    let totals = fixture.ledger.view().totals();
    assert_eq!(totals.accounts, 12);
    assert_eq!((totals.ledgers[0].debits, totals.ledgers[0].credits), (100, 100));
    assert_eq!(fixture.balance(1), 10);
    let page =
        fixture.ledger.view().accounts_page(&AccountsCall { from: 0, limit: 100, changed: false, reserved: true });
    let owed: Vec<u128> =
        page.accounts.iter().map(|account| account.debits_posted).filter(|debits| *debits > 0).collect();
    assert_eq!(owed, [100]);
    assert_eq!(fixture.ledger.view().read(AccountId(11)), AccountReadResult::Moved);
    assert_eq!(fixture.ledger.view().read(AccountId(30)), AccountReadResult::Ready(None));
}

#[test]
fn a_transfer_moves_money_once() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.transfer(move_money(1, 1, 2, 4)), Some(COMMITTED));
    let again = fixture.run_one(transfers(&[move_money(1, 1, 2, 4)]));
    let (items, waiting) = transfers_done(&again[0]).expect("a batch is answered");
    assert_eq!((items.len(), waiting), (1, 0));
    assert_eq!((items[0].result, items[0].replayed), (COMMITTED, true));
    assert_eq!((fixture.balance(1), fixture.balance(2)), (6, 14));
    assert_eq!(fixture.ledger.view().totals().posted, 1);
}

#[test]
fn each_rule_rejects_and_is_recorded() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[account(101, 2, Flags::NONE), account(102, 1, Flags::CLOSED)]);
    let all = [
        (move_money(1, 1, 2, 0), Reason::ZeroAmount),
        (move_money(2, 1, 1, 1), Reason::SameAccount),
        (move_money(3, 1, 110, 1), Reason::NoSuchAccount),
        (move_money(4, 110, 1, 1), Reason::NoSuchAccount),
        (move_money(5, 1, 77, 1), Reason::NoSuchAccount),
        (move_money(6, 77, 1, 1), Reason::NoSuchAccount),
        (move_money(7, 1, 101, 1), Reason::LedgerMismatch),
        (Transfer { ledger: 2, ..move_money(8, 1, 2, 1) }, Reason::LedgerMismatch),
        (move_money(9, 1, 102, 1), Reason::Closed),
        (move_money(10, 102, 1, 1), Reason::Closed),
        (move_money(11, 1, 2, u128::MAX), Reason::Overflow),
        (move_money(12, 1, 2, 11), Reason::ExceedsCredits),
    ];
    for (transfer, reason) in all {
        assert_eq!(fixture.transfer(transfer), Some(rejected(reason)), "{transfer:?}");
        assert_eq!(fixture.ledger.view().outcome(TxnId::from(&transfer)), Some(Outcome::Rejected(reason)));
    }
    let totals = fixture.ledger.view().totals();
    assert_eq!((totals.posted, totals.ids), (0, all.len() as u64));
}

#[test]
fn two_payments_with_the_id_0_are_not_taken_for_one() {
    let mut fixture = LedgerFixture::new(G1);
    for amount in [1, 1, 2] {
        assert_eq!(fixture.transfer(move_money(0, 1, 2, amount)), Some(rejected(Reason::ZeroId)));
    }
    let transaction =
        |id| Transaction::new(TransferId(id), Vec::new(), vec![Operation::Transfer(move_money(0, 1, 2, 3))]);
    assert_eq!(fixture.transact(&transaction(0)).map(|done| done.result), Some(rejected(Reason::ZeroId)));
    assert_eq!(fixture.ledger.view().totals().ids, 0, "it is no outcome of the id");
    assert_eq!(fixture.transact(&transaction(1)).map(|done| done.result), Some(COMMITTED), "in it the id is derived");
    assert_eq!((fixture.balance(1), fixture.balance(2)), (7, 13));
}

#[test]
fn the_checks_have_an_order() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.transfer(move_money(1, 1, 1, 0)), Some(rejected(Reason::ZeroAmount)));
    assert_eq!(fixture.transfer(move_money(2, 77, 77, 1)), Some(rejected(Reason::SameAccount)));
    assert_eq!(
        fixture.transfer(Transfer { ledger: 3, ..move_money(3, 1, 110, 1) }),
        Some(rejected(Reason::NoSuchAccount))
    );
}

/// Limits hold for credits, too.
#[test]
fn the_limit_of_the_credit_side_is_symmetric() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[account(101, 1, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS), account(102, 1, Flags::NONE)]);
    assert_eq!(fixture.transfer(move_money(1, 102, 101, 1)), Some(rejected(Reason::ExceedsDebits)));
    assert_eq!(fixture.transfer(move_money(2, 101, 102, 5)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(3, 102, 101, 5)), Some(COMMITTED));
    assert_eq!(fixture.transfer(move_money(4, 102, 101, 1)), Some(rejected(Reason::ExceedsDebits)));
}

#[test]
fn a_transfer_with_another_groups_account_gets_moved_and_is_not_recorded() {
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.transfer(move_money(1, 1, 11, 1)), Some(TransferResult::Moved));
    assert_eq!(fixture.transfer(move_money(2, 11, 1, 1)), Some(TransferResult::Moved));
    assert_eq!(fixture.ledger.view().totals().ids, 0);
}

#[test]
fn the_digest_of_a_transfer_is_that_of_its_bytes_in_a_batch() {
    let mut fixture = LedgerFixture::new(G1);
    let transfer = Transfer { user_data_128: u128::MAX, user_data_64: 300, ..move_money(1 << 100, 1, 2, 1) };
    assert_eq!(fixture.transfer(transfer), Some(COMMITTED));
    let txn = TxnId::from(&transfer);
    assert_eq!(
        fixture.ledger.view().prior_outcome(txn, transfer.digest()),
        crate::history::outcomes::PriorOutcome::Committed
    );
}

#[test]
fn accounts_are_created_once_and_only_where_they_belong() {
    let mut fixture = LedgerFixture::new(G1);
    let batch = [
        account(101, 3, Flags::NONE),
        account(101, 3, Flags::NONE),
        account(101, 4, Flags::NONE),
        account(12, 1, Flags::NONE),
        account(130, 1, Flags::NONE),
        account(u128::MAX, 1, Flags::NONE),
        account(1, 1, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS),
    ];
    let mut wanted = vec![
        CreateResult::Created,
        CreateResult::Exists,
        CreateResult::ExistsDifferent,
        CreateResult::Moved,
        CreateResult::Moved,
        CreateResult::Moved,
        CreateResult::Exists,
    ];
    for _ in 0..2 {
        let outputs = fixture.run_one(create(&batch));
        let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
        assert_eq!(output.result, CommandResult::Created(wanted.clone()));
        wanted[0] = CreateResult::Exists;
    }
}

#[test]
fn an_account_keeps_its_user_data_and_is_another_one_without_it() {
    let mut fixture = LedgerFixture::new(G1);
    let user_data_128 = u128::MAX;
    let user_data_64 = 300;
    let user_data_32 = 4;
    let new = NewAccount { user_data_128, user_data_64, user_data_32, ..account(101, 1, Flags::NONE) };
    let others = [
        NewAccount { user_data_128: 0, ..new },
        NewAccount { user_data_64: 0, ..new },
        NewAccount { user_data_32: 0, ..new },
    ];
    let outputs = fixture.run_one(create(&[&[new, new], &others[..]].concat()));
    let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
    let same = [CreateResult::Created, CreateResult::Exists];
    assert_eq!(output.result, CommandResult::Created([&same[..], &[CreateResult::ExistsDifferent; 3]].concat()));
    assert_eq!(fixture.transfer(move_money(1, 101, 1, 3)), Some(COMMITTED));
    let AccountReadResult::Ready(Some(found)) = fixture.ledger.view().read(new.id) else { panic!("it exists") };
    assert_eq!(found, Account { debits_posted: 3, ..new.into() });
}

#[test]
fn a_late_copy_of_a_creation_undoes_no_payment_and_no_freeze() {
    let mut fixture = LedgerFixture::new(G1);
    let new = account(101, 1, Flags::NONE);
    fixture.create(&[new]);
    assert_eq!(fixture.transfer(move_money(1, 1, 101, 3)), Some(COMMITTED));
    let freeze = Operation::Update(Update { frozen: Some(Freeze::All), ..Update::of(new.id, 1) });
    fixture.run_one(keys::command(&keys::transaction_of(2, &[freeze])));
    let before = fixture.account(101);
    assert_eq!((before.credits_posted, before.controls.frozen), (3, Freeze::All));

    let outputs = fixture.run_one(create(&[new]));
    let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(output.result, CommandResult::Created(vec![CreateResult::Exists]));
    assert_eq!(fixture.account(101), before);
}

/// Two transfers with one id whose checksums collide: XXH3 only adds and multiplies the last two words, after masking
/// them with a public secret, so they can be exchanged.
fn colliding(amount: u128) -> [Transfer; 2] {
    [(0x5555, 0x8355555555aaaa06, 0xaaaaaaaa), (0x063e, 0x839e895a6ef9c106, 0x6176a591)].map(
        |(low, user_data_64, user_data_32): (u128, u64, u32)| Transfer {
            user_data_128: 1 << 64 | low,
            user_data_64,
            user_data_32,
            ..move_money(1 << 64, 1, 2, amount)
        },
    )
}

#[test]
fn content_with_the_same_checksum_is_still_a_conflict() {
    let conflict = Some(TransferResult::Done(Outcome::Rejected(Reason::IdConflict)));
    // Posted, and rejected.
    for amount in [1, 99] {
        let [first, second] = colliding(amount);
        let mut fixture = LedgerFixture::new(G1);
        assert!(first != second && first.checksum() == second.checksum());
        let outcome = fixture.transfer(first);
        assert_eq!((fixture.transfer(second), fixture.transfer(first)), (conflict, outcome), "{outcome:?}");
    }
    // Waiting for a transaction in doubt.
    let [first, second] = colliding(5);
    let mut fixture = LedgerFixture::new(G1);
    fixture.begin(move_money(9, 1, 11, 8), 1);
    assert_eq!((fixture.transfer(first), fixture.transfer(second)), (None, Some(TransferResult::Retry)));
}

#[test]
fn the_content_digest_is_the_sha_256_of_the_encoding() {
    let transfer = move_money(1, 2, 3, 4);
    // A MessagePack array of nine: id, debit, credit, amount, ledger, code, and three fields of user data.
    assert_eq!(to_vec(&transfer), [0x99, 1, 2, 3, 4, 1, 1, 0, 0, 0]);
    assert_eq!(format!("{:?}", transfer.digest()), "a7e0ab409cb1282c22119905ebda60be411ccf66153d06ed0c693c8512de1cc1");
}
