//! Tests the garbage collection of obsolete rows. A replica that collects must behave like one that does not.

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::ShardId;
use drachma_protocol::message::moves::{Destination, MoveAction, MoveCommand, MoveEnd, MoveOrder, MoveOutput};
use drachma_protocol::message::operator::PageCall;
use drachma_protocol::model::{Flags, List, ListOf};
use drachma_protocol::wire::codec::Nothing;

use super::keys::{pay, transaction_of};
use super::lists::{ALL, listed};
use super::moving::{MoveDriver, S0, moves};
use super::*;
use crate::lsm::MemoryDevice;
use crate::lsm::gc::GcStep;
use crate::snapshot::{KnownRows, LinkedRows, SnapshotDecoder};

/// The shard of accounts 101 to 110, which begins in g1.
const S2: ShardId = ShardId(2);
/// The number of ids in the history of g1.
const IDS: u128 = 600;

/// A group with small tables, and two replicas of it: one collects garbage, the other never does.
struct Pair {
    collected: LedgerFixture,
    other: LedgerFixture,
    device: MemoryDevice,
}

impl Pair {
    fn new(group: GroupId) -> Pair {
        let ledger = Ledger::with_parts(3, &genesis(group, LedgerLimits::default()), 1);
        let fixture = LedgerFixture::bootstrap(FORMAT, ledger);
        Pair { other: fixture.clone(), collected: fixture, device: MemoryDevice::default() }
    }

    /// Does the same on both replicas, which must make no difference. Then one flushes and collects garbage.
    fn both<T: PartialEq + std::fmt::Debug>(&mut self, act: impl Fn(&mut LedgerFixture) -> T) -> T {
        let result = act(&mut self.collected);
        assert_eq!(act(&mut self.other), result);
        let ledger = &mut self.collected.ledger;
        ledger.begin_gc();
        loop {
            let step = ledger.next_task().map(GcStep::Run).or_else(|| ledger.gc_step(u64::MAX));
            match step {
                Some(GcStep::Run(task)) => task.execute(&mut self.device).unwrap(),
                Some(GcStep::Wait) => panic!("no task is running"),
                Some(GcStep::Ended(_)) => {}
                None => return result,
            }
            ledger.collect_finished();
        }
    }

    fn step(&mut self, command: &MoveCommand) -> Vec<MoveOutput> {
        self.both(|fixture| moves(fixture.run_one(Command::Move(command.clone()))))
    }

    fn order(&mut self, shard: ShardId, action: MoveAction) {
        let generation = self.collected.ledger.view().map().generations[usize::from(shard.0)];
        self.step(&MoveCommand::Order((1, MoveOrder { shard, generation, action })));
    }

    fn file_bytes(&self) -> u64 {
        self.collected.ledger.files().file_bytes()
    }

    /// Compares the histories of both replicas, and that of a copy of the collecting one.
    fn check(&mut self) {
        let seen = |fixture: &LedgerFixture| {
            let view = fixture.ledger.view();
            let all = PageCall { from: 0, limit: 8_000 };
            let accounts = [1, 2, 101, 102].map(AccountId);
            let ids = (1..=IDS).flat_map(|id| accounts.map(|first| TxnId { id: TransferId(id), first }));
            let lists = accounts.into_iter().map(ListOf::Account).chain([ListOf::Balances(AccountId(102))]);
            let lists = lists.chain((1..=12).map(|id| ListOf::Id(TransferId(id))));
            let lists: Vec<_> = lists
                .map(|of| {
                    view.list(&List { of, ..ALL }, &Grant::UNRESTRICTED, &mut usize::MAX.clone()).map(|page| page.rows)
                })
                .collect();
            let outcomes: Vec<_> = ids.map(|txn| view.outcome(txn)).collect();
            let rest = (view.transitions().collect::<Vec<_>>(), view.pending_transfers(), view.names());
            (rest, view.totals(), view.posted_page(&all).rows, view.posted_digest(&all), lists, outcomes)
        };
        let expected = seen(&self.other);
        assert!(seen(&self.collected) == expected, "garbage collection is visible");
        let copy = LedgerFixture { ledger: fetched(&mut self.collected.ledger, None), ..self.other.clone() };
        assert!(seen(&copy) == expected, "a snapshot with gaps differs");
    }
}

