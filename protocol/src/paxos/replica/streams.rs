//! Queues the [calls of the change stream](crate::message::changes), and answers them between two entries, whether this node leads
//! or not. Nothing else is kept for a reader, so one that is slow or gone costs nothing (hazards B9, B10).

use std::collections::VecDeque;

use super::common::Context;
use super::pace::Pace;
use super::reads::or_lagging;
use crate::collections::turns::Turns;
use crate::ids::Origin;
use crate::ledger::Ledger;
use crate::message::changes::ChangesCall;
use crate::message::client::{Response, Why};
use crate::model::{Grant, UserName, is_within_share};
use crate::role::Effect;
use crate::time::Time;

/// Maximum number of waiting calls.
const LIMIT: usize = 256;
/// Rows that a page examines, for each part of the ledger's tables: about a millisecond with the default number.
const ROWS_PER_PART: usize = 2;
/// With very few parts, as in the simulator, smaller pages would keep a reader from ever catching up.
pub(super) const LEAST_ROWS: usize = 64;

/// Calls that are not answered yet. Users take turns, and pay for the rows that they pass over.
#[derive(Clone, Debug)]
pub(super) struct Calls<C> {
    calls: Turns<Option<UserName>, VecDeque<(Origin, C, Grant)>>,
    pace: Pace,
    // When to look again, if all calls have to wait.
    look_at: Option<Time>,
}

/// The calls of the change stream.
pub(super) type Streams = Calls<ChangesCall>;

impl<C> Default for Calls<C> {
    fn default() -> Self {
        Calls { calls: Turns::default(), pace: Pace::default(), look_at: None }
    }
}

impl<C> Calls<C> {
    pub(super) fn deadline(&self) -> Option<Time> {
        self.look_at
    }

    /// A turn follows, which serves the calls.
    pub(super) fn on_timer(&mut self, now: Time) {
        self.look_at = self.look_at.filter(|at| now < *at);
    }

    pub(super) fn on_call(&mut self, origin: Origin, call: C, by: Grant, cx: &mut Context<'_>) {
        let (user, free) = (by.user().cloned(), LIMIT - self.calls.len());
        if free == 0 || !is_within_share(user.is_some(), self.calls.get(&user).map_or(0, VecDeque::len), free) {
            return cx.effects.reply(origin, Response::refused(Why::Overloaded));
        }
        self.calls.push(user, |queue| queue.push_back((origin, call, by)));
    }

    /// The call whose turn it is; none before `earliest`. Within an entry there is only one while that entry waits for the disk.
    pub(super) fn next(&mut self, ledger: &Ledger, earliest: Time, now: Time) -> Option<(Origin, C, Grant)> {
        if ledger.is_busy() && !ledger.view().awaits_disk() {
            return None;
        }
        if now < earliest || !self.calls.skip_to(|user| self.pace.allows(user.as_ref(), now)) {
            let at = || if now < earliest { Some(earliest) } else { self.pace.next(now) };
            self.look_at = (self.calls.len() > 0).then(at).flatten();
            return None;
        }
        self.calls.pop(VecDeque::pop_front)
    }

    /// Responds to a call, and charges its user for `foreign` rows.
    pub(super) fn answer(
        &mut self,
        (origin, by): (Origin, &Grant),
        response: Response,
        foreign: usize,
        cx: &mut Context<'_>,
    ) {
        self.pace.charge(by, foreign, cx.common.now);
        cx.effects.reply(origin, response);
        if self.calls.len() > 0 {
            cx.effects.push(Effect::Continue);
        }
    }
}

impl Streams {
    /// Answers one call, so that readers never take more than a slice from each turn.
    pub(super) fn serve(&mut self, ledger: &Ledger, cx: &mut Context<'_>) {
        let (config, now) = (&cx.common.config, cx.common.now);
        let Some((origin, call, by)) = self.next(ledger, now, now) else { return };
        let (rows, mut withheld) = ((config.parts * ROWS_PER_PART).max(LEAST_ROWS), 0);
        let answer = match ledger.is_busy() {
            true => Err(Why::Lagging), // The disk may take long.
            false => or_lagging(|| ledger.changes_withholding(&call, &by, &config.genesis, (rows, &mut withheld))),
        };
        self.answer((origin, &by), answer.map_or_else(Response::refused, Response::Changes), withheld, cx);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{AccountId, GroupId, NodeId, TransferId};
    use crate::message::address::{Address, RoleKind};
    use crate::message::changes::RowsQuestion;
    use crate::message::command::CommandKind;
    use crate::model::{ChangeFilter, Transfer, UserRole};
    use crate::paxos::replica::common::Common;
    use crate::paxos::testing::{client_entry, ledger_after, lone_config};
    use crate::role::Effects;
    use crate::time::Timestamp;
    use crate::wire::codec::to_vec;

    /// A ledger with 200 rows of ledger 1.
    fn ledger() -> Ledger {
        let (debit, credit, kind) = (AccountId(1), AccountId(2), CommandKind::Transfers);
        let there = |id| Transfer { id: TransferId(id), debit, credit, amount: 1, ledger: 1, ..Transfer::default() };
        let both = |id| [there(id), Transfer { debit: credit, credit: debit, ..there(id) }];
        ledger_after(client_entry(kind, 200, to_vec(&Vec::from_iter((1..=100).flat_map(both)))))
    }

    #[test]
    fn a_user_waits_for_the_rows_of_other_ledgers_that_it_has_passed_over() {
        let ledger = ledger();
        let (epoch, until) = (ledger.view().map().epoch, ledger.timeline().mark().timestamp);
        let (since, filter) = (Timestamp(0), ChangeFilter::LEDGER);
        let call =
            ChangesCall::Rows(RowsQuestion { epoch, since, until, filter, position: None, needs_all_rights: false });
        let (mut streams, mut common) = (Streams::default(), Common::new(lone_config()));
        common.config.parts = 1024;
        let mut effects = Effects::new(Address { node: NodeId(1), group: GroupId(1), role: RoleKind::Replica });
        for (connection, user) in [(1, "own"), (2, "stranger")].into_iter().flat_map(|it| [it; 40]) {
            let by =
                Grant::new(user.parse().unwrap(), &[UserRole::Reader], Some(vec![connection as u32]), None).unwrap();
            streams.on_call(Origin { connection, correlation: 0 }, call.clone(), by, &mut common.with(&mut effects));
        }
        let mut served = |streams: &mut Streams, now| {
            common.now = now;
            streams.on_timer(now);
            (0..80).for_each(|_| streams.serve(&ledger, &mut common.with(&mut effects)));
            let replies = std::iter::from_fn(|| effects.pop());
            let users = Vec::from_iter(
                replies.filter_map(|it| if let Effect::Reply { to, .. } = it { Some(to.connection) } else { None }),
            );
            [1, 2].map(|user| users.iter().filter(|it| **it == user).count())
        };
        // Each page costs the stranger 0.8 ms, and its credit is 20 ms.
        assert_eq!((served(&mut streams, Time(0)), streams.deadline()), ([40, 26], Some(Time(800))));
        assert_eq!(served(&mut streams, Time(800)), [0, 1]);
        assert_eq!((served(&mut streams, Time(20_000)), streams.deadline()), ([0, 13], None));
    }
}
