//! Queues the [calls of reports](drachma_protocol::message::report), and answers them between two entries, whether this
//! node leads or not. All that it keeps for readers is the names of their ledgers' accounts, as long as the node has
//! memory to spare.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::lsm::effort;
use drachma_ledger::{AccountNameCache, Ledger};
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::report::{ReportAnswer, ReportCall};
use drachma_protocol::model::Permission;
use drachma_protocol::time::{Span, Time};
use drachma_protocol::wire::codec::Nothing;

use super::context::{ReadContext, or_lagging};
use super::streams::{CallQueue, MIN_ROWS, QueuedCall};
use crate::replica::common::ReplicaConfig;
use crate::role::MemoryState;

/// Minimum interval between two pages of all reports together. A page takes about half of it, so payments keep the
/// rest.
const PAGE_INTERVAL: Span = Span::from_millis(1);
/// How long a ledger's names are kept after their last use.
const NAMES_LIFETIME: Span = Span::from_millis(3_600_000);
/// Maximum number of ledgers with names in memory. The one that was used least recently is evicted.
const LEDGERS_LIMIT: usize = 256;
/// The bytes that names may take while memory is low, for each part of the ledger's tables: 8 MiB with the default
/// number.
const SPARE_BYTES_PER_PART: usize = 8 << 10;
/// Memory counts as low for this long after it was. Otherwise names would be dropped and reloaded in an endless loop.
const LOW_MEMORY_LASTS: Span = Span::from_millis(60_000);

/// The calls that are not answered yet, and the names.
#[derive(Clone, Debug, Default)]
pub(super) struct Reports {
    pub(super) calls: CallQueue<ReportCall>,
    next_page: Time,
    // By ledger.
    names: BTreeMap<u32, CachedNames>,
    low_until: Time,
    // The ledgers whose names were dropped since memory became low. A reader gives up only when all replicas refuse, so
    // they must not take turns in loading again.
    dropped: BTreeSet<u32>,
}

#[derive(Clone, Debug)]
struct CachedNames {
    cache: AccountNameCache,
    last_used: Time,
}

impl Reports {
    /// Answers one call, if it is time for that.
    pub(super) fn serve(&mut self, ledger: &Ledger, cx: &mut ReadContext<'_>) {
        let config = &cx.common.config;
        let now = cx.common.now;
        let Some(QueuedCall { origin, call, by }) = self.calls.next(ledger, self.next_page, cx) else { return };
        self.trim(config, now);
        let (answer, spent) = effort::measure(|| {
            if !by.has_in_ledger(Permission::Read, call.ledger()) {
                Err(RefusalReason::Denied)
            } else if call.needs_names() && self.dropped.contains(&call.ledger()) {
                Ok(ReportAnswer::NoMemory(Nothing {}))
            } else if ledger.is_busy() {
                Err(RefusalReason::Lagging) // The disk may take long.
            } else {
                let names = call.needs_names().then(|| self.names_of(call.ledger(), config, now));
                or_lagging(|| ledger.answer_report(&call, names, config.parts.max(MIN_ROWS)))
            }
        });
        self.next_page = now + PAGE_INTERVAL;
        self.trim(config, now);
        let has_lost_names = call.needs_names() && !self.names.contains_key(&call.ledger());
        let answer = answer.map(|answer| if has_lost_names { ReportAnswer::NoMemory(Nothing {}) } else { answer });
        self.calls.answer(origin, &by, answer.map_or_else(Response::refused, Response::Report), spent, cx);
    }

    fn names_of(&mut self, ledger: u32, config: &ReplicaConfig, now: Time) -> &mut AccountNameCache {
        if self.names.len() >= LEDGERS_LIMIT && !self.names.contains_key(&ledger) {
            let oldest = self.names.iter().min_by_key(|(_, names)| names.last_used).map(|(ledger, _)| *ledger);
            self.names.retain(|ledger, _| Some(*ledger) != oldest);
        }
        let new = || CachedNames { cache: AccountNameCache::new(ledger, config.seed), last_used: now };
        let names = self.names.entry(ledger).or_insert_with(new);
        names.last_used = now;
        &mut names.cache
    }

    /// Handles a report about the node's memory.
    pub(super) fn on_memory(&mut self, memory: MemoryState, config: &ReplicaConfig, now: Time) {
        if memory.is_low || memory.is_full {
            self.low_until = now + LOW_MEMORY_LASTS;
        }
        self.names.retain(|_, names| now < names.last_used + NAMES_LIFETIME);
        self.trim(config, now);
    }

