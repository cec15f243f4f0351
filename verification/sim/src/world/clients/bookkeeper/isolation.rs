//! Tenants who read and write the charts of each other, and ask for each other's reports. They may use all ordinary
//! keys, as users do by default, so only their rights to a ledger can stop them. All users also try to write
//! reserved keys without an update and to set fences, which none may do.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::message::client::{Call, QueryCall, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::cut::CutRequest;
use drachma_protocol::message::report::ReportCall;
use drachma_protocol::model::{Add, Chart, Key, LedgerSetting, Operation, PeriodFence, Put, Transaction, Value};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::to_vec;

use super::periods::chart;
use super::{Bookkeeper, OTHER_TENANT, OWNER, TENANT, rights};
use crate::checkers::ViolationClass;
use crate::coverage::CoverageKind;
use crate::draw::pick;
use crate::world::clients::follower::{DEADLINE, leader_call};
use crate::world::cluster::Cluster;
use crate::world::context::Context;

/// The requests without a response, by correlation id: whether each is allowed, and what it is.
pub(crate) type PendingProbes = BTreeMap<u64, (bool, String)>;

pub(crate) fn send(ctx: &mut Context<'_>, cluster: &mut Cluster, bookkeeper: &mut Bookkeeper, rng: &mut Rng) {
    let user = pick(rng, &[OWNER, TENANT, OTHER_TENANT, OTHER_TENANT]);
    let ledger = pick(rng, &[1, 2]);
    let key = Chart::key(ledger);
    let deadline = DEADLINE;
    let epoch = cluster.shards.map.epoch;
    let mut group = cluster.shards.map.owner_of_key(&key);
    let is_own = rights(user).ledger.is_none_or(|own| own == ledger);
    // The keys of a restored cluster must stay those of its backup.
    let has_charts = !ctx.is_restored;
    let (call, is_allowed) = match rng.below(if has_charts { 5 } else { 1 }) {
        0 => (Call::Report(ReportCall::Names(ledger)), is_own),
        1 => {
            (Call::Query(QueryCall { operations: vec![Operation::Get(key)], confirmed: true, deadline, epoch }), is_own)
        }
        2 => (leader_call(CutRequest::Fence(PeriodFence { ledger, before: Date(1) })), false),
        _ => {
            let id = TransferId(rng.next_u128());
            let is_typed = rng.chance(40);
            let transaction = if is_typed {
                chart(rng).put(id, ledger)
            } else {
                Transaction::new(id, Vec::new(), vec![untyped_write(rng, ledger)])
            };
            let is_allowed = is_typed && is_own && user != TENANT;
            // The ids of a ledger that is not defined are closed to its own manager, too.
            if is_allowed && user == OTHER_TENANT {
                return;
            }
            let map = &cluster.shards.map;
            let Some(home) = map.owner_of(transaction.txn(map).first) else { return };
            let is_across = is_typed && home != group;
            group = home;
            let kind = if is_across { CommandKind::TransactionAcross } else { CommandKind::Transaction };
            let body = to_vec(&transaction).into();
            let command = ClientCommand { kind, deadline, epoch, count: 1, body };
            (Call::Command(command), is_allowed)
        }
    };
    let Some(node) = cluster.leaders.get(&group).copied() else { return };
    let text = format!("{call:?} about ledger {ledger}, by {:?}", rights(user));
    let request = Request { group, call };
    let correlation = bookkeeper.send(ctx, &mut cluster.transport, user, node, &request);
    bookkeeper.probes.insert(correlation, (is_allowed, text));
}

/// A write of one of a ledger's reserved keys.
fn untyped_write(rng: &mut Rng, ledger: u32) -> Operation {
    let key = match rng.below(4) {
        0 => Chart::key(ledger),
        1 => LedgerSetting::TimeZone.key(ledger),
        2 => PeriodFence { ledger, before: Date(1) }.key(),
        _ => Key::of_account(ledger, AccountId(1), "tier").expect("a short key"),
    };
    match rng.below(4) {
        0 => Operation::Put(Put::new(key, chart(rng).to_value())),
        1 => Operation::Append(Put::new(key, Value::from(1))),
        2 => Operation::Add(Add { key, delta: 1 }),
        _ => Operation::Delete(key),
    }
}

/// Checks a response, if it is to such a request.
pub(crate) fn on_response(ctx: &mut Context<'_>, bookkeeper: &mut Bookkeeper, correlation: u64, response: &Response) {
    let Some((is_allowed, text)) = bookkeeper.probes.remove(&correlation) else { return };
    let is_served = match response {
        Response::Queried(done) => done.found.is_some(),
        Response::Transaction(done) => done.result.is_outcome(),
        other => matches!(other, Response::Report(_) | Response::Cut(_)),
    };
    let is_wrong = if is_allowed { response.has_denial() } else { is_served };
    if is_wrong {
        ctx.fail("grants", ViolationClass::Safety, format!("{text}, is answered {response:?}"));
    } else if response.has_denial() {
        ctx.count(CoverageKind::Books, "stranger denied");
    }
}
