//! The format of a backup: a header object, and a hash chain of numbered objects that are each written once.
//!
//! Changes, key scans and checks are [`BackupPart`]s of the same chain, so none can be lost unnoticed. Every object has
//! the [`BackupTip`] after it, which is all that a writer needs to continue, even in the middle of another writer's
//! scan.

use bytes::Bytes;
use drachma_protocol::ids::{ClusterId, GroupId, NodeId, ShardId};
use drachma_protocol::log::lineage::LogMark;
use drachma_protocol::log::proof::MarkProof;
use drachma_protocol::message::changes::{KeysRequest, ShardKeys, StreamOrigin};
use drachma_protocol::message::command::FORMAT;
use drachma_protocol::message::cut::StateCheck;
use drachma_protocol::model::{Change, ChangeContent, Key, KeyParts};
use drachma_protocol::placement::access::AccessList;
use drachma_protocol::planted::planted;
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::time::{Date, Timestamp};
use drachma_protocol::wire::codec::{
    Decode, DecodeError, Encode, Nothing, from_stored, to_vec, wire_enum, wire_struct,
};
use sha2::{Digest, Sha256};

use super::{Replay, ReplayError};

const MAGIC: &[u8; 8] = b"DRACHMAB";
/// The size of an encoded [`BackupPart`] that every reader accepts, in bytes. Only the ledger's rows of one timestamp
/// can exceed it.
pub const PART_LIMIT: u32 = 48 << 20;
/// The size that no part exceeds. The format stores sizes in 32 bits, and LZ4 makes some data a little longer.
pub const LARGEST_PART: u32 = 3 << 30;
/// The size of an object that every reader accepts, in bytes.
pub const OBJECT_LIMIT: usize = 64 << 20;
/// The first timestamp in a backup. The opening accounts, at 0, are derived from the header.
pub const FIRST_TIMESTAMP: Timestamp = Timestamp(1);

/// The reason why an object cannot be read. The message continues a sentence that begins with the object's name.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum BackupCorruption {
    /// Its bytes are not those that were written.
    #[error("is damaged: its SHA-256 does not match")]
    Checksum,
    /// A newer release wrote it.
    #[error("has format version {0}, but this build only reads up to version {FORMAT}")]
    FormatVersion(u8),
    /// Reading it needs a machine with at least this many GiB of memory.
    #[error("is too large for this machine: reading it needs at least {0} GiB of memory")]
    TooLarge(u64),
    #[error("belongs to another backup")]
    Foreign,
    /// It has another number, or another predecessor.
    #[error("does not continue the object before it")]
    Unlinked,
    /// Its checksum matches, but its content breaks a rule of the format.
    #[error("is invalid: {0}")]
    Invalid(&'static str),
    /// Its checksum matches, but its content is malformed.
    #[error("cannot be decoded: {0}")]
    Decode(#[from] DecodeError),
}

/// The framing of every object. Its layout is the same in every format version.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Envelope {
    pub format_version: u8,
    pub is_encrypted: bool,
    pub content: Bytes,
}

impl Envelope {
    /// The bytes of the object: magic, version, whether it is encrypted, content, and the SHA-256 of all that.
    pub fn seal(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.content.len() + 64);
        for part in [&MAGIC[..], &[self.format_version, self.is_encrypted.into()], &self.content] {
            bytes.extend_from_slice(part);
        }
        bytes.extend(Sha256::digest(&bytes));
        bytes.into()
    }

    /// Reads the bytes of an object.
    ///
    /// # Errors
    /// If they are damaged, or of a higher format version.
    pub fn open(bytes: &Bytes) -> Result<Envelope, BackupCorruption> {
        Envelope::open_with(bytes, |sealed| Sha256::digest(sealed))
    }

    /// Like [`Envelope::open`], with a faster implementation of SHA-256.
    pub fn open_with<H: AsRef<[u8]>>(bytes: &Bytes, sha256: fn(&[u8]) -> H) -> Result<Envelope, BackupCorruption> {
        let (sealed, hash) = bytes.split_last_chunk::<32>().ok_or(BackupCorruption::Checksum)?;
        if sha256(sealed).as_ref() != hash {
            return Err(BackupCorruption::Checksum);
        }
        match sealed.strip_prefix(MAGIC) {
            Some([version, ..]) if *version > FORMAT => Err(BackupCorruption::FormatVersion(*version)),
            Some([version, flag @ (0 | 1), content @ ..]) => {
                Ok(Envelope { format_version: *version, is_encrypted: *flag == 1, content: bytes.slice_ref(content) })
            }
            _ => Err(BackupCorruption::Invalid("it is not part of a backup")),
        }
    }
}

/// The SHA-256 with which a sealed object ends.
pub fn hash_of(object: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&object[object.len().saturating_sub(32)..])
}

