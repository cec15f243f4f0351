//! Tests the recovery from a lost majority: real collectors on the logs of two groups, and their merge.
//!
//! A *collector* reads what one disk has into a *salvage*. The *merge* combines the salvages into one consistent
//! history, and reports what it had to leave out as *findings*.

mod bundles;
mod going_back;
mod keys;
mod old_copies;
mod whole;

use drachma_protocol::ids::{ClusterId, Incarnation, NodeId, ShardId};
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::message::command::Forget;
use drachma_protocol::message::moves::MoveCommand;
use drachma_protocol::model::{Add, KeyParts, LedgerDefinition, PeriodFence};
use drachma_protocol::model::{
    Change, ChangeContent, Flags, Freeze, Key, Member, Operation, Record, Reply, Swap, SwappedValues, Transaction,
    Value,
};
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::{Nothing, from_slice};

use super::account_moves::move_accounts;
use super::bundles::{id, payment, vote_and_decide};
use super::controls::{force, freeze, limit};
use super::keys::{CrossGroupTxn, key_of, pair, pay, put, transaction_of};
use super::misleading::{derived, lenient_pair, with_duplicate_id};
use super::moving::{MoveDriver, S0, move_shard};
use super::names::{name_in, named};
use super::phases::{capture_hold, create_hold, release_hold};
use super::*;
use crate::backup::chain::{BackupPart, BackupTip, ChangeBatch};
use crate::backup::{Replay, Verifier};
use crate::lsm::MemoryDevice;
use crate::recover::{
    self, BackupCollector, Collector, KnownLogMarks, Merge, MergeError, MergeOutput, RecoveryFinding, RecoveryPlan,
    ReplicaLog, Salvage, SalvageBlock,
};

type Disk = (Salvage, Vec<SalvageBlock>);

/// The first `count` of a group's three replicas. Each has `length` entries, of which it knows `chosen` to be chosen.
fn disks(
    fixture: &LedgerFixture,
    count: u16,
    (chosen, length): (usize, usize),
    stop: Option<recover::ApplyStep>,
) -> Vec<Disk> {
    let group = fixture.ledger.shards.group();
    let incarnation = |number| Incarnation::new(u128::from(number) << 8, false);
    let member = |number: u16| Member {
        replica: ReplicaId(number.into()),
        node: NodeId(number),
        incarnation: incarnation(number),
    };
    let accepted = attempt(1).ballot;
    let genesis = genesis(group, LedgerLimits::default());
    let start =
        LeaderStart { ballot: accepted, members: Some((1..=3).map(member).collect()), capacity: Capacity::default() };
    let format = fixture.ledger.format_version();
    let first = to_vec(&Entry { format, time: LogTime(0), date: Date(0), content: EntryContent::LeaderStart(start) });
    let chosen = Slot(chosen as u64);
    let mut blocks = Vec::new();
    let mut collector = Collector::new(Ledger::new(3, &genesis), chosen, stop);
    let mut device = MemoryDevice::default();
    for entry in [&first].into_iter().chain(&fixture.log[1..length]) {
        if collector.next_slot().is_some() {
            collector.apply(entry.clone().into(), &mut device).unwrap();
        }
    }
    let contents = collector.finish(|block| from_slice(&to_vec(block)).map(|block| blocks.push(block))).unwrap();
    let origin = StreamOrigin { layout: genesis.map.layout, accounts: 20, initial_balance: 10, ancestors: Vec::new() };
    let disk = |number| {
        let node = NodeId(number);
        let incarnation = incarnation(number);
        let length = Slot(length as u64);
        let replica = Some(ReplicaLog {
            group,
            node,
            incarnation,
            accepted,
            chosen,
            length,
            reached: length,
            maybe_truncated: false,
        });
        let salvage = Salvage {
            cluster: ClusterId(7),
            origin: origin.clone(),
            replica,
            contents: Some(contents.clone()),
            marks: KnownLogMarks::default(),
        };
        (from_slice(&to_vec(&salvage)).unwrap(), blocks.clone())
    };
    (1..=count).map(disk).collect()
}

/// A majority, which does not know yet that any entry but the first is chosen.
fn healthy(fixture: &LedgerFixture) -> Vec<Disk> {
    disks(fixture, 2, (1, fixture.log.len()), None)
}

