//! Reads the history of a replica right after a repair, or a start on a damaged disk.
//!
//! A wrong repair often stays wrong only for a moment: until the replica has caught up, or has garbage-collected these
//! rows itself. Clients seldom ask for the right row just then.

use std::collections::{BTreeMap, BTreeSet};

use drachma_actors::role::{Event, Trace};
use drachma_ledger::Ledger;
use drachma_ledger::lsm::catch_holes;
use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::model::{Account, PostedTransfer, Sides};

use super::BitRot;
use super::repair_checks::NAME;
use crate::checkers::rows::{self, StoredHistory};
use crate::checkers::{Verdict, ViolationClass};
use crate::disk::Crash;
use crate::faults::{FaultPoint, TrapPoint};
use crate::world::checks::{all_accounts, all_posted};
use crate::world::cluster::Cluster;
use crate::world::cluster::nodes::Nodes;
use crate::world::context::Context;

/// How long a node stays down that crashes after a repair, in microseconds.
const DOWNTIME: u64 = 50_000;

/// The replicas that are read as soon as they are between two entries.
pub(crate) type PendingAudits = BTreeSet<Address>;

/// A role has reported an event. After a repair, its node may crash before the snapshot that makes the repair durable.
pub(crate) fn on_trace(ctx: &Context<'_>, cluster: &mut Cluster, bit_rot: &mut BitRot, from: Address, trace: &Trace) {
    if let Trace::Event { event: Event::HistoryRepaired, .. } = trace {
        bit_rot.audits.insert(from);
        if !ctx.healed && cluster.traps.armed.is_none() && bit_rot.rng.chance(15) {
            cluster.traps.set(
                &cluster.nodes,
                Some(from.node),
                TrapPoint::Before(FaultPoint::Snapshot),
                0,
                Some(Crash::Kill),
                DOWNTIME,
            );
        }
    }
}

/// Schedules audits for half of the starts on a faulty disk. An audit's reads reveal damage, so the other half tests
/// whether the node finds it unaided.
pub(crate) fn on_start(nodes: &Nodes, bit_rot: &mut BitRot, node: usize) {
    let host = &nodes[node];
    if host.disk.has_had_faults() && bit_rot.rng.chance(50) {
        bit_rot.audits.extend(host.ledgers().map(|(group, _)| Address {
            node: host.id,
            group,
            role: RoleKind::Replica,
        }));
    }
}

/// Reads the history of a role, if that is due.
pub(crate) fn after_step(ctx: &mut Context<'_>, nodes: &Nodes, bit_rot: &mut BitRot, node: usize, role_slot: usize) {
    let hosted = &nodes[node].role_slots[role_slot];
    let due = &mut bit_rot.audits;
    let Address { node: id, group, .. } = hosted.address;
    if due.is_empty() || ctx.is_state_corrupted {
        return;
    }
    let ledger = hosted.role.ledger().filter(|ledger| !ledger.is_busy() && due.remove(&hosted.address));
    if let Some(Err(text)) = ledger.map(check_history) {
        ctx.fail(NAME, ViolationClass::Safety, format!("{group} on {id}: {text}"));
    }
}

/// Checks that the history is complete. A check is skipped if its reads meet a hole (rows known to be damaged).
fn check_history(ledger: &Ledger) -> Verdict {
    let (Ok(posted), accounts) = (catch_holes(|| all_posted(ledger).0), all_accounts(ledger)) else { return Ok(()) };
    // The opening balances have no postings.
    check_debits(accounts.iter().filter(|account| !ledger.view().map().layout.is_reserved(account.id)), &posted)?;
    catch_holes(|| check_outcomes(ledger, &posted)).unwrap_or(Ok(()))?;
    // Accounts that are being moved have no statements.
    let has_moves = !ledger.view().departures().is_empty() || !ledger.view().arrivals().is_empty();
    let stored =
        if has_moves { None } else { catch_holes(|| StoredHistory::of(ledger, &accounts, &posted)).ok().flatten() };
    stored
        .iter()
        .flat_map(|stored| &stored.statements)
        .try_for_each(|statement| rows::check_statement(statement, &posted))
}

fn debits(posted: &[PostedTransfer]) -> impl Iterator<Item = &PostedTransfer> {
    posted.iter().filter(|row| row.sides != Sides::Credit)
}

/// Checks that each account's postings add up to its posted debits.
fn check_debits<'a>(mut accounts: impl Iterator<Item = &'a Account>, posted: &[PostedTransfer]) -> Verdict {
    let mut sums: BTreeMap<AccountId, u128> = BTreeMap::new();
    for PostedTransfer { transfer, .. } in debits(posted) {
        let sum = sums.entry(transfer.debit).or_default();
        *sum = sum.wrapping_add(transfer.amount);
    }
    let sum = |account: &Account| sums.get(&account.id).copied().unwrap_or(0);
    let wrong = accounts.find(|account| sum(account) != account.debits_posted);
    wrong.map_or(Ok(()), |account| Err(format!("the debits of {account:?} add up to {}", sum(account))))
}

/// Checks that a retry of each transfer would find its outcome.
fn check_outcomes(ledger: &Ledger, posted: &[PostedTransfer]) -> Verdict {
    let mut ids = debits(posted).filter(|row| row.transaction.is_none()).map(|row| TxnId::from(&row.transfer));
    let unknown = ids.find(|txn| ledger.view().outcome(*txn).is_none());
    unknown.map_or(Ok(()), |txn| Err(format!("{txn} is posted, and has no outcome")))
}
