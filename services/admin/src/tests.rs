//! Tests the properties that a service built on this crate relies on.

use drachma_protocol::ids::{GroupId, NodeId};
use tokio::time::Instant;

use crate::{
    Admin, Error, Role, audit, event, group, health, leader, member, node, placement, replay, replicas, reshard,
    restart, shard,
};

async fn call_every_operation(
    admin: Admin,
    spec: group::GroupSpec,
    mut reader: replay::ReplicaLogReader,
) -> Result<(), Error> {
    let admin = &admin;
    let node = NodeId(1);
    let group = GroupId(1);
    let pace = shard::MovePace::default();
    replicas::of_all_groups(admin).await;
    health::Health::take(admin).await;
    leader::hand_over(admin, group, node).await?;
    reader.next(admin).await?;
    audit::audit(admin.client(), None, Vec::new().into_iter(), audit::SETTLE_TIMEOUT).await;

    node::list(admin).await?;
    node::statuses(admin).await;
    node::remove(admin, &[node]).await?;
    node::sync(admin, node, node).await?;

    let steps = restart::plan(admin, &[], false).await?;
    let wait = std::time::Duration::ZERO;
    restart::prepare(admin, &steps[0], &[], wait, |_| {}).await?;
    restart::await_return(admin, node, Instant::now(), wait, |_| {}).await?;

    reshard::current_placement(admin).await?;
    reshard::sample(admin, drachma_protocol::time::Date(0), |_| {}).await?;
    reshard::PlanReview::take(admin, &[]).await?;
    reshard::stop(admin, shard::StopAction::Pause, |_, _| {}).await?;

    shard::moves(admin).await;
    shard::stop(admin, &[shard::ShardSelection::All], shard::StopAction::Pause, |_| {}).await?;
    shard::ShardMovePlan::balance(admin, &[]).await?;
    let request =
        shard::ShardMovePlan::move_to(admin, &[shard::ShardSelection::All], group).await?.event().expect("never run");
    event::EventWatcher::submit(admin, request.clone()).await?.follow(admin, event::FollowUntil::Ended, |_| {}).await?;
    event::EventWatcher::direct(admin, request).await?;
    event::EventWatcher::get(admin, 1).await?;
    event::list(admin, 1).await?;
    event::control(admin, 1, event::EventControl::Pause).await?;
    placement::show(admin, None).await?;
    placement::set(admin, Vec::new()).await?;
    placement::mark(admin, &[node], None).await?;
    placement::ResetPlan::plan(admin).await?.execute(admin, |_| {}).await?;

    member::MembershipPlan::add(admin, group, &[node], Role::Voter, false).await?;
    member::MembershipPlan::remove(admin, group, &[node], false).await?.steps()[0].estimate(admin).await?;
    member::MembershipPlan::replace(admin, node, node).await?;
    member::MembershipPlan::drain(admin, &[node], &[]).await?;
    member::cancel(admin, group).await?;
    member::disk::groups(admin, node).await?;
    member::disk::admit(admin, group, node, Instant::now()).await?;

    group::relocate(admin, &spec).await?;
    group::resume(admin, group, |_| {}).await?;
    group::dismiss(admin, group, &[], "", false).await?;
    group::AdditionPlan::plan(admin, &spec, false).await?;
    if let group::RemovalPlan::Working { rebalance, .. } = group::RemovalPlan::plan(admin, group).await? {
        rebalance.forecast(admin, pace).await?;
    }
    Ok(())
}

/// The compiler does the checking.
#[test]
fn every_operation_can_be_spawned() {
    fn can_spawn<A, B, C, F: Future<Output: Send> + Send + 'static>(_: fn(A, B, C) -> F) {}
    can_spawn(call_every_operation);
}
