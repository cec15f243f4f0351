//! Arbitrary commands, messages and operator calls for shard moves.

use drachma_protocol::ids::{MoveId, Term};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::moves::{
    CancelReason, CopyProgress, CopyState, Destination, Handover, HistoryCursor, MoveAction, MoveCommand, MoveEnd,
    MoveMessage, MoveOrder, Offer, OrderResult, Piece, Seal, ShardSummary, StreamId,
};
use drachma_protocol::message::operator::{
    MoveCall, MoveDone, MovePhase, MoveStatus, MovesPage, NoArguments, OperatorAnswer, OperatorCall, ShardStatus,
    ShardsPage,
};
use drachma_protocol::message::txn::LogPosition;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::{ballot, bytes, capacity, date, group_id, one_of, shard, slot, span, u32s, u64s, u128s};

fn term() -> impl Strategy<Value = Term> {
    u64s().prop_map(Term)
}

fn id() -> impl Strategy<Value = MoveId> {
    (shard(), term(), group_id(), slot()).prop_map(|(shard, term, source, slot)| MoveId { shard, term, source, slot })
}

fn order() -> impl Strategy<Value = MoveOrder> {
    let start = (group_id(), u64s(), span()).prop_map(|(target, bytes_per_second, longest_pause)| {
        MoveAction::Start(Destination { target, bytes_per_second, longest_pause })
    });
    let action = prop_oneof![start, Just(MoveAction::Pause(Nothing {})), Just(MoveAction::Cancel(Nothing {}))];
    (shard(), term(), action).prop_map(|(shard, term, action)| MoveOrder { shard, term, action })
}

fn handover() -> impl Strategy<Value = Handover> {
    (id(), u64s()).prop_map(|(id, number)| Handover { id, number })
}

fn stream() -> BoxedStrategy<StreamId> {
    (id(), ballot(), u64s()).prop_map(|(id, ballot, number)| StreamId { id, ballot, number }).boxed()
}

fn history() -> impl Strategy<Value = HistoryCursor> {
    (u64s(), u64s(), u64s()).prop_map(|(posted, outcomes, balances)| HistoryCursor { posted, outcomes, balances })
}

fn summary() -> BoxedStrategy<ShardSummary> {
    let all = (u64s(), u64s(), u64s(), u128s(), vec((u32s(), u128s()), 0..3));
    all.prop_map(|(accounts, keys, pending, digest, differences)| ShardSummary {
        accounts,
        keys,
        pending,
        digest,
        differences,
    })
    .boxed()
}

fn offer() -> impl Strategy<Value = Offer> {
    (stream(), capacity()).prop_map(|(stream, size)| Offer { stream, size })
}

fn piece() -> BoxedStrategy<Piece> {
    let seal = (u64s(), date(), summary()).prop_map(|(attempt, date, summary)| Seal { attempt, date, summary });
    let all = (stream(), u64s(), bytes(), history(), option::of(seal));
    all.prop_map(|(stream, number, rows, history, seal)| Piece { stream, number, rows, history, seal }).boxed()
}

fn end() -> impl Strategy<Value = MoveEnd> {
    (id(), option::of(date())).prop_map(|(id, committed)| MoveEnd { id, committed })
}

pub(super) fn command() -> BoxedStrategy<MoveCommand> {
    prop_oneof![
        (u64s(), order()).prop_map(MoveCommand::Order),
        handover().prop_map(MoveCommand::Drain),
        handover().prop_map(MoveCommand::Reopen),
        (handover(), summary()).prop_map(MoveCommand::Commit),
        (id(), one_of(CancelReason::ALL)).prop_map(MoveCommand::GiveUp),
        id().prop_map(MoveCommand::Forget),
        offer().prop_map(MoveCommand::Expect),
        piece().prop_map(MoveCommand::Import),
        end().prop_map(MoveCommand::End),
        u64s().prop_map(MoveCommand::Close),
    ]
    .boxed()
}

pub(super) fn message() -> BoxedStrategy<TxnMessage> {
    let progress = (stream(), group_id(), u64s(), history(), one_of(CopyState::ALL));
    let progress = progress.prop_map(|(stream, target, pieces, history, state)| CopyProgress {
        stream,
        target,
        pieces,
        history,
        state,
    });
    let of_move = prop_oneof![
        offer().prop_map(MoveMessage::Offer),
        piece().prop_map(MoveMessage::Piece),
        end().prop_map(MoveMessage::End),
        progress.prop_map(MoveMessage::Progress),
        (id(), group_id()).prop_map(MoveMessage::Ended),
    ];
    let position = (group_id(), super::group::lineage(), slot(), date()).prop_map(|(group, lineage, applied, date)| {
        TxnMessage::LogPosition(LogPosition { group, lineage, applied, date })
    });
    prop_oneof![of_move.prop_map(TxnMessage::Move), position].boxed()
}

pub(super) fn call() -> BoxedStrategy<OperatorCall> {
    let order = order().prop_map(|order| OperatorCall::Move(MoveCall { order }));
    prop_oneof![Just(OperatorCall::Shards(NoArguments {})), order, Just(OperatorCall::Moves(NoArguments {}))].boxed()
}

prop_compose! {
    fn status()(
        (shard, term, target, phase) in (shard(), term(), group_id(), one_of(MovePhase::ALL)),
        (bytes, bytes_per_second, rounds) in (u64s(), u64s(), u64s()), (rows_left, attempts, pause) in (u64s(), u64s(), u64s()),
        waits_for in option::of(group_id()), cancelled in option::of(one_of(CancelReason::ALL)),
    ) -> MoveStatus {
        MoveStatus { shard, term, target, phase, bytes, bytes_per_second, rounds, rows_left, attempts, pause, waits_for, cancelled }
    }
}

pub(super) fn answer(map: impl Strategy<Value = ShardMap> + 'static) -> BoxedStrategy<OperatorAnswer> {
    let size = (shard(), term(), u64s(), u64s(), u64s());
    let size = size.prop_map(|(shard, term, accounts, keys, key_bytes)| ShardStatus {
        shard,
        term,
        accounts,
        keys,
        key_bytes,
        rows: keys,
        disk_bytes: accounts,
    });
    prop_oneof![
        (map, vec(size, 0..4), slot()).prop_map(|(map, shards, applied)| OperatorAnswer::Shards(ShardsPage {
            map,
            shards,
            applied
        })),
        one_of(OrderResult::ALL).prop_map(|result| OperatorAnswer::Move(MoveDone { result })),
        vec(status(), 0..3).prop_map(|moves| OperatorAnswer::Moves(MovesPage { moves })),
    ]
    .boxed()
}
