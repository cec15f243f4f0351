//! Reads and verifies a backup up to a cut in one pass, which can be saved and continued.
//!
//! Verifications, standbys and restores all read through it. So a rule about a backup's content belongs here or in the
//! [`Verifier`], and a backup that verifies also restores.

use std::collections::BTreeMap;
use std::path::Path;

use drachma_ledger::backup::chain::{BackupPart, BackupTip, FIRST_TIMESTAMP};
use drachma_ledger::backup::{LedgerSums, Replay, SettingsSearch, Verifier};
use drachma_ledger::restore::check_books;
use drachma_protocol::model::{Change, Key, KeyParts, PeriodFence};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::{from_stored, to_vec, wire_struct};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::closings::ClosingCheck;
use crate::parts::{PartPosition, PartReader};
use crate::scratch::ScratchFile;
use crate::{Backup, Error, fits_memory};

/// The version of a saved state and its scratch file. It seeds the checksum, so that another version is refused.
const STATE_VERSION: u64 = 1;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum KeyChoice {
    /// All. A cut within a gap is an error.
    All,
    /// Those that the backup knows at the cut.
    WithoutLost,
    /// Only the settings and closings of ledgers.
    None,
}

/// The books at a cut as a restore takes them, and what was left out or corrected.
pub struct VerifiedBooks {
    pub books: Replay,
    /// The number of transactions below the cut.
    pub transactions: u64,
    /// The sums of each ledger at the cut.
    pub ledgers: BTreeMap<u32, LedgerSums>,
    /// With [`KeyChoice::WithoutLost`]: the keys that are unknown at the cut. Settings that are certain stay.
    pub lost: Option<KeyParts>,
    /// See [`Replay::remove_forged_keys`].
    pub forged: Vec<Key>,
    /// See [`Replay::remove_unfinished_closings`].
    pub unfinished: Vec<PeriodFence>,
    /// The closings that got their ledger's latest chart, because the backup lacks their own.
    pub substitute_charts: Vec<PeriodFence>,
    /// The closings whose kept totals differed from the postings.
    pub wrong_closings: Vec<PeriodFence>,
    /// Whether a check at or after the cut has proved that no change is missing.
    pub is_checked: bool,
}

/// The state that a reader has derived from the changes below `end`.
struct ReaderState {
    end: Timestamp,
    verifier: Verifier,
    settings: SettingsSearch,
    closings: ClosingCheck,
}
wire_struct!(ReaderState { end, verifier, settings, closings });

/// Returns the transactions of a backup below a cut. They are only known to be right and complete once
/// [`VerifiedReader::finish`] succeeds, and the caller must check that no id has two outcomes. After an error or a
/// cancelled call, drop it.
pub struct VerifiedReader<'a> {
    parts: PartReader<'a>,
    cut: Timestamp,
    state: ReaderState,
    scratch: ScratchFile,
    /// The part that reaches beyond the cut, and the tip before it.
    crossing: Option<(BackupPart, BackupTip)>,
}

impl Backup {
    /// Begins to read up to a cut, or continues from a [saved](VerifiedReader::save) state, whose cut may have been
    /// another. The file `scratch` belongs to that state, and takes about 16 bytes for each payment.
    ///
    /// # Errors
    /// If the cut is beyond the end; if the state is damaged, belongs to another chain, or is beyond the cut.
    pub async fn read_verified(
        &self,
        cut: Timestamp,
        scratch: &Path,
        saved: Option<&[u8]>,
    ) -> Result<VerifiedReader<'_>, Error> {
        self.check_cut(cut)?;
        let Some(saved) = saved else { return VerifiedReader::new(self, cut, ScratchFile::open(scratch, 0)?).await };
        let unreadable = || Error::Resume("its state is damaged, or was saved by another version".to_owned());
        let (content, checksum) = saved.split_last_chunk().ok_or_else(unreadable)?;
        if xxh3_64_with_seed(content, STATE_VERSION) != u64::from_le_bytes(*checksum) {
            return Err(unreadable());
        }
        let (position, size, state): (PartPosition, u64, ReaderState) =
            from_stored(content).map_err(|_| unreadable())?;
        let parts = PartReader::resume(self, position).await?;
        if state.end > cut {
            return Err(Error::Resume(format!("it has reached {}, which is beyond the cut", crate::moment(state.end))));
        }
        let scratch = ScratchFile::open(scratch, size)?;
        VerifiedReader { parts, cut, state, scratch, crossing: None }.start().await
    }
}

