//! Metrics for the cluster map and group membership.

use std::fmt;

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::Members;

use super::{Labels, MetricsSnapshot, MetricsWriter, flag};

/// A node's kind of membership in its group.
fn kind(members: &Members, node: NodeId) -> &'static str {
    match members.voter(node) {
        Some(voter) if voter.incarnation.is_witness() => "witness",
        Some(_) => "voter",
        None if members.read_only.contains(&node) => "read_only",
        None if members.retired.contains(&node) => "retired",
        None => "learner",
    }
}

impl MetricsSnapshot {
    /// The size of the cluster, according to this node's map.
    pub(super) fn cluster(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let one = |value: usize| [(Labels::new(), value as f64)];
        writer.gauges("cluster_nodes", "Nodes in this node's cluster map", one(self.map.present_nodes().count()))?;
        writer.gauges("cluster_groups", "Data groups in this node's cluster map", one(self.map.data_groups().count()))
    }

    /// The members of the groups that this node leads.
    pub(super) fn members(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let led = self.groups.iter().filter_map(|(group, view)| {
            let leader = view.leader.as_ref().filter(|leader| !leader.followers.is_empty())?;
            Some((group.to_string(), leader.members.as_deref()?, &leader.followers))
        });
        let led: Vec<_> = led.collect();
        let counts = led.iter().flat_map(|(group, members, _)| {
            ["voter", "witness", "learner", "read_only", "retired"].map(|name| {
                let count = members.nodes().filter(|node| kind(members, *node) == name).count();
                (vec![("group", group.as_str()), ("kind", name)], count as f64)
            })
        });
        writer.gauges("members", "On the leader: replicas of the group, by kind", counts)?;
        let changing =
            led.iter().map(|(group, members, _)| (vec![("group", group.as_str())], flag(!members.is_settled())));
        writer.gauges("members_changing", "On the leader: 1 while a change of members is in progress", changing)?;
        let followers = led.iter().flat_map(|(group, members, followers)| {
            followers
                .iter()
                .map(move |follower| (group, follower.node.to_string(), kind(members, follower.node), follower))
        });
        let followers: Vec<_> = followers.collect();
        let rows = followers.iter().map(|(group, node, kind, follower)| {
            (vec![("group", group.as_str()), ("member", node.as_str()), ("kind", *kind)], follower)
        });
        let lags = rows.clone().map(|(labels, follower)| (labels, follower.lag as f64));
        writer.gauges("member_lag_entries", "On the leader: chosen entries that a replica lacks", lags)?;
        let heard = rows.map(|(labels, follower)| (labels, flag(follower.is_heard)));
        writer.gauges("member_up", "On the leader: 1 if a replica has responded recently", heard)?;
        self.round_trips(writer)
    }

    /// The round trips from this node's replicas to the others.
    fn round_trips(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let mut links = Vec::new();
        for (group, view) in &self.groups {
            for link in view.leader.iter().flat_map(|leader| &leader.latency.links) {
                links.push((group.to_string(), link.node.to_string(), link.round_trip.0 as f64 / 1e6));
            }
        }
        let rows = links
            .iter()
            .map(|(group, peer, seconds)| (vec![("group", group.as_str()), ("peer", peer.as_str())], *seconds));
        writer.gauges("round_trip_seconds", "Average round trip to another replica of the group", rows)
    }

    /// The length of each witness's log on this node.
    pub(super) fn witness(&self, writer: &mut MetricsWriter<'_>) -> fmt::Result {
        let kept = self.groups.iter().filter_map(|(group, view)| {
            let replica = view.replica.as_ref().filter(|replica| replica.witness)?;
            Some((group.to_string(), replica.length.0.saturating_sub(replica.start.0) as f64))
        });
        let kept: Vec<_> = kept.collect();
        let kept = kept.iter().map(|(group, count)| (vec![("group", group.as_str())], *count));
        writer.gauges("witness_log_entries", "Entries that a witness keeps", kept)
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{Ballot, GroupId, Incarnation, ReplicaId};
    use drachma_protocol::message::members::FollowerStatus;
    use drachma_protocol::message::operator::{LeaderPhase, LeaderStatus};
    use drachma_protocol::model::Member;

    use super::*;
    use crate::monitor::group_view::GroupView;

    #[test]
    fn member_metrics_include_the_lag_of_learners() {
        let voter = |node, is_witness| Member {
            replica: ReplicaId(1),
            node: NodeId(node),
            incarnation: Incarnation::new(1, is_witness),
        };
        let mut members = Members::initial(vec![voter(1, false), voter(2, true)]);
        members.change.add.push(NodeId(10));
        let leader = LeaderStatus {
            phase: LeaderPhase::Serving,
            ballot: Ballot::default(),
            leader: Some(NodeId(1)),
            no_quorum: false,
            waiting: 0,
            in_flight: 0,
            elections: 0,
            pre_votes: 0,
            old_copies: Vec::new(),
            latency: Box::default(),
            clocks: None,
            differ: Vec::new(),
            forked: Vec::new(),
            followers: vec![FollowerStatus {
                node: NodeId(10),
                is_heard: true,
                votes: false,
                lag: 70,
                has_hole: false,
                copy: None,
            }],
            members: Some(Box::new(members)),
        };
        let groups = [(GroupId(1), GroupView { leader: Some(leader), ..GroupView::default() })].into();
        let text = MetricsSnapshot { groups, ..MetricsSnapshot::default() }.into_text();
        for line in [
            r#"drachma_member_lag_entries{group="g1",member="n10",kind="learner"} 70"#,
            r#"drachma_members{group="g1",kind="witness"} 1"#,
            r#"drachma_members_changing{group="g1"} 1"#,
        ] {
            assert!(text.contains(line), "no {line} in {text}");
        }
    }
}
