//! Tests that no result depends on which thread has decoded an entry, or when.

use std::borrow::Cow;
use std::sync::Arc;

use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::message::command::Forget;
use drachma_protocol::message::operator::Totals;
use drachma_protocol::message::step_batch::{StepBatch, batch_steps};
use drachma_protocol::model::{Condition, Decision, HeldCondition, Operation, Record, Transaction};
use drachma_protocol::wire::codec::from_slice;

use super::keys::{CrossGroupTxn, all_done, at_once, command, key_of, pay, put, transaction_of};
use super::names::{name_in, named};
use super::*;
use crate::admission::budget::STEPS_PER_USER;
use crate::history::records::EncodedRecord;
use crate::lsm::{MemoryDevice, StorageTask};

fn payment(number: usize, conditions: &[Condition], operations: &[Operation]) -> Transaction {
    named(&format!("payment-{number}@~1").parse().unwrap(), conditions, operations)
}

fn payments(numbers: std::ops::Range<usize>) -> Vec<Transaction> {
    numbers.map(|number| payment(number, &[], &[if number % 2 == 0 { pay(1, 2, 1) } else { pay(2, 1, 1) }])).collect()
}

fn with_body(command: Command, change: impl FnOnce(&[u8]) -> Vec<u8>) -> Command {
    let Command::Client(Submission { command, by }) = command else { unreachable!("it is a client's") };
    Command::client(ClientCommand { body: change(&command.body).into(), ..command }, by)
}

fn encoded(date: u64, commands: Vec<Command>) -> Bytes {
    to_vec(&Entry { format: FORMAT, time: LogTime(date), date: Date(date), content: EntryContent::Commands(commands) })
        .into()
}

/// Commands that end in every way.
fn mixed() -> Vec<Command> {
    let held = Condition::PendingDebitsAtMost(HeldCondition { account: AccountId(1), amount: 5 });
    let poor = payment(900, &[], &[pay(3, 4, 99)]);
    let other = payment(0, &[], &[pay(3, 4, 1)]);
    vec![
        transfers(&[move_money(1, 5, 6, 1)]),
        at_once(&payments(0..60)),
        // A repeat, a conflict, a rejection, and one without a name.
        at_once(&[payments(0..1).remove(0), other, poor, transaction_of(2, &[put(&key_of(G1, 0), "value")])]),
        command(&payment(901, &[], &[pay(3, 4, 1)])),
        at_once(&[payment(902, &[], &[pay(3, 4, 1)]), payment(903, &[held], &[pay(3, 4, 1)])]),
        with_body(at_once(&payments(60..66)), |body| body[..body.len() - 1].to_vec()),
        with_body(at_once(&payments(66..72)), |body| [body, &[0]].concat()),
        with_body(command(&payment(904, &[], &[pay(3, 4, 1)])), |body| [body, &[0]].concat()),
        with_body(command(&payment(905, &[], &[])), |_| Vec::new()),
        at_once(&payments(60..80)),
    ]
}

/// The task that decodes an entry for the next slot.
fn task_for(ledger: &mut Ledger, entry: &Bytes) -> StorageTask {
    let next = ledger.applied();
    ledger.decode_ahead(0, |slot| (slot == next).then_some(entry)).expect("it has transactions")
}

fn carry_out(task: &StorageTask) {
    let Ok(()) = task.execute(&mut MemoryDevice::default());
}

/// Applies an entry step by step, and runs `task` before the step with the given number. Returns the outputs, the
/// totals and the number of the last step.
fn apply(ledger: &mut Ledger, entry: &Bytes, task: Option<(usize, &StorageTask)>) -> (Vec<ApplyOutput>, Totals, usize) {
    let mut outputs = Vec::new();
    ledger.begin(ledger.applied(), entry.clone());
    let steps = (0..usize::MAX).position(|step| {
        for (_, task) in task.iter().filter(|(at, _)| *at == step) {
            carry_out(task);
        }
        ledger.apply(1, &mut outputs)
    });
    (outputs, ledger.view().totals(), steps.unwrap())
}

fn bootstrapped() -> Ledger {
    let mut fixture = LedgerFixture::bootstrap(FORMAT, Ledger::with_parts(3, &genesis(G1, LedgerLimits::default()), 1));
    fixture.time = 50;
    fixture.entry_at(FORMAT, EntryContent::Commands(Vec::new()));
    fixture.ledger
}

