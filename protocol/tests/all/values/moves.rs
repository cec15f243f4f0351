//! Arbitrary commands, messages and operator calls for shard moves.

use drachma_protocol::ids::{MoveId, ShardGeneration};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::moves::{
    AccountMove, AccountOrder, AccountSkipReason, CancelReason, CopyProgress, CopyState, Destination, Handover,
    HistoryCursor, HostRefusal, MoveAction, MoveCommand, MoveEnd, MoveMessage, MoveOffer, MoveOrder, MovePiece,
    MoveSeal, OrderResult, ShardSummary, StreamId,
};
use drachma_protocol::message::operator::{
    AccountLocation, AccountMoveStatus, AccountOrderCall, AccountOrderPage, AccountOrderStatus, LocateAccountsCall,
    LocateAccountsPage, MoveAccountsCall, MoveCall, MoveDone, MovePhase, MoveStatus, MovedAccountsCall,
    MovedAccountsPage, MovesPage, NoArguments, OperatorAnswer, OperatorCall, ShardStatus, ShardsPage,
};
use drachma_protocol::message::txn::{LogPosition, MovedAccountsRequest, Reminder};
use drachma_protocol::placement::account_locations::{Location, MovedAccountList};
use drachma_protocol::placement::map::{MovedAccountTally, Ownership, ShardMap};
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::{
    account_id, ballot, bytes, capacity, date, epoch, group_id, moment, one_of, shard, slot, span, u32s, u64s, u128s,
};

fn generation() -> impl Strategy<Value = ShardGeneration> {
    u64s().prop_map(ShardGeneration)
}

fn id() -> BoxedStrategy<MoveId> {
    (shard(), generation(), group_id(), slot(), u64s())
        .prop_map(|(shard, generation, source, slot, order)| MoveId { shard, generation, source, slot, order })
        .boxed()
}

pub(super) fn tally() -> impl Strategy<Value = MovedAccountTally> {
    (u32s(), u64s()).prop_map(|(count, crossings)| MovedAccountTally { count, crossings })
}

pub(super) fn ownership() -> BoxedStrategy<Ownership> {
    (shard(), generation(), group_id(), tally())
        .prop_map(|(shard, generation, owner, moved_accounts)| Ownership { shard, generation, owner, moved_accounts })
        .boxed()
}

pub(super) fn location() -> impl Strategy<Value = Location> {
    (account_id(), shard(), generation()).prop_map(|(account, shard, generation)| Location {
        account,
        shard,
        generation,
    })
}

fn moved_accounts() -> impl Strategy<Value = MovedAccountList> {
    (ownership(), vec(account_id(), 0..4)).prop_map(|(of, accounts)| MovedAccountList { of, accounts: accounts.into() })
}

fn refusal() -> impl Strategy<Value = HostRefusal> {
    (shard(), one_of(AccountSkipReason::ALL), u32s()).prop_map(|(host, why, room)| HostRefusal {
        host,
        reason: why,
        capacity: room,
    })
}

pub(super) fn account_order() -> BoxedStrategy<AccountOrder> {
    let account =
        (account_id(), shard(), shard()).prop_map(|(account, from, host)| AccountMove { account, from, host });
    (u64s(), order(), vec(account, 0..4))
        .prop_map(|(number, order, accounts)| AccountOrder { number, action: order.action, accounts })
        .boxed()
}

fn order() -> BoxedStrategy<MoveOrder> {
    let start = (group_id(), u64s(), span()).prop_map(|(target, bytes_per_second, longest_pause)| {
        MoveAction::Start(Destination { target, bytes_per_second, longest_pause })
    });
    let action = prop_oneof![start, Just(MoveAction::Pause(Nothing {})), Just(MoveAction::Cancel(Nothing {}))];
    (shard(), generation(), action)
        .prop_map(|(shard, generation, action)| MoveOrder { shard, generation, action })
        .boxed()
}

fn handover() -> impl Strategy<Value = Handover> {
    (id(), u64s()).prop_map(|(id, number)| Handover { id, number })
}

fn stream() -> BoxedStrategy<StreamId> {
    (id(), ballot(), u64s())
        .prop_map(|(id, ballot, number)| StreamId {
            id,
            ballot,
            number,
            format_version: drachma_protocol::format::FORMAT,
        })
        .boxed()
}

fn history() -> impl Strategy<Value = HistoryCursor> {
    (u64s(), u64s(), u64s(), u64s()).prop_map(|(posted, outcomes, balances, transitions)| HistoryCursor {
        posted,
        outcomes,
        balances,
        transitions,
    })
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

fn offer() -> impl Strategy<Value = MoveOffer> {
    (stream(), capacity()).prop_map(|(stream, size)| MoveOffer { stream, size })
}

fn piece() -> BoxedStrategy<MovePiece> {
    let seal = (u64s(), date(), summary(), vec(super::cut::fence(), 0..3))
        .prop_map(|(attempt, date, summary, fences)| MoveSeal { attempt, date, summary, fences });
    let all = (stream(), u64s(), bytes(), history(), option::of(seal));
    all.prop_map(|(stream, number, rows, history, seal)| MovePiece {
        stream,
        number,
        rows,
        history,
        seal: seal.map(Box::new),
    })
    .boxed()
}

fn end() -> impl Strategy<Value = MoveEnd> {
    (id(), option::of(moment()), generation()).prop_map(|(id, committed, generation)| MoveEnd {
        id,
        committed,
        generation,
    })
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
        (u64s(), account_order()).prop_map(MoveCommand::OrderAccounts),
        (id(), refusal()).prop_map(MoveCommand::Skip),
    ]
    .boxed()
}

