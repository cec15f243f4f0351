//! The objects of a backup in a directory or a bucket: their names, encryption, and retries.

use std::io::{self, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use drachma_ledger::backup::chain::{
    self, BackupCorruption, BackupLink, BackupPart, Envelope, LARGEST_PART, OBJECT_LIMIT, PART_LIMIT,
};
use drachma_protocol::format::STREAM;
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::{Decode, Encode, from_slice, to_vec};
use drachma_protocol::wire::hex::from_hex;
use futures_util::TryStreamExt;
use object_store::local::LocalFileSystem;
use object_store::path::Path as Name;
use object_store::prefix::PrefixStore;
use object_store::{GetOptions, GetRange, GetResult, ObjectStore, ObjectStoreExt, PutMode};
use tokio::sync::watch;

use crate::location::Location;
use crate::{Error, bucket, files};

/// How long requests are retried once the bucket has responded before.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before a failed request is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The memory that a machine must have for each byte of a large part. Decoding a forged one can take an estimated half
/// of that.
const MEMORY_PER_BYTE: u64 = 128;
/// The memory size that is assumed if the operating system does not report it.
const ASSUMED_MEMORY: u64 = 16 << 30;
/// The bytes by which an object may exceed its largest part: it has smaller ones, too.
const OBJECT_OVERHEAD: u64 = OBJECT_LIMIT as u64 - PART_LIMIT as u64;
/// The number of objects that S3 lists with one request.
pub(crate) const PAGE: u64 = 1000;
/// Names with more than twelve digits would not sort by their numbers.
const NUMBER_LIMIT: u64 = 1_000_000_000_000;

/// What a command has done so far, for progress lines and metrics.
#[derive(Clone, Debug, Default)]
pub struct BackupActivity {
    /// The rows that it has stored or verified.
    pub changes: u64,
    /// The size of their objects.
    pub bytes: u64,
    /// The timestamp that it has reached.
    pub position: Timestamp,
    /// The part of the work that is done, from 0 to 1.
    pub done: f64,
    /// The store has every change that was acknowledged before this time. `None` until a writer has stored or found
    /// any.
    pub current_at: Option<SystemTime>,
    /// The reason why the command is waiting, if it is.
    pub waiting: Option<String>,
    /// The number of the last object that a writer has stored or found.
    pub last: u64,
    /// When a continuous writer last looked for its objects, and found none missing.
    pub intact_at: Option<SystemTime>,
    /// Why `intact_at` no longer advances.
    pub alarm: Option<String>,
}

/// Reads and writes the numbered objects of a backup. Object 0 is the bootstrap object.
#[derive(Clone)]
pub(crate) struct BackupStore {
    pub(crate) url: String,
    pub(crate) activity: watch::Sender<BackupActivity>,
    /// How long failed requests are repeated. Zero at first, so that a wrong address fails at once.
    pub(crate) retry_timeout: Duration,
    /// The size of the machine's memory, in bytes.
    pub(crate) memory: u64,
    objects: Arc<dyn ObjectStore>,
    /// `None` for a bucket. `object_store` only reads a directory: its files would be open to other users, and need
    /// hard links.
    directory: Option<PathBuf>,
    key: Option<Arc<LessSafeKey>>,
}

/// The size of the machine's memory, if the operating system reports it.
pub(crate) fn machine_memory() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/meminfo").ok()?;
    text.strip_prefix("MemTotal:")?.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Random bytes from the operating system.
pub(crate) fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(|_| Error::Usage("the system has no random numbers".to_owned()))?;
    Ok(bytes)
}

fn read_key(file: &Path) -> Result<LessSafeKey, Error> {
    let mut text = Vec::new();
    let read = std::fs::File::open(file).and_then(|opened| opened.take(1024).read_to_end(&mut text));
    read.map_err(|error| Error::Usage(format!("cannot read the key file {}: {error}", file.display())))?;
    let bytes = str::from_utf8(&text).ok().and_then(|text| from_hex(text.trim()));
    bytes.and_then(|bytes| UnboundKey::new(&AES_256_GCM, &bytes).ok()).map(LessSafeKey::new).ok_or_else(|| {
        Error::Usage(format!("{} must contain 64 hexadecimal digits, as from `openssl rand -hex 32`", file.display()))
    })
}

/// An error with its root cause, such as an untrusted certificate, which the store's own text leaves out.
fn explain(error: &object_store::Error) -> String {
    let root = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source()).last();
    let text = error.to_string();
    let root = root.map(ToString::to_string).unwrap_or_default();
    let hint = if root.contains("UnknownIssuer") { "; name the server's CA in AWS_CA_BUNDLE" } else { "" };
    if text.contains(&root) { text + hint } else { format!("{text}: {root}{hint}") }
}

