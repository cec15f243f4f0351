//! Describes the work that a cluster does in the background: moves, and replicas that catch up.

use std::collections::BTreeMap;

use drachma_admin::shard::describe;
use drachma_admin::{Admin, MemberState, replicas};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::MoveStatus;

use super::Context;

/// The moves in progress, as each replica reports them.
pub(crate) async fn moves(admin: &Admin) -> BTreeMap<(NodeId, GroupId), Vec<String>> {
    let remarks = |moves: Vec<MoveStatus>| moves.iter().filter_map(describe::summary).collect();
    drachma_admin::shard::moves(admin).await.into_iter().map(|(at, moves)| (at, remarks(moves))).collect()
}

/// The work that groups do besides serving requests, a line each: moves, and learners that catch up.
pub(crate) async fn background_work(context: &Context) -> Vec<String> {
    let admin = &context.admin();
    let (groups, moves) = tokio::join!(replicas::of_all_groups(admin), moves(admin));
    let moves = moves
        .into_iter()
        .flat_map(|((_, group), moves)| moves.into_iter().map(move |description| format!("{group}: {description}")));
    let learners = groups.iter().flat_map(|group| {
        let joining = group.replicas.iter().filter(|replica| matches!(replica.state, MemberState::Joining(_)));
        joining.map(|replica| match group.lag(replica.node) {
            Some(lag) => format!("{}: {} is a learner, {lag} entries behind", group.id, replica.node),
            None => format!("{}: {} is a learner, and does not respond", group.id, replica.node),
        })
    });
    moves.chain(learners).collect()
}
