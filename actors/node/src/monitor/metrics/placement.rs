//! Metrics for load, advice, dead nodes, zones, events and configurations. Only the placement group's leader has
//! samples.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::load::{DeadNode, GroupLoadStatus, PlacementStatus};
use drachma_protocol::message::placer::{EventSummary, EventsPage, PlacementPage};
use drachma_protocol::placement::event::EventState;
use drachma_protocol::placement::policy::{Setting, SettingUnit};

use super::health::{Row, borrowed, label};
use super::{MetricsWriter, flag, seconds};
use crate::monitor::group_view::GroupView;

fn write(writer: &mut MetricsWriter<'_>, name: &str, help: &str, rows: impl IntoIterator<Item = Row>) -> fmt::Result {
    writer.gauges(name, help, borrowed(&rows.into_iter().collect::<Vec<_>>()))
}

pub(super) fn all(groups: &BTreeMap<GroupId, GroupView>, writer: &mut MetricsWriter<'_>) -> fmt::Result {
    let page = groups.values().find_map(|view| view.placement.as_deref());
    let newest = page.map(|page| (Vec::new(), page.newest as f64));
    write(writer, "configuration", "Number of the newest configuration", newest)?;
    let mode = |page: &PlacementPage| {
        let word = |setting: Setting| match setting.unit() {
            SettingUnit::Choice(words) => label(setting.name(), words.get(page.policy.get(setting) as usize)),
            SettingUnit::Duration { .. } | SettingUnit::Percent { .. } => (setting.name(), None),
        };
        (vec![word(Setting::Balance), word(Setting::Repair)], 1.0)
    };
    write(writer, "placement_mode", "Always 1; the settings balance and repair are labels", page.map(mode))?;
    placement_status(page.map(|page| &page.status), writer)?;
    events(groups.values().find_map(|view| view.events.as_ref()), writer)
}

fn placement_status(placement: Option<&PlacementStatus>, writer: &mut MetricsWriter<'_>) -> fmt::Result {
    type Gauge = (&'static str, &'static str, fn(&GroupLoadStatus, &PlacementStatus) -> f64);
    const GAUGES: [Gauge; 4] = [
        ("group_busy_ratio", "Share of the time that the leader's busiest thread works", |group, _| {
            f64::from(group.busy) / 100.0
        }),
        ("group_load", "Operations per second, weighted by their cost", |group, _| group.load as f64),
        ("group_load_to_mean_ratio", "Load relative to the mean of all groups", |group, _| {
            group.of_mean as f64 / 100.0
        }),
        ("group_overloaded", "1 if the group has been overloaded for a whole period", |figures, placement| {
            flag(placement.overloaded == Some(figures.group))
        }),
    ];
    for (name, help, value) in GAUGES {
        let groups =
            placement.iter().flat_map(|placement| placement.groups.iter().map(move |figures| (figures, placement)));
        write(
            writer,
            name,
            help,
            groups.map(|(figures, all)| (vec![label("group", Some(figures.group))], value(figures, all))),
        )?;
    }
    let plain = |value: fn(&PlacementStatus) -> f64| placement.map(|placement| (Vec::new(), value(placement)));
    write(writer, "balance_advice", "1 while the placer has advice", plain(|status| flag(status.advice.is_some())))?;
    write(writer, "spare_nodes", "Spares that are up and in no group", plain(|status| status.spares.len() as f64))?;
    let row = |member: &DeadNode| {
        (vec![label("peer", Some(member.node)), label("replaceable", Some(member.obstacle.is_none()))], 1.0)
    };
    let failing = placement.iter().flat_map(|placement| &placement.failing).map(row);
    write(writer, "failing_node", "1 for each member of a group whose disk is failing", failing)?;
    let dead = placement.iter().flat_map(|placement| &placement.dead).map(row);
    write(writer, "dead_node", "1 for each dead member of a group", dead)?;
    let crowded = placement.iter().flat_map(|placement| &placement.crowded);
    let crowded =
        crowded.map(|crowding| (vec![label("group", Some(crowding.group)), label("zone", Some(&crowding.zone))], 1.0));
    write(writer, "zone_majority", "1 for each group with a majority in one zone", crowded)
}

fn events(page: Option<&EventsPage>, writer: &mut MetricsWriter<'_>) -> fmt::Result {
    use EventState::{Cancelling, Paused, Running, Waiting};
    let open = || page.into_iter().flat_map(|page| &page.events);
    let states = page.iter().flat_map(|_| [Waiting, Running, Paused, Cancelling]);
    let count = |state| (vec![label("state", Some(state))], open().filter(|event| event.state == state).count() as f64);
    write(writer, "events", "Open events by state", states.map(count))?;
    let stuck = page.map(|_| (Vec::new(), open().filter(|event| event.is_stuck()).count() as f64));
    write(writer, "events_stuck", "Events that wait for a silent node or group", stuck)?;
    let labels = |event: &EventSummary| vec![label("event", Some(event.number)), label("kind", Some(event.kind))];
    let progress =
        open().map(|event| (labels(event), f64::from(event.done + event.skipped) / f64::from(event.steps.max(1))));
    write(writer, "event_progress_ratio", "Share of an open event's steps that have ended", progress)?;
    let date = page.map(|page| page.date).unwrap_or_default();
    let idle = open().map(|event| (labels(event), seconds(date.since(event.changed).0)));
    write(writer, "event_idle_seconds", "Time since an open event last changed", idle)
}