/// Copies the state through a snapshot, as another replica would. `known` gives the rows that this replica already has.
fn fetched(ledger: &mut Ledger, known: Option<KnownRows>) -> Ledger {
    let mut decoder = SnapshotDecoder::with_parts(5, &genesis(ledger.shards.group(), LedgerLimits::default()), 1);
    if let Some(rows) = known {
        decoder.reuse_rows(rows);
    }
    let snapshot = ledger.snapshot();
    let mut linked = Vec::new();
    let mut encoder = snapshot.clone().encoder();
    while let Some(chunk) = encoder.next_chunk() {
        LinkedRows::gather(&chunk, &mut linked);
        decoder.push(&chunk).unwrap();
        while let Some(at) = decoder.next_missing_row() {
            let mut open = |number| snapshot.files().find(|file| file.number() == number).cloned();
            decoder.push_rows(&LinkedRows::new(&linked).unwrap().read(at, &mut open).bytes).unwrap();
        }
    }
    decoder.finish().unwrap()
}

/// Orders a move, and copies its first round from the replica that collects garbage.
fn copy(shard: ShardId, from: &mut Pair, to: &mut Pair) -> MoveDriver {
    from.order(shard, MoveAction::Start(Destination::new(to.collected.ledger.shards.group())));
    let mut moving = MoveDriver::offered(shard, &from.collected, Default::default());
    to.step(&MoveCommand::Expect(moving.offer));
    for piece in moving.pieces(&mut from.collected) {
        drop(to.step(&MoveCommand::Import(piece)));
    }
    moving
}

fn finish(mut moving: MoveDriver, from: &mut Pair, to: &mut Pair) {
    from.step(&MoveCommand::Drain(moving.attempt(1)));
    for piece in moving.pieces(&mut from.collected) {
        drop(to.step(&MoveCommand::Import(piece)));
    }
    from.step(&MoveCommand::Commit((moving.attempt(1), moving.summary.clone())));
    let end =
        MoveCommand::End(MoveEnd { id: moving.id, committed: Some(Date(0).into()), generation: ShardGeneration(0) });
    assert_eq!(to.step(&end), [MoveOutput::Ended(moving.id)]);
    from.step(&MoveCommand::Forget(moving.id));
}

fn move_shard(shard: ShardId, from: &mut Pair, to: &mut Pair) {
    finish(copy(shard, from, to), from, to);
}

/// The transfer with an id: within s0, within s2, between them, or rejected.
fn transfer(id: u128) -> Transfer {
    let (debit, credit, amount) =
        [(1, 2, 1), (2, 1, 1), (101, 102, 1), (102, 101, 1), (101, 1, 1), (1, 101, 1), (102, 101, 0)][id as usize % 7];
    // With user data that does not compress, the rows outweigh the fixed size of these small files.
    let noise = xxhash_rust::xxh3::xxh3_128(&id.to_le_bytes());
    Transfer {
        user_data_128: noise,
        user_data_64: noise.wrapping_mul(noise) as u64,
        ..move_money(id, debit, credit, amount)
    }
}

/// g1 with transfers, transactions, rejections and recorded balances in s0 and s2; and an empty g2.
fn groups() -> (Pair, Pair) {
    let mut g1 = Pair::new(G1);
    let new = |id| NewAccount { id: AccountId(id), ledger: 1, code: 1, flags: Flags::HISTORY, ..NewAccount::default() };
    g1.both(|fixture| fixture.create(&[new(101), new(102)]));
    for id in 1..=IDS {
        match id % 11 {
            0 => g1.both(|fixture| {
                fixture.committed(&transaction_of(id, &[pay(101, 2, 1), pay(102, 101, 1), pay(2, 102, 1)])).len()
            }),
            _ => g1.both(|fixture| fixture.transfer(transfer(id)).iter().len()),
        };
    }
    (g1, Pair::new(G2))
}

