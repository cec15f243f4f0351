//! Lists keys as the client library does: asks the groups for a page each, and merges them.

use std::collections::BTreeSet;

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::changes::full_ownership_checksum;
use drachma_protocol::message::client::VersionedReply;
use drachma_protocol::model::{KeyList, KeyPage, Operation, Reply};

use super::Client;
use super::exchange::{JobPart, RequestBody};
use super::jobs::PartResult;
use crate::draw::pick;
use crate::history::{History, KeyListRecord};

/// Maximum number of times that a list asks the groups, for further pages or for the same one again.
const ROUNDS: u32 = 4;

/// A page of a list that waits for the groups.
#[derive(Debug)]
pub(super) struct KeyListing {
    list: KeyList,
    pages: Vec<KeyPage>,
    /// The number of groups that were asked.
    groups: usize,
    open_parts: usize,
    round: u32,
    invoked: u64,
}

impl Client {
    /// Lists the keys of all parts, or some of one part.
    pub(super) fn list_keys(&mut self, now: u64) {
        let (_, part) = &self.key_ranges.parts[self.rng.below(self.key_ranges.parts.len() as u64) as usize];
        let timed = format!("{part}/t");
        let prefix = pick(&mut self.rng, &["", "", "p", part, &timed[..=part.len()], &timed]);
        let limit = pick(&mut self.rng, &[1, 3, 1000, 1000]);
        let list = KeyList::with_prefix(prefix.as_bytes(), limit).expect("the prefix is short");
        self.ask_for_keys(now, list, 1);
    }

    /// The groups that have keys of a list, according to the client's map.
    pub(super) fn groups_for_list(&self, list: &KeyList) -> BTreeSet<GroupId> {
        match list.within_part() {
            Some(key) => BTreeSet::from([self.map.owner_of_key(key)]),
            None => self.map.owners.iter().copied().collect(),
        }
    }

    fn ask_for_keys(&mut self, now: u64, list: KeyList, round: u32) {
        self.open += 1;
        self.last_job += 1;
        let job = self.last_job;
        let groups = self.groups_for_list(&list);
        for group in &groups {
            let body = RequestBody::Query { operations: vec![Operation::Keys(list.clone())], confirmed: true };
            self.start_exchange(now, *group, body, Some(JobPart { job, indexes: Vec::new() }));
        }
        let groups = groups.len();
        let listing = KeyListing { list, pages: Vec::new(), groups, open_parts: groups, round, invoked: now };
        self.key_listings.insert(job, listing);
    }

    /// Handles the result of one group.
    pub(super) fn end_list_part(&mut self, now: u64, part: &JobPart, end: PartResult, history: &mut History) {
        let Some(mut listing) = self.key_listings.remove(&part.job) else { return };
        listing.open_parts -= 1;
        if let PartResult::Queried(Some(mut found)) = end {
            match found.pop() {
                Some(VersionedReply { reply: Reply::Keys(page), .. }) => listing.pages.push(page),
                other => history.mismatched_responses.push(format!("{:?} was answered {other:?}", listing.list)),
            }
        }
        if listing.open_parts > 0 {
            self.key_listings.insert(part.job, listing);
            return;
        }
        let round = listing.round;
        if let Some(next) = self.merge_pages(now, listing, history).filter(|_| round < ROUNDS && !self.stopped) {
            self.ask_for_keys(now, next, round + 1);
        }
        self.finish_operation(now);
    }

    /// Records a page. Returns what to ask for next: the following page, or this one again.
    fn merge_pages(&mut self, now: u64, listing: KeyListing, history: &mut History) -> Option<KeyList> {
        let KeyListing { list, pages, groups, invoked, .. } = listing;
        if pages.len() < groups {
            return Some(list);
        }
        let found = KeyPage::merge(&list, pages, full_ownership_checksum(&self.map.layout));
        let next = match &found {
            Some(page) => {
                for (key, entry) in &page.rows {
                    self.revisions.learn(key, Some(entry));
                }
                page.next.clone().map(|from| KeyList { from: Some(from), ..list.clone() })
            }
            None => {
                self.ask_for_map();
                Some(list.clone())
            }
        };
        history.key_lists.push(KeyListRecord { client: self.number as u32, list, found, invoked, completed: now });
        next
    }
}
