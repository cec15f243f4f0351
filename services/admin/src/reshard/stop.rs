//! Pauses or cancels moves of accounts at their sources, which needs no placement group, and the events that wait to
//! order more.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::moves::{AccountOrder, MoveAction, OrderResult};
use drachma_protocol::message::operator::{
    AccountMoveStatus, MoveAccountsCall, MovePhase, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::wire::codec::Nothing;

use crate::event::{self, ClusterEventKind, EventControl, EventState};
use crate::placement::PlacementOverview;
use crate::shard::{StopAction, is_in_progress};
use crate::{Admin, Error};

struct Source {
    leader: NodeId,
    /// Only those in progress.
    moves: Vec<AccountMoveStatus>,
}

/// The groups that have a leader, with their moves of accounts.
async fn sources(admin: &Admin) -> BTreeMap<GroupId, Source> {
    let replicas = admin.full_replicas(|_| true);
    let answers = admin.ask_replicas(&replicas, OperatorCall::Moves(NoArguments {})).await;
    let mut sources = BTreeMap::new();
    for ((node, group), answer) in replicas.iter().zip(answers) {
        if let Ok(OperatorAnswer::Moves(mut page)) = answer {
            page.accounts.retain(|status| is_in_progress(&status.progress));
            sources.insert(*group, Source { leader: *node, moves: page.accounts });
        }
    }
    sources
}

/// Pauses or cancels the events that would move accounts later, if the placement group has a leader. `stopped` gets
/// their numbers. Call it before [`stop()`], which ends what they wait for.
///
/// # Errors
/// If the placement group does not confirm an order.
pub async fn stop_waiting(admin: &Admin, how: StopAction, mut stopped: impl FnMut(u64)) -> Result<(), Error> {
    let control = if how == StopAction::Pause { EventControl::Pause } else { EventControl::Cancel };
    // The newest first, so that none gets its turn.
    for open in PlacementOverview::take(admin).await.map(|overview| overview.events).unwrap_or_default() {
        let is_later =
            open.state == EventState::Waiting || (open.state, how) == (EventState::Paused, StopAction::Cancel);
        if open.kind == ClusterEventKind::Reshard && is_later {
            match event::control(admin, open.number, control).await {
                Ok(_) => stopped(open.number),
                Err(Error::EventEnded { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(())
}

/// Pauses or cancels all moves of accounts that have not committed. `stopped` gets each of them, with its source.
///
/// # Errors
/// If a group has no leader or does not confirm an order. The moves out of the other groups are still stopped.
pub async fn stop(
    admin: &Admin,
    how: StopAction,
    mut stopped: impl FnMut(GroupId, &AccountMoveStatus),
) -> Result<(), Error> {
    let sources = sources(admin).await;
    let leaderless = admin.client.map().map.owners.into_iter().find(|group| !sources.contains_key(group));
    let mut result = leaderless.map_or(Ok(()), |group| Err(Error::NoLeader(group)));
    let action = if how == StopAction::Pause { MoveAction::Pause(Nothing {}) } else { MoveAction::Cancel(Nothing {}) };
    for (group, Source { leader, moves }) in sources {
        for status in moves.into_iter().filter(|status| status.progress.phase != MovePhase::Committed) {
            let order = AccountOrder { number: status.order, action, accounts: Vec::new() };
            match admin.ask(leader, group, OperatorCall::MoveAccounts(MoveAccountsCall { order })).await {
                Ok(OperatorAnswer::MoveAccounts(done)) if done.result == OrderResult::Accepted => {
                    stopped(group, &status)
                }
                // It has committed meanwhile.
                Ok(_) => {}
                Err(error) => result = Err(error.into()),
            }
        }
    }
    result
}
