//! Sends the request of one row, and converts its response for the report.

use std::time::{Duration, Instant};

use drachma_client::books;
use drachma_client::{Answer, Client, Level, LevelError, ReadAnswer, ReadAtLevel, ReadError, Session, Status};
use drachma_protocol::model::{Account, Operation, Reply};

use super::report::Amount;
use super::row_ids::RowOperation;

/// Interval between retries of a row without a deadline.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct CompletedRow {
    pub(super) index: usize,
    pub(super) reply: RowReply,
    pub(super) latency: Duration,
}

/// The client's response. Rows go through a session only if the scenario names consistency levels.
pub(super) enum RowReply {
    Write(Answer),
    Read(ReadAnswer),
    SessionWrite {
        answer: Answer,
        level_met: bool,
    },
    SessionRead(Result<ReadAtLevel, ReadError>),
    /// The level does not allow the row.
    Refused(LevelError),
}

impl RowReply {
    pub(super) fn is_write(&self) -> bool {
        !matches!(self, RowReply::Read(_) | RowReply::SessionRead(_))
    }
}

pub(super) struct RowRequest {
    pub(super) index: usize,
    pub(super) level: Level,
    pub(super) operation: RowOperation,
    pub(super) deadline: Option<Duration>,
}

impl RowRequest {
    /// Sends the row. Without a deadline, retries until there is a response that satisfies the level.
    pub(super) async fn send(self, client: Client, session: Option<Session>) -> CompletedRow {
        let sent_at = Instant::now();
        let mut earlier_attempts = 0;
        loop {
            let mut reply = match &session {
                Some(session) => self.send_in_session(session).await,
                None => self.send_linearizable(&client).await,
            };
            let (attempts, is_final) = match &mut reply {
                RowReply::Write(answer) | RowReply::SessionWrite { answer, .. } => {
                    let is_final = answer.status.is_final() || answer.status == Status::Accepted;
                    (Some(&mut answer.attempts), is_final)
                }
                RowReply::Read(answer) => (Some(&mut answer.attempts), answer.account.is_ok()),
                RowReply::SessionRead(read) => (None, !matches!(read, Err(ReadError::Status(_)))),
                RowReply::Refused(_) => (None, true),
            };
            if let Some(attempts) = attempts {
                *attempts = attempts.saturating_add(earlier_attempts);
                earlier_attempts = *attempts;
            }
            if is_final || self.deadline.is_some() {
                return CompletedRow { index: self.index, reply, latency: sent_at.elapsed() };
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn send_linearizable(&self, client: &Client) -> RowReply {
        match &self.operation {
            RowOperation::Read(account) => RowReply::Read(client.read(*account, self.deadline).await),
            RowOperation::Transfer(transfer) => RowReply::Write(client.transfer(*transfer, self.deadline).await),
        }
    }

    async fn send_in_session(&self, session: &Session) -> RowReply {
        match &self.operation {
            RowOperation::Read(account) => {
                RowReply::SessionRead(session.query(&[Operation::Read(*account)], self.level, self.deadline).await)
            }
            RowOperation::Transfer(transfer) => match session.transfer(*transfer, self.level, self.deadline).await {
                Ok(done) => RowReply::SessionWrite { answer: done.answer, level_met: done.level_met },
                Err(error) => RowReply::Refused(error),
            },
        }
    }
}

/// A response as the report shows it.
#[derive(Default)]
pub(super) struct RowOutcome {
    pub(super) name: &'static str,
    pub(super) reason: Option<String>,
    pub(super) value: Option<Amount>,
    pub(super) attempts: Option<u32>,
    pub(super) replayed: bool,
    pub(super) level_met: Option<bool>,
    /// In microseconds.
    pub(super) age: Option<u64>,
}

impl From<&RowReply> for RowOutcome {
    fn from(reply: &RowReply) -> RowOutcome {
        match reply {
            RowReply::Write(answer) => RowOutcome::of_write(answer),
            RowReply::SessionWrite { answer, level_met } => {
                RowOutcome { level_met: Some(*level_met), ..RowOutcome::of_write(answer) }
            }
            RowReply::Read(answer) => {
                RowOutcome { attempts: Some(answer.attempts), ..RowOutcome::of_read(answer.account) }
            }
            RowReply::SessionRead(Ok(read)) => {
                let account = match read.replies.first() {
                    Some(Reply::Account(account)) => Some(*account),
                    _ => None,
                };
                let age = read.age.map(|age| u64::try_from(age.as_micros()).unwrap_or(u64::MAX));
                RowOutcome { level_met: Some(read.level_met), age, ..RowOutcome::of_read(Ok(account)) }
            }
            RowReply::SessionRead(Err(ReadError::Status(status))) => RowOutcome::of_read(Err(*status)),
            RowReply::SessionRead(Err(ReadError::Differ(group))) => RowOutcome {
                name: "rejected",
                reason: Some(format!("replicas_of_{group}_differ")),
                ..RowOutcome::default()
            },
            RowReply::Refused(LevelError::SeveralGroups) => {
                RowOutcome { name: "rejected", reason: Some("several_groups".to_owned()), ..RowOutcome::default() }
            }
        }
    }
}

impl RowOutcome {
    fn of_write(answer: &Answer) -> RowOutcome {
        let (name, reason) = name_and_reason(answer.status);
        let attempts = Some(answer.attempts);
        let replayed = answer.replayed;
        RowOutcome { name, reason, attempts, replayed, ..RowOutcome::default() }
    }

    fn of_read(account: Result<Option<Account>, Status>) -> RowOutcome {
        let (name, reason, value) = match account {
            Ok(Some(account)) => ("ok", None, Some(Amount(books::Amount::signed(account.balance(), 0)))),
            Ok(None) => ("rejected", Some("no_such_account".to_owned()), None),
            Err(status) => {
                let (name, reason) = name_and_reason(status);
                (name, reason, None)
            }
        };
        RowOutcome { name, reason, value, ..RowOutcome::default() }
    }
}

fn name_and_reason(status: Status) -> (&'static str, Option<String>) {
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
    fn reads_and_writes_share_their_outcome_names() {
        let write = |status| RowOutcome::from(&RowReply::Write(Answer { status, replayed: true, attempts: 2 }));
        let rejected = write(Status::Rejected(Reason::ExceedsCredits));
        assert_eq!((rejected.name, rejected.reason.as_deref()), ("rejected", Some("exceeds_credits")));
        assert_eq!((rejected.attempts, rejected.replayed), (Some(2), true));
        assert_eq!(write(Status::Unavailable).name, "unavailable");
        let read = |account| RowOutcome::from(&RowReply::Read(ReadAnswer { account, slot: Slot(1), attempts: 1 }));
        let account = Account { debits_posted: 7, credits_posted: 2, ..Account::default() };
        let ok = read(Ok(Some(account)));
        assert_eq!((ok.name, ok.value.map(|value| value.0.to_string())), ("ok", Some("-5".to_owned())));
        let missing = read(Ok(None));
        assert_eq!((missing.name, missing.reason.as_deref()), ("rejected", Some("no_such_account")));
        assert_eq!(read(Err(Status::Unknown)).name, "unknown");
    }
}
