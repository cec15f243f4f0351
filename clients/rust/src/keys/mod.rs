//! Keys and values: reads, conditional writes, counters, lists, watches and locks.
//!
//! ```no_run
//! # use std::time::Duration;
//! # use drachma_client::{Client, keys::KeyError};
//! # async fn example(client: Client) -> Result<(), KeyError> {
//! let keys = client.keys();
//! let revision = keys.put("config/mode", "fast").if_absent().await?;
//! keys.put("config/mode", "safe").if_revision(revision).await?;
//! keys.put_expiring("sessions/42", "alice", Duration::from_secs(60)).await?;
//! println!("visit {}", keys.add("visits", 1).await?);
//! # Ok(()) }
//! ```
//!
//! Every request is linearizable, and has the client's [deadline](crate::Options::deadline). A write takes effect at
//! most once, however often the client has to send it. For several keys at once, or to repeat a write under its id
//! after a crash, use [`Client::transact`].

mod lock;
mod watch;

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use drachma_protocol::model::{KEY_LIMIT, SCAN_LIMIT, TTL_RANGE, VALUE_LIMIT};

pub use lock::Lock;
pub use watch::{KeyEvent, Watch};

use crate::{
    Add, ChangesError, Client, Condition, Key, KeyCondition, KeyEntry, KeyList, Operation, Put, Reason, Reply,
    Revision, RevisionCondition, Span, Status, Transaction, TransactionAnswer, Value, new_id,
};

/// The reason why a request for keys has no result.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum KeyError {
    /// A key, value or lifetime is out of range. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// A condition does not hold. Nothing has changed.
    #[error("the key does not meet the condition")]
    ConditionFailed,
    /// The write was rejected for another reason, such as `not_a_number`. Nothing has changed.
    #[error("rejected: {0}")]
    Rejected(Reason),
    #[error("the user has no right to this key")]
    Denied,
    /// There is no final answer. A write may have taken effect, or may still do so.
    #[error("no final answer ({}); a write may have taken effect", .0.name())]
    Unknown(Status),
    /// The addition has committed with this revision, but the response was lost, and the key has been written again
    /// since, or cannot be read.
    #[error("the addition has committed at revision {0}, but its result is no longer known")]
    ResultLost(Revision),
    /// The lock has expired or was deleted, and may have another holder.
    #[error("the lock was lost")]
    LockLost,
    /// See [`Watch::next`].
    #[error(transparent)]
    Watch(#[from] ChangesError),
}

impl From<Status> for KeyError {
    fn from(status: Status) -> KeyError {
        match status {
            Status::Rejected(Reason::Condition) => KeyError::ConditionFailed,
            Status::Rejected(reason) => KeyError::Rejected(reason),
            Status::Denied => KeyError::Denied,
            _ => KeyError::Unknown(status),
        }
    }
}

/// The keys of a cluster. Cheap to clone.
#[derive(Clone)]
pub struct Keys {
    client: Client,
}

impl Client {
    /// The [interface for keys](crate::keys), on this client's connections.
    pub fn keys(&self) -> Keys {
        Keys { client: self.clone() }
    }
}

impl Keys {
    /// A key's value, revision and expiry; `None` if it does not exist.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<KeyEntry>, KeyError> {
        match self.client.query(&[Operation::Get(key_of(key)?)], None).await?.pop() {
            Some(Reply::Value(entry)) => Ok(entry),
            _ => Err(Status::Unknown.into()),
        }
    }

    /// Sets a key, and clears its expiry.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> KeyWrite {
        self.write(key, |key| Ok(Operation::Put(Put::new(key, value_of(value)?))))
    }

    /// Sets a key that is deleted after `ttl`: from 1 ms to 3,650 days.
    pub fn put_expiring(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> KeyWrite {
        self.write(key, |key| Ok(Operation::Put(Put { key, value: value_of(value)?, ttl: Some(ttl_of(ttl)?) })))
    }

    /// Deletes a key. Without a condition, that also succeeds if it does not exist.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> KeyWrite {
        self.write(key, |key| Ok(Operation::Delete(key)))
    }

    fn write(&self, key: impl AsRef<[u8]>, operation: impl FnOnce(Key) -> Result<Operation, KeyError>) -> KeyWrite {
        let draft =
            key_of(key).and_then(|key| Ok(Draft { operation: operation(key.clone())?, key, conditions: Vec::new() }));
        KeyWrite { keys: self.clone(), draft }
    }

    /// Adds to a counter, and returns the sum. A key that does not exist counts as 0.
    pub async fn add(&self, key: impl AsRef<[u8]>, delta: i64) -> Result<i64, KeyError> {
        let key = key_of(key)?;
        let done = self.commit(Vec::new(), Operation::Add(Add { key: key.clone(), delta })).await?;
        if let Some([Reply::Number(sum)]) = done.replies.as_deref() {
            return Ok(*sum);
        }
        // A replay lacks the sum, but the key has it until its next write.
        let revision = revision_of(&done)?;
        let entry = self.get(key.as_bytes()).await.ok().flatten();
        let unchanged = entry.filter(|entry| entry.revision == revision);
        unchanged.and_then(|entry| entry.value.number()).ok_or(KeyError::ResultLost(revision))
    }

    /// All keys that begin with a prefix and that the user may read, in order. It is no snapshot. To bound the memory
    /// for many keys, read pages with [`Client::list_keys`].
    pub async fn list(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<(Key, KeyEntry)>, KeyError> {
        let mut list = first_page(prefix.as_ref())?;
        let mut rows = Vec::new();
        loop {
            let page = self.client.list_keys(&list, None).await?;
            rows.extend(page.rows);
            let Some(next) = page.next else { return Ok(rows) };
            list.from = Some(next);
        }
    }

    async fn commit(&self, conditions: Vec<Condition>, operation: Operation) -> Result<TransactionAnswer, KeyError> {
        let mut transaction = Transaction::new(new_id(), conditions, vec![operation]);
        transaction.is_unrecorded = transaction.may_be_unrecorded();
        if let Some(expected) = transaction.validation_error() {
            return Err(KeyError::Invalid(format!("expected {expected}")));
        }
        let done = self.client.transact(&transaction, None).await;
        if done.status == Status::Committed { Ok(done) } else { Err(done.status.into()) }
    }
}