/// The encoding of a value, compressed with LZ4.
///
/// # Errors
/// If the encoding has more than `limit` bytes.
pub fn pack(value: &impl Encode, limit: u32) -> Result<Bytes, BackupCorruption> {
    let bytes = to_vec(value);
    if bytes.len() > limit as usize {
        return Err(BackupCorruption::Invalid("a part is too large"));
    }
    // The compressor's buffer is as large as its input.
    Ok(Bytes::copy_from_slice(&lz4_flex::block::compress_prepend_size(&bytes)))
}

/// The size of the encoding that [packed](pack) bytes claim to have; 0 if they are too short to say.
pub fn unpacked_len(bytes: &[u8]) -> u32 {
    bytes.first_chunk().map_or(0, |size| u32::from_le_bytes(*size))
}

/// The reverse of [`pack`].
///
/// # Errors
/// If the bytes are not such a value, or its encoding has more than `limit` bytes.
pub fn unpack<T: Decode>(bytes: &[u8], limit: u32) -> Result<T, BackupCorruption> {
    let plain =
        (unpacked_len(bytes) <= limit).then(|| lz4_flex::block::decompress_size_prepended(bytes).ok()).flatten();
    Ok(from_stored(&plain.ok_or(BackupCorruption::Invalid("a part cannot be decompressed"))?)?)
}

/// The content of object 0.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BackupHeader {
    /// Random, so that objects of two backups of one cluster cannot be mixed.
    pub id: u128,
    pub cluster: ClusterId,
    /// The state before its first change.
    pub origin: StreamOrigin,
}
wire_struct!(BackupHeader { id, cluster, origin });

/// The content of every later object.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BackupLink {
    /// The id in the [`BackupHeader`].
    pub backup: u128,
    /// Its number, from 1.
    pub number: u64,
    /// The hash of the object before it.
    pub previous: Bytes,
    /// The state after its parts.
    pub tip: BackupTip,
    /// Its [packed](BackupPart::pack) parts.
    pub parts: Vec<Bytes>,
    /// Where the newest users are, so that a reader finds them from the last object. `None` if the backup has none yet.
    pub users_at: Option<UsersLocation>,
    /// The users, if they have changed since the object before it.
    pub users: Option<SavedUsers>,
    /// The position that the log of each group had reached.
    pub marks: Vec<(GroupId, LogMark)>,
    /// The position that each voter had reached, with its proof.
    pub proofs: Vec<(GroupId, NodeId, MarkProof)>,
    /// The backup has all that was acknowledged before this time, by its writer's clock. `None` until a writer has
    /// caught up.
    pub current_at: Option<Date>,
}
wire_struct!(BackupLink { backup, number, previous, tip, parts; users_at, users, marks, proofs, current_at });

/// A cluster's users. They belong to no cut: a restore to any moment takes the newest, so that it undoes no revocation.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SavedUsers {
    /// The access list.
    pub list: AccessList,
    /// The [denials](drachma_protocol::message::access::DenyCall) of all nodes, one in each line.
    pub denials: String,
}
wire_struct!(SavedUsers { list, denials });

/// The place and age of a backup's newest users.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct UsersLocation {
    /// The number of the object that has them.
    pub object: u64,
    /// When their list was last known to be the cluster's newest; `None` if it never was.
    pub confirmed: Option<Date>,
}
wire_struct!(UsersLocation { object, confirmed });

#[derive(Clone, Debug, Eq, PartialEq)]
pub enum BackupPart {
    Changes(ChangeBatch),
    /// The answer to [`BackupTip::next_scan`]. It is at least as new as the changes before it, and later changes
    /// replace its values.
    Keys(ShardKeys),
    /// Digests of the cluster's live state after exactly the changes before it.
    Check(StateCheck),
}
wire_enum!(BackupPart { 1 => Changes, 2 => Keys, 3 => Check });

/// A [`ChangeWindow`] that begins at the end of the one before it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ChangeBatch {
    /// See [`ChangeWindow::until`].
    pub until: Timestamp,
    /// See [`ChangeWindow::complete`].
    pub complete: Date,
    /// See [`ChangeWindow::trimmed`].
    pub trimmed: Option<Timestamp>,
    /// See [`ChangeWindow::rows`].
    pub rows: Vec<Change>,
    /// See [`ChangeWindow::lost`].
    pub lost: KeyParts,
}
wire_struct!(ChangeBatch { until, complete, trimmed, rows; lost });

impl ChangeBatch {
    pub fn transactions(&self) -> impl Iterator<Item = &[Change]> {
        self.rows.chunk_by(|a, b| (a.at.timestamp, a.txn) == (b.at.timestamp, b.txn))
    }
}

