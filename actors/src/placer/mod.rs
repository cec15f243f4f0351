//! The placer: executes the [events](drachma_protocol::placement::event) of the placement group, and logs its
//! [configurations](drachma_protocol::placement::configuration).
//!
//! ```text
//! operator    placement group                                   data group
//! submit ---> Order logged: all steps are Planned
//!             query --------------------------------------------> the generation, or the members
//!             Advance logged: Sending, with that version
//!             order, repeated ----------------------------------> logged there; it continues by itself
//!             Advance logged: Running
//!             query, repeated ----------------------------------> progress
//!             Configure logged; Advance logged: Done
//! ```
//!
//! The role runs beside the placement group's leader. It makes the same calls as an operator, so the data groups have
//! no code for it, and no client request depends on it. [`next_steps`] makes all decisions, and an [`EventDriver`]
//! turns them into calls. The [`balancer`] submits events of its own, and [`plan`] computes the moves that operators
//! submit.
//!
//! # Why it is safe
//!
//! **The groups validate every order.** Their logs remain the source of truth about shards and members. So a placer
//! that lags, repeats itself or runs twice can at worst cause a change that an operator could have ordered.
//!
//! **A step is logged before it is ordered.** Orders come only from applied stages, so the next placer knows every
//! order that may be on its way, and can settle or cancel it.
//!
//! **Orders name the state that they start from**: a shard's generation, or the membership version. Once the step has
//! taken effect, a late copy is refused. A deposed placer can therefore only repeat a logged step. If that step was a
//! move and has been cancelled since, the move starts again, and completes like one that an operator has ordered
//! directly.
//!
//! **Stages change by compare-and-set.** An `Advance` names the event's version, so it never undoes a pause or a
//! cancellation.
//!
//! **It holds no desired state.** Once an event has ended, the placer undoes nothing that operators do, and it leaves
//! moves alone that belong to no event.

pub mod balancer;
mod driver;
pub mod plan;
mod policies;
mod reports;
mod steps;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use driver::{DriverOutput, EventDriver, detail, summary};
pub use reports::{OutgoingCall, RequestState, RequestTracker, StepRequest};
pub use steps::{
    ClusterView, DiskVeto, GoalRefusal, NextSteps, StepStatus, cancel_reason, check_members, check_members_zones,
    members_order, members_refusal, next_steps, skip_reason,
};

use drachma_ledger::catalog::Catalog;
use drachma_protocol::ids::{NodeId, Origin};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::access::SetAccessCall;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, RefusalReason, Refused, Request, Response};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::load::DiskUse;
use drachma_protocol::message::operator::{OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::{
    CatalogDone, EventPage, EventsPage, InternalAnswer, InternalCall, PlacementPage,
};
use drachma_protocol::model::Grant;
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder, CatalogResult};
use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::placement::event::EventAuthor;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span, Time};
use drachma_protocol::wire::codec::Nothing;

use crate::role::local::{CatalogApplied, Follow};
use crate::role::{Effects, Event, Input, LocalMessage, Message, Role, RoleSummary};
use balancer::assess;
use policies::{Policies, balancer_input};

/// Maximum number of operators' orders that wait for the log. Each may have 2 MiB.
const ORDERS_LIMIT: usize = 32;

/// The placer of a placement group, on one node. Active only while its node leads the group.
#[derive(Clone, Debug)]
pub struct Placer {
    me: Address,
    map: Arc<ClusterMap>,
    /// The owners of the shards at bootstrap.
    initial_shards: ShardMap,
    rng: Rng,
    /// The applied catalog, as of this node's last leadership.
    catalog: Arc<Catalog>,
    /// The group's date at the local time `observed_at`.
    observed_date: Date,
    observed_at: Time,
    follow: Follow,
    serving: Option<Box<ServingPlacer>>,
}

