//! Applies `--level` and `--session` to a command.

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::Args;
use drachma_client::{
    Answer, Level, LevelError, ReadAtLevel, ReadError, Session, SessionToken, TransactionAnswer, WithLevel,
};
use drachma_formats::json::{Age, Freshness, Optional};
use drachma_formats::literals::read;
use drachma_formats::text_file;
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Operation, Transaction, Transfer};

use super::Context;
use super::exit::{Exit, Failure};
use super::output::{self, Format};

/// The consistency level and the session of a command.
#[derive(Args, Clone, Debug, Default)]
pub struct LevelArgs {
    /// Consistency level: linearizable (quorum), all (every replica), session (ryw: reads this session's own writes) or
    /// any (eventual: reads may be old, and a failover may lose writes) [default: linearizable; with --session:
    /// session]
    #[arg(long, value_name = "LEVEL")]
    pub level: Option<Level>,
    /// File with the session token, so that later commands see this session's writes; created if it does not exist
    #[arg(long, value_name = "FILE", value_parser = super::files::local())]
    pub session: Option<PathBuf>,
}

impl LevelArgs {
    /// Rejects a session or a level other than linearizable, which the named API does not support.
    pub(crate) fn require_linearizable(&self, context: &Context) -> Result<(), Failure> {
        let level = self.level.or(context.default_consistency.level).unwrap_or_default();
        if level == Level::Linearizable && self.session.is_none() && context.default_consistency.session.is_none() {
            return Ok(());
        }
        Err(Failure::usage(
            "requests with names or past dates are always linearizable: leave out --level and --session",
        ))
    }
}

/// The options of a command that writes.
#[derive(Args, Clone, Debug, Default)]
pub struct WriteArgs {
    /// Transaction id: 1 to 32 hexadecimal digits or a UUID. It belongs to the first account or key: a retry with
    /// the same id and the same first account or key takes effect only once [default: a new id]
    #[arg(long, value_parser = read::<TransferId>)]
    pub id: Option<TransferId>,
    /// The consistency level and the session
    #[command(flatten)]
    pub consistency: LevelArgs,
}

/// Sends the requests of one command at its consistency level, and keeps its session file up to date.
pub(crate) struct RequestSender<'a> {
    pub(crate) context: &'a Context,
    level: Level,
    /// `None` at the linearizable level without `--session`, which saves a request.
    session: Option<Session>,
    file: Option<&'a Path>,
}

pub(crate) enum ReadFailure {
    /// The caller chooses the message.
    Status(drachma_client::Status),
    /// A failure to report unchanged.
    Failure(Failure),
}

