//! Tests the recovery of bundled payments, whose home and targets have no row in common.

use drachma_protocol::message::bundle::{BundleRefusal, BundleVote};

use super::*;
use crate::tests::bundles::{bundle, decision, end, raw};

/// A payment whose home, g1, has neither of its accounts.
fn away(amount: u128) -> [Action; 1] {
    [payment(1, &[pay(11, 12, amount)])]
}

/// One replica, which has accepted its last entry, but does not know whether that is chosen.
fn with_tail(fixture: &LedgerFixture) -> Vec<Disk> {
    disks(fixture, 1, (fixture.log.len() - 1, fixture.log.len()), None)
}

#[test]
fn the_record_completes_a_payment_that_a_healthy_target_still_holds() {
    let (mut g1, mut g2) = pair();
    vote_and_decide(&mut g1, &mut g2, id(1, 1), &[away(4)[0].clone(), move_money(1, 1, 13, 2).into()]);
    for home in [healthy(&g1), survivor(&g1, g1.log.len())] {
        let after = merge([home, healthy(&g2)]);
        assert_eq!((after.balances([11, 12, 1, 13]), after.kinds()), ([6, 14, 8, 12], vec![]));
    }
}

#[test]
fn votes_alone_decide_nothing() {
    let (g1, mut g2) = pair();
    g2.vote(id(1, 1), &away(4));
    g2.run_one(bundle(id(1, 2), &[move_money(1, 1, 13, 2)]));
    let after = merge([healthy(&g1), healthy(&g2)]);
    assert_eq!((after.kinds(), after.rows), (vec!["undecided"; 2], vec![]));
}

#[test]
fn an_unproven_commit_needs_an_earlier_yes_for_the_same_transfers() {
    let (mut g1, mut g2) = pair();
    let mut other_content = g2.clone();
    vote_and_decide(&mut g1, &mut g2, id(1, 1), &away(4));
    assert_eq!(merge([with_tail(&g1), healthy(&g2)]).balances([11, 12]), [6, 14]);

    // The decision was not chosen, and the next leader has told the target to release the payment.
    g2.run_one(end(id(1, 1), &[]));
    let mut later_vote = g2.clone();
    later_vote.time = 100;
    later_vote.vote(id(2, 1), &away(4));
    other_content.vote(id(2, 1), &away(5));
    for target in [g2, later_vote, other_content] {
        let after = merge([with_tail(&g1), healthy(&target)]);
        assert_eq!((after.kinds(), after.rows), (vec!["undecided"], vec![]));
    }
}

#[test]
fn a_proven_posting_refutes_every_other_outcome() {
    let (mut g1, mut g2) = pair();
    let vote = g2.vote(id(1, 1), &away(4));

    // A deposed leader has decided the name otherwise, at the same timestamp or at another one.
    let no = vec![(0, BundleRefusal::No(Reason::Frozen.into()))];
    let rivals = [(away(4), BundleVote { refused: no, ..vote.clone() }), (away(5), vote.clone())];
    let deposed = rivals.into_iter().flat_map(|(items, vote)| {
        [0, 100].map(|time| {
            let mut deposed = LedgerFixture { time, ..g1.clone() };
            deposed.decide_bundle(decision(id(1, 1), &items, Some(vote.clone())));
            deposed
        })
    });
    let deposed: Vec<_> = deposed.collect();
    g2.end_bundle(id(1, 1), &g1.decide_bundle(decision(id(1, 1), &away(4), Some(vote))));
    for home in &deposed {
        let after = merge([with_tail(home), healthy(&g2)]);
        assert_eq!((after.kinds().first(), &after.rows), (Some(&"incomplete"), &vec![]), "its record is lost");
    }
}

#[test]
fn a_raw_transfer_survives_in_its_credit() {
    let (mut g1, mut g2) = pair();
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), &raw(&[move_money(1, 1, 11, 4)]));
    g2.end_bundle(id(1, 1), &decided);
    assert_eq!(merge([survivor(&g1, 1), healthy(&g2)]).balances([1, 11]), [6, 14]);
}

/// Otherwise the result would have the money without its name, or the name without its money.
#[test]
fn either_half_of_a_payment_shows_that_the_other_group_is_an_old_copy() {
    let (old_g1, old_g2) = pair();
    let (mut g1, mut g2) = pair();
    let decided = vote_and_decide(&mut g1, &mut g2, id(1, 1), &away(4));
    g2.end_bundle(id(1, 1), &decided);
    for (home, target, old, balances) in [(&old_g1, &g2, G1, [10, 10]), (&g1, &old_g2, G2, [6, 14])] {
        let salvages = || [majority(home), majority(target)];
        let Err(MergeError::RolledBack(rollback)) = merge_with(salvages(), &[]) else { panic!("{old} passes") };
        assert_eq!(rollback.group, old);
        assert_eq!(merge_with(salvages(), &[rollback]).unwrap().balances([11, 12]), balances);
    }
}

/// No row of the home names an account of the other group.
#[test]
fn a_record_alone_shows_that_a_participant_is_an_old_copy() {
    let (_, old_g2) = pair();
    let (mut g1, mut g2) = pair();
    let unbundled = payment(1, &[Operation::Transfer(move_money(7, 11, 12, 4))]);
    finish(&mut g1, &mut g2, unbundled.transaction().expect("a payment").clone());
    let merged = merge_with([majority(&g1), majority(&old_g2)], &[]);
    assert!(matches!(merged, Err(MergeError::RolledBack(rollback)) if rollback.group == G2));
}
