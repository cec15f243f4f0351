//! Arbitrary client requests and responses.

use drachma_protocol::ids::ShardGeneration;
use drachma_protocol::message::client::{
    Call, CancelCall, CreatedDone, GroupNodes, LeaderCall, LeaderDone, MapCall, MapDone, NodeAddress, OutcomeDone,
    PingCall, PingDone, QueryCall, QueryDone, ReadCall, ReadDone, RefusalReason, Refused, Request, Response,
    TransactionDone, TransactionItem, TransactionsDone, TransfersDone, VersionedReply,
};
use drachma_protocol::message::damage::{DamageStatus, Hole};
use drachma_protocol::message::faults::{Failpoint, FailpointStep, FaultsCall, FaultsDone, LinkFaults};
use drachma_protocol::message::level::{
    Level, PositionCall, PositionDone, ReplicaReadCall, ReplicaReadDone, WriteCall, WriteDone, WriteResult,
};
use drachma_protocol::message::operator::{
    AccountsCall, AccountsPage, ActorStatus, BootstrapInfo, ClockStatus, ClocksStatus, Counter, InDoubtPage,
    InDoubtRow, KeysCall, KeysPage, KindPerformance, LeaderPhase, LeaderStatus, LeaderTransferCall, LeaderTransferDone,
    LeaderTransferResult, LedgerTotals, LogPage, NoArguments, NodeStatus, OperatorAnswer, OperatorCall, OutcomesCall,
    OutcomesPage, PageCall, Performance, PostedDigest, PostedPage, ReplaceDiskCall, ReplaceDiskDone, ReplaceDiskResult,
    ReplicaStatus, Totals,
};
use drachma_protocol::model::{Account, CreateResult, ItemResult, NewAccount, PostedTransfer, Sides, TransferResult};
use drachma_protocol::placement::layout::{AccountRange, HashLayout, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::option;

use super::operations::{action, decision, key, operation, reply, row, txn_name};
use super::{grant, members, moves};
use proptest::prelude::*;

use super::*;

prop_compose! {
    pub(crate) fn request()(group in group_id(), call in call()) -> Request {
        Request { group, call }
    }
}

fn call() -> impl Strategy<Value = Call> {
    prop_oneof![
        client_command().prop_map(Call::Command),
        (account_id(), span(), epoch()).prop_map(|(account, deadline, epoch)| Call::Read(ReadCall {
            account,
            deadline,
            epoch
        })),
        cancel_call().prop_map(Call::Cancel),
        cancel_call().prop_map(Call::Lookup),
        (epoch(), vec(account_id(), 0..3)).prop_map(|(epoch, accounts)| Call::Map(MapCall { epoch, accounts })),
        u64s().prop_map(|request| Call::Ping(PingCall { request })),
        node().prop_map(|silent| Call::Leader(LeaderCall { silent })),
        Just(Call::Grant(Nothing {})),
        operator_call().prop_map(Call::Operator),
        cut::call().prop_map(Call::Cut),
        changes::call().prop_map(Call::Changes),
        report::call().prop_map(Call::Report),
        (vec(operation(), 0..6), any::<bool>(), span(), epoch()).prop_map(
            |(operations, confirmed, deadline, epoch)| {
                Call::Query(QueryCall { operations, confirmed, deadline, epoch })
            }
        ),
        (one_of(Level::ALL), client_command()).prop_map(|(level, command)| Call::Write(WriteCall { level, command })),
        (any::<bool>(), span(), epoch())
            .prop_map(|(everywhere, deadline, epoch)| { Call::Position(PositionCall { everywhere, deadline, epoch }) }),
        (vec(operation(), 0..6), slot(), any::<bool>(), span(), epoch()).prop_map(
            |(operations, after, settled, deadline, epoch)| {
                Call::ReplicaRead(ReplicaReadCall { operations, after, settled, deadline, epoch })
            }
        ),
    ]
}

fn cancel_call() -> impl Strategy<Value = CancelCall> {
    (txn(), span(), option::of(txn_name())).prop_map(|(txn, deadline, name)| CancelCall { txn, deadline, name })
}

fn page_call() -> impl Strategy<Value = PageCall> {
    (u64s(), u32s()).prop_map(|(from, limit)| PageCall { from, limit })
}

fn accounts_call() -> impl Strategy<Value = AccountsCall> {
    (u64s(), u32s(), any::<bool>(), any::<bool>()).prop_map(|(from, limit, changed, reserved)| AccountsCall {
        from,
        limit,
        changed,
        reserved,
    })
}

pub(crate) fn operator_call() -> impl Strategy<Value = OperatorCall> {
    prop_oneof![
        Just(OperatorCall::LeaderStatus(NoArguments {})),
        Just(OperatorCall::ReplicaStatus(NoArguments {})),
        Just(OperatorCall::NodeStatus(NoArguments {})),
        accounts_call().prop_map(OperatorCall::Accounts),
        moves::call(),
        members::call(),
        placer::call(),
        page_call().prop_map(OperatorCall::Posted),
        page_call().prop_map(OperatorCall::PostedDigest),
        page_call().prop_map(OperatorCall::Log),
        Just(OperatorCall::InDoubt(NoArguments {})),
        Just(OperatorCall::Totals(NoArguments {})),
        vec(txn(), 0..20).prop_map(|ids| OperatorCall::Outcomes(OutcomesCall { ids })),
        Just(OperatorCall::Performance(NoArguments {})),
        (shard(), option::of(key()), u32s()).prop_map(|(shard, from, limit)| OperatorCall::Keys(KeysCall {
            shard,
            from,
            limit
        })),
        option::of(node()).prop_map(|target| OperatorCall::LeaderTransfer(LeaderTransferCall { target })),
        node().prop_map(|node| OperatorCall::ReplaceDisk(ReplaceDiskCall { node })),
        faults_call().prop_map(OperatorCall::Faults),
    ]
}

fn faults_call() -> impl Strategy<Value = FaultsCall> {
    let trap = (one_of(FailpointStep::ALL), any::<bool>(), any::<bool>());
    let trap = trap.prop_map(|(step, before, pause)| Failpoint { step, before, pause });
    (vec(link_faults(), 0..5), any::<bool>(), any::<bool>(), option::of(trap))
        .prop_map(|(links, requests_lost, answers_lost, trap)| FaultsCall { links, requests_lost, answers_lost, trap })
}

fn link_faults() -> impl Strategy<Value = LinkFaults> {
    let flags = (node(), any::<bool>(), any::<bool>(), span());
    (flags, u32s(), u32s(), u32s(), u32s()).prop_map(|((to, cut, held, delay), lost, doubled, corrupted, broken)| {
        LinkFaults { to, cut, held, delay, lost, doubled, corrupted, broken }
    })
}

pub(crate) fn response() -> impl Strategy<Value = Response> {
    prop_oneof![
        vec(item_result(), 0..20).prop_map(|items| Response::Transfers(TransfersDone { items })),
        vec(one_of(CreateResult::ALL), 0..20).prop_map(|results| Response::Created(CreatedDone { results })),
        (option::of(account()), slot()).prop_map(|(account, slot)| Response::Read(ReadDone { account, slot })),
        option::of(outcome()).prop_map(|outcome| Response::Outcome(OutcomeDone { outcome })),
        map_done().prop_map(|done| Response::Map(done.into())),
        (one_of(RefusalReason::ALL), option::of(node()), span())
            .prop_map(|(why, leader, after)| Response::Refused(Refused { why, leader, after })),
        operator_answer().prop_map(Response::Operator),
        transaction_done().prop_map(Response::Transaction),
        vec(transaction_item(), 0..5).prop_map(|items| Response::Transactions(TransactionsDone { items })),
        transaction_item().prop_map(Response::Late),
        (u64s(), any::<bool>()).prop_map(|(request, waiting)| Response::Ping(PingDone { request, waiting })),
        option::of(node()).prop_map(|leader| Response::Leader(LeaderDone { leader })),
        grant().prop_map(Response::Grant),
        cut::answer().prop_map(Response::Cut),
        changes::answer().prop_map(Response::Changes),
        report::answer().prop_map(Response::Report),
        (slot(), found()).prop_map(|(slot, found)| Response::Queried(QueryDone { slot, found })),
        (write_result(), slot(), any::<bool>())
            .prop_map(|(result, slot, level_met)| { Response::Written(WriteDone { result, slot, level_met }) }),
        (slot(), any::<bool>()).prop_map(|(slot, everywhere)| Response::Position(PositionDone { slot, everywhere })),
        (slot(), option::of(span()), found()).prop_map(|(slot, age, found)| Response::ReplicaRead(ReplicaReadDone {
            slot,
            age,
            found
        })),
    ]
}

fn transaction_item() -> impl Strategy<Value = TransactionItem> {
    (u32s(), transaction_done()).prop_map(|(index, done)| TransactionItem { index, done })
}

fn found() -> impl Strategy<Value = Option<Vec<VersionedReply>>> {
    option::of(vec((reply(), slot()).prop_map(|(reply, version)| VersionedReply { reply, version }), 0..5))
}

fn transaction_done() -> impl Strategy<Value = TransactionDone> {
    (transfer_result(), any::<bool>(), option::of(vec(reply(), 0..5)), option::of(decision()))
        .prop_map(|(result, replayed, replies, decision)| TransactionDone { result, replayed, replies, decision })
}

fn write_result() -> impl Strategy<Value = WriteResult> {
    prop_oneof![
        Just(WriteResult::Accepted(Nothing {})),
        vec(item_result(), 0..20).prop_map(|items| WriteResult::Transfers(TransfersDone { items })),
        transaction_done().prop_map(WriteResult::Transaction),
    ]
}

fn transfer_result() -> impl Strategy<Value = TransferResult> {
    prop_oneof![
        outcome().prop_map(TransferResult::Done),
        Just(TransferResult::Retry),
        Just(TransferResult::Moved),
        Just(TransferResult::Denied),
        Just(TransferResult::Unavailable),
        Just(TransferResult::Unknown),
    ]
}

fn item_result() -> impl Strategy<Value = ItemResult> {
    (u32s(), transfer_result(), any::<bool>()).prop_map(|(index, result, replayed)| ItemResult {
        index,
        result,
        replayed,
    })
}

prop_compose! {
    pub(crate) fn new_account()(
        id in account_id(), ledger in u32s(), code in u16s(), flags in flags(), user_data_128 in u128s(),
        user_data_64 in u64s(), user_data_32 in u32s(),
    ) -> NewAccount {
        NewAccount { id, ledger, code, flags, user_data_128, user_data_64, user_data_32 }
    }
}

prop_compose! {
    pub(super) fn account()(
        new in new_account(), debits_pending in u128s(), debits_posted in u128s(), credits_pending in u128s(),
        credits_posted in u128s(), controls in option::of(operations::controls()),
    ) -> Account {
        let controls = controls.unwrap_or_default();
        Account { debits_pending, debits_posted, credits_pending, credits_posted, controls, ..new.into() }
    }
}

pub(crate) fn map_done() -> impl Strategy<Value = MapDone> {
    let range = (account_id(), account_id()).prop_map(|(first, last)| AccountRange { first, last });
    let hash = (any::<u16>(), any::<u8>())
        .prop_map(|(shards, locality_bits)| Layout::Hash(HashLayout { shards, locality_bits }));
    let layout = prop_oneof![vec(range, 0..20).prop_map(Layout::Range), hash];
    let map = (
        epoch(),
        layout,
        vec(group_id(), 0..20),
        vec(u64s().prop_map(ShardGeneration), 0..20),
        vec(super::moves::tally(), 0..20),
    )
        .prop_map(|(epoch, layout, owners, generations, moved_accounts)| ShardMap {
            epoch,
            layout,
            owners,
            generations,
            moved_accounts,
        });
    let some = || vec(node(), 0..7);
    let groups = (group_id(), some(), some(), some(), any::<u32>().prop_map(ReplicaId)).prop_map(
        |(group, nodes, witnesses, read_only, version)| GroupNodes { group, nodes, witnesses, read_only, version },
    );
    let nodes = (node(), text()).prop_map(|(node, address)| NodeAddress { node, address });
    let located = vec(super::moves::location(), 0..3);
    (map, vec(groups, 0..5), vec(nodes, 0..5), text(), vec(group_id(), 0..3), some(), any::<bool>(), located).prop_map(
        |(map, mut groups, nodes, name, closed, removed, has_placement, located)| {
            let placement = groups.pop_if(|_| has_placement);
            MapDone { map, groups, nodes, name, closed, removed, placement, located }
        },
    )
}

pub(crate) fn operator_answer() -> impl Strategy<Value = OperatorAnswer> {
    prop_oneof![
        leader_status().prop_map(OperatorAnswer::LeaderStatus),
        replica_status().prop_map(OperatorAnswer::ReplicaStatus),
        node_status().prop_map(OperatorAnswer::NodeStatus),
        (vec(account(), 0..5), option::of(u64s()), slot()).prop_map(|(accounts, next, applied)| {
            OperatorAnswer::Accounts(AccountsPage { accounts, next, applied })
        }),
        (vec(posted(), 0..5), u64s(), slot(), u64s(), epoch()).prop_map(|(rows, total, applied, next, epoch)| {
            OperatorAnswer::Posted(PostedPage { rows, total, applied, by: Vec::new(), next, epoch })
        }),
        moves::answer(map_done().prop_map(|done| done.map)),
        (u128s(), u64s(), u64s(), slot()).prop_map(|(digest, rows, total, applied)| {
            OperatorAnswer::PostedDigest(PostedDigest { digest, rows, total, applied })
        }),
        (slot(), vec(bytes(), 0..5), slot()).prop_map(|(from, entries, chosen)| OperatorAnswer::Log(LogPage {
            from,
            entries,
            chosen
        })),
        (vec(pending_row(), 0..5), u64s(), u64s(), date()).prop_map(|(rows, total, waiting, date)| {
            OperatorAnswer::InDoubt(InDoubtPage { rows, total, waiting, date })
        }),
        totals().prop_map(OperatorAnswer::Totals),
        members::answer(),
        placer::answer(),
        (vec(row(), 0..4), option::of((shard(), key())), slot())
            .prop_map(|(rows, next, applied)| OperatorAnswer::Keys(KeysPage { rows, next, applied })),
        (vec(option::of(outcome()), 0..20), slot()).prop_map(|(outcomes, applied)| OperatorAnswer::Outcomes(
            OutcomesPage { outcomes, applied, by: Vec::new() }
        )),
        (u64s(), vec(kind_performance(), 0..5))
            .prop_map(|(window, kinds)| OperatorAnswer::Performance(Performance { window, kinds })),
        (one_of(LeaderTransferResult::ALL), node(), ballot()).prop_map(|(end, leader, ballot)| {
            OperatorAnswer::LeaderTransfer(LeaderTransferDone { end, leader, ballot })
        }),
        (one_of(ReplaceDiskResult::ALL), option::of(replica()), node(), ballot()).prop_map(
            |(end, replica, leader, ballot)| {
                OperatorAnswer::ReplaceDisk(ReplaceDiskDone { end, replica, leader, ballot })
            }
        ),
        any::<bool>().prop_map(|allowed| OperatorAnswer::Faults(FaultsDone { allowed })),
        (text(), text(), text()).prop_map(|(configuration, settings, access)| OperatorAnswer::Bootstrap(
            BootstrapInfo { configuration, settings, access }
        )),
    ]
}

fn posted() -> impl Strategy<Value = PostedTransfer> {
    (transfer(), one_of(Sides::ALL), date(), option::of(txn())).prop_map(|(transfer, sides, posted_at, transaction)| {
        PostedTransfer { transfer, sides, posted_at, transaction }
    })
}

prop_compose! {
    fn leader_status()(
        phase in one_of(LeaderPhase::ALL), ballot in ballot(), leader in option::of(node()), no_quorum in any::<bool>(),
        waiting in u64s(), in_flight in u64s(), elections in u64s(), clocks in option::of(clocks()),
        differ in vec(node(), 0..7),
        (members, followers) in (option::of(members::members()), vec(members::follower(), 0..4)),
    ) -> LeaderStatus {
        LeaderStatus {
            phase,
            ballot,
            leader,
            no_quorum,
            waiting,
            in_flight,
            elections,
            pre_votes: waiting ^ elections,
            clocks: clocks.map(Box::new),
            forked: differ.clone(),
            differ,
            followers,
            members: members.map(Box::new),
        }
    }
}

fn clock() -> impl Strategy<Value = ClockStatus> {
    (node(), any::<i64>()).prop_map(|(node, ahead)| ClockStatus { node, ahead })
}

prop_compose! {
    fn clocks()(date in date(), agree in any::<bool>(), clocks in vec(clock(), 0..4)) -> ClocksStatus {
        ClocksStatus { date, agree, clocks }
    }
}

prop_compose! {
    fn replica_status()(
        promise in ballot(), accepted in ballot(), length in slot(), chosen in slot(), applied in slot(),
        maybe_truncated in any::<bool>(), foreign in any::<bool>(), capacity in capacity(), used in capacity(),
        (quarantined, claims, lineage) in (option::of(slot()), group::claims(), group::lineage()),
        (announced, read_only, start, witness) in (option::of(slot()), any::<bool>(), slot(), any::<bool>()),
    ) -> ReplicaStatus {
        ReplicaStatus {
            promise,
            accepted,
            length,
            chosen,
            applied,
            maybe_truncated,
            foreign,
            capacity: capacity.into(),
            used: used.into(),
            holds: Box::new(drachma_protocol::message::memory::HoldsStatus {
                open: used.holds,
                limit: capacity.holds,
                ledger: foreign.then_some(7),
            }),
            announced,
            read_only,
            start,
            witness,
            quarantined,
            lacks_space: start.0,
            claims: claims.into(),
            lineage: lineage.into(),
            history: drachma_protocol::message::operator::HistoryStatus {
                disk_bytes: length.0,
                rows_read: chosen.0,
                is_collecting_garbage: foreign,
            }.into(),
            supported_format: start.0 as u8,
            snapshot_format: chosen.0 as u8,
            damage: damage(start.0, foreign).into(),
            is_restoring: witness,
            retention: Box::new(drachma_protocol::message::erasure::RetentionStatus {
                period: foreign.then_some(Span(start.0)),
                date: Date(length.0),
                since: witness.then_some(Date(chosen.0)),
                cause: start.0.to_string(),
            }),
        }
    }
}

prop_compose! {
    fn node_status()(
        node in node(), process in u32s(), uptime in u64s(), actors in vec(actor_status(), 0..4),
        counters in vec((text(), u64s()).prop_map(|(name, value)| Counter { name, value }), 0..4),
    ) -> NodeStatus {
        NodeStatus {
            node,
            process,
            uptime,
            actors,
            counters,
            version: uptime.to_string(),
            supported_format: process as u8,
            memory: Box::new(drachma_protocol::message::memory::MemoryStatus {
                budget: uptime,
                resident: process.into(),
                is_full: uptime % 2 == 1,
            }),
            erasure: (process % 2 == 1).then(|| Box::new(drachma_protocol::message::erasure::ErasureStatus {
                before: Date(uptime),
                is_late: uptime % 2 == 1,
                cause: uptime.to_string(),
            })),
        }
    }
}

prop_compose! {
    fn actor_status()(group in group_id(), role in text(), depth in u64s(), handled in u64s()) -> ActorStatus {
        ActorStatus { group, role, depth, handled }
    }
}

prop_compose! {
    fn pending_row()(
        txn in txn(), attempt in attempt(), since in date(), waiting in any::<bool>(),
        groups in vec(group_id(), 0..3), action in option::of(action()),
    ) -> InDoubtRow {
        InDoubtRow { txn, attempt, since, waiting, groups, action }
    }
}

prop_compose! {
    fn totals()(
        applied in slot(),
        digest in u128s(),
        (accounts, reserved_moved) in (u64s(), u64s()),
        (posted, ids) in (u64s(), u64s()),
        (keys, key_bytes) in (u64s(), u64s()),
        (in_doubt, coordinated, waiting) in (u64s(), u64s(), u64s()), ledgers in vec(ledger_totals(), 0..3),
        epoch in epoch(),
    ) -> Totals {
        Totals {
            applied,
            digest,
            accounts,
            reserved_moved,
            posted,
            keys,
            key_bytes,
            ids,
            in_doubt,
            coordinated,
            waiting,
            ledgers,
            epoch,
        }
    }
}

prop_compose! {
    fn ledger_totals()(
        ledger in u32s(), debits in u128s(), credits in u128s(), sent in u128s(), received in u128s(),
        (debits_pending, credits_pending) in (u128s(), u128s()),
    ) -> LedgerTotals {
        LedgerTotals { ledger, debits, credits, sent, received, debits_pending, credits_pending }
    }
}

prop_compose! {
    fn kind_performance()(
        kind in text(), count in u64s(), refused in u64s(), p50 in u64s(), p99 in u64s(), max in u64s(),
    ) -> KindPerformance {
        KindPerformance { kind, count, refused, p50, p99, max }
    }
}

fn damage(found: u64, is_lost: bool) -> DamageStatus {
    let holes = vec![Hole::range("log entries", found / 2..found).lost_if(is_lost)];
    DamageStatus { found, repaired: found / 2, relapses: found / 3, open: 1, holes }
}