fn object_name(number: u64) -> Name {
    if number == 0 { Name::from("founding") } else { Name::from(format!("changes/{number:012}")) }
}

/// The number of the object with this name within `changes`.
fn object_number(name: &str) -> Option<u64> {
    if name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_digit()) { name.parse().ok() } else { None }
}

/// The highest number in a directory of objects. It reads only their names.
fn last_in_directory(directory: &Path) -> io::Result<u64> {
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(0),
        entries => entries?,
    };
    let mut last = None;
    for entry in entries {
        last = last.max(entry?.file_name().to_str().and_then(object_number));
    }
    Ok(last.unwrap_or(0))
}

/// What to do if the directory of a backup does not exist. A bucket is never created.
#[derive(PartialEq)]
pub(crate) enum IfMissing {
    Create,
    Fail,
}

impl BackupStore {
    pub(crate) fn open(url: &str, key: Option<&Path>, if_missing: IfMissing) -> Result<BackupStore, Error> {
        let key = key.map(read_key).transpose()?.map(Arc::new);
        let unusable = |cause: &dyn std::fmt::Display| Error::Usage(format!("cannot use {url} for a backup: {cause}"));
        let (objects, directory): (Arc<dyn ObjectStore>, _) =
            match Location::parse(url).map_err(|why| unusable(&why))? {
                Location::Bucket { bucket, prefix } => {
                    let prefix = Name::parse(prefix).map_err(|error| unusable(&error))?;
                    (Arc::new(PrefixStore::new(bucket::open(bucket).map_err(|why| unusable(&why))?, prefix)), None)
                }
                Location::Directory(directory) => {
                    if if_missing == IfMissing::Create {
                        files::create_directory(directory).map_err(|error| unusable(&error))?;
                    } else if !directory.is_dir() {
                        return Err(Error::NoBackup(url.to_owned()));
                    }
                    // Reads and writes must agree, also if a symbolic link changes.
                    let directory = directory.canonicalize().map_err(|error| unusable(&error))?;
                    let objects = LocalFileSystem::new_with_prefix(&directory).map_err(|error| unusable(&error))?;
                    (Arc::new(objects), Some(directory))
                }
            };
        let url = url.trim_end_matches('/').to_owned();
        Ok(BackupStore {
            url,
            activity: watch::Sender::default(),
            retry_timeout: Duration::ZERO,
            memory: machine_memory().unwrap_or(ASSUMED_MEMORY),
            objects,
            directory,
            key,
        })
    }

    /// The same store, with these objects as its bucket.
    #[cfg(test)]
    pub(crate) fn with_bucket(self, objects: Arc<dyn ObjectStore>) -> BackupStore {
        BackupStore { objects, directory: None, ..self }
    }

    /// From now on, retries requests during an outage of a bucket. The errors of a directory are not transient.
    pub(crate) fn enable_retries(&mut self) {
        if self.directory.is_none() {
            self.retry_timeout = RETRY_TIMEOUT;
        }
    }

    pub(crate) fn object_url(&self, number: u64) -> String {
        format!("{}/{}", self.url, object_name(number))
    }

    pub(crate) fn corrupt(&self, number: u64, corruption: impl Into<BackupCorruption>) -> Error {
        Error::Object { object: self.object_url(number), corruption: corruption.into() }
    }

    /// Checks that this machine can decode a part of this size. The rows of one timestamp cannot be divided, and grow
    /// with the number of groups. A fixed limit would therefore stop a large cluster's backup, while without any limit
    /// a forged object could exhaust the memory.
    fn check_part_size(&self, bytes: u64) -> Result<(), BackupCorruption> {
        if bytes > LARGEST_PART.into() {
            return Err(BackupCorruption::Invalid("it is too large"));
        }
        let needed = bytes * MEMORY_PER_BYTE;
        let fits = bytes <= PART_LIMIT.into() || needed <= self.memory;
        if fits { Ok(()) } else { Err(BackupCorruption::TooLarge(needed.div_ceil(1 << 30))) }
    }

    /// A packed part of an object.
    pub(crate) fn unpack(&self, number: u64, packed: &[u8]) -> Result<BackupPart, Error> {
        let part =
            self.check_part_size(chain::unpacked_len(packed).into()).and_then(|()| chain::unpack(packed, LARGEST_PART));
        part.map_err(|corruption| self.corrupt(number, corruption))
    }

    pub(crate) fn set_waiting(&self, waiting: Option<String>) {
        self.activity
            .send_if_modified(|activity| std::mem::replace(&mut activity.waiting, waiting) != activity.waiting);
    }

