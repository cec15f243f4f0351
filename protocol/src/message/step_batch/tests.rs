//! Tests packing two-phase commit steps and their replies into batches, and unpacking them.

use super::*;
use crate::ids::{AccountId, TransferId};
use crate::model::{Action, Grant, Key, Operation, OperationReply, Put, Transaction, UserRole, Value};
use crate::time::{Date, Span, Timestamp};
use crate::wire::codec::{Nothing, from_slice, to_vec};

const HOME: GroupId = GroupId(1);
const TARGET: GroupId = GroupId(2);

fn key(number: u64) -> (TxnId, Attempt) {
    (TxnId { id: TransferId(number.into()), first: AccountId(1) }, Attempt { home: HOME, number, ..Attempt::default() })
}

/// The prepare of a transaction that writes a value of this size.
fn prepare_of(number: u64, bytes: usize) -> Prepare {
    let (txn, attempt) = key(number);
    let put = Operation::Put(Put::new(Key::new("k").unwrap(), Value::new(vec![0; bytes]).unwrap()));
    let action = Action::from(Transaction::new(txn.id, Vec::new(), vec![put])).into();
    let is_ordered = number % 2 == 1;
    let participants = Default::default();
    Prepare { txn, attempt, is_ordered, participants, action, deadline: Span(number), by: Grant::UNRESTRICTED }
}

fn prepare(number: u64) -> Command {
    Command::Prepare(prepare_of(number, 1))
}

fn resolve_of(number: u64) -> Resolve {
    let (txn, attempt) = key(number);
    Resolve { txn, attempt, verdict: Verdict::Commit, at: Moment::with_lead(Date(number), 3), values: Vec::new() }
}

fn sent_by(user: u64, prepare: Prepare) -> Prepare {
    Prepare { by: Grant::new(format!("u{user}").parse().unwrap(), &[UserRole::Poster], None, None).unwrap(), ..prepare }
}

/// Batches the commands, checks that they survive encoding and decoding, and returns the number of steps in each
/// resulting command.
#[track_caller]
fn sizes(commands: &[Command], group: GroupId) -> Vec<usize> {
    let batches: Vec<Command> = from_slice(&to_vec(&batch_steps(commands.to_vec(), group))).unwrap();
    assert_eq!(batches.iter().flat_map(Command::steps).collect::<Vec<_>>(), commands);
    assert!(batches.iter().all(|batch| matches!(batch, Command::StepBatch(_)) == (batch.steps().count() > 1)));
    batches.iter().map(|batch| batch.steps().count()).collect()
}

fn batch_of(steps: u64) -> StepBatch {
    match batch_steps((0..steps).map(prepare), TARGET).pop() {
        Some(Command::StepBatch(batch)) => batch,
        other => panic!("{other:?}"),
    }
}

#[test]
fn steps_come_out_as_they_went_in_with_their_users() {
    let of_user = |number, user| Command::Prepare(sent_by(user, prepare_of(number, 1)));
    let commit = |number| Command::Resolve(resolve_of(number));
    let at_target = [commit(1), of_user(2, 1), prepare(3), commit(4), of_user(5, 2), of_user(6, 1)];
    assert_eq!(sizes(&at_target, TARGET), [6]);
    let at_home = at_target.map(|step| match step {
        Command::Prepare(Prepare { txn, attempt, is_ordered, participants, action, deadline, by }) => {
            Command::Begin(Begin { txn, attempt, is_ordered, participants, action, deadline, by })
        }
        Command::Resolve(Resolve { txn, attempt, verdict, at, .. }) => {
            Command::Decide(Decide { txn, attempt, verdict, at, replies: Vec::new() })
        }
        other => other,
    });
    assert_eq!(sizes(&at_home, HOME), [6]);
    assert_eq!(sizes(&at_home, TARGET), [1; 6], "a batch would turn them into the steps of a participant");
}

#[test]
fn a_command_that_cannot_be_batched_keeps_its_position() {
    let foreign = Attempt { home: GroupId(3), ..key(9).1 };
    let values = vec![OperationReply { operation: 0, reply: Reply::Value(None) }];
    let others = [
        Command::Advance(Timestamp(1)),
        Command::Prepare(Prepare { attempt: foreign, ..prepare_of(9, 1) }),
        Command::Resolve(Resolve { verdict: Verdict::Abort, ..resolve_of(9) }),
        Command::Resolve(Resolve { values, ..resolve_of(9) }),
    ];
    for other in others {
        assert_eq!(sizes(&[prepare(1), prepare(2), other, prepare(3), prepare(4)], TARGET), [2, 1, 2]);
    }
    let Resolve { txn, attempt, verdict, at, .. } = resolve_of(1);
    let decide = |reply| Command::Decide(Decide { txn, attempt, verdict, at, replies: vec![reply] });
    assert_eq!(decide(Reply::Done(Nothing {})).batched_between(HOME), Some((HOME, HOME)));
    assert_eq!(decide(Reply::Value(None)).batched_between(HOME), None);
}

