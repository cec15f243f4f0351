//! The scrubber: reads a node's files in the background, and finds damage before a start or a request needs them.
//!
//! It makes two kinds of passes side by side. One covers everything that the next start needs: the small files, the
//! promises, the log and the snapshots. The other covers the history files that the snapshots link, and keeps a
//! [`ScrubCursor`] on disk.
//!
//! A pass begins every half period and takes at most that long, so two reads of a byte are never more than a period
//! apart.
//!
//! The node keeps writing and deleting files meanwhile. So corruption is a [`ScrubFinding`] only if a second read
//! confirms it, and the node still needs the file. The scrubber changes nothing: the owner of a file counts its damage,
//! and repairs it.

mod check;
mod device;
mod health;

use std::collections::VecDeque;

pub use check::{FileCorruption, ScrubFinding};
pub use device::{DataFile, FileInventory, ReadError, ScrubDevice, TransientError};
pub use health::DiskHealth;

use drachma_protocol::ids::GroupId;
use drachma_protocol::planted::planted;
use drachma_protocol::progress::fraction;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::{from_slice, to_vec, wire_struct};

use crate::mirror::MirrorFormat;
use check::{CheckProgress, FileCheck};

/// The longest period for the files that a start needs.
const HOUR: Span = Span::from_millis(3_600_000);
/// The longest pause after a start, in which the node has better uses for its disk.
const START_DELAY: Span = Span::from_millis(60_000);
/// The longest pause before a second read, or after one that could not be made.
const RETRY_PAUSE: Span = Span::from_millis(200);
/// The longest time between two saves of the cursor during a pass.
const SAVE_EVERY: Span = Span::from_millis(10_000);
/// The slowest pace of a pass, in bytes per second.
const MIN_PACE: u64 = 1 << 20;
/// The fastest pace of a pass, in bytes per second.
const MAX_PACE: u64 = 32 << 20;
/// Each read counts as at least this many bytes, so that small files do not flood the disk.
const MIN_READ_BYTES: u64 = 4096;

const CURSOR: MirrorFormat = MirrorFormat { title: b"Drachma scrubber\n", version: 1, single_version: None };

/// The progress of the passes over the history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ScrubCursor {
    /// When the current or last pass began.
    begun: Date,
    /// When the last complete pass began.
    verified: Date,
    /// During a pass: the group and number of the last file that it has read.
    after: Option<(GroupId, u64)>,
}
wire_struct!(ScrubCursor { begun, verified, after });

impl ScrubCursor {
    pub fn to_bytes(&self) -> Vec<u8> {
        CURSOR.encode(0, &to_vec(self))
    }

    /// Decodes its file; `None` if that is damaged, or of another version.
    pub fn from_bytes(bytes: &[u8]) -> Option<ScrubCursor> {
        from_slice(CURSOR.decode(bytes).ok()?.1).ok()
    }
}

/// The progress of both kinds of passes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ScrubStatus {
    /// The passes over the log, and all other files that a start needs.
    pub log: PassStatus,
    /// The passes over the history.
    pub history: PassStatus,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PassStatus {
    /// The time since the last complete pass began; before the first one, since the scrubber first ran.
    pub age: Span,
    /// The time within which it should find damage.
    pub period: Span,
    /// The bytes read in this process.
    pub bytes: u64,
}

/// The scrubber of a node. Its dates must never go back within a process.
#[derive(Clone, Debug)]
pub struct Scrubber {
    log: PassState,
    history: PassState,
    /// The cursor that was last written to disk.
    saved: ScrubCursor,
    saved_at: Date,
}

impl Scrubber {
    /// A scrubber that reads the history within `every`, and continues at the `cursor` of an earlier process.
    pub fn new(every: Span, now: Date, cursor: Option<ScrubCursor>) -> Scrubber {
        let history = PassState::new(PassKind::History, every, now, cursor);
        Scrubber {
            log: PassState::new(PassKind::Log, every.min(HOUR), now, None),
            saved: history.cursor,
            saved_at: now,
            history,
        }
    }

    /// When the next [`step`](Self::step) is due.
    pub fn deadline(&self) -> Date {
        self.log.next.min(self.history.next)
    }

    /// Reads about 1 MiB, if that is due. A damaged file is reported in every pass, until the node no longer needs it.
    pub fn step(&mut self, now: Date, device: &mut impl ScrubDevice) -> Option<ScrubFinding> {
        let passes = if self.log.next <= self.history.next { &mut self.log } else { &mut self.history };
        if now < passes.next {
            return None;
        }
        let finding = passes.step(now, device).unwrap_or_else(|TransientError| {
            passes.next = now + passes.retry();
            None
        });
        let cursor = self.history.cursor;
        let is_due =
            cursor.after.is_none() || now.since(self.saved_at) >= SAVE_EVERY.min(Span(self.history.period.0 / 16));
        if cursor != self.saved && is_due {
            device.save_cursor(&cursor.to_bytes());
            self.saved = cursor;
            self.saved_at = now;
        }
        finding
    }

