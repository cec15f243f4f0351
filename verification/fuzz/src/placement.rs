//! Commands for the catalog of a placement group, and inputs to its placer.

use std::sync::Arc;

use drachma_actors::placer::Placer;
use drachma_actors::role::local::{CatalogApplied, Serve};
use drachma_actors::role::{Effect, Effects, Input, LocalMessage, Message, Role};
use drachma_ledger::catalog::Catalog;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{Ballot, GroupId, NodeId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::command::Command;
use drachma_protocol::message::load::{DiskUse, GroupLoad, GroupReport, NodeReport, ShardSize};
use drachma_protocol::message::moves::OrderResult;
use drachma_protocol::message::operator::{MoveDone, MovesPage, OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::InternalAnswer;
use drachma_protocol::placement::catalog::{CatalogCommand, CatalogOrder, EventAdvance};
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::configuration::Configuration;
use drachma_protocol::placement::event::{
    ClusterEventKind, EventAuthor, EventRequest, Goal, MoveGoal, MoveStats, OrderKind, SkipCause, StepOrder, StepSkip,
    StepStage,
};
use drachma_protocol::placement::policy::Setting;
use drachma_protocol::time::{Date, LogTime, Time};

use crate::input::FuzzInput;
use crate::values::shard_map;

const ME: Address = Address { node: NodeId(1), group: GroupId(0), role: RoleKind::Placer };
/// Maximum number of the placer's turns per input.
const TURNS: usize = 200;

/// A placer whose log applies its commands and drawn ones, and whose calls get drawn answers. Each group has one node.
pub(crate) fn placer(data: &[u8]) {
    let group = |id: u16| GroupFact::bootstrap(GroupId(id), vec![NodeId(id)], Vec::new());
    let map = ClusterMap::bootstrap((1..=3).map(|id| (NodeId(id), format!("host:{id}"))), (1..=3).map(group));
    let mut role = Placer::new(ME, Arc::new(map.with_placement_group()), shard_map(), 0);
    let mut draw = FuzzInput::new(data);
    let mut catalog = Catalog::default();
    let mut now = Time(0);
    let settings = vec![(Setting::Balance, 2), (Setting::SkewFor, 100_000), (Setting::UpFor, 0)];
    catalog.apply(CatalogCommand::Order((CatalogOrder::Set(settings), EventAuthor::User(None))), Date(0));
    let local = |message| Input::Message { from: ME, message: Message::Local(message) };
    let mut inputs = vec![local(LocalMessage::Serve(serve()))];
    for _ in 0..TURNS {
        let mut effects = Effects::new(ME);
        let mut results = Vec::new();
        for input in std::mem::take(&mut inputs).into_iter().chain([Input::Turn]) {
            role.step(now, input, &mut effects);
        }
        if draw.is_empty() {
            return;
        }
        now = now + draw.span();
        let date = Date(now.0);
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Send { message: Message::Local(LocalMessage::Propose(commands)), .. } => {
                    for proposed in commands {
                        let Command::Catalog(numbered) = proposed else { panic!("a placer proposes {proposed:?}") };
                        results.push((numbered.0, catalog.apply(numbered.1, date)));
                    }
                }
                Effect::Send { to, message: Message::Txn(TxnMessage::Call(call)) } if !draw.once_in(8) => {
                    let response =
                        Response::Operator(answer(&mut draw, to.node, call.of_placer().expect("a placer's call")));
                    let answer = Box::new(InternalAnswer { group: to.group, number: call.number, response });
                    inputs.push(Input::Message { from: to, message: Message::Txn(TxnMessage::Answer(answer)) });
                }
                _ => {}
            }
        }
        if draw.once_in(4) {
            catalog.apply(command(&mut draw), date);
        }
        inputs.push(local(LocalMessage::Catalog(CatalogApplied { catalog: Arc::new(catalog.clone()), date, results })));
    }
}

fn serve() -> Serve {
    Serve {
        ballot: Ballot::default(),
        time: LogTime(0),
        date: Date(0),
        map: shard_map(),
        coordinated: Vec::new(),
        in_doubt: Vec::new(),
        bundle_votes: Vec::new(),
        bundle_ends: Vec::new(),
        departures: Vec::new(),
        format_version: FORMAT,
    }
}

fn answer(draw: &mut FuzzInput<'_>, node: NodeId, call: &OperatorCall) -> OperatorAnswer {
    match call {
        OperatorCall::Load(_) => {
            let size = draw.ownership();
            let load = GroupLoad {
                span: draw.span(),
                operations: draw.number(),
                pairs: (0..draw.below(4)).map(|_| (draw.ownership().shard, draw.ownership().shard)).collect(),
                hottest: None,
                shards: vec![ShardSize { shard: size.shard, generation: size.generation, bytes: draw.number() }],
            };
            let report = GroupReport { group: GroupId(node.0), busy: draw.byte(), load, ..GroupReport::default() };
            let disk = Some(DiskUse { free: draw.number(), total: draw.number() });
            OperatorAnswer::Load(NodeReport {
                uptime: draw.span(),
                disk,
                groups: vec![report],
                supported_format: u8::MAX,
                is_disk_failing: false,
            })
        }
        OperatorCall::Moves(_) => {
            let owners = (0..draw.below(2)).map(|_| draw.ownership()).collect();
            OperatorAnswer::Moves(MovesPage {
                moves: Vec::new(),
                accounts: Vec::new(),
                owners,
                stuck_closings: Vec::new(),
                running_closings: Vec::new(),
            })
        }
        _ => OperatorAnswer::Move(MoveDone { result: draw.pick(OrderResult::ALL).0 }),
    }
}

/// A command whose numbers are small enough to hit earlier events.
pub(crate) fn command(draw: &mut FuzzInput<'_>) -> CatalogCommand {
    let number = u64::from(draw.below(4));
    let order = match draw.below(10) {
        0..=2 => {
            let goals = (0..draw.below(4)).map(|_| goal(draw)).collect();
            let kind = draw.pick(ClusterEventKind::ALL).0;
            CatalogOrder::Submit(Box::new(EventRequest::new(number.into(), kind, String::new(), goals)))
        }
        3 => draw.pick(&[CatalogOrder::Pause as fn(_) -> _, CatalogOrder::Resume, CatalogOrder::Cancel])(number),
        4 => CatalogOrder::Set(vec![(draw.pick(Setting::ALL).0, draw.number())]),
        5 => {
            let owners = (0..draw.below(3)).map(|_| draw.ownership()).collect();
            return CatalogCommand::Configure(Configuration { number, owners, ..Configuration::default() });
        }
        _ => {
            let stages = (0..draw.below(3)).map(|_| (draw.below(4).into(), stage(draw))).collect();
            return CatalogCommand::Advance(EventAdvance { event: number, version: draw.below(3).into(), stages });
        }
    };
    CatalogCommand::Order((order, EventAuthor::User(None)))
}

fn goal(draw: &mut FuzzInput<'_>) -> Goal {
    if draw.once_in(4) {
        Goal::Close(draw.group())
    } else {
        Goal::Move(MoveGoal { shard: draw.ownership().shard, from: draw.group(), to: draw.group() })
    }
}

fn stage(draw: &mut FuzzInput<'_>) -> StepStage {
    let order = StepOrder { verb: OrderKind::Start, group: draw.group(), version: draw.number() };
    match draw.below(5) {
        0 => StepStage::PLANNED,
        1 => StepStage::Sending(order),
        2 => StepStage::Running(order),
        3 => StepStage::Done(MoveStats::default()),
        _ => StepStage::Skipped(StepSkip::new(draw.pick(SkipCause::ALL).0, "")),
    }
}
