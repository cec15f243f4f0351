//! The dates of entries are right. As long as a majority of each group's wall clocks is right, no entry is dated later
//! than the actual time, and a serving leader knows the date in periods without faults. A leader compares readings of
//! different ages, so a clock that was corrected counts as wrong for [a few more
//! seconds](crate::clock::Clock::was_wrong).
//!
//! No command is dated without an agreement, however wrong the clocks are: no wall clock is more than an hour behind
//! the start of the run, whereas a group without a date would count from 1970.
//!
//! A transfer has one date in both groups, that of the decision. [`digests`](super::digests) checks that dates never go
//! back, together with log time.

use std::collections::BTreeMap;

use drachma_actors::role::Message;
use drachma_protocol::ids::{GroupId, TxnId};
use drachma_protocol::message::PaxosMessage;
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::model::PendingTransfer;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::from_slice;

use super::hostile::identity;
use super::{Checker, FinalState, LeaderDate, SentMessage, Verdict};
use crate::clock::{EPOCH, HOUR};
use crate::faults::Swarm;

/// How far a date may be ahead: the permitted difference between clocks, plus the maximum jump of a monotonic clock
/// that a leader accepts. If no majority of the wall clocks can be reached, the date follows the leader's monotonic
/// clock, which here runs at most at twice the normal speed.
const MAX_AHEAD: Span = Span(5_000_000);
/// How far a leader's date may be behind in periods without faults.
const MAX_BEHIND: Span = Span(2_500_000);
/// Earlier than every date on which wall clocks can agree.
const EARLIEST: Date = Date(EPOCH - 2 * HOUR);

/// Checks the dates of entries and postings against the true time.
#[derive(Default)]
pub struct Dates {
    /// Whether a majority of the wall clocks may be wrong at the same time.
    majority_may_be_wrong: bool,
}

impl Dates {
    fn is_ahead(&self, date: Date, now: Date) -> bool {
        !self.majority_may_be_wrong && date > now + MAX_AHEAD + now.since(Date(EPOCH))
    }
}

fn has_commands(entry: &[u8]) -> bool {
    matches!(from_slice(entry), Ok(Entry { content: EntryContent::Commands(commands), .. }) if !commands.is_empty())
}

impl Checker for Dates {
    fn name(&self) -> &'static str {
        "dates"
    }

    fn on_begin(&mut self, swarm: &Swarm) {
        self.majority_may_be_wrong = swarm.wrong_majority;
    }

    fn on_message(&mut self, sent: &SentMessage<'_>) -> Verdict {
        let Message::Paxos(PaxosMessage::Accept(accept)) = sent.message else { return Ok(()) };
        match Entry::date(&accept.entry) {
            Some(date) if self.is_ahead(date, Date(EPOCH + sent.at)) => {
                let group = sent.from.group;
                let ahead = date.since(Date(EPOCH + sent.at));
                Err(format!("{group} dates entry {} {} us ahead", accept.slot, ahead.0))
            }
            Some(date) if date < EARLIEST && has_commands(&accept.entry) => {
                Err(format!("{} proposes commands in entry {} without an agreed date", sent.from.group, accept.slot))
            }
            _ => Ok(()),
        }
    }

    fn at_end(&mut self, end: &FinalState<'_>) -> Verdict {
        for LeaderDate { group, date, now } in &end.dates {
            if self.is_ahead(*date, *now) || *date + MAX_BEHIND < *now {
                return Err(format!("{group} has the date {}, when it is {}", date.0, now.0));
            }
        }
        let mut posted: BTreeMap<TxnId, (GroupId, Date)> = BTreeMap::new();
        for (group, replica) in end.furthest() {
            for row in &replica.posted {
                let txn = identity(row);
                let (first, date) = *posted.entry(txn).or_insert((group, row.posted_at));
                if date != row.posted_at {
                    return Err(format!(
                        "{txn} was posted at {} in {first}, at {} in {group}",
                        date.0, row.posted_at.0
                    ));
                }
            }
        }
        let mut pending: BTreeMap<TxnId, &PendingTransfer> = BTreeMap::new();
        for (group, replica) in end.furthest() {
            for row in &replica.pending {
                let first = *pending.entry(TxnId::from(&row.transfer)).or_insert(row);
                if (first.made_at, first.ended_at) != (row.made_at, row.ended_at) {
                    return Err(format!("the dates of a pending transfer differ: {first:?}, in {group} {row:?}"));
                }
            }
        }
        Ok(())
    }
}
