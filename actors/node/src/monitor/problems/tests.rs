//! Tests how problems are derived and reported, and that each kind has one alert.

use std::collections::BTreeSet;

use drachma_protocol::message::damage::Hole;
use drachma_protocol::message::erasure::ErasureStatus;
use drachma_protocol::message::load::{DeadNode, GroupLoadStatus, PlacementStatus};
use drachma_protocol::message::members::FollowerStatus;
use drachma_protocol::message::operator::LinkStatus;
use drachma_protocol::message::operator::{ClockStatus, ClocksStatus, LeaderPhase, LeaderStatus, ReplicaStatus};
use drachma_protocol::message::placer::{EventSummary, EventsPage, PlacementPage};
use drachma_protocol::placement::cluster::ClusterOrder;
use drachma_protocol::placement::event::{ClusterEventKind, EventAuthor, EventState};
use drachma_protocol::time::Date;

use super::*;
use crate::monitor::metrics::MetricsSnapshot;
use crate::storage::DiskSpace;
use crate::testing::{follower, map};

const SECOND: u64 = 1_000_000;

/// The problems of n1, a voter of g1, after it has been in one state for some seconds.
fn after(seconds: u64, change: impl Fn(&mut NodeHealth, &mut LeaderStatus, &mut ReplicaStatus)) -> ProblemTracker {
    let mut health = NodeHealth::default();
    let (mut leader, mut replica) = follower();
    change(&mut health, &mut leader, &mut replica);
    let view = GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() };
    let mut problems = ProblemTracker::default();
    let views = [(GroupId(1), view)].into();
    let map = map(&[1, 2].map(|node| (node, format!("a:{node}"))), &[1]);
    for second in 0..=seconds {
        problems.update(Time(second * SECOND), NodeId(1), &map, &health, &views);
    }
    problems
}

fn names(problems: Vec<Problem>) -> String {
    problems.into_iter().map(|problem| problem.kind).collect::<Vec<_>>().join(" ")
}

/// A memory status from sizes in MiB.
fn memory(resident: u64, budget: u64, is_full: bool) -> drachma_protocol::message::memory::MemoryStatus {
    let resident = resident << 20;
    let budget = budget << 20;
    drachma_protocol::message::memory::MemoryStatus { budget, resident, is_full }
}

fn add_claim(replica: &mut ReplicaStatus, is_confirmed: bool) {
    use drachma_protocol::log::claim::{Claim, ClaimSource};
    replica.claims.add(Claim { is_confirmed, ..Claim::new(ClaimSource::BACKUP, Default::default()) });
}

