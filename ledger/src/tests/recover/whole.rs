//! A transaction is kept with all its effects on accounts, or left out. The survivor of g1 is stale, and g2 is healthy.

use drachma_protocol::model::{Condition, ContentDigest, TxnName};
use drachma_protocol::wire::codec::encode_array_len;

use super::*;

fn create(id: u128) -> Operation {
    Operation::Create(NewAccount::new(AccountId(id), 1))
}

#[test]
fn one_lost_effect_drops_the_whole_transaction_unless_its_record_survives() {
    let only = |transaction: Transaction| transaction.operations[0].clone();
    let effects = [
        pay(1, 2, 3),
        Operation::Transfer(move_money(7, 1, 2, 3)),
        only(create_hold(7, 1, 2, 3, None)),
        only(capture_hold(7, (1, 3, 4), None)),
        only(release_hold(7, (1, 3, 4))),
        create(101),
        Operation::Close(AccountId(1)),
        freeze(1, Freeze::Debits),
    ];
    for effect in effects {
        let operations = [pay(11, 12, 1), effect];
        for transaction in [transaction_of(2, &operations), named(&name_in(G2, "sale", 0), &[], &operations)] {
            let (mut g1, mut g2) = pair();
            g1.committed(&create_hold(1, 3, 4, 2, None));
            finish(&mut g2, &mut g1, transaction.clone());
            let whole = merge([healthy(&g1), healthy(&g2)]).rows;
            let after = merge([survivor(&g1, 2), healthy(&g2)]);
            if transaction.name().is_some() {
                assert_eq!(after.rows, whole);
            } else {
                assert_eq!((after.kinds(), &after.rows[..]), (vec!["incomplete"], &whole[..2]), "{transaction:?}");
            }
            assert_eq!(merge([disks(&g1, 1, (2, g1.log.len()), None), healthy(&g2)]).rows, whole);
        }
    }
}

#[test]
fn a_chain_is_whole_with_one_side_of_each_transfer_and_without_rows_for_what_was_so_already() {
    let (mut g1, mut g2) = pair();
    let transfers = [move_money(7, 1, 11, 3), move_money(8, 12, 2, 1)].map(Operation::Transfer);
    finish(&mut g1, &mut g2, transaction_of(1, &[&transfers[..], &[Operation::Open(AccountId(13))]].concat()));
    finish(&mut g1, &mut g2, create_hold(2, 3, 14, 2, None));
    assert_eq!(merge([survivor(&g1, 1), healthy(&g2)]).rows, merge([healthy(&g1), healthy(&g2)]).rows);
}

#[test]
fn nothing_is_invented_for_a_payment_whose_funds_account_or_controls_are_lost() {
    let nothing = pay(9, 10, 1);
    for (kept, lost, payment) in [
        (nothing.clone(), pay(2, 1, 5), pay(1, 11, 15)),
        (nothing.clone(), limit(1, 5), pay(1, 11, 15)),
        (nothing, create(101), pay(11, 101, 1)),
        (freeze(1, Freeze::All), freeze(1, Freeze::No), pay(11, 1, 1)),
        (
            Operation::Close(AccountId(1)),
            Operation::Open(AccountId(1)),
            create_hold(7, 11, 1, 1, None).operations[0].clone(),
        ),
    ] {
        let (mut g1, mut g2) = pair();
        g1.committed(&transaction_of(1, &[kept]));
        g1.committed(&transaction_of(2, &[lost]));
        finish(&mut g2, &mut g1, named(&name_in(G2, "sale", 0), &[], &[payment]));
        let after = merge([survivor(&g1, 2), healthy(&g2)]);
        assert_eq!((after.kinds(), after.rows.len()), (vec!["rule"], 2));
    }
}

#[test]
fn a_healthy_group_loses_only_what_depends_on_the_loss_and_keeps_its_rejections() {
    let (mut g1, mut g2) = pair();
    let hold = create_hold(7, 14, 15, 1, None).operations[0].clone();
    finish(&mut g1, &mut g2, transaction_of(1, &[pay(1, 2, 1), pay(1, 11, 5), hold, limit(16, 5)]));
    g2.committed(&transaction_of(2, &[pay(11, 12, 12)]));
    g2.committed(&transaction_of(3, &[pay(11, 13, 3)]));
    g2.transfer(move_money(4, 11, 12, 1));
    g2.run_one(cancel(move_money(5, 11, 12, 1)));
    g2.committed(&capture_hold(6, (7, 14, 15), None));
    g2.committed(&named(&name_in(G2, "freeze", 0), &[], &[freeze(16, Freeze::All)]));
    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!(after.kinds(), ["incomplete", "rule", "dependent"]);
    let rejected = Outcome::Rejected;
    let expected = [(3, Outcome::Committed), (4, rejected(Reason::ExceedsCredits)), (5, rejected(Reason::Cancelled))];
    assert_eq!(after.outcomes()[..3], expected);
    let controls = after.books.account(AccountId(16)).unwrap().controls;
    assert_eq!((controls.frozen, controls.overdraft_limit), (Freeze::All, 0));
    assert_eq!(after.findings[3..], [11, 16].map(|id| RecoveryFinding::AccountOrder((AccountId(id), None))));
}