impl<'a> VerifiedReader<'a> {
    pub(crate) async fn new(backup: &'a Backup, cut: Timestamp, scratch: ScratchFile) -> Result<Self, Error> {
        fits_memory(backup.origin())?;
        let verifier = Verifier::new(backup.origin());
        let state = ReaderState {
            end: FIRST_TIMESTAMP,
            settings: SettingsSearch::default(),
            closings: ClosingCheck::new(backup.origin(), &verifier.books),
            verifier,
        };
        let parts = backup.parts(backup.first.clone());
        VerifiedReader { parts, cut, state, scratch, crossing: None }.start().await
    }

    async fn start(mut self) -> Result<Self, Error> {
        self.parts.checks_outcomes = true;
        self.parts.expect_cut(self.cut).await?;
        Ok(self)
    }

    /// The books after the transactions so far.
    pub fn books(&self) -> &Replay {
        &self.state.verifier.books
    }

    /// All transactions below this timestamp were returned, and no others.
    pub fn position(&self) -> Timestamp {
        self.state.end
    }

    /// The number of transactions so far, including those before a saved state.
    pub fn transactions(&self) -> u64 {
        self.state.verifier.transactions
    }

    pub(crate) fn verifier(&self) -> &Verifier {
        &self.state.verifier
    }

    /// Passes the transactions of the next part to `each`, with the books after each one, and returns their rows.
    /// `None` at the cut.
    ///
    /// # Errors
    /// The first damaged object or broken rule.
    pub async fn next(&mut self, mut each: impl FnMut(&[Change], &Replay)) -> Result<Option<Vec<Change>>, Error> {
        let before = self.parts.tip.clone();
        let next = if self.crossing.is_some() { None } else { self.parts.next().await? };
        let Some(part) = next else {
            // A standby saves these totals, so that a failover need not compute them.
            self.state.closings.recount(&self.state.verifier.books, &mut self.scratch).await?;
            return Ok(None);
        };

        // An earlier run may have stopped within this part, too.
        let wanted = self.state.end..self.cut;
        let is_wanted = |row: &Change| wanted.contains(&row.at.timestamp);
        if let BackupPart::Changes(batch) = &part {
            for rows in batch.transactions().filter(|rows| is_wanted(&rows[0])) {
                self.apply(rows)?;
                each(rows, self.books());
            }
            self.state.end = batch.until.min(self.cut);
        }
        // The keys and checks of a part describe its end, so `finish` deals with one that reaches beyond the cut.
        if self.parts.tip.end > self.cut {
            self.crossing = Some((part.clone(), before));
        } else {
            self.end_part(&part)?;
        }
        let mut rows = if let BackupPart::Changes(batch) = part { batch.rows } else { Vec::new() };
        rows.truncate(rows.partition_point(|row| row.at.timestamp < wanted.end));
        rows.drain(..rows.partition_point(|row| row.at.timestamp < wanted.start));
        Ok(Some(rows))
    }

    fn apply(&mut self, transaction: &[Change]) -> Result<(), Error> {
        self.state.verifier.apply_transaction(transaction).map_err(|cause| self.parts.books_error(cause))?;
        self.state.closings.add(transaction, &self.state.verifier.books, &mut self.scratch)
    }

    fn end_part(&mut self, part: &BackupPart) -> Result<(), Error> {
        self.state.settings.add(part, self.cut);
        self.state.verifier.end_part(part, &self.parts.tip).map_err(|cause| self.parts.books_error(cause))
    }

    /// Syncs the scratch file, and returns the state for [`Backup::read_verified`]. It need not be at a check, because
    /// the next check covers all earlier changes.
    ///
    /// # Errors
    /// If the scratch file cannot be written.
    pub fn save(&mut self) -> Result<Vec<u8>, Error> {
        self.state.closings.flush(&mut self.scratch)?;
        let mut position = self.parts.position();
        // Save the position before that part: a run with a later cut needs the rest of it.
        if let Some((_, before)) = &self.crossing {
            position.parts -= 1;
            position.tip = before.clone();
        }
        let mut bytes = to_vec(&(position, self.scratch.sync()?, &self.state));
        bytes.extend(xxh3_64_with_seed(&bytes, STATE_VERSION).to_le_bytes());
        Ok(bytes)
    }

