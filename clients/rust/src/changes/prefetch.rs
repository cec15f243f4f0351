//! Fetches the next windows of a reader that is far behind, while the consumer works on the last one.
//!
//! A window's pages follow one another, and its rows are only sorted when all have come. So with one window at a time,
//! the nodes and the reader take turns being idle. A window that meets any trouble here is dropped, and the stream
//! reads it again in the usual way.

use std::collections::VecDeque;
use std::ops::Range;

use drachma_protocol::stream::{ChangeWindow, StreamReader};
use drachma_protocol::time::Timestamp;
use tokio_util::task::AbortOnDropHandle;

use super::fetch::{Fetcher, ReaderState};

/// The windows that are fetched at once: the nodes answer for one while the other is sorted.
const PREFETCH_WINDOWS: usize = 2;

/// A window that is being fetched.
struct Fetch {
    /// The timestamps that the window covers, unless it turns out too large and ends earlier.
    span: Range<Timestamp>,
    task: AbortOnDropHandle<Option<(StreamReader, ChangeWindow)>>,
}

/// The next windows, in order.
#[derive(Default)]
pub(super) struct Prefetcher(VecDeque<Fetch>);

impl Prefetcher {
    /// Begins to fetch the windows after the reader's position, as far as they are known to exist.
    pub(super) fn begin(&mut self, reader: &StreamReader, fetcher: &Fetcher) {
        if self.0.front().is_some_and(|first| first.span.start != reader.position()) {
            self.0.clear();
        }
        while self.0.len() < PREFETCH_WINDOWS {
            let since = self.0.back().map_or(reader.position(), |last| last.span.end);
            let Some((ahead, until)) = reader.ahead(since) else { return };
            let task = tokio::spawn(Fetcher::new(&fetcher.client).read_once(ahead));
            self.0.push_back(Fetch { span: since..until, task: AbortOnDropHandle::new(task) });
        }
    }

    /// The next window of `reading`, if it was fetched ahead. Otherwise the later ones are dropped, too. Nothing is
    /// lost if the future is dropped.
    pub(super) async fn next(&mut self, reading: &mut ReaderState, fetcher: &mut Fetcher) -> Option<ChangeWindow> {
        let fetched = fetcher.await_all(&mut self.0.front_mut()?.task).await;
        self.0.pop_front();
        let fetched = fetched.ok().flatten().filter(|_| !reading.is_disconnected(&fetcher.client));
        let window = fetched.and_then(|(ahead, window)| reading.reader.adopt(ahead, window));
        if window.is_none() {
            self.0.clear();
        }
        window
    }
}