pub(super) fn message() -> BoxedStrategy<TxnMessage> {
    let progress = (stream(), group_id(), u64s(), history(), one_of(CopyState::ALL), option::of(refusal()));
    let progress = progress.prop_map(|(stream, target, pieces, history, state, refusal)| CopyProgress {
        stream,
        target,
        pieces,
        history,
        state,
        refusal,
    });
    let of_move = prop_oneof![
        offer().prop_map(MoveMessage::Offer),
        piece().prop_map(MoveMessage::Piece),
        end().prop_map(MoveMessage::End),
        progress.prop_map(MoveMessage::Progress),
        (id(), group_id()).prop_map(MoveMessage::Ended),
    ];
    let ask = (group_id(), vec((shard(), generation()), 0..4))
        .prop_map(|(group, shards)| TxnMessage::AskGuests(MovedAccountsRequest { group, shards }));
    let position = (group_id(), super::group::lineage(), slot(), date()).prop_map(|(group, lineage, applied, date)| {
        let dismissed = lineage.mark(applied).into_iter().collect();
        TxnMessage::LogPosition(LogPosition { group, lineage, applied, date, last: date.into(), dismissed })
    });
    let reminder =
        (group_id(), option::of(super::group::mark()), any::<bool>()).prop_map(|(group, mark, is_question)| {
            TxnMessage::Reminder(Reminder { group, mark, wants_reply: is_question })
        });
    prop_oneof![
        of_move.prop_map(TxnMessage::Move),
        position,
        reminder,
        ask,
        moved_accounts().prop_map(TxnMessage::Guests)
    ]
    .boxed()
}

pub(super) fn call() -> BoxedStrategy<OperatorCall> {
    let order = order().prop_map(|order| OperatorCall::Move(MoveCall { order }));
    prop_oneof![
        Just(OperatorCall::Shards(NoArguments {})),
        order,
        Just(OperatorCall::Moves(NoArguments {})),
        account_order().prop_map(|order| OperatorCall::MoveAccounts(MoveAccountsCall { order })),
        u64s().prop_map(|number| OperatorCall::AccountOrder(AccountOrderCall { number })),
        shard().prop_map(|from| OperatorCall::MovedAccounts(MovedAccountsCall { from })),
        vec(account_id(), 0..4).prop_map(|accounts| OperatorCall::LocateAccounts(LocateAccountsCall { accounts })),
    ]
    .boxed()
}

prop_compose! {
    fn status()(
        (shard, generation, target, phase) in (shard(), generation(), group_id(), one_of(MovePhase::ALL)),
        (bytes, bytes_per_second, rounds) in (u64s(), u64s(), u64s()),
        (rows_left, attempts, pause) in (u64s(), u64s(), u64s()),
        waits_for in option::of(group_id()), cancelled in option::of(one_of(CancelReason::ALL)),
    ) -> MoveStatus {
        MoveStatus {
            shard,
            generation,
            target,
            phase,
            bytes,
            bytes_per_second,
            rounds,
            rows_left,
            attempts,
            pause,
            waits_for,
            cancelled,
        }
    }
}

pub(super) fn answer(map: impl Strategy<Value = ShardMap> + 'static) -> BoxedStrategy<OperatorAnswer> {
    let of_accounts = (u64s(), u64s(), status()).prop_map(|(order, accounts, progress)| AccountMoveStatus {
        order,
        accounts,
        progress,
    });
    let size = (shard(), generation(), u64s(), u64s(), u64s());
    let size = size.prop_map(|(shard, generation, accounts, keys, key_bytes)| ShardStatus {
        shard,
        generation,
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
        (vec(status(), 0..3), vec(of_accounts, 0..3)).prop_map(|(moves, accounts)| OperatorAnswer::Moves(MovesPage {
            moves,
            accounts,
            owners: Vec::new(),
            stuck_closings: Vec::new(),
            running_closings: Vec::new()
        })),
        account_answer(),
    ]
    .boxed()
}

fn account_answer() -> BoxedStrategy<OperatorAnswer> {
    let order = (status(), u64s(), vec((account_id(), one_of(AccountSkipReason::ALL)), 0..3));
    let order = order.prop_map(|(MoveStatus { target, phase, cancelled, .. }, accounts, skipped)| AccountOrderStatus {
        target,
        phase,
        cancelled,
        accounts,
        skipped,
    });
    let found = (option::of(shard()), u32s(), option::of(one_of(AccountSkipReason::ALL)));
    let found = found.prop_map(|(shard, holds, obstacle)| AccountLocation { shard, holds, obstacle });
    let page = (vec(moved_accounts(), 0..3), option::of(shard()), epoch())
        .prop_map(|(lists, next, epoch)| MovedAccountsPage { lists, next, epoch });
    prop_oneof![
        one_of(OrderResult::ALL).prop_map(|result| OperatorAnswer::MoveAccounts(MoveDone { result })),
        option::of(order).prop_map(|order| OperatorAnswer::AccountOrder(AccountOrderPage { order })),
        page.prop_map(OperatorAnswer::MovedAccounts),
        vec(found, 0..3).prop_map(|accounts| OperatorAnswer::LocateAccounts(LocateAccountsPage { accounts })),
    ]
    .boxed()
}
