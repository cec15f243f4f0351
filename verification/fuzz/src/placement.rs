//! Commands for the catalog of a placement group.

use drachma_protocol::placement::catalog::{Advance, CatalogCommand, CatalogOrder};
use drachma_protocol::placement::configuration::Configuration;
use drachma_protocol::placement::event::{
    Author, EventKind, EventRequest, Figures, Goal, MoveGoal, Order, Skip, SkipCause, Stage, Verb,
};
use drachma_protocol::placement::policy::Setting;

use crate::draw::Draw;

/// A command whose numbers are small enough to hit earlier events.
pub(crate) fn command(draw: &mut Draw<'_>) -> CatalogCommand {
    let number = u64::from(draw.below(4));
    let order = match draw.below(10) {
        0..=2 => {
            let goals = (0..draw.below(4)).map(|_| goal(draw)).collect();
            let kind = draw.pick(EventKind::ALL).0;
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
            return CatalogCommand::Advance(Advance { event: number, version: draw.below(3).into(), stages });
        }
    };
    CatalogCommand::Order((order, Author::User(None)))
}

fn goal(draw: &mut Draw<'_>) -> Goal {
    match draw.once_in(4) {
        true => Goal::Close(draw.group()),
        false => Goal::Move(MoveGoal { shard: draw.ownership().shard, from: draw.group(), to: draw.group() }),
    }
}

fn stage(draw: &mut Draw<'_>) -> Stage {
    let order = Order { verb: Verb::Start, group: draw.group(), version: draw.number() };
    match draw.below(5) {
        0 => Stage::PLANNED,
        1 => Stage::Sending(order),
        2 => Stage::Running(order),
        3 => Stage::Done(Figures::default()),
        _ => Stage::Skipped(Skip::new(draw.pick(SkipCause::ALL).0, "")),
    }
}