/// A majority that knows all its entries to be chosen.
fn majority(fixture: &LedgerFixture) -> Vec<Disk> {
    disks(fixture, 2, (fixture.log.len(), fixture.log.len()), None)
}

/// One replica, which has only the first entries.
fn survivor(fixture: &LedgerFixture, length: usize) -> Vec<Disk> {
    disks(fixture, 1, (length, length), None)
}

struct Recovered {
    plan: RecoveryPlan,
    resend_from: Date,
    books: Replay,
    rows: Vec<Change>,
    findings: Vec<RecoveryFinding>,
}

/// A backup with these rows, which has all changes before a time.
fn backup(rows: Vec<Change>, until: u64) -> Vec<Disk> {
    backup_with_gap(rows, until, None)
}

fn backup_with_gap(mut rows: Vec<Change>, until: u64, gap: Option<KeyParts>) -> Vec<Disk> {
    let trimmed = gap.as_ref().map(|_| Timestamp(1));
    rows.sort_by_key(|row| (row.at.timestamp, drachma_protocol::stream::rank(&row.what)));
    let (salvage, _) = healthy(&pair().0).remove(0);
    let complete = Date(until);
    let part = BackupPart::Changes(ChangeBatch {
        until: complete.into(),
        complete,
        trimmed,
        rows,
        lost: gap.unwrap_or_default(),
    });
    let mut tip = BackupTip::EMPTY;
    tip.advance(&part, 3).unwrap();
    let mut blocks = Vec::new();
    let mut store = |block: &SalvageBlock| {
        blocks.push(block.clone());
        Ok::<_, MergeError>(())
    };
    let mut collector = BackupCollector::new(&salvage.origin);
    collector.add(&part, &tip, &mut store).unwrap();
    let contents = Some(collector.finish(store).unwrap());
    vec![(Salvage { replica: None, contents, ..salvage }, blocks)]
}

/// The rows of a group, with the changes of keys that it still has.
fn rows_of(fixture: &LedgerFixture) -> Vec<Change> {
    let timeline = fixture.ledger.timeline();
    let queues = (0..3).filter_map(|shard| timeline.key_queues(ShardId(shard))).flatten();
    queues.flat_map(|queue| queue.changes(0)).chain(timeline.changes(Default::default())).collect()
}

fn add(key: &Key, delta: i64) -> Operation {
    Operation::Add(Add { key: key.clone(), delta })
}

/// Merges, and verifies the result like a backup.
fn merge_with<const N: usize>(
    disks: [Vec<Disk>; N],
    rollbacks: &[recover::GroupRollback],
) -> Result<Recovered, MergeError> {
    let (salvages, blocks): (Vec<_>, Vec<_>) = disks.into_iter().flatten().unzip();
    let merge = Merge::new(&salvages, rollbacks)?;
    let origin = merge.origin();
    let mut tip = BackupTip::EMPTY;
    let mut ids = Vec::new();
    let mut verifier = Verifier::new(&origin);
    let mut all = Recovered {
        plan: merge.plan().clone(),
        resend_from: Date(0),
        books: Replay::new(&origin),
        rows: vec![],
        findings: vec![],
    };
    let read = |salvage: usize, number: u64| Ok::<_, MergeError>(blocks[salvage][number as usize].clone());
    all.resend_from = merge
        .run(read, |merged| {
            match merged {
                MergeOutput::Finding(finding) => all.findings.push(finding),
                MergeOutput::Part(part) => {
                    tip.advance(&part, 3).unwrap();
                    verifier.apply(&part, &tip, &mut ids).unwrap();
                    if let BackupPart::Changes(stretch) = &part {
                        for rows in stretch.transactions() {
                            all.books.apply(rows).unwrap();
                        }
                        all.rows.extend(stretch.rows.iter().cloned());
                    }
                    part.apply_keys_and_checks(&tip, &mut all.books).unwrap();
                }
            }
            Ok(())
        })?
        .safe;
    ids.sort_unstable();
    assert!(ids.windows(2).all(|pair| pair[0] != pair[1]), "an id has two outcomes");
    assert!(tip.has_keys_at(tip.end) && verifier.sums().is_ok());
    Ok(all)
}

fn merge<const N: usize>(disks: [Vec<Disk>; N]) -> Recovered {
    merge_with(disks, &[]).unwrap()
}

