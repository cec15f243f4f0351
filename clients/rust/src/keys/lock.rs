//! Locks and leader elections: a key with a lifetime, whose value is unique to one acquisition.

use std::future::pending;
use std::time::{Duration, SystemTime};

use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::{KeyError, KeyEvent, KeyWrite, Keys, key_of, value_of};
use crate::books::Check;
use crate::{Condition, Key, KeyCondition, KeyEntry, Revision, Value, new_id};

/// The shortest and the longest time after which a contender reads the key again. A watch usually wakes it earlier, but
/// stalls while any group is down.
const MIN_RECHECK: Duration = Duration::from_millis(100);
const MAX_RECHECK: Duration = Duration::from_secs(5);
/// Maximum number of writes for one renewal or release, if their responses are lost.
const MAX_WRITES: u32 = 4;

/// A lock that was acquired. It ends after its lifetime unless it is renewed; dropping it does not release it.
///
/// A pause or a clock jump can end it before its holder notices. So protect what it guards with [`Lock::condition`] or
/// [`Lock::token`].
///
/// ```no_run
/// # use std::time::Duration;
/// # use drachma_client::{books::Payment, keys::{KeyError, Keys}};
/// # async fn pay(_: Payment) {}
/// # async fn example(keys: Keys, mut payout: Payment) -> Result<(), KeyError> {
/// let mut lock = keys.lock("locks/payouts", "worker-1", Duration::from_secs(10)).await?;
/// payout.conditions.push(lock.condition());
/// tokio::select! {
///     () = pay(payout) => {}
///     lost = lock.keep_alive() => return Err(lost),
/// }
/// lock.release().await?;
/// # Ok(()) }
/// ```
#[must_use = "a lock that is not released blocks others until it expires"]
pub struct Lock {
    keys: Keys,
    key: Key,
    value: Value,
    ttl: Duration,
    token: Revision,
    /// The last revision that is known.
    revision: Revision,
    /// When the last confirmed write was sent, which is before its lifetime began.
    written_at: Instant,
}