#[test]
fn results_do_not_depend_on_which_thread_decodes_an_entry() {
    // The records that are prepared for an entry with an old date must get the date of the group.
    for date in [60, 40] {
        let start = bootstrapped();
        let entry = encoded(date, mixed());
        let expected = apply(&mut start.clone(), &entry, None);
        let is_malformed = |output: &&ApplyOutput| match output {
            ApplyOutput::Client(reply) => reply.result == CommandResult::Refused(RefusalReason::Malformed),
            _ => false,
        };
        assert_eq!(expected.0.iter().filter(is_malformed).count(), 4);
        assert_eq!(expected.1.posted, 84);
        // The task runs before applying begins, at various steps within the first batches, or never.
        for at in (0..30).step_by(3).chain([60, 90, usize::MAX]) {
            let mut ledger = start.clone();
            let task = task_for(&mut ledger, &entry);
            let results = apply(&mut ledger, &entry, Some((at, &task)));
            assert_eq!(results, expected, "date {date}, at step {at}");
        }
        let mut ledger = start.clone();
        let task = task_for(&mut ledger, &entry);
        std::thread::scope(|scope| {
            scope.spawn(|| carry_out(&task));
            assert_eq!(apply(&mut ledger, &entry, None), expected, "date {date}, side by side");
        });
    }
}

#[test]
fn applying_uses_what_is_decoded_in_time_and_the_task_skips_what_applying_has_taken() {
    let entry = encoded(60, vec![at_once(&payments(0..60)), command(&payments(60..61)[0])]);
    let mut ledger = bootstrapped();
    carry_out(&task_for(&mut ledger, &entry));
    let (outputs, ..) = apply(&mut ledger, &entry, None);
    let (found, is_taken) = ledger.lookahead.cached();
    assert_eq!((found.len(), is_taken), (61, false));
    let decision = all_done(&outputs)[0].done.decision.unwrap();
    for decoded in found {
        assert!(matches!(decoded.record.unwrap().with_decision(decision), Some(Cow::Borrowed(_))));
    }
    assert!(ledger.decode_ahead(0, |_| None).is_some() && ledger.lookahead.cached().0.is_empty(), "it is freed");

    let mut ledger = bootstrapped();
    let task = task_for(&mut ledger, &entry);
    apply(&mut ledger, &entry, Some((5, &task)));
    let (found, is_taken) = ledger.lookahead.cached();
    assert_eq!((found.len(), is_taken), (1, true));
}

/// A payment between the groups. Those of g1 differ in their accounts, so that none waits.
fn across(home: GroupId, number: usize) -> CrossGroupTxn {
    let operation = if home == G1 { pay(1 + number as u128 % 8, 11, 1) } else { pay(11, 9, 1) };
    CrossGroupTxn::new(named(&name_in(home, "across", number), &[], &[operation]), 1 + number as u64)
}

/// Batched and single steps of g1, with 40 transactions to begin and 40 to prepare.
fn first_steps() -> Vec<Command> {
    let mut steps = vec![Command::Forget(Forget::default()), begin(move_money(1, 10, 11, 1), 100)];
    steps.extend((0..39).map(|number| across(G1, number).begin()));
    steps.push(across(G1, 0).decide(Verdict::Commit, Vec::new()));
    steps.extend((0..39).map(|number| across(G2, number).prepare()));
    let mut commands = batch_steps(steps, G1);

    // The unread end of a batch must not shift the keys of the commands after it.
    let Some(Command::StepBatch(last)) = commands.pop() else { panic!("the prepares are batched") };
    let body = [&last.body[..], &[0; 50]].concat().into();
    commands.push(Command::StepBatch(StepBatch { body, ..last }));
    commands.extend([across(G1, 39).begin(), across(G2, 39).prepare()]);
    commands
}

#[test]
fn applying_finds_every_step_that_is_decoded_in_time_and_only_the_home_encodes_a_record() {
    let entry = encoded(60, first_steps());
    let mut ledger = bootstrapped();
    carry_out(&task_for(&mut ledger, &entry));
    apply(&mut ledger, &entry, None);
    let (found, is_taken) = ledger.lookahead.cached();
    assert_eq!((found.len(), is_taken), (80, false));

    // An undecided transaction holds on to its record. The first one is decided.
    let references: Vec<_> = found.iter().flat_map(|decoded| &decoded.record).map(Arc::strong_count).collect();
    assert_eq!(references[1..], [references[0] + 1; 39]);
}

#[test]
fn results_do_not_depend_on_how_many_steps_are_decoded_ahead() {
    let Command::Begin(valid) = across(G1, 40).begin() else { unreachable!("it is one") };
    let action = from_slice(&to_vec(&(2u8, Bytes::from_static(b"malformed")))).unwrap();
    let mut commands = first_steps();
    commands.extend(batch_steps([Command::Begin(Begin { action, ..valid.clone() }), Command::Begin(valid)], G1));
    commands.push(at_once(&payments(0..2)));
    let first = encoded(60, commands);

    let [overflow, cancelled] = [Reason::Overflow, Reason::Cancelled].map(|reason| Verdict::Reject(reason.into()));
    let verdicts = [Verdict::Commit, Verdict::Abort, overflow, cancelled];
    let decisions = (1..=40).map(|number| across(G1, number).decide(verdicts[number % 4], Vec::new()));
    let resolutions = (0..40).map(|number| across(G2, number).resolve(Verdict::Commit, Vec::new()));
    // This date has a longer encoding than the one in the cached records.
    let second = encoded(70_000, batch_steps(decisions.chain(resolutions), G1));

    let mut ledger = bootstrapped();
    let expected = [apply(&mut ledger, &first, None), apply(&mut ledger, &second, None)];
    assert_eq!([expected[0].1.posted, expected[1].1.posted], [3, 53]);
    for count in (0..90).step_by(4) {
        let mut ledger = bootstrapped();
        task_for(&mut ledger, &first).decode_at_most(count);
        assert_eq!(ledger.lookahead.cached().0.len(), count.min(83));
        assert_eq!([apply(&mut ledger, &first, None), apply(&mut ledger, &second, None)], expected, "{count} ahead");

        let mut ledger = bootstrapped();
        let task = task_for(&mut ledger, &first);
        let results = [apply(&mut ledger, &first, Some((count, &task))), apply(&mut ledger, &second, None)];
        assert_eq!(results, expected, "at step {count}");
    }
}

