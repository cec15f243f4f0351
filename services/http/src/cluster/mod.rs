//! Surveys the cluster for `GET /v1/cluster`. No part needs a quorum, so that the console works during an outage. The
//! data of a node or group that does not respond is left out.

pub(crate) mod in_doubt;
pub(crate) mod report;

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use drachma_admin::event::{self, EventState, EventSummary, EventWatcher, Goal};
use drachma_admin::health::{Health, HealthFinding};
use drachma_admin::placement::{PlacementOverview, PlacementStatus};
use drachma_admin::replicas::{Absence, SurveyedGroup, SurveyedReplica};
use drachma_admin::shard::{self, describe};
use drachma_admin::{Admin, node};
use drachma_client::Client;
use drachma_client::books::Books;
use drachma_formats::date;
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::activity::{ActivityInterval, PERIOD};
use drachma_protocol::message::operator::{MoveStatus, NodeStatus};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::event::EventAuthor;
use drachma_protocol::time::Date;

pub(crate) use report::ClusterReport;
use report::{
    Activity, ActivityPeriod, ClusterEvent, ClusterGroup, ClusterMove, ClusterNode, ClusterProblem, ClusterReplica,
    ClusterShard,
};

/// The longest wait for one response. A node that takes longer is reported as absent.
const TIMEOUT: Duration = Duration::from_secs(2);
const ENDED_EVENTS: u32 = 20;
const PERIOD_SECONDS: u64 = PERIOD.as_millis() / 1_000;

/// Asks all nodes, with the rights of the client's user, who must be an operator.
pub(crate) async fn survey(client: &Client, books: &Books, activity_seconds: u32) -> ClusterReport {
    let admin = &Admin::new(client.clone(), TIMEOUT);
    let now = Date(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64);
    let with_health = async {
        let health = Health::take(admin).await;
        let (in_doubt, placement) =
            tokio::join!(in_doubt::list(admin, books, &health), Placement::take(admin, &health));
        (health, in_doubt, placement)
    };
    let ((health, in_doubt, placement), map, statuses, shards, moves, periods) = tokio::join!(
        with_health,
        client.cluster_map(TIMEOUT),
        node::statuses(admin),
        shard::ShardSurvey::take(admin),
        shard::moves(admin),
        node::activity(admin, now, activity_seconds.div_ceil(PERIOD_SECONDS as u32)),
    );
    let groups: Vec<SurveyedGroup> = health.groups.iter().chain(&health.placement).cloned().collect();
    let nodes =
        health.nodes.iter().map(|(id, address)| node_of(admin, *id, address, map.as_ref().ok(), &statuses, &groups));
    let shard = |shard: shard::SurveyedShard<'_>| ClusterShard {
        id: shard.id.to_string(),
        group: shard.ownership.owner.to_string(),
        accounts: shard.size.map(|size| size.accounts),
        keys: shard.size.map(|size| size.keys),
        disk_bytes: shard.size.map(|size| size.disk_bytes),
    };
    ClusterReport {
        name: client.map().name,
        at: date::show(now.0),
        nodes: nodes.collect(),
        groups: groups.iter().map(|group| group_of(group, &health, &placement.status)).collect(),
        shards: shards.shards().map(shard).collect(),
        moves: moves_of(&moves, &placement.planned, &shards),
        events: placement.events.map(|events| events.into_iter().map(event_of).collect()),
        problems: health.findings().into_iter().map(problem_of).collect(),
        in_doubt,
        activity: Activity { period_seconds: PERIOD_SECONDS, data: periods.iter().map(period_of).collect() },
    }
}

/// What only the leader of the placement group knows.
#[derive(Default)]
struct Placement {
    status: PlacementStatus,
    events: Option<Vec<EventSummary>>,
    /// The target of each shard that the running event has yet to move.
    planned: BTreeMap<ShardId, GroupId>,
}

impl Placement {
    async fn take(admin: &Admin, health: &Health) -> Placement {
        if health.placement_outage().is_some() {
            return Placement::default();
        }
        let (overview, events) = tokio::join!(PlacementOverview::take(admin), event::list(admin, ENDED_EVENTS));
        let mut planned = BTreeMap::new();
        if let Some(running) = events.iter().flatten().find(|summary| summary.state == EventState::Running)
            && let Ok(watcher) = EventWatcher::get(admin, running.number).await
        {
            let open = watcher.event().goals().filter(|(_, step)| !step.stage.has_ended());
            for (goal, _) in open {
                if let Goal::Move(shard_move) = goal {
                    planned.insert(shard_move.shard, shard_move.to);
                }
            }
        }
        Placement {
            status: overview.map(|overview| overview.page.status).unwrap_or_default(),
            events: events.ok(),
            planned,
        }
    }
}

