//! Tests the shared scan that reads the history for all moves of a group.

use drachma_protocol::ids::ShardId;
use drachma_protocol::message::moves::{Destination, MOVES_LIMIT, MoveAction, MoveCommand, MoveOrder, PieceRequest};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Time;

use super::keys::{pay, transaction_of};
use super::moving::MoveDriver;
use super::*;
use crate::lsm::MemoryDevice;
use crate::{MoveExport, SharedScan};

const SHARDS: u16 = 4;
const STEP: Span = Span::from_millis(1);

/// A group with a history in files, whose shards are all ordered to move.
fn source(shards: u16) -> LedgerFixture {
    let map = ShardMap::new(Layout::hash(shards), vec![G1; shards.into()]);
    let genesis = Genesis { map, accounts: 40, initial_balance: 10_000, ..genesis(G1, LedgerLimits::default()) };
    let mut fixture = LedgerFixture { ledger: Ledger::with_parts(7, &genesis, 1), time: 0, log: Vec::new() };
    let mut rng = Rng::new(1);
    fixture.lead(1);
    for id in 1..=2_000 {
        // Accounts with low ids have most of the transfers, so the shards differ in size.
        let [debit, credit] = [10, 40].map(|accounts| u128::from(1 + rng.below(accounts)));
        match id % 9 {
            0 => drop(fixture.transact(&transaction_of(id, &[pay(debit, credit, 1), pay(credit, debit % 40 + 1, 1)]))),
            _ => drop(fixture.transfer(move_money(id, debit, credit, 1))),
        }
    }
    fixture.run_tasks();
    for shard in (0..shards).map(ShardId) {
        let order =
            MoveOrder { shard, generation: ShardGeneration(1), action: MoveAction::Start(Destination::new(G2)) };
        fixture.run_one(Command::Move(MoveCommand::Order((1, order))));
    }
    fixture
}

/// Copies the first round of all moves, and checks that each gets the rows that it would get alone. `takes` says
/// whether a shard's target takes a piece at a millisecond. Returns the rows read, as a multiple of the history, and
/// when each round ended.
fn copy(mut fixture: LedgerFixture, takes: impl Fn(u16, u64) -> bool) -> (f64, Vec<u64>) {
    let shards = fixture.ledger.moves.undecided().count() as u16;
    let mut pass = SharedScan::default();
    let mut now = Time(0);
    let alone = |fixture: &LedgerFixture, shard| MoveDriver::offered(ShardId(shard), fixture, Default::default());
    let export = |shard| {
        MoveExport::new(PieceRequest { stream: alone(&fixture, shard).offer.stream, history: Default::default() }, 1)
    };
    let mut exports: Vec<MoveExport> = (0..shards).map(export).collect();
    let mut rows = vec![Vec::new(); exports.len()];
    let mut ended = vec![None; exports.len()];
    while ended.contains(&None) {
        assert!(now.0 < 60_000_000, "it ends");
        for (shard, export) in (0..).zip(&mut exports) {
            let at = usize::from(shard);
            if ended[at].is_none() && takes(shard, now.0 / 1_000) {
                if !export.is_in_round() {
                    fixture.ledger.begin_round(export);
                }
                let Ok(pulled) = export.next_piece(&fixture.ledger, usize::MAX) else { continue };
                rows[at].extend_from_slice(&pulled.piece.rows);
                ended[at] = (pulled.rows_left == 0).then_some(now.0 / 1_000);
            }
        }
        pass.distribute(&fixture.ledger, exports.iter_mut().map(MoveExport::backlog), 0);
        if let Ok(Some(task)) = pass.next_task(&fixture.ledger, exports.iter_mut().map(MoveExport::backlog), 1, now) {
            task.execute(&mut MemoryDevice::default()).unwrap();
        }
        now = now + STEP;
    }
    assert!(rows.iter().map(Vec::len).sum::<usize>() > 20_000);
    for (shard, rows) in (0..).zip(rows) {
        let expected: Vec<u8> =
            alone(&fixture, shard).pieces(&mut fixture).iter().flat_map(|piece| piece.rows.to_vec()).collect();
        assert!(rows == expected, "s{shard} has {} bytes, not {}", rows.len(), expected.len());
    }
    (pass.rows_read() as f64 / fixture.ledger.files().rows() as f64, ended.into_iter().flatten().collect())
}

#[test]
fn the_history_is_read_once_although_targets_differ_in_speed() {
    let (reads, _) = copy(source(SHARDS), |shard, at| at % (1 + 7 * u64::from(shard)) == 0);
    assert!((1.0..1.05).contains(&reads), "{reads}");
}

#[test]
fn as_many_moves_as_the_limit_allows_share_one_pass() {
    let (reads, ended) = copy(source(MOVES_LIMIT as u16 + 1), |_, _| true);
    assert_eq!(ended.len(), MOVES_LIMIT, "the last order is refused");
    assert!((1.0..1.2).contains(&reads), "{reads}");
}

#[test]
fn a_later_move_catches_up_and_then_shares_the_pass() {
    let (reads, _) = copy(source(SHARDS), |shard, at| at % 4 == 0 && (shard > 0 || at >= 20));
    assert!((1.05..1.5).contains(&reads), "{reads}");
}

#[test]
fn a_stalled_target_falls_out_and_gets_a_later_pass() {
    let (reads, ended) = copy(source(SHARDS), |shard, at| shard > 0 || !(5..10_000).contains(&at));
    assert!(ended[0] > 10_000 && ended[1..].iter().all(|at| (2_000..2_200).contains(at)), "{ended:?}");
    assert!((1.5..2.0).contains(&reads), "{reads}");
}