#[test]
fn each_fault_is_one_problem() {
    let found = |change: fn(&mut NodeHealth, &mut LeaderStatus, &mut ReplicaStatus)| names(after(60, change).lasting());
    assert_eq!(found(|_, _, _| {}), "");
    assert_eq!(found(|health, _, _| health.stalled = Span(SECOND)), "");
    assert_eq!(found(|health, _, _| health.stalled = Span(2 * SECOND)), "node_slow");
    assert_eq!(found(|health, _, _| health.slow_syncs = Some(Span(SECOND))), "slow_disk");
    const LONG: LinkStatus =
        LinkStatus { node: NodeId(2), round_trip: Span(SECOND), usual: Span(SECOND), is_slow: false };
    assert_eq!(found(|_, leader, _| leader.latency.links.push(LONG)), "");
    assert_eq!(found(|_, leader, _| leader.latency.links.push(LinkStatus { is_slow: true, ..LONG })), "slow_link");
    assert_eq!(found(|health, _, _| health.lossy_links = [(NodeId(2), 10)].into()), "slow_link");
    const LOW: DiskSpace = DiskSpace { log: 1, free: 6, total: 24, reserve: 8 };
    assert_eq!(found(|health, _, _| health.space = Some(LOW)), "disk_low");
    assert_eq!(found(|health, _, _| health.space = Some(DiskSpace { free: 5, ..LOW })), "disk_full disk_low");
    assert_eq!(found(|health, _, _| health.links = vec![(NodeId(2), false), (NodeId(3), true)]), "link_down");
    assert_eq!(found(|health, _, _| health.certificate_expires = Some(0)), "certificate_refused");
    assert_eq!(found(|health, _, _| health.certificate_due = vec!["it expires".to_owned()]), "certificate_due");
    assert_eq!(found(|health, _, _| health.untrusted_https = Some("CN=Other".to_owned())), "certificate_refused");
    assert_eq!(found(|health, _, _| health.is_revoked = true), "certificate_refused");
    assert_eq!(found(|health, _, _| health.has_lost_lines = true), "node_warning");
    assert_eq!(found(|_, leader, _| leader.leader = None), "no_leader");
    assert_eq!(found(|_, leader, _| (leader.leader, leader.no_quorum) = (None, true)), "no_leader");
    assert_eq!(found(|_, leader, _| leader.differ.push(NodeId(2))), "data_at_risk");
    assert_eq!(found(|_, leader, _| leader.forked.push(NodeId(2))), "data_at_risk");
    assert_eq!(found(|_, _, replica| add_claim(replica, false)), "");
    assert_eq!(found(|_, _, replica| add_claim(replica, true)), "data_at_risk");
    assert_eq!(found(|_, _, replica| replica.lacks_space = 1), "disk_low");
    assert_eq!(found(|health, _, _| health.unverified = vec![(GroupId(2), NodeId(9))]), "config_stale");
    assert_eq!(found(|health, _, _| health.has_kept_replica = true), "node_warning");
    assert_eq!(found(|health, _, _| health.erasure = Some(ErasureStatus::default())), "");
    assert_eq!(
        found(|health, _, _| health.erasure = Some(ErasureStatus { is_late: true, ..ErasureStatus::default() })),
        "erasure_stalled"
    );
    assert_eq!(
        found(|_, leader, replica| (leader.leader, replica.quarantined) = (None, Some(replica.applied))),
        "quarantined"
    );
    assert_eq!(found(|_, leader, replica| (leader.leader, replica.supported_format) = (None, 0)), "not_voting");
    assert_eq!(found(|_, _, replica| replica.foreign = true), "not_voting");
    assert_eq!(found(|_, _, replica| replica.maybe_truncated = true), "data_at_risk");
    assert_eq!(found(|_, _, replica| (replica.used.accounts, replica.capacity.accounts) = (8, 10)), "near_limit");
    assert_eq!(found(|_, _, replica| replica.ledgers.with_accounts = 13_107), "");
    assert_eq!(found(|_, _, replica| replica.ledgers.with_accounts = 13_108), "near_limit");
    assert_eq!(found(|_, _, replica| replica.ledgers.with_closings = 13_108), "near_limit");
    assert_eq!(found(|_, _, replica| replica.holds.open = 8), "", "0 means no limit");
    assert_eq!(found(|_, _, replica| (replica.holds.open, replica.holds.limit) = (8, 10)), "near_limit");
    assert_eq!(found(|health, _, _| health.memory = Some(memory(799, 1_000, false))), "");
    assert_eq!(found(|health, _, _| health.memory = Some(memory(800, 1_000, false))), "memory_low");
    assert_eq!(found(|health, _, _| health.memory = Some(memory(1, 511, false))), "memory_low");
    assert_eq!(found(|health, _, _| health.memory = Some(memory(950, 1_000, true))), "memory_full memory_low");
}

#[test]
fn a_recognised_old_disk_is_reported_with_and_without_a_leader() {
    use drachma_protocol::ids::{Incarnation, ReplicaId};
    use drachma_protocol::model::{Member, Members};

    let about_copies = |change: fn(&mut LeaderStatus)| -> Vec<_> {
        let problems = after(0, |_, leader, _| change(leader)).lasting().into_iter();
        problems.filter(|problem| problem.text.contains("old cop")).map(|problem| problem.peer).collect()
    };
    assert_eq!(about_copies(|_| {}), []);
    assert_eq!(about_copies(|leader| (leader.leader, leader.old_copies) = (None, vec![NodeId(1)])), [Some(NodeId(1))]);
    assert_eq!(about_copies(|leader| leader.old_copies = vec![NodeId(1), NodeId(2)]), [None], "the group goes on");
    let with_dismissed_voter = |leader: &mut LeaderStatus| {
        let voter = Member { replica: ReplicaId(2), node: NodeId(2), incarnation: Incarnation(1 << 8).vacated() };
        leader.phase = LeaderPhase::Serving;
        leader.members = Some(Box::new(Members::initial(vec![voter])));
    };
    assert_eq!(about_copies(with_dismissed_voter), [Some(NodeId(2))]);
}