impl Recovered {
    fn balances<const N: usize>(&self, accounts: [u128; N]) -> [i128; N] {
        let accounts = accounts.map(|id| self.books.account(AccountId(id)).expect("it exists"));
        accounts.map(|account| account.credits_posted as i128 - account.debits_posted as i128)
    }

    fn value(&self, key: &Key) -> Option<&str> {
        self.books.keys.get(key).map(|entry| str::from_utf8(entry.value.as_bytes()).unwrap())
    }

    /// The causes of the transactions that are left out, and the kind of each lost key.
    fn kinds(&self) -> Vec<&'static str> {
        let kind = |finding: &RecoveryFinding| match finding {
            RecoveryFinding::LeftOut(left_out) => left_out.cause.name(),
            other => other.kind(),
        };
        self.findings.iter().map(kind).filter(|kind| *kind != "order").collect()
    }

    /// The ids whose outcomes have rows.
    fn outcomes(&self) -> Vec<(u128, Outcome)> {
        let outcome = |row: &Change| match &row.what {
            ChangeContent::Outcome(decided) => Some((decided.id.id.0, decided.outcome)),
            _ => None,
        };
        self.rows.iter().filter_map(outcome).collect()
    }

    fn record(&self) -> Record {
        let record =
            |row: &Change| if let ChangeContent::Outcome(decided) = &row.what { decided.decode_record() } else { None };
        self.rows.iter().find_map(record).expect("there is a name")
    }
}

/// Commits a transaction at its home, and returns the command that would resolve it in the other group.
fn commit(home: &mut LedgerFixture, other: &mut LedgerFixture, transaction: Transaction) -> Command {
    let reply = |operation: &Operation| if operation.has_reply() { Reply::Number(0) } else { Reply::Done(Nothing {}) };
    let replies = transaction.operations.iter().map(reply).collect();
    let counter = home.log.len() as u64;
    let cross_txn = CrossGroupTxn::new(transaction, counter);
    assert_eq!(
        [votes(&home.run_one(cross_txn.begin())), votes(&other.run_one(cross_txn.prepare()))],
        [[VoteKind::Yes]; 2]
    );
    let txn = cross_txn.txn;
    let attempt = attempt_at(home.ledger.shards.group(), counter);
    let verdict = Verdict::Commit;
    let outputs =
        home.run_one(Command::Decide(Decide { txn, attempt, verdict, at: other.ledger.timeline().next(), replies }));
    let [ApplyOutput::Txn(TxnOutput::Decided { at, .. })] = outputs[..] else { panic!("{outputs:?}") };
    Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() })
}

fn commit_both(home: &mut LedgerFixture, other: &mut LedgerFixture, transaction: Transaction) {
    let resolve = commit(home, other, transaction);
    other.run_one(resolve);
}

/// Commits a transaction in both groups, after which neither has its content any more.
fn finish(home: &mut LedgerFixture, other: &mut LedgerFixture, transaction: Transaction) {
    let Command::Resolve(resolve) = commit(home, other, transaction) else { unreachable!() };
    home.run_one(Command::Forget(Forget { ended: vec![(resolve.txn, resolve.attempt)], bundles: vec![] }));
    other.run_one(Command::Resolve(resolve));
}

#[test]
fn a_commit_in_a_healthy_group_survives_the_loss_of_the_homes_decision() {
    let (mut g1, mut g2) = pair();
    let own = key_of(G1, 0);
    let other = key_of(G2, 0);
    commit_both(&mut g1, &mut g2, transaction_of(1, &[pay(1, 11, 4), pay(2, 3, 1), put(&own, "a"), put(&other, "b")]));
    let undecided = CrossGroupTxn::new(transaction_of(2, &[pay(4, 12, 1)]), 9);
    g1.run_one(undecided.begin());
    g2.run_one(undecided.prepare());

    let after = merge([survivor(&g1, 2), healthy(&g2)]);
    assert_eq!(after.balances([1, 11, 2, 3, 4, 12]), [6, 14, 9, 11, 10, 10]);
    assert_eq!((after.value(&own), after.value(&other)), (Some("a"), Some("b")));
    assert_eq!(after.kinds(), ["undecided"]);
    assert_eq!((after.plan.damaged, after.plan.missing), (vec![ShardId(0), ShardId(2)], vec![]));
    assert!(after.plan.exact_until.is_some_and(|mark| mark.timestamp <= after.rows[0].at.timestamp));

    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!(after.balances([1, 11, 2, 3]), [10; 4], "the survivor has never seen its private part");
    assert_eq!(after.kinds(), ["incomplete", "undecided"]);
    assert_eq!((after.value(&other), after.rows.len()), (None, 0));
    assert_eq!(merge([vec![], healthy(&g2)]).plan.missing, [ShardId(0), ShardId(2)]);
}