    /// Reads any remaining transactions, verifies on to the next check if there is one, and returns the books at the
    /// cut. Their closings have recomputed totals.
    ///
    /// # Errors
    /// The first damaged object or broken rule; if all keys are wanted, but not known at the cut.
    pub async fn finish(mut self, keys: KeyChoice) -> Result<VerifiedBooks, Error> {
        while self.next(|_, _| {}).await?.is_some() {}
        self.state.closings.scrub(&self.scratch)?;
        let cut = self.cut;
        let transactions = self.transactions();
        let ledgers = self.state.verifier.sums().map_err(|cause| self.parts.books_error(cause))?;
        check_books(&self.parts.backup.origin().layout, self.books()).map_err(|cause| self.parts.books_error(cause))?;
        let (mut books, has_keys) = match self.crossing.take() {
            Some((part, before)) => self.read_beyond_cut(part, &before).await?,
            None => (self.state.verifier.books, self.parts.tip.has_keys_at(cut)),
        };

        let mut lost = None;
        // The cut is within a gap of the keys. Drop those that may have changed in it, and add back the settings of
        // ledgers that are certain.
        if !has_keys {
            let parts = books.lost.clone();
            books.keys.retain(|key, _| !parts.has(key));
            books.keys.extend(self.state.settings.finish());
            match keys {
                KeyChoice::All if parts.listed().is_some() => return Err(Error::LostKeys { cut, parts }),
                KeyChoice::All => return Err(Error::NoKeys(cut)),
                KeyChoice::WithoutLost => lost = Some(parts),
                KeyChoice::None => {}
            }
        }
        if keys == KeyChoice::None {
            books.keys.retain(|key, _| key.is_of_ledger());
        }
        let forged = books.remove_forged_keys();
        let unfinished = books.remove_unfinished_closings();
        let with_chart = books.closings().into_iter().filter(|closing| closing.chart.is_some());
        let substitute_charts =
            with_chart.map(|closing| closing.fence).filter(|fence| !books.keys.contains_key(&fence.key())).collect();
        let recounted = self.state.closings.recount(&books, &mut self.scratch).await?;
        let wrong_closings = books.replace_closings(&recounted);
        let is_checked = self.parts.tip.checked >= cut;
        Ok(VerifiedBooks {
            books,
            transactions,
            ledgers,
            lost,
            forged,
            unfinished,
            substitute_charts,
            wrong_closings,
            is_checked,
        })
    }

    /// Returns the books at the cut, and whether they have all keys. Reads on to the next check, which alone reveals a
    /// missing change, and to the end of a gap, whose scan has the settings of ledgers.
    async fn read_beyond_cut(&mut self, crossing: BackupPart, before: &BackupTip) -> Result<(Replay, bool), Error> {
        let cut = self.cut;
        let mut books = self.books().clone();
        let mut has_keys = before.has_keys_at(cut);
        if before.end < cut {
            crossing
                .apply_keys_and_checks(&self.parts.tip, &mut books)
                .map_err(|cause| self.parts.books_error(cause))?;
            has_keys = self.parts.tip.has_keys_at(cut);
        }
        let mut awaits_check = before.checked < cut && cut <= self.parts.backup.last.tip.checked;
        let mut crossing = Some(crossing);
        let mut awaits_scan = !has_keys;
        while awaits_scan || awaits_check {
            let next = if crossing.is_some() { crossing.take() } else { self.parts.next().await? };
            let Some(part) = next else { break };
            if let BackupPart::Changes(batch) = &part {
                for rows in batch.transactions().filter(|rows| rows[0].at.timestamp >= cut) {
                    self.state.verifier.apply_transaction(rows).map_err(|cause| self.parts.books_error(cause))?;
                }
            }
            self.end_part(&part)?;
            awaits_check &= self.parts.tip.checked < cut;
            awaits_scan &= !self.parts.tip.has_keys_at(self.parts.tip.end);
        }
        Ok((books, has_keys))
    }
}
