//! Tests timestamps, watermarks, complete periods, changes of keys, and sums at a cut.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::cut::{CodeTotals, CompletenessRequest, TrialBalanceRequest};
use drachma_protocol::message::moves::HistoryCursor;
use drachma_protocol::model::{ChangeContent, Reply};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::Nothing;

use super::account_moves::move_accounts;
use super::keys::{CrossGroupTxn, key_of, pair, pay, put, transaction_of};
use super::moving::{S0, move_shard, reloaded};
use super::*;
use crate::TrialBalanceScan;

/// The moments of a transaction's rows.
fn moments(fixture: &LedgerFixture, txn: TxnId) -> Vec<Moment> {
    let changes = fixture.ledger.timeline().changes(HistoryCursor::default());
    changes.iter().filter(|change| change.txn == txn).map(|change| change.at).collect()
}

fn voted_at(outputs: &[ApplyOutput]) -> Moment {
    let at = |output: &ApplyOutput| match output {
        ApplyOutput::Txn(TxnOutput::Voted { vote: VoteKind::Yes, at, .. }) => Some(*at),
        _ => None,
    };
    outputs.iter().find_map(at).expect("a yes")
}

#[test]
fn a_transaction_has_one_timestamp_above_all_earlier_ones() {
    let mut fixture = LedgerFixture::new(G1);
    fixture.time = 5;
    let mut last = Timestamp(0);
    for id in 1..=2 {
        let transaction = transaction_of(id, &[pay(1, 2, 1), pay(3, 4, 1)]);
        fixture.committed(&transaction);
        let rows = moments(&fixture, transaction.txn(&names::map()));
        assert!(rows.len() >= 2 && rows.iter().all(|at| *at == rows[0]), "{rows:?}");
        assert!(rows[0].timestamp > last && rows[0].date == Date(5));
        last = rows[0].timestamp;
    }
    fixture.run_one(Command::Advance(Timestamp(9_000)));
    assert_eq!(fixture.ledger.timeline().watermark(), Moment { date: Date(5), timestamp: Timestamp(9_001) });
}

