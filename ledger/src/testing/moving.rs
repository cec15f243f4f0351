//! Moves a shard between two ledgers command by command, as their movers would.

use drachma_protocol::ids::{MoveId, ShardId};
use drachma_protocol::message::moves::{
    CopyProgress, CopyState, DeparturePhase, Destination, Handover, HistoryCursor, MoveAction, MoveCommand, MoveEnd,
    MoveOffer, MoveOrder, MoveOutput, MovePiece, OrderResult, PieceRequest, ShardSummary, StreamId,
};
use drachma_protocol::time::Time;

use super::*;
use crate::MoveExport;
use crate::snapshot::SnapshotDecoder;

/// The shard of accounts 1 to 10, which begins in g1.
pub const S0: ShardId = ShardId(0);

/// The fixture's state, after a round trip through a snapshot.
pub fn reloaded(fixture: &mut LedgerFixture) -> Ledger {
    let genesis = genesis(fixture.ledger.shards.group(), fixture.ledger.limits);
    let mut encoder = fixture.ledger.snapshot().encoder();
    let mut decoder = SnapshotDecoder::with_parts(5, &genesis, 8).with_supported_format(drachma_protocol::format::NEXT);
    while let Some(chunk) = encoder.next_chunk() {
        decoder.push(&chunk).expect("the next chunk");
    }
    decoder.finish().expect("a whole snapshot")
}

impl LedgerFixture {
    /// Applies a command of a move, here and after loading a snapshot, which must make no difference.
    pub fn step(&mut self, command: MoveCommand) -> Vec<ApplyOutput> {
        let mut restored = LedgerFixture { ledger: reloaded(self), time: self.time, log: Vec::new() };
        let outputs = self.run_one(Command::Move(command.clone()));
        assert_eq!(restored.run_one(Command::Move(command)), outputs);
        assert_eq!(restored.ledger.view().totals(), self.ledger.view().totals());
        outputs
    }

    /// Gives an order for the current generation of a shard.
    pub fn order(&mut self, shard: ShardId, action: MoveAction) -> OrderResult {
        let generation = self.ledger.view().map().generations[usize::from(shard.0)];
        self.order_at(MoveOrder { shard, generation, action })
    }

    pub fn order_at(&mut self, order: MoveOrder) -> OrderResult {
        match moves(self.step(MoveCommand::Order((1, order)))).pop() {
            Some(MoveOutput::Ordered(1, result)) => result,
            other => panic!("{other:?}"),
        }
    }
}

pub fn moves(outputs: Vec<ApplyOutput>) -> Vec<MoveOutput> {
    let of_move = |output| match output {
        ApplyOutput::Txn(TxnOutput::Move(output)) => Some(output),
        _ => None,
    };
    outputs.into_iter().filter_map(of_move).collect()
}

/// The progress that the target reports.
pub fn progress(outputs: Vec<ApplyOutput>) -> Option<CopyProgress> {
    match moves(outputs)[..] {
        [MoveOutput::Progress(progress)] => Some(progress),
        _ => None,
    }
}

pub struct MoveDriver {
    pub id: MoveId,
    pub offer: MoveOffer,
    export: MoveExport,
    /// The summary in the last seal.
    pub summary: ShardSummary,
}

impl MoveDriver {
    /// Orders a move, and offers its first stream.
    pub fn start(shard: ShardId, from: &mut LedgerFixture, to: &mut LedgerFixture) -> MoveDriver {
        let to_target = MoveAction::Start(Destination::new(to.ledger.shards.group()));
        assert_eq!(from.order(shard, to_target), OrderResult::Accepted);
        MoveDriver::resume(shard, from, to)
    }

    /// Offers a stream of the present leader.
    pub fn resume(shard: ShardId, from: &LedgerFixture, to: &mut LedgerFixture) -> MoveDriver {
        let offer = MoveDriver::offered(shard, from, HistoryCursor::default()).offer;
        let progress = progress(to.step(MoveCommand::Expect(offer))).expect("an offer is answered");
        MoveDriver::offered(shard, from, progress.history)
    }

    /// A stream of the present leader for the latest move of a shard, or of accounts, for a target that has this much
    /// of the history.
    pub fn offered(shard: ShardId, from: &LedgerFixture, history: HistoryCursor) -> MoveDriver {
        let record =
            from.ledger.moves.undecided().filter(|record| record.id.shard == shard).max_by_key(|record| record.id.slot);
        let record = *record.expect("a move");
        let stream = StreamId {
            id: record.id,
            ballot: from.ledger.view().leader(),
            number: 1,
            format_version: from.ledger.format_version(),
        };
        let offer = MoveOffer { stream, size: record.size, sent_at: Time(0) };
        let export = MoveExport::new(PieceRequest { stream, history }, 1);
        MoveDriver { id: record.id, offer, export, summary: ShardSummary::default() }
    }

