//! Lists shards, and moves them between groups while the cluster serves.
//!
//! A [`ShardSurvey`] shows where shards are. A [`ShardMovePlan`] compares that with where they should be, and returns
//! an event for the difference. [`stop`] pauses or cancels moves.

pub mod describe;
mod plan;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

pub use drachma_actors::placer::cancel_reason;
use drachma_protocol::ids::{GroupId, NodeId, ShardId};
use drachma_protocol::message::moves::{MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{
    MovePhase, MoveStatus, NoArguments, OperatorAnswer, OperatorCall, RunningClosing,
};
pub use drachma_protocol::placement::event::MovePace;
use drachma_protocol::wire::codec::Nothing;

pub use crate::text::ranges;
pub use plan::{ShardMovePlan, ShardMoveStep};
pub(crate) use plan::{even_targets, steps};
pub use survey::{ShardSurvey, SurveyedShard};

use crate::{Admin, Error};

/// The wanted group for each of some shards.
pub type Targets = BTreeMap<ShardId, GroupId>;

/// Some shards. Parses from `s5`, `s5-s9` or `all`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ShardSelection {
    All,
    /// From the first to the last, inclusive.
    Range(ShardId, ShardId),
}

impl FromStr for ShardSelection {
    type Err = String;

    fn from_str(text: &str) -> Result<ShardSelection, String> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse(), last.parse()) {
            (Ok(first), Ok(last)) if first <= last => Ok(ShardSelection::Range(first, last)),
            _ if text == "all" => Ok(ShardSelection::All),
            _ => Err("expected a shard such as s5, an ascending range such as s5-s9, or `all`".to_owned()),
        }
    }
}

/// The selected shards, each once.
fn selected(admin: &Admin, selections: &[ShardSelection]) -> Result<BTreeSet<ShardId>, Error> {
    let last = ShardId(admin.client.map().map.owners.len().saturating_sub(1) as u16);
    let mut shards = BTreeSet::new();
    for selection in selections {
        let range = match *selection {
            ShardSelection::All => 0..=last.0,
            ShardSelection::Range(_, shard) if shard > last => return Err(Error::NoSuchShard { shard, last }),
            ShardSelection::Range(from, to) => from.0..=to.0,
        };
        shards.extend(range.map(ShardId));
    }
    Ok(shards)
}

/// Whether a move has neither ended nor been cancelled. A paused move is in progress.
pub fn is_in_progress(status: &MoveStatus) -> bool {
    !matches!(status.phase, MovePhase::Done | MovePhase::Cancelled)
}

/// The current and recent moves out of each group, by the leader that reports them.
pub async fn moves(admin: &Admin) -> BTreeMap<(NodeId, GroupId), Vec<MoveStatus>> {
    let replicas = admin.full_replicas(|_| true);
    let answers = admin.ask_replicas(&replicas, OperatorCall::Moves(NoArguments {})).await;
    let moves = |(at, answer)| {
        let Ok(OperatorAnswer::Moves(mut page)) = answer else { return None };
        page.moves.extend(page.accounts.iter().map(|status| status.progress));
        Some((at, page.moves))
    };
    replicas.into_iter().zip(answers).filter_map(moves).collect()
}

/// The progress of a ledger's closing, while a leader adds up its postings. Only operators get it.
pub async fn running_closing(admin: &Admin, ledger: u32) -> Option<RunningClosing> {
    let replicas = admin.full_replicas(|_| true);
    let answers = admin.ask_replicas(&replicas, OperatorCall::Moves(NoArguments {})).await;
    answers.into_iter().find_map(|answer| {
        let Ok(OperatorAnswer::Moves(page)) = answer else { return None };
        page.running_closings.into_iter().find(|closing| closing.ledger == ledger)
    })
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum StopAction {
    /// Stop copying, and keep the copy. A new plan with the same target resumes the move.
    Pause,
    /// End the move; the shard stays where it is.
    Cancel,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct StoppedMove {
    pub shard: ShardId,
    pub from: GroupId,
    pub to: GroupId,
    /// How it has stopped; `None` if it was too late, and the shard has moved.
    pub result: Option<StopAction>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StopReport {
    pub moves: Vec<StoppedMove>,
    /// A group without a leader, which may have further moves.
    pub leaderless: Option<GroupId>,
}

/// Pauses or cancels the moves of the selected shards, and reports each to `progress`. [`ShardSelection::All`] stands
/// for those that are moving. It needs no placement group. An event waits for a move that is paused, and begins no more
/// after one is cancelled.
///
/// # Errors
/// If a shard that is named does not exist or is not moving, or a group does not confirm an order.
pub async fn stop(
    admin: &Admin,
    selections: &[ShardSelection],
    how: StopAction,
    mut progress: impl FnMut(&StoppedMove),
) -> Result<StopReport, Error> {
    let mut shards = selected(admin, selections)?;
    let mut survey = ShardSurvey::take(admin).await;
    let leaderless = survey.await_leaders(admin, survey.owners(&shards)).await.err();
    let idle: Vec<ShardId> = shards.extract_if(.., |shard| survey.undecided_move(*shard).is_none()).collect();
    if !selections.contains(&ShardSelection::All) && !idle.is_empty() {
        return Err(leaderless.map_or(Error::NotMoving(idle), Error::NoLeader));
    }
    if shards.is_empty()
        && let Some(group) = leaderless
    {
        return Err(Error::NoLeader(group));
    }
    let found: Vec<_> =
        shards.iter().filter_map(|shard| Some((survey.owner(*shard).owner, *survey.undecided_move(*shard)?))).collect();
    let action = if how == StopAction::Pause { MoveAction::Pause(Nothing {}) } else { MoveAction::Cancel(Nothing {}) };
    let mut moves = Vec::new();
    for (from, MoveStatus { shard, generation, target: to, .. }) in found {
        let result = match survey.order(admin, from, MoveOrder { shard, generation, action }).await? {
            OrderResult::Accepted => Some(how),
            OrderResult::NotMoving => Some(StopAction::Cancel),
            _ => None,
        };
        let stopped = StoppedMove { shard, from, to, result };
        progress(&stopped);
        moves.push(stopped);
    }
    Ok(StopReport { moves, leaderless })
}
