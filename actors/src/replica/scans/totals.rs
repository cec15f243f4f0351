//! Computes state totals incrementally, for operators and for comparing replicas.

use drachma_ledger::{Ledger, TotalsScan};
use drachma_protocol::ids::{Origin, Slot};
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::operator::OperatorAnswer;
use drachma_protocol::message::paxos::StateDigest;
use drachma_protocol::time::Time;

use crate::role::{Effect, Effects};

/// Maximum number of requests for totals that wait for a running computation, or for the end of an entry.
const TOTALS_LIMIT: usize = 64;
/// Accounts scanned per turn, for each part of the ledger's tables: half a millisecond with the default number.
const SCANNED_PER_PART: usize = 4;

/// The running computation of totals, and the requests for more.
#[derive(Clone, Debug, Default)]
pub(super) struct TotalsScans {
    // Clients that wait for the next computation.
    waiting: Vec<Origin>,
    running: Option<RunningScan>,
    // The digest of the last totals.
    digest: Option<StateDigest>,
    quiet: Option<QuietPeriod>,
}

#[derive(Clone, Debug)]
struct RunningScan {
    scan: Box<TotalsScan>,
    // The clients that wait for it.
    origins: Vec<Origin>,
}

/// The time since which the group's log has had this length.
#[derive(Clone, Copy, Debug)]
struct QuietPeriod {
    length: Slot,
    since: Time,
}

impl TotalsScans {
    pub(super) fn digest(&self) -> Option<StateDigest> {
        self.digest
    }

    fn start(&mut self, ledger: &mut Ledger) {
        self.running = Some(RunningScan { scan: ledger.scan_totals(), origins: std::mem::take(&mut self.waiting) });
    }

    fn has(&self, slot: Slot) -> bool {
        self.digest.is_some_and(|digest| digest.slot == slot)
    }

    /// Handles an operator's request for totals.
    pub(super) fn on_totals(&mut self, origin: Origin, ledger: &mut Ledger, parts: usize, effects: &mut Effects) {
        if self.waiting.len() >= TOTALS_LIMIT {
            return effects.reply(origin, Response::refused(RefusalReason::Overloaded));
        }
        self.waiting.push(origin);
        self.begin(ledger);
        self.advance(ledger, parts, effects);
    }

    /// Begins a computation if necessary. Only possible between two entries. A client whose request arrives during a
    /// computation gets the next totals, because the current ones may be older than its request. At agreed positions no
    /// request is necessary: there all replicas compare their states.
    pub(super) fn begin(&mut self, ledger: &mut Ledger) {
        if self.running.is_some() || ledger.is_busy() {
            return;
        }
        let is_due = ledger.view().is_compared() && !self.has(ledger.applied());
        if is_due || !self.waiting.is_empty() {
            self.start(ledger);
        }
    }

    /// Handles the length of the leader's log. After a period without entries all replicas have applied the same ones,
    /// so they also compare their states then.
    pub(super) fn on_leader_length(&mut self, length: Slot, ledger: &mut Ledger, now: Time, effects: &mut Effects) {
        let applied = ledger.applied();
        if length != applied || ledger.is_busy() || self.has(applied) {
            self.quiet = None;
            return;
        }
        let new = QuietPeriod { length, since: now };
        let quiet = *self.quiet.get_or_insert(new);
        if quiet.length != length {
            self.quiet = Some(new);
        } else if now >= quiet.since + ledger.view().compare_after() && self.running.is_none() {
            self.start(ledger);
            effects.push(Effect::Continue);
        }
    }

    /// Another state replaces this one. Waiting clients get the totals of the new one.
    pub(super) fn give_up(&mut self) {
        if let Some(RunningScan { origins, .. }) = self.running.take() {
            self.waiting.extend(origins);
        }
    }