#[test]
fn a_low_disk_names_its_threshold_or_the_possible_causes() {
    let text = |free: u64| {
        let space = DiskSpace { log: 1, free, total: 1088 << 20, reserve: 8 };
        let problems = after(0, |health, _, _| health.space = Some(space)).current();
        problems.into_iter().find(|problem| problem.kind == "disk_low").unwrap().text
    };
    assert_eq!(text(1014 << 20), "disk nearly full: 1014 of 1088 MiB free, should have 1024 MiB");
    assert_eq!(text(0), "disk nearly full: out of space, inodes or quota");
}

#[test]
fn a_node_warns_before_it_would_lower_a_limit_to_what_its_group_has() {
    let found = |mebibytes: u64, groups: &[u16]| {
        let mut health = NodeHealth::default();
        let (leader, mut replica) = follower();
        health.settings.budget = Some(mebibytes << 20);
        replica.used.accounts = 300_000;
        replica.capacity.accounts = 403_229;
        let view = GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() };
        let mut problems = ProblemTracker::default();
        let views = [(GroupId(1), view)].into();
        let map = map(&[1, 2].map(|node| (node, format!("a:{node}"))), groups);
        problems.update(Time(0), NodeId(1), &map, &health, &views);
        problems
            .current()
            .iter()
            .find(|problem| problem.kind == "near_limit")
            .map(|problem| problem.text.clone())
            .unwrap_or_default()
    };
    let warning = "148% of [limits] accounts once this node restarts or leads";
    assert_eq!(found(512, &[1]), "");
    assert_eq!(found(512, &[1, 2]), warning, "it has got another group");
    assert_eq!(found(256, &[1]), warning, "it is smaller than the leader");
}

#[test]
fn damage_takes_a_replica_or_its_group_out_of_service_only_if_that_cannot_continue() {
    let found = |change: &dyn Fn(&mut ReplicaStatus)| {
        let problems = after(2, |_, _, replica| change(replica)).current();
        problems
            .iter()
            .map(|problem| format!("{} {:?}: {}", problem.kind, problem.impact, problem.text))
            .collect::<Vec<_>>()
            .join(" | ")
    };
    let with = |hole: &Hole, waits: bool| {
        found(&|replica| {
            replica.damage.add(hole.clone());
            replica.chosen.0 += u64::from(waits);
        })
    };
    let rows = Hole::range("rows", 64..128);
    assert_eq!(with(&rows, false), "disk_damaged Warning: damaged, being repaired: rows 64 to 127");
    assert_eq!(with(&rows, true), "disk_damaged Replica: damaged, being repaired: rows 64 to 127; applying waits");
    assert_eq!(
        with(&Hole::covered("the snapshot"), true),
        "disk_damaged Warning: damaged, being repaired: the snapshot"
    );
    let lost = rows.lost_if(true);
    assert_eq!(with(&lost, false), "data_at_risk Warning: no replica has a good copy of rows 64 to 127");
    assert!(with(&lost, true).starts_with("data_at_risk Group: "));
    assert!(with(&lost, true).ends_with("; applying waits; the node's log grows until this ends"));
    assert!(found(&|replica| replica.is_restoring = true).starts_with("disk_damaged Replica: no state"));
    assert!(found(&|replica| replica.damage.found = 10).contains("disk_failing Warning"));
}

#[test]
fn repaired_damage_is_a_warning_for_a_day() {
    let mut problems = after(0, |health, _, _| {
        health.damage.found = 1;
        health.damage.add(Hole::covered("map"));
    });
    assert!(problems.take_new_damage() && !problems.take_new_damage());
    let mut health = NodeHealth::default();
    health.damage.found = 1;
    let are_past = |problems: &ProblemTracker| {
        problems
            .lasting()
            .iter()
            .filter(|problem| problem.kind == "disk_damaged")
            .map(|problem| problem.is_past)
            .collect::<Vec<_>>()
    };
    assert_eq!(are_past(&problems), [false]);
    for (second, expected) in [(1, &[true][..]), (86_399, &[true]), (86_400, &[])] {
        problems.update(Time(second * SECOND), NodeId(1), &ClusterMap::default(), &health, &BTreeMap::new());
        assert_eq!(are_past(&problems), expected, "after {second} s");
    }
}

