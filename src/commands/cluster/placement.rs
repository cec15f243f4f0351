//! `drachma cluster placement`: the configurations and settings of the placement group, and its replacement.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use drachma_admin::placement::{self, NodeMarker, PlacementPage, ResetPlan, Setting};
use drachma_admin::shard::ranges;
use drachma_admin::{Admin, Error};
use drachma_formats::units;
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::Permission;
use drachma_protocol::placement::cluster::{GroupFact, GroupStage};
use drachma_protocol::placement::configuration::Configuration;
use drachma_protocol::placement::policy::{Policy, SettingUnit};
use drachma_protocol::placement::zones::LEADER_ZONES_LIMIT;
use drachma_protocol::time::Span;
use drachma_tls::Directory;
use serde_json::json;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell, Format};
use crate::cli::users::{self, without_header};
use crate::cli::watch::{self, StatusLine};
use crate::cli::{Context, data_dir, placement_status};
use crate::local::tls;

const GROUP_COLUMNS: [&str; 5] = ["group", "voters", "witnesses", "read_only", "shards"];
const LEADER_ZONES: &str = "leader_zones";

/// `drachma cluster placement`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct PlacementArgs {
    /// Show the configuration with this number [default: the newest]
    #[arg(long, value_name = "N")]
    pub version: Option<u64>,
    /// What to change
    #[command(subcommand)]
    pub command: Option<PlacementCommand>,
}

/// The commands that change the placement group.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PlacementCommand {
    /// Change settings of leaders, balancing and repair; without arguments, list them all
    Set {
        /// Such as `balance=on`, `dead_after=30m` or `leader_zones=a,b`
        #[arg(value_name = "NAME=VALUE", value_parser = parse_setting)]
        values: Vec<Assignment>,
    },
    /// Replace a lost placement group with an empty one; the ledger is not affected
    Reset {
        /// Confirm that its events, settings, marks and configurations are lost
        #[arg(long)]
        yes: bool,
        /// The new group's access list; needs the role admin [default: the list that the nodes agree on, if they have
        /// one]
        #[arg(long, value_name = "FILE", value_parser = crate::cli::files::local())]
        access: Option<PathBuf>,
    },
}

/// A setting with its new value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Assignment {
    Policy(Setting, u64),
    LeaderZones(Vec<String>),
}

/// Runs the command.
///
/// # Errors
/// Exit status 2 if that configuration is no longer kept, 1 for a reset of a working group, 3 if the placement group is
/// down.
pub(crate) async fn placement(context: &Context, args: &PlacementArgs, globals: &Globals) -> Outcome {
    match &args.command {
        None => show(context, &placement::show(&context.admin(), args.version).await?),
        Some(PlacementCommand::Set { values }) => set(context, values).await,
        Some(PlacementCommand::Reset { yes, access }) => reset(context, *yes, access.as_deref(), globals).await,
    }
}

fn show(context: &Context, page: &PlacementPage) -> Outcome {
    let configuration = page.configuration.clone().unwrap_or_default();
    let open = configuration.groups.iter().filter(|fact| fact.stage == GroupStage::Open);
    let mut columns = GROUP_COLUMNS.to_vec();
    let mut rows: Vec<_> = open.clone().map(|fact| group_row(fact, &configuration)).collect();
    // The load is only known for the current configuration.
    let is_newest = configuration.number == page.newest;
    if is_newest {
        columns.extend(placement_status::COLUMNS);
        for (row, fact) in rows.iter_mut().zip(open.clone()) {
            row.extend(placement_status::cells(&page.status, fact.group));
        }
    }
    let marked = |wanted| {
        page.marks.iter().filter(|(_, mark)| *mark == wanted).map(|(node, _)| node.to_string()).collect::<Vec<_>>()
    };
    let spares = marked(NodeMarker::Spare);
    let maintenance = marked(NodeMarker::Maintenance);

    if context.format == Format::Json {
        let object = |headers: &[&str], row: &[Cell]| serde_json::from_str(&output::object(headers, row)).ok();
        let groups: Vec<Option<serde_json::Value>> = rows.iter().map(|row| object(&columns, row)).collect();
        let date: Option<serde_json::Value> = object(&["date"], &[Cell::moment(configuration.date)]);
        let settings: BTreeMap<_, _> = settings().map(|name| (name.name(), format_value(name, &page.policy))).collect();
        output::json_line(&json!({
            "configuration": configuration.number,
            "date": date.map(|object| object["date"].clone()),
            "oldest": page.oldest.max(1),
            "newest": page.newest,
            "groups": groups,
            "settings": settings,
            "spares": spares,
            "maintenance": maintenance,
            "outlook": is_newest.then(|| placement_status::object(&page.status)),
        }))?;
        return Ok(Exit::Done);
    }

    output::line(headline(page, configuration.number))?;
    output::print(context.format, &columns, &rows)?;
    // A spare keeps its mark after a repair, but cannot serve for another.
    let spare_label = |(node, _): &(NodeId, NodeMarker)| {
        if is_newest && open.clone().any(|fact| fact.has(*node)) {
            format!("{node} (in use)")
        } else {
            node.to_string()
        }
    };
    let spares: Vec<_> = page.marks.iter().filter(|(_, mark)| *mark == NodeMarker::Spare).map(spare_label).collect();
    for (title, nodes) in [("Spares", spares), ("In maintenance", maintenance)] {
        if !nodes.is_empty() {
            output::line(format!("{title}: {}", output::list(nodes)))?;
        }
    }
    if is_newest {
        for line in placement_status::lines(&page.status) {
            output::line(line)?;
        }
    }
    Ok(Exit::Done)
}