    /// Drops the largest tables while memory is low, long before the node would refuse writes.
    fn trim(&mut self, config: &ReplicaConfig, now: Time) {
        if now >= self.low_until {
            self.dropped.clear();
        }
        while now < self.low_until
            && self.names.values().map(|names| names.cache.bytes()).sum::<usize>() > config.parts * SPARE_BYTES_PER_PART
        {
            let largest = self.names.iter().max_by_key(|(_, names)| names.cache.bytes()).map(|(ledger, _)| *ledger);
            self.names.retain(|ledger, _| Some(*ledger) != largest);
            self.dropped.extend(largest);
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, NodeId, Origin, TransferId};
    use drachma_protocol::message::address::{Address, RoleKind};
    use drachma_protocol::message::command::CommandKind;
    use drachma_protocol::model::UserRole;
    use drachma_protocol::model::{AccountName, Grant, Label, NewAccount, Operation, Transaction};
    use drachma_protocol::wire::codec::to_vec;

    use super::*;
    use crate::paxos::testing::{client_entry, genesis, ledger_after, lone_config};
    use crate::replica::common::Common;
    use crate::replica::reads::throttle::ReadThrottle;
    use crate::role::{Effect, Effects};

    /// A replica with one named account in ledger 1, and no space for names while memory is low.
    struct ReportsFixture {
        reports: Reports,
        state: Ledger,
        common: Common,
        throttle: ReadThrottle,
    }

    impl ReportsFixture {
        fn new() -> ReportsFixture {
            let mut names = (0..).map(|number| format!("a{number}").parse::<AccountName>().unwrap());
            let name = names.find(|name| genesis().map.owner_of(name.account(1)) == Some(GroupId(1))).unwrap();
            let operations = vec![Operation::Create(NewAccount::new(name.account(1), 1))];
            let labels = vec![Label::Account { ledger: 1, name }];
            let body = to_vec(&Transaction { labels, ..Transaction::new(TransferId(1), Vec::new(), operations) });
            let ledger = ledger_after(client_entry(CommandKind::Transaction, 1, body));
            let mut common = Common::new(lone_config());
            common.config.parts = 0;
            ReportsFixture { reports: Reports::default(), state: ledger, common, throttle: ReadThrottle::default() }
        }

        /// Asks for the names of some ledgers, as a reader of all but ledger 0, and returns the responses of two turns.
        fn ask(&mut self, ledgers: &[u32], now: Time) -> Vec<Response> {
            let ReportsFixture { reports, state, common, throttle } = self;
            let me = Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica };
            let mut effects = Effects::new(me);
            common.now = now;
            let cx = &mut ReadContext { common, effects: &mut effects, throttle };
            for ledger in ledgers {
                let by =
                    Grant::new("u".parse().unwrap(), &[UserRole::Reader], Some(vec![1.max(*ledger)]), None).unwrap();
                reports.calls.on_call(Origin::default(), ReportCall::Names(*ledger), by, cx);
            }
            for _ in 0..2 {
                reports.serve(state, cx);
            }
            let response = |effect| if let Effect::Reply { response, .. } = effect { Some(response) } else { None };
            std::iter::from_fn(|| effects.pop()).filter_map(response).collect()
        }

        fn on_memory(&mut self, is_low: bool, now: Time) {
            self.reports.on_memory(
                MemoryState { is_low, is_full: false, free: 0, backlog: 0 },
                &self.common.config,
                now,
            );
        }
    }

    const LOADED: Response = Response::Report(ReportAnswer::Loaded(Nothing {}));
    const NO_MEMORY: Response = Response::Report(ReportAnswer::NoMemory(Nothing {}));

    #[test]
    fn pages_need_a_reader_of_their_ledger_and_leave_pauses() {
        let mut fixture = ReportsFixture::new();
        assert_eq!(fixture.ask(&[0, 1], Time(0)), [Response::refused(RefusalReason::Denied)]);
        assert_eq!((fixture.reports.calls.deadline(), fixture.reports.names.len()), (Some(Time(0) + PAGE_INTERVAL), 0));
        assert_eq!(fixture.ask(&[], Time(0) + PAGE_INTERVAL), [LOADED]);
        assert_eq!(fixture.reports.calls.deadline(), None);
    }

    #[test]
    fn names_give_way_when_memory_is_low_or_they_are_not_used() {
        let mut fixture = ReportsFixture::new();
        assert_eq!(fixture.ask(&[1], Time(0)), [LOADED]);
        fixture.on_memory(true, Time(0));
        assert!(fixture.reports.names.is_empty());
        fixture.on_memory(false, Time(1_000));
        fixture.common.config.parts = 1;
        assert_eq!(fixture.ask(&[1], Time(1_000)), [NO_MEMORY], "it does not begin to load them again");
        assert_eq!(fixture.ask(&[2], Time(2_000)), [LOADED], "few names always fit");

        // Once memory is no longer low, only the limit on ledgers and the lifetime evict names.
        let mut now = Time(0) + LOW_MEMORY_LASTS;
        for ledger in (3..).take(LEDGERS_LIMIT - 1).chain([1]) {
            assert_eq!(fixture.ask(&[ledger], now), [LOADED]);
            now = now + PAGE_INTERVAL;
        }
        assert_eq!((fixture.reports.names.len(), fixture.reports.names.contains_key(&2)), (LEDGERS_LIMIT, false));
        fixture.on_memory(false, now + NAMES_LIFETIME);
        assert!(fixture.reports.names.is_empty());
    }
}
