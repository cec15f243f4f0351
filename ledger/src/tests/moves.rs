//! Tests transactions that race with a shard move.

use drachma_protocol::ids::ShardId;
use drachma_protocol::model::{Key, Operation};
use drachma_protocol::placement::Participant;

use super::keys::{CrossGroupTxn, pay, put, transaction_of};
use super::moving::{S0, move_shard, reloaded};
use super::*;

#[test]
fn a_moved_shard_has_its_accounts_and_its_money() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    g1.transfer(move_money(1, 1, 2, 4));
    let before = g1.ledger.view().totals();
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(g1.transfer(move_money(2, 1, 2, 1)), Some(TransferResult::Moved));
    assert_eq!(g2.transfer(move_money(2, 1, 11, 1)), Some(COMMITTED));
    assert_eq!((g2.balance(1), g2.balance(2), g2.balance(11)), (5, 14, 11));
    let shards = |fixture: &LedgerFixture| fixture.ledger.view().shards_page().shards;
    assert_eq!((shards(&g1).len(), shards(&g2)[0].shard, shards(&g2)[0].generation), (1, S0, ShardGeneration(2)));
    assert_eq!(reloaded(&mut g2).view().totals(), g2.ledger.view().totals());
    move_shard(S0, &mut g2, &mut g1);
    assert_eq!((g1.balance(1), g1.ledger.view().totals().accounts), (5, before.accounts));
    // The net outflow, computed in two ways. It wraps, so `u128::MAX` is -1.
    let flow = |fixture: &LedgerFixture| {
        let ledger = fixture.ledger.view().totals().ledgers[0];
        (ledger.sent.wrapping_sub(ledger.received), ledger.debits.wrapping_sub(ledger.credits))
    };
    assert_eq!((flow(&g1), flow(&g2)), ((1, 1), (u128::MAX, u128::MAX)), "what was moved over the border counts");
}

#[test]
fn a_decision_is_acknowledged_to_the_home_that_the_attempt_names() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    g1.begin(transfer, 1);
    g2.prepare(transfer, 1);
    g1.decide(transfer, 1, Verdict::Commit);
    move_shard(S0, &mut g1, &mut g2);
    // By now g2 owns the debit account, to which the id belongs.
    let outputs = g2.resolve(transfer, 1, Verdict::Commit);
    assert!(
        outputs.contains(&ApplyOutput::Txn(TxnOutput::Resolved { txn: TxnId::from(&transfer), attempt: attempt(1) }))
    );
    assert_eq!((g2.balance(1), g2.balance(11)), (6, 14));
}

#[test]
fn a_rejection_has_its_content_in_a_group_that_missed_its_prepare() {
    let rejected = move_money(1, 1, 11, 40);
    let other = move_money(1, 1, 11, 4);
    for holds_other in [false, true] {
        let mut g1 = LedgerFixture::new(G1);
        let mut g2 = LedgerFixture::new(G2);
        if holds_other {
            g2.prepare(other, 1);
        }
        let verdict = Verdict::Reject(Reason::ExceedsCredits.into());
        g1.begin(rejected, 2);
        g1.decide(rejected, 2, verdict);
        assert!(is_resolved(&g2.resolve(rejected, 2, verdict)));
        move_shard(S0, &mut g1, &mut g2);
        assert_eq!(g2.transfer(rejected), Some(super::rejected(Reason::ExceedsCredits)));
        assert_eq!(g2.transfer(other), Some(super::rejected(Reason::IdConflict)));
    }
}

#[test]
fn an_attempt_after_a_move_is_newer_whatever_its_ballot() {
    let mut g2 = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    assert_eq!(g2.prepare(transfer, 9), [VoteKind::Yes]);
    // The first attempt was aborted, which g2 does not know. The shard moves to g3, whose leader begins the next one
    // under a lower ballot.
    let next = Attempt { generation: ShardGeneration(2), home: GroupId(3), ballot: Ballot::default(), number: 1 };
    let as_next_attempt = |command: Command| match command {
        Command::Prepare(prepare) => Command::Prepare(Prepare { attempt: next, ..prepare }),
        Command::Resolve(resolve) => Command::Resolve(Resolve { attempt: next, ..resolve }),
        other => panic!("{other:?}"),
    };
    assert_eq!(
        votes(&g2.run_one(as_next_attempt(prepare(transfer, 1)))),
        [VoteKind::InProgress],
        "it is told to come again"
    );
    assert!(is_resolved(&g2.run_one(as_next_attempt(resolve(transfer, 1, Verdict::Reject(Reason::Cancelled.into()))))));
    assert_eq!(g2.ledger.view().totals().in_doubt, 0, "no older attempt can commit any more");
}