    /// Continues the running computation. `parts` is the number of parts of the ledger's tables.
    pub(super) fn advance(&mut self, ledger: &mut Ledger, parts: usize, effects: &mut Effects) {
        let Some(RunningScan { scan, origins }) = self.running.take() else { return };
        // Without waiting clients there is no hurry.
        let per_part = if origins.is_empty() { 1 } else { SCANNED_PER_PART };
        match scan.step(parts * per_part) {
            Ok(totals) => {
                assert!(totals.applied <= ledger.applied(), "totals are those of an earlier state");
                self.digest = Some(StateDigest { slot: totals.applied, digest: totals.digest });
                let totals = Response::Operator(OperatorAnswer::Totals(totals));
                for origin in origins {
                    effects.reply(origin, totals.clone());
                }
                self.begin(ledger);
            }
            Err(scan) => self.running = Some(RunningScan { scan, origins }),
        }
        if self.running.is_some() {
            effects.push(Effect::Continue);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use drachma_protocol::ids::{AccountId, Epoch, NodeId, TransferId};
    use drachma_protocol::log::record::RecoveredLog;
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::client::{Call, Request};
    use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Entry, EntryContent, FORMAT};
    use drachma_protocol::message::operator::{NoArguments, OperatorCall, Totals};
    use drachma_protocol::model::{Grant, Transfer};
    use drachma_protocol::placement::layout::Layout;
    use drachma_protocol::placement::map::ShardMap;
    use drachma_protocol::time::{Date, LogTime, Span, Time};
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::paxos::testing::{genesis, lone_config};
    use crate::replica::{Replica, ReplicaConfig};
    use crate::role::{Input, Role};

    /// An entry with more transfers than one slice applies.
    fn entry() -> Bytes {
        let debit = AccountId(1);
        let credit = AccountId(2);
        let transfer =
            |id| Transfer { id: TransferId(id), debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() };
        let transfers: Vec<Transfer> = (1..=1000).map(transfer).collect();
        let command = ClientCommand {
            kind: CommandKind::Transfers,
            deadline: Span::from_millis(1_000),
            epoch: Epoch(1),
            count: 1000,
            body: Bytes::from(to_vec(&transfers)),
        };
        let content = EntryContent::Commands(vec![Command::client(command, Grant::UNRESTRICTED)]);
        Bytes::from(to_vec(&Entry { format: FORMAT, time: LogTime(1), date: Date(1), content }))
    }

    /// The totals returned by a step, and whether the replica requests another turn.
    fn step(replica: &mut Replica, input: Input) -> (Option<Totals>, bool) {
        let own = Address { node: NodeId(1), group: genesis().group, role: RoleKind::Replica };
        let mut effects = Effects::new(own);
        replica.step(Time(1), input, &mut effects);
        let mut reported = None;
        let mut again = false;
        while let Some(effect) = effects.pop() {
            match effect {
                Effect::Reply { response: Response::Operator(OperatorAnswer::Totals(totals)), .. } => {
                    reported = Some(totals)
                }
                Effect::Continue => again = true,
                _ => {}
            }
        }
        (reported, again)
    }

    fn ask() -> Input {
        let call = Call::Operator(OperatorCall::Totals(NoArguments {}));
        Input::Request {
            origin: Origin::default(),
            request: Request { group: genesis().group, call },
            by: Grant::UNRESTRICTED,
        }
    }

    /// A replica with ten times as many accounts as it scans in one turn, and an entry to apply.
    fn replica(accounts: usize) -> Replica {
        let mut config = ReplicaConfig { parts: accounts / SCANNED_PER_PART, ..lone_config() };
        config.genesis.map = ShardMap::new(Layout::hash(1), vec![config.genesis.group]);
        config.genesis.accounts = 10 * accounts as u64;
        Replica::new(config, RecoveredLog { chosen: Slot(1), ..RecoveredLog::default() })
    }

    #[test]
    fn totals_never_reflect_a_partly_applied_entry() {
        let mut replica = replica(64);
        step(&mut replica, Input::Turn);
        step(&mut replica, Input::Fetched { start: Slot(0), entries: vec![entry()] });
        step(&mut replica, Input::Turn);
        assert!(replica.ledger().is_busy(), "half of the entry is applied");
        assert_eq!(step(&mut replica, ask()).0, None);
        let reported =
            (0..20).find_map(|_| step(&mut replica, Input::Turn).0).expect("the totals follow after the entry");
        assert_eq!((reported.applied, reported.ids), (Slot(1), 1000));
    }

    #[test]
    fn entries_are_applied_while_many_accounts_are_added_up() {
        let mut replica = replica(64);
        assert_eq!(step(&mut replica, ask()), (None, true));
        assert_eq!(step(&mut replica, ask()).0, None, "the second request waits for the next totals");
        step(&mut replica, Input::Turn);
        step(&mut replica, Input::Fetched { start: Slot(0), entries: vec![entry()] });
        let mut reported = Vec::new();
        for _ in 0..30 {
            let (totals, again) = step(&mut replica, Input::Turn);
            reported.extend(totals.map(|totals| (totals.applied, replica.ledger().applied())));
            assert!(again || reported.len() == 2, "the replica requests turns while a client waits");
        }
        assert_eq!(reported, [(Slot(0), Slot(1)), (Slot(1), Slot(1))]);
    }
}