/// The state of a placer while its node leads.
#[derive(Clone, Debug)]
struct ServingPlacer {
    driver: EventDriver,
    policies: Policies,
    /// Until when the driver waits for the first reports of nodes.
    held_until: Option<Time>,
    /// The number of the last command. It begins at random, because one from an earlier leadership may still be
    /// applied.
    last_command: u64,
    /// The commands that are not applied yet, each with the operator who waits for it.
    proposed: BTreeMap<u64, Option<Origin>>,
    proposals: Vec<Command>,
    /// Whether the leader cannot log orders, because the group has never had an agreed date.
    refuses_orders: bool,
}

impl ServingPlacer {
    fn propose(&mut self, command: CatalogCommand, origin: Option<Origin>) {
        self.last_command = self.last_command.wrapping_add(1);
        let earlier = self.proposed.insert(self.last_command, origin);
        assert!(earlier.is_none(), "two pending catalog commands have the same number");
        self.proposals.push(Command::Catalog(Box::new((self.last_command, command))));
    }

    /// Whether one of the placer's own decisions is not applied yet. Until it is, the placer would only repeat it.
    fn awaits_log(&self) -> bool {
        self.proposed.values().any(Option::is_none)
    }
}

impl Placer {
    /// A placer whose node does not lead yet. `initial_shards` has the owners of the shards at bootstrap, and `seed`
    /// must differ between processes.
    pub fn new(me: Address, map: Arc<ClusterMap>, initial_shards: ShardMap, seed: u64) -> Placer {
        Placer {
            me: Address { role: RoleKind::Placer, ..me },
            map,
            initial_shards,
            rng: Rng::new(seed),
            catalog: Arc::default(),
            observed_date: Date(0),
            observed_at: Time(0),
            follow: Follow { leader: None, no_quorum: false },
            serving: None,
        }
    }

    pub fn summary(&self) -> RoleSummary {
        let Some(serving) = &self.serving else { return vec![("phase", "its node does not lead".to_owned())] };
        let rows = self.catalog.open().map(|event| serving.driver.summary(event));
        let lines = rows
            .map(|row| format!("{} {} {}: {}/{} {}", row.number, row.kind, row.state, row.done, row.steps, row.detail));
        vec![("phase", "serves".to_owned()), ("events", lines.collect::<Vec<_>>().join("\n"))]
    }

    /// The last known usage of a node's disk, for checkers.
    pub fn disk(&self, node: NodeId) -> Option<DiskUse> {
        self.serving.as_ref()?.policies.observer.disk(node)
    }

    fn date(&self, now: Time) -> Date {
        self.observed_date + now.since(self.observed_at)
    }

    fn refusal(&self) -> Response {
        let why = if self.follow.no_quorum { RefusalReason::NoQuorum } else { RefusalReason::NotLeader };
        Response::Refused(Refused { why, leader: self.follow.leader, after: Span(0) })
    }

    /// Refuses all waiting orders. They may still take effect, and can be repeated.
    fn stop(&mut self, effects: &mut Effects) {
        let waiting = self.serving.take().into_iter().flat_map(|serving| serving.proposed.into_values().flatten());
        for origin in waiting {
            effects.reply(origin, self.refusal());
        }
    }

    fn on_local(&mut self, now: Time, message: LocalMessage, effects: &mut Effects) {
        match message {
            LocalMessage::Catalog(applied) => self.on_applied(now, applied, effects),
            LocalMessage::Serve(_) => {
                self.follow = Follow { leader: Some(self.me.node), no_quorum: false };
                self.stop(effects);
                // Halved, so that the counters never come near overflow.
                let first_request = self.rng.next_u64() / 2;
                let number = self.rng.next_u64() / 2;
                let driver = EventDriver::new(self.map.clone(), self.initial_shards.clone(), first_request);
                self.serving = Some(Box::new(ServingPlacer {
                    driver,
                    policies: Policies::new(self.rng.fork()),
                    held_until: None,
                    last_command: number,
                    proposed: BTreeMap::new(),
                    proposals: Vec::new(),
                    refuses_orders: false,
                }));
            }
            LocalMessage::Follow(follow) => {
                self.follow = follow;
                self.stop(effects);
            }
            LocalMessage::Pressure(shortage) => {
                if let Some(serving) = &mut self.serving {
                    serving.refuses_orders = shortage.pressure.is_full();
                }
            }
            _ => {}
        }
    }