/// Closing a closed account leaves no row. But when that request is resent, it undoes the later opening.
#[test]
fn an_account_is_reported_if_a_lost_request_may_have_found_it_closed_already() {
    let (mut g1, mut g2) = pair();
    let account = AccountId(13);
    g2.committed(&transaction_of(1, &[Operation::Close(account)]));
    finish(&mut g1, &mut g2, transaction_of(2, &[pay(1, 2, 1), pay(1, 11, 5), Operation::Close(account)]));
    g2.committed(&transaction_of(3, &[Operation::Open(account)]));
    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!(after.kinds(), ["incomplete"]);
    assert_eq!(after.findings[1..], [RecoveryFinding::AccountOrder((account, None))]);
}

/// The pages of an import's manifest form such a chain.
#[test]
fn a_transaction_is_dropped_if_a_name_that_it_requires_is_lost() {
    let (mut g1, mut g2) = pair();
    let pages = [name_in(G1, "page", 0), name_in(G2, "page", 0), name_in(G2, "page", 1)];
    g1.committed(&named(&pages[0], &[], &[]));
    finish(&mut g2, &mut g1, named(&pages[1], &[Condition::Committed(pages[0].clone())], &[]));
    g2.committed(&named(&pages[2], &[Condition::Committed(pages[1].clone())], &[pay(11, 12, 1)]));
    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!((after.kinds(), after.rows), (vec!["dependent"; 2], vec![]));
    assert_eq!(merge([survivor(&g1, 2), healthy(&g2)]).outcomes().len(), 3);
}

#[test]
fn the_largest_footprint_fits_a_row_and_vouches_for_no_name() {
    let (g1, mut g2) = pair();
    let mut conditions = Vec::new();
    for number in 0..70 {
        let name = name_in(G2, "order", number);
        g2.committed(&named(&name, &[], &[]));
        conditions.push(Condition::Committed(name));
    }
    let writes: Vec<_> = (0..70).map(|number| put(&key_of(G2, number), "x")).collect();
    g2.committed(&named(&name_in(G2, "all", 0), &conditions, &writes));
    assert!(to_vec(&g2.ledger.history.outcomes().at(70).unwrap()).len() < 900);
    assert_eq!(merge([survivor(&g1, 1), healthy(&g2)]).kinds(), ["dependent"]);
}

/// Encodes values of different types as one array.
struct Fields<'a>(&'a [&'a dyn Encode]);

impl Encode for Fields<'_> {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, self.0.len());
        for field in self.0 {
            field.encode(out);
        }
    }
}

/// Pays back 1 from account 12 to 11, as the client libraries do.
fn reversal(name: &TxnName, payment: &TxnName, slot: u32) -> Transaction {
    let id = ContentDigest::of_encoded(&to_vec(&Fields(&[&"reversal", payment, &0u8, &slot])));
    let transfer = move_money(id.checksum(), 12, 11, 1);
    let mut reversal = named(name, &[Condition::Committed(payment.clone())], &[Operation::Transfer(transfer)]);
    let step = Fields(&[&5u8, &1u8, &"~12", &"~11", &1u8, &1u8, &0u8, &slot]);
    let steps = vec![step];
    let nil = None::<u8>;
    let note =
        to_vec(&Fields(&[&1u8, &Bytes::new(), &4u8, payment, &steps, &nil, &nil, &Fields(&[]), &nil, &false, &nil]));
    reversal.naming.as_mut().unwrap().note = note.into();
    reversal
}

#[test]
fn a_reversal_is_dropped_with_its_predecessor_so_that_the_cap_counts_all() {
    let (mut g1, mut g2) = pair();
    let payment = name_in(G2, "order", 0);
    g2.committed(&named(&payment, &[], &[pay(11, 12, 2)]));
    finish(&mut g1, &mut g2, reversal(&name_in(G1, "refund", 0), &payment, 0));
    g2.committed(&reversal(&name_in(G2, "refund", 0), &payment, 1));
    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!((after.kinds(), after.balances([11])), (vec!["incomplete", "dependent"], [8]));
    assert_eq!(merge([survivor(&g1, 2), healthy(&g2)]).balances([11]), [10]);
}
