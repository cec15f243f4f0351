//! Tenants who read and write the charts of each other, and ask for each other's reports. They may use all ordinary
//! keys, as users do by default, so only their rights to a ledger can stop them.

use std::collections::BTreeMap;

use drachma_protocol::ids::TransferId;
use drachma_protocol::message::client::{Call, QueryCall, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::report::ReportCall;
use drachma_protocol::model::{Chart, Operation, Put, Transaction, Value};
use drachma_protocol::rng::Rng;
use drachma_protocol::wire::codec::to_vec;

use super::{Bookkeeper, OWNER, STRANGER, TENANT, rights};
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::draw::pick;
use crate::world::clients::follower::DEADLINE;
use crate::world::cluster::Cluster;
use crate::world::context::Context;

/// The requests without a response, by correlation id: whether each is allowed, and what it is.
pub(crate) type PendingProbes = BTreeMap<u64, (bool, String)>;

/// Sends one request, once.
pub(crate) fn send(ctx: &mut Context<'_>, cluster: &mut Cluster, bookkeeper: &mut Bookkeeper, rng: &mut Rng) {
    let user = pick(rng, &[OWNER, TENANT, STRANGER, STRANGER]);
    let ledger = pick(rng, &[1, 2]);
    let key = Chart::key(ledger);
    let deadline = DEADLINE;
    let epoch = cluster.shards.map.epoch;
    let group = cluster.shards.map.owner_of_key(&key);
    let is_own = rights(user).ledger.is_none_or(|own| own == ledger);
    // The keys of a restored cluster must stay those of its backup.
    let has_charts = !ctx.is_restored;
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
    let Some(node) = cluster.leaders.get(&group).copied() else { return };
    let text = format!("{call:?} about ledger {ledger}, by {:?}", rights(user));
    let request = Request { group, call };
    let correlation = bookkeeper.send(ctx, &mut cluster.transport, user, node, &request);
    bookkeeper.probes.insert(correlation, (is_allowed, text));
}

/// Checks a response, if it is to such a request.
pub(crate) fn on_response(ctx: &mut Context<'_>, bookkeeper: &mut Bookkeeper, correlation: u64, response: &Response) {
    let Some((is_allowed, text)) = bookkeeper.probes.remove(&correlation) else { return };
    let is_served = match response {
        Response::Queried(done) => done.found.is_some(),
        Response::Transaction(done) => done.result.is_outcome(),
        other => matches!(other, Response::Report(_)),
    };
    let is_wrong = if is_allowed { response.has_denial() } else { is_served };
    if is_wrong {
        ctx.fail("grants", ViolationClass::Safety, format!("{text}, is answered {response:?}"));
    } else if response.has_denial() {
        ctx.count(CoverageKind::Books, "stranger denied");
    }
}
