//! Events, configurations, and the calls of the placer.

use std::sync::Arc;

use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::access::{AccessCall, AccessPage, AccessRefusal, DenyCall, SetAccessCall};
use drachma_protocol::message::activity::{ActivityCall, ActivityInterval, ActivityPage};
use drachma_protocol::message::client::{Call, RefusalReason, Response};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::load::{
    BalanceAdvice, DeadNode, DiskUse, GroupLoad, GroupLoadStatus, GroupReport, Measurement, NodeReport,
    PlacementStatus, ShardSize, ZoneRisk,
};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::{
    CatalogCall, CatalogDone, EventCall, EventPage, EventSummary, EventsCall, EventsPage, InternalAnswer, InternalCall,
    PlacementCall, PlacementPage, StepWait,
};
use drachma_protocol::model::MemberRole;
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder, CatalogResult, EventAdvance, NodeMarker};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::placement::configuration::Configuration;
use drachma_protocol::placement::event::{
    AccountsGoal, ClusterEvent, ClusterEventKind, EventAuthor, EventRequest, EventState, EventStep, Goal, MembersGoal,
    MoveGoal, MovePace, MoveStats, OrderKind, SkipCause, StepOrder, StepSkip, StepStage,
};
use drachma_protocol::placement::policy::{Policy, Setting};
use drachma_protocol::wire::codec::Nothing;

use super::*;

fn fact() -> impl Strategy<Value = GroupFact> {
    (group_id(), vec(node(), 0..3)).prop_map(|(group, nodes)| GroupFact::bootstrap(group, nodes, Vec::new()))
}

fn request() -> BoxedStrategy<EventRequest> {
    let roles = vec((node(), option::of(one_of(MemberRole::ALL))), 0..3);
    let goal =
        prop_oneof![
            (shard(), group_id(), group_id()).prop_map(|(shard, from, to)| Goal::Move(MoveGoal { shard, from, to })),
            (group_id(), roles, any::<bool>()).prop_map(|(group, roles, even)| Goal::Members(MembersGoal {
                group,
                roles,
                even
            })),
            fact().prop_map(|fact| Goal::Bootstrap(fact.into())),
            group_id().prop_map(Goal::Close),
            group_id().prop_map(Goal::Abandon),
            (group_id(), node()).prop_map(Goal::Leader),
            (group_id(), group_id(), moves::account_order())
                .prop_map(|(from, to, order)| Goal::Accounts(AccountsGoal { from, to, accounts: order.accounts })),
        ];
    let all = (u128s(), one_of(ClusterEventKind::ALL), text(), vec(goal, 0..3), option::of(u64s()));
    all.prop_map(|(id, kind, subject, goals, rate)| {
        let pace = MovePace { bytes_per_second: rate, longest_pause: rate.map(Span) };
        EventRequest { pace, ..EventRequest::new(id, kind, subject, goals) }
    })
    .boxed()
}

fn stage() -> BoxedStrategy<StepStage> {
    let order = || {
        (one_of(OrderKind::ALL), group_id(), u64s()).prop_map(|(verb, group, version)| StepOrder {
            verb,
            group,
            version,
        })
    };
    let skip = || (one_of(SkipCause::ALL), text()).prop_map(|(cause, text)| StepSkip { cause, text });
    prop_oneof![
        Just(StepStage::PLANNED),
        order().prop_map(StepStage::Sending),
        order().prop_map(StepStage::Running),
        (order(), skip()).prop_map(StepStage::Cancelling),
        u64s().prop_map(|bytes| StepStage::Done(MoveStats { bytes, ..MoveStats::default() })),
        skip().prop_map(StepStage::Skipped),
    ]
    .boxed()
}

fn order() -> BoxedStrategy<CatalogOrder> {
    prop_oneof![
        request().prop_map(|request| CatalogOrder::Submit(request.into())),
        u64s().prop_map(CatalogOrder::Pause),
        u64s().prop_map(CatalogOrder::Resume),
        u64s().prop_map(CatalogOrder::Cancel),
        vec((one_of(Setting::ALL), u64s()), 0..3).prop_map(CatalogOrder::Set),
        vec((node(), option::of(one_of(NodeMarker::ALL))), 0..3).prop_map(CatalogOrder::Mark),
        group_id().prop_map(CatalogOrder::KeepLeader),
    ]
    .boxed()
}

