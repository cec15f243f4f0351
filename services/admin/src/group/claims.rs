//! Lists and dismisses claims. A claim is a report that a group has lost log entries, and it stops the group. A stopped
//! group has no leader, so every voter is asked.

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::log::claim::{ClaimSource, Claims};
use drachma_protocol::message::members::ClaimsCall;
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::quorum::Quorum;

use crate::shard::ShardSurvey;
use crate::{Admin, Error, checks};

/// The claims that the voters of a group have stored.
///
/// # Errors
/// If the group does not exist, or no majority of its voters responds.
pub async fn claims(admin: &Admin, group: GroupId) -> Result<Claims, Error> {
    let mut claims = Claims::default();
    for answer in ask_voters(admin, group, OperatorCall::ReplicaStatus(NoArguments {})).await? {
        if let OperatorAnswer::ReplicaStatus(status) = answer {
            claims.merge(&status.claims);
        }
    }
    Ok(claims)
}

/// Dismisses the present claims of some sources, so that the group serves without the entries that they name. A move
/// that the stop has interrupted looks like a lost one, so `is_during_move` skips that check.
///
/// # Errors
/// If a source has made no claim, if the group has lost moves of shards, and those of [`claims`].
pub async fn dismiss(
    admin: &Admin,
    group: GroupId,
    sources: &[ClaimSource],
    reason: &str,
    is_during_move: bool,
) -> Result<(), Error> {
    let known = claims(admin, group).await?;
    if let Some(source) = sources.iter().find(|source| known.all().iter().all(|claim| claim.source != **source)) {
        return Err(Error::NoClaim { group, claimant: source.to_string() });
    }
    if !is_during_move && !admin.cluster_map().await?.is_placement(group) {
        let shards = ShardSurvey::take(admin).await.misplaced_by(group).ok_or(Error::NoLeader(group))?;
        if !shards.is_empty() {
            return Err(Error::MovesLost { group, shards });
        }
    }
    let dismiss = known.open().filter(|claim| sources.contains(&claim.source)).cloned().collect();
    let call = ClaimsCall { dismiss, reason: reason.to_owned(), ..ClaimsCall::default() };
    ask_voters(admin, group, OperatorCall::Claims(call)).await.map(drop)
}

async fn ask_voters(admin: &Admin, group: GroupId, call: OperatorCall) -> Result<Vec<OperatorAnswer>, Error> {
    let map = admin.cluster_map().await?;
    let voters: Vec<(NodeId, GroupId)> = checks::group(&map, group)?.voters.iter().map(|node| (*node, group)).collect();
    let mut answers = Vec::new();
    let mut silent = Vec::new();
    for ((node, _), answer) in voters.iter().zip(admin.ask_replicas(&voters, call).await) {
        match answer {
            Ok(answer) => answers.push(answer),
            Err(_) => silent.push(*node),
        }
    }
    if Quorum::new(voters.len()).is_quorum(answers.len()) { Ok(answers) } else { Err(Error::VotersSilent(silent)) }
}
