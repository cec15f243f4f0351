//! Sends the request of one row, and converts its response for the report.

use std::time::{Duration, Instant};

use drachma_client::books;
use drachma_client::{Answer, Client, Level, LevelError, ReadAnswer, ReadAtLevel, ReadError, Session, Status};
use drachma_protocol::model::{Account, Operation, Reply as Found};

use super::identity::Work;
use super::report::Amount;

/// Interval between retries of a row without a deadline.
const AGAIN: Duration = Duration::from_millis(100);

/// The response to a row.
pub(super) struct Answered {
    pub(super) index: usize,
    pub(super) reply: Reply,
    pub(super) latency: Duration,
}

/// The client's response. Rows go through a session only if the scenario names consistency levels.
pub(super) enum Reply {
    Write(Answer),
    Read(ReadAnswer),
    /// The answer, and whether the consistency level was met.
    LeveledWrite(Answer, bool),
    LeveledRead(Result<ReadAtLevel, ReadError>),
    /// The level does not allow the row.
    Refused(LevelError),
}

impl Reply {
    pub(super) fn is_write(&self) -> bool {
        !matches!(self, Reply::Read(_) | Reply::LeveledRead(_))
    }
}

/// A row in flight.
pub(super) struct Asked {
    pub(super) index: usize,
    pub(super) level: Level,
    pub(super) work: Work,
    pub(super) deadline: Option<Duration>,
}

impl Asked {
    /// Sends the row. Without a deadline, retries until there is a response that satisfies the level.
    pub(super) async fn ask(self, client: Client, session: Option<Session>) -> Answered {
        let sent_at = Instant::now();
        let mut earlier_attempts = 0;
        loop {
            let mut reply = match &session {
                Some(session) => self.leveled(session).await,
                None => self.linearizable(&client).await,
            };
            let (attempts, is_final) = match &mut reply {
                Reply::Write(answer) | Reply::LeveledWrite(answer, _) => {
                    let is_final = answer.status.is_final() || answer.status == Status::Accepted;
                    (Some(&mut answer.attempts), is_final)
                }
                Reply::Read(answer) => (Some(&mut answer.attempts), answer.account.is_ok()),
                Reply::LeveledRead(read) => (None, !matches!(read, Err(ReadError::Status(_)))),
                Reply::Refused(_) => (None, true),
            };
            if let Some(attempts) = attempts {
                *attempts = attempts.saturating_add(earlier_attempts);
                earlier_attempts = *attempts;
            }
            if is_final || self.deadline.is_some() {
                return Answered { index: self.index, reply, latency: sent_at.elapsed() };
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn linearizable(&self, client: &Client) -> Reply {
        match &self.work {
            Work::Read(account) => Reply::Read(client.read(*account, self.deadline).await),
            Work::Transfer(transfer) => Reply::Write(client.transfer(*transfer, self.deadline).await),
        }
    }

    async fn leveled(&self, session: &Session) -> Reply {
        match &self.work {
            Work::Read(account) => {
                Reply::LeveledRead(session.query(&[Operation::Read(*account)], self.level, self.deadline).await)
            }
            Work::Transfer(transfer) => match session.transfer(*transfer, self.level, self.deadline).await {
                Ok(done) => Reply::LeveledWrite(done.answer, done.level_met),
                Err(error) => Reply::Refused(error),
            },
        }
    }
}

/// A response as the report shows it.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) name: &'static str,
    pub(super) reason: Option<String>,
    pub(super) value: Option<Amount>,
    pub(super) attempts: Option<u32>,
    pub(super) replayed: bool,
    pub(super) level_met: Option<bool>,
    /// In microseconds.
    pub(super) age: Option<u64>,
}

impl From<&Reply> for Outcome {
    fn from(reply: &Reply) -> Outcome {
        match reply {
            Reply::Write(answer) => Outcome::of_write(answer),
            Reply::LeveledWrite(answer, met) => Outcome { level_met: Some(*met), ..Outcome::of_write(answer) },
            Reply::Read(answer) => Outcome { attempts: Some(answer.attempts), ..Outcome::of_read(answer.account) },
            Reply::LeveledRead(Ok(read)) => {
                let account = match read.replies.first() {
                    Some(Found::Account(account)) => Some(*account),
                    _ => None,
                };
                let age = read.age.map(|age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
                Outcome { level_met: Some(read.level_met), age, ..Outcome::of_read(Ok(account)) }
            }
            Reply::LeveledRead(Err(ReadError::Status(status))) => Outcome::of_read(Err(*status)),
            Reply::LeveledRead(Err(ReadError::Differ(group))) => {
                Outcome { name: "rejected", reason: Some(format!("replicas_of_{group}_differ")), ..Outcome::default() }
            }
            Reply::Refused(LevelError::SeveralGroups) => {
                Outcome { name: "rejected", reason: Some("several_groups".to_owned()), ..Outcome::default() }
            }
        }
    }
}

impl Outcome {
    fn of_write(answer: &Answer) -> Outcome {
        let (name, reason) = words(answer.status);
        let attempts = Some(answer.attempts);
        let replayed = answer.replayed;
        Outcome { name, reason, attempts, replayed, ..Outcome::default() }
    }

    fn of_read(account: Result<Option<Account>, Status>) -> Outcome {
        let (name, reason, value) = match account {
            Ok(Some(account)) => ("ok", None, Some(Amount(books::Amount::signed(account.balance(), 0)))),
            Ok(None) => ("rejected", Some("no_such_account".to_owned()), None),
            Err(status) => (words(status).0, words(status).1, None),
        };
        Outcome { name, reason, value, ..Outcome::default() }
    }
}

fn words(status: Status) -> (&'static str, Option<String>) {
    let reason = match status {
        Status::Rejected(reason) => Some(reason.to_string()),
        Status::IdConflict(other) => other.map(|other| format!("other_{}", Status::from(other).name())),
        _ => None,
    };
    (status.name(), reason)
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::Slot;
    use drachma_protocol::model::Reason;

    use super::*;

    #[test]
    fn answers_are_told_in_one_vocabulary() {
        let write = |status| Outcome::from(&Reply::Write(Answer { status, replayed: true, attempts: 2 }));
        let rejected = write(Status::Rejected(Reason::ExceedsCredits));
        assert_eq!((rejected.name, rejected.reason.as_deref()), ("rejected", Some("exceeds_credits")));
        assert_eq!((rejected.attempts, rejected.replayed), (Some(2), true));
        assert_eq!(write(Status::Unavailable).name, "unavailable");
        let read = |account| Outcome::from(&Reply::Read(ReadAnswer { account, slot: Slot(1), attempts: 1 }));
        let account = Account { debits_posted: 7, credits_posted: 2, ..Account::default() };
        let ok = read(Ok(Some(account)));
        assert_eq!((ok.name, ok.value.map(|value| value.0.to_string())), ("ok", Some("-5".to_owned())));
        let missing = read(Ok(None));
        assert_eq!((missing.name, missing.reason.as_deref()), ("rejected", Some("no_such_account")));
        assert_eq!(read(Err(Status::Unknown)).name, "unknown");
    }
}
