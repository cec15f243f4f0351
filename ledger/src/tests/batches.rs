//! Tests command bodies: malformed ones change nothing, large ones are applied in slices.

use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::model::{BATCH_LIMIT, Grant};

use super::*;

/// An account without a balance rule.
const SOURCE: u128 = 101;

fn with_source() -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    fixture.create(&[NewAccount { id: AccountId(SOURCE), ledger: 1, code: 1, ..NewAccount::default() }]);
    fixture
}

fn raw(kind: CommandKind, count: u32, body: Vec<u8>) -> Command {
    let body = body.into();
    Command::client(ClientCommand { kind, deadline: LONG, epoch: Epoch(1), count, body }, Grant::UNRESTRICTED)
}

#[test]
fn a_malformed_body_is_refused_as_a_whole() {
    let good = to_vec(&(1..=9).map(|id| move_money(id, 1, 2, 1)).collect::<Vec<_>>());
    // Each case is a declared count and a body. In MessagePack, 0xdd begins an array with a 32-bit length, and 0x90 is
    // an empty array.
    let mut cases =
        vec![(8, good.clone()), (10, good.clone()), (0, Vec::new()), (u32::MAX, vec![0xdd, 255, 255, 255, 255])];
    cases.extend((0..good.len()).map(|cut| (9, good[..cut].to_vec())));
    cases.push((9, [&good[..], &[0]].concat()));
    cases.push((0, vec![0x90, 0x90]));
    let mut fixture = LedgerFixture::new(G1);
    for (count, body) in cases {
        let before = fixture.ledger.view().totals();
        let outputs = fixture.run_one(raw(CommandKind::Transfers, count, body.clone()));
        let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
        assert_eq!(output.result, CommandResult::Refused(RefusalReason::Malformed), "{count} {body:x?}");
        let after = fixture.ledger.view().totals();
        assert_eq!((before.posted, before.ids, before.ledgers), (after.posted, after.ids, after.ledgers));
    }
    let outputs = fixture.run_one(raw(CommandKind::Transfers, 9, good));
    assert_eq!(transfers_done(&outputs[0]).map(|(items, waiting)| (items.len(), waiting)), Some((0, 0)));
}

#[test]
fn garbage_of_every_kind_is_refused() {
    let mut fixture = LedgerFixture::new(G1);
    for kind in [CommandKind::Transfers, CommandKind::TransfersAcross, CommandKind::CreateAccounts] {
        // In MessagePack: nothing, an invalid byte, negative integers, and truncated nested arrays.
        for body in [vec![], vec![0xc1], vec![0xff; 40], vec![0x91, 0x91, 0x91]] {
            let outputs = fixture.run_one(raw(kind, 1, body));
            let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
            assert!(matches!(output.result, CommandResult::Refused(_)), "{outputs:?}");
        }
    }
    assert_eq!(fixture.ledger.view().totals().ids, 0);
}

#[test]
fn a_batch_at_the_limit_is_applied_and_one_past_it_is_refused() {
    let batch: Vec<Transfer> = (1..=BATCH_LIMIT as u128 + 1).map(|id| move_money(id, SOURCE, 1, 1)).collect();
    let mut fixture = with_source();
    let outputs = fixture.run_one(transfers(&batch));
    let [ApplyOutput::Client(output)] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!(output.result, CommandResult::Refused(RefusalReason::Malformed));
    let outputs = fixture.run_one(transfers(&batch[..BATCH_LIMIT]));
    assert_eq!(transfers_done(&outputs[0]).map(|(items, _)| items.len()), Some(0));
    assert_eq!(fixture.balance(1), 10 + BATCH_LIMIT as i128);
}

#[test]
fn a_batch_is_applied_in_slices_of_the_budget() {
    let batch: Vec<Transfer> = (1..=1000).map(|id| move_money(id, SOURCE, 1, 1)).collect();
    let mut fixture = with_source();
    let slot = fixture.ledger.applied();
    let content = EntryContent::Commands(vec![transfers(&batch)]);
    let entry = to_vec(&Entry { format: FORMAT, time: LogTime(0), date: Date(0), content });
    fixture.ledger.begin(slot, entry);
    let mut outputs = Vec::new();
    let mut steps = 1;
    let mut posted = 0;
    while !fixture.ledger.apply(100, &mut outputs) {
        assert!(fixture.ledger.is_busy() && outputs.is_empty());
        assert!(fixture.ledger.view().totals().posted - posted <= 100);
        posted = fixture.ledger.view().totals().posted;
        steps += 1;
    }
    assert!((10..=14).contains(&steps), "{steps}");
    assert_eq!((fixture.ledger.is_busy(), fixture.ledger.applied(), outputs.len()), (false, slot.next(), 1));
}

#[test]
fn an_id_twice_in_a_batch_takes_effect_once() {
    let mut fixture = LedgerFixture::new(G1);
    let outputs = fixture.run_one(transfers(&[move_money(1, 1, 2, 3), move_money(1, 1, 2, 3), move_money(1, 1, 2, 4)]));
    let (items, _) = transfers_done(&outputs[0]).expect("a batch is answered");
    let results: Vec<_> = items.iter().map(|item| (item.index, item.result, item.replayed)).collect();
    assert_eq!(results, [(1, COMMITTED, true), (2, rejected(Reason::IdConflict), false)]);
    assert_eq!(fixture.balance(1), 7);
}
