//! The events that are set aside: a directory beside the cursor file, with the body of each in a file.
//!
//! The sender only adds files, and `--resend` and operators only remove them, so they need no lock.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use drachma_client::books::EventId;

use super::receiver::Receiver;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output;

/// With this many events in the directory, further refused ones are retried instead.
pub(super) const MAX_SET_ASIDE: usize = 1000;

/// The directory, which exists only once an event was set aside.
pub(super) struct SetAside {
    pub(super) directory: PathBuf,
    /// Its events, as of the last [`SetAside::refresh`] or [`SetAside::add`].
    pub(super) ids: BTreeSet<EventId>,
}

impl SetAside {
    pub(super) fn open(cursor_file: &Path) -> Result<SetAside, Failure> {
        let mut directory = std::path::absolute(cursor_file)?.into_os_string();
        directory.push(".set-aside");
        let mut set_aside = SetAside { directory: directory.into(), ids: BTreeSet::new() };
        set_aside.refresh()?;
        Ok(set_aside)
    }

    fn failure(&self, error: &io::Error) -> Failure {
        Failure::usage(format!("cannot use the directory {}: {error}", self.directory.display()))
            .hint("check its permissions and the free space, and run the command again; no event is lost")
    }

    fn path(&self, id: EventId) -> PathBuf {
        self.directory.join(format!("{id}.json"))
    }

    pub(super) fn has_room(&self) -> bool {
        self.ids.len() < MAX_SET_ASIDE
    }

    /// Notices the files that other processes have removed.
    pub(super) fn refresh(&mut self) -> Result<(), Failure> {
        self.ids = self.list().map_err(|error| self.failure(&error))?;
        Ok(())
    }

    fn list(&self) -> io::Result<BTreeSet<EventId>> {
        let mut ids = BTreeSet::new();
        let Some(entries) = if_present(fs::read_dir(&self.directory))? else { return Ok(ids) };
        for entry in entries {
            let name = entry?.file_name();
            if let Some(stem) = name.to_string_lossy().strip_suffix(".json")
                && let Ok(id) = stem.parse()
            {
                ids.insert(id);
            }
        }
        Ok(ids)
    }

    /// Stores an event so that it survives a power failure.
    pub(super) fn add(&mut self, id: EventId, body: &[u8]) -> Result<(), Failure> {
        self.write(id, body).map_err(|error| self.failure(&error))?;
        self.ids.insert(id);
        Ok(())
    }

    fn write(&self, id: EventId, body: &[u8]) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        // A fixed name, so that crashes leave at most one such file.
        let partial = self.directory.join(".partial");
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&partial)?;
        file.write_all(body)?;
        file.sync_all()?;
        fs::rename(partial, self.path(id))?;
        for directory in self.directory.ancestors().take(2) {
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    /// Sends each event once, in the order in which they were set aside, and removes those that the receiver takes.
    pub(super) async fn resend(&self, receiver: &Receiver) -> Outcome {
        let mut ids: Vec<EventId> = self.ids.iter().copied().collect();
        ids.sort_by_cached_key(|id| fs::metadata(self.path(*id)).and_then(|file| file.modified()).ok());
        for id in ids {
            let Some(body) = if_present(fs::read(self.path(id))).map_err(|error| self.failure(&error))? else {
                continue;
            };
            if let Err(error) = receiver.send(&id.to_string(), &body).await {
                output::remark(format!("Failed to deliver {id}: {}", error.cause));
            } else {
                if_present(fs::remove_file(self.path(id))).map_err(|error| self.failure(&error))?;
                output::remark(format!("Delivered {id}"));
            }
        }
        let directory = self.directory.display();
        // A running sender may have added some meanwhile.
        let left = self.list().map_err(|error| self.failure(&error))?.len();
        if left > 0 {
            return Err(Failure::failed(format!("events that are still set aside in {directory}: {left}"))
                .hint("fix the receiver and repeat this command, or delete an event's file to give up on it"));
        }
        output::remark(format!("No events are left in {directory}"));
        Ok(Exit::Done)
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_stay_until_their_files_are_removed_and_fill_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        let cursor_file = directory.path().join("hook.cursor");
        let id = |number: usize| format!("evt_{number:032x}").parse::<EventId>().unwrap();
        SetAside::open(&cursor_file).unwrap().add(id(0), b"{}").unwrap();

        let mut set_aside = SetAside::open(&cursor_file).unwrap();
        assert_eq!(set_aside.ids, BTreeSet::from([id(0)]));
        assert_eq!(fs::read(set_aside.path(id(0))).unwrap(), b"{}");
        fs::write(set_aside.directory.join(".partial"), "{").unwrap();
        for number in 1..MAX_SET_ASIDE {
            fs::write(set_aside.path(id(number)), "{}").unwrap();
        }
        set_aside.refresh().unwrap();
        assert!(!set_aside.has_room());
        fs::remove_file(set_aside.path(id(0))).unwrap();
        set_aside.refresh().unwrap();
        assert!(set_aside.has_room());
    }
}