#[test]
fn a_record_gives_the_legs_of_its_name() {
    // The record of a name in the healthy group supplies the operations that the other group has lost.
    let (mut g1, mut g2) = pair();
    let at_home = name_in(G2, "shop", 0);
    let away = name_in(G1, "shop", 0);
    let transaction = named(&at_home, &[], &[pay(1, 2, 3), Operation::Close(AccountId(3))]);
    let txn = transaction.txn(&names::map());
    let attempt = attempt_at(G2, 1);
    commit_both(&mut g2, &mut g1, transaction);
    g2.run_one(Command::Forget(Forget { ended: vec![(txn, attempt)], bundles: vec![] }));
    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!((after.balances([1, 2]), after.kinds()), ([7, 13], vec![]));
    assert!(after.books.account(AccountId(3)).unwrap().flags.has(Flags::CLOSED));

    // If the name's home is the damaged group, the record survives only if the survivor has prepared it.
    let (mut g1, mut g2) = pair();
    commit_both(&mut g1, &mut g2, named(&away, &[], &[pay(1, 11, 3)]));
    assert_eq!(merge([survivor(&g1, 2), healthy(&g2)]).record().name, away, "the survivor has prepared it");
    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!((after.kinds(), after.rows), (vec!["incomplete"], vec![]), "no record is invented");
}

#[test]
fn the_copy_of_a_survivor_may_be_older_than_the_one_that_was_committed() {
    let (mut g1, mut g2) = pair();
    let mut moving = MoveDriver::start(S0, &mut g1, &mut g2);
    moving.freeze(&mut g1, 1);
    moving.round(&mut g1, &mut g2);
    let copied = g2.log.len();
    g1.step(MoveCommand::Reopen(moving.attempt(1)));
    assert_eq!(g1.transfer(move_money(1, 1, 2, 4)), Some(COMMITTED));
    moving.freeze(&mut g1, 2);
    moving.round(&mut g1, &mut g2);
    assert!(moving.commit(&mut g1, 2).is_some());

    let after = merge([healthy(&g1), healthy(&g2)]);
    assert_eq!((after.plan.exact_until, after.balances([1, 2])), (None, [6, 14]));
    let plan = merge([healthy(&g1), survivor(&g2, copied)]).plan;
    assert_eq!((plan.missing, plan.exact_until), (vec![S0], Some(Default::default())));
}

#[test]
fn an_entry_that_panics_counts_up_to_the_step_before_and_nothing_after_it_does() {
    let (mut g1, g2) = pair();
    g1.run([1, 2, 3].map(|number| transfers(&[move_money(number, number, 9, 1)])));
    g1.transfer(move_money(4, 4, 9, 1));
    let with_stop =
        |done| merge([disks(&g1, 3, (3, 3), Some(recover::ApplyStep { slot: Slot(1), done })), healthy(&g2)]);
    let stopped = (0..).map(with_stop).take_while(|after| after.plan.groups[0].stopped.is_some());
    let mut paid: Vec<_> = stopped.map(|after| after.balances([1, 2, 3, 4])).collect();
    paid.dedup();
    assert_eq!(paid, [[10, 10, 10, 10], [9, 10, 10, 10], [9, 9, 10, 10], [9, 9, 9, 10]]);
}

#[test]
fn rows_that_have_moved_with_an_account_do_not_show_that_their_transaction_is_whole() {
    let (mut g1, mut g2) = pair();
    g1.committed(&transaction_of(1, &[pay(1, 2, 3)]));
    g1.committed(&create_hold(2, 3, 2, 4, None));
    g1.committed(&capture_hold(3, (2, 3, 2), Some(1)));
    move_accounts(&[2], ShardId(1), &mut g1, &mut g2);
    let after = merge([survivor(&g1, 1), healthy(&g2)]);
    assert_eq!((after.kinds(), after.rows), (vec!["incomplete"; 3], vec![]));
    assert_eq!(merge([survivor(&g1, 4), healthy(&g2)]).balances([1, 2, 3]), [7, 14, 9]);
}