    /// The pieces of the next round.
    pub fn pieces(&mut self, from: &mut LedgerFixture) -> Vec<MovePiece> {
        from.ledger.begin_round(&mut self.export);
        let mut pieces = Vec::new();
        while self.export.is_in_round() {
            pieces.extend(self.export.advance(&from.ledger, 7).map(|pulled| pulled.piece));
        }
        let seal = pieces.last().and_then(|piece| piece.seal.clone());
        self.summary = seal.map_or(self.summary.clone(), |seal| seal.summary);
        pieces
    }

    /// The number of slices of one row that the next round takes.
    pub fn slices(&mut self, from: &mut LedgerFixture) -> usize {
        let mut export = self.export.clone();
        from.ledger.begin_round(&mut export);
        (1..).find(|_| export.advance(&from.ledger, 1).is_some_and(|pulled| pulled.rows_left == 0)).expect("it ends")
    }

    /// Copies the next round; returns the state of the copy.
    pub fn round(&mut self, from: &mut LedgerFixture, to: &mut LedgerFixture) -> CopyState {
        let pieces = self.pieces(from).into_iter();
        let states: Vec<_> = pieces.map(|piece| progress(to.step(MoveCommand::Import(piece)))).collect();
        states.last().expect("a round has a piece").expect("a piece is answered").state
    }

    pub fn attempt(&self, number: u64) -> Handover {
        Handover { id: self.id, number }
    }

    pub fn phase(&self, from: &LedgerFixture) -> DeparturePhase {
        from.ledger.moves.departures[&self.id].phase
    }

    /// Begins an attempt in a shard in which nothing is in doubt.
    pub fn freeze(&self, from: &mut LedgerFixture, number: u64) {
        from.step(MoveCommand::Drain(self.attempt(number)));
        assert_eq!(self.phase(from), DeparturePhase::Frozen(number));
    }

    /// Commits an attempt; returns the decision if that takes effect.
    pub fn commit(&self, from: &mut LedgerFixture, number: u64) -> Option<MoveEnd> {
        from.step(MoveCommand::Commit((self.attempt(number), self.summary.clone())));
        let DeparturePhase::Committed(at) = self.phase(from) else { return None };
        Some(MoveEnd {
            id: self.id,
            committed: Some(at),
            generation: from.ledger.moves.departures[&self.id].generation,
        })
    }

    /// Does everything from the freeze on.
    pub fn finish(mut self, from: &mut LedgerFixture, to: &mut LedgerFixture) -> MoveEnd {
        self.freeze(from, 99);
        assert_eq!(self.round(from, to), CopyState::Complete);
        let end = self.commit(from, 99).expect("a frozen shard can be given away");
        assert_eq!(moves(to.step(MoveCommand::End(end))), [MoveOutput::Ended(self.id)]);
        from.step(MoveCommand::Forget(self.id));
        end
    }
}

/// Moves a shard in which nothing is in doubt.
pub fn move_shard(shard: ShardId, from: &mut LedgerFixture, to: &mut LedgerFixture) -> MoveEnd {
    let mut moving = MoveDriver::start(shard, from, to);
    assert_eq!(moving.round(from, to), CopyState::Partial);
    moving.finish(from, to)
}

/// Like `move_shard`, but without a snapshot before each command, for groups with rows in files. Returns the size of
/// the largest piece.
pub fn move_quickly(shard: ShardId, from: &mut LedgerFixture, to: &mut LedgerFixture) -> usize {
    move_to_busy_group(shard, from, to, |_| {})
}

/// Like `move_quickly`, but the target does `work` after each piece.
pub fn move_to_busy_group(
    shard: ShardId,
    from: &mut LedgerFixture,
    to: &mut LedgerFixture,
    mut work: impl FnMut(&mut LedgerFixture),
) -> usize {
    let generation = from.ledger.view().map().generations[usize::from(shard.0)];
    let action = MoveAction::Start(Destination::new(to.ledger.shards.group()));
    from.run_one(Command::Move(MoveCommand::Order((1, MoveOrder { shard, generation, action }))));
    let mut moving = MoveDriver::offered(shard, from, HistoryCursor::default());
    to.run_one(Command::Move(MoveCommand::Expect(moving.offer)));
    from.run_one(Command::Move(MoveCommand::Drain(moving.attempt(1))));
    let pieces = moving.pieces(from);
    for piece in &pieces {
        drop(to.run_one(Command::Move(MoveCommand::Import(piece.clone()))));
        work(to);
    }
    from.run_one(Command::Move(MoveCommand::Commit((moving.attempt(1), moving.summary.clone()))));
    let DeparturePhase::Committed(at) = moving.phase(from) else { panic!("the shard has not left") };
    let end = MoveCommand::End(MoveEnd { id: moving.id, committed: Some(at), generation: ShardGeneration(0) });
    assert_eq!(moves(to.run_one(Command::Move(end))), [MoveOutput::Ended(moving.id)]);
    pieces.iter().map(|piece| piece.rows.len()).max().unwrap_or(0)
}
