//! No money is created or lost. In each group and ledger, after every entry, debits less credits equal the amount sent
//! to other groups less the amount received. At the end, each account has its opening balance plus its postings, the
//! amounts sent and received match the postings with one account elsewhere, and the sum over all groups is zero if
//! transfers posted by only one group are counted in both. A shard that moves takes the difference of its debits and
//! credits along, so after a move only the difference of sent and received matches the postings. An account that moves
//! alone also takes its opening balance away from the reserved account that has paid it.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, Epoch, GroupId, TxnId};
use drachma_protocol::message::operator::Totals;
use drachma_protocol::model::Sides;

use super::hostile::identity;
use super::versions::Amounts;
use super::{AppliedEntries, Checker, FinalState, ReplicaView, Verdict};
use crate::shape::ClusterShape;

/// Checks that no money is created or lost.
pub struct Conservation;

/// The amounts sent and received, by ledger.
type Flows = BTreeMap<u32, (u128, u128)>;

impl Checker for Conservation {
    fn name(&self) -> &'static str {
        "conservation"
    }

    fn on_applied(&mut self, applied: &AppliedEntries<'_>) -> Verdict {
        let Some(state) = applied.state else { return Ok(()) };
        check_balanced(state.totals).map_err(|text| format!("{} on {}: {text}", applied.group, applied.node))
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut sums = Flows::new();
        for (group, replica) in end.furthest() {
            check_balanced(&replica.totals).map_err(|text| format!("{group}: {text}"))?;
            check_balances(end.shape, replica).map_err(|text| format!("{group}: {text}"))?;
            let posted = one_sided_flows(replica);
            for totals in &replica.totals.ledgers {
                let (sent, received) = posted.get(&totals.ledger).copied().unwrap_or_default();
                // Shards that have moved add the same unknown amount to both totals.
                let carried = if replica.totals.epoch == Epoch(1) { 0 } else { totals.sent.wrapping_sub(sent) };
                let opened = if totals.ledger == 1 { foreign_openings(end, group) } else { 0 };
                if (sent.wrapping_add(carried), received.wrapping_add(carried).wrapping_add(opened))
                    != (totals.sent, totals.received)
                {
                    return Err(format!("{group} posted {sent} sent and {received} received, and counts {totals:?}"));
                }
                let (all_sent, all_received) = sums.entry(totals.ledger).or_default();
                *all_sent = all_sent.wrapping_add(sent);
                *all_received = all_received.wrapping_add(received);
            }
        }
        add_in_flight(end, &mut sums);
        match sums.iter().find(|(_, (sent, received))| sent != received) {
            Some((ledger, (sent, received))) => {
                Err(format!("in ledger {ledger} the groups sent {sent} to each other and received {received}"))
            }
            None => Ok(()),
        }
    }
}

fn check_balanced(totals: &Totals) -> Verdict {
    if totals.reserved_moved > 0 {
        return Err(format!("money has moved to or from {} reserved accounts", totals.reserved_moved));
    }
    for ledger in &totals.ledgers {
        let held = ledger.debits.wrapping_sub(ledger.credits);
        if held != ledger.sent.wrapping_sub(ledger.received) {
            return Err(format!("debits less credits are not sent less received at {}: {ledger:?}", totals.applied));
        }
    }
    Ok(())
}

/// The opening balances that accounts have brought to a group, less those that they have taken from its shards. It
/// follows from the moves alone: taken from the group's own rows, it would explain any row that is lost or wrong.
fn foreign_openings(end: &FinalState<'_>, group: GroupId) -> u128 {
    let opening = |owner: Option<GroupId>| if owner == Some(group) { end.shape.initial_balance } else { 0 };
    let opened = end.account_shards.keys().filter(|account| (1..=u128::from(end.shape.accounts)).contains(&account.0));
    let brought =
        |account: &AccountId| opening(end.owner_of(*account)).wrapping_sub(opening(end.map.owner_of(*account)));
    opened.map(brought).fold(0, u128::wrapping_add)
}

fn one_sided_flows(replica: &ReplicaView) -> Flows {
    let mut flows = Flows::new();
    for row in &replica.posted {
        let (sent, received) = flows.entry(row.transfer.ledger).or_default();
        match row.sides {
            Sides::Debit => *sent = sent.wrapping_add(row.transfer.amount),
            Sides::Credit => *received = received.wrapping_add(row.transfer.amount),
            Sides::Both => {}
        }
    }
    flows
}

/// Adds the missing half of transfers that only one group has posted.
fn add_in_flight(end: &FinalState<'_>, sums: &mut Flows) {
    let mut halves: BTreeMap<(TxnId, bool), (u32, u128)> = BTreeMap::new();
    for (_, replica) in end.furthest() {
        for row in replica.posted.iter().filter(|row| row.sides != Sides::Both) {
            let key = (identity(row), row.sides == Sides::Debit);
            halves.insert(key, (row.transfer.ledger, row.transfer.amount));
        }
    }
    for ((txn, is_debit), (ledger, amount)) in &halves {
        if !halves.contains_key(&(*txn, !is_debit)) {
            let (sent, received) = sums.entry(*ledger).or_default();
            let side = if *is_debit { received } else { sent };
            *side = side.wrapping_add(*amount);
        }
    }
}

/// Checks that each account has its opening balance plus its postings.
fn check_balances(shape: &ClusterShape, replica: &ReplicaView) -> Verdict {
    let mut posted: BTreeMap<AccountId, Amounts> = BTreeMap::new();
    for row in &replica.posted {
        if row.sides != Sides::Credit {
            posted.entry(row.transfer.debit).or_default().debits += row.transfer.amount;
        }
        if row.sides != Sides::Debit {
            posted.entry(row.transfer.credit).or_default().credits += row.transfer.amount;
        }
    }
    for account in &replica.accounts {
        if shape.map.layout.is_reserved(account.id) {
            continue; // The reserved account, whose totals are checked after every entry.
        }
        let is_initial = (1..=u128::from(shape.accounts)).contains(&account.id.0);
        let opening = if is_initial { shape.initial_balance } else { 0 };
        let expected = posted.get(&account.id).copied().unwrap_or_default().plus(0, opening);
        if Amounts::posted(account) != expected {
            return Err(format!("the posted transfers make {expected} of account {account:?}"));
        }
    }
    Ok(())
}
