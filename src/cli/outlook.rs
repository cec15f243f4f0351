//! Describes the placer's conclusions for `cluster placement` and `status`: load, advice, dead nodes and zones.

use drachma_admin::placement::{Outlook, Overview};
use drachma_protocol::message::load::DeadNode;
use serde_json::{Value, json};

use super::output::{self, Cell};

/// The titles of the columns of [`cells`].
pub(crate) const COLUMNS: [&str; 3] = ["busy_percent", "load", "percent_of_mean"];

/// The load of a group, if it is known.
pub(crate) fn cells(outlook: &Outlook, group: drachma_protocol::ids::GroupId) -> [Cell; 3] {
    match outlook.groups.iter().find(|it| it.group == group) {
        Some(it) => [it.busy.into(), it.load, it.of_mean].map(Cell::number),
        None => [Cell::None, Cell::None, Cell::None],
    }
}

/// A sentence for each thing that an operator should know; none if all is well.
pub(crate) fn lines(outlook: &Outlook) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(it) = outlook.groups.iter().find(|it| Some(it.group) == outlook.overloaded && outlook.advice.is_none())
    {
        let why = outlook.obstacle.as_ref().map(|why| format!(" Nothing moves: {why}.")).unwrap_or_default();
        lines.push(format!("{} is {} % busy, {:.1} x mean.{why}", it.group, it.busy, it.of_mean as f64 / 100.0));
    }
    if let Some(advice) = &outlook.advice {
        lines.push(format!("{}.", advice.reason));
        lines.extend(advice.commands.iter().map(|command| format!("Advice: {command}")));
    }
    let dead = outlook
        .dead
        .iter()
        .map(|it| it.complaint().unwrap_or_else(|| format!("{} is dead, and gets a spare", it.node)));
    lines.extend(dead.chain(outlook.failing.iter().map(DeadNode::disk_verdict)).map(|text| format!("{text}.")));
    lines.extend(outlook.crowded.iter().map(|it| format!("A majority of {} is in zone {}.", it.group, it.zone)));
    lines.iter().map(|line| output::visible(line).into_owned()).collect()
}

/// The same for `--output json`.
pub(crate) fn object(outlook: &Outlook) -> Value {
    let node = |it: &DeadNode| json!({ "node": it.node.to_string(), "obstacle": it.obstacle });
    let crowded = outlook.crowded.iter().map(|it| json!({ "group": it.group.to_string(), "zone": it.zone }));
    json!({
        "overloaded": outlook.overloaded.map(|group| group.to_string()),
        "advice": outlook.advice.as_ref().map(|it| json!({ "commands": it.commands, "reason": it.reason })),
        "obstacle": outlook.obstacle,
        "dead": outlook.dead.iter().map(node).collect::<Vec<_>>(),
        "failing": outlook.failing.iter().map(node).collect::<Vec<_>>(),
        "zone_majorities": crowded.into_iter().collect::<Vec<_>>(),
    })
}

/// The lines with which `status` ends; none if there is no event and all is well.
pub(crate) fn summary(Overview { page, events }: &Overview) -> Vec<String> {
    let events = events.iter().rev().map(|it| {
        let detail = if it.detail.is_empty() { String::new() } else { format!("; {}", it.detail) };
        let text = format!("({}) is {}, {}/{} steps: {}{detail}", it.kind, it.state, it.done, it.steps, it.subject);
        format!("Event {} {}", it.number, output::visible(&text))
    });
    events.chain(lines(&page.outlook)).collect()
}