#[test]
fn a_begin_from_an_earlier_generation_of_its_shard_is_void() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    move_shard(S0, &mut g1, &mut g2);
    let outputs = g1.run_one(begin(move_money(1, 1, 11, 4), 1));
    assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]), "its coordinator does not know it yet");
    move_shard(S0, &mut g2, &mut g1);
    let outputs = g1.run_one(begin(move_money(2, 1, 11, 4), 1));
    assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]), "{outputs:?}");
}

fn participant(group: GroupId, shards: &[u16]) -> Participant {
    Participant { group, shards: shards.iter().copied().map(ShardId).collect() }
}

/// A transfer from g1 to g2, with a key in another shard of g2.
fn over_three_shards() -> CrossGroupTxn {
    let map = genesis(G1, LedgerLimits::default()).map;
    let keys = (0..).map(|n| Key::new(format!("k{n}")).expect("a key"));
    let key = keys.into_iter().find(|key| map.shard_of_key(key) == ShardId(2)).expect("there is one");
    let participants = vec![participant(G1, &[0]), participant(G2, &[1, 2])].into();
    CrossGroupTxn { participants, ..CrossGroupTxn::new(transaction_of(7, &[pay(1, 11, 4), put(&key, "new")]), 1) }
}

#[test]
fn a_group_that_lacks_a_shard_of_its_list_votes_moved() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(GroupId(3));
    let cross_txn = over_three_shards();
    move_shard(ShardId(2), &mut g1, &mut g2);
    assert_eq!(votes(&g2.clone().run_one(cross_txn.prepare())), [VoteKind::Yes]);
    move_shard(ShardId(2), &mut g2, &mut g3);
    assert_eq!(votes(&g2.run_one(cross_txn.prepare())), [VoteKind::Moved], "nobody would lock the key");
    assert_eq!(votes(&g3.run_one(cross_txn.prepare())), [VoteKind::Moved], "nothing is listed for it");
}

#[test]
fn a_begin_whose_lists_leave_a_shard_out_is_void() {
    let mut g1 = LedgerFixture::new(G1);
    let cross_txn = over_three_shards();
    let lists = [
        vec![participant(G1, &[0]), participant(G2, &[1])],
        vec![participant(G1, &[0, 1]), participant(G2, &[1, 2])],
        vec![participant(G1, &[0]), participant(G2, &[1]), participant(G2, &[2])],
    ];
    for participants in lists {
        let Command::Begin(begin) = cross_txn.begin() else { panic!("a begin") };
        let outputs = g1.run_one(Command::Begin(Begin { participants: participants.into(), ..begin }));
        assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]), "{outputs:?}");
    }
    assert_eq!(votes(&g1.run_one(cross_txn.begin())), [VoteKind::Yes]);
}

#[test]
fn a_participant_applies_only_the_shards_listed_for_it() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let cross_txn = over_three_shards();
    move_shard(ShardId(2), &mut g1, &mut g2);
    let replies = cross_txn.prepare_both(&mut g1, &mut g2);
    assert_eq!(decided(&g1.run_one(cross_txn.decide(Verdict::Commit, replies))), Some(Verdict::Commit));
    move_shard(S0, &mut g1, &mut g2);
    assert!(is_resolved(&g2.run_one(cross_txn.resolve(Verdict::Commit, Vec::new()))));
    assert_eq!((g2.balance(1), g2.balance(11)), (6, 14), "g1 has posted the debit");
}