#[test]
fn a_batch_ends_at_its_limits() {
    let many = |count: usize| (0..count as u64).map(prepare).collect::<Vec<_>>();
    assert_eq!(sizes(&many(STEPS_LIMIT), TARGET), [STEPS_LIMIT]);
    assert_eq!(sizes(&many(STEPS_LIMIT + 1), TARGET), [STEPS_LIMIT, 1]);
    // A batch has space for 64 different users.
    let users: Vec<_> = (0..66).map(|user| Command::Prepare(sent_by(user, prepare_of(user, 1)))).collect();
    assert_eq!(sizes(&users, TARGET), [64, 2]);
    let fits = (1..).take_while(|bytes| prepare_of(1, *bytes).action.encoded_len() <= BATCHED_BYTES).last().unwrap();
    let pair = |bytes| [prepare(2), Command::Prepare(prepare_of(1, bytes))];
    assert_eq!((sizes(&pair(fits), TARGET), sizes(&pair(fits + 1), TARGET)), (vec![2], vec![1, 1]));
}

#[test]
fn the_steps_of_a_malformed_batch_end_at_its_first_fault() {
    let good = batch_of(3);
    let count = |batch: StepBatch| batch.steps().count();
    let with = |body: Vec<u8>| StepBatch { body: body.into(), ..good.clone() };
    for length in 0..good.body.len() {
        let steps: Vec<_> = with(good.body[..length].to_vec()).steps().collect();
        assert!(steps.len() < 3 && steps.iter().zip(0..).all(|(step, number)| *step == prepare(number)));
    }
    let (txn, attempt) = key(1);
    let tagged = |tag: u8| {
        let mut builder = StepBatchBuilder::default();
        builder.encode(&[&tag, &txn, &attempt, &Moment::default()]);
        builder.body
    };
    assert_eq!(count(with(tagged(COMMIT))), 1);
    // A byte that MessagePack never uses, an unknown tag, and a prepare with the fields of a commit.
    for fault in [vec![0xc1], tagged(3), tagged(PREPARE)] {
        assert_eq!(count(with([&good.body[..], &fault[..], &good.body[..]].concat())), 3);
    }
    assert_eq!(count(with(good.body.repeat(STEPS_LIMIT))), STEPS_LIMIT);
    assert_eq!(count(StepBatch { home: GroupId(3), ..good.clone() }), 0, "a group only speaks for its own attempts");
}

fn vote(number: u64, vote: VoteKind, at: Moment) -> Vote {
    let (txn, attempt) = key(number);
    Vote { txn, attempt, group: TARGET, vote, at, values: Vec::new() }
}

#[test]
fn votes_that_travel_together_have_their_latest_date_and_greatest_timestamp() {
    let moments = [Moment::with_lead(Date(1), 0), Moment::with_lead(Date(3), 0), Moment::with_lead(Date(2), 9_000)];
    let mut reply = StepBatchReply::default();
    for (number, at) in (0..).zip(moments) {
        assert!(reply.push(&TxnMessage::Vote(vote(number, VoteKind::Yes, at))));
    }
    let at = Moment { date: Date(3), timestamp: moments[2].timestamp };
    let expected = [0, 1, 2].map(|number| vote(number, VoteKind::Yes, at));
    assert_eq!(reply.votes().collect::<Vec<_>>(), expected);
}

#[test]
fn refusals_and_votes_with_values_travel_alone_and_so_does_a_single_step() {
    let mut reply = StepBatchReply::default();
    let at = Moment::default();
    let values = vec![OperationReply { operation: 0, reply: Reply::Value(None) }];
    assert!(!reply.push(&TxnMessage::Vote(vote(1, VoteKind::Blocked, at))));
    assert!(!reply.push(&TxnMessage::Vote(Vote { values, ..vote(1, VoteKind::Yes, at) })));
    assert_eq!(reply.take(), None);
    let (txn, attempt) = key(1);
    let resolved = TxnMessage::Resolved(Resolved { txn, attempt, group: TARGET });
    for single in [TxnMessage::Vote(vote(1, VoteKind::Yes, at)), resolved] {
        assert!(reply.push(&single));
        assert_eq!(reply.take(), Some(single));
    }
}
