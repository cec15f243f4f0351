//! Reads the history of a replica right after a repair, or a start on a damaged disk.
//!
//! A wrong repair often stays wrong only for a moment: until the replica has caught up, or has swept these rows itself. Clients seldom
//! ask for the right row just then.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TxnId};
use drachma_protocol::ledger::Ledger;
use drachma_protocol::lsm::readable;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::model::{Account, Posted, Sides};
use drachma_protocol::role::{Event, Trace};

use super::super::World;
use super::super::watching::{all_accounts, all_posted};
use super::checks::NAME;
use crate::checkers::rows::{self, Stored};
use crate::checkers::{Class, Verdict};
use crate::disk::Crash;
use crate::faults::{FaultPoint, Point};

/// How long a node stays down that crashes after a repair, in microseconds.
const DOWN: u64 = 50_000;

/// The replicas that are read as soon as they are between two entries.
pub(super) type Due = BTreeSet<Address>;

/// A role has reported an event. After a repair, its node may crash before the snapshot that makes the repair durable.
pub(in crate::world) fn on_trace(world: &mut World<'_>, from: Address, told: &Trace) {
    if let Trace::Event { event: Event::HistoryRepaired, .. } = told {
        world.newest.decay.audits.insert(from);
        if !world.healed && world.trap.is_none() && world.newest.decay.rng.chance(15) {
            world.set_trap(Some(from.node), Point::Before(FaultPoint::Snapshot), 0, (Some(Crash::Kill), DOWN));
        }
    }
}

/// A node has started. Reading finds damage, so in half of the starts that is left to the node.
pub(in crate::world) fn on_start(world: &mut World<'_>, node: usize) {
    let host = &world.nodes[node];
    let decay = &mut world.newest.decay;
    if host.disk.was_wounded() && decay.rng.chance(50) {
        decay.audits.extend(host.ledgers().map(|(group, _)| Address { node: host.id, group, role: RoleKind::Replica }));
    }
}

/// Reads the history of a role, if that is due.
pub(in crate::world) fn after_step(world: &mut World<'_>, node: usize, role_slot: usize) {
    let place = &world.nodes[node].role_slots[role_slot];
    let due = &mut world.newest.decay.audits;
    let Address { node: id, group, .. } = place.address;
    if due.is_empty() || world.altered.is_some() {
        return;
    }
    let ledger = place.role.ledger().filter(|ledger| !ledger.is_busy() && due.remove(&place.address));
    if let Some(Err(text)) = ledger.map(judge) {
        world.fail(NAME, Class::Safety, format!("{group} on {id}: {text}"));
    }
}

/// A read that meets a hole proves nothing. One that meets none must be complete.
fn judge(ledger: &Ledger) -> Verdict {
    let (Ok(posted), accounts) = (readable(|| all_posted(ledger).0), all_accounts(ledger)) else { return Ok(()) };
    // The opening balances have no postings.
    add_up(accounts.iter().filter(|it| !ledger.view().map().layout.is_reserved(it.id)), &posted)?;
    readable(|| have_outcomes(ledger, &posted)).unwrap_or(Ok(()))?;
    // Accounts that are on their way have no statements.
    let has_moves = !ledger.view().departures().is_empty() || !ledger.view().arrivals().is_empty();
    let stored = if has_moves { None } else { readable(|| Stored::of(ledger, &accounts, &posted)).ok().flatten() };
    stored.iter().flat_map(|stored| &stored.statements).try_for_each(|it| rows::statement(it, &posted))
}

fn debits(posted: &[Posted]) -> impl Iterator<Item = &Posted> {
    posted.iter().filter(|row| row.sides != Sides::Credit)
}

/// Checks that no posting is missing that counts in this state (hazards D3, D4).
fn add_up<'a>(mut accounts: impl Iterator<Item = &'a Account>, posted: &[Posted]) -> Verdict {
    let mut sums: BTreeMap<AccountId, u128> = BTreeMap::new();
    for Posted { transfer, .. } in debits(posted) {
        let sum = sums.entry(transfer.debit).or_default();
        *sum = sum.wrapping_add(transfer.amount);
    }
    let sum = |account: &Account| sums.get(&account.id).copied().unwrap_or(0);
    let wrong = accounts.find(|it| sum(it) != it.debits_posted);
    wrong.map_or(Ok(()), |account| Err(format!("the debits of {account:?} add up to {}", sum(account))))
}

/// Checks that a retry of each transfer would find its outcome (hazard D25).
fn have_outcomes(ledger: &Ledger, posted: &[Posted]) -> Verdict {
    let mut ids = debits(posted).filter(|row| row.transaction.is_none()).map(|row| TxnId::from(&row.transfer));
    let unknown = ids.find(|txn| ledger.view().outcome(*txn).is_none());
    unknown.map_or(Ok(()), |txn| Err(format!("{txn} is posted, and has no outcome")))
}