#[test]
fn an_outcome_that_arrives_with_a_shard_leaves_the_prepared_attempt_in_doubt() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    g1.begin(transfer, 1);
    g2.prepare(transfer, 1);
    g1.decide(transfer, 1, Verdict::Commit);
    move_shard(S0, &mut g1, &mut g2);
    for ledger in [&g2.ledger, &reloaded(&mut g2.clone())] {
        assert_eq!(ledger.view().outcome(TxnId::from(&transfer)), Some(Outcome::Committed));
    }
    assert_eq!(g2.prepare(transfer, 1), [VoteKind::Yes], "a late copy");
    assert_eq!(g2.balance(11), 10);
    assert!(is_resolved(&g2.resolve(transfer, 1, Verdict::Commit)));
    assert_eq!(g2.balance(11), 14);
}

#[test]
fn an_id_is_known_where_its_first_account_is() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let new = NewAccount { id: AccountId(101), ledger: 1, code: 1, ..NewAccount::default() };
    g1.create(&[new]);
    // Its first effect is at an account of another shard.
    let transaction = transaction_of(7, &[Operation::Read(AccountId(1)), pay(101, 2, 4)]);
    let single = move_money(8, 1, 101, 3);
    assert_eq!(g1.transact(&transaction).map(|done| done.result), Some(COMMITTED));
    assert_eq!(g1.transfer(single), Some(COMMITTED));
    assert_eq!(g1.transfer(move_money(9, 1, 101, 30)), Some(rejected(Reason::ExceedsCredits)));
    move_shard(S0, &mut g1, &mut g2);
    for (id, outcome) in
        [(7, Outcome::Committed), (8, Outcome::Committed), (9, Outcome::Rejected(Reason::ExceedsCredits))]
    {
        let txn = TxnId { id: TransferId(id), first: AccountId(1) };
        assert_eq!(g2.ledger.view().outcome(txn), Some(outcome), "{id}");
    }
    assert_eq!(g2.transfer(single), Some(COMMITTED), "replayed");
    assert_eq!(g2.balance(1), 7);
    assert_eq!(g2.transfer(Transfer { amount: 5, ..single }), Some(rejected(Reason::IdConflict)));
}

#[test]
fn a_participant_remembers_its_commit_after_the_ids_shard_has_left() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let mut g3 = LedgerFixture::new(GroupId(3));
    let transfer = move_money(1, 1, 11, 4);
    g1.begin(transfer, 1);
    g2.prepare(transfer, 1);
    g1.decide(transfer, 1, Verdict::Commit);
    move_shard(S0, &mut g1, &mut g2);
    g2.resolve(transfer, 1, Verdict::Commit);
    move_shard(S0, &mut g2, &mut g3);
    assert_eq!(g2.prepare(transfer, 1), [VoteKind::AlreadyCommitted]);
    assert!(is_resolved(&g2.resolve(transfer, 1, Verdict::Commit)));
    assert_eq!(g2.balance(11), 14);
    assert_eq!(g3.ledger.view().outcome(TxnId::from(&transfer)), Some(Outcome::Committed));
}

#[test]
fn a_bundle_ends_at_its_target_after_the_outcomes_have_come_there() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let id = bundles::id(1, 1);
    let all = [move_money(1, 1, 11, 4)];
    let decided = bundles::vote_and_decide(&mut g1, &mut g2, id, &bundles::raw(&all));
    move_shard(S0, &mut g1, &mut g2);
    g2.end_bundle(id, &decided);
    assert_eq!((g2.transfer(all[0]), g2.balance(1), g2.balance(11)), (Some(COMMITTED), 6, 14));
    move_shard(S0, &mut g2, &mut g1);
    let known = reloaded(&mut g2).view().outcome(TxnId::from(&all[0]));
    assert_eq!(known, Some(Outcome::Committed), "g2 has a record of its own");
}

#[test]
fn a_bundle_records_nothing_under_an_id_that_has_left() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    move_shard(S0, &mut g1, &mut g2);
    let decided =
        g1.decide_bundle(bundles::decision(bundles::id(1, 1), &bundles::raw(&[move_money(1, 1, 11, 0)]), None));
    assert_eq!(bundles::results(&decided), [Some(TransferResult::Moved)], "not `zero_amount`, which would be final");
}