    fn on_applied(&mut self, now: Time, applied: CatalogApplied, effects: &mut Effects) {
        let before = std::mem::replace(&mut self.catalog, applied.catalog);
        self.observed_date = applied.date;
        self.observed_at = now;
        let Some(serving) = self.serving.as_mut().filter(|_| !applied.results.is_empty()) else { return };
        for (number, result) in applied.results {
            if let Some(origin) = serving.proposed.remove(&number).flatten() {
                answer(origin, result, effects);
            }
        }

        // Log each event that is new or has changed its state.
        let is_new = |number: &u64| before.event(*number).is_none();
        let all = self.catalog.open().chain(self.catalog.ended().rev().take(ORDERS_LIMIT)).map(|event| event.number);
        for number in before.open().map(|event| event.number).chain(all.filter(is_new)) {
            let Some(event) = self.catalog.event(number) else { continue };
            if before.event(number).map(|old| old.state) != Some(event.state) {
                let request = &event.request;
                let detail = detail(event, None);
                let more = if detail.is_empty() { detail } else { format!(": {detail}") };
                let text = format!("event {number} ({} {}) is {}{more}", request.kind, request.subject, event.state);
                effects.notice(Event::Placement, text);
            }
        }
    }

    fn on_request(&mut self, now: Time, origin: Origin, request: Request, by: &Grant, effects: &mut Effects) {
        let date = self.date(now);
        let catalog = &self.catalog;
        let call = match request.call {
            Call::Operator(call) if request.group == self.me.group => call,
            _ => return effects.reply(origin, Response::refused(RefusalReason::Malformed)),
        };
        let Some(serving) = &mut self.serving else {
            return effects.reply(origin, self.refusal());
        };
        let author = EventAuthor::User(by.user().cloned());
        let answer = match call {
            OperatorCall::Catalog(call) => {
                let command = call.order.is_valid().then_some(CatalogCommand::Order((call.order, author)));
                return on_order(serving, origin, command, effects);
            }
            OperatorCall::SetAccess(SetAccessCall { after, text }) => {
                let version = AccessVersion { group: self.me.group, number: after.saturating_add(1) };
                let list = Some(AccessList { version, text }).filter(AccessList::is_valid);
                let command = list.map(|list| CatalogCommand::Access((list.into(), author)));
                return on_order(serving, origin, command, effects);
            }
            OperatorCall::Events(call) => {
                let mut events: Vec<_> =
                    catalog.open().chain(catalog.ended().rev().take(call.ended as usize)).collect();
                events.sort_by_key(|event| std::cmp::Reverse(event.number));
                let events = events.into_iter().map(|event| serving.driver.summary(event)).collect();
                OperatorAnswer::Events(EventsPage { events, date })
            }
            OperatorCall::Event(call) => OperatorAnswer::Event(
                catalog.event(call.number).map_or_else(EventPage::default, |event| serving.driver.page(event)),
            ),
            OperatorCall::Placement(call) => {
                let all = &catalog.configurations;
                let newest = catalog.configurations.newest().number;
                let input = balancer_input(now, date, catalog, serving.driver.map(), serving.driver.shards());
                OperatorAnswer::Placement(Box::new(PlacementPage {
                    policy: catalog.policy,
                    marks: catalog.marks.iter().map(|(node, mark)| (*node, *mark)).collect(),
                    oldest: all.oldest(),
                    newest,
                    configuration: all.get(call.number.unwrap_or(newest)),
                    status: assess(&serving.policies.observer, &input).status,
                }))
            }
            _ => return effects.reply(origin, Response::refused(RefusalReason::Malformed)),
        };
        effects.reply(origin, Response::Operator(answer));
    }