fn configuration() -> impl Strategy<Value = Configuration> {
    (u64s(), date(), vec(fact(), 0..3)).prop_map(|(number, date, groups)| Configuration {
        number,
        date,
        groups,
        owners: Vec::new(),
    })
}

fn access_version() -> impl Strategy<Value = AccessVersion> {
    (group_id(), u64s()).prop_map(|(group, number)| AccessVersion { group, number })
}

pub(super) fn command() -> BoxedStrategy<Command> {
    let command = prop_oneof![
        order().prop_map(|order| CatalogCommand::Order((order, EventAuthor::Placer(Nothing {})))),
        (u64s(), u64s(), vec((u32s(), stage()), 0..3))
            .prop_map(|(event, version, stages)| CatalogCommand::Advance(EventAdvance { event, version, stages })),
        configuration().prop_map(CatalogCommand::Configure),
        (access_version(), text()).prop_map(|(version, text)| CatalogCommand::Access((
            AccessList { version, text }.into(),
            EventAuthor::User(None)
        ))),
    ];
    (u64s(), command).prop_map(|numbered| Command::Catalog(numbered.into())).boxed()
}

pub(super) fn message() -> BoxedStrategy<TxnMessage> {
    let both = (group_id(), u64s(), any::<bool>()).prop_map(|(group, number, is_call)| {
        if is_call {
            TxnMessage::Call(
                InternalCall { group, number, call: Call::Operator(OperatorCall::Moves(NoArguments {})), by: None }
                    .into(),
            )
        } else {
            TxnMessage::Answer(
                InternalAnswer { group, number, response: Response::refused(RefusalReason::NotLeader) }.into(),
            )
        }
    });
    both.boxed()
}

pub(super) fn call() -> BoxedStrategy<OperatorCall> {
    prop_oneof![
        order().prop_map(|order| OperatorCall::Catalog(CatalogCall { order })),
        u32s().prop_map(|ended| OperatorCall::Events(EventsCall { ended })),
        u64s().prop_map(|number| OperatorCall::Event(EventCall { number })),
        option::of(u64s()).prop_map(|number| OperatorCall::Placement(PlacementCall { number })),
        Just(OperatorCall::Load(NoArguments {})),
        Just(OperatorCall::Measure(NoArguments {})),
        u32s().prop_map(|periods| OperatorCall::Activity(ActivityCall { periods })),
        prop_oneof![
            any::<bool>().prop_map(|with_text| OperatorCall::Access(AccessCall { with_text })),
            (u64s(), text()).prop_map(|(after, text)| OperatorCall::SetAccess(SetAccessCall { after, text })),
            text().prop_map(|denial| OperatorCall::Deny(DenyCall { denial })),
        ],
    ]
    .boxed()
}

prop_compose! {
    fn event()(
        request in request(),
        state in one_of(EventState::ALL),
        number in u64s(),
        at in date(),
        stages in vec(stage(), 0..3),
    ) -> ClusterEvent {
        let steps = stages.into_iter().map(|stage| EventStep { stage, started: at, took: Span(number) }).collect();
        let by = EventAuthor::User(None);
        let waits_for = number.checked_sub(1);
        ClusterEvent {
            number,
            request,
            by,
            state,
            waits_for,
            version: number,
            steps,
            submitted: at,
            changed: at,
            configuration: number,
        }
    }
}

prop_compose! {
    fn load()(
        number in u64s(),
        pairs in vec((shard(), shard()), 0..3),
        hottest in option::of((u128s().prop_map(AccountId), u32s())),
    ) -> GroupLoad {
        let shards = pairs.iter().map(|(shard, _)| ShardSize {
            shard: *shard,
            generation: ShardGeneration(number),
            bytes: number,
        }).collect();
        GroupLoad { span: Span(number), operations: number, pairs, hottest, shards }
    }
}

