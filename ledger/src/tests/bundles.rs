//! Tests bundles: voting, resolution, and visibility while they are in doubt.
//!
//! A bundle carries many transfers from their home group to one target group. Both groups vote on each transfer, and
//! the bundle's *end* carries the verdicts. Refusals and verdicts are paired with the transfer's index.

use drachma_protocol::ids::BundleId;
use drachma_protocol::message::command::{BUNDLES_PER_TARGET, Bundle, BundleEnd};
use drachma_protocol::message::step_batch::batch_steps;
use drachma_protocol::message::txn::{BundleRefusal, BundleRefusals};
use drachma_protocol::model::Reply;
use drachma_protocol::wire::codec::Nothing;

use super::keys::{CrossGroupTxn, pay, transaction_of};
use super::phases::create_hold;
use super::*;

/// The bundle `number` of the leader of `round` from g1 to g2.
pub(super) fn id(round: u64, number: u64) -> BundleId {
    BundleId { home: G1, target: G2, ballot: Ballot { round, replica: ReplicaId(1) }, number }
}

pub(super) fn bundle(id: BundleId, transfers: &[Transfer]) -> Command {
    Command::Bundle(Bundle {
        id,
        count: transfers.len() as u32,
        body: to_vec(transfers).into(),
        by: Default::default(),
    })
}

/// An end that commits everything but `refused`.
pub(super) fn end(id: BundleId, transfers: &[Transfer], refused: &[(u32, Verdict)]) -> BundleEnd {
    let count = transfers.len() as u32;
    let refused = refused.to_vec();
    let body = to_vec(transfers).into();
    BundleEnd { id, count, at: Some(Date(0).into()), refused, body }
}

/// The refusals in the votes on a bundle; `None` if there is no vote.
pub(super) fn refusals(outputs: &[ApplyOutput]) -> Option<BundleRefusals> {
    outputs.iter().find_map(|output| match output {
        ApplyOutput::Txn(TxnOutput::BundleVoted(vote)) => Some(vote.refused.clone()),
        _ => None,
    })
}

pub(super) fn is_ended(outputs: &[ApplyOutput]) -> bool {
    outputs.iter().any(|output| matches!(output, ApplyOutput::Txn(TxnOutput::BundleEnded(_))))
}

fn outcome(fixture: &LedgerFixture, transfer: &Transfer) -> Option<Outcome> {
    fixture.ledger.view().outcome(TxnId::from(transfer))
}

#[test]
fn both_groups_vote_on_each_transfer_and_end_what_remains_together() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let all = [
        move_money(1, 1, 11, 4),
        move_money(2, 1, 12, 7),
        move_money(3, 2, 99, 1),
        move_money(4, 99, 11, 1),
        move_money(5, 3, 11, 11),
        move_money(0, 3, 11, 1),
    ];
    let no_account = BundleRefusal::No(Reason::NoSuchAccount);
    let own = refusals(&g1.run_one(bundle(id(1, 1), &all))).unwrap();
    let poor = BundleRefusal::No(Reason::ExceedsCredits);
    let zero = BundleRefusal::No(Reason::ZeroId);
    assert_eq!(
        own,
        [(1, BundleRefusal::Later), (3, no_account), (4, poor), (5, zero)],
        "the second needs what the first holds"
    );
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 1), &all))).unwrap(), [(2, no_account), (5, zero)]);
    assert_eq!((g1.balance(1), g2.balance(11)), (10, 10), "nothing is posted yet");

    let no = Verdict::Reject(Reason::NoSuchAccount.into());
    let refused = [
        (1, Verdict::Abort),
        (2, no),
        (3, no),
        (4, Verdict::Reject(Reason::ExceedsCredits.into())),
        (5, Verdict::Abort),
    ];
    for fixture in [&mut g1, &mut g2] {
        assert!(is_ended(&fixture.run_one(Command::BundleEnd(end(id(1, 1), &all, &refused)))));
        let outcomes = all.map(|transfer| outcome(fixture, &transfer));
        let rejected = |reason| Some(Outcome::Rejected(reason));
        let poor = rejected(Reason::ExceedsCredits);
        let none = rejected(Reason::NoSuchAccount);
        assert_eq!(outcomes, [Some(Outcome::Committed), None, none, none, poor, None]);
        assert_eq!(fixture.ledger.view().totals().in_doubt, 0);
    }
    assert_eq!((g1.balance(1), g1.balance(3), g2.balance(11)), (6, 10, 14));
}

