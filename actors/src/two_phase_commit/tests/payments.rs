//! Tests bundles of plain payments in a [`Cluster`].

use drachma_protocol::message::bundle::{BUNDLE_BYTES, BUNDLES_PER_TARGET, BundleRefusal, ITEM_BYTES};
use drachma_protocol::message::client::{Response, TransactionItem};
use drachma_protocol::model::{Outcome, Transfer, TransferResult, TxnName, UserRole};

use super::cluster::{Cluster, INSUFFICIENT_FUNDS, Leg, response_with, transaction};
use super::*;

const COMMITTED: TransferResult = TransferResult::Done(Outcome::Committed);

/// A payment whose name is in g1.
fn payment(number: u32, legs: &[Leg]) -> Transaction {
    transaction(1, legs).named(format!("payment-{number}@~1").parse::<TxnName>().expect("a name"))
}

/// Takes the items of the responses so far, including late ones.
fn take_items(cluster: &mut Cluster) -> Vec<TransactionItem> {
    let items = |response| match response {
        Response::Transactions(done) => done.items,
        Response::Late(item) => vec![item],
        other => panic!("{other:?}"),
    };
    let mut all: Vec<_> = cluster.responses.drain(..).flat_map(items).collect();
    all.retain(|item| item.done.result != TransferResult::Waiting);
    all
}

fn take_results(cluster: &mut Cluster) -> Vec<TransferResult> {
    take_items(cluster).iter().map(|item| item.done.result).collect()
}

/// Takes the only response so far, and returns its results, including `Waiting`.
fn take_first_results(cluster: &mut Cluster) -> Vec<TransferResult> {
    let responses = std::mem::take(&mut cluster.responses);
    let [Response::Transactions(done)] = &responses[..] else { panic!("{responses:?}") };
    done.items.iter().map(|item| item.done.result).collect()
}

fn kinds(cluster: &Cluster, group: u16) -> Vec<&'static str> {
    cluster.logged.iter().filter(|(of, _)| of.0 == group).map(|(_, command)| command.kind()).collect()
}

#[test]
fn a_bundle_costs_its_home_one_command_and_each_target_two() {
    let mut cluster = Cluster::new();
    let split = [(2, 102, 1), (102, 202, 2), (103, 3, 1)];
    cluster.submit(1, vec![payment(1, &[(1, 101, 1)]), payment(2, &split), payment(3, &[(104, 204, 11)])]);
    cluster.run(20);
    assert_eq!(take_results(&mut cluster), [COMMITTED, COMMITTED, INSUFFICIENT_FUNDS]);
    assert_eq!(kinds(&cluster, 1), ["BundleDecide"]);
    assert_eq!([2, 3].map(|group| kinds(&cluster, group)), [["Bundle", "BundleEnd"]; 2]);
    assert_eq!(cluster.in_doubt(), [0; 3]);
    cluster.run(200);
    assert_eq!(kinds(&cluster, 1), ["BundleDecide", "Forget"]);
}

/// The target refuses the retry, because the original has taken the money.
#[test]
fn a_retry_gets_the_first_decision() {
    let mut cluster = Cluster::new();
    let [first, retry] = [(); 2].map(|()| {
        cluster.submit(1, vec![payment(1, &[(101, 1, 10)])]);
        cluster.run(20);
        take_items(&mut cluster).remove(0).done
    });
    assert_eq!([first.result, retry.result], [COMMITTED; 2]);
    assert_eq!([first.replayed, retry.replayed], [false, true]);
    assert!(first.decision.is_some() && first.decision == retry.decision);
}

#[test]
fn a_payer_that_sends_more_than_it_has_causes_no_attempts() {
    let mut cluster = Cluster::new();
    cluster.submit(1, (0..20).map(|number| payment(number, &[(101, 1, 1)])).collect());
    cluster.run(30);
    assert_eq!(take_results(&mut cluster), [[COMMITTED; 10], [INSUFFICIENT_FUNDS; 10]].concat());
    assert_eq!(kinds(&cluster, 1), ["BundleDecide"; 2]);
}

