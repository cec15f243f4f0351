//! Turns the wanted groups of shards into moves, and refuses what cannot work before anything has changed.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, ShardId, Term};
use drachma_protocol::message::moves::MOVES_LIMIT;

use super::args::MoveOptions;
use super::execute;
use super::survey::Survey;
use crate::commands::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell};

/// One move of a plan.
#[derive(Clone, Copy, Debug)]
pub(in crate::commands) struct Planned {
    pub(in crate::commands) shard: ShardId,
    /// Its term before the move.
    pub(in crate::commands) term: Term,
    pub(in crate::commands) from: GroupId,
    pub(in crate::commands) to: GroupId,
}

impl Planned {
    /// The first columns of its row: `shard`, `from` and `to`.
    pub(in crate::commands) fn cells(&self) -> Vec<Cell> {
        vec![Cell::text(self.shard), Cell::text(self.from), Cell::text(self.to)]
    }
}

/// Moves the shards that are not in their target groups yet, or only shows them.
pub(in crate::commands) async fn carry_out(
    context: &Context,
    mut survey: Survey,
    targets: &BTreeMap<ShardId, GroupId>,
    options: &MoveOptions,
) -> Outcome {
    let leaving = targets.keys().filter(|shard| survey.owner(**shard).owner != targets[shard]);
    survey.await_leaders(context, survey.owners(leaving)).await?;
    let plan = plan(&survey, targets)?;
    if plan.is_empty() {
        output::remark("Nothing to move");
        return Ok(Exit::Done);
    }
    if options.detach {
        check_limit(&survey, &plan)?;
    }
    if !options.dry_run {
        return execute::execute(context, survey, plan, options).await;
    }
    let row = |planned: &Planned| {
        let sizes = survey.size(planned.shard).into_iter().flat_map(|size| [size.accounts, size.keys, size.key_bytes]);
        planned.cells().into_iter().chain(sizes.map(Cell::number)).collect()
    };
    let rows: Vec<Vec<Cell>> = plan.iter().map(row).collect();
    output::print(context.format, &["shard", "from", "to", "accounts", "keys", "key_bytes"], &rows)?;
    output::remark(format!("Dry run: {} of {} shards would move", plan.len(), survey.map.owners.len()));
    Ok(Exit::Done)
}

/// The moves that bring shards to their target groups.
pub(in crate::commands) fn plan(
    survey: &Survey,
    targets: &BTreeMap<ShardId, GroupId>,
) -> Result<Vec<Planned>, Failure> {
    let mut plan = Vec::new();
    for (shard, to) in targets.iter().map(|(shard, to)| (*shard, *to)) {
        let owner = survey.owner(shard);
        if let Some(other) = survey.undecided(shard).filter(|status| status.target != to) {
            return Err(other_target(shard, Some(other.target)));
        }
        if owner.owner != to {
            plan.push(Planned { shard, term: owner.term, from: owner.owner, to });
        }
    }
    Ok(plan)
}

/// Checks that all moves can run at once.
fn check_limit(survey: &Survey, plan: &[Planned]) -> Result<(), Failure> {
    let mut counts: BTreeMap<GroupId, usize> = BTreeMap::new();
    let is_planned = |shard| plan.binary_search_by_key(&shard, |planned| planned.shard).is_ok();
    for shard in survey.shards().filter(|shard| is_planned(*shard) || survey.undecided(*shard).is_some()) {
        *counts.entry(survey.owner(shard).owner).or_default() += 1;
    }
    let Some((group, count)) = counts.into_iter().find(|(_, count)| *count > MOVES_LIMIT) else { return Ok(()) };
    let failure = Failure::failed(format!("{count} shards would leave {group} at once; the limit is {MOVES_LIMIT}"));
    Err(failure.hint("without --detach they move one after another"))
}

/// The refusal for a shard that is on its way to another group.
pub(in crate::commands) fn other_target(shard: ShardId, target: Option<GroupId>) -> Failure {
    let target = target.map_or_else(|| "another group".to_owned(), |target| target.to_string());
    Failure::failed(format!("{shard} is already moving to {target}"))
        .hint(format!("wait for that move, or end it with `drachma shard cancel {shard}`"))
}
