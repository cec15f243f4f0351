//! Arbitrary members, cluster maps and related operator messages.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::health::{Impact, Problem, ProblemsPage};
use drachma_protocol::message::members::{
    ClaimsCall, CloseDone, CloseResult, ClusterCall, ClusterDone, ClusterPage, CopyProgress, FinalizeUpgradeCall,
    FinalizeUpgradeDone, FinalizeUpgradeResult, FollowerStatus, MembersCall, MembersDone, MembersResult,
};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Member, MemberChange, Members};
use drachma_protocol::placement::cluster::{
    ClusterMap, ClusterOrder, ClusterResult, GroupFact, GroupKind, GroupStage, NodeFact,
};
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{BoxedStrategy, Just, Strategy, any, prop_oneof};

use super::{directory, group_id, incarnation, node, one_of, replica, text, u64s};

fn nodes() -> BoxedStrategy<Vec<NodeId>> {
    vec(node(), 0..4).boxed()
}

pub(super) fn members() -> BoxedStrategy<Members> {
    let member = (replica(), node(), incarnation()).prop_map(|(replica, node, incarnation)| Member {
        replica,
        node,
        incarnation,
    });
    let change = (nodes(), nodes(), nodes()).prop_map(|(add, add_witnesses, remove)| MemberChange {
        add,
        add_witnesses,
        remove,
    });
    (replica(), vec(member, 0..7), nodes(), change, nodes(), any::<u8>())
        .prop_map(|(last, voters, read_only, change, retired, format_version)| Members {
            last,
            voters,
            read_only,
            change,
            retired,
            format_version,
        })
        .boxed()
}

pub(super) fn copy_progress(number: u64) -> Option<CopyProgress> {
    (number % 3 == 1).then_some(CopyProgress { percent: (number % 101) as u8, seconds_left: number as u32 })
}

pub(super) fn follower() -> impl Strategy<Value = FollowerStatus> {
    (node(), any::<bool>(), any::<bool>(), u64s()).prop_map(|(node, is_heard, votes, lag)| FollowerStatus {
        node,
        is_heard,
        votes,
        lag,
        has_hole: lag % 2 == 1,
        copy: copy_progress(lag),
    })
}

fn group() -> BoxedStrategy<GroupFact> {
    let head = (group_id(), one_of(GroupStage::ALL), replica(), one_of(GroupKind::ALL), any::<u8>());
    (head, nodes(), nodes(), nodes(), nodes(), nodes(), nodes())
        .prop_map(
            |(
                (group, stage, version, kind, format_version),
                founders,
                voters,
                joining,
                witnesses,
                read_only,
                retired,
            )| {
                GroupFact {
                    group,
                    stage,
                    version,
                    founders,
                    voters,
                    joining,
                    witnesses,
                    read_only,
                    retired,
                    kind,
                    format_version,
                }
            },
        )
        .boxed()
}

fn map() -> impl Strategy<Value = ClusterMap> {
    let node = (node(), any::<bool>(), u64s(), text(), option::of(directory()), option::of(text())).prop_map(
        |(node, is_removed, version, address, joined_with, zone)| NodeFact {
            node,
            is_removed,
            version,
            address,
            joined_with,
            zone,
        },
    );
    let owner = super::moves::ownership();
    (vec(node, 0..3), vec(group(), 0..3), vec(owner, 0..3)).prop_map(|(nodes, groups, owners)| ClusterMap {
        access: None,
        nodes,
        groups,
        owners,
    })
}

pub(super) fn call() -> BoxedStrategy<OperatorCall> {
    let order = prop_oneof![
        (node(), text(), directory()).prop_map(ClusterOrder::Join),
        node().prop_map(ClusterOrder::RemoveNode),
        group().prop_map(ClusterOrder::ReserveGroup),
        group().prop_map(ClusterOrder::BootstrapGroup),
        map().prop_map(ClusterOrder::AdoptMap),
        group_id().prop_map(ClusterOrder::AbandonGroup),
    ];
    let members = (replica(), nodes(), nodes(), nodes(), nodes(), any::<bool>(), any::<bool>()).prop_map(
        |(after, add, add_witnesses, add_read_only, remove, even, cancel)| MembersCall {
            after,
            add,
            add_witnesses,
            add_read_only,
            remove,
            even,
            cancel,
        },
    );
    prop_oneof![
        members.prop_map(OperatorCall::ChangeMembers),
        order.prop_map(|order| OperatorCall::ChangeCluster(ClusterCall { order })),
        Just(OperatorCall::Cluster(NoArguments {})),
        Just(OperatorCall::Close(NoArguments {})),
        any::<u8>().prop_map(|format_version| OperatorCall::FinalizeUpgrade(FinalizeUpgradeCall { format_version })),
        Just(OperatorCall::Problems(NoArguments {})),
        (option::of(super::group::mark()), super::group::claims()).prop_map(|(of_backup, dismiss)| {
            OperatorCall::Claims(ClaimsCall { of_backup, dismiss, reason: "forged".to_owned() })
        }),
        Just(OperatorCall::Resume(NoArguments {})),
    ]
    .boxed()
}

pub(super) fn answer() -> BoxedStrategy<OperatorAnswer> {
    let result = prop_oneof![
        Just(ClusterResult::Done(Nothing {})),
        Just(ClusterResult::IdTaken(Nothing {})),
        node().prop_map(ClusterResult::AddressTaken),
        node().prop_map(ClusterResult::NoSuchNode),
        group_id().prop_map(ClusterResult::InUse),
        Just(ClusterResult::Invalid(Nothing {})),
    ];
    let done = (one_of(MembersResult::ALL), members())
        .prop_map(|(result, members)| MembersDone { result, members: members.into() });
    let problem = (".{0,8}", one_of(Impact::ALL), option::of(group_id()), option::of(node())).prop_map(
        |(text, impact, group, peer)| Problem {
            kind: text.clone(),
            impact,
            group,
            peer,
            advice: text.clone(),
            text,
            is_past: peer.is_some(),
        },
    );
    prop_oneof![
        Just(OperatorAnswer::Claims(NoArguments {})),
        vec(problem, 0..3).prop_map(|problems| OperatorAnswer::Problems(ProblemsPage { problems })),
        done.prop_map(OperatorAnswer::ChangeMembers),
        map().prop_map(|map| OperatorAnswer::Cluster(ClusterPage { map })),
        result.prop_map(|result| OperatorAnswer::ChangeCluster(ClusterDone { result })),
        one_of(CloseResult::ALL).prop_map(|result| OperatorAnswer::Close(CloseDone { result })),
        Just(OperatorAnswer::Resume(NoArguments {})),
        (one_of(FinalizeUpgradeResult::ALL), any::<u8>(), option::of(node())).prop_map(
            |(result, format_version, node)| {
                OperatorAnswer::FinalizeUpgrade(FinalizeUpgradeDone { result, format_version, node })
            }
        ),
    ]
    .boxed()
}