#[test]
fn an_end_that_contradicts_the_votes_has_no_effect() {
    let mut g2 = LedgerFixture::new(G2);
    let all = [move_money(1, 1, 99, 4), move_money(2, 1, 11, 4)];
    g2.run_one(bundle(id(1, 1), &all));
    assert_eq!(g2.run_one(Command::BundleEnd(end(id(1, 1), &all, &[]))), []);
    assert_eq!(g2.run_one(Command::BundleEnd(end(id(1, 1), &all, &[(1, Verdict::Abort)]))), []);
    assert!(is_ended(&g2.run_one(Command::BundleEnd(end(id(1, 1), &all, &[(0, Verdict::Abort)])))));
    assert_eq!(g2.balance(11), 14);
}

#[test]
fn a_bundle_of_an_older_leader_has_no_effect_at_home() {
    let mut g1 = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 11, 4);
    g1.lead(2);
    assert_eq!(g1.run_one(bundle(id(1, 1), &[transfer])), []);
    assert_eq!(refusals(&g1.run_one(bundle(id(2, 1), &[transfer]))), Some(vec![]));
    g1.lead(3);
    assert_eq!(refusals(&g1.run_one(bundle(id(2, 1), &[transfer]))), Some(vec![]), "a vote outlives its leader");
}

/// Only what the home knows to be posted is acknowledged.
#[test]
fn an_end_is_acknowledged_again_only_if_all_of_it_is_posted() {
    let mut g2 = LedgerFixture::new(G2);
    let all = [move_money(1, 1, 11, 4)];
    assert_eq!(g2.run_one(Command::BundleEnd(end(id(1, 1), &all, &[]))), [], "an end without its bundle");
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 1), &all))), Some(vec![]));
    for _ in 0..2 {
        assert!(is_ended(&g2.run_one(Command::BundleEnd(end(id(1, 1), &all, &[])))));
        assert_eq!(g2.balance(11), 14);
    }
    // A late copy finds the outcome. Its home does not know it any more, so it ends without effect.
    assert_eq!(
        refusals(&g2.run_one(bundle(id(1, 1), &all))),
        Some(vec![(0, BundleRefusal::Known(Outcome::Committed))])
    );
    assert!(is_ended(&g2.run_one(Command::BundleEnd(BundleEnd { id: id(1, 1), ..BundleEnd::default() }))));
    assert_eq!((g2.balance(11), g2.ledger.view().totals().in_doubt), (14, 0));
}

/// A deposed leader that missed the first votes would answer its clients from the later ones.
#[test]
fn after_its_end_a_bundle_gets_no_other_final_vote() {
    let mut g2 = LedgerFixture::new(G2);
    let all = [move_money(1, 1, 11, 4), move_money(2, 1, 99, 4), move_money(3, 1, 11, 4)];
    g2.run_one(bundle(id(1, 2), &all));
    assert!(is_ended(&g2.run_one(Command::BundleEnd(end(
        id(1, 2),
        &all,
        &[(0, Verdict::Abort), (1, Verdict::Abort)]
    )))));
    let late =
        vec![(0, BundleRefusal::Later), (1, BundleRefusal::Later), (2, BundleRefusal::Known(Outcome::Committed))];
    for number in [2, 1] {
        assert_eq!(refusals(&g2.run_one(bundle(id(1, number), &all))), Some(late.clone()));
        assert!(is_ended(&g2.run_one(Command::BundleEnd(BundleEnd { id: id(1, number), ..BundleEnd::default() }))));
    }
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 2), &all))), Some(late), "the end of an earlier one changes nothing");
    assert_eq!(refusals(&g2.run_one(bundle(id(2, 1), &all[..1]))), Some(vec![]), "a new leader counts from 1");
}

