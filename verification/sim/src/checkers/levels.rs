//! Reads meet their consistency level. At `linearizable`, a client's reads of an account never go back, and include all
//! its own transfers that were acknowledged before. Checked at each answer, using only what this client knows: totals
//! only grow. The same applies to a session, whichever replicas it reads from, for its own transfers once it knows
//! their positions, and for everything it has read at any level. Every answer of a replica must be a state that the
//! account had, and not one from the future.

use std::collections::BTreeMap;

use drachma_protocol::ids::AccountId;
use drachma_protocol::message::level::Level;
use drachma_protocol::model::{Account, Outcome};

use super::versions::Amounts;
use super::{Checker, FinalState, TransferAnswer, Verdict};
use crate::history::{ReadRecord, SessionRead};

/// Checks monotonic reads and read-your-writes, for clients and for sessions.
#[derive(Default)]
pub struct Levels {
    known: BTreeMap<(u32, AccountId), KnownTotals>,
}

/// Lower bounds for the totals of an account: from a client's reads, and from its own transfers.
#[derive(Default)]
struct KnownTotals {
    read: LowerBounds,
    own: LowerBounds,
}

/// Totals that only grow, each with the time from which it was known.
#[derive(Default)]
struct LowerBounds(Vec<(u64, Amounts)>);

impl LowerBounds {
    fn before(&self, time: u64) -> Amounts {
        let count = self.0.partition_point(|(at, _)| *at < time);
        self.0[..count].last().map(|(_, amounts)| *amounts).unwrap_or_default()
    }

    fn last(&self) -> Amounts {
        self.0.last().map(|(_, amounts)| *amounts).unwrap_or_default()
    }

    fn add_posting(&mut self, at: u64, debit: u128, credit: u128) {
        self.0.push((at, self.last().plus(debit, credit)));
    }

    fn add_read(&mut self, at: u64, found: &Account) {
        let Amounts { debits, credits } = self.last();
        self.0.push((
            at,
            Amounts { debits: debits.max(found.debits_posted), credits: credits.max(found.credits_posted) },
        ));
    }
}

fn is_below(found: &Account, least: Amounts) -> bool {
    found.debits_posted < least.debits || found.credits_posted < least.credits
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
            self.known.entry((answered.client, account)).or_default().own.add_posting(at, debit, credit);
        }
        Ok(())
    }

    fn on_read(&mut self, client: u32, read: &ReadRecord) -> Verdict {
        let Some(found) = &read.found else { return Ok(()) };
        let known = self.known.entry((client, read.account)).or_default();
        let earlier = known.read.before(read.invoked);
        if is_below(found, earlier) {
            return Err(format!("client {client} read {earlier} before, and now {read:?}"));
        }
        let own = known.own.before(read.invoked);
        if is_below(found, own) {
            return Err(format!("client {client} was told of {own} of its own, and now {read:?}"));
        }
        known.read.add_read(read.completed, found);
        Ok(())
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        let mut sessions: BTreeMap<((u64, u64), AccountId), KnownTotals> = BTreeMap::new();
        for known in &end.history.session_writes {
            let own = &mut sessions.entry((known.session, known.account)).or_default().own;
            own.add_posting(known.at, known.debit, known.credit);
        }
        for read in &end.history.session_reads {
            let known = sessions.entry((read.session, read.account)).or_default();
            let Some(found) = &read.found else { continue };
            known.read.add_read(read.completed, found);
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
    for (least, verb) in [(known.read.before(read.invoked), "read"), (known.own.before(read.invoked), "written")] {
        if is_below(&found, least) {
            return Err(format!("a session had {verb} {least} before, and now {read:?}"));
        }
    }
    Ok(())
}