#[test]
fn moved_rows_commit_no_other_content_under_their_id() {
    let (mut g1, mut g2) = pair();
    g2.run_one(CrossGroupTxn::new(transaction_of(1, &[pay(1, 2, 1), pay(11, 12, 5)]), 1).prepare());
    g1.time = 50;
    g1.committed(&transaction_of(1, &[pay(1, 2, 3)]));
    move_accounts(&[2], ShardId(1), &mut g1, &mut g2);
    assert_eq!(merge([survivor(&g1, 1), healthy(&g2)]).balances([1, 2, 11, 12]), [10; 4]);
}

#[test]
fn an_accepted_entry_is_adopted_until_something_shows_that_it_was_not_chosen() {
    let (mut g1, mut g2) = pair();
    let key = key_of(G1, 0);
    g1.committed(&transaction_of(1, &[pay(2, 3, 1), put(&key, "adopted")]));
    // A deposed leader continues alone, and its successor uses the id for a transfer to g2.
    let mut deposed = g1.clone();
    deposed.committed(&transaction_of(2, &[pay(1, 2, 5), put(&key, "dropped")]));
    deposed.transfer(move_money(3, 4, 5, 1));
    g1.time = 50;
    commit_both(&mut g1, &mut g2, transaction_of(2, &[pay(1, 11, 2)]));
    let after = merge([disks(&deposed, 1, (1, 4), None), healthy(&g2)]);
    assert_eq!(after.kinds(), ["undecided"]);
    assert_eq!((after.balances([1, 2, 3, 4, 11]), after.value(&key)), ([8, 9, 11, 10, 12], Some("adopted")));

    // An accepted decision is adopted only if the other group has prepared the transaction.
    let (mut g1, mut g2) = pair();
    commit(&mut g1, &mut g2, transaction_of(1, &[pay(1, 2, 1), put(&key_of(G2, 0), "x")]));
    let decided = || disks(&g1, 1, (2, 3), None);
    let after = merge([decided(), healthy(&g2)]);
    assert_eq!((after.kinds(), after.value(&key_of(G2, 0))), (vec![], Some("x")));
    let after = merge([decided(), healthy(&pair().1)]);
    assert_eq!((after.kinds(), after.balances([1])), (vec!["undecided"], [10]), "g2 has not prepared it");
}

#[test]
fn keys_come_from_the_newest_copy_and_a_swap_needs_both_values() {
    let (mut g1, mut g2) = pair();
    let map = names::map();
    let key = (0..).map(|number| key_of(G1, number)).find(|key| map.shard_of_key(key) == S0).unwrap();
    g1.committed(&transaction_of(1, &[put(&key, "old")]));
    g1.committed(&transaction_of(2, &[put(&key, "new")]));
    move_shard(S0, &mut g1, &mut g2);
    assert_eq!(merge([survivor(&g1, 2), healthy(&g2)]).value(&key), Some("new"));
    let outcomes = merge([survivor(&g1, 1), survivor(&g2, g2.log.len())]).rows.len();
    assert_eq!(outcomes, 2, "they have moved with the key, so no retry repeats them");
    let copied = g2.log.len() - 1;
    assert_eq!(merge([survivor(&g1, 2), survivor(&g2, copied)]).value(&key), Some("new"), "from the complete copy");
    assert_eq!(merge([survivor(&g1, 2), survivor(&g2, 1)]).value(&key), Some("old"));

    // A swap across groups is kept only if both of its values can be recovered.
    let (mut g1, mut g2) = pair();
    let left = key_of(G1, 0);
    let right = key_of(G2, 0);
    g1.committed(&transaction_of(1, &[put(&left, "l")]));
    g2.committed(&transaction_of(2, &[put(&right, "r")]));
    let cross_txn =
        CrossGroupTxn::new(transaction_of(3, &[Operation::Swap(Swap { left: left.clone(), right: right.clone() })]), 1);
    g1.run_one(cross_txn.begin());
    g2.run_one(cross_txn.prepare());
    let value = |text: &'static str| Value::new(text);
    let swapped = Reply::Swapped(SwappedValues { left: value("l"), right: value("r") });
    let txn = cross_txn.txn;
    let at = g2.ledger.timeline().next();
    g1.run_one(Command::Decide(Decide {
        txn,
        attempt: attempt(1),
        verdict: Verdict::Commit,
        at,
        replies: vec![swapped],
    }));
    let after = merge([healthy(&g1), survivor(&g2, 3)]);
    assert_eq!((after.value(&left), after.value(&right)), (Some("r"), Some("l")));
    assert_eq!(merge([healthy(&g1), survivor(&g2, 2)]).kinds(), ["incomplete"], "the survivor has not prepared it");
    let mut emptied = g1.clone();
    let mut heir = g2.clone();
    for shard in [S0, ShardId(2)] {
        move_shard(shard, &mut emptied, &mut heir);
    }
    let after = merge([vec![], healthy(&heir)]);
    assert!(after.kinds().contains(&"incomplete"), "the old value has not moved with its shard");
    assert_eq!((after.plan.awaited, after.plan.exact_until.is_some()), (vec![G1], true));
    g1.run_one(Command::Forget(Forget { ended: vec![(txn, attempt(1))], bundles: vec![] }));
    let after = merge([healthy(&g1), survivor(&g2, 3)]);
    assert_eq!((after.kinds(), after.value(&left), after.value(&right)), (vec!["incomplete"], Some("l"), Some("r")));
}

