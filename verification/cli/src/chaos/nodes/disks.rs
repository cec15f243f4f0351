//! Damages the files of a stopped node, and restores its replicas.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use drachma_client::Client;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorAnswer, OperatorCall, ReplaceDiskCall};
use drachma_protocol::rng::Rng;

/// Size of a moved block in bytes.
const BLOCK: u64 = 512;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of a replica's response, and for the admission of a new disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// A file that is not empty, and its used length.
struct DataFile {
    path: PathBuf,
    size: u64,
    used: u64,
}

impl DataFile {
    fn name(&self) -> String {
        self.path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    }
}

/// Files without data: the lock and the boot count.
const NON_DATA_FILES: [&str; 2] = ["lock", "boot"];

/// Every data file below a directory that has anything other than zeros.
fn files(directory: &Path) -> io::Result<Vec<DataFile>> {
    let mut found = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        let mut entries: Vec<PathBuf> =
            fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
        // The system's order may differ between calls.
        entries.sort();
        for path in entries {
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let mut bytes = Vec::new();
            File::open(&path)?.read_to_end(&mut bytes)?;
            let is_data = !NON_DATA_FILES.iter().any(|other| path.ends_with(other));
            if is_data && let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
                found.push(DataFile { path, size: bytes.len() as u64, used: last as u64 + 1 });
            }
        }
    }
    Ok(found)
}

fn draw(directory: &Path, rng: &mut Rng, fits: impl Fn(&DataFile) -> bool) -> io::Result<Option<DataFile>> {
    let mut files: Vec<DataFile> = files(directory)?.into_iter().filter(fits).collect();
    let index = if files.is_empty() { None } else { Some(rng.below(files.len() as u64) as usize) };
    Ok(index.map(|index| files.swap_remove(index)))
}

/// Flips a bit; returns where, if there is any data.
pub(super) fn flip(directory: &Path, rng: &mut Rng) -> io::Result<Option<String>> {
    let Some(file) = draw(directory, rng, |_| true)? else { return Ok(None) };
    let at = rng.below(file.used);
    let bit = rng.below(8);
    let handle = File::options().read(true).write(true).open(&file.path)?;
    let mut byte = [0];
    handle.read_exact_at(&mut byte, at)?;
    handle.write_all_at(&[byte[0] ^ 1 << bit], at)?;
    Ok(Some(format!("flipped bit {bit} of byte {at} of {}", file.name())))
}

/// Moves a block to another place in its file, overwriting what was there, and leaves zeros in its old place; returns
/// where. The last write is never moved, because its loss could not be detected.
pub(super) fn misplace(directory: &Path, rng: &mut Rng) -> io::Result<Option<String>> {
    let Some(file) = draw(directory, rng, |file| file.used > 16 * BLOCK)? else { return Ok(None) };
    let blocks = file.used / BLOCK / 2;
    let from = rng.below(blocks) * BLOCK;
    let to = (blocks + rng.below(blocks - 1)) * BLOCK;
    let mut handle = File::options().read(true).write(true).open(&file.path)?;
    let mut block = [0; BLOCK as usize];
    handle.read_exact_at(&mut block, from)?;
    handle.write_all_at(&[0; BLOCK as usize], from)?;
    handle.seek(SeekFrom::Start(to))?;
    handle.write_all(&block)?;
    Ok(Some(format!("wrote {BLOCK} bytes of {} to offset {to} instead of {from}", file.name())))
}

/// Truncates a file; returns where.
pub(super) fn truncate(directory: &Path, rng: &mut Rng) -> io::Result<Option<String>> {
    let Some(file) = draw(directory, rng, |_| true)? else { return Ok(None) };
    let left = rng.below(file.used);
    File::options().write(true).open(&file.path)?.set_len(left)?;
    Ok(Some(format!("truncated {} to {left} of {} bytes", file.name(), file.size)))
}

/// Repairs the replicas of a node until each is a member with all data. If its directory is new to its group, requests
/// its admission.
pub(super) async fn heal(client: Client, node: NodeId, groups: Vec<GroupId>) -> NodeId {
    for group in groups {
        loop {
            match client.operator(node, group, OperatorCall::ReplicaStatus(NoArguments {}), RESPONSE_TIMEOUT).await {
                Ok(OperatorAnswer::ReplicaStatus(status)) if status.foreign => {
                    if let Some((leader, _)) = client.leader(group, RESPONSE_TIMEOUT).await {
                        let call = OperatorCall::ReplaceDisk(ReplaceDiskCall { node });
                        // The next poll shows whether it was admitted.
                        drop(client.operator(leader, group, call, ADMISSION_TIMEOUT).await);
                    }
                }
                Ok(OperatorAnswer::ReplicaStatus(status)) if !status.maybe_truncated && status.applied.0 > 0 => break,
                _ => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    node
}
