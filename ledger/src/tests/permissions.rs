//! Tests that no single permission can be stretched into another, whatever its user sends.

use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, RowsRequest};
use drachma_protocol::model::Permission::{self, Authors, Backup, Control, Force, Issue, Open, Pay, Read, Refund};
use drachma_protocol::model::{
    CaptureHold, ChangeFilter, Condition, FIRST_PROTECTED_SLOT, Flags, IdRecord, Key, Naming, OPEN_SLOTS, Operation,
    PlaceHold, Put, RecordReply, RefundProof, RefundedLeg, ReleaseHold, Reply, Transaction, TxnName, Update, UserRole,
    Value, reversal_id,
};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::to_vec;

use super::keys::{CrossGroupTxn, at_least, pay, transaction_of, when};
use super::names::{name, name_in, named, record, run, send, user};
use super::*;
use crate::LedgerQueryResult;

const DENIED: TransferResult = TransferResult::Denied;
const BANK: u128 = 101;
const DIGEST: [u8; 32] = [0xab; 32];

fn with(permissions: &[Permission]) -> Grant {
    user(&permissions.iter().copied().map(UserRole::Only).collect::<Vec<_>>(), None, None)
}

fn account(id: u128, flags: Flags) -> NewAccount {
    NewAccount { code: 1, flags, ..NewAccount::new(AccountId(id), 1) }
}

/// Gives a transaction a note which says that it is a payment with two transfers.
fn noted(mut transaction: Transaction) -> Transaction {
    let step = |leg| [0x98, 1, 1, 0xa1, b'a', 0xa1, b'b', 5, 0, leg, 0];
    let end = [0xc0, 0xc0, 0x90, 0xc0, 0xc2, 0xc0];
    let note = [&[0x9b, 1, 0xc4, 32][..], &DIGEST, &[1, 0xc0, 0x92], &step(0), &step(1), &end].concat();
    transaction.naming.as_mut().unwrap().note = note.into();
    transaction
}

/// g1, where account 1 has paid 5 to the bank under `name(0)`. The bank has no floor.
fn paid() -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[account(BANK, Flags::NONE)]);
    assert_eq!(run(&mut fixture, &noted(named(&name(0), &[], &[pay(1, BANK, 5)]))).result, COMMITTED);
    fixture
}

fn claim(slot: u32, earlier: &[Transfer]) -> RefundedLeg {
    RefundedLeg { operation: 0, leg: 0, paid: 5, slot, earlier: earlier.to_vec() }
}

/// The transfer that pays back `name(0)` in a slot.
fn back(slot: u32, amount: u128) -> Transfer {
    move_money(reversal_id(&name(0), 0, slot).0, BANK, 1, amount)
}

fn refund(own: usize, of: &TxnName, leg: RefundedLeg, transfer: Transfer) -> Transaction {
    let transfer = Transfer { id: reversal_id(of, leg.leg, leg.slot), ..transfer };
    let refund = Some(Box::new(RefundProof { of: of.clone(), legs: vec![leg] }));
    named(&name(own), &[Condition::Committed(of.clone())], &[Operation::Transfer(transfer)])
        .named(Naming { refund, ..name(own).into() })
}

#[test]
fn refunds_stay_within_the_payment_whatever_their_proofs_say() {
    let mut fixture = paid();
    let clerk = with(&[Refund]);
    fixture.run_one(cancel(back(1, 1)));
    let mut ask = |own, leg, amount| send(&mut fixture, &clerk, &refund(own, &name(0), leg, back(0, amount))).result;
    assert_eq!(ask(1, claim(0, &[]), 6), DENIED);
    assert_eq!(ask(1, RefundedLeg { paid: 6, ..claim(0, &[]) }, 6), DENIED);
    assert_eq!(ask(1, claim(2, &[]), 5), DENIED, "it skips a free slot");
    assert_eq!(ask(1, claim(0, &[]), 3), COMMITTED);
    assert_eq!(ask(1, claim(0, &[]), 3), COMMITTED, "a retry");
    assert_eq!(ask(2, claim(0, &[]), 3), rejected(Reason::IdConflict));
    let elsewhere = Transfer { credit: AccountId(2), ..back(0, 3) };
    for earlier in [vec![], vec![back(0, 1)], vec![elsewhere], vec![back(0, 3)]] {
        assert_eq!(ask(2, claim(2, &earlier), 3), DENIED, "{earlier:?}");
    }
    assert_eq!(ask(2, claim(2, &[back(0, 3)]), u128::MAX), DENIED);
    assert_eq!(ask(2, RefundedLeg { leg: 1, ..claim(0, &[]) }, 5), DENIED, "only the note has this leg");
    assert_eq!(ask(2, claim(2, &[back(0, 3)]), 2), COMMITTED);
    assert_eq!(fixture.balance(BANK), 0);
}

