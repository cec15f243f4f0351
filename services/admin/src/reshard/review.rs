//! Compares a plan with the cluster: which accounts have arrived, which can move, and which cannot.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use drachma_actors::placer::plan::reshard::HostCapacity;
use drachma_actors::placer::skip_reason;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::moves::{ACCOUNTS_PER_MOVE_LIMIT, AccountSkipReason, MOVED_HOLDS_LIMIT};
use drachma_protocol::message::operator::{AccountLocation, LocateAccountsCall, OperatorAnswer, OperatorCall};
use drachma_protocol::placement::account_locations::{AccountMove, MOVED_PER_CLUSTER_LIMIT};
use drachma_protocol::placement::event::{AccountsGoal, REQUEST_BYTES, STEPS_LIMIT, TEXT_LIMIT};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::plan::PlannedMove;
use drachma_protocol::wire::checksum;
use drachma_protocol::wire::codec::Encode;
use tokio::time::{Instant, sleep};

use crate::admin::{ELECTION_TIMEOUT, RETRY_PAUSE};
use crate::event::{ClusterEvent, ClusterEventKind, EventRequest, Goal, request};
use crate::shard::ShardSurvey;
use crate::{Admin, Error};

/// Why an account cannot move.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum StayReason {
    /// The plan is stale: the account is in this third group.
    Elsewhere(GroupId),
    /// The cluster has reached its limit of moved accounts.
    ClusterFull,
    /// Its source or its target would skip it.
    Skipped(AccountSkipReason),
    /// It could move, but its order was refused or cancelled, with this explanation.
    NotMoved(String),
}

impl StayReason {
    /// Its name for programs.
    pub fn name(&self) -> &'static str {
        match self {
            StayReason::Elsewhere(_) => "elsewhere",
            StayReason::ClusterFull => "cluster_full",
            StayReason::Skipped(AccountSkipReason::Missing) => "no_such_account",
            StayReason::Skipped(AccountSkipReason::Reserved) => "reserved",
            StayReason::Skipped(AccountSkipReason::TooManyHolds | AccountSkipReason::OrderFull) => "too_many_holds",
            StayReason::Skipped(
                AccountSkipReason::NotHere | AccountSkipReason::Moving | AccountSkipReason::HostMoving,
            ) => "moving",
            StayReason::Skipped(AccountSkipReason::NoHost) => "no_host",
            StayReason::Skipped(AccountSkipReason::HostFull) => "host_full",
            StayReason::NotMoved(_) => "not_moved",
        }
    }
}

impl fmt::Display for StayReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StayReason::Elsewhere(group) => write!(f, "it is in {group} now"),
            StayReason::ClusterFull => {
                write!(f, "the cluster has {MOVED_PER_CLUSTER_LIMIT} moved accounts, which is the limit")
            }
            StayReason::Skipped(skip) => f.write_str(&skip_reason(*skip)),
            StayReason::NotMoved(text) => f.write_str(text),
        }
    }
}

#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct PlanReview {
    /// The number of accounts that are in their target groups.
    pub arrived: usize,
    /// The moves of the accounts that can move, each small enough for one order to its source group.
    pub moves: Vec<AccountsGoal>,
    /// The accounts that cannot move, each with the reason.
    pub stays: Vec<(PlannedMove, StayReason)>,
    /// The accounts that are in a move already, which may be this plan's.
    moving: BTreeSet<AccountId>,
}

/// An account's group, and the account's state according to that group.
type LocatedAccount = (GroupId, AccountLocation);

/// The move between two groups that is being filled with accounts.
struct OpenMove {
    /// Its position in [`PlanReview::moves`].
    index: usize,
    holds: usize,
}

