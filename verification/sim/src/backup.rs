//! A backup in memory, in the real format. `services/backup` does the same with a store.

use bytes::Bytes;
use drachma_ledger::backup::Replay;
use drachma_ledger::backup::chain::{
    BackupCorruption, BackupHeader, BackupLink, BackupPart, BackupTip, Envelope, PART_LIMIT, PackedParts, hash_of,
    unpack,
};
use drachma_protocol::format::STREAM;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::model::Change;
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::{Decode, Encode, from_slice, to_vec};

/// What survives the crashes of a writer.
#[derive(Clone, Debug, Default)]
pub struct Backup {
    objects: Vec<Bytes>,
    /// For each check that was stored: when the writer began to take it, and the end of the backup with it.
    pub checked: Vec<(u64, Timestamp)>,
}

fn seal(content: &impl Encode) -> Bytes {
    Envelope { format_version: STREAM, is_encrypted: false, content: to_vec(content).into() }.seal()
}

fn unseal<T: Decode>(object: &Bytes) -> Result<T, BackupCorruption> {
    Ok(from_slice(&Envelope::open(object)?.content)?)
}

impl Backup {
    /// Whether it has no objects, not even its header.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// Where a writer continues. Writes the header if the backup is empty.
    pub(crate) fn resume(&mut self, header: &BackupHeader) -> Result<BackupTip, BackupCorruption> {
        if self.is_empty() {
            self.objects.push(seal(header));
        }
        self.objects[1..].last().map_or(Ok(BackupTip::EMPTY), |object| Ok(unseal::<BackupLink>(object)?.tip))
    }

    /// Stores the next object of a backup that has its header.
    pub(crate) fn append(&mut self, backup: u128, parts: PackedParts, tip: &BackupTip) -> Result<(), BackupCorruption> {
        let number = self.objects.len() as u64;
        let previous = self.objects.last().map(|object| hash_of(object));
        let previous = previous.ok_or(BackupCorruption::Unlinked)?;
        self.objects.push(seal(&BackupLink {
            backup,
            number,
            previous,
            tip: tip.clone(),
            parts: parts.finish()?,
            users_at: None,
            users: None,
            marks: Vec::new(),
            proofs: Vec::new(),
            current_at: None,
        }));
        Ok(())
    }

    /// Its header and all its parts.
    ///
    /// # Errors
    /// If the chain is broken.
    pub fn read(&self) -> Result<(BackupHeader, Vec<BackupPart>), BackupCorruption> {
        let header: BackupHeader = unseal(self.objects.first().ok_or(BackupCorruption::Unlinked)?)?;
        let mut tip = BackupTip::EMPTY;
        let mut parts = Vec::new();
        for (previous, object) in self.objects.iter().zip(&self.objects[1..]) {
            let link: BackupLink = unseal(object)?;
            for packed in &link.parts {
                let part = unpack(packed, PART_LIMIT)?;
                tip.advance(&part, header.origin.layout.shards())?;
                parts.push(part);
            }
            if link.previous != hash_of(previous) || link.tip != tip {
                return Err(BackupCorruption::Unlinked);
            }
        }
        Ok((header, parts))
    }
}

pub fn rows(parts: &[BackupPart]) -> impl Iterator<Item = &Change> {
    parts.iter().flat_map(|part| if let BackupPart::Changes(batch) = part { batch.rows.as_slice() } else { &[] })
}

/// The state after each part.
///
/// # Errors
/// If the parts are out of order.
pub fn tips(origin: &StreamOrigin, parts: &[BackupPart]) -> Result<Vec<BackupTip>, String> {
    let mut tip = BackupTip::EMPTY;
    let after = |part| {
        tip.advance(part, origin.layout.shards())
            .map(|()| tip.clone())
            .map_err(|corruption| format!("a part {corruption}"))
    };
    parts.iter().map(after).collect()
}

/// Replays all changes below a cut; `each` sees every transaction with the books after it. Returns the books, and
/// whether the keys are known there. If not, the books have none, as with `--without-keys`.
///
/// # Errors
/// If the backup breaks a rule.
pub fn replay(
    origin: &StreamOrigin,
    parts: &[BackupPart],
    cut: Timestamp,
    mut each: impl FnMut(&[Change], &Replay),
) -> Result<(Replay, bool), String> {
    let mut books = Replay::new(origin);
    let mut since = BackupTip::EMPTY.end;
    let mut has_keys = true;
    for (part, tip) in parts.iter().zip(tips(origin, parts)?) {
        let Some(transactions) = part.transactions_below(since, cut) else { break };
        for rows in transactions {
            books.apply(rows).map_err(|error| error.to_string())?;
            each(rows, &books);
        }
        part.apply_keys_and_checks(&tip, &mut books).map_err(|error| error.to_string())?;
        since = tip.end;
        has_keys = tip.has_keys_at(cut);
    }
    if !has_keys {
        books.keys.clear();
    }
    Ok((books, has_keys))
}