#[test]
fn a_forged_refund_pays_nothing() {
    let mut fixture = paid();
    let clerk = with(&[Refund, Force]);
    let genuine = noted(refund(1, &name(0), claim(0, &[]), back(0, 5)));
    assert_eq!(send(&mut fixture, &with(&[Pay, Issue]), &genuine).result, DENIED);
    let mut ask = |transaction: &Transaction| send(&mut fixture, &clerk, transaction).result;
    assert_eq!(ask(&genuine.clone().named(name(1))), DENIED, "it has no proof");
    for operations in [vec![pay(BANK, 1, 5)], vec![genuine.operations[0].clone(), pay(1, 2, 1)]] {
        assert_eq!(ask(&Transaction { operations, ..genuine.clone() }), DENIED);
    }
    for wrong in [move_money(0, BANK, 2, 5), move_money(0, 2, 1, 5)] {
        assert_eq!(ask(&refund(1, &name(0), claim(0, &[]), wrong)), DENIED);
    }
    assert!(Transaction { conditions: Vec::new(), ..genuine.clone() }.validation_error().is_some());

    // Neither a note without operations, nor a missing payment, nor a refund can be refunded.
    assert_eq!(ask(&noted(named(&name(2), &[], &[]))), COMMITTED);
    assert_eq!(ask(&refund(3, &name(2), claim(0, &[]), back(0, 5))), DENIED);
    assert_eq!(ask(&refund(3, &name(9), claim(0, &[]), back(0, 5))), DENIED);
    assert_eq!(ask(&genuine), COMMITTED);
    assert_eq!(ask(&refund(3, &name(1), claim(0, &[]), move_money(0, 1, BANK, 5))), DENIED);
}

#[test]
fn the_home_of_a_payment_in_another_group_cannot_be_bypassed() {
    let clerk = with(&[Refund]);
    let forged = refund(1, &name_in(G2, "shop", 0), claim(0, &[]), back(0, 5));
    assert_eq!(send(&mut paid(), &clerk, &forged).result, TransferResult::Moved);
    let prepare = sent_by(&clerk, CrossGroupTxn::new(forged, 1).prepare());
    assert_eq!(votes(&LedgerFixture::new(G2).run_one(prepare)), [VoteKind::Denied]);
}

#[test]
fn every_debit_of_an_account_without_a_floor_needs_issue() {
    let mut fixture = paid();
    let till = with(&[Pay]);
    let transfer = move_money(7, BANK, 1, 1);
    let outputs = fixture.run_one(sent_by(&till, transfers(&[transfer])));
    assert_eq!(transfers_done(&outputs[0]).unwrap().0[0].result, DENIED);
    let capture =
        CaptureHold { pending: transfer.id, debit: transfer.debit, credit: transfer.credit, ..CaptureHold::default() };
    let hold = Operation::Hold(PlaceHold { transfer, timeout: None });
    for (own, debit) in (1..).zip([pay(BANK, 1, 1), hold, Operation::Capture(capture.into())]) {
        let transaction = named(&name(own), &[], &[debit]);
        assert_eq!(send(&mut fixture, &till, &transaction).result, DENIED);
        assert!(transaction.explain_denial(&till).contains("lacks the permission `issue`"));
        assert_eq!(send(&mut fixture, &with(&[Pay, Issue]), &transaction).result, COMMITTED);
    }
    assert_eq!(send(&mut fixture, &till, &named(&name(9), &[], &[pay(1, BANK, 1)])).result, COMMITTED);
}