#[test]
fn a_cached_record_takes_another_date_but_no_other_outcome() {
    let transaction = payment(0, &[], &[pay(1, 2, 1)]);
    let record = |decision| EncodedRecord::of(&Record::of(&transaction, decision).unwrap());
    let cached = record(Decision::of(None, Date(300)));
    for date in [0, 300, 301, 1 << 50].map(Date) {
        let commit = Decision::of(None, date);
        assert_eq!(cached.with_decision(commit).as_deref(), Some(&record(commit)));
        assert_eq!(cached.with_decision(Decision::of(Some(Reason::Overflow.into()), date)), None);
    }
}

#[test]
fn a_decoded_entry_is_not_used_if_another_is_chosen_for_its_slot() {
    let [accepted, chosen] = [2, 3].map(|amount| encoded(60, vec![command(&payment(0, &[], &[pay(1, 2, amount)]))]));
    let mut ledger = bootstrapped();
    carry_out(&task_for(&mut ledger, &accepted));
    assert_eq!(apply(&mut ledger, &chosen, None), apply(&mut bootstrapped(), &chosen, None));
}

#[test]
fn decoding_ahead_takes_limited_memory_and_leaves_the_limit_of_steps_alone() {
    // A read has three bytes, and takes far more once it is decoded.
    let key = key_of(G1, 0);
    let text = "v".repeat(24);
    for (operation, is_all_ahead) in [(put(&key, &text), true), (Operation::Read(AccountId(1)), false)] {
        let count = STEPS_PER_USER / 256 + 8;
        let batch: Vec<_> = (1..=count).map(|id| transaction_of(id as u128, &vec![operation.clone(); 1024])).collect();
        // Applying never gets to the malformed end.
        let entry = encoded(60, vec![with_body(at_once(&batch), |body| [body, &[0]].concat())]);
        let mut ledger = bootstrapped();
        carry_out(&task_for(&mut ledger, &entry));
        let ahead = ledger.lookahead.cached().0.len();
        assert!(ahead > 0 && (ahead == count) == is_all_ahead, "{ahead} of {count}");
        let results = apply(&mut ledger, &entry, None);
        assert_eq!(all_done(&results.0).last().map(|item| item.done.result), Some(TransferResult::Retry));
        assert_eq!(results, apply(&mut bootstrapped(), &entry, None));
    }
}

#[test]
fn only_a_few_large_entries_with_transactions_are_decoded_ahead() {
    let tasks = |least, entry: Bytes| {
        let mut ledger = bootstrapped();
        std::iter::from_fn(|| ledger.decode_ahead(least, |slot| (slot < Slot(100)).then_some(&entry))).count()
    };
    let small = encoded(60, vec![at_once(&payments(0..2))]);
    assert_eq!([small.len(), small.len() + 1].map(|least| tasks(least, small.clone())), [16, 0]);
    assert_eq!(tasks(0, encoded(60, vec![transfers(&[move_money(1, 1, 2, 1)])])), 0);
    assert_eq!(tasks(0, encoded(60, vec![begin(move_money(1, 1, 11, 1), 1)])), 0);
    assert_eq!(tasks(0, encoded(60, vec![with_body(at_once(&payments(0..1)), |_| vec![0; 600_000])])), 2);
}

#[test]
fn applying_finds_the_payments_of_a_bundle_between_its_raw_transfers() {
    let item = |number: u32| match number % 3 {
        2 => Action::from(move_money(number.into(), 1, 11, 1)),
        _ => bundles::payment(number, &[pay(12, 1, 1)]),
    };
    let items: Vec<_> = (0..60).map(item).collect();
    let id = bundles::id(1, 1);
    let decide = Command::BundleDecide(bundles::decision(id, &items, Some(bundles::yes(id, 60))));
    let entry = encoded(60, vec![Command::Forget(Forget::default()), decide, read(1)]);
    let mut ledger = LedgerFixture::new(G1).ledger;
    let expected = apply(&mut ledger.clone(), &entry, None);
    carry_out(&task_for(&mut ledger, &entry));
    assert_eq!(apply(&mut ledger, &entry, None), expected);
    let (cached, has_missed) = ledger.lookahead.cached();
    assert_eq!((cached.len(), has_missed), (40, false));
}