#[test]
fn a_placement_group_without_a_leader_is_a_problem_of_its_own_kind() {
    let map = map(&[1, 2].map(|node| (node, format!("a:{node}"))), &[1]).with_placement_group();
    let placement = map.placement_group().unwrap();
    let voter = placement.voters[0];
    let other = NodeId(1);
    let found = |node, has_leader: bool, links| {
        let view = |has_leader: bool| {
            let (mut leader, replica) = follower();
            leader.leader = leader.leader.filter(|_| has_leader);
            leader.no_quorum = !has_leader;
            GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() }
        };
        let views = [(GroupId(1), view(true)), (placement.group, view(has_leader))].into();
        let mut problems = ProblemTracker::default();
        let health = NodeHealth { links, ..NodeHealth::default() };
        for second in [0, 60] {
            problems.update(Time(second * SECOND), node, &map, &health, &views);
        }
        names(problems.lasting())
    };
    assert_eq!([true, false].map(|has_leader| found(voter, has_leader, Vec::new())), ["", "placement_down"]);
    assert_eq!([true, false].map(|is_up| found(other, false, vec![(voter, is_up)])), ["", "link_down placement_down"]);
}

#[test]
fn clocks_that_disagree_stop_only_a_group_without_a_date() {
    let found = |date| {
        let problems = after(60, |_, leader, _| {
            let clocks = [(1, -3_000_000), (2, 0)].map(|(node, ahead)| ClockStatus { node: NodeId(node), ahead });
            leader.phase = LeaderPhase::Serving;
            leader.clocks = Some(Box::new(ClocksStatus { date: Date(date), agree: false, clocks: clocks.to_vec() }));
        });
        problems.current().pop().map(|problem| (problem.impact, problem.text)).unwrap()
    };
    let refusal = "refuses writes, because its clocks have never agreed: n1 -3.0 s, n2 +0.0 s";
    assert_eq!(found(0), (Impact::Group, refusal.to_owned()));
    assert_eq!(found(1), (Impact::Warning, "clocks disagree: n1 -3.0 s".to_owned()));
}

#[test]
fn a_peer_whose_certificate_is_refused_is_not_called_down() {
    let problems = after(60, |health, leader, _| {
        let node = NodeId(2);
        health.links = vec![(node, false)];
        health.refusals = [(node, "it has expired".to_owned())].into();
        leader.phase = LeaderPhase::Serving;
        leader.followers =
            vec![FollowerStatus { node, is_heard: false, votes: true, lag: 0, has_hole: false, copy: None }];
    });
    let texts: Vec<String> = problems.lasting().into_iter().map(|problem| problem.text).collect();
    assert_eq!(texts, ["n2 runs, but the link to it is refused: it has expired"]);
}

#[test]
fn a_leader_reports_a_lagging_or_silent_member_with_advice() {
    let leads = |is_heard, lag| {
        let problems = after(60, |_, leader, _| {
            leader.phase = LeaderPhase::Serving;
            leader.followers =
                vec![FollowerStatus { node: NodeId(2), is_heard, votes: true, lag, has_hole: false, copy: None }];
        });
        problems.current().pop().map(|problem| format!("{}; {}", problem.text, problem.advice))
    };
    assert_eq!(leads(true, 1_000), None);
    assert!(leads(true, 1_001).unwrap().starts_with("n2 is 1001 entries behind; check the disk and network of n2"));
    assert!(leads(false, 0).unwrap().ends_with("run `drachma group member replace n2 NEW`"));
}

