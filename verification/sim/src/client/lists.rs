//! Reads the postings of an account in small pages, with other operations in between, so that cursors outlive moves.

use drachma_protocol::ids::TxnId;
use drachma_protocol::message::client::QueryDone;
use drachma_protocol::model::{List, ListOf, ListPage, ListedRows, Reply};

use super::Client;
use super::exchange::RequestBody;
use super::jobs::PartResult;
use crate::draw::pick;
use crate::history::{History, ListRecord, PageRecord};

const PAGES: usize = 12;

impl Client {
    /// Requests the next page of the client's list, or begins a new one.
    pub(super) fn next_page(&mut self, now: u64, history: &mut History) {
        let has_more = |record: &usize| {
            let pages = &history.lists[*record].pages;
            pages.len() < PAGES && pages.last().is_none_or(|page| page.next.is_some())
        };
        let record = self.list.filter(has_more).unwrap_or_else(|| {
            let account = self.transfers.account();
            let newest = self.rng.chance(50);
            history.lists.push(ListRecord { account, newest, pages: Vec::new() });
            history.lists.len() - 1
        });
        self.list = Some(record);
        let ListRecord { account, newest, ref pages } = history.lists[record];
        let from = pages.last().and_then(|page| page.next.clone());
        let limit = pick(&mut self.rng, &[1, 1, 3, 20]);
        let list = List { of: ListOf::Account(account), newest, since: None, until: None, from, limit };
        self.send_standalone(
            now,
            self.group_of(account),
            RequestBody::Page { account, list, record, page: pages.len() },
        );
    }

    /// Handles a page that was requested at `sent`. Of several responses for the same page, the first counts.
    pub(super) fn on_page(&mut self, sent: u64, now: u64, number: usize, done: &QueryDone, history: &mut History) {
        let RequestBody::Page { record, page, .. } = self.exchanges[number].body else { return };
        match done.found.as_deref().map(|found| found.first().map(|found| &found.reply)) {
            Some(Some(Reply::Listed(ListPage { rows: ListedRows::Posted(rows), next, .. }))) => {
                let pages = &mut history.lists[record].pages;
                if pages.len() == page {
                    let rows = rows.iter().map(|row| TxnId::from(&row.transfer)).collect();
                    pages.push(PageRecord { invoked: sent, rows, next: next.clone() });
                }
            }
            Some(_) => history.mismatched_responses.push(format!("a page was asked for, and {done:?} found")),
            None => {} // Something is in doubt.
        }
        self.close(now, number, PartResult::Unknown, history);
    }
}