    async fn retry<T, F>(&self, place: String, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = object_store::Result<T>>,
    {
        let began = Instant::now();
        let mut has_waited = false;
        loop {
            let error = match request().await {
                Ok(answer) => {
                    // Only clear a wait of this request. The scan for missing objects must not clear the writer's.
                    if has_waited {
                        self.set_waiting(None);
                    }
                    return Ok(answer);
                }
                Err(error) => explain(&error),
            };
            if began.elapsed() >= self.retry_timeout {
                return Err(Error::Store { place, cause: error });
            }
            // The text contains durations, so updating it would report every attempt as a new event.
            if !self.activity.borrow().waiting.as_ref().is_some_and(|text| text.starts_with("waiting for the store")) {
                self.set_waiting(Some(format!("waiting for the store: {error}")));
            }
            has_waited = true;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// The number of the last object; 0 if none follows the bootstrap object. In a bucket, it bisects with pages of the
    /// listing. Probing single objects would mistake a hole for the end.
    pub(crate) async fn last_number(&self) -> Result<u64, Error> {
        if let Some(directory) = &self.directory {
            let last = last_in_directory(&directory.join("changes"));
            return last.map_err(|error| Error::Store { place: self.url.clone(), cause: error.to_string() });
        }
        let mut at_least = 0;
        let mut at_most = NUMBER_LIMIT - 1;
        while at_least < at_most {
            // Most backups are far below the limit, so grow by a factor at first, and bisect only once a page is empty.
            let is_near = at_most - at_least < PAGE;
            let after = if is_near { at_least } else { at_least.midpoint(at_most).min(at_least * 16) };
            let page = self.list_after(after, PAGE as usize).await?;
            match page.iter().max() {
                Some(&last) if page.len() < PAGE as usize => return Ok(last),
                Some(&last) => at_least = last,
                None => at_most = after,
            }
        }
        Ok(at_least)
    }

    /// The numbers of the next `count` objects in a bucket.
    async fn list_after(&self, after: u64, count: usize) -> Result<Vec<u64>, Error> {
        let offset = Name::from(format!("changes/{after:012}"));
        self.retry(self.url.clone(), || async {
            let mut numbers = Vec::new();
            let mut listed = self.objects.list_with_offset(Some(&Name::from("changes")), &offset);
            while numbers.len() < count
                && let Some(object) = listed.try_next().await?
            {
                if let Some(number) = object.location.as_ref().strip_prefix("changes/").and_then(object_number)
                    && number > after
                {
                    numbers.push(number);
                }
            }
            Ok(numbers)
        })
        .await
    }

    /// The size of an object in bytes, if it exists.
    pub(crate) async fn size(&self, number: u64) -> Result<Option<u64>, Error> {
        self.retry(self.object_url(number), || async {
            match self.objects.head(&object_name(number)).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => found.map(|object| Some(object.size)),
            }
        })
        .await
    }

    pub(crate) async fn exists(&self, number: u64) -> Result<bool, Error> {
        Ok(self.size(number).await?.is_some())
    }

    /// The first of these objects that does not exist. The range must not include the bootstrap object.
    pub(crate) async fn first_missing(&self, numbers: Range<u64>) -> Result<Option<u64>, Error> {
        let mut listed = Vec::new();
        // A directory can only be listed as a whole.
        if self.directory.is_none() && !numbers.is_empty() {
            listed = self.list_after(numbers.start - 1, numbers.clone().count()).await?;
        }
        for number in numbers {
            // A listing may lag, so each gap is confirmed.
            if listed.binary_search(&number).is_err() && !self.exists(number).await? {
                return Ok(Some(number));
            }
        }
        Ok(None)
    }

    /// Requests an object. The response has its size, and takes no memory until its body is read.
    pub(crate) async fn request(&self, number: u64) -> Result<GetResult, Error> {
        let found = self.retry(self.object_url(number), || async {
            match self.objects.get(&object_name(number)).await {
                Err(object_store::Error::NotFound { .. }) => Ok(None),
                found => found.map(Some),
            }
        });
        let response = found.await?.ok_or_else(|| Error::Missing(self.object_url(number)))?;
        self.check_part_size(response.meta.size.saturating_sub(OBJECT_OVERHEAD))
            .map_err(|corruption| self.corrupt(number, corruption))?;
        Ok(response)
    }

    /// Decodes an object, which must have this number in the backup with this id.
    pub(crate) fn unseal_link(&self, backup: u128, number: u64, bytes: &Bytes) -> Result<BackupLink, Error> {
        let link: BackupLink = self.unseal(number, bytes)?;
        if link.backup != backup {
            Err(self.corrupt(number, BackupCorruption::Foreign))
        } else if link.number != number {
            Err(self.corrupt(number, BackupCorruption::Unlinked))
        } else {
            Ok(link)
        }
    }

    pub(crate) async fn get(&self, number: u64) -> Result<Option<Bytes>, Error> {
        let found = self.retry(self.object_url(number), || async {
            match self.objects.get(&object_name(number)).await {
                Ok(object) => match self.check_part_size(object.meta.size.saturating_sub(OBJECT_OVERHEAD)) {
                    Ok(()) => Ok(Ok(Some(object.bytes().await?))),
                    Err(corruption) => Ok(Err(corruption)),
                },
                Err(object_store::Error::NotFound { .. }) => Ok(Ok(None)),
                Err(error) => Err(error),
            }
        });
        found.await?.map_err(|corruption| self.corrupt(number, corruption))
    }

    /// Writes an object unless it exists, and returns whether it did. After a lost response, the retry finds the object
    /// that this call has written, and returns false.
    pub(crate) async fn create(&self, number: u64, bytes: &Bytes) -> Result<bool, Error> {
        self.retry(self.object_url(number), || self.put(number, bytes)).await
    }

    /// Like [`BackupStore::create`], but only after the object with the hash `previous`. Otherwise a deleted or unmounted
    /// directory would be created again, with a hole. And if the newest objects were lost, and another writer has stored
    /// others in their place, this one would break the chain for good.
    pub(crate) async fn create_after(&self, previous: &[u8], number: u64, bytes: &Bytes) -> Result<bool, Error> {
        let created = self.retry(self.object_url(number), || async {
            let tail = GetOptions { range: Some(GetRange::Suffix(previous.len() as u64)), ..GetOptions::default() };
            let found = self.objects.get_opts(&object_name(number - 1), tail).await?.bytes().await?;
            if found == previous { self.put(number, bytes).await.map(Some) } else { Ok(None) }
        });
        created.await?.ok_or_else(|| Error::Replaced(self.object_url(number - 1)))
    }

    async fn put(&self, number: u64, bytes: &Bytes) -> object_store::Result<bool> {
        if let Some(directory) = &self.directory {
            let path = directory.join(object_name(number).as_ref());
            let bytes = bytes.clone();
            let created = tokio::task::spawn_blocking(move || {
                // The first object after the bootstrap object creates the `changes` directory.
                if number == 1
                    && let Some(parent) = path.parent()
                {
                    files::create_directory(parent)?;
                }
                files::create_file(&path, &bytes)
            });
            return created
                .await?
                .map_err(|error| object_store::Error::Generic { store: "file", source: error.into() });
        }
        match self.objects.put_opts(&object_name(number), bytes.clone().into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The bytes of an object with this content. Encrypted content is followed by its tag and its nonce.
    pub(crate) fn seal(&self, content: &impl Encode) -> Result<Bytes, Error> {
        let mut content = to_vec(content);
        if let Some(key) = &self.key {
            let nonce = random::<NONCE_LEN>()?;
            key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from([STREAM]), &mut content)
                .map_err(|_| Error::Usage("cannot encrypt the backup".to_owned()))?;
            content.extend(nonce);
        }
        Ok(Envelope { format_version: STREAM, is_encrypted: self.key.is_some(), content: content.into() }.seal())
    }

    /// Decrypts and decodes an object. A wrong key is a usage error for the bootstrap object, and a corruption for any
    /// other.
    pub(crate) fn unseal<T: Decode>(&self, number: u64, bytes: &Bytes) -> Result<T, Error> {
        let Envelope { format_version, is_encrypted, content } =
            Envelope::open_with(bytes, |sealed| digest(&SHA256, sealed))
                .map_err(|corruption| self.corrupt(number, corruption))?;
        let refused = |text: &str| match number {
            0 => Error::Usage(format!("the backup in {} {text}", self.url)),
            _ => self.corrupt(number, BackupCorruption::Foreign),
        };
        let decoded = match (&self.key, is_encrypted) {
            (None, false) => from_slice(&content),
            (None, true) => return Err(refused("is encrypted; pass its key file with --key")),
            (Some(_), false) => return Err(refused("is not encrypted; omit --key, or choose another location")),
            (Some(key), true) => {
                let wrong = || refused("was encrypted with another key; pass the right file with --key");
                let (sealed, nonce) = content.split_last_chunk::<NONCE_LEN>().ok_or_else(wrong)?;
                let mut sealed = sealed.to_vec();
                let plain =
                    key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from([format_version]), &mut sealed);
                from_slice(plain.map_err(|_| wrong())?)
            }
        };
        decoded.map_err(|error| self.corrupt(number, error))
    }
}