#[test]
fn a_group_is_healthy_if_the_collected_voters_could_elect_the_replica_in_use() {
    let (mut g1, g2) = pair();
    g1.transfer(move_money(1, 1, 2, 1));
    let is_healthy = |change: &dyn Fn(&mut Salvage, &mut ReplicaLog)| {
        let mut disks = healthy(&g1);
        let (other, _) = &mut disks[1];
        let mut log = other.replica.unwrap();
        change(other, &mut log);
        other.replica = Some(log);
        merge([disks, healthy(&g2)]).plan.groups[0].is_healthy
    };
    assert!(is_healthy(&|witness, _| witness.contents = None));
    assert!(!is_healthy(&|witness, log| (witness.contents, log.length) = (None, Slot(3))), "it has more entries");
    assert!(is_healthy(&|_, deposed| (deposed.accepted, deposed.length) = (Ballot::default(), Slot(9))));
    assert!(!is_healthy(&|_, log| log.maybe_truncated = true));
    assert!(!is_healthy(&|_, log| log.incarnation = Incarnation::new(99 << 8, false)), "it was never admitted");
    let mut foreign = healthy(&g2);
    foreign[0].0.cluster = ClusterId(8);
    assert_eq!(
        merge_with([healthy(&g1), foreign], &[]).err(),
        Some(MergeError::MixedClusters(ClusterId(7), ClusterId(8)))
    );
}

#[test]
fn a_vote_on_an_id_that_has_committed_before_writes_nothing() {
    let (mut g1, mut g2) = pair();
    let key = key_of(G2, 0);
    let again = |key| transaction_of(1, &[pay(1, 2, 1), put(key, "old")]);
    g2.committed(&transaction_of(2, &[put(&key, "new")]));
    let mut earlier = pair().1;
    commit_both(&mut g1, &mut earlier, again(&key));
    // As if the key's shard had come from a third group, which alone has the note of that commit.
    g2.time = 50;
    g2.run_one(CrossGroupTxn::new(again(&key), 7).prepare());
    let after = merge([healthy(&g1), healthy(&g2)]);
    assert_eq!((after.value(&key), after.kinds()), (Some("new"), vec![]));
}

#[test]
fn the_cursors_of_all_ancestors_end_where_something_may_be_lost() {
    let (mut salvages, _): (Vec<_>, Vec<_>) = healthy(&pair().1).into_iter().unzip();
    for salvage in &mut salvages {
        salvage.origin.ancestors = vec![(ClusterId(6), Timestamp(500))];
    }
    let origin = Merge::new(&salvages, &[]).unwrap().origin();
    assert_eq!(origin.ancestors, [(ClusterId(6), Timestamp(1)), (ClusterId(7), Timestamp(1))]);
}