#[test]
fn an_id_is_in_progress_until_the_end_even_if_it_will_be_rejected() {
    let mut g1 = LedgerFixture::new(G1);
    let good = move_money(1, 1, 11, 4);
    let poor = move_money(2, 2, 11, 11);
    g1.run_one(bundle(id(1, 1), &[good, poor]));
    let busy = vec![(0, BundleRefusal::Busy), (1, BundleRefusal::Busy)];
    assert_eq!(refusals(&g1.run_one(bundle(id(1, 2), &[good, poor]))), Some(busy));
    for transfer in [good, poor] {
        let outputs = g1.run_one(begin(transfer, 1));
        assert!(matches!(outputs[..], [ApplyOutput::Txn(TxnOutput::Void { .. })]), "{outputs:?}");
    }
    let refused = [(1, Verdict::Reject(Reason::ExceedsCredits.into()))];
    g1.run_one(Command::BundleEnd(end(id(1, 1), &[good, poor], &refused)));
    let known = [Outcome::Committed, Outcome::Rejected(Reason::ExceedsCredits)].map(BundleRefusal::Known);
    assert_eq!(refusals(&g1.run_one(bundle(id(1, 3), &[good, poor]))), Some((0..).zip(known).collect()));
}

#[test]
fn reads_and_transfers_that_need_it_wait_for_the_end() {
    let mut g1 = LedgerFixture::new(G1);
    let transfer = move_money(1, 1, 11, 4);
    g1.run_one(bundle(id(1, 1), &[transfer]));
    assert_eq!(g1.run_one(read(1)), []);
    assert_eq!(g1.transfer(move_money(2, 1, 2, 8)), None);
    let outputs = g1.run_one(Command::BundleEnd(end(id(1, 1), &[transfer], &[])));
    assert_eq!(reads(&outputs), [Some(6)]);
    assert_eq!(late(&outputs)[0].2, rejected(Reason::ExceedsCredits));
}

/// The home has aborted an attempt, but the target has not learned that yet when the same id commits in a bundle.
#[test]
fn a_commit_in_a_bundle_releases_a_stale_attempt_of_the_same_id() {
    let mut g2 = LedgerFixture::new(G2);
    let transfer = move_money(1, 1, 11, 4);
    g2.run_one(bundle(id(1, 1), &[transfer]));
    assert_eq!(g2.prepare(transfer, 1), [VoteKind::Yes], "the home says that an id is in progress once");
    assert!(is_ended(&g2.run_one(Command::BundleEnd(end(id(1, 1), &[transfer], &[])))));
    assert_eq!((g2.balance(11), g2.ledger.view().totals().in_doubt), (14, 0));
    assert!(is_resolved(&g2.resolve(transfer, 1, Verdict::Abort)));
    assert_eq!(g2.balance(11), 14);
}

/// The prepared attempt may have committed at its home, and releasing it would lose the credit.
#[test]
fn a_conflict_in_a_bundle_leaves_the_attempt_with_the_other_content_held() {
    let mut g1 = LedgerFixture::new(G1);
    let mut g2 = LedgerFixture::new(G2);
    let first = move_money(1, 1, 11, 4);
    let other = [move_money(1, 1, 11, 5)];
    g1.begin(first, 1);
    g2.prepare(first, 1);
    g1.decide(first, 1, Verdict::Commit);
    assert_eq!(refusals(&g1.run_one(bundle(id(1, 1), &other))).unwrap(), [(0, BundleRefusal::No(Reason::IdConflict))]);
    g2.run_one(bundle(id(1, 1), &other));
    g2.run_one(Command::BundleEnd(end(id(1, 1), &other, &[(0, Verdict::Reject(Reason::IdConflict.into()))])));
    assert!(is_resolved(&g2.resolve(first, 1, Verdict::Commit)), "the decision comes late");
    assert_eq!((g1.balance(1), g2.balance(11)), (6, 14));
}

