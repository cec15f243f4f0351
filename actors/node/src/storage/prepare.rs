//! Creates the next segment ahead of time, on a separate thread.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::StorageError;
use super::files::{self, DataLayout};
use super::stamp::FileStamp;
use super::volume::Volume;

/// The size in bytes of a segment for which the log has to wait, unless a record needs more.
const URGENT_SEGMENT_SIZE: u32 = 4 << 20;

type PreparedSegment = Result<(File, u32), StorageError>;

/// The sizes are in bytes. A segment is smaller than usual if the disk is nearly full.
struct SegmentRequest {
    number: u32,
    usual_size: u32,
    min_size: u32,
}

/// Creates segments filled with zeros while the log is being written.
pub(super) struct SegmentPreparer {
    /// Dropped to end the thread.
    requests: Option<Sender<SegmentRequest>>,
    results: Receiver<PreparedSegment>,
    /// Whether a segment is being created.
    busy: bool,
    /// The finished segment.
    spare: Option<(File, u32)>,
    thread: Option<JoinHandle<()>>,
}

impl SegmentPreparer {
    pub(super) fn start(layout: DataLayout, volume: Arc<Volume>) -> std::io::Result<SegmentPreparer> {
        let (requests, request_receiver) = bounded::<SegmentRequest>(1);
        let (result_sender, results) = bounded::<PreparedSegment>(1);
        let thread = std::thread::Builder::new().name("log-prepare".into()).spawn(move || {
            for SegmentRequest { number, usual_size, min_size } in request_receiver {
                let size = volume.segment_size(usual_size).max(min_size);
                let result = files::make_segment(&layout, number, size).map(|file| (file, size));
                if result_sender.send(result.inspect_err(|error| volume.record_error(error))).is_err() {
                    return;
                }
            }
        })?;
        Ok(SegmentPreparer { requests: Some(requests), results, busy: false, spare: None, thread: Some(thread) })
    }

    /// Starts creating segment `number`, unless it exists or is being created.
    pub(super) fn prepare(&mut self, number: u32, size: u32) {
        if self.spare.is_none() && !self.busy {
            self.send(SegmentRequest { number, usual_size: size, min_size: 0 });
        }
    }

    /// Returns segment `number`, of at least `min_size` bytes. Waits for it if necessary.
    pub(super) fn take(&mut self, number: u32, path: &Path, size: u32, min_size: u32) -> PreparedSegment {
        loop {
            if let Some((file, size)) =
                self.spare.take_if(|(file, size)| *size >= min_size && is_intact(file, path, *size))
            {
                return Ok((file, size));
            }
            // The spare is missing, damaged or too small for the record, so create another with the same name. The log
            // has to wait meanwhile, so keep the segment small. This happens when a new node gets its first large
            // record.
            self.spare = None;
            let was_prepared = self.busy;
            if !was_prepared {
                self.send(SegmentRequest { number, usual_size: size.min(URGENT_SEGMENT_SIZE), min_size });
            }
            self.busy = false;
            match self.results.recv().expect("the thread returns the requested segment") {
                // Space may have been freed since that attempt.
                Err(error) if was_prepared && error.is_disk_full() => {}
                made => self.spare = Some(made?),
            }
        }
    }

    fn send(&mut self, request: SegmentRequest) {
        let requests = self.requests.as_ref().expect("the channel is open until the preparer is dropped");
        requests.send(request).expect("the thread lives until the channel is closed");
        self.busy = true;
    }
}

/// Whether a prepared segment still has its name and its size. Writes to a deleted file succeed, and vanish with the
/// process.
fn is_intact(file: &File, path: &Path, size: u32) -> bool {
    FileStamp::of(file).is_none_or(|stamp| stamp.size == u64::from(size) && stamp.is_at(path))
}

impl Drop for SegmentPreparer {
    /// Waits for the thread, because the directory must not change after its lock is released.
    fn drop(&mut self) {
        self.requests = None;
        if let Some(thread) = self.thread.take() {
            // A panic was already reported on that thread.
            let _ = thread.join();
        }
    }
}