#[test]
fn a_shard_that_leaves_and_returns_gives_its_space_back_and_keeps_its_ids_and_lists() {
    let (mut g1, mut g2) = groups();
    let list =
        |pair: &Pair| listed(&pair.collected, List { of: ListOf::Balances(AccountId(101)), ..ALL }).unwrap().rows;
    let before = g1.file_bytes();
    let balances = list(&g1);
    // Each trip leaves some hundred bytes per file, which counts with compressed files of 64 rows.
    for trip in 0..2 {
        move_shard(S2, &mut g1, &mut g2);
        assert!(g1.file_bytes() < before * 2 / 3, "trip {trip}: {} of {before} bytes stay", g1.file_bytes());
        g1.check();
        move_shard(S2, &mut g2, &mut g1);
        assert!(g1.file_bytes() < before * 3 / 2, "trip {trip}: {} bytes after {before}", g1.file_bytes());
        g1.check();
        g2.check();
    }
    assert_eq!(list(&g1), balances);
    // The other shard of the transfers between both leaves, so only the rows that have returned know their ids.
    move_shard(S0, &mut g1, &mut g2);
    let totals = g1.collected.ledger.view().totals().ledgers;
    for transfer in (1..=IDS).filter(|id| id % 11 != 0).map(transfer).filter(|transfer| transfer.debit.0 > 100) {
        let expected = if transfer.amount == 0 { rejected(Reason::ZeroAmount) } else { COMMITTED };
        assert_eq!(g1.both(|fixture| fixture.transfer(transfer)), Some(expected));
        assert_eq!(
            g1.both(|fixture| fixture.transfer(Transfer { amount: 9, ..transfer })),
            Some(rejected(Reason::IdConflict))
        );
    }
    assert_eq!(g1.collected.ledger.view().totals().ledgers, totals, "no retry takes effect");
}

#[test]
fn a_cancelled_copy_is_removed_and_one_in_progress_is_not() {
    let (mut g1, mut g2) = groups();
    copy(S0, &mut g1, &mut g2);
    let needed = g2.file_bytes();

    let (mut g1, mut g2) = groups();
    let cancelled = copy(S2, &mut g1, &mut g2);
    let running = copy(S0, &mut g1, &mut g2);
    let wasted = g2.file_bytes() - needed;
    g1.order(S2, MoveAction::Cancel(Nothing {}));
    g2.step(&MoveCommand::End(MoveEnd { id: cancelled.id, committed: None, generation: ShardGeneration(0) }));
    let left = g2.file_bytes().saturating_sub(needed);
    // The emptied files remain, with their fixed size.
    assert!(left < wasted / 2, "{left} of {wasted} bytes stay");
    let list =
        |pair: &Pair| listed(&pair.collected, List { of: ListOf::Account(AccountId(2)), ..ALL }).unwrap().rows.len();
    let rows = list(&g1);
    finish(running, &mut g1, &mut g2);
    assert_eq!(list(&g2), rows);
    g2.check();
}

