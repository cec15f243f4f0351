//! The options and the report of commands that change the members of groups.

use clap::Args;
use drachma_admin::event::Goal;
use drachma_admin::member::MembershipPlan;
use drachma_admin::{Error, Role};
use drachma_protocol::ids::NodeId;
use drachma_protocol::placement::event::MembersGoal;
use drachma_protocol::progress::format_estimate;

use super::Context;
use super::events::{self, EventOptions};
use super::exit::{Exit, Outcome};
use super::output::{self, Cell};

/// How members are changed.
#[derive(Args, Clone, Debug)]
pub(crate) struct ChangeOptions {
    /// Start the change, and return without waiting for it
    #[arg(long, conflicts_with = "direct")]
    pub detach: bool,
    /// Print the plan without changing anything
    #[arg(long, conflicts_with = "detach")]
    pub dry_run: bool,
    /// How to submit it
    #[command(flatten)]
    pub event: EventOptions,
}

/// Executes a plan and prints a row for each group, or only shows the plan.
pub(crate) async fn execute(context: &Context, plan: MembershipPlan, options: &ChangeOptions) -> Outcome {
    match plan.omitted() {
        Some(group) if options.event.direct => output::remark(format!(
            "warning: the placement group {group} has no leader, so its members stay; repeat the command when it has one"
        )),
        Some(group) => return Err(Error::PlacementDown(group).into()),
        None => {}
    }
    for (group, members) in plan.unchanged() {
        let voters = output::list(members.voters.iter().map(|member| member.node));
        let others = output::list(&members.read_only);
        let others = if others.is_empty() { others } else { format!(", and the read-only members {others}") };
        output::remark(format!("Nothing to do: {group} has the voters {voters}{others}"));
    }
    let Some(request) = plan.event() else { return Ok(Exit::Done) };
    let admin = &context.admin();
    let mut rows = Vec::new();
    for step in plan.steps() {
        let copy = step.estimate(admin).await?;
        let is_refused = step.zone_risk.is_some() && !options.event.force;
        if !options.dry_run && !is_refused && !copy.nodes.is_empty() {
            let size = output::bytes(copy.bytes);
            let time = format_estimate(copy.seconds);
            output::remark(format!(
                "Copying {} to {}: about {size}, {time}",
                step.goal.group,
                output::list(copy.nodes)
            ));
        }
        rows.push(change_cells(&step.goal).chain([copy.bytes, copy.seconds].map(Cell::number)).collect());
    }
    if options.dry_run {
        output::print(context.format, &["group", "add", "remove", "bytes", "seconds"], &rows)?;
        let crowded = plan.steps().iter().filter_map(|step| step.zone_risk.as_ref());
        for reason in crowded {
            output::remark(format!("warning: {reason}; that needs --force"));
        }
        output::remark("Dry run: nothing has changed; bytes and seconds are estimates");
        return Ok(Exit::Done);
    }
    events::run(context, request, &options.event, options.detach, |event| {
        let row = |(goal, step): (&Goal, _)| {
            let Goal::Members(goal) = goal else { return None };
            let result = events::result_label(step, ["changing", "changed"]);
            Some(change_cells(goal).chain([Cell::text(result), events::duration_cell(step)]).collect())
        };
        let rows: Vec<_> = event.goals().filter_map(row).collect();
        if events::has_begun(event) {
            output::print(context.format, &["group", "add", "remove", "result", "ms"], &rows)
        } else {
            Ok(())
        }
    })
    .await
}

/// The columns `group`, `add` and `remove`.
fn change_cells(goal: &MembersGoal) -> impl Iterator<Item = Cell> + use<> {
    let named = |(node, role): &(NodeId, Option<Role>)| {
        role.map(|role| if role == Role::Voter { format!("{node}") } else { format!("{node}({role})") })
    };
    let leaving = goal.roles.iter().filter(|(_, role)| role.is_none()).map(|(node, _)| node);
    [Cell::text(goal.group), Cell::list(goal.roles.iter().filter_map(named)), Cell::list(leaving)].into_iter()
}
