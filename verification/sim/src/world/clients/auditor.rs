//! A client that asks for trial balances, and whether periods are complete. [`Cut`](crate::checkers::cut::Cut) checks
//! the answers.
//!
//! It asks one group after the other, so that transactions and moves fall between its questions. Some of its cuts are
//! in the future: they put the timestamps of some groups ahead of their dates, as a fast clock would. If the change
//! stream has a follower, the auditor also takes the checks with which its books are compared.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::cut::{
    CheckRequest, CompletenessRequest, CutAnswer, CutCall, CutRequest, GroupPosition, StateCheck, TrialBalance,
    TrialBalanceRequest, cut_after,
};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span, Timestamp};
use drachma_protocol::wire::codec::Nothing;

use super::with_patience;
use crate::clock::EPOCH;
use crate::draw::{between, exponential, pick};
use crate::history::AuditRecord;
use crate::world::cluster::Cluster;
use crate::world::cluster::shards::ShardTracker;
use crate::world::context::Context;
use crate::world::events::Event;

/// Its client number, counted from the first after the ordinary clients.
pub(crate) const CLIENT: u32 = 5;
const DEADLINE: Span = Span::from_millis(500);
/// How long it tries to finish one trial balance, in microseconds.
const TIMEOUT: u64 = 3_000_000;

/// The client that asks for trial balances.
pub(crate) struct Auditor {
    rng: Rng,
    last_correlation: u64,
    audit: Option<Audit>,
}

/// A trial balance in progress.
#[derive(Default)]
struct Audit {
    invoked: u64,
    ledger: u32,
    groups: BTreeSet<GroupId>,
    /// The group of each question, by correlation id.
    asked: BTreeMap<u64, GroupId>,
    nows: BTreeMap<GroupId, GroupPosition>,
    cut: Option<Timestamp>,
    parts: BTreeMap<GroupId, TrialBalance>,
    /// The parts of a check, if it asks for that instead.
    checks: Option<BTreeMap<GroupId, StateCheck>>,
}

impl Auditor {
    pub(crate) fn new(rng: Rng) -> Auditor {
        Auditor { rng, last_correlation: 0, audit: None }
    }

    /// Begins an audit unless one is in progress, and sends some of its open questions.
    pub(crate) fn on_turn(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster) {
        let Some(mean) = ctx.swarm.audits.filter(|_| !ctx.healed) else { return };
        let mut rng = self.rng.fork();
        let now = ctx.now;
        ctx.schedule_in(1 + ctx.swarm.slowness.polling_pause() + exponential(&mut rng, mean), Event::Audit);
        if rng.chance(30) {
            self.ask_about_period(ctx, cluster, &mut rng);
        }
        let map = &cluster.shards.map;
        let groups =
            cluster.memberships.data_groups().map(|group| group.id()).filter(|group| !map.shards_of(*group).is_empty());
        let known = self.audit.take().filter(|audit| now < audit.invoked + TIMEOUT + ctx.swarm.slowness.patience());
        let mut audit = known.unwrap_or_else(|| {
            let created = ctx.history.creations.last().and_then(|record| record.accounts.first());
            let ledger = created.filter(|_| rng.chance(30)).map_or(1, |account| account.ledger);
            let checks = (ctx.swarm.stream.is_some() && rng.chance(40)).then(BTreeMap::new);
            Audit { invoked: now, ledger, checks, groups: groups.collect(), ..Audit::default() }
        });
        let mut questions = audit.questions();
        if questions.len() > 1 && rng.chance(60) {
            questions = vec![questions.swap_remove(rng.below(questions.len() as u64) as usize)];
        }
        for (group, question) in questions {
            audit.asked.insert(self.ask(ctx, cluster, &mut rng, group, question), group);
        }
        self.audit = Some(audit);
    }