#[test]
fn a_participants_outcomes_outlive_garbage_collection() {
    let (mut g1, mut g2) = groups();
    let alone = move_money(IDS + 1, 11, 1, 4);
    let bundled = [move_money(IDS + 2, 11, 1, 3)];
    let id = bundles::reversed(bundles::id(1, 1));
    let end = bundles::end(id, &[0]);
    g1.both(|fixture| (fixture.prepare(alone, 1), fixture.resolve(alone, 1, Verdict::Commit)));
    g1.both(|fixture| (fixture.run_one(bundles::bundle(id, &bundled)), fixture.run_one(end.clone())));
    // Add rows after them, so that they are in chunks that garbage collection rewrites.
    for id in IDS + 3..IDS + 300 {
        assert!(g1.both(|fixture| fixture.transfer(transfer(id))).is_some());
    }
    let balance = g1.collected.balance(1);
    for shard in [S0, S2] {
        move_shard(shard, &mut g1, &mut g2);
    }
    assert_eq!(
        g1.collected.ledger.history.posted().rows(0..800).filter(|(_, row)| row.posted.transfer.debit.0 != 11).count(),
        0
    );
    assert!(
        g1.both(|fixture| is_resolved(&fixture.resolve(alone, 1, Verdict::Commit))),
        "a repeated decision is acknowledged"
    );
    assert!(g1.both(|fixture| bundles::is_ended(&fixture.run_one(end.clone()))));
    move_shard(S0, &mut g2, &mut g1);
    assert_eq!(g1.both(|fixture| fixture.prepare(alone, 1)), [VoteKind::AlreadyCommitted]);
    g1.both(|fixture| {
        (
            fixture.resolve(alone, 1, Verdict::Commit),
            fixture.run_one(bundles::bundle(id, &bundled)),
            fixture.run_one(end.clone()),
        )
    });
    assert_eq!(g1.collected.balance(1), balance);
}

#[test]
fn a_lagging_replica_continues_its_rows_with_a_collected_snapshot_and_collects_its_own() {
    let (mut g1, mut g2) = groups();
    for more in 0..4 {
        g1.both(|fixture| fixture.transfer(move_money(IDS + 1 + more, 101, 102, 1)));
        let mut g1 = Pair { collected: g1.collected.clone(), other: g1.other.clone(), ..g1 };
        let mut g2 = Pair::new(G2);
        let known = g1.other.ledger.view().known_rows();
        for id in 1..70 {
            assert!(g1.both(|fixture| fixture.transfer(move_money(2 * IDS + id, 101, 102, 1))).is_some());
        }
        move_shard(S2, &mut g1, &mut g2);
        let ledger = fetched(&mut g1.collected.ledger, Some(known));
        assert!(ledger.needs_gc() && !g1.collected.ledger.needs_gc());
        assert_eq!(ledger.view().totals(), g1.other.ledger.view().totals());
    }
    move_shard(S2, &mut g1, &mut g2);
    assert!(fetched(&mut g1.other.ledger, None).needs_gc(), "a restart does not forget the clean-up");
}

#[test]
fn transitions_and_records_are_removed_with_their_shards_and_return_with_them() {
    let mut g1 = Pair::new(G1);
    let mut g2 = Pair::new(G2);
    g1.both(|fixture| fixture.create(&[NewAccount { flags: Flags::NONE, ..NewAccount::new(AccountId(101), 1) }]));
    for id in 1..=100 {
        let ended =
            names::named(&names::name(id as usize), &[], &phases::release_hold(1000 + id, (id, 101, 1)).operations);
        g1.both(|fixture| (fixture.committed(&phases::create_hold(id, 101, 1, 1, None)), fixture.committed(&ended)));
    }
    let all = |pair: &Pair| {
        let view = pair.collected.ledger.view();
        let mut names = pair.collected.ledger.view().names();
        names.sort_by_key(|(txn, ..)| *txn);
        (view.pending_transfers(), names)
    };
    let before = all(&g1);
    let bytes = g1.file_bytes();
    assert_eq!((before.0.len(), before.1.iter().filter(|(.., record)| record.is_some()).count()), (100, 100));
    for shard in [S2, S0] {
        move_shard(shard, &mut g1, &mut g2);
        g1.check();
    }
    assert!(g1.file_bytes() < bytes / 4, "{} of {bytes} bytes stay", g1.file_bytes());
    assert!(all(&g2) == before);
    for shard in [S0, S2] {
        move_shard(shard, &mut g2, &mut g1);
    }
    g1.check();
    assert!(all(&g1) == before);
}
