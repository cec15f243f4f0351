//! `drachma get`, `put`, `del`, `append`, `cas`, `add`, `scan`, `mget`, `mput` and `swap`.

use clap::{Args, Subcommand};
use drachma_client::ReadAtLevel;
use drachma_formats::bytes::{self, to_hex};
use drachma_formats::json::{Data, Entry, Table};
use drachma_formats::transaction::fault;
use drachma_formats::transaction::fields::{KeyNumber, KeyValue, OneKey, TwoKeys, WrittenKey, WrittenValue};
use drachma_protocol::model::{Condition, Key, KeyIs, Operation, Put, Reply, SCAN_LIMIT, Scan, Transaction, Value};

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::{LevelArgs, Requests, Unread, WriteArgs};
use crate::cli::output::{self, Format};
use crate::cli::{Context, raw, text};

/// The commands for keys. In a transaction they are operations.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Read a key
    Get {
        #[command(flatten)]
        key: OneKey,
        #[command(flatten)]
        request: ReadArgs,
    },
    /// Set a key
    Put {
        #[command(flatten)]
        put: KeyValue,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Delete a key
    #[command(alias = "delete")]
    Del {
        #[command(flatten)]
        key: OneKey,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Append to a key's value, and print the new length
    Append {
        #[command(flatten)]
        put: KeyValue,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Set a key if it has the expected value
    Cas {
        #[command(flatten)]
        cas: CasArgs,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Add to a counter, and print the new value
    #[command(after_help = "A key that does not exist counts as 0.")]
    Add {
        #[command(flatten)]
        add: KeyNumber,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// List a range of keys, in order
    #[command(after_help = "All keys in a range share the part before the first `/`.")]
    Scan {
        #[command(flatten)]
        scan: ScanArgs,
        #[command(flatten)]
        request: ReadArgs,
    },
    /// Read several keys as one consistent snapshot
    Mget {
        /// The keys
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<WrittenKey>,
        #[command(flatten)]
        request: ReadArgs,
    },
    /// Set several keys atomically
    Mput {
        #[command(flatten)]
        puts: MputArgs,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Swap the values of two keys
    Swap {
        #[command(flatten)]
        swap: TwoKeys,
        #[command(flatten)]
        request: WriteArgs,
    },
}

/// The options of a command that reads keys.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReadArgs {
    /// Show values as hexadecimal digits
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    at: LevelArgs,
}

impl ReadArgs {
    fn entry(&self, key: Data, value: Option<&Value>) -> Entry {
        Entry { key, value: Data::value(value).hex_if(self.hex) }
    }
}

/// `drachma cas`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CasArgs {
    /// The key
    key: WrittenKey,
    /// The expected value and the new one; with --absent only the new one
    #[arg(required = true, num_args = 1..=2, value_names = ["EXPECTED", "VALUE"])]
    values: Vec<WrittenValue>,
    /// The key must not exist
    #[arg(long)]
    absent: bool,
    /// The values are given as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

/// `drachma scan`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ScanArgs {
    /// First key of the range
    from: String,
    /// End of the range, exclusive [default: all keys that share the part before the first `/`]
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    /// Keys are hexadecimal digits, both given and shown: for keys that are not text
    #[arg(long)]
    hex_keys: bool,
    /// Maximum number of keys
    #[arg(long, value_name = "N", default_value_t = SCAN_LIMIT, value_parser = scan_limit)]
    limit: u32,
}

fn scan_limit(text: &str) -> Result<u32, String> {
    let limit = text.parse().ok().filter(|limit| (1..=SCAN_LIMIT).contains(limit));
    limit.ok_or_else(|| format!("expected 1 to {SCAN_LIMIT}"))
}

/// `drachma mput`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MputArgs {
    /// A key and its value, any number of times
    #[arg(required = true, num_args = 2.., value_name = "KEY VALUE")]
    pairs: Vec<String>,
    /// The values are given as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

impl KeyCommand {
    /// Adds its conditions and operations to a transaction.
    ///
    /// # Errors
    /// If a value is invalid or missing.
    pub(crate) fn add_to(self, transaction: &mut Transaction) -> Result<(), String> {
        let operations = &mut transaction.operations;
        match self {
            KeyCommand::Get { key: OneKey { key }, .. } => operations.push(Operation::Get(key.0)),
            KeyCommand::Put { put, .. } => operations.push(Operation::Put(put.put()?)),
            KeyCommand::Del { key: OneKey { key }, .. } => operations.push(Operation::Delete(key.0)),
            KeyCommand::Append { put, .. } => operations.push(Operation::Append(put.put()?)),
            KeyCommand::Cas { cas, .. } => {
                let (condition, put) = cas.condition_and_put()?;
                transaction.conditions.push(condition);
                operations.push(put);
            }
            KeyCommand::Add { add, .. } => operations.push(Operation::Add(add.add())),
            KeyCommand::Scan { scan, .. } => operations.push(Operation::Scan(scan.scan()?)),
            KeyCommand::Mget { keys, .. } => operations.extend(keys.into_iter().map(|key| Operation::Get(key.0))),
            KeyCommand::Mput { puts, .. } => operations.extend(puts.puts()?),
            KeyCommand::Swap { swap, .. } => operations.push(Operation::Swap(swap.swap())),
        }
        Ok(())
    }
}

impl CasArgs {
    fn condition_and_put(mut self) -> Result<(Condition, Operation), String> {
        let new = self.values.pop();
        let expected = self.values.pop();
        let (key, hex) = (self.key.0, self.hex);
        match (new, expected, self.absent) {
            (Some(new), expected, absent) if expected.is_none() == absent => {
                let expected = expected.map(|expected| expected.value(hex)).transpose()?;
                let condition = Condition::Is(KeyIs { key: key.clone(), value: expected });
                Ok((condition, Operation::Put(Put { key, value: new.value(hex)? })))
            }
            (_, _, true) => Err("with --absent, `cas` takes KEY VALUE".to_owned()),
            (_, _, false) => Err("`cas` takes KEY EXPECTED VALUE, or KEY VALUE with --absent".to_owned()),
        }
    }
}

impl ScanArgs {
    fn scan(&self) -> Result<Scan, String> {
        let key = |text: &String| if self.hex_keys { bytes::key_of(bytes::from_hex(text)?) } else { bytes::key(text) };
        let (from, to) = (key(&self.from)?, self.to.as_ref().map(key).transpose()?);
        if to.as_ref().is_some_and(|to| *to <= from) {
            return Err("the range is empty: --to must be after its first key".to_owned());
        }
        Ok(Scan { from, to, limit: self.limit })
    }
}

impl MputArgs {
    fn puts(&self) -> Result<Vec<Operation>, String> {
        if !self.pairs.len().is_multiple_of(2) {
            return Err("`mput` takes KEY VALUE, any number of times; the last key has no value".to_owned());
        }
        let put = |pair: &[String]| {
            let value = WrittenValue::from(pair[1].as_str()).value(self.hex)?;
            Ok(Operation::Put(Put { key: bytes::key(&pair[0])?, value }))
        };
        self.pairs.chunks_exact(2).map(put).collect()
    }
}

/// Runs a command for keys.
///
/// # Errors
/// Exit status 2 if it is invalid, 1 if a write is rejected, 3 if a read has no result in time or the outcome of a write is
/// unknown. In that case the command that gets a final answer is printed.
pub(crate) async fn keys(context: &Context, command: &KeyCommand) -> Outcome {
    match command {
        KeyCommand::Get { key, request } => get(context, &key.key.0, request).await,
        KeyCommand::Mget { keys, request } => mget(context, keys, request).await,
        KeyCommand::Scan { scan, request } => self::scan(context, scan, request).await,
        KeyCommand::Put { request, .. }
        | KeyCommand::Del { request, .. }
        | KeyCommand::Append { request, .. }
        | KeyCommand::Cas { request, .. }
        | KeyCommand::Add { request, .. }
        | KeyCommand::Mput { request, .. }
        | KeyCommand::Swap { request, .. } => write(context, command, request).await,
    }
}

/// Exit status 1 if the key does not exist.
async fn get(context: &Context, key: &Key, request: &ReadArgs) -> Outcome {
    let requests = Requests::open(context, &request.at)?;
    let read = query(&requests, vec![Operation::Get(key.clone())]).await?;
    let value = match &read.replies[..] {
        [Reply::Value(Some(value))] => value,
        _ => return Err(Failure::failed(format!("key {} does not exist", output::visible_bytes(key.as_bytes())))),
    };
    if context.format == Format::Json {
        print(context, &requests, &read, [request.entry(Data::key(key), Some(value))], None)?;
    } else {
        requests.freshness(&read);
        let bytes = value.as_bytes();
        if request.hex { output::line(to_hex(bytes)) } else { output::value(bytes) }?;
    }
    Ok(requests.exit(Exit::Done, read.level_met))
}

/// Prints keys with their values, and remarks on the level. `next` is where the next page begins.
fn print(
    context: &Context,
    requests: &Requests<'_>,
    read: &ReadAtLevel,
    entries: impl IntoIterator<Item = Entry>,
    next: Option<Data>,
) -> Result<(), Failure> {
    let table = Table::of(entries).with(requests.freshness(read));
    Ok(output::page(context.format, table, next.map(Into::into))?)
}

/// Exit status 1 if the values are too large together.
async fn mget(context: &Context, keys: &[WrittenKey], request: &ReadArgs) -> Outcome {
    let requests = Requests::open(context, &request.at)?;
    let read = query(&requests, keys.iter().map(|key| Operation::Get(key.0.clone())).collect()).await?;
    let row = |(key, reply): (&WrittenKey, &Reply)| {
        let value = if let Reply::Value(value) = reply { value.as_ref() } else { None };
        request.entry(Data::key(&key.0), value)
    };
    print(context, &requests, &read, keys.iter().zip(&read.replies).map(row), None)?;
    Ok(requests.exit(Exit::Done, read.level_met))
}

async fn scan(context: &Context, args: &ScanArgs, request: &ReadArgs) -> Outcome {
    let scan = args.scan().map_err(Failure::usage)?;
    let requests = Requests::open(context, &request.at)?;
    let read = query(&requests, vec![Operation::Scan(scan)]).await?;
    let Some(Reply::Rows(found)) = read.replies.first() else {
        return Err(Failure::unavailable("unexpected response from a node; does it run another version?"));
    };
    let name = |key: &Key| Data::key(key).hex_if(args.hex_keys);
    let rows = found.rows.iter().map(|(key, value)| request.entry(name(key), Some(value)));
    print(context, &requests, &read, rows, found.next.as_ref().map(name))?;
    if let Some(next) = &found.next {
        let word = if args.hex_keys { None } else { text::word(next.as_bytes()) };
        output::remark(match word {
            Some(word) => format!("More keys exist; continue from {word}"),
            None => format!("More keys exist; continue with --hex-keys from {}", to_hex(next.as_bytes())),
        });
    }
    Ok(requests.exit(Exit::Done, read.level_met))
}

async fn query(requests: &Requests<'_>, operations: Vec<Operation>) -> Result<ReadAtLevel, Failure> {
    let transaction = Transaction { operations, ..Transaction::default() };
    if let Some(fault) = fault(&transaction) {
        return Err(Failure::usage(fault));
    }
    let read = requests.query(&transaction.operations).await.map_err(|unread| match unread {
        Unread::Status(status) => raw::not_read(status),
        Unread::Failure(failure) => failure,
    })?;
    if read.replies.len() == transaction.operations.len() {
        Ok(read)
    } else {
        Err(Failure::unavailable("unexpected response from a node; does it run another version?"))
    }
}

async fn write(context: &Context, command: &KeyCommand, request: &WriteArgs) -> Outcome {
    let mut transaction = Transaction { id: raw::id(request.id), ..Transaction::default() };
    command.clone().add_to(&mut transaction).map_err(Failure::usage)?;
    let requests = Requests::open(context, &request.at)?;
    let done = raw::carry_out(&requests, &transaction).await?;
    let reply = done.answer.replies.as_deref().and_then(<[Reply]>::first);
    raw::outcome(context, &requests, (&transaction, &done), reply).await
}