    /// Reads everything once more at full speed, because damage rarely comes alone.
    pub fn scrub_now(&mut self, now: Date) {
        for passes in [&mut self.log, &mut self.history] {
            passes.fast_passes = if passes.is_running { 2 } else { 1 };
            passes.next = passes.next.min(now + passes.retry());
        }
    }

    /// The completed fraction of the pass over the history, while one is running.
    pub fn history_progress(&self) -> Option<f64> {
        let PassState { is_running, listed, queue, .. } = &self.history;
        is_running.then(|| fraction(listed.saturating_sub(queue.len()) as u64, *listed as u64))
    }

    pub fn status(&self, now: Date) -> ScrubStatus {
        let [log, history] = [&self.log, &self.history].map(|passes| PassStatus {
            age: now.since(passes.cursor.verified),
            period: passes.period,
            bytes: passes.bytes,
        });
        ScrubStatus { log, history }
    }
}

/// Reads all files of a stopped node without pauses, and passes each with its size and any corruption to `report`.
/// `progress` gets the completed fraction of the files.
///
/// # Errors
/// If a read fails for another reason than damage.
pub fn check_all(
    device: &mut impl ScrubDevice,
    mut progress: impl FnMut(f64),
    mut report: impl FnMut(DataFile, u64, Option<FileCorruption>),
) -> Result<(), TransientError> {
    let inventory = device.inventory()?;
    let (history, _) = check::history_files(&inventory, device)?;
    let mut files = inventory.start_files();
    files.extend(history);
    for (index, file) in files.iter().copied().enumerate() {
        progress(fraction(index as u64, files.len() as u64));
        let mut check = FileCheck::new(file);
        let mut bytes = 0;
        loop {
            let CheckProgress { read, end, .. } = check.step(&inventory, device)?;
            bytes += read;
            if let Some(corruption) = end {
                break report(file, bytes, corruption);
            }
        }
    }
    Ok(())
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum PassKind {
    Log,
    History,
}

#[derive(Clone, Debug)]
struct PassState {
    kind: PassKind,
    period: Span,
    cursor: ScrubCursor,
    next: Date,
    is_running: bool,
    /// Whether the pass could not list some files.
    is_partial: bool,
    /// The number of passes, including the current one, that run at full speed.
    fast_passes: u8,
    /// The node's inventory at the time when the files were listed; `None` if they must be listed.
    inventory: Option<FileInventory>,
    was_missing: bool,
    /// The number of files in the last list, including the finished ones.
    listed: usize,
    /// The files that the pass has yet to finish.
    queue: VecDeque<DataFile>,
    /// The check of the first queued file.
    check: Option<RunningCheck>,
    bytes: u64,
}

#[derive(Clone, Debug)]
struct RunningCheck {
    check: FileCheck,
    /// Whether the file is read a second time, to confirm that it is corrupt.
    is_second: bool,
}

impl PassState {
    fn new(files: PassKind, period: Span, now: Date, stored: Option<ScrubCursor>) -> PassState {
        // The clock may have been set back.
        let stored = stored.map(|cursor| ScrubCursor {
            begun: cursor.begun.min(now),
            verified: cursor.verified.min(now),
            ..cursor
        });
        // A pass that was still in its first file has no place to continue after, but must not be skipped.
        let is_running = stored.is_some_and(|cursor| cursor.after.is_some() || cursor.begun > cursor.verified);
        let earliest = now + START_DELAY.min(Span(period.0 / 8));
        PassState {
            kind: files,
            period,
            cursor: stored.unwrap_or(ScrubCursor { begun: now, verified: now, after: None }),
            next: stored
                .filter(|_| !is_running)
                .map_or(earliest, |cursor| earliest.max(cursor.begun + Span(period.0 / 2))),
            is_running,
            is_partial: false,
            fast_passes: 0,
            inventory: None,
            was_missing: false,
            listed: 0,
            queue: VecDeque::new(),
            check: None,
            bytes: 0,
        }
    }

    fn retry(&self) -> Span {
        RETRY_PAUSE.min(Span(self.period.0 / 64))
    }

    fn step(&mut self, now: Date, device: &mut impl ScrubDevice) -> Result<Option<ScrubFinding>, TransientError> {
        if !self.is_running {
            self.is_running = true;
            self.is_partial = false;
            self.cursor.begun = now;
        }
        if self.inventory.is_none() {
            self.list(device)?;
        }
        let (Some(inventory), Some(&file)) = (&self.inventory, self.queue.front()) else {
            self.end_pass(now);
            return Ok(None);
        };

        let RunningCheck { check, is_second } =
            self.check.get_or_insert_with(|| RunningCheck { check: FileCheck::new(file), is_second: false });
        let is_second = *is_second;
        let CheckProgress { read, size, end } = check.step(inventory, device)?;
        self.bytes += read;
        self.next = now + self.pause(now, read, size);
        let Some(corruption) = end else { return Ok(None) };
        let Some(corruption) = corruption else {
            self.was_missing = false;
            self.finish_file();
            return Ok(None);
        };

        // The file looks corrupt. Rule out that the node has deleted it, or was writing to it.
        let current = device.inventory()?;
        if !current.needs(file) {
            // A newer snapshot links most of the same history. Other new files wait for the next pass.
            if self.kind == PassKind::History {
                self.inventory = None
            } else {
                self.finish_file()
            }
            return Ok(None);
        }
        if !is_second {
            self.check = Some(RunningCheck { check: FileCheck::new(file), is_second: true });
            self.next = now + self.retry();
            // A snapshot of the same slot may have replaced the one that was listed. A run of missing files lists only
            // once.
            if self.kind == PassKind::History && corruption == FileCorruption::Missing && !self.was_missing {
                self.inventory = None;
            }
            return Ok(None);
        }
        self.finish_file();
        self.was_missing = corruption == FileCorruption::Missing;
        Ok(Some(ScrubFinding { file, corruption }))
    }

    /// Lists the files that the pass has yet to read.
    fn list(&mut self, device: &mut impl ScrubDevice) -> Result<(), TransientError> {
        let inventory = device.inventory()?;
        let (mut files, is_complete) = match self.kind {
            PassKind::Log => (inventory.start_files(), true),
            PassKind::History => check::history_files(&inventory, device)?,
        };
        if !is_complete && device.inventory()?.replicas != inventory.replicas {
            return Err(TransientError); // A snapshot was replaced meanwhile.
        }
        self.is_partial |= !is_complete;
        files.truncate(planted!(Bug::ScrubSkipsLast => files.len().saturating_sub(1), else files.len()));
        self.listed = files.len();
        files.retain(|file| self.cursor.after.is_none() || file.history_key() > self.cursor.after);
        // A large file may outlast several snapshots.
        let first = files.first().copied();
        self.check = self
            .check
            .take()
            .and_then(|running| Some(RunningCheck { check: running.check.renamed(first?)?, ..running }));
        self.queue = files.into();
        self.inventory = Some(inventory);
        Ok(())
    }

    fn finish_file(&mut self) {
        self.cursor.after = self.queue.pop_front().and_then(DataFile::history_key);
        self.check = None;
    }

    fn end_pass(&mut self, now: Date) {
        if !self.is_partial {
            self.cursor.verified = self.cursor.begun;
        }
        self.is_running = false;
        self.inventory = None;
        self.cursor.after = None;
        self.fast_passes = self.fast_passes.saturating_sub(1);
        self.next = (now + self.retry())
            .max(self.cursor.begun + Span(if self.fast_passes > 0 { 0 } else { self.period.0 / 2 }));
    }

    /// The pause after reading some bytes of a file of `size`. Each remaining file of the history gets the same time,
    /// so no sizes need to be known in advance, and a pass that is late speeds up.
    fn pause(&self, now: Date, read: u64, size: u64) -> Span {
        let at = |pace: u64| read.max(MIN_READ_BYTES).saturating_mul(1_000_000) / pace;
        if self.kind == PassKind::Log || self.fast_passes > 0 {
            return Span(at(MAX_PACE));
        }
        // The rest of the half period is for large files at the end.
        let left = (self.cursor.begun + Span(self.period.0 / 8 * 3)).since(now);
        let share = u128::from(left.0) * u128::from(read) / u128::from(size.max(read).max(1));
        Span(((share / self.queue.len().max(1) as u128) as u64).clamp(at(MAX_PACE), at(MIN_PACE)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_within_the_first_file_of_a_pass_continues_that_pass() {
        let next = |verified: u64| {
            let cursor = ScrubCursor { begun: Date(4_000), verified: Date(verified), after: None };
            Scrubber::new(Span(8_000), Date(4_100), Some(cursor)).history.next
        };
        // An unfinished pass resumes after the start delay, an eighth of the period. After a finished one, the next
        // begins half a period after it.
        assert_eq!((next(0), next(4_000)), (Date(5_100), Date(8_000)));
    }
}
