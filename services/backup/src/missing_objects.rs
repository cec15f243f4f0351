//! Detects objects that vanish while a writer runs, for example under a bucket's expiry rule. A backup with a hole
//! cannot be restored.

use std::convert::Infallible;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use drachma_ledger::backup::chain::{BackupCorruption, Envelope, hash_of};

use crate::store::{BackupStore, PAGE, random};
use crate::{Backup, Error};

/// The pause between two rounds.
const PERIOD: Duration = Duration::from_secs(5);
const SAMPLE_PAGES: u64 = 16;
const CHECK_FAILED: &str = "cannot check that the objects exist";

/// Looks for the objects of a backup in rounds, whose cost does not depend on its size.
pub(crate) struct MissingObjectScan {
    store: BackupStore,
    header_hash: Bytes,
    /// Where the next page begins.
    next: u64,
}

impl MissingObjectScan {
    pub(crate) fn new(backup: &Backup) -> MissingObjectScan {
        // Errors are reported at once, and the next round is the retry.
        let mut store = backup.store.clone();
        store.retry_timeout = Duration::ZERO;
        MissingObjectScan { store, header_hash: backup.first.hash.clone(), next: 1 }
    }

    /// Reports each round in the activity. The writer continues meanwhile, because a missing object can be put back.
    ///
    /// # Errors
    /// If the location has another backup now.
    pub(crate) async fn run(mut self) -> Result<Infallible, Error> {
        loop {
            let began = SystemTime::now();
            let last = self.store.activity.borrow().last;
            let alarm = match self.scan_next_page(last).await {
                Ok(()) => None,
                Err(error @ Error::Missing(_)) => Some(format!("the backup cannot be restored: {error}")),
                Err(Error::Store { cause, .. }) => {
                    // The cause contains durations, so it differs each time. Only the first one is reported.
                    let earlier =
                        self.store.activity.borrow().alarm.clone().filter(|alarm| alarm.starts_with(CHECK_FAILED));
                    earlier.or(Some(format!("{CHECK_FAILED}: {cause}")))
                }
                Err(error) => return Err(error),
            };
            self.store.activity.send_modify(|activity| {
                activity.intact_at = if alarm.is_none() { Some(began) } else { activity.intact_at };
                activity.alarm = alarm;
            });
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Looks for the objects up to `last`: for all in a young backup, and else for some pages from a random one on.
    pub(crate) async fn scan_sample(mut self, last: u64) -> Result<(), Error> {
        self.store.enable_retries();
        let pages = last.div_ceil(PAGE);
        if pages > SAMPLE_PAGES {
            self.next = 1 + (u64::from_le_bytes(random()?) % pages) * PAGE;
        }
        for _ in 0..pages.min(SAMPLE_PAGES) {
            self.scan_next_page(last).await?;
        }
        Ok(())
    }

    /// Looks at the next page, and at both ends: expiry begins with the oldest objects, and a store that was set back
    /// lacks the newest.
    pub(crate) async fn scan_next_page(&mut self, last: u64) -> Result<(), Error> {
        let missing = |number| Error::Missing(self.store.object_url(number));
        // A bootstrap object that is being copied back is incomplete for a moment.
        let bootstrap =
            self.store.get(0).await?.filter(|bytes| Envelope::open(bytes) != Err(BackupCorruption::Checksum));
        if hash_of(&bootstrap.ok_or_else(|| missing(0))?) != self.header_hash {
            return Err(self.store.corrupt(0, BackupCorruption::Foreign));
        }
        let page = self.next..(self.next + PAGE).min(last + 1);
        if let Some(number) = self.store.first_missing(page.clone()).await? {
            // The rounds stay here until it is back.
            self.next = number;
            return Err(missing(number));
        }
        for number in [1, last].into_iter().filter(|number| last > 0 && !page.contains(number)) {
            if !self.store.exists(number).await? {
                return Err(missing(number));
            }
        }
        self.next = if page.end > last { 1 } else { page.end };
        Ok(())
    }
}
