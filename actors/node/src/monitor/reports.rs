//! Makes the node's load reports for the placer from a poll of its roles.

use std::collections::BTreeMap;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::load::{DiskUse, GroupReport};
use drachma_protocol::placement::account_locations::{AccountDirectory, AccountLocator};
use drachma_protocol::time::Span;

use crate::monitor::group_view::GroupView;
use crate::roles::mailbox::MailboxRegistry;
use crate::storage::DiskSpace;

/// The readings of the previous report.
#[derive(Debug, Default)]
pub(crate) struct LoadReporter {
    /// The busy times of each group's threads at the previous report.
    busy_times: BTreeMap<GroupId, Vec<Span>>,
    /// The disk space of each replica when it last responded.
    bytes: BTreeMap<GroupId, u64>,
}

impl LoadReporter {
    /// The reports of the groups that this node leads, from a poll that has asked for their load.
    pub(super) fn groups(
        &mut self,
        views: &mut BTreeMap<GroupId, GroupView>,
        registry: &MailboxRegistry,
        accounts: &AccountDirectory,
    ) -> Vec<GroupReport> {
        let host = |account| accounts.host(account);
        let before = std::mem::replace(&mut self.busy_times, registry.busy_times());
        let of_group = |(group, view): (&GroupId, &mut GroupView)| {
            let busy = busiest(before.get(group).map_or(&[], Vec::as_slice), self.busy_times.get(group)?);
            GroupReport::of(*group, view.leader.as_ref()?, view.load.take()?, busy, host)
        };
        views.iter_mut().filter_map(of_group).collect()
    }

    /// The free space, and the space that the node's replicas could have in all. Call it after [`Self::groups`].
    pub(super) fn disk(&mut self, views: &BTreeMap<GroupId, GroupView>, space: Option<DiskSpace>) -> Option<DiskUse> {
        self.bytes.retain(|group, _| self.busy_times.contains_key(group));
        self.bytes
            .extend(views.iter().filter_map(|(group, view)| Some((*group, view.replica.as_ref()?.history.disk_bytes))));
        // The replicas count their entries, but not the rest of the log's segments.
        let own = |log: u64| self.bytes.values().copied().fold(0, u64::saturating_add).max(log);
        space.map(|DiskSpace { free, log, .. }| DiskUse { free, total: free.saturating_add(own(log)) })
    }
}

/// The longest time that one of a group's threads has worked between two readings. A new group has no earlier one.
fn busiest(before: &[Span], after: &[Span]) -> Span {
    let before = before.iter().copied().chain(std::iter::repeat(Span(0)));
    after.iter().zip(before).map(|(after, before)| Span(after.0.saturating_sub(before.0))).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_as_busy_as_its_busiest_thread_since_the_last_report() {
        assert_eq!(busiest(&[], &[Span(90), Span(10)]), Span(90));
        assert_eq!(busiest(&[Span(90), Span(10)], &[Span(95), Span(40)]), Span(30));
    }
}
