//! Proves that a new backup can replace an old one.
//!
//! A cluster that has lost history can still write a backup that verifies. So both backups are read side by side, and
//! every field of every ledger row must be equal. The stream's rows and their order do not depend on where the accounts
//! are, so moves and restores make no difference. Keys are left out, because the cluster erases their old values.

use drachma_ledger::backup::chain::FIRST_TIMESTAMP;
use drachma_protocol::model::Change;
use drachma_protocol::time::Timestamp;

use crate::fork::is_permanent;
use crate::{Backup, Error, Windows, moment};

const CONTINUE: &str = "stop the old backup's writer, and let `drachma backup` finish a run on the new one";

/// Compares the rows of a new backup with those of an old one.
pub(crate) struct Coverage<'a> {
    old: &'a Backup,
    windows: Windows<'a>,
    rows: std::vec::IntoIter<Change>,
    /// The histories must be equal below this timestamp.
    end: Timestamp,
}

impl<'a> Coverage<'a> {
    /// Makes the checks that need no comparison of rows.
    pub(crate) async fn begin(new: &Backup, old: &'a Backup) -> Result<Coverage<'a>, Error> {
        if new.id() == old.id() {
            return Err(Error::Usage("these are the same backup, or copies of it; name an earlier one".to_owned()));
        }
        let mut coverage = Coverage::since(old, FIRST_TIMESTAMP);
        if new.cluster() != old.cluster() {
            // A restored cluster shares the history of its ancestor only below the cut of that restore.
            let ancestor = new.origin().ancestors.iter().find(|(cluster, _)| *cluster == old.cluster());
            let Some(&(_, cut)) = ancestor else {
                let cause = format!("its cluster is neither cluster {} nor restored from it", old.cluster());
                return Err(coverage.error(cause));
            };
            if let Some(row) = Coverage::since(old, cut).next_row().await? {
                return Err(coverage.error(format!(
                    "its cluster was restored to {}, and only the old backup has the history after that, from {} on",
                    moment(cut),
                    describe(&row)
                )));
            }
            coverage.end = old.end().min(cut);
        }
        let opening = |backup: &Backup| (backup.origin().accounts, backup.origin().initial_balance);
        if opening(new) != opening(old) || new.origin().layout != old.origin().layout {
            return Err(coverage.error("it has other shards or opening accounts".to_owned()));
        }
        // The end of an idle cluster's backup may be far beyond its last change.
        let mut last_change = old.last.tip.newest;
        // Only expiries and unrecorded writes of keys can follow its last permanent row.
        let mut later = old.windows(last_change.next());
        while let Some(window) = later.next().await? {
            last_change = window.rows.last().map_or(last_change, |row| row.at.timestamp);
        }
        if new.last.tip.checked < coverage.end.min(last_change.next()) {
            return Err(coverage.error(format!("it has no check after the old backup's last change; {CONTINUE}")));
        }
        if !new.has_keys() {
            return Err(coverage.error(format!("its scan of the keys has not ended; {CONTINUE}")));
        }
        if new.cluster() == old.cluster() && list_is_older(new, old).await? {
            return Err(coverage.error(format!("its access list is older; {CONTINUE}")));
        }
        Ok(coverage)
    }

    fn since(old: &'a Backup, since: Timestamp) -> Coverage<'a> {
        Coverage { old, windows: old.windows(since), rows: Vec::new().into_iter(), end: old.end() }
    }

    pub(crate) async fn compare(&mut self, rows: &[Change]) -> Result<(), Error> {
        let end = self.end;
        let position = |row: &Change| (row.at.timestamp, row.txn);
        for row in rows.iter().filter(|row| is_permanent(row) && row.at.timestamp < end) {
            match self.next_row().await? {
                Some(old) if old == *row => {}
                Some(old) if position(&old) < position(row) => return Err(self.difference(&old)),
                _ => return Err(self.difference(row)),
            }
        }
        Ok(())
    }

    /// Checks that the old backup has no more rows.
    pub(crate) async fn finish(mut self) -> Result<(), Error> {
        self.next_row().await?.map_or(Ok(()), |row| Err(self.difference(&row)))
    }

    async fn next_row(&mut self) -> Result<Option<Change>, Error> {
        loop {
            if let Some(row) = self.rows.find(is_permanent) {
                return Ok(Some(row));
            }
            let Some(window) = self.windows.next().await? else { return Ok(None) };
            self.rows = window.rows.into_iter();
        }
    }

    fn difference(&self, row: &Change) -> Error {
        self.error(format!(
            "they first differ in {}. The cluster may have lost history; compare them with `drachma changes --backup`",
            describe(row)
        ))
    }

    fn error(&self, cause: String) -> Error {
        Error::NotCovered { old: self.old.store.url.clone(), cause }
    }
}

async fn list_is_older(new: &Backup, old: &Backup) -> Result<bool, Error> {
    let ranks = [new.users().await?, old.users().await?].map(|users| users.list.map(|list| list.version.rank()));
    Ok(ranks[0] < ranks[1])
}

fn describe(row: &Change) -> String {
    format!("transaction {} at {}", row.txn, moment(row.at.timestamp))
}