    fn on_answer(&mut self, now: Time, from: Address, answer: InternalAnswer) {
        let date = self.date(now);
        let Some(ServingPlacer { driver, policies, .. }) = self.serving.as_deref_mut() else { return };
        match answer.response {
            Response::Operator(OperatorAnswer::Load(report)) => {
                let input = balancer_input(now, date, &self.catalog, driver.map(), driver.shards());
                policies.on_report(from.node, answer.number, &report, &input);
            }
            response => driver.on_response(now, from.node, answer.number, response),
        }
    }

    fn on_turn(&mut self, now: Time, effects: &mut Effects) {
        let date = self.date(now);
        let Some(serving) = &mut self.serving else { return };
        let may_decide = !serving.awaits_log();

        // Log a changed configuration first, so that an event that ends refers to the configuration with its
        // result, and the policies know of every move.
        if may_decide
            && let Some(difference) =
                self.catalog.configurations.newest().difference(serving.driver.map(), serving.driver.shards())
        {
            serving.propose(CatalogCommand::Configure(difference), None);
        }

        let shards = serving.driver.shards().clone();
        let input = balancer_input(now, date, &self.catalog, &self.map, &shards);
        // An order on its way to the log may be an event, or may switch the policies off.
        let (polls, event) = serving.policies.run(&input, serving.proposed.is_empty());
        for call in polls {
            send(self.me, call, effects);
        }

        // Advance the open events. After a new node appears, first wait briefly for its disk usage.
        serving.held_until = serving.policies.observer.first_report_deadline(now);
        if may_decide && serving.held_until.is_none() {
            let DriverOutput { advances, calls } =
                serving.driver.run(now, &self.catalog, &serving.policies.veto(&input));
            for advance in advances {
                serving.propose(CatalogCommand::Advance(advance), None);
            }
            for call in calls {
                send(self.me, call, effects);
            }
        }

        if let Some(request) = event {
            let order = CatalogOrder::Submit(request.into());
            serving.propose(CatalogCommand::Order((order, EventAuthor::Placer(Nothing {}))), None);
        }
        if !serving.proposals.is_empty() {
            effects.send_local(RoleKind::Leader, LocalMessage::Propose(std::mem::take(&mut serving.proposals)));
        }
    }
}

/// Proposes a user's command; `None` stands for an invalid one.
fn on_order(serving: &mut ServingPlacer, origin: Origin, command: Option<CatalogCommand>, effects: &mut Effects) {
    match command {
        None => answer(origin, CatalogResult::Invalid(Nothing {}), effects),
        Some(_) if serving.refuses_orders || serving.proposed.values().flatten().count() >= ORDERS_LIMIT => {
            effects.reply(origin, Response::refused(RefusalReason::Overloaded));
        }
        Some(command) => serving.propose(command, Some(origin)),
    }
}

fn answer(origin: Origin, result: CatalogResult, effects: &mut Effects) {
    effects.reply(origin, Response::Operator(OperatorAnswer::Catalog(CatalogDone { result })));
}

fn send(me: Address, OutgoingCall { node, group, number, call }: OutgoingCall, effects: &mut Effects) {
    let call = InternalCall { group: me.group, number, call: Call::Operator(call), by: None };
    effects.send_txn(Address { node, group, role: RoleKind::Placer }, TxnMessage::Call(Box::new(call)));
}

impl Role for Placer {
    fn step(&mut self, now: Time, input: Input, effects: &mut Effects) {
        match input {
            Input::Message { message: Message::Local(message), .. } => self.on_local(now, message, effects),
            Input::Message { from, message: Message::Txn(TxnMessage::Answer(answer)) } => {
                self.on_answer(now, from, *answer)
            }
            Input::Request { origin, request, by } => self.on_request(now, origin, request, &by, effects),
            Input::Map(map) => {
                if let Some(serving) = &mut self.serving {
                    serving.driver.on_map(map.clone());
                }
                self.map = map;
            }
            Input::Timer | Input::Turn => self.on_turn(now, effects),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        let serving = self.serving.as_ref()?;
        let driver = serving.held_until.or(serving.driver.deadline().filter(|_| !serving.awaits_log()));
        driver.into_iter().chain([serving.policies.observer.next_poll(&self.catalog.policy)]).min()
    }
}