/// Names a configuration, and the modes of balancing and repair.
fn headline(page: &PlacementPage, number: u64) -> String {
    let newest = if number == page.newest { String::new() } else { format!(" of {}", page.newest) };
    let [balance, repair] = [Setting::Balance, Setting::Repair].map(|name| format_value(name, &page.policy));
    format!("Configuration {number}{newest}. balance: {balance}. repair: {repair}.")
}

fn group_row(fact: &GroupFact, configuration: &Configuration) -> Vec<Cell> {
    let shards: Vec<_> = configuration
        .owners
        .iter()
        .filter(|ownership| ownership.owner == fact.group)
        .map(|ownership| ownership.shard)
        .collect();
    vec![
        Cell::text(fact.group),
        Cell::list(fact.voters.iter().filter(|node| !fact.witnesses.contains(node))),
        Cell::list(&fact.witnesses),
        Cell::list(&fact.read_only),
        Cell::maybe((!shards.is_empty()).then(|| ranges(&shards))),
    ]
}

/// Changes the given settings and prints them. Without any, it prints all.
async fn set(context: &Context, assignments: &[Assignment]) -> Outcome {
    let mut values = Vec::new();
    let mut zones = None;
    for assignment in assignments {
        match assignment {
            Assignment::Policy(name, value) => values.push((*name, *value)),
            Assignment::LeaderZones(names) => zones = Some(names.clone()),
        }
    }
    let lists_all = assignments.is_empty();
    let admin = &context.admin();
    let map = if lists_all || zones.is_some() { Some(admin.cluster_map().await?) } else { None };
    if let Some(map) = &map
        && let Some(zone) = zones.iter().flatten().find(|zone| !map.has_zone(zone))
    {
        return Err(
            Failure::usage(format!("no node is in zone `{zone}`")).hint("set `zone` in [[node]], or use --zone")
        );
    }

    let mut rows = if lists_all || !values.is_empty() { set_policy(context, &values).await? } else { Vec::new() };
    if let Some(map) = map {
        if let Some(zones) = &zones {
            placement::prefer_zones(admin, &map, zones.clone()).await?;
        }
        let zones = zones.as_deref().unwrap_or(map.preferred_zones());
        rows.push(vec![
            Cell::text(LEADER_ZONES),
            Cell::maybe((!zones.is_empty()).then(|| zones.join(","))),
            Cell::None,
        ]);
    }
    output::print(context.format, &["setting", "value", "default"], &rows)?;
    Ok(Exit::Done)
}

/// Changes settings of the placement group, and returns their rows. Without any, it returns the rows of all.
async fn set_policy(context: &Context, values: &[(Setting, u64)]) -> Result<Vec<Vec<Cell>>, Failure> {
    // The last value of a setting counts.
    let last = |name| values.iter().rfind(|(named, _)| *named == name).copied();
    if let Some((_, cancel)) = last(Setting::DiskCancel) {
        let limit = match last(Setting::DiskLimit) {
            Some((_, limit)) => limit,
            None => placement::show(&context.admin(), None).await?.policy.get(Setting::DiskLimit),
        };
        if cancel < limit {
            return Err(Failure::usage(format!("disk_cancel={cancel} would have no effect below disk_limit={limit}"))
                .hint("lower disk_limit, too"));
        }
    }
    if !values.is_empty() {
        placement::set(&context.admin(), settings().filter_map(last).collect()).await?;
    }
    let policy = placement::show(&context.admin(), None).await?.policy;
    let row = |name: Setting| {
        let [now, default] = [&policy, &Policy::default()].map(|policy| Cell::Text(format_value(name, policy)));
        vec![Cell::text(name.name()), now, default]
    };
    Ok(settings().filter(|name| values.is_empty() || last(*name).is_some()).map(row).collect())
}