#[test]
fn no_forged_byte_panics_a_merge() {
    let (mut g1, mut g2) = pair();
    commit_both(&mut g1, &mut g2, named(&name_in(G1, "shop", 0), &[], &[pay(1, 11, 4), put(&key_of(G1, 0), "a")]));
    commit_both(&mut g1, &mut g2, create_hold(2, 2, 12, 3, Span::from_millis(9)));
    vote_and_decide(&mut g1, &mut g2, id(1, 1), &[move_money(3, 3, 13, 1).into(), payment(1, &[pay(14, 15, 1)])]);
    let genuine = to_vec(&[disks(&g1, 1, (2, 6), None), healthy(&g2)].concat());
    for (at, mask) in (0..genuine.len()).flat_map(|at| [(at, 1), (at, 0x7f)]) {
        let mut forged = genuine.clone();
        forged[at] ^= mask;
        let Ok(disks) = from_slice::<Vec<Disk>>(&forged) else { continue };
        let (salvages, blocks): (Vec<_>, Vec<_>) = disks.into_iter().unzip();
        let read = |source: usize, number: u64| {
            blocks[source].get(number as usize).cloned().ok_or(MergeError::Invalid(source))
        };
        _ = Merge::new(&salvages, &[]).and_then(|merge| merge.run(read, |_| Ok(())));
    }
    let mut large = healthy(&g2);
    for (salvage, _) in &mut large {
        salvage.origin.accounts = u64::MAX;
    }
    assert_eq!(merge_with([large, vec![]], &[]).err(), Some(MergeError::Invalid(0)));
}

#[test]
fn postings_that_share_an_id_are_not_mistaken_for_copies() {
    let (mut g1, mut g2) = lenient_pair();
    commit_both(&mut g1, &mut g2, with_duplicate_id(1, 11, (11, 1)));
    commit_both(&mut g1, &mut g2, with_duplicate_id(2, 12, (12, 2)));
    g1.committed(&with_duplicate_id(3, 2, (2, 1)));
    let accounts = [1, 11, 12, 2];
    assert_eq!(
        merge([survivor(&g1, 1), healthy(&g2)]).balances(accounts),
        [10; 4],
        "credit sides do not tell which has its own id"
    );
    assert_eq!(
        merge([survivor(&g1, 3), vec![]]).balances(accounts),
        [8, 12, 10, 10],
        "from debit sides and the action"
    );
    // Each move leaves copies behind.
    move_shard(S0, &mut g1, &mut g2);
    move_shard(S0, &mut g2, &mut g1);
    assert_eq!(merge([healthy(&g1), healthy(&g2)]).balances(accounts), [3, 12, 13, 12]);
}

#[test]
fn an_accepted_payment_is_adopted_although_a_client_has_used_its_derived_id() {
    let (mut g1, mut g2) = pair();
    g1.committed(&transaction_of(1, &[pay(1, 2, 1)]));
    g1.transfer(move_money(derived(1), 1, 3, 2));
    g2.run([]);
    let after = merge([disks(&g1, 1, (1, 3), None), healthy(&g2)]);
    assert_eq!((after.balances([1, 2, 3]), after.kinds()), ([7, 11, 12], vec![]));
}

#[test]
fn an_expiry_does_not_commit_a_transaction_under_its_id() {
    let (mut g1, mut g2) = pair();
    g1.committed(&create_hold(1, 1, 2, 1, Span(10)));
    let id = TxnId { id: TransferId(1), first: AccountId(1) }.expiry_id(Date(10));
    let cross_txn = CrossGroupTxn::new(transaction_of(id.0, &[pay(1, 11, 3), pay(2, 11, 3)]), 1);
    g2.run_one(cross_txn.prepare());
    g1.time = 10;
    g1.run([]);
    let after = merge([healthy(&g1), healthy(&g2)]);
    assert_eq!((after.balances([1, 2, 11]), after.books.holds().count()), ([10; 3], 0));
}

#[test]
fn a_transaction_that_finds_no_room_beside_a_hold_whose_end_is_lost_is_left_out() {
    let (mut g1, mut g2) = pair();
    g1.create(&[101, 102].map(|id| NewAccount { flags: Flags::NONE, ..NewAccount::new(AccountId(id), 1) }));
    g1.committed(&create_hold(2, 101, 102, u128::MAX, None));
    let kept = g1.log.len();
    g1.committed(&release_hold(3, (2, 101, 102)));
    commit_both(&mut g1, &mut g2, transaction_of(4, &[pay(101, 11, 1)]));
    let after = merge([survivor(&g1, kept), healthy(&g2)]);
    assert_eq!((after.kinds(), after.books.holds().count()), (vec!["rule"], 1));
}