impl<'a> RequestSender<'a> {
    /// Reads the session token, if there is one.
    ///
    /// # Errors
    /// Exit status 2 if it is invalid or belongs to another cluster.
    pub(crate) fn open(context: &'a Context, args: &'a LevelArgs) -> Result<RequestSender<'a>, Failure> {
        let file = args.session.as_deref().or(context.default_consistency.session.as_deref());
        let default_level = if file.is_some() { Level::Session } else { Level::Linearizable };
        let level = args.level.or(context.default_consistency.level).unwrap_or(default_level);
        let session = match file {
            Some(file) => Some(resume(context, file)?),
            None => (level != Level::Linearizable).then(|| context.client.session()),
        };
        Ok(RequestSender { context, level, session, file })
    }

    pub(crate) fn level(&self) -> Level {
        self.level
    }

    /// Whether there is a session file, or a level other than linearizable.
    pub(crate) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    pub(crate) async fn transfer(&self, transfer: Transfer) -> Result<WithLevel<Answer>, Failure> {
        let client = &self.context.client;
        let timeout = Some(self.context.timeout);
        let Some(session) = &self.session else {
            return Ok(WithLevel { answer: client.transfer(transfer, timeout).await, level_met: true });
        };
        self.warn_of_weak_write();
        let done = session.transfer(transfer, self.level, timeout).await.map_err(refused)?;
        self.save_session()?;
        Ok(done)
    }

    pub(crate) async fn transact(&self, transaction: &Transaction) -> Result<WithLevel<TransactionAnswer>, Failure> {
        let client = &self.context.client;
        let timeout = Some(self.context.timeout);
        let Some(session) = &self.session else {
            return Ok(WithLevel { answer: client.transact(transaction, timeout).await, level_met: true });
        };
        self.warn_of_weak_write();
        let done = session.transact(transaction, self.level, timeout).await.map_err(refused)?;
        self.save_session()?;
        Ok(done)
    }

    pub(crate) async fn query(&self, operations: &[Operation]) -> Result<ReadAtLevel, ReadFailure> {
        let client = &self.context.client;
        let timeout = Some(self.context.timeout);
        let Some(session) = &self.session else {
            let replies = client.query(operations, timeout).await.map_err(ReadFailure::Status)?;
            return Ok(ReadAtLevel { replies, slots: Default::default(), age: None, level_met: true });
        };
        let read = session.query(operations, self.level, timeout).await.map_err(|error| match error {
            ReadError::Status(status) => ReadFailure::Status(status),
            ReadError::Differ(group) => ReadFailure::Failure(Failure::failed(format!(
                "replicas of {group} have different values at the same version; `drachma cluster audit` shows which"
            ))),
        })?;
        self.save_session().map_err(ReadFailure::Failure)?;
        Ok(read)
    }

    /// Warns about the meaning of level `any` for a write, before it is sent.
    fn warn_of_weak_write(&self) {
        if self.level == Level::Any {
            output::remark("level any: only the leader's own disk has it yet; a failover may lose it");
        }
    }

    fn save_session(&self) -> Result<(), Failure> {
        let (Some(session), Some(file)) = (&self.session, self.file) else { return Ok(()) };
        write(file, &session.token()).map_err(|error| Failure::usage(format!("{}: {error}", file.display())))
    }

    /// The output field `level_met`. It is present at level `all`, and whenever the level was not met.
    pub(crate) fn level_met(&self, met: bool) -> Optional<bool> {
        Optional((self.level == Level::All || !met).then_some(met))
    }

    /// The command's exit status: the request's own `exit`, unless the consistency level was not `met`, which this also
    /// reports.
    pub(crate) fn exit(&self, exit: Exit, met: bool) -> Exit {
        if met || exit == Exit::Unavailable {
            return exit;
        }
        match self.level {
            Level::All => output::remark("level not met: not every replica had it in time; the outcome is final"),
            _ => output::remark("the session was not updated: its later reads may miss this write"),
        }
        Exit::Unavailable
    }

    /// How current a read is. For a table, this prints the age as a remark instead of returning it.
    pub(crate) fn freshness(&self, read: &ReadAtLevel) -> Freshness {
        Freshness { age_us: Optional(self.age(read)), level_met: self.level_met(read.level_met) }
    }

    fn age(&self, read: &ReadAtLevel) -> Option<Age> {
        if self.level != Level::Any {
            return None;
        }
        let age = read.age.map(|age| age.as_micros() as u64);
        if self.context.format == Format::Table {
            match age {
                Some(age) => output::remark(format!("at most {}.{:03} ms old", age / 1000, age % 1000)),
                None => output::remark("age unknown"),
            }
            return None;
        }
        Some(Age(age))
    }
}

fn refused(error: LevelError) -> Failure {
    Failure::usage(error)
}

fn resume(context: &Context, file: &Path) -> Result<Session, Failure> {
    let invalid = |reason: &dyn std::fmt::Display| Failure::usage(format!("{}: {reason}", file.display()));
    if !file.try_exists().map_err(|error| invalid(&error))? {
        return Ok(context.client.session());
    }
    let text = text_file::read(file).map_err(Failure::usage)?;
    let token: SessionToken = text.trim().parse().map_err(|error| invalid(&error))?;
    context.client.resume(token).map_err(|error| invalid(&error))
}

/// Replaces the session file atomically, because a partly written token would be invalid.
fn write(file: &Path, token: &SessionToken) -> std::io::Result<()> {
    let mut name = file.as_os_str().to_owned();
    name.push(".new");
    let temporary = Path::new(&name);
    let mut out = super::files::create_private(temporary)?;
    writeln!(out, "{token}")?;
    out.sync_all()?;
    std::fs::rename(temporary, file)
}