#[test]
fn a_lost_group_holds_up_only_its_own_payments() {
    let mut cluster = Cluster::new();
    cluster.unreachable = Some(GroupId(3));
    cluster.submit(1, vec![payment(1, &[(1, 101, 1)]), payment(2, &[(102, 202, 10)])]);
    cluster.run(100);
    assert_eq!(take_results(&mut cluster), [COMMITTED]);

    // Further payments for g3 fill no bundle of the others.
    for number in 10..20 {
        cluster.submit(1, vec![payment(number, &[(2, 203, 1)])]);
        cluster.submit(1, vec![payment(100 + number, &[(3, 103, 1)])]);
        cluster.run(10);
        assert_eq!(take_results(&mut cluster), [COMMITTED]);
    }
    cluster.run(2500);
    let late = take_results(&mut cluster);
    assert_eq!(late.len(), 11);
    assert!(late.iter().all(|result| !result.is_outcome()), "{late:?}");
    assert_eq!(cluster.in_doubt(), [0; 3], "the deadline frees the money at g2");
}

#[test]
fn a_retry_gets_its_outcome_although_a_target_is_stuck() {
    let mut cluster = Cluster::new();
    let paid = || vec![payment(1, &[(101, 201, 1)])];
    cluster.submit(1, paid());
    cluster.run(20);
    assert_eq!(take_results(&mut cluster), [COMMITTED]);

    // The first retry finds out that the target is stuck, and the second one does not ask it.
    cluster.stuck = Some(GroupId(3));
    for millis in [400, 10] {
        cluster.submit(1, paid());
        cluster.run(millis);
        assert_eq!(take_results(&mut cluster), [COMMITTED]);
    }

    // A new payment waits for the target, and is not decided again and again.
    cluster.logged.clear();
    cluster.submit(1, vec![payment(2, &[(102, 202, 1)])]);
    cluster.run(1000);
    assert_eq!(take_results(&mut cluster), []);
    assert_eq!(kinds(&cluster, 1).iter().filter(|kind| **kind == "BundleDecide").count(), 1);
}

/// Clients combine payments for all groups, and send only a few commands at a time.
#[test]
fn no_response_waits_for_a_group_that_is_late_or_lost() {
    let mut cluster = Cluster::new();
    cluster.unreachable = Some(GroupId(3));
    cluster.submit(1, vec![payment(1, &[(1, 201, 1)])]);
    cluster.run(310);
    assert_eq!(std::mem::take(&mut cluster.responses), [response_with(&[(0, TransferResult::Waiting)])]);

    for number in 10..20 {
        cluster.submit(1, vec![payment(number, &[(2, 202, 1)]), payment(100 + number, &[(3, 103, 1)])]);
        cluster.run(10);
        assert_eq!(take_first_results(&mut cluster), [TransferResult::Waiting, COMMITTED]);
    }
}

#[test]
fn no_response_waits_for_a_group_that_has_just_missed_a_vote() {
    let mut cluster = Cluster::new();
    cluster.unreachable = Some(GroupId(3));
    cluster.submit(1, vec![payment(1, &[(1, 201, 1)]), payment(2, &[(1, 101, 1)])]);
    cluster.run(100);
    assert_eq!(take_first_results(&mut cluster), [TransferResult::Waiting, COMMITTED]);

    cluster.submit(1, vec![payment(3, &[(2, 202, 1)]), payment(4, &[(3, 103, 1)])]);
    cluster.run(10);
    assert_eq!(take_first_results(&mut cluster), [TransferResult::Waiting, COMMITTED]);
}