/// A put or a deletion. Add conditions, which must all hold, and await it for its revision.
#[must_use = "a write does nothing until it is awaited"]
pub struct KeyWrite {
    keys: Keys,
    /// An invalid argument is reported when the write is awaited.
    draft: Result<Draft, KeyError>,
}

struct Draft {
    key: Key,
    operation: Operation,
    conditions: Vec<Condition>,
}

impl KeyWrite {
    /// Only if the key does not exist.
    pub fn if_absent(self) -> KeyWrite {
        self.require(|key| Ok(Condition::Is(KeyCondition { key, value: None })))
    }

    /// Only if the key exists.
    pub fn if_exists(self) -> KeyWrite {
        self.require(|key| Ok(Condition::IsNot(KeyCondition { key, value: None })))
    }

    /// Only if the key has this value.
    pub fn if_value(self, value: impl AsRef<[u8]>) -> KeyWrite {
        self.require(|key| Ok(Condition::Is(KeyCondition { key, value: Some(value_of(value)?) })))
    }

    /// Only if the key has this revision. With no other condition, the write leaves no outcome in the history. After a
    /// lost response it then ends as [`KeyError::Unknown`]: read the key to find out what has happened.
    pub fn if_revision(self, revision: Revision) -> KeyWrite {
        self.require(|key| Ok(Condition::Revision(RevisionCondition { key, revision })))
    }

    fn require(self, condition: impl FnOnce(Key) -> Result<Condition, KeyError>) -> KeyWrite {
        let draft = self.draft.and_then(|mut draft| {
            draft.conditions.push(condition(draft.key.clone())?);
            Ok(draft)
        });
        KeyWrite { draft, ..self }
    }
}

impl IntoFuture for KeyWrite {
    type Output = Result<Revision, KeyError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let Draft { operation, conditions, .. } = self.draft?;
            revision_of(&self.keys.commit(conditions, operation).await?)
        })
    }
}

fn revision_of(commit: &TransactionAnswer) -> Result<Revision, KeyError> {
    commit.revision.ok_or(KeyError::Unknown(Status::Unknown))
}

fn key_of(bytes: impl AsRef<[u8]>) -> Result<Key, KeyError> {
    let bytes = bytes.as_ref();
    let invalid = || KeyError::Invalid(format!("a key must have 1 to {KEY_LIMIT} bytes, got {}", bytes.len()));
    Key::new(Bytes::copy_from_slice(bytes)).ok_or_else(invalid)
}

fn value_of(bytes: impl AsRef<[u8]>) -> Result<Value, KeyError> {
    let bytes = bytes.as_ref();
    let invalid = || KeyError::Invalid(format!("a value can have at most {VALUE_LIMIT} bytes, got {}", bytes.len()));
    Value::new(Bytes::copy_from_slice(bytes)).ok_or_else(invalid)
}

fn ttl_of(ttl: Duration) -> Result<Span, KeyError> {
    let span = u64::try_from(ttl.as_micros()).ok().map(Span).filter(|span| TTL_RANGE.contains(span));
    span.ok_or_else(|| KeyError::Invalid(format!("a lifetime must be from 1 ms to 3,650 days, got {ttl:?}")))
}

fn first_page(prefix: &[u8]) -> Result<KeyList, KeyError> {
    let invalid = || KeyError::Invalid(format!("a prefix can have at most {KEY_LIMIT} bytes, got {}", prefix.len()));
    KeyList::with_prefix(prefix, SCAN_LIMIT).ok_or_else(invalid)
}