#[test]
fn a_target_holds_a_limited_number_of_bundles_and_of_transfers() {
    let mut g2 = LedgerFixture::with(G2, LedgerLimits { in_doubt_per_group: 2, ..LedgerLimits::default() });
    let all = [1, 2, 3].map(|id| move_money(id, 1, 11, 1));
    assert_eq!(refusals(&g2.run_one(bundle(id(1, 1), &all))), Some(vec![(2, BundleRefusal::Later)]));
    for number in 2..=BUNDLES_PER_TARGET as u64 {
        assert!(refusals(&g2.run_one(bundle(id(1, number), &[move_money(9, 1, 11, 1)]))).is_some());
    }
    let further = id(1, 99);
    assert_eq!(g2.run_one(bundle(further, &all)), [], "without a vote, because nothing would be kept of it");
    g2.run_one(Command::BundleEnd(end(id(1, 1), &all, &[(2, Verdict::Abort)])));
    assert!(refusals(&g2.run_one(bundle(further, &[move_money(10, 1, 11, 1)]))).is_some());
}

#[test]
fn a_malformed_bundle_of_another_group_has_no_effect() {
    let mut g2 = LedgerFixture::new(G2);
    let body: Bytes = to_vec(&vec![move_money(1, 1, 11, 4)]).into();
    let before = g2.ledger.view().totals();
    for (count, body) in [(2, body.clone()), (1, body.slice(..body.len() - 1)), (0, Bytes::new()), (1, Bytes::new())] {
        assert_eq!(g2.run_one(Command::Bundle(Bundle { id: id(1, 1), count, body, by: Default::default() })), []);
    }
    let tail: Bytes = [&body[..], b"\0"].concat().into();
    assert_eq!(g2.run_one(Command::Bundle(Bundle { id: id(1, 1), count: 1, body: tail, by: Default::default() })), []);
    let after = g2.ledger.view().totals();
    assert_eq!((after.in_doubt, after.posted, after.ids), (before.in_doubt, before.posted, before.ids));
}

#[test]
fn a_bundle_of_transactions_has_the_effects_of_its_steps() {
    let all = [
        CrossGroupTxn::new(transaction_of(1, &[pay(1, 11, 8), pay(12, 2, 8)]), 50),
        CrossGroupTxn::new(create_hold(2, 5, 15, 3, None), 51),
        CrossGroupTxn::new(transaction_of(3, &[pay(1, 13, 5), pay(12, 3, 5)]), 40),
        CrossGroupTxn::new(transaction_of(4, &[pay(4, 14, 11), pay(16, 6, 11)]), 52),
    ];
    for group in [G1, G2] {
        let prepares = all.iter().map(|cross_txn| if group == G1 { cross_txn.begin() } else { cross_txn.prepare() });
        // Only the first two commit. They have two operations and one.
        let commits = all.iter().zip([2, 1]).map(|(cross_txn, operations)| match group {
            G1 => cross_txn.decide(Verdict::Commit, vec![Reply::Done(Nothing {}); operations]),
            _ => cross_txn.resolve(Verdict::Commit, Vec::new()),
        });
        // A client's command keeps its index, by which its response finds it.
        let steps: Vec<_> = prepares.chain(commits).collect();
        let after = transfers(&[move_money(9, 7, 8, 1)]);
        let mut alone = LedgerFixture::new(group);
        let mut together = LedgerFixture::new(group);
        let expected = alone.run(steps.clone());
        let outputs = together.run([batch_steps(steps, group), vec![after]].concat());
        let Some((ApplyOutput::Client(client), of_steps)) = outputs.split_last() else { panic!("{outputs:?}") };
        assert_eq!((of_steps, client.command.index), (&expected[..], 1));
        let is_queued = |output: &ApplyOutput| {
            matches!(
                output,
                ApplyOutput::Txn(TxnOutput::Queued { txn, .. }) if *txn == all[2].txn
            )
        };
        assert!(outputs.iter().any(is_queued), "{outputs:?}");
        let (paid, held) = if group == G1 { (1, 5) } else { (12, 15) };
        assert_eq!((together.balance(paid), together.totals_of(held)), (2, alone.totals_of(held)));
        together.assert_replays(group, LedgerLimits::default(), &outputs, 1, 9);
    }
}