impl From<ChangeWindow> for BackupPart {
    /// The rows of one timestamp cannot be divided, and may have more values than fit into a part: a transaction that
    /// appends a byte to large values records all of them. Those become a gap in the keys, which a scan closes. The
    /// ledger's rows stay, in a larger part.
    fn from(ChangeWindow { until, complete, trimmed, rows, lost, .. }: ChangeWindow) -> BackupPart {
        let is_large = rows.iter().map(Change::bytes).sum::<usize>() > PART_LIMIT as usize / 2;
        let mut part = BackupPart::Changes(ChangeBatch { until, complete, trimmed, rows, lost });
        if is_large
            && part.encoded_len() > PART_LIMIT as usize
            && let BackupPart::Changes(batch) = &mut part
        {
            for row in batch.rows.extract_if(.., |row| matches!(row.what, ChangeContent::Key(_))) {
                let ChangeContent::Key((key, _)) = &row.what else { continue };
                match batch.trimmed {
                    Some(_) => batch.lost.add(&KeyParts::of(key), KeyParts::LIMIT),
                    None => batch.lost = KeyParts::of(key),
                }
                batch.trimmed = batch.trimmed.max(Some(row.at.timestamp));
            }
        }
        part
    }
}

impl BackupPart {
    /// Its encoding, compressed with LZ4.
    ///
    /// # Errors
    /// If it exceeds [`LARGEST_PART`].
    pub fn pack(&self) -> Result<Bytes, BackupCorruption> {
        pack(self, LARGEST_PART)
    }

    /// Its changes; none unless it is a batch.
    pub fn rows(&self) -> &[Change] {
        if let BackupPart::Changes(batch) = self { &batch.rows } else { &[] }
    }

    /// The part's transactions below a cut; `None` if a replay up to that cut ends before this part. `since` is the end
    /// of the previous parts. Keys and checks exactly at the cut follow its last changes, so they still count.
    pub fn transactions_below(&self, since: Timestamp, cut: Timestamp) -> Option<Vec<&[Change]>> {
        match self {
            _ if since > cut => None,
            BackupPart::Changes(batch) if since == cut && batch.until > cut => None,
            BackupPart::Changes(batch) => {
                Some(batch.transactions().take_while(|rows| rows[0].at.timestamp < cut).collect())
            }
            BackupPart::Keys(_) | BackupPart::Check(_) => Some(Vec::new()),
        }
    }

    /// Applies everything in the part except its transactions to the replayed state, `books`. `tip` is the state after
    /// the part.
    ///
    /// # Errors
    /// If it is a check, and the books differ from it.
    pub fn apply_keys_and_checks(&self, tip: &BackupTip, books: &mut Replay) -> Result<(), ReplayError> {
        match self {
            BackupPart::Changes(batch) if batch.trimmed.is_some() => {
                if books.is_in_gap {
                    books.lost.add(&batch.lost, KeyParts::LIMIT)
                } else {
                    books.lost.clone_from(&batch.lost)
                }
                // Keys that were deleted in the gap must not return.
                planted!(Bug::ScanKeepsOldKeys => {}, else books.keys.remove_all(|key| books.lost.has(key)));
            }
            BackupPart::Changes(_) => {}
            // A scan is ahead of the changes, so it would spoil the keys that have no gap.
            BackupPart::Keys(page) => {
                for (key, entry) in page.rows.iter().filter(|(key, _)| books.lost.has(key)) {
                    books.keys.set(key, Some(entry));
                }
            }
            BackupPart::Check(check) => {
                books.hash_state();
                books.check(check, tip.has_keys_at(tip.end))?;
            }
        }
        books.is_in_gap = !tip.has_keys_at(tip.end);
        Ok(())
    }
}

/// The packed parts of a writer's next object.
#[derive(Debug, Default)]
pub struct PackedParts {
    parts: Vec<Bytes>,
    /// The latest batch without rows since the last part. It covers the earlier empty batches, too.
    idle: Option<BackupPart>,
    pub bytes: usize,
}

impl PackedParts {
    /// Whether nothing is worth an object.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Adds the next part of the backup of a cluster with this number of shards, and moves the tip past it.
    ///
    /// # Errors
    /// If the part cannot come here, or is too large.
    pub fn add(&mut self, mut part: BackupPart, tip: &mut BackupTip, shards: usize) -> Result<(), BackupCorruption> {
        let idle = self.idle.take();
        tip.advance(&part, shards)?;

        // A batch without rows is held back, because the next batch covers its span, too. It is only written if a gap,
        // a scan or a check must begin exactly at its end.
        let before = match &mut part {
            BackupPart::Changes(batch) if batch.trimmed.is_none() => {
                batch.complete = tip.complete;
                if batch.rows.is_empty() {
                    self.idle = Some(part);
                    return Ok(());
                }
                None
            }
            _ => idle,
        };
        for part in before.iter().chain([&part]) {
            let packed = part.pack()?;
            self.bytes += packed.len();
            self.parts.push(packed);
        }
        Ok(())
    }

