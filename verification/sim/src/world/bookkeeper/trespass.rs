//! Tenants who read and write the charts of each other, and ask for each other's reports. They may use all ordinary keys, as users do by
//! default, so only their rights to a ledger can stop them (hazard R20).

use std::collections::BTreeMap;

use drachma_protocol::ids::TransferId;
use drachma_protocol::message::client::{Call, QueryCall, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::report::ReportCall;
use drachma_protocol::model::{Chart, Operation, Put, Transaction, Value};
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::to_vec;

use super::{DEADLINE, OWNER, STRANGER, TENANT, rights};
use crate::checkers::Class;
use crate::coverage::Kind;
use crate::draw::pick;
use crate::world::World;

/// The requests without a response, by correlation id: whether each is allowed, and what it is.
pub(super) type Open = BTreeMap<u64, (bool, String)>;

/// Sends one request, once.
pub(super) fn send(world: &mut World<'_>, rng: &mut Rng) {
    let user = pick(rng, &[OWNER, TENANT, STRANGER, STRANGER]);
    let ledger = pick(rng, &[1, 2]);
    let key = Chart::key(ledger);
    let deadline = DEADLINE;
    let epoch = world.newest.map.epoch;
    let group = world.newest.map.owner_of_key(&key);
    let is_own = rights(user).ledger.is_none_or(|own| own == ledger);
    // The keys of a restored cluster must stay those of its backup.
    let has_charts = world.newest.restorer.is_none();
    let (call, is_allowed) = match rng.below(if has_charts { 3 } else { 1 }) {
        0 => (Call::Report(ReportCall::Names(ledger)), is_own),
        1 => {
            (Call::Query(QueryCall { operations: vec![Operation::Get(key)], confirmed: true, deadline, epoch }), is_own)
        }
        _ => {
            let put = Operation::Put(Put { key, value: Value::new(vec![user as u8]).expect("a short value") });
            let body = to_vec(&Transaction::new(TransferId(rng.next_u128()), Vec::new(), vec![put])).into();
            let kind = CommandKind::Transaction;
            let command = ClientCommand { kind, session: None, sequence: 0, deadline, epoch, count: 1, body };
            (Call::Command(command), is_own && user != TENANT)
        }
    };
    let Some(node) = world.leaders.get(&group).copied() else { return };
    let text = format!("{call:?} about ledger {ledger}, by {:?}", rights(user));
    let request = Request { group, call };
    let correlation = super::send(world, user, node, &request);
    world.newest.bookkeeper.trespasses.insert(correlation, (is_allowed, text));
}

/// Judges a response, if it is to such a request.
pub(super) fn on_response(world: &mut World<'_>, correlation: u64, response: &Response) {
    let Some((is_allowed, text)) = world.newest.bookkeeper.trespasses.remove(&correlation) else { return };
    let is_served = match response {
        Response::Queried(done) => done.found.is_some(),
        Response::Transaction(done) => done.result.is_outcome(),
        other => matches!(other, Response::Report(_)),
    };
    let is_wrong = if is_allowed { response.has_denial() } else { is_served };
    if is_wrong {
        world.fail("grants", Class::Safety, format!("{text}, is answered {response:?}"));
    } else if response.has_denial() {
        world.count(Kind::Books, "stranger denied");
    }
}
