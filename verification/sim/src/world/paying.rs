//! Carries out the actions of the [shop](crate::shop).

use super::World;
use super::events::Event;
use crate::coverage::Kind;
use crate::shop::{COMMITS, ShopAction};

pub(super) fn carry_out(world: &mut World<'_>) {
    for action in world.shop.actions() {
        match action {
            ShopAction::Wake { at, alarm } => world.at(at, Event::Shop(alarm)),
            ShopAction::Send { client, node, correlation, request } => {
                let found = world.checkers.ask(|checker| checker.on_request(client, &request));
                world.check(found);
                world.ask(client, node, correlation, &request);
            }
            ShopAction::Count(name) => count(world, name),
        }
    }
}

/// Counts what has happened, and also the seed if it is the first commit of its kind.
pub(super) fn count(world: &mut World<'_>, name: &'static str) {
    if COMMITS.contains(&name) && world.coverage.count(Kind::Payment, name) == 0 {
        world.count(Kind::PaymentSeeds, name);
    }
    world.count(Kind::Payment, name);
}
