//! Lists the transactions across groups that are not decided everywhere, and finds the groups that they wait for.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, TxnId};
use drachma_protocol::message::operator::{
    Contended, InDoubtPage, InDoubtRow, NoArguments, OperatorAnswer, OperatorCall,
};
use drachma_protocol::model::Action;
use drachma_protocol::time::Date;

use crate::Admin;
use crate::health::Health;
use crate::replicas::SurveyedGroup;

#[derive(Clone, Debug, Default)]
pub struct InDoubtSurvey {
    /// The oldest first; at most 1,000 from each group.
    pub transactions: Vec<InDoubt>,
    /// The number of further rows that the groups have. A transaction has one in each group that holds it.
    pub omitted: u64,
    /// The groups of which no replica responds.
    pub silent: Vec<GroupId>,
    /// The accounts and keys at which the most operations wait, by group.
    pub contended: BTreeMap<GroupId, Vec<Contended>>,
}

#[derive(Clone, Debug)]
pub struct InDoubt {
    pub txn: TxnId,
    /// Since when a group has held it.
    pub since: Date,
    /// The group that decides it.
    pub home: GroupId,
    /// The groups that have voted for it, and hold its effects until they learn the decision.
    pub held_by: Vec<GroupId>,
    /// The groups whose vote is missing, or else the home.
    pub waits_for: Vec<GroupId>,
    /// What it does; known for the oldest ones.
    pub action: Option<Action>,
}

impl InDoubtSurvey {
    /// Asks the most advanced replica of each group, so it needs no quorum.
    pub async fn take(admin: &Admin, health: &Health) -> InDoubtSurvey {
        let source = |group: &SurveyedGroup| {
            let statuses = group.replicas.iter().filter_map(|replica| Some((replica.node, replica.status.as_ref()?)));
            let (node, _) = statuses.filter(|(_, status)| !status.witness).max_by_key(|(_, status)| status.applied)?;
            Some((node, group.id))
        };
        let sources: Vec<_> = health.groups.iter().filter_map(source).collect();
        let answers = admin.ask_replicas(&sources, OperatorCall::InDoubt(NoArguments {})).await;
        let page = |((_, group), answer)| match answer {
            Ok(OperatorAnswer::InDoubt(page)) => Some((group, page)),
            _ => None,
        };
        let pages: BTreeMap<_, _> = sources.into_iter().zip(answers).filter_map(page).collect();
        let silent = health.groups.iter().map(|group| group.id).filter(|id| !pages.contains_key(id)).collect();
        let serves = |id| health.groups.iter().any(|group| group.id == id && health.outage(group).is_none());
        InDoubtSurvey { silent, ..InDoubtSurvey::from_pages(pages, serves) }
    }

    fn from_pages(pages: BTreeMap<GroupId, InDoubtPage>, serves: impl Fn(GroupId) -> bool) -> InDoubtSurvey {
        let omitted = pages.values().map(|page| page.total.saturating_sub(page.rows.len() as u64)).sum();
        let contended = pages.iter().map(|(group, page)| (*group, page.contended.clone())).collect();
        let mut parts: BTreeMap<TxnId, Vec<(GroupId, InDoubtRow)>> = BTreeMap::new();
        for (group, page) in pages {
            for row in page.rows {
                parts.entry(row.txn).or_default().push((group, row));
            }
        }
        let mut transactions: Vec<_> = parts.into_values().filter_map(|rows| merge(&rows, &serves)).collect();
        transactions.sort_by_key(|in_doubt| in_doubt.since);
        InDoubtSurvey { transactions, omitted, silent: Vec::new(), contended }
    }
}

fn merge(rows: &[(GroupId, InDoubtRow)], serves: impl Fn(GroupId) -> bool) -> Option<InDoubt> {
    let (_, oldest) = rows.iter().min_by_key(|(_, row)| row.since)?;
    let home = oldest.attempt.home;
    let held_by: Vec<GroupId> = rows.iter().filter(|(_, row)| !row.waiting).map(|(group, _)| *group).collect();
    // The home holds its own part until it decides. After that, a group that does not serve cannot learn the decision.
    let is_undecided = rows.iter().any(|(group, _)| *group == home);
    let is_awaited = |group: &&GroupId| {
        if is_undecided {
            !held_by.contains(group) || !serves(**group)
        } else {
            held_by.contains(group) && !serves(**group)
        }
    };
    let mut waits_for: Vec<GroupId> = oldest.groups.iter().filter(is_awaited).copied().collect();
    waits_for.dedup();
    if waits_for.is_empty() || !serves(home) {
        waits_for = vec![home];
    }
    let action = rows.iter().find_map(|(_, row)| row.action.clone());
    Some(InDoubt { txn: oldest.txn, since: oldest.since, home, held_by, waits_for, action })
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, Attempt, Ballot, ShardGeneration, TransferId};

    use super::*;

    #[test]
    fn a_transaction_waits_for_the_group_that_can_end_it() {
        let row = InDoubtRow {
            txn: TxnId { id: TransferId(1), first: AccountId(1) },
            attempt: Attempt { generation: ShardGeneration(1), home: GroupId(1), ballot: Ballot::default(), number: 1 },
            since: Date(5),
            waiting: false,
            groups: [1, 2, 3].map(GroupId).to_vec(),
            action: None,
        };
        // g1 is the home. `holders` have the transaction in doubt, and `down` is the group that does not serve, or 0.
        let waits_for = |holders: &[u16], down: u16| {
            let page =
                InDoubtPage { rows: vec![row.clone()], total: 1, waiting: 0, date: Date(9), contended: Vec::new() };
            let pages = holders.iter().map(|group| (GroupId(*group), page.clone())).collect();
            let survey = InDoubtSurvey::from_pages(pages, |group| group.0 != down);
            assert_eq!((survey.transactions.len(), survey.omitted), (1, 0));
            survey.transactions[0].waits_for.iter().map(|group| group.0).collect::<Vec<_>>()
        };
        assert_eq!(waits_for(&[2, 3], 1), [1], "the home is down");
        assert_eq!(waits_for(&[1, 2], 3), [3], "a vote is missing");
        assert_eq!(waits_for(&[1, 2, 3], 0), [1], "the home is about to decide");
        assert_eq!(waits_for(&[2], 2), [2], "a participant cannot learn the decision");
    }
}