impl PlanReview {
    /// Asks the groups about the accounts of a [checked](super::check) plan. Waits for elections, and for accounts that
    /// are being handed over, at most for the timeout.
    ///
    /// # Errors
    /// If a group that has one of the accounts, or shall get one, has no leader or does not respond.
    pub async fn take(admin: &Admin, plan: &[PlannedMove]) -> Result<PlanReview, Error> {
        let deadline = Instant::now() + admin.timeout.min(ELECTION_TIMEOUT);
        loop {
            let found = locate_accounts(admin, plan).await;
            // No group has an account while it is handed over, so ask again.
            let is_between = |(_, state): &LocatedAccount| state.obstacle == Some(AccountSkipReason::NotHere);
            if found.as_ref().is_ok_and(|(_, found)| !found.values().any(is_between)) || Instant::now() >= deadline {
                return found.map(|(map, found)| PlanReview::new(plan, &map, &found));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn new(plan: &[PlannedMove], map: &ShardMap, found: &BTreeMap<AccountId, LocatedAccount>) -> PlanReview {
        let mut review = PlanReview::default();
        let mut capacity = HostCapacity::new(map);
        let mut open: BTreeMap<(GroupId, GroupId), OpenMove> = BTreeMap::new();
        for planned in plan {
            let Some((group, location)) = found.get(&planned.account) else { continue };
            let from = planned.from;
            let to = planned.to;
            let holds = location.holds as usize;
            review.moving.extend((location.obstacle == Some(AccountSkipReason::Moving)).then_some(planned.account));
            match plan_account_move(planned, (*group, *location), map, &mut capacity) {
                Err(stay) => review.stays.push((*planned, stay)),
                Ok(None) => review.arrived += 1,
                Ok(Some(account)) => {
                    // No move has this index, so the first account of a pair of groups begins one.
                    let OpenMove { index, holds: held } =
                        open.entry((from, to)).or_insert(OpenMove { index: usize::MAX, holds: 0 });
                    let is_full = |goal: &AccountsGoal| {
                        goal.accounts.len() == ACCOUNTS_PER_MOVE_LIMIT || *held + holds > MOVED_HOLDS_LIMIT
                    };
                    if review.moves.get(*index).is_none_or(is_full) {
                        *index = review.moves.len();
                        *held = 0;
                        review.moves.push(AccountsGoal { from, to, accounts: Vec::new() });
                    }
                    review.moves[*index].accounts.push(account);
                    *held += holds;
                }
            }
        }
        review
    }

    pub fn movable(&self) -> usize {
        self.moves.iter().map(|goal| goal.accounts.len()).sum()
    }

    /// An event with as many of the moves as fit; `None` if there are none. While it is open, the event of any review
    /// of the same plan with the same name repeats it.
    pub fn event(&self, name: &str, plan: &[PlannedMove]) -> Option<EventRequest> {
        // Start with an allowance for the request's other fields, such as its subject and reason.
        let mut bytes = 4 * TEXT_LIMIT;
        let fits = |goal: &Goal| {
            bytes += goal.encoded_len();
            bytes <= REQUEST_BYTES
        };
        let goals: Vec<_> = self.moves.iter().cloned().map(Goal::Accounts).take_while(fits).take(STEPS_LIMIT).collect();
        let mut encoded = Vec::new();
        for planned in plan {
            (planned.account, planned.to, planned.host).encode(&mut encoded);
        }
        let name: String = name.chars().filter(|character| !character.is_control()).take(TEXT_LIMIT / 8).collect();
        let subject = format!("{name} #{:08x}", checksum(&encoded));
        (!goals.is_empty()).then(|| request(ClusterEventKind::Reshard, subject, goals))
    }

    /// Counts the accounts that could still move as staying, for the reasons in the event that should have moved them.
    pub fn give_up(&mut self, event: &ClusterEvent) {
        let mut reasons = BTreeMap::new();
        for (goal, step) in event.goals() {
            if let (Goal::Accounts(goal), Some(skip)) = (goal, step.stage.skip()) {
                reasons.extend(goal.accounts.iter().map(|moved| (moved.account, &skip.text[..])));
            }
        }
        for AccountsGoal { from, to, accounts } in std::mem::take(&mut self.moves) {
            self.stays.extend(accounts.into_iter().map(|AccountMove { account, host, .. }| {
                let reason = reasons.get(&account).copied().unwrap_or("the event has ended without it");
                let stay = if self.moving.contains(&account) {
                    StayReason::Skipped(AccountSkipReason::Moving)
                } else {
                    StayReason::NotMoved(reason.to_owned())
                };
                (PlannedMove { account, from, to, host: Some(host) }, stay)
            }));
        }
    }
}

/// The move of one account; `None` if it has arrived.
fn plan_account_move(
    planned: &PlannedMove,
    (group, location): LocatedAccount,
    map: &ShardMap,
    capacity: &mut HostCapacity<'_>,
) -> Result<Option<AccountMove>, StayReason> {
    let account = planned.account;
    let Some(from) = location.shard else {
        return Err(StayReason::Skipped(location.obstacle.unwrap_or(AccountSkipReason::NotHere)));
    };
    match location.obstacle {
        _ if group == planned.to => return Ok(None),
        _ if group != planned.from => return Err(StayReason::Elsewhere(group)),
        _ if location.holds as usize > MOVED_HOLDS_LIMIT => {
            return Err(StayReason::Skipped(AccountSkipReason::TooManyHolds));
        }
        // That move may be this plan's, paused. If it is another one, the source skips the account.
        None | Some(AccountSkipReason::Moving) => {}
        Some(skip) => return Err(StayReason::Skipped(skip)),
    }
    let host = planned.host.or_else(|| capacity.emptiest(account, planned.to));
    let host = host
        .filter(|host| map.ownership(*host).is_some_and(|ownership| ownership.owner == planned.to))
        .ok_or(StayReason::Skipped(AccountSkipReason::NoHost))?;
    // Only an account that leaves its original shard adds to the cluster's moved accounts.
    if map.shard_of(account) == Some(from) && capacity.in_cluster() == 0 {
        return Err(StayReason::ClusterFull);
    }
    if capacity.take(account, host) {
        Ok(Some(AccountMove { account, from, host }))
    } else {
        Err(StayReason::Skipped(AccountSkipReason::HostFull))
    }
}

/// The shard map, and the state of each account according to the leader of its group.
async fn locate_accounts(
    admin: &Admin,
    plan: &[PlannedMove],
) -> Result<(ShardMap, BTreeMap<AccountId, LocatedAccount>), Error> {
    let survey = ShardSurvey::take(admin).await;
    let present = super::locate(admin, &survey).await?;
    let mut by_group: BTreeMap<GroupId, Vec<AccountId>> = BTreeMap::new();
    for PlannedMove { account, to, .. } in plan {
        // A target group gets an entry even without accounts, so that the loop below checks that it has a leader.
        by_group.entry(*to).or_default();
        if let Some(group) = present.group_of(*account) {
            by_group.entry(group).or_default().push(*account);
        }
    }
    let mut found = BTreeMap::new();
    for (group, accounts) in by_group {
        let leader = survey.leader(group).ok_or(Error::NoLeader(group))?;
        for accounts in accounts.chunks(ACCOUNTS_PER_MOVE_LIMIT) {
            match admin
                .ask(leader, group, OperatorCall::LocateAccounts(LocateAccountsCall { accounts: accounts.to_vec() }))
                .await?
            {
                OperatorAnswer::LocateAccounts(page) if page.accounts.len() == accounts.len() => {
                    found.extend(accounts.iter().zip(page.accounts).map(|(account, state)| (*account, (group, state))));
                }
                other => return Err(Error::unexpected(&other)),
            }
        }
    }
    Ok((present.map, found))
}

#[cfg(test)]
mod tests {
    use drachma_ledger::catalog::Catalog;
    use drachma_protocol::ids::ShardId;
    use drachma_protocol::placement::account_locations::MOVED_PER_SHARD_LIMIT;
    use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder, EventAdvance};
    use drachma_protocol::placement::event::{self, StepStage};
    use drachma_protocol::placement::layout::{AccountRange, Layout};
    use drachma_protocol::time::Date;

    use super::*;

    const G1: GroupId = GroupId(1);
    const G2: GroupId = GroupId(2);
    /// All accounts are born in s0 of g1, and have long ids.
    const FIRST: u128 = 1 << 100;

    /// g2 has all further shards.
    fn map(shards: u128) -> ShardMap {
        let range = |n: u128| AccountRange { first: AccountId((n + 1) * FIRST), last: AccountId((n + 2) * FIRST - 1) };
        ShardMap::new(
            Layout::Range((0..shards).map(range).collect()),
            (0..shards).map(|n| if n == 0 { G1 } else { G2 }).collect(),
        )
    }

    fn live(group: GroupId, holds: u32) -> LocatedAccount {
        (group, AccountLocation { shard: Some(ShardId(0)), holds, obstacle: None })
    }

    /// Reviews moves from g1 to g2, each with its host and its account's state.
    fn review(map: &ShardMap, lines: impl IntoIterator<Item = (Option<u16>, LocatedAccount)>) -> PlanReview {
        let line = |(id, (host, found)): (u128, (Option<u16>, LocatedAccount))| {
            let account = AccountId(id);
            (PlannedMove { account, from: G1, to: G2, host: host.map(ShardId) }, (account, found))
        };
        let (plan, found): (Vec<_>, BTreeMap<_, _>) = (FIRST..).zip(lines).map(line).unzip();
        PlanReview::new(&plan, map, &found)
    }

    fn names(review: &PlanReview) -> Vec<&str> {
        review.stays.iter().map(|(_, stay)| stay.name()).collect()
    }

    #[test]
    fn each_account_that_cannot_move_is_named_with_its_reason() {
        let mut map = map(3);
        map.moved_accounts[1].count = MOVED_PER_SHARD_LIMIT as u32 - 1;
        let absent = |skip| (G1, AccountLocation { shard: None, holds: 0, obstacle: Some(skip) });
        let states = [
            live(G2, 9999),
            live(GroupId(3), 0),
            absent(AccountSkipReason::Missing),
            absent(AccountSkipReason::NotHere),
            live(G1, 2049),
        ];
        let hosted = [Some(0), Some(1), Some(1), None].map(|host| (host, live(G1, 0)));
        let review = review(&map, states.map(|found| (None, found)).into_iter().chain(hosted));
        assert_eq!(
            names(&review),
            ["elsewhere", "no_such_account", "moving", "too_many_holds", "no_host", "host_full"]
        );
        assert_eq!(
            (review.arrived, review.moves[0].accounts.iter().map(|moved| moved.host.0).collect::<Vec<_>>()),
            (1, vec![1, 2])
        );
    }

    #[test]
    fn a_move_has_at_most_512_accounts_and_2048_holds() {
        let holds = [0; 600].into_iter().chain([2000, 48, 1]);
        let review = review(&map(2), holds.map(|holds| (None, live(G1, holds))));
        assert_eq!(review.moves.iter().map(|goal| goal.accounts.len()).collect::<Vec<_>>(), [512, 90, 1]);
    }

    #[test]
    fn the_cluster_takes_no_more_moved_accounts_than_its_limit() {
        let mut map = map(34);
        map.moved_accounts[0].count = (MOVED_PER_CLUSTER_LIMIT - 120_000) as u32;
        let review = review(&map, (0..=120_000).map(|n| (Some((n % 33 + 1) as u16), live(G1, 0))));
        assert_eq!((review.movable(), names(&review)), (120_000, vec!["cluster_full"]));
        assert!(review.event(&"\n\u{10000}".repeat(TEXT_LIMIT), &[]).unwrap().is_valid(), "it is cut to the limits");
    }

    #[test]
    fn an_account_whose_move_was_skipped_gets_the_reason_of_its_step() {
        let moving = (G1, AccountLocation { obstacle: Some(AccountSkipReason::Moving), ..live(G1, 0).1 });
        let mut review = review(&map(2), [(None, live(G1, 0)), (None, moving)]);
        let submit = CatalogOrder::Submit(Box::new(review.event("plan", &[]).unwrap()));
        let stages = vec![(0, StepStage::Skipped(event::StepSkip::new(event::SkipCause::Refused, "no room")))];
        let mut catalog = Catalog::default();
        catalog.apply(CatalogCommand::Order((submit, event::EventAuthor::User(None))), Date(1));
        catalog.apply(CatalogCommand::Advance(EventAdvance { event: 1, version: 0, stages }), Date(1));
        review.give_up(catalog.event(1).unwrap());
        assert_eq!((review.movable(), &review.stays[0].1), (0, &StayReason::NotMoved("no room".to_owned())));
        assert_eq!(names(&review), ["not_moved", "moving"]);
    }
}