    /// The parts of the [`BackupLink`].
    ///
    /// # Errors
    /// If [`BackupPart::pack`] fails.
    pub fn finish(mut self) -> Result<Vec<Bytes>, BackupCorruption> {
        self.parts.extend(self.idle.map(|part| part.pack()).transpose()?);
        Ok(self.parts)
    }
}

/// Whether a backup knows all keys.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum KeyState {
    /// All keys are known at this cut and all later ones.
    Valid(Timestamp),
    /// Some keys are unknown, because the cluster dropped their changes before the backup read them.
    Missing(Nothing),
    /// A scan continues with this shard and key. Its pages have no change above the timestamp.
    Scanning((ShardId, Option<Key>, Timestamp)),
}
wire_enum!(KeyState { 1 => Valid, 2 => Missing, 3 => Scanning });

/// The state of a backup after its last part.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct BackupTip {
    /// The backup contains all changes below this timestamp.
    pub end: Timestamp,
    /// The backup contains all changes dated before this.
    pub complete: Date,
    /// The timestamp of its last row that the cluster keeps permanently, and so can prove. Changes of keys may follow.
    pub newest: Timestamp,
    /// Its `end` at the last check; 0 before the first.
    pub checked: Timestamp,
    pub keys: KeyState,
}
wire_struct!(BackupTip { end, complete, newest, checked, keys });

impl BackupTip {
    /// The tip of a backup that has only its header.
    pub const EMPTY: BackupTip = BackupTip {
        end: FIRST_TIMESTAMP,
        complete: Date(0),
        newest: Timestamp(0),
        checked: Timestamp(0),
        keys: KeyState::Valid(FIRST_TIMESTAMP),
    };

    /// Whether the keys are known at a cut within the last part.
    pub fn has_keys_at(&self, cut: Timestamp) -> bool {
        let is_known = matches!(self.keys, KeyState::Valid(from) if from <= cut);
        planted!(Bug::CutInGap => true, else is_known)
    }

    /// The page of keys that the backup needs next.
    pub fn next_scan(&self) -> Option<KeysRequest> {
        match &self.keys {
            KeyState::Valid(_) => None,
            KeyState::Missing(_) => Some(KeysRequest { shard: ShardId(0), from: None, watermark: self.end }),
            KeyState::Scanning((shard, from, _)) => {
                Some(KeysRequest { shard: *shard, from: from.clone(), watermark: self.end })
            }
        }
    }

    /// Moves past a part of the backup of a cluster with this number of shards.
    ///
    /// # Errors
    /// If the part cannot come here.
    pub fn advance(&mut self, part: &BackupPart, shards: usize) -> Result<(), BackupCorruption> {
        match part {
            BackupPart::Changes(ChangeBatch { until, complete, trimmed, rows, .. }) => {
                let is_inside = |row: &Change| (self.end..*until).contains(&row.at.timestamp);
                let is_sorted = rows.is_sorted_by_key(|row| (row.at.timestamp, row.txn));
                if *until < self.end || !is_sorted || !rows.iter().all(is_inside) {
                    return Err(BackupCorruption::Invalid("its changes are out of order"));
                }
                self.end = *until;
                self.complete = self.complete.max(*complete);
                let last = rows.iter().rfind(|row| !matches!(row.what, ChangeContent::Key(_)));
                self.newest = last.map_or(self.newest, |row| row.at.timestamp);
                if trimmed.is_some() {
                    self.keys = KeyState::Missing(Nothing {});
                }
            }
            BackupPart::Keys(page) => {
                let (shard, last) = match self.keys {
                    KeyState::Valid(_) => return Err(BackupCorruption::Invalid("it has keys outside a scan")),
                    KeyState::Missing(_) => (ShardId(0), page.last),
                    KeyState::Scanning((shard, _, last)) => (shard, last.max(page.last)),
                };
                self.keys = match (&page.next, shard.0.checked_add(1).filter(|next| usize::from(*next) < shards)) {
                    (Some(key), _) => KeyState::Scanning((shard, Some(key.clone()), last)),
                    (None, Some(next)) => KeyState::Scanning((ShardId(next), None, last)),
                    (None, None) => KeyState::Valid(Timestamp(last.0.saturating_add(1)).max(self.end)),
                };
            }
            BackupPart::Check(check) if self.newest < check.cut && check.cut <= self.end => self.checked = self.end,
            BackupPart::Check(_) => return Err(BackupCorruption::Invalid("a check is not at its cut")),
        }
        Ok(())
    }
}
