//! The models within small bounds.

use drachma_sim::model::{self, Conclusion, ModelName, Options, PropertyKind, SearchReport};

fn check(model: ModelName, options: &Options) -> SearchReport {
    model::check(model, options, &|_| {})
}

fn assert_good(report: &SearchReport) {
    for verdict in &report.verdicts {
        assert!(!verdict.is_broken(), "{} is broken: {:#?}", verdict.name, verdict.path);
        assert!(!verdict.is_missing(), "{} was not seen in {:?}", verdict.name, report.progress);
    }
    assert_eq!(report.conclusion(), Conclusion::Complete, "{:?}", report.progress);
}

#[test]
fn two_leaders_agree_in_every_order_of_messages() {
    let options = Options { crashes: 0, invariants: vec!["log-matching".to_owned()], ..Options::of(ModelName::Paxos) };
    assert_good(&check(ModelName::Paxos, &Options { doubts: 0, ..options }));
}

#[test]
fn a_handover_keeps_the_logs_in_agreement_in_any_order_of_messages() {
    let bounds = Options { elections: 0, moves: 1, crashes: 0, doubts: 0, ..Options::of(ModelName::Paxos) };
    assert_good(&check(ModelName::Paxos, &Options { invariants: vec!["log-matching".to_owned()], ..bounds }));
}

#[test]
fn a_log_that_has_lost_its_end_does_no_harm() {
    let bounds = Options { elections: 0, crashes: 1, doubts: 1, ..Options::of(ModelName::Paxos) };
    assert_good(&check(ModelName::Paxos, &bounds));
}

#[test]
fn both_groups_end_a_transfer_alike_whoever_leads() {
    let bounds = Options { elections: 1, crashes: 0, timers: 0, commands: 1, ..Options::of(ModelName::Commit) };
    let invariants = vec!["votes-are-applied".to_owned()];
    assert_good(&check(ModelName::Commit, &Options { invariants, ..bounds }));
}

#[test]
fn both_groups_end_a_bundle_alike_whoever_leads() {
    let bounds = Options { bundles: true, elections: 1, crashes: 1, timers: 0, ..Options::of(ModelName::Commit) };
    assert_good(&check(ModelName::Commit, &bounds));
    let two = Options { elections: 0, crashes: 0, commands: 2, ..bounds };
    assert_good(&check(ModelName::Commit, &two));
}

#[test]
fn of_two_transfers_that_do_not_fit_together_one_is_rejected() {
    let bounds = Options { elections: 0, crashes: 0, timers: 0, commands: 2, ..Options::of(ModelName::Commit) };
    let report = check(ModelName::Commit, &bounds);
    assert_good(&report);
    let rejected = report.verdicts.iter().find(|verdict| verdict.name == "a client is told `rejected`");
    assert!(rejected.is_some_and(|verdict| verdict.path.is_some()));
}

#[test]
fn bundled_transactions_end_alike_despite_a_cancel_and_a_lost_group() {
    assert_good(&check(ModelName::Bundles, &Options { commands: 2, ..Options::of(ModelName::Bundles) }));
}

#[test]
fn a_transaction_that_is_refused_or_waits_leaves_the_rest_of_its_bundle_alone() {
    let bounds = Options { cancels: 0, lost: false, ..Options::of(ModelName::Bundles) };
    let invariants = ModelName::Bundles.invariants().iter().map(|name| (*name).to_owned()).collect();
    assert_good(&check(ModelName::Bundles, &Options { invariants, ..bounds.clone() }));
    assert_good(&check(ModelName::Bundles, &Options { commands: 2, locked_account: true, ..bounds }));
}

#[test]
fn plain_payments_end_alike_in_bundles_and_beside_them() {
    let bounds = Options { bundles: true, end_at_once: true, ..Options::of(ModelName::Bundles) };
    assert_good(&check(ModelName::Bundles, &Options { commands: 2, ..bounds.clone() }));
    assert_good(&check(ModelName::Bundles, &Options { commands: 2, locked_account: true, ..bounds }));
}

#[test]
fn a_shard_moves_and_comes_back_with_all_that_happened_to_it() {
    let bounds = Options { elections: 0, crashes: 0, ..Options::of(ModelName::Move) };
    assert_good(&check(ModelName::Move, &Options { orders: 2, ..bounds.clone() }));
    assert_good(&check(ModelName::Move, &Options { across: true, ..bounds }));
}

#[test]
fn members_are_exchanged_and_a_leader_can_be_elected_at_every_step() {
    assert_good(&check(ModelName::Members, &Options::of(ModelName::Members)));
}

#[test]
fn no_leader_lacks_a_chosen_entry_however_many_logs_lose_their_ends() {
    let invariants = vec!["lost-tails".to_owned()];
    assert_good(&check(ModelName::Members, &Options { timers: 0, invariants, ..Options::of(ModelName::Members) }));
}

#[test]
fn properties_unreachable_within_the_bounds_leave_the_search_undecided() {
    let bounds = Options { elections: 0, crashes: 0, doubts: 0, commands: 0, ..Options::of(ModelName::Paxos) };
    let report = check(ModelName::Paxos, &bounds);
    assert!(report.exhausted);
    assert_eq!(report.conclusion(), Conclusion::Undecided, "nothing can happen within these bounds");
    let sometimes = report.verdicts.iter().filter(|verdict| verdict.claim == PropertyKind::Sometimes);
    assert!(sometimes.into_iter().all(|verdict| verdict.needs.is_some() && verdict.path.is_none()));
}

#[test]
fn examples_are_shortest_paths() {
    let bounds = Options { elections: 0, crashes: 0, doubts: 0, examples: true, ..Options::of(ModelName::Paxos) };
    let report = check(ModelName::Paxos, &bounds);
    let answered = report.verdicts.iter().find(|verdict| verdict.name == "a command is answered");
    let path = answered.and_then(|verdict| verdict.path.as_ref()).expect("a command is answered");
    // The request is sent, one follower accepts it, and the leader learns that.
    assert_eq!(path.len(), 3, "{path:#?}");
}