#[test]
fn opening_accounts_gives_no_credit_and_changes_no_existing_account() {
    let mut fixture = paid();
    let signup = with(&[Open]);
    let new = account(102, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
    let update = Update::of(new.id, 1);
    let limit = Operation::Update(Update { overdraft_limit: Some(1 << 60), ..update });
    let key = Key::of_account(1, new.id, "email").unwrap();
    let described = vec![
        Operation::Create(new),
        Operation::Update(Update { metadata: true, ..update }),
        Operation::Put(Put::new(key, Value::new("a@example.com").unwrap())),
    ];
    for _ in 0..2 {
        assert_eq!(send(&mut fixture, &signup, &named(&name(1), &[], &described)).result, COMMITTED);
    }
    for (operations, missing) in [
        (vec![Operation::Create(account(103, Flags::NONE))], Issue),
        (vec![Operation::Create(account(103, Flags::CREDITS_MUST_NOT_EXCEED_DEBITS))], Issue),
        (vec![Operation::Create(new), limit], Control),
        (vec![Operation::Close(new.id)], Control),
        (vec![pay(1, 102, 1)], Pay),
        (described, Control),
    ] {
        let transaction = named(&name(2), &[], &operations);
        assert_eq!(send(&mut fixture, &signup, &transaction).result, DENIED, "{operations:?}");
        assert!(transaction.explain_denial(&signup).starts_with(&format!("u lacks the permission `{missing}`")));
    }
}

#[test]
fn first_metadata_never_waits_while_another_transaction_could_create_its_account() {
    let new = account(102, Flags::DEBITS_MUST_NOT_EXCEED_CREDITS);
    let described = Operation::Update(Update { metadata: true, ..Update::of(new.id, 1) });
    let paying = |credit| transaction_of(7, &[pay(1, credit, 1), Operation::Create(new), described.clone()]);
    let mut fixture = LedgerFixture::new(G1);
    assert_eq!(fixture.begin(move_money(1, 1, 11, 10), 1), [VoteKind::Yes]);

    let signup = with(&[Open, Pay]);
    assert_eq!(send(&mut fixture, &signup, &paying(2)).result, TransferResult::Retry);
    let vote = |by| votes(&fixture.clone().run_one(sent_by(by, CrossGroupTxn::new(paying(11), 2).begin())));
    let manager = with(&[Open, Pay, Control]);
    assert_eq!(vote(&signup), [VoteKind::Expired]);
    assert_eq!(vote(&manager), []);
}

/// The record of the id in a slot, as a user gets it.
fn slot_record(fixture: &LedgerFixture, slot: u32, by: &Grant) -> Option<IdRecord> {
    match fixture.ledger.query(&[Operation::Outcome(TxnId::from(&back(slot, 1)))], by) {
        LedgerQueryResult::Ready(found) => match &found[0].reply {
            Reply::Recorded(record) => record.as_deref().copied(),
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    }
}

#[test]
fn no_use_of_its_slots_counts_as_a_refund_or_prevents_one() {
    let mut fixture = paid();
    let payee = with(&[Pay, Issue]);
    let hold = |slot| Operation::Hold(PlaceHold { transfer: back(slot, 1), timeout: None });
    let Transfer { debit, credit, .. } = back(0, 1);
    let release = ReleaseHold { id: back(2, 1).id, pending: back(0, 1).id, debit, credit };
    let capture = CaptureHold { id: back(3, 1).id, pending: back(1, 1).id, debit, credit, ..CaptureHold::default() };
    for transaction in [
        named(&name(1), &[], &[hold(0), hold(1)]),
        named(&name(2), &[], &[Operation::Release(release), Operation::Capture(capture.into())]),
        transaction_of(7, &[Operation::Transfer(back(4, 1)), pay(1, BANK, 1)]),
        transaction_of(back(5, 1).id.0, &[pay(BANK, 1, 1), pay(BANK, 1, 4)]),
    ] {
        assert_eq!(send(&mut fixture, &payee, &transaction).result, COMMITTED);
    }
    assert_eq!(fixture.transfer(back(6, 5)), Some(COMMITTED));
    assert_eq!(fixture.transfer(back(7, 0)), Some(rejected(Reason::ZeroAmount)));
    fixture.run_one(cancel(back(8, 1)));

    let clerk = with(&[Refund]);
    for slot in 0..9 {
        assert_eq!(slot_record(&fixture, slot, &clerk).map(|used| used.is_reversal), Some(false), "slot {slot}");
    }
    assert_eq!(send(&mut fixture, &clerk, &refund(3, &name(0), claim(9, &[]), back(9, 5))).result, COMMITTED);
    let used = slot_record(&fixture, 9, &clerk).unwrap();
    assert_eq!((used.is_reversal, used.transfer), (true, Some(back(9, 5))));
    assert_eq!(send(&mut fixture, &clerk, &refund(4, &name(0), claim(10, &[]), back(10, 1))).result, DENIED);
}

#[test]
fn a_writer_can_use_up_only_the_open_slots() {
    let mut fixture = paid();
    let clerk = with(&[Refund, Force]);
    let protected = back(FIRST_PROTECTED_SLOT, 1);
    let first = refund(1, &name(0), claim(FIRST_PROTECTED_SLOT, &[]), protected);
    assert_eq!(send(&mut fixture, &clerk, &first).result, DENIED, "an open slot is free");
    fixture.run_one(transfers(&(0..OPEN_SLOTS).map(|slot| back(slot, 0)).collect::<Vec<_>>()));
    let skipped = refund(1, &name(0), claim(OPEN_SLOTS, &[]), protected);
    assert_eq!(send(&mut fixture, &clerk, &skipped).result, DENIED, "the next refund would not count it");
    fixture.transfer(back(OPEN_SLOTS, 0));

    let Transfer { id, debit, credit, .. } = protected;
    let release = Operation::Release(ReleaseHold { id, pending: id, debit, credit });
    let hold = Operation::Hold(PlaceHold { transfer: protected, timeout: None });
    for transaction in [
        transaction_of(id.0, &[pay(BANK, 1, 1), pay(BANK, 1, 1)]),
        transaction_of(7, &[Operation::Transfer(protected), pay(1, BANK, 1)]),
        named(&name(1), &[], &[hold]),
        named(&name(1), &[], &[release]),
    ] {
        assert_eq!(run(&mut fixture, &transaction).result, DENIED, "{transaction:?}");
    }
    let disguised = named(&name(1), &[], &[Operation::Transfer(protected)]);
    assert_eq!(send(&mut fixture, &with(&[Pay, Issue]), &disguised).result, DENIED);
    assert_eq!(fixture.transfer(protected), Some(DENIED));
    fixture.run_one(cancel(protected));
    assert_eq!(slot_record(&fixture, FIRST_PROTECTED_SLOT, &clerk), None);

    assert_eq!(send(&mut fixture, &clerk, &first).result, COMMITTED);
    let mut next = |earlier: &[Transfer], amount| {
        let second = refund(2, &name(0), claim(FIRST_PROTECTED_SLOT + 1, earlier), back(0, amount));
        send(&mut fixture, &clerk, &second).result
    };
    assert_eq!([next(&[], 4), next(&[protected], 5), next(&[protected], 4)], [DENIED, DENIED, COMMITTED]);
}

#[test]
fn no_proof_skips_a_restored_reversal_behind_the_open_slots() {
    let restored = |taken: u32| {
        restore::restored_after(|old| {
            old.create(&[account(BANK, Flags::NONE)]);
            old.committed(&noted(named(&name(0), &[], &[pay(1, BANK, 5)])));
            old.run_one(transfers(&(0..taken).map(|slot| back(slot, 0)).collect::<Vec<_>>()));
            if taken > OPEN_SLOTS {
                old.committed(&named(&name(1), &[], &[Operation::Transfer(back(taken, 5))]));
            }
        })
    };
    let clerk = with(&[Refund]);
    let again = refund(2, &name(0), claim(FIRST_PROTECTED_SLOT, &[]), back(0, 5));
    assert_eq!(send(&mut restored(OPEN_SLOTS), &clerk, &again).result, COMMITTED);
    let mut fixture = restored(OPEN_SLOTS + 1);
    assert_eq!(send(&mut fixture, &clerk, &again).result, DENIED);

    fixture.transfer(back(OPEN_SLOTS + 2, 0));
    let is_imported = |slot| slot_record(&fixture, OPEN_SLOTS + slot, &clerk).unwrap().is_imported;
    assert_eq!([0, 1, 2].map(is_imported), [true, true, false]);
}

#[test]
fn a_slot_that_was_used_for_another_ledger_does_not_look_free() {
    let mut fixture = paid();
    fixture.create(&[102, 103].map(|id| NewAccount { ledger: 2, ..account(id, Flags::NONE) }));
    let foreign = Operation::Transfer(Transfer { ledger: 2, ..move_money(0, 102, 103, 1) });
    fixture.committed(&when(back(0, 1).id.0, &[at_least(BANK, 0)], &[foreign]));
    assert!(slot_record(&fixture, 0, &Grant::UNRESTRICTED).unwrap().transfer.is_some());
    let used = slot_record(&fixture, 0, &user(&[UserRole::Forcer], Some(1), None)).unwrap();
    assert_eq!((used.outcome, used.transfer), (Outcome::Committed, None));
}

#[test]
fn only_a_user_who_may_refund_can_post_what_counts_as_a_reversal() {
    let mut fixture = paid();
    let unproven = named(&name(1), &[], &[Operation::Transfer(back(0, 5)), pay(1, BANK, 5)]);
    let payee = with(&[Pay, Issue]);
    assert_eq!(send(&mut fixture, &payee, &unproven).result, DENIED);
    assert_eq!(unproven.explain_denial(&payee), "u lacks the permission `refund`");
    assert_eq!(send(&mut fixture, &with(&[Pay, Issue, Refund]), &unproven).result, COMMITTED);
}

#[test]
fn a_note_refers_to_a_payment_only_with_the_right_to_follow_it_up() {
    for (kind, needed) in [(2, Pay), (3, Pay), (4, Refund)] {
        let mut fixture = paid();
        let claiming = |own, conditions: &[Condition]| {
            let end = [0x90, 0xc0, 0xc0, 0x90, 0xc0, 0xc2, 0xc0];
            let note = [&[0x9b, 1, 0xc4, 32][..], &DIGEST, &[kind], &to_vec(&name(0)), &end].concat().into();
            named(&name(own), conditions, &[]).named(Naming { note, ..name(own).into() })
        };
        let condition = [Condition::Committed(name(0))];
        assert_eq!(send(&mut fixture, &with(&[Open]), &claiming(1, &condition)).result, DENIED);
        assert_eq!(run(&mut fixture, &claiming(1, &[])).result, DENIED, "the payment might be another tenant's");
        assert_eq!(send(&mut fixture, &with(&[needed]), &claiming(1, &condition)).result, COMMITTED);
        let doomed = claiming(2, &[Condition::Never(Reason::NotReversible)]);
        assert_eq!(send(&mut fixture, &with(&[Open]), &doomed).result, rejected(Reason::NotReversible));
    }
}

#[test]
fn a_record_shows_its_author_and_its_digest_only_to_those_who_need_them() {
    let mut fixture = paid();
    let shop = Grant::new("shop".parse().unwrap(), &[UserRole::Poster], None, None).unwrap();
    send(&mut fixture, &shop, &noted(named(&name(1), &[], &[pay(1, 2, 1)])));
    for (permission, sees_author, sees_digest) in
        [(Read, false, false), (Authors, true, false), (Refund, false, false), (Pay, false, true), (Backup, true, true)]
    {
        let RecordReply::Found(record, author) = record(&fixture, &name(1), &with(&[permission])) else {
            panic!("{permission} finds no record")
        };
        assert_eq!((author.is_some(), record.note[4..36] == DIGEST), (sees_author, sees_digest), "{permission}");
    }
}

#[test]
fn the_stream_has_digests_only_for_backups_and_audits() {
    let mut fixture = paid();
    let payment = noted(named(&name(1), &[], &[pay(1, 2, 1)]));
    run(&mut fixture, &payment);
    fixture.transfer(move_money(1, 1, 2, 1));
    let epoch = fixture.ledger.view().map().epoch;
    let until = fixture.ledger.timeline().watermark().timestamp;
    let read = |permission, needs_all_rights| {
        let filter = ChangeFilter::ALL;
        let call = ChangesCall::Rows(RowsRequest {
            epoch,
            since: Timestamp(1),
            until,
            filter,
            position: None,
            needs_all_rights,
        });
        fixture.ledger.changes(&call, &with(&[permission]), &genesis(G1, LedgerLimits::default()), 1000)
    };
    for (permission, is_shown) in [(Read, false), (Pay, false), (Backup, true), (Permission::Operate, true)] {
        let Ok(ChangesAnswer::Rows(page)) = read(permission, false) else { panic!("{permission} gets no rows") };
        let bytes = to_vec(&page.rows);
        for digest in [DIGEST.to_vec(), to_vec(&payment.digest())] {
            assert_eq!(bytes.windows(digest.len()).any(|found| found == digest), is_shown, "{permission}");
        }
        assert_eq!(read(permission, true).is_ok(), is_shown, "no backup may lack the digests");
    }
}
