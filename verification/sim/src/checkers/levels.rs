//! Reads meet their consistency level. At `linearizable`, a client's reads of an account never go back, and include all
//! its own transfers that were acknowledged before. Checked at each answer, using only what this client knows: totals
//! only grow. The same applies to a session, whichever replicas it reads from, for its own transfers once it knows
//! their positions, and for everything it has read at any level. Every answer of a replica must be a state that the
//! account had, and not one from the future.

use std::collections::BTreeMap;

use drachma_protocol::ids::AccountId;
use drachma_protocol::model::Outcome;

use drachma_protocol::message::level::Level;

use super::{Checker, FinalState, TransferAnswer, Verdict};
use crate::history::{ReadRecord, SessionRead};

/// Checks monotonic reads and read-your-writes, for clients and for sessions.
#[derive(Default)]
pub struct Levels {
    known: BTreeMap<(u32, AccountId), KnownTotals>,
}

/// Lower bounds for the totals of an account, as (time, debits, credits): from a client's reads, and from its own
/// transfers.
#[derive(Default)]
struct KnownTotals {
    read: Vec<(u64, u128, u128)>,
    own: Vec<(u64, u128, u128)>,
}

impl KnownTotals {
    fn before(list: &[(u64, u128, u128)], time: u64) -> (u128, u128) {
        let count = list.partition_point(|(at, ..)| *at < time);
        count.checked_sub(1).map_or((0, 0), |last| (list[last].1, list[last].2))
    }

    fn last(list: &[(u64, u128, u128)]) -> (u128, u128) {
        list.last().map_or((0, 0), |(_, debits, credits)| (*debits, *credits))
    }
}

impl Checker for Levels {
    fn name(&self) -> &'static str {
        "levels"
    }

    fn on_answer(&mut self, answered: &TransferAnswer<'_>) -> Verdict {
        let record = answered.record;
        let Some((at, Outcome::Committed)) = record.answers.last().copied() else { return Ok(()) };
        if record.answers.len() > 1 {
            return Ok(()); // Reported before.
        }
        let transfer = &record.transfer;
        let amount = record.transfer.amount;
        for (account, debit, credit) in [(transfer.debit, amount, 0), (transfer.credit, 0, amount)] {
            let own = &mut self.known.entry((answered.client, account)).or_default().own;
            let (debits, credits) = KnownTotals::last(own);
            own.push((at, debits + debit, credits + credit));
        }
        Ok(())
    }

    fn on_read(&mut self, client: u32, read: &ReadRecord) -> Verdict {
        let Some(found) = &read.found else { return Ok(()) };
        let known = self.known.entry((client, read.account)).or_default();
        let debits = found.debits_posted;
        let credits = found.credits_posted;
        let earlier = KnownTotals::before(&known.read, read.invoked);
        if debits < earlier.0 || credits < earlier.1 {
            return Err(format!("client {client} read {earlier:?} before, and now {read:?}"));
        }
        let own = KnownTotals::before(&known.own, read.invoked);
        if debits < own.0 || credits < own.1 {
            return Err(format!("client {client} was told of {own:?} of its own, and now {read:?}"));
        }
        let most = KnownTotals::last(&known.read);
        known.read.push((read.completed, debits.max(most.0), credits.max(most.1)));
        Ok(())
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut sessions: BTreeMap<((u64, u64), AccountId), KnownTotals> = BTreeMap::new();
        for known in &end.history.session_writes {
            let own = &mut sessions.entry((known.session, known.account)).or_default().own;
            let (debits, credits) = KnownTotals::last(own);
            own.push((known.at, debits + known.debit, credits + known.credit));
        }
        for read in &end.history.session_reads {
            let known = sessions.entry((read.session, read.account)).or_default();
            let Some(found) = &read.found else { continue };
            let most = KnownTotals::last(&known.read);
            known.read.push((read.completed, found.debits_posted.max(most.0), found.credits_posted.max(most.1)));
        }
        let all = end.versions();
        end.history.session_reads.iter().try_for_each(|read| {
            let Some(found) = &read.found else { return Ok(()) };
            if let Some(versions) = all.get(&read.account) {
                let Some(version) = versions.version_of(found) else {
                    return Err(format!("a replica told what the account never was: {read:?}"));
                };
                if version > versions.max_version(read.completed) {
                    return Err(format!("a replica told what was asked for later: {read:?}"));
                }
            }
            sessions.get(&(read.session, read.account)).map_or(Ok(()), |known| check_session_read(read, known))
        })
    }
}

/// Checks a read of a session against what the session knows. Reads at level `any` may go back.
fn check_session_read(read: &SessionRead, known: &KnownTotals) -> Verdict {
    let Some(found) = read.found.filter(|_| read.level == Level::Session) else { return Ok(()) };
    for (least, verb) in [
        (KnownTotals::before(&known.read, read.invoked), "read"),
        (KnownTotals::before(&known.own, read.invoked), "written"),
    ] {
        if found.debits_posted < least.0 || found.credits_posted < least.1 {
            return Err(format!("a session had {verb} {least:?} before, and now {read:?}"));
        }
    }
    Ok(())
}
