//! Tests account updates, forced transfers, and the conditions that guard a sweep (a transfer of all available funds).

use drachma_protocol::model::{Freeze, Update};

use super::*;

fn update(name: &str) -> AccountUpdate {
    AccountUpdate::new(parse("EUR"), parse(name))
}

fn freeze(name: &str) -> AccountUpdate {
    AccountUpdate { frozen: Some(Freeze::Debits), ..update(name) }
}

fn limit(name: &str, amount: &str) -> AccountUpdate {
    AccountUpdate { overdraft_limit: Some(parse(amount)), ..update(name) }
}

/// An update that sets one metadata key. An empty value deletes the key.
fn pair(name: &str, key: &str, value: &str) -> AccountUpdate {
    AccountUpdate { metadata: BTreeMap::from([(key.to_owned(), value.to_owned())]), ..update(name) }
}

fn updating(update: impl Into<Vec<AccountUpdate>>) -> Payment {
    Payment { update: update.into(), ..Payment::default() }
}

/// Marks the transfers at these indexes as forced.
fn forcing(mut payment: Payment, legs: &[usize]) -> Payment {
    for index in legs {
        payment.transfers[*index].force = true;
    }
    payment
}

fn id(name: &str) -> AccountId {
    parse::<AccountRef>(name).id(978)
}

#[test]
fn an_account_has_one_update_and_its_metadata_stays_out_of_the_record() {
    let update = vec![limit("alice", "5.0"), pair("bob", "address", "Secret Street"), pair("carol", "address", "")];
    let payment = Payment { update, ..forcing(pay("alice bob 1.00, dana bob 2.00, bob fees 3.00"), &[0, 1]) };
    let transaction = sent(&plan("u", &payment, None), |_| {});
    let of = |name| Update::of(id(name), 978);
    let expected = [
        Update { overdraft_limit: Some(500), forced: true, ..of("alice") },
        Update { metadata: true, ..of("bob") },
        Update { metadata: true, ..of("carol") },
        Update { forced: true, ..of("dana") },
    ];
    assert_eq!(transaction.updates().copied().collect::<Vec<_>>(), expected);
    let key = |name| Key::of_account(978, id(name), "address").unwrap();
    // The metadata writes follow the three transfers and the four updates.
    assert!(matches!(&transaction.operations[7..], [Operation::Put(put), Operation::Delete(gone)]
        if put.key == key("bob") && *gone == key("carol")));

    let record = stored(&transaction);
    assert!(!to_vec(&record.record).windows(6).any(|bytes| bytes == b"Secret" || bytes == b"addres"));
    let Receipt { updated, transfers, kind, .. } = receipt(record);
    assert_eq!(
        (kind, updated),
        (ReceiptKind::Payment, vec![limit("alice", "5.00"), self::update("bob"), self::update("carol")])
    );
    assert_eq!(transfers.iter().map(|line| line.forced).collect::<Vec<_>>(), [true, true, false]);
}

#[test]
fn an_invalid_update_is_refused_with_its_field() {
    let large = "x".repeat(METADATA_LIMIT / 2 - 1);
    assert!(try_plan("u", &updating([pair("a", "k", &large), pair("b", "k", &large)]), None).is_ok());
    assert!(try_plan("u", &updating([pair("a", &"k".repeat(METADATA_KEY_LIMIT), "v")]), None).is_ok());
    let writes = vec![Write::Delete(Key::of_account(978, id("a"), "kyc").unwrap())];
    for (payment, expected) in [
        (Payment { writes, ..updating([pair("a", "k", "v")]) }, "denied /writes/0/key"),
        (updating([update("a")]), "invalid /update/0"),
        (updating([freeze("a"), limit("a", "1.00")]), "invalid /update/1"),
        (updating([limit("a", "-1.00")]), "invalid_amount /update/0/overdraft_limit"),
        (updating([limit("a", "500")]), "invalid_amount /update/0/overdraft_limit"),
        (updating([pair("a", "", "v")]), "invalid /update/0/metadata"),
        (updating([pair("a", &"k".repeat(METADATA_KEY_LIMIT + 1), "v")]), "invalid /update/0/metadata"),
        (updating([pair("a", "k", &large), pair("b", "kk", &large)]), "invalid /update/1/metadata"),
        (updating(vec![freeze("a"); LEGS_LIMIT + 1]), "invalid /update"),
        (forcing(hold("a b 1.00"), &[0]), "invalid /transfers/0/force"),
    ] {
        assert_eq!(refusal(try_plan("u", &payment, None)), expected, "{payment:?}");
    }
}

