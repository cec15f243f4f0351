//! Limits the log lines about another node's messages. A node repeats a refused message many times a second, for as
//! long as the cause lasts.

use std::collections::BTreeMap;

use drachma_actors::role::Event;
use drachma_protocol::time::{Span, Time};

/// Maximum number of lines for one event in a [`PERIOD`].
const MAX_LINES: u64 = 5;
const PERIOD: Span = Span::from_millis(60_000);

/// The current period of each limited event of a role.
#[derive(Default)]
pub(super) struct LogQuota(BTreeMap<&'static str, Period>);

struct Period {
    end: Time,
    count: u64,
}

impl LogQuota {
    /// Counts an event. If it gets a line, returns the number of lines omitted since its previous one.
    pub(super) fn admit(&mut self, event: Event, now: Time) -> Option<u64> {
        if !event.name().starts_with("ignore_") && event != Event::OldDisk {
            return Some(0);
        }
        let Period { end, count } = self.0.entry(event.name()).or_insert(Period { end: now, count: 0 });
        if now >= *end {
            *end = now + PERIOD;
            return Some(std::mem::replace(count, 1).saturating_sub(MAX_LINES));
        }
        *count += 1;
        (*count <= MAX_LINES).then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_hides_no_other_event() {
        let mut quota = LogQuota::default();
        let mut lines = |event, now| (0..20).filter_map(|_| quota.admit(event, now)).collect::<Vec<_>>();
        assert_eq!(lines(Event::IgnoreNotMember, Time(1)), [0; 5]);
        assert_eq!(lines(Event::IgnoreMalformed, Time(1)), [0; 5]);
        assert_eq!(lines(Event::Lead, Time(1)), [0; 20]);
        assert!(lines(Event::IgnoreNotMember, Time(0) + PERIOD).is_empty());
        // The first line of the next period reports the 15 + 20 omitted ones.
        assert_eq!(lines(Event::IgnoreNotMember, Time(1) + PERIOD), [35, 0, 0, 0, 0]);
    }
}
