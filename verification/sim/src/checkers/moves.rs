//! Shards move only as ordered and decided. A shard has one owner in each generation, and never two at a time. It
//! leaves a group only by a committed move, and arrives only at the target of that move, afterwards. A decision is
//! final, no account of a frozen shard changes, and no copy ever differs from its shard. An order that was accepted is
//! in the log. At the end every shard has an owner.
//!
//! That every move ends, and leaves no record or copy behind, is part of [`liveness`](super::liveness).

use std::collections::BTreeMap;

use drachma_protocol::ids::{Ballot, GroupId, MoveId, ShardGeneration, ShardId};
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::moves::{CancelReason, Departure, DeparturePhase, MoveAction, MoveOrder, OrderResult};
use drachma_protocol::message::operator::{MoveDone, OperatorAnswer, OperatorCall};
use drachma_protocol::model::Account;
use drachma_protocol::placement::map::Ownership;

use super::owners::OwnershipHistory;
use super::{Checker, FinalState, SentReply, ShardsUpdate, Verdict};
use crate::faults::Swarm;

#[derive(Default)]
pub struct Moves {
    owners: Option<OwnershipHistory>,
    /// The owner in each generation that a commit has begun.
    generations: BTreeMap<(ShardId, ShardGeneration), GroupId>,
    /// Every move, with its decision once it has one.
    records: BTreeMap<MoveId, Departure>,
    /// The accounts in each attempt that has frozen them.
    frozen: BTreeMap<(MoveId, Ballot, u64), Vec<Account>>,
    /// By client and number of the request.
    orders: BTreeMap<(u64, u64), MoveOrder>,
}

impl Moves {
    fn check_frozen(&mut self, shards: &ShardsUpdate<'_>) -> Verdict {
        for Departure { id, phase, .. } in shards.departures {
            let DeparturePhase::Frozen(attempt) = *phase else { continue };
            let now = || shards.frozen.iter().filter(|(of, _)| of == id).map(|(_, account)| account);
            let first = self.frozen.entry((*id, shards.leader, attempt)).or_insert_with(|| now().copied().collect());
            if !now().eq(first.iter()) {
                let changed = now().find(|account| !first.contains(account));
                return Err(format!("{id} is frozen, and an account changes: {changed:?}"));
            }
        }
        Ok(())
    }

    fn check_record(&mut self, record: Departure) -> Verdict {
        let Departure { id, to, phase, .. } = record;
        if phase == DeparturePhase::Cancelled(CancelReason::CopyDiffers) {
            return Err(format!("the copy of {id} at {} differs from the shard", to.target));
        }
        let known = self.records.entry(id).or_insert(record);
        if known.to.target != to.target || (known.phase.is_decided() && phase.is_decided() && known.phase != phase) {
            return Err(format!("a move was {known:?}, and is {record:?}"));
        }
        if known.phase.is_decided() && *known != record {
            return Ok(()); // A replica in the middle of the entry with the decision.
        }
        *known = record;
        if matches!(phase, DeparturePhase::Committed(_)) && !id.is_account_move() {
            let owner = *self.generations.entry((id.shard, ShardGeneration(id.generation.0 + 1))).or_insert(to.target);
            if owner != to.target {
                return Err(format!(
                    "{id} is committed to {}, and another move of this generation to {owner}",
                    to.target
                ));
            }
        }
        Ok(())
    }
}

impl Checker for Moves {
    fn name(&self) -> &'static str {
        "moves"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.owners = Some(OwnershipHistory::new(&swarm.shape.map));
    }

    fn on_shards(&mut self, shards: &ShardsUpdate<'_>) -> Verdict {
        shards.departures.iter().try_for_each(|record| self.check_record(*record))?;
        self.check_frozen(shards)?;
        let Some(owners) = &mut self.owners else { return Ok(()) };
        owners.update(shards);
        let is_party = |record: &Departure| [record.id.source, record.to.target].contains(&shards.group);
        let has_moved_accounts = self.records.values().any(|record| {
            record.id.is_account_move() && matches!(record.phase, DeparturePhase::Committed(_)) && is_party(record)
        });
        for Ownership { shard, generation, owner, .. } in shards.map.moved() {
            // A move of accounts begins a new generation with the same owner.
            let before = self
                .generations
                .range((shard, ShardGeneration(0))..(shard, generation))
                .next_back()
                .map(|(_, owner)| *owner);
            if has_moved_accounts
                && owner == shards.group
                && before.unwrap_or(owners.initial_map().owner(shard)) == owner
            {
                self.generations.entry((shard, generation)).or_insert(owner);
            }
            let decided = self.generations.get(&(shard, generation));
            if decided != Some(&owner) {
                let group = shards.group;
                return Err(format!(
                    "{group} has {owner} as the owner of {shard} in {generation:?}; committed is {decided:?}"
                ));
            }
            if owners.of(shard).count() > 1 {
                return Err(format!("{shard} is in {:?} at once", owners.of(shard).collect::<Vec<_>>()));
            }
        }
        Ok(())
    }

    fn on_request_copy(&mut self, client: u32, correlation: u64, request: &Request) -> Verdict {
        if let Call::Operator(OperatorCall::Move(call)) = &request.call {
            self.orders.insert((client.into(), correlation), call.order);
        }
        Ok(())
    }

    fn on_reply(&mut self, reply: &SentReply<'_>) -> Verdict {
        let Response::Operator(OperatorAnswer::Move(MoveDone { result: OrderResult::Accepted })) = reply.response
        else {
            return Ok(());
        };
        let Some(order) = self.orders.get(&(reply.to.connection, reply.to.correlation)) else { return Ok(()) };
        let matches_order = |Departure { id, to, .. }: &Departure| {
            (id.shard, id.generation, id.source) == (order.shard, order.generation, reply.from.group)
                && !matches!(order.action, MoveAction::Start(wanted) if wanted.target != to.target)
        };
        if self.records.values().any(matches_order) {
            Ok(())
        } else {
            Err(format!("{} accepts {order:?}, and has no such move", reply.from.group))
        }
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let Some(owners) = &self.owners else { return Ok(()) };
        match end.map.moved().into_iter().find(|moved| !owners.of(moved.shard).eq([moved.owner])) {
            Some(missing) => Err(format!(
                "{} has not arrived at {}, which owns it in {:?}",
                missing.shard, missing.owner, missing.generation
            )),
            None => Ok(()),
        }
    }
}