prop_compose! {
    fn report()(
        free in option::of(u64s()),
        groups in vec((group_id(), ballot(), vec(node(), 0..3), any::<u8>(), load()), 0..2),
    ) -> NodeReport {
        let groups = groups.into_iter().map(|(group, ballot, silent, busy, load)| GroupReport {
            group,
            ballot,
            silent,
            busy,
            load,
        });
        let disk = free.map(|free| DiskUse { free, total: free });
        NodeReport {
            uptime: Span(free.unwrap_or_default()),
            disk,
            groups: groups.collect(),
            supported_format: free.unwrap_or_default() as u8,
            is_disk_failing: free.is_some(),
        }
    }
}

prop_compose! {
    fn outlook()(group in group_id(), node in node(), load in u64s(), words in option::of(text())) -> PlacementStatus {
        PlacementStatus {
            groups: vec![GroupLoadStatus { group, leader: node, busy: load as u8, load, of_mean: load }],
            overloaded: words.as_ref().map(|_| group),
            advice: words.clone().map(|reason| BalanceAdvice { commands: vec![reason.clone()], reason }),
            obstacle: words.clone(),
            failing: vec![DeadNode { node, obstacle: None }],
            dead: vec![DeadNode { node, obstacle: words.clone() }],
            spares: vec![node],
            crowded: words.into_iter().map(|zone| ZoneRisk { group, zone }).collect(),
        }
    }
}

pub(super) fn answer() -> BoxedStrategy<OperatorAnswer> {
    let result = prop_oneof![
        u64s().prop_map(CatalogResult::Submitted),
        one_of(EventState::ALL).prop_map(CatalogResult::TooLate)
    ];
    let summary = (event(), u32s(), text()).prop_map(|(event, steps, detail)| {
        let ClusterEvent {
            number,
            request: EventRequest { kind, subject, reason, .. },
            by,
            state,
            submitted,
            changed,
            ..
        } = event;
        EventSummary {
            number,
            kind,
            state,
            by,
            subject,
            reason,
            steps,
            done: steps,
            skipped: 0,
            detail,
            submitted,
            changed,
            silence: Span(number),
        }
    });
    let wait = (u32s(), text()).prop_map(|(step, text)| StepWait { step, text, status: None });
    let marks = vec((node(), one_of(NodeMarker::ALL)), 0..3);
    let period = (u64s(), u64s(), u64s(), vec((any::<u8>(), u64s()), 0..3)).prop_map(
        |(number, committed, rejected, latencies)| ActivityInterval { number, committed, rejected, latencies },
    );
    prop_oneof![
        (date(), vec(period, 0..3))
            .prop_map(|(date, periods)| OperatorAnswer::Activity(ActivityPage { date, periods })),
        result.prop_map(|result| OperatorAnswer::Catalog(CatalogDone { result })),
        (vec(summary, 0..2), date()).prop_map(|(events, date)| OperatorAnswer::Events(EventsPage { events, date })),
        (option::of(event()), vec(wait, 0..2))
            .prop_map(|(event, waits)| OperatorAnswer::Event(EventPage { event: event.map(Arc::new), waits })),
        report().prop_map(OperatorAnswer::Load),
        (option::of(access_version()), vec(text(), 0..3)).prop_map(|(version, denials)| {
            let text = denials.concat();
            let rescuers = denials.clone();
            let serial = text.clone();
            OperatorAnswer::Access(AccessPage { has_list: version.is_some(), version, text, denials, rescuers, serial })
        }),
        text().prop_map(|why| OperatorAnswer::AccessRefused(AccessRefusal { why })),
        (load(), vec((any::<u16>(), u128s().prop_map(AccountId)), 0..3))
            .prop_map(|(load, partners)| OperatorAnswer::Measure(Measurement { load, partners })),
        (marks, u64s(), option::of(configuration()), outlook()).prop_map(|(marks, newest, configuration, outlook)| {
            OperatorAnswer::Placement(
                PlacementPage { policy: Policy::default(), marks, oldest: 1, newest, configuration, status: outlook }
                    .into(),
            )
        }),
    ]
    .boxed()
}