fn node_of(
    admin: &Admin,
    id: NodeId,
    address: &str,
    map: Option<&ClusterMap>,
    statuses: &BTreeMap<NodeId, NodeStatus>,
    groups: &[SurveyedGroup],
) -> ClusterNode {
    let erasure = statuses.get(&id).and_then(|status| status.erasure.as_ref());
    ClusterNode {
        id: id.to_string(),
        address: address.to_owned(),
        zone: map.and_then(|map| map.node(id)?.zone.clone()),
        state: match admin.absence(groups, id) {
            _ if statuses.contains_key(&id) => "up",
            Absence::Down => "down",
            Absence::Unreachable => "unreachable",
            Absence::Refused => "refused",
        },
        uptime_seconds: statuses.get(&id).map(|status| status.uptime / 1_000_000),
        sync_us: statuses.get(&id).and_then(|status| status.sync_time).map(|time| time.0),
        erased_before: erasure.filter(|erasure| erasure.before > Date(0)).map(|erasure| date::show(erasure.before.0)),
    }
}

fn group_of(group: &SurveyedGroup, health: &Health, placement_status: &PlacementStatus) -> ClusterGroup {
    let figures = placement_status.groups.iter().find(|figures| figures.group == group.id);
    let replica = |replica: &SurveyedReplica| ClusterReplica {
        node: replica.node.to_string(),
        role: replica.state.role(),
        responds: replica.status.is_some(),
        lag: group.lag(replica.node),
        round_trip_us: group.round_trip(replica.node).map(|time| time.0),
        change: replica.state.describe_change(),
    };
    ClusterGroup {
        id: group.id.to_string(),
        placement: group.is_placement,
        outage: health.outage(group),
        leader: group.leader().map(|(node, _)| node.to_string()),
        tolerates: health.tolerance(group) as u64,
        change: group.members.as_ref().and_then(|members| members.describe_change()),
        replicas: group.replicas.iter().map(replica).collect(),
        load: figures.map(|figures| figures.load),
        busy_percent: figures.map(|figures| figures.busy),
        disk_bytes: group.disk_bytes(),
    }
}

fn moves_of(
    reported: &BTreeMap<(NodeId, GroupId), Vec<MoveStatus>>,
    planned: &BTreeMap<ShardId, GroupId>,
    shards: &shard::ShardSurvey,
) -> Vec<ClusterMove> {
    let all = reported.iter().flat_map(|((_, group), moves)| moves.iter().map(move |status| (*group, status)));
    let begun: Vec<_> = all.filter(|(_, status)| shard::is_in_progress(status)).collect();
    let running = begun.iter().map(|(from, status)| ClusterMove {
        shard: (status.shard != ShardId::NONE).then(|| status.shard.to_string()),
        from: from.to_string(),
        to: status.target.to_string(),
        phase: describe::phase(status.phase),
        bytes: status.bytes,
        detail: describe::detail(status),
    });
    let waiting = shards.shards().filter_map(|shard| {
        let from = shard.ownership.owner;
        let to = *planned.get(&shard.id)?;
        (from != to && begun.iter().all(|(_, status)| status.shard != shard.id)).then(|| ClusterMove {
            shard: Some(shard.id.to_string()),
            from: from.to_string(),
            to: to.to_string(),
            phase: "planned",
            bytes: 0,
            detail: None,
        })
    });
    running.chain(waiting).collect()
}

fn event_of(event: EventSummary) -> ClusterEvent {
    ClusterEvent {
        number: event.number,
        kind: event.kind.to_string(),
        state: event.state.to_string(),
        by: match event.by {
            EventAuthor::User(user) => user.map(|user| user.as_str().to_owned()),
            EventAuthor::Placer(_) => Some("placer".to_owned()),
        },
        subject: event.subject,
        reason: event.reason,
        detail: event.detail,
        steps: event.steps.into(),
        done: event.done.into(),
        submitted_at: date::show(event.submitted.0),
        changed_at: date::show(event.changed.0),
    }
}

fn problem_of(finding: HealthFinding) -> ClusterProblem {
    ClusterProblem {
        outage: finding.is_outage(),
        kind: finding.kind,
        node: finding.node.map(|node| node.to_string()),
        group: finding.group.map(|group| group.to_string()),
        detail: finding.detail,
        advice: finding.advice,
    }
}

fn period_of(period: &ActivityInterval) -> ActivityPeriod {
    let [p50_us, p99_us] = [50, 99].map(|percent| period.percentile(percent).map(|latency| latency.0));
    ActivityPeriod {
        at: date::show(period.end().0),
        committed: period.committed,
        rejected: period.rejected,
        p50_us,
        p99_us,
    }
}