    /// Asks about a period that has just ended, or is about to, at an account that may have a transfer in doubt.
    fn ask_about_period(&mut self, ctx: &mut Context<'_>, cluster: &mut Cluster, rng: &mut Rng) {
        let open = ctx.history.transfers.values().filter(|record| record.answers.is_empty());
        let mut accounts: Vec<_> =
            open.take(8).flat_map(|record| [record.transfer.debit, record.transfer.credit]).collect();
        accounts.push(AccountId(between(rng, 1, ctx.swarm.shape.accounts.max(1)).into()));
        let account = pick(rng, &accounts);
        let until = Date(EPOCH + ctx.now + pick(rng, &[0, 0, 1_000, 50_000, 2_000_000]));
        if let Some(group) = cluster.shards.map.owner_of(account) {
            self.ask(ctx, cluster, rng, group, CutRequest::Complete(CompletenessRequest { account, until }));
        }
    }

    /// Sends a question to a group's leader, or sometimes to the previous one. Returns the correlation id.
    fn ask(
        &mut self,
        ctx: &mut Context<'_>,
        cluster: &mut Cluster,
        rng: &mut Rng,
        group: GroupId,
        question: CutRequest,
    ) -> u64 {
        self.last_correlation += 1;
        let correlation = self.last_correlation;
        let leaders = &cluster.leaders;
        let deposed = cluster.deposed.get(&group).map(|(node, _)| node).filter(|_| rng.chance(10));
        if let Some(node) = deposed.or(leaders.get(&group)).copied() {
            let call = with_patience(ctx, Call::Cut(CutCall { question, deadline: DEADLINE }));
            let request = Request { group, call };
            cluster.transport.send_request(ctx, ctx.swarm.client_count + CLIENT, node, correlation, &request);
        }
        correlation
    }

    /// Adds a response to the audit, and records the result once all groups have responded.
    pub(crate) fn on_response(
        &mut self,
        ctx: &mut Context<'_>,
        shards: &ShardTracker,
        correlation: u64,
        response: &Response,
    ) {
        let Auditor { rng, audit: current, .. } = self;
        let Some((group, audit)) = current.as_mut().and_then(|audit| Some((*audit.asked.get(&correlation)?, audit)))
        else {
            return;
        };
        match response {
            Response::Cut(CutAnswer::Now(now)) if audit.cut.is_none() => {
                audit.nows.insert(group, now.clone());
                if audit.nows.len() == audit.groups.len() {
                    let ahead = Timestamp::from(Date(pick(rng, &[0, 0, 0, 0, 20_000, 900_000])));
                    let cut = cut_after(audit.nows.values(), shards.map.owners.len());
                    audit.cut = cut.map(|cut| Timestamp(cut.0.saturating_add(ahead.0)));
                    current.take_if(|audit| audit.cut.is_none());
                }
            }
            Response::Cut(CutAnswer::Sums(sums)) => {
                audit.parts.insert(group, sums.clone());
                if let Some(audit) = current.take_if(|audit| audit.parts.len() == audit.groups.len()) {
                    let balance = TrialBalance::of_groups(sums.cut, audit.parts.into_values());
                    ctx.history.audits.push(AuditRecord { invoked: audit.invoked, ledger: audit.ledger, balance });
                }
            }
            Response::Cut(CutAnswer::Check(check)) => {
                let parts = audit.checks.get_or_insert_default();
                parts.insert(group, check.clone());
                if parts.len() == audit.groups.len() {
                    ctx.history.checks.push(StateCheck::of_groups(check.cut, std::mem::take(parts).into_values()));
                    *current = None;
                }
            }
            Response::Refused(refused) if refused.why == RefusalReason::Moved => *current = None,
            _ => {}
        }
    }
}

impl Audit {
    /// What remains to be asked in this round.
    fn questions(&self) -> Vec<(GroupId, CutRequest)> {
        let question = |group: &GroupId| match (self.cut, self.nows.get(group)) {
            (_, None) => Some(CutRequest::Now(Nothing {})),
            (Some(cut), Some(now)) if self.checks.as_ref().is_some_and(|parts| !parts.contains_key(group)) => {
                Some(CutRequest::Check(CheckRequest { cut, bookmark: now.bookmark.clone() }))
            }
            (Some(cut), Some(now)) if self.checks.is_none() && !self.parts.contains_key(group) => {
                Some(CutRequest::Sums(TrialBalanceRequest { ledger: self.ledger, cut, bookmark: now.bookmark.clone() }))
            }
            _ => None,
        };
        self.groups.iter().filter_map(|group| Some((*group, question(group)?))).collect()
    }
}