#[test]
fn a_recovery_completes_updates_and_keeps_accounts_below_their_floors() {
    let (mut g1, mut g2) = pair();
    g2.committed(&transaction_of(1, &[limit(12, 5)]));
    // g2 has only prepared it.
    commit(&mut g1, &mut g2, transaction_of(2, &[pay(1, 2, 1), force(11), pay(11, 1, 30), freeze(13, Freeze::All)]));
    g2.committed(&transaction_of(3, &[pay(12, 14, 15)]));
    g1.committed(&transaction_of(4, &[force(3), pay(3, 4, 60)]));
    g1.committed(&transaction_of(5, &[pay(4, 3, 10)]));
    let after = merge([healthy(&g1), healthy(&g2)]);
    assert_eq!((after.balances([11, 12, 3]), after.kinds()), ([-20, -5, -40], vec![]));
    assert_eq!(after.books.account(AccountId(13)).unwrap().controls.frozen, Freeze::All);
}

fn totals(ledger: u32, date: u64) -> Key {
    PeriodFence { ledger, before: Date(date) }.key()
}

/// Defines a ledger whose definition and kept totals are in g2, and returns its number.
fn define_ledger(g2: &mut LedgerFixture) -> u32 {
    let defined = |number| LedgerDefinition { name: format!("L{number}").parse().unwrap(), number, scale: 0 };
    let map = genesis(G2, LedgerLimits::default()).map;
    let is_in_g2 = |definition: &LedgerDefinition| {
        definition.accounts().iter().all(|new| map.owner_of(new.id) == Some(G2))
            && map.owner_of_key(&totals(definition.number, 1)) == G2
    };
    let definition = (2..10_000).map(defined).find(is_in_g2).expect("one in 27 is");
    let ledger = definition.number;
    g2.committed(&Transaction::define(TransferId(1), definition));
    ledger
}

#[test]
fn no_change_is_adopted_into_a_period_that_stays_closed() {
    for (date, expected) in [(49, vec!["rule"]), (50, vec![])] {
        let (mut g1, mut g2) = pair();
        let fence = PeriodFence { ledger: define_ledger(&mut g2), before: Date(50) };
        g1.create(
            &[101, 102].map(|id| NewAccount { flags: Flags::NONE, ..NewAccount::new(AccountId(id), fence.ledger) }),
        );
        g2.time = 100;
        g2.fence(fence);
        assert_eq!(g2.record_closing(&fence.record(TransferId(2))), COMMITTED);
        g1.time = 200;
        g1.run([]);
        let chosen = g1.log.len();
        let import = Transfer { ledger: fence.ledger, effective_at: Date(date), ..move_money(3, 101, 102, 5) };
        g1.time = 300;
        assert_eq!(g1.transfer(import), Some(COMMITTED));
        let after = merge([disks(&g1, 1, (chosen, chosen + 1), None), healthy(&g2)]);
        assert_eq!((after.kinds(), after.books.late), (expected, None));
        assert_eq!(after.books.closed_before(fence.ledger), fence.before);
    }
}

#[test]
fn a_closing_after_the_first_loss_is_dropped_with_its_totals() {
    let (mut g1, mut g2) = pair();
    let ledger = define_ledger(&mut g2);
    // The survivor of g1 has seen the time between the two closings.
    for (now, date) in [(100, 50), (300, 250)] {
        let fence = PeriodFence { ledger, before: Date(date) };
        g2.time = now;
        g2.fence(fence);
        let mut record = fence.record(TransferId(now.into()));
        record.operations.push(Operation::Put(KeptClosing::new(fence, None).put()));
        assert_eq!(g2.record_closing(&record), COMMITTED);
    }
    g1.time = 200;
    g1.run([]);
    let kept = |after: &Recovered| [50, 250].map(|date| after.books.keys.contains_key(&totals(ledger, date)));

    let after = merge([survivor(&g1, g1.log.len()), healthy(&g2)]);
    assert_eq!((after.books.closed_before(ledger), kept(&after)), (Date(50), [true, false]));
    assert_eq!(after.kinds(), ["open_period"]);

    g1.time = 260;
    g1.fence(PeriodFence { ledger, before: Date(250) });
    let after = merge([survivor(&g1, g1.log.len()), healthy(&g2)]);
    assert_eq!(after.books.closed_before(ledger), Date(250), "the survivor had the fence before its loss");

    let after = merge([healthy(&g1), healthy(&g2)]);
    assert_eq!((after.books.closed_before(ledger), kept(&after), after.kinds()), (Date(250), [true; 2], vec![]));
}