#[test]
fn the_placer_reports_dead_nodes_and_stuck_events_as_problems_and_metrics() {
    let dead = |node, obstacle: Option<&str>| DeadNode { node: NodeId(node), obstacle: obstacle.map(str::to_owned) };
    let groups = vec![GroupLoadStatus { group: GroupId(1), leader: NodeId(1), busy: 78, load: 9, of_mean: 160 }];
    let overloaded = Some(GroupId(1));
    let dead = vec![dead(2, Some("there is no spare")), dead(3, None)];
    let placement_status = PlacementStatus { groups, overloaded, dead, ..PlacementStatus::default() };
    let (policy, marks) = Default::default();
    let placement = Some(
        PlacementPage { policy, marks, oldest: 1, newest: 43, configuration: None, status: placement_status }.into(),
    );
    let event = |number, silence| EventSummary {
        number,
        kind: ClusterEventKind::Drain,
        state: EventState::Running,
        by: EventAuthor::User(None),
        subject: String::new(),
        reason: String::new(),
        steps: 4,
        done: 1,
        skipped: 0,
        detail: "no response from n5".to_owned(),
        submitted: Date(0),
        changed: Date(SECOND),
        silence: Span(silence * SECOND),
    };
    let events = Some(EventsPage { events: vec![event(8, 29), event(7, 30)], date: Date(61 * SECOND) });
    let (leader, replica) = follower();
    let view = GroupView { leader: Some(leader), replica: Some(replica), placement, events, ..GroupView::default() };
    let mut problems = ProblemTracker::default();
    let groups = [(GroupId(1), view)].into();
    let map = map(&[1, 2].map(|node| (node, format!("a:{node}"))), &[1]);
    problems.update(Time(0), NodeId(1), &map, &NodeHealth::default(), &groups);
    assert_eq!(
        problems.lasting().into_iter().map(|problem| problem.text).collect::<Vec<_>>(),
        ["n2 is dead and is not replaced: there is no spare", "event 7 (drain) is stuck: no response from n5"]
    );
    let text = MetricsSnapshot { groups, ..Default::default() }.into_text();
    for sample in [
        "drachma_configuration 43",
        r#"drachma_placement_mode{balance="advise",repair="on"} 1"#,
        r#"drachma_group_load_to_mean_ratio{group="g1"} 1.6"#,
        r#"drachma_group_overloaded{group="g1"} 1"#,
        r#"drachma_dead_node{peer="n2",replaceable="false"} 1"#,
        r#"drachma_events{state="running"} 2"#,
        "drachma_events_stuck 1",
        r#"drachma_event_progress_ratio{event="7",kind="drain"} 0.25"#,
        r#"drachma_event_idle_seconds{event="7",kind="drain"} 60"#,
    ] {
        assert!(text.contains(sample), "no {sample} in {text}");
    }
}

#[test]
fn an_election_is_no_problem_and_a_short_fault_raises_no_alert() {
    let electing = after(2, |_, leader, _| leader.leader = None);
    assert_eq!((names(electing.current()), names(electing.lasting())), (String::new(), String::new()));
    let mut cut_off = after(2, |_, leader, _| leader.no_quorum = true);
    assert_eq!((names(cut_off.current()), names(cut_off.lasting())), ("no_leader".to_owned(), String::new()));
    cut_off.update(Time(3 * SECOND), NodeId(1), &ClusterMap::default(), &NodeHealth::default(), &BTreeMap::new());
    assert_eq!(cut_off.current(), []);
}

#[test]
fn elections_are_a_problem_if_they_keep_being_needed() {
    let mut elections = ElectionTracker::default();
    let mut check = |second: u64, count, has_leader: bool| {
        let (status, _) = follower();
        let status = LeaderStatus { elections: count, leader: status.leader.filter(|_| has_leader), ..status };
        elections.check(Time(second * SECOND), &status).unwrap_or_default()
    };
    assert_eq!([check(0, 3, false), check(1, 4, false)], ["", ""], "an outage is reported as such");
    assert_eq!(check(2, 40, true), "");
    // That outage and three more failovers stay below the threshold. A fifth reaches it, until the first is two minutes
    // old.
    assert_eq!([41, 42, 43, 43].map(|count| check(50, count, true)), [""; 4]);
    assert!(check(121, 44, true).contains("5 times in two minutes"));
    assert_eq!(check(122, 44, true), "");
}

#[test]
fn an_event_counts_for_two_minutes() {
    let mut recent = RecentGrowth::default();
    let seen =
        [(0, 0), (1, 1), (1, 120), (1, 121), (2, 122)].map(|(count, at)| recent.has_grown(count, Time(at * SECOND)));
    assert_eq!(seen, [false, true, true, false, true]);
}