#[test]
fn a_vote_holds_the_watermark_back_until_all_rows_get_its_moment() {
    let (mut g1, mut g2) = pair();
    g1.time = 20;
    g2.time = 50;
    let cross_txn = CrossGroupTxn::new(transaction_of(1, &[pay(1, 11, 1)]), 1);
    g1.run_one(cross_txn.begin());
    let at = voted_at(&g2.run_one(cross_txn.prepare()));
    g2.time = 90;
    assert_eq!(g2.transfer(move_money(2, 12, 13, 1)), Some(COMMITTED));
    assert_eq!((voted_at(&g2.run_one(cross_txn.prepare())), g2.ledger.timeline().watermark()), (at, at));
    let is_complete = |fixture: &LedgerFixture, account, until| {
        let question = CompletenessRequest { account: AccountId(account), until: Date(until) };
        fixture.ledger.timeline().is_complete(question, &Grant::UNRESTRICTED)
    };
    let answers = [(11, 60), (12, 60), (12, 91), (1, 60)].map(|(account, until)| is_complete(&g2, account, until));
    assert_eq!(answers, [Ok(false), Ok(true), Ok(false), Err(RefusalReason::Moved)]);
    let txn = cross_txn.txn;
    let attempt = attempt(1);
    let verdict = Verdict::Commit;
    g1.run_one(Command::Decide(Decide { txn, attempt, verdict, at, replies: vec![Reply::Done(Nothing {})] }));
    g2.run_one(Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
    for fixture in [&g1, &g2] {
        let rows = moments(fixture, txn);
        assert!(!rows.is_empty() && rows.iter().all(|row| *row == at), "{rows:?}");
        assert!(fixture.ledger.timeline().watermark().timestamp > at.timestamp);
    }
    assert_eq!(is_complete(&g2, 11, 60), Ok(true));
}

#[test]
fn the_target_of_a_move_continues_above_the_sources_watermark_and_rows_keep_their_moments() {
    for is_shard in [true, false] {
        let (mut g1, mut g2) = pair();
        let transfer = move_money(1, 1, 2, 1);
        g1.time = 5_000;
        assert_eq!(g1.transfer(transfer), Some(COMMITTED));
        g1.run_one(Command::Advance(Timestamp(9_000_000)));
        let at = moments(&g1, TxnId::from(&transfer))[0];
        let mark = g1.ledger.timeline().watermark();
        if is_shard {
            move_shard(S0, &mut g1, &mut g2);
        } else {
            move_accounts(&[1], ShardId(1), &mut g1, &mut g2);
        }
        assert!(g2.ledger.timeline().watermark().timestamp > mark.timestamp);
        assert_eq!(moments(&g2, TxnId::from(&transfer)).first(), Some(&at));
    }
}

#[test]
fn the_oldest_changes_of_keys_are_dropped_and_reported_also_after_a_snapshot_and_a_move() {
    let (mut g1, mut g2) = pair();
    g1.lead_with(2, Capacity { key_change_bytes: 500, ..Capacity::default() });
    let key = key_of(G1, 0);
    let shard = names::map().shard_of_key(&key);
    let stamps = [1, 2, 3].map(|id| {
        g1.committed(&transaction_of(id, &[put(&key, "x")]));
        g1.ledger.timeline().last()
    });
    let kept = |ledger: &Ledger| {
        let queue = ledger.timeline().key_queues(shard).and_then(|mut queues| queues.next());
        (queue.map(|queue| (queue.numbers(), queue.dropped().0)), queue.and_then(|queue| queue.changes(2).next()))
    };
    let before = kept(&g1.ledger);
    assert_eq!(before.0, Some((1..3, stamps[0])));
    let newest = before.1.as_ref().expect("it is kept");
    assert!(newest.at.timestamp == stamps[2] && matches!(newest.what, ChangeContent::Key((_, Some(_)))));
    assert_eq!(kept(&reloaded(&mut g1)), before);
    move_shard(shard, &mut g1, &mut g2);
    assert_eq!((kept(&g1.ledger), kept(&g2.ledger)), ((None, None), before));
}

/// Asks for the sums of everything that is applied.
fn question(fixture: &LedgerFixture) -> TrialBalanceRequest {
    let now = fixture.ledger.timeline().now();
    TrialBalanceRequest { ledger: 1, cut: now.last.next(), bookmark: now.bookmark }
}

fn sums(fixture: &mut LedgerFixture, question: &TrialBalanceRequest) -> CodeTotals {
    let from = fixture.ledger.since_bookmark(&question.bookmark, 100).unwrap();
    let mut summing = TrialBalanceScan::begin(&mut fixture.ledger, question, from);
    (0..1_000).find_map(|_| summing.step(&fixture.ledger, 1).unwrap()).expect("it ends").total()
}

#[test]
fn sums_leave_out_the_rows_beyond_the_cut_and_need_a_recent_bookmark() {
    let (mut g1, mut g2) = pair();
    g1.transfer(move_money(1, 1, 2, 3));
    let early = question(&g1);
    let before = sums(&mut g1, &early);
    g1.transfer(move_money(2, 3, 4, 5));
    g1.create(&[NewAccount::new(AccountId(101), 1)]);
    let late = question(&g1);
    assert_eq!(sums(&mut g1, &early), before);
    let CodeTotals { accounts, debits, credits, .. } = sums(&mut g1, &late);
    assert_eq!(
        (accounts, debits.low, credits.low),
        (before.accounts + 1, before.debits.low + 5, before.credits.low + 5)
    );
    assert_eq!(g1.ledger.since_bookmark(&early.bookmark, 1), Err(RefusalReason::Moved));
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(g1.ledger.since_bookmark(&late.bookmark, 100), Err(RefusalReason::Moved));
}
