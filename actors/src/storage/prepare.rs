//! Creates the next segment ahead of time, on a separate thread.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::StorageError;
use super::files::{self, Layout};

/// The size in bytes of a segment for which the log has to wait, unless a record needs more.
const HURRIED: u32 = 4 << 20;

type Made = Result<(File, u32), StorageError>;

/// Creates segments filled with zeros while the log is being written.
pub(super) struct Preparer {
    /// Sends the number and size of the next segment. Dropped to end the thread.
    ask: Option<Sender<(u32, u32)>>,
    made: Receiver<Made>,
    /// Whether a segment is being created.
    busy: bool,
    /// The finished segment.
    spare: Option<(File, u32)>,
    thread: Option<JoinHandle<()>>,
}

impl Preparer {
    /// Starts the thread.
    pub(super) fn start(layout: Layout) -> std::io::Result<Preparer> {
        let (ask, asked) = bounded::<(u32, u32)>(1);
        let (tell, made) = bounded::<Made>(1);
        let thread = std::thread::Builder::new().name("log-prepare".into()).spawn(move || {
            for (number, size) in asked {
                let result = files::make_segment(&layout, number, size).map(|file| (file, size));
                if tell.send(result).is_err() {
                    return;
                }
            }
        })?;
        Ok(Preparer { ask: Some(ask), made, busy: false, spare: None, thread: Some(thread) })
    }

    /// Starts creating segment `number`, unless it exists or is being created.
    pub(super) fn prepare(&mut self, number: u32, size: u32) {
        if self.spare.is_none() && !self.busy {
            self.send(number, size);
        }
    }

    /// Returns segment `number`, of at least `least` bytes. Waits for it if necessary.
    pub(super) fn take(&mut self, number: u32, size: u32, least: u32) -> Made {
        loop {
            if let Some((file, size)) = self.spare.take_if(|(file, size)| *size >= least && is_intact(file, *size)) {
                return Ok((file, size));
            }
            // It is missing, damaged or too small for the record, so create one with the same name. The log waits for it, so it is
            // small: a new node has no spare when its first large record arrives.
            self.spare = None;
            if !self.busy {
                self.send(number, size.min(HURRIED).max(least));
            }
            self.busy = false;
            self.spare = Some(self.made.recv().expect("the thread returns the requested segment")?);
        }
    }

    fn send(&mut self, number: u32, size: u32) {
        let ask = self.ask.as_ref().expect("the channel is open until the preparer is dropped");
        ask.send((number, size)).expect("the thread lives until the channel is closed");
        self.busy = true;
    }
}

/// Whether a prepared segment still has a name and its size. Writes to a deleted file succeed, and vanish with the process.
fn is_intact(file: &File, size: u32) -> bool {
    file.metadata().is_ok_and(|it| it.nlink() > 0 && it.len() == u64::from(size))
}

impl Drop for Preparer {
    /// Waits for the thread, because the directory must not change after its lock is released.
    fn drop(&mut self) {
        self.ask = None;
        if let Some(thread) = self.thread.take() {
            // A panic was already reported on that thread.
            let _ = thread.join();
        }
    }
}