#[test]
fn a_rejection_points_at_the_update_or_the_frozen_debit() {
    let create = vec![Create::new(parse("EUR"), parse("new"))];
    let update = vec![pair("ghost", "k", "v"), limit("bob", "1.00"), limit("new", "1.00")];
    let payment = Payment { create, update, ..pay("alice bob 1.00, bob fees 1.00") };
    let transaction = sent(&plan("u", &payment, None), |_| {});
    for (reason, blame, expected) in [
        (Reason::NoSuchAccount, RejectionCause::Account(id("ghost")), "no_such_account /update/0 ghost"),
        (Reason::NoFloor, RejectionCause::Account(id("bob")), "no_floor /update/1 bob"),
        (Reason::NoFloor, RejectionCause::Account(id("new")), "no_floor /update/2 new"),
        (Reason::NoFloor, RejectionCause::Operation(4), "no_floor /update/1 bob"),
        (Reason::TooLarge, RejectionCause::Operation(6), "too_large /update"),
        (Reason::Frozen, RejectionCause::Account(id("bob")), "frozen /transfers/1 bob"),
        (Reason::Frozen, RejectionCause::Account(id("fees")), "frozen /transfers/1 fees"),
    ] {
        assert_eq!(shown(decided(&transaction, Outcome::Rejected(reason), Some(blame))), expected);
    }
}

#[test]
fn a_request_forces_all_its_transfers_from_an_account_or_none() {
    let both = || pay("alice bob 1.00, alice mallory 99.00");
    assert!(try_plan("f", &forcing(both(), &[0, 1]), None).is_ok());
    for one in [0, 1] {
        assert_eq!(refusal(try_plan("f", &forcing(both(), &[one]), None)), "invalid /transfers/1/force");
    }
    // The same account by its number.
    let aliased = forcing(pay(&format!("alice bob 1.00, ~{} mallory 99.00", id("alice").0)), &[0]);
    assert_eq!(refusal(try_plan("f", &aliased, None)), "invalid /transfers/1/force");

    let with = |earlier: Payment, legs| Payment { action: earlier.action, ..forcing(pay(legs), &[0]) };
    let paid = made("p", &pay("alice bob 9.00"), None);
    let held = made("h", &hold("alice bob 9.00"), None);
    let refund = with(reverse("p", ""), "bob fees 1.00");
    assert_eq!(refusal(try_plan("f", &refund, Some(&paid))), "invalid /transfers/0/force");
    assert!(try_plan("f", &with(capture("h", ""), "alice bob 1.00"), Some(&held)).is_ok());
}

#[test]
fn a_request_is_a_replay_only_if_its_updates_match_the_record() {
    let with = |update: Vec<AccountUpdate>| Payment { update, ..pay("alice bob 1.00") };
    let requests = [
        with(Vec::new()),
        forcing(with(Vec::new()), &[0]),
        with(vec![freeze("alice")]),
        with(vec![freeze("bob")]),
        with(vec![limit("alice", "1.00")]),
        with(vec![pair("alice", "k", "v")]),
    ];
    for request in &requests {
        let plan = plan("u", request, None);
        let digest = made("u", request, None).note.unwrap().digest;
        for other in &requests {
            let mut forged = made("u", other, None);
            assert_eq!(forged.note.as_ref().unwrap().digest == digest, other == request);
            forged.note.as_mut().unwrap().digest = digest;
            assert_eq!(plan.is_answered_by(&forged), other == request, "{request:?} by {other:?}");
        }
    }
    let answers = |one, other| plan("u", &updating([one]), None).is_answered_by(&made("u", &updating([other]), None));
    assert!(answers(limit("alice", "1.0"), limit("alice", "1.00")));
    assert!(!answers(pair("alice", "k", "v"), pair("alice", "k", "w")));
}
