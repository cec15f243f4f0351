//! Describes the placer's conclusions for `cluster placement` and `status`: load, advice, dead nodes and zones.

use drachma_admin::placement::{PlacementOverview, PlacementStatus};
use drachma_protocol::message::load::DeadNode;
use serde_json::{Value, json};

use super::output::{self, Cell};

/// The titles of the columns of [`cells`].
pub(crate) const COLUMNS: [&str; 3] = ["busy_percent", "load", "percent_of_mean"];

/// The load of a group, if it is known.
pub(crate) fn cells(status: &PlacementStatus, group: drachma_protocol::ids::GroupId) -> [Cell; 3] {
    match status.groups.iter().find(|stats| stats.group == group) {
        Some(stats) => [stats.busy.into(), stats.load, stats.of_mean].map(Cell::number),
        None => [Cell::None, Cell::None, Cell::None],
    }
}

/// A sentence for each thing that an operator should know; none if all is well.
pub(crate) fn lines(status: &PlacementStatus) -> Vec<String> {
    let mut lines = Vec::new();
    let overloaded = status.groups.iter().find(|stats| Some(stats.group) == status.overloaded);
    if let Some(stats) = overloaded
        && status.advice.is_none()
    {
        let obstacle = status.obstacle.as_ref().map(|reason| format!(" Nothing moves: {reason}.")).unwrap_or_default();
        let times_mean = stats.of_mean as f64 / 100.0;
        lines.push(format!("{} is {} % busy, {times_mean:.1} x mean.{obstacle}", stats.group, stats.busy));
    }
    if let Some(advice) = &status.advice {
        lines.push(format!("{}.", advice.reason));
        lines.extend(advice.commands.iter().map(|command| format!("Advice: {command}")));
    }
    let dead = status
        .dead
        .iter()
        .map(|dead| dead.dead_node_message().unwrap_or_else(|| format!("{} is dead, and gets a spare", dead.node)));
    lines.extend(dead.chain(status.failing.iter().map(DeadNode::failing_disk_message)).map(|text| format!("{text}.")));
    lines.extend(
        status.crowded.iter().map(|majority| format!("A majority of {} is in zone {}.", majority.group, majority.zone)),
    );
    lines.iter().map(|line| output::printable(line).into_owned()).collect()
}

/// The content of `lines`, for `--output json`.
pub(crate) fn object(status: &PlacementStatus) -> Value {
    let node = |dead: &DeadNode| json!({ "node": dead.node.to_string(), "obstacle": dead.obstacle });
    let crowded =
        status.crowded.iter().map(|majority| json!({ "group": majority.group.to_string(), "zone": majority.zone }));
    let advice = status.advice.as_ref().map(|advice| json!({ "commands": advice.commands, "reason": advice.reason }));
    json!({
        "overloaded": status.overloaded.map(|group| group.to_string()),
        "advice": advice,
        "obstacle": status.obstacle,
        "dead": status.dead.iter().map(node).collect::<Vec<_>>(),
        "failing": status.failing.iter().map(node).collect::<Vec<_>>(),
        "zone_majorities": crowded.collect::<Vec<_>>(),
    })
}

/// The lines with which `status` ends; none if there is no event and all is well.
pub(crate) fn summary(PlacementOverview { page, events }: &PlacementOverview) -> Vec<String> {
    let events = events.iter().rev().map(|event| {
        let detail = if event.detail.is_empty() { String::new() } else { format!("; {}", event.detail) };
        let text = format!(
            "({}) is {}, {}/{} steps: {}{detail}",
            event.kind, event.state, event.done, event.steps, event.subject
        );
        format!("Event {} {}", event.number, output::printable(&text))
    });
    events.chain(lines(&page.status)).collect()
}