impl Keys {
    /// Acquires a lock unless its key exists. The key's value is `holder`, a space and a random id, so others can read
    /// who leads. An acquisition that was so slow that it has already ended also yields `None`.
    ///
    /// # Errors
    /// After [`KeyError::Unknown`], or if the future is dropped, the lock may stay taken for its lifetime.
    pub async fn try_lock(&self, key: impl AsRef<[u8]>, holder: &str, ttl: Duration) -> Result<Option<Lock>, KeyError> {
        let key = key_of(key)?;
        let value = value_of(format!("{holder} {}", new_id()))?;
        let written_at = Instant::now();
        let token = match self.put_expiring(key.as_bytes(), value.as_bytes(), ttl).if_absent().await {
            Ok(token) => token,
            Err(KeyError::ConditionFailed) => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut lock = Lock { keys: self.clone(), key, value, ttl, token, revision: token, written_at };
        // A late response may be the replay of a put whose key has expired since.
        if written_at.elapsed() > ttl / 3 {
            match lock.renew().await {
                Ok(()) => {}
                Err(KeyError::LockLost) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(lock))
    }

    /// As [`Keys::try_lock`], but waits without a limit while the lock is taken, even through an outage. Contenders
    /// are not served in order.
    ///
    /// # Errors
    /// As [`Keys::try_lock`].
    pub async fn lock(&self, key: impl AsRef<[u8]>, holder: &str, ttl: Duration) -> Result<Lock, KeyError> {
        let key = key.as_ref();
        loop {
            if let Some(lock) = self.try_lock(key, holder, ttl).await? {
                return Ok(lock);
            }
            self.await_absence(key).await?;
        }
    }

    /// Only reads, because each failed attempt to acquire leaves an outcome in the history.
    async fn await_absence(&self, key: &[u8]) -> Result<(), KeyError> {
        loop {
            match self.get(key).await {
                Ok(None) => return Ok(()),
                Ok(Some(entry)) => {
                    let deletion = async {
                        // Without a watch, the next read finds out.
                        if self.await_deletion(key).await.is_err() {
                            pending::<()>().await;
                        }
                    };
                    let _ = timeout(time_to_recheck(&entry), Box::pin(deletion)).await;
                }
                Err(KeyError::Unknown(_)) => sleep(MIN_RECHECK).await,
                Err(error) => return Err(error),
            }
        }
    }

    async fn await_deletion(&self, key: &[u8]) -> Result<(), KeyError> {
        let mut watch = self.watch_after_list(key, None).await?;
        let mut exists = self.get(key).await?.is_some();
        while exists {
            exists =
                !matches!(watch.next().await?, KeyEvent::Deleted { key: deleted, .. } if deleted.as_bytes() == key);
        }
        Ok(())
    }
}

/// The time until a key expires by this machine's clock, within the bounds of a recheck.
fn time_to_recheck(entry: &KeyEntry) -> Duration {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let left = entry.expires_at.map_or(MAX_RECHECK, |date| Duration::from_micros(date.0).saturating_sub(now));
    left.clamp(MIN_RECHECK, MAX_RECHECK)
}

impl Lock {
    /// The fencing token, which is greater than that of every earlier holder. Renewals do not change it. Another system
    /// can refuse requests with a lower token than it has seen.
    pub fn token(&self) -> Revision {
        self.token
    }

    /// The condition that lets a [payment](crate::books::Payment::conditions) commit only while this acquisition holds
    /// the lock. It stays valid across renewals.
    pub fn condition(&self) -> Check {
        Check::Is(self.own_value())
    }

    /// As [`Lock::condition`], for [`Client::transact`](crate::Client::transact).
    pub fn key_condition(&self) -> Condition {
        Condition::Is(self.own_value())
    }

    fn own_value(&self) -> KeyCondition {
        KeyCondition { key: self.key.clone(), value: Some(self.value.clone()) }
    }

    /// Begins the lock's lifetime again. This leaves nothing in the history.
    ///
    /// # Errors
    /// [`KeyError::LockLost`]. After [`KeyError::Unknown`], the lock may still be held: call again.
    pub async fn renew(&mut self) -> Result<(), KeyError> {
        let renewal = |lock: &Lock| lock.keys.put_expiring(lock.key.as_bytes(), lock.value.as_bytes(), lock.ttl);
        self.write(renewal).await.map_err(|failure| match failure {
            WriteFailure::Gone { .. } => KeyError::LockLost,
            WriteFailure::Other(error) => error,
        })
    }

    /// Renews the lock three times in each lifetime, for as long as the future is polled. It ends with
    /// [`KeyError::LockLost`] when the lock is gone, or a lifetime has passed without a renewal; or with the error that
    /// prevents renewals.
    pub async fn keep_alive(&mut self) -> KeyError {
        loop {
            sleep_until(self.written_at + self.ttl / 3).await;
            match timeout_at(self.written_at + self.ttl, self.renew()).await {
                Ok(Ok(())) => {}
                Ok(Err(KeyError::Unknown(_))) => sleep(MIN_RECHECK).await,
                Ok(Err(error)) => return error,
                Err(_) => return KeyError::LockLost,
            }
        }
    }

    /// Deletes the lock, unless it has another holder by now.
    ///
    /// # Errors
    /// [`KeyError::LockLost`] if it had ended before. After any other error, it ends with its lifetime at the latest.
    pub async fn release(mut self) -> Result<(), KeyError> {
        match self.write(|lock| lock.keys.delete(lock.key.as_bytes())).await {
            Ok(()) | Err(WriteFailure::Gone { may_have_written: true }) => Ok(()),
            Err(WriteFailure::Gone { may_have_written: false }) => Err(KeyError::LockLost),
            Err(WriteFailure::Other(error)) => Err(error),
        }
    }

    /// Writes the key by its revision. A renewal whose response was lost has changed that revision, in this call or an
    /// earlier one, so only the value tells whether the lock is still held.
    async fn write(&mut self, write: impl Fn(&Lock) -> KeyWrite) -> Result<(), WriteFailure> {
        let mut may_have_written = false;
        for _ in 0..MAX_WRITES {
            let sent_at = Instant::now();
            match write(self).if_revision(self.revision).await {
                Ok(revision) => {
                    self.revision = revision;
                    self.written_at = sent_at;
                    return Ok(());
                }
                Err(KeyError::ConditionFailed) => {}
                Err(KeyError::Unknown(_)) => may_have_written = true,
                Err(error) => return Err(WriteFailure::Other(error)),
            }
            let entry = self.keys.get(self.key.as_bytes()).await.map_err(WriteFailure::Other)?;
            let own = entry.filter(|entry| entry.value == self.value);
            self.revision = own.ok_or(WriteFailure::Gone { may_have_written })?.revision;
        }
        Err(WriteFailure::Other(crate::Status::Unknown.into()))
    }
}

enum WriteFailure {
    /// The key is missing, or has another holder.
    Gone {
        may_have_written: bool,
    },
    Other(KeyError),
}