/// Replaces a lost placement group by an empty one, and gives that the access list.
async fn reset(context: &Context, is_confirmed: bool, file: Option<&Path>, globals: &Globals) -> Outcome {
    let admin = &context.admin();
    let reset = ResetPlan::plan(admin).await?;
    if !is_confirmed {
        return Err(Failure::usage("a reset loses the placement group's events, settings, marks and configurations")
            .hint("if its nodes can return, start them instead; add --yes to confirm"));
    }
    let directory = tls::directory(&context.settings, &data_dir(globals, &context.settings));
    let users = successor_access_list(admin, &directory, file).await?;
    let outcome = StatusLine::new(1).run(async |watch| {
        reset
            .execute(admin, |now| {
                for wait in now.waits() {
                    watch.status(&wait.text);
                }
            })
            .await
    });
    if watch::hint_if_interrupted(outcome.await)? == Exit::Interrupted {
        return Ok(Exit::Interrupted);
    }
    let GroupFact { group, voters, .. } = &reset.successor;
    output::print(context.format, &["group", "voters"], &[vec![Cell::text(group), Cell::list(voters)]])?;
    output::remark(format!("{group} is the placement group now. Repeat your settings, marks and unfinished changes"));
    if let (Some(node), Some(from)) = (reset.silent.first(), voters.first()) {
        let silent = output::list(&reset.silent);
        output::remark(format!(
            "hint: {silent} missed this; for each that returns, run `drachma node sync {node} --from {from}`"
        ));
    }
    let Some(users) = users else { return Ok(Exit::Done) };
    context.client.refresh_map(context.timeout).await;
    users::store_first_list(admin, &directory, users)
        .await
        .map_err(|failure| failure.hint("finish with `drachma access export` and `drachma access apply`"))
}

fn settings() -> impl Iterator<Item = Setting> {
    Setting::ALL.iter().map(|(name, _)| *name)
}

fn format_value(name: Setting, policy: &Policy) -> String {
    let value = policy.get(name);
    match name.unit() {
        SettingUnit::Choice(words) => {
            words.get(value as usize).map_or_else(|| value.to_string(), |word| (*word).to_owned())
        }
        SettingUnit::Duration { .. } => units::show_span(Span(value)),
        SettingUnit::Percent { .. } => format!("{value}%"),
    }
}

/// Reads `NAME=VALUE`.
fn parse_setting(text: &str) -> Result<Assignment, String> {
    let (name, text) = text.split_once('=').ok_or("expected NAME=VALUE, such as `balance=on`")?;
    if name == LEADER_ZONES {
        let zones = text.split_terminator(',').map(drachma_config::zone).collect::<Result<Vec<_>, _>>()?;
        if zones.len() > LEADER_ZONES_LIMIT {
            return Err(format!("{name} may have at most {LEADER_ZONES_LIMIT} zones"));
        }
        return Ok(Assignment::LeaderZones(zones));
    }
    let names = settings().map(Setting::name).chain([LEADER_ZONES]);
    let unknown = || format!("there is no setting `{name}`; they are {}", output::list(names));
    let setting = settings().find(|setting| setting.name() == name).ok_or_else(unknown)?;
    let (value, expected) = match setting.unit() {
        SettingUnit::Choice(words) => {
            (words.iter().position(|word| *word == text).map(|at| at as u64), format!("one of {}", output::list(words)))
        }
        SettingUnit::Duration { least, most } => {
            let [least, most] = [least, most].map(|micros| units::show_span(Span(micros)));
            (
                units::parse(text).ok().map(|duration| units::span(duration).0),
                format!("a duration with a unit, from {least} to {most}"),
            )
        }
        SettingUnit::Percent { least, most } => {
            (text.strip_suffix('%').unwrap_or(text).parse().ok(), format!("a percentage from {least} to {most}"))
        }
    };
    let value = value.filter(|value| setting.unit().allows(*value));
    value.map(|value| Assignment::Policy(setting, value)).ok_or_else(|| format!("{name} must be {expected}"))
}

/// The list for the successor of a lost placement group; `None` if the cluster has none, or the user cannot submit it.
///
/// # Errors
/// If the file is unusable; or, without one, if the nodes do not agree.
pub(super) async fn successor_access_list(
    admin: &Admin,
    directory: &Directory,
    file: Option<&Path>,
) -> Result<Option<String>, Failure> {
    let survey = users::survey(admin).await?;
    let is_admin = admin.client().grant(admin.timeout()).await?.has(Permission::Admin);
    match file {
        Some(_) if !is_admin => Err(Error::NotAdmin.into()),
        Some(file) => {
            let users = directory.read_file(file)?;
            users.check_as_list()?;
            Ok(Some(without_header(&users)))
        }
        None if !survey.has_list() => Ok(None),
        None if is_admin => Ok(Some(survey.agreed()?.text)),
        None => {
            output::remark("warning: no user can be added or revoked until an admin applies a `drachma access export`");
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_read_as_it_is_shown() {
        let policy = Policy::default();
        for name in settings() {
            assert_eq!(
                parse_setting(&format!("{}={}", name.name(), format_value(name, &policy))),
                Ok(Assignment::Policy(name, policy.get(name)))
            );
        }
        assert_eq!(parse_setting("leader_zones="), Ok(Assignment::LeaderZones(Vec::new())));
        let cases = [
            ("balance", "NAME=VALUE"),
            ("x=1", "dead_after"),
            ("balance=1", "off, advise"),
            ("up_for=0", "with a unit"),
            ("disk_limit=101", "0 to 100"),
            ("leader_zones=a,,b", "a zone must have"),
        ];
        for (text, part) in cases {
            assert!(parse_setting(text).unwrap_err().contains(part), "{text}");
        }
    }
}