#[test]
fn the_causes_of_a_kind_have_their_own_texts_and_delays_but_one_series() {
    let both = |seconds| {
        after(seconds, |_, leader, replica| {
            leader.forked.push(NodeId(2));
            replica.maybe_truncated = true;
        })
    };
    let texts = |problems: Vec<Problem>| problems.into_iter().map(|problem| problem.text).collect::<Vec<_>>();
    assert_eq!(texts(both(0).lasting()), ["the log contradicts that of n2"]);
    assert_eq!(texts(both(5).lasting()), ["the log contradicts that of n2", "log tail may be lost, not voting"]);

    let problems = after(0, |health, _, _| (health.has_lost_lines, health.has_oversized) = (true, true)).lasting();
    assert_eq!(names(problems.clone()), "node_warning node_warning");
    let text = MetricsSnapshot { node: NodeId(1), problems, ..Default::default() }.into_text();
    let series: Vec<&str> = text.lines().filter(|line| line.starts_with("drachma_problem")).collect();
    assert_eq!(series, [r#"drachma_problem{kind="node_warning",impact="warning",node="n1"} 1.0"#]);
}

#[test]
fn a_preferred_zone_without_a_node_is_a_warning() {
    let mut map = map(&[(1, "a:1".to_owned())], &[]);
    map.order(ClusterOrder::PreferZones(map.next_leader_zones(vec!["typo".to_owned()])));
    let found = find::all(NodeId(1), &map, &NodeHealth::default(), &Default::default());
    assert!(found.iter().any(|problem| problem.text.contains("`typo`")));
}

#[test]
fn a_voter_says_of_each_data_group_whether_it_has_a_leader() {
    let series = |change: fn(&mut LeaderStatus)| {
        let (mut leader, replica) = follower();
        change(&mut leader);
        let view = GroupView { leader: Some(leader), replica: Some(replica), ..GroupView::default() };
        let groups = [(GroupId(1), view)].into();
        // The thread of g2 does not respond.
        let map = map(&[(1, "a:1".to_owned())], &[1, 2]).with_placement_group().into();
        let text = MetricsSnapshot { node: NodeId(1), map, groups, ..Default::default() }.into_text();
        text.lines().filter_map(|line| line.strip_prefix("drachma_has_leader")).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(series(|_| {}), r#"{group="g1"} 1.0 {group="g2"} 0.0"#);
    assert_eq!(series(|leader| leader.leader = None), r#"{group="g1"} 0.0 {group="g2"} 0.0"#);
}

const RULES: &str = include_str!("../../../../../deploy/prometheus/alerts.yml");
const RUNBOOK: &str = include_str!("../../../../../docs/operations/runbook.md");

/// An alert of `RULES`.
struct Alert {
    name: &'static str,
    /// The kinds that make it fire. Lines with `unless` name those that hide it.
    kinds: Vec<&'static str>,
    /// The anchor of its section in the runbook.
    anchor: &'static str,
}

fn alerts() -> Vec<Alert> {
    let parse = |text: &'static str| {
        let (rule, link) = text.split_once("runbook.md#").unwrap();
        let lines = rule.lines().filter(|line| !line.contains("unless"));
        let selectors = lines.flat_map(|line| line.split("drachma:problem{kind=").skip(1));
        let kinds = selectors.flat_map(|selector| selector.split('"').nth(1).unwrap().split('|')).collect();
        Alert { name: rule.lines().next().unwrap(), kinds, anchor: link.lines().next().unwrap() }
    };
    RULES.split("- alert: ").skip(1).map(parse).collect()
}

#[test]
fn every_kind_reaches_exactly_one_alert_whose_section_of_the_runbook_names_it() {
    let recorded = RULES.split("labels: { kind: ").skip(1).map(|rest| rest.split_once(' ').unwrap().0);
    let known: BTreeSet<&str> = kinds::ALL.iter().map(|kind| kind.name).chain(recorded).collect();
    let alerts = alerts();
    for kind in &known {
        let reached: Vec<&str> =
            alerts.iter().filter(|alert| alert.kinds.contains(kind)).map(|alert| alert.name).collect();
        assert_eq!(reached.len(), 1, "`{kind}` reaches {reached:?}");
    }
    for Alert { name, kinds, anchor } in alerts {
        let has_anchor = |section: &&str| section.lines().next().unwrap().to_lowercase().replace(' ', "-") == anchor;
        let section = RUNBOOK.split("\n## ").find(has_anchor).unwrap_or_else(|| panic!("no section for {name}"));
        for kind in kinds {
            assert!(known.contains(kind), "{name} waits for `{kind}`, which nothing reports");
            assert!(section.contains(&format!("`{kind}`")), "the section of {name} does not name `{kind}`");
        }
    }
}