#[test]
fn only_clients_that_do_not_wait_are_limited_in_the_lane_of_a_stuck_group() {
    let with_stuck_group = || {
        let mut cluster = Cluster::new();
        cluster.stuck = Some(GroupId(3));
        cluster.submit(1, vec![payment(0, &[(1, 201, 1)])]);
        cluster.run(400);
        cluster.responses.clear();
        cluster
    };
    let mut cluster = with_stuck_group();
    cluster.submit(1, (1..=150).map(|number| payment(number, &[(1, 201, 1)])).collect());
    cluster.run(20);
    assert_eq!(take_results(&mut cluster), [TransferResult::Retry; 50], "the lane takes 100");

    let mut cluster = with_stuck_group();
    let pattern =
        Transfer { debit: AccountId(1), credit: AccountId(201), amount: 1, ledger: 1, code: 1, ..Transfer::default() };
    let batch = (1..=150).map(|id| Transfer { id: TransferId(id), ..pattern }).collect();
    cluster.send(Grant::UNRESTRICTED, 1, CommandKind::TransfersAcross, batch);
    cluster.run(2500);
    let Some(Response::Transfers(done)) = cluster.responses.last() else { panic!("{:?}", cluster.responses) };
    assert_eq!(done.items.len(), 150);
    assert!(done.items.iter().all(|item| item.result != TransferResult::Retry), "{done:?}");
}

/// A payment of one leg with a note of this many bytes.
fn payment_with_note(number: u32, bytes: usize) -> Transaction {
    let mut payment = payment(number, &[(1, 101, 1)]);
    payment.naming.as_mut().expect("a name").note = vec![0; bytes].into();
    payment
}

#[test]
fn bundles_are_bounded_and_users_take_turns_in_them() {
    let mut cluster = Cluster::new();
    let poster = |name: &str| Grant::new(name.parse().unwrap(), &[UserRole::Poster], None, None).unwrap();
    cluster.submit_as(poster("greedy"), 1, (0..300).map(|number| payment_with_note(number, 1500)).collect());
    cluster.submit_as(poster("modest"), 1, vec![payment(300, &[(2, 102, 1)])]);
    cluster.run(4);

    let decisions = cluster.logged.iter().filter_map(|(_, command)| match command {
        Command::BundleDecide(decide) => Some(decide),
        _ => None,
    });
    let decisions: Vec<_> = decisions.collect();
    assert_eq!(decisions.len(), 2);
    assert!(decisions.iter().all(|decide| decide.body.len() <= BUNDLE_BYTES));
    assert_eq!(decisions[0].by.of(1), &poster("modest"), "the later user is second in the first bundle");
}

#[test]
fn a_long_payment_is_no_item() {
    let mut cluster = Cluster::new();
    cluster.submit(1, vec![payment_with_note(1, ITEM_BYTES)]);
    cluster.run(20);
    assert_eq!(take_results(&mut cluster), [COMMITTED]);
    assert!(!kinds(&cluster, 2).contains(&"Bundle"));
}

fn serving_participant() -> Participant {
    let mut role = Participant::new(config(PARTICIPANT));
    step(&mut role, PARTICIPANT, Time(0), [input(PARTICIPANT, "serve ballot=8")]);
    role
}

/// The effects of a message in the notation of the scripts, and of a turn.
fn receive(role: &mut Participant, message: &str) -> Vec<Effect> {
    step(role, PARTICIPANT, Time(0), [input(PARTICIPANT, message), Input::Turn])
}

#[test]
fn a_full_target_refuses_a_bundle_at_once() {
    let mut role = serving_participant();
    for number in 0..BUNDLES_PER_TARGET {
        receive(&mut role, &format!("bundle n1 5#{number} 1:1->101:5"));
    }
    let effects = receive(&mut role, "bundle n1 5#999 1:1->101:5");
    let [Effect::Send { message: Message::Txn(TxnMessage::BundleVote(vote)), .. }] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!(vote.refused, [(0, BundleRefusal::Full)]);
}

/// A new leader repeats all ends that its log has not forgotten.
#[test]
fn repeated_ends_leave_room_for_new_bundles() {
    let mut role = serving_participant();
    for number in 0..BUNDLES_PER_TARGET {
        receive(&mut role, &format!("bundle_end n2 5#{number}"));
    }
    let effects = receive(&mut role, "bundle n2 6#1 1:1->101:5");
    assert!(matches!(proposed(&effects).last(), Some(Command::Bundle(_))), "{effects:?}");
}
