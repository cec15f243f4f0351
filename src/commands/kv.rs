//! `drachma kv`: reads and writes keys.

use clap::{Args, Subcommand};
use drachma_client::ReadAtLevel;
use drachma_formats::bytes::{self, to_hex};
use drachma_formats::json::{ByteString, Entry, Freshness, Table};
use drachma_http::json::responses;
use drachma_protocol::model::{
    Add, Condition, Key, KeyCondition, Operation, Put, Reply, SCAN_LIMIT, Scan, Swap, Transaction, Value,
};
use serde::Serialize;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::level::{LevelArgs, ReadFailure, RequestSender, WriteArgs};
use crate::cli::output::{self, Format};
use crate::cli::{Context, raw, text};

/// The commands for keys.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Read a key
    Get {
        /// The key
        #[arg(value_parser = bytes::key)]
        key: Key,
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
    Del {
        /// The key
        #[arg(value_parser = bytes::key)]
        key: Key,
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
        /// The key
        #[arg(value_parser = bytes::key)]
        key: Key,
        /// The number to add; may be negative
        #[arg(allow_negative_numbers = true)]
        number: i64,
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
        #[arg(required = true, value_name = "KEY", value_parser = bytes::key)]
        keys: Vec<Key>,
        #[command(flatten)]
        request: ReadArgs,
    },
    /// Set several keys atomically, if all conditions hold
    Mput {
        #[command(flatten)]
        puts: MputArgs,
        #[command(flatten)]
        request: WriteArgs,
    },
    /// Swap the values of two keys
    Swap {
        /// A key
        #[arg(value_name = "KEY", value_parser = bytes::key)]
        left: Key,
        /// Another key
        #[arg(value_name = "KEY", value_parser = bytes::key)]
        right: Key,
        #[command(flatten)]
        request: WriteArgs,
    },
}

/// The arguments of `put` and `append`.
#[derive(Args, Clone, Debug)]
pub(crate) struct KeyValue {
    /// The key
    #[arg(value_parser = bytes::key)]
    key: Key,
    /// The value; put `--` before one that begins with `-`
    value: String,
    /// The value is given as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

impl KeyValue {
    fn put(self) -> Result<Put, String> {
        Ok(Put { key: self.key, value: value(&self.value, self.hex)? })
    }
}

fn value(text: &str, is_hex: bool) -> Result<Value, String> {
    if is_hex { bytes::value_of(bytes::from_hex(text)?) } else { bytes::value_of(text) }
}

/// The options of a command that reads keys.
#[derive(Args, Clone, Debug)]
pub(crate) struct ReadArgs {
    /// Show values as hexadecimal digits
    #[arg(long)]
    hex: bool,
    #[command(flatten)]
    consistency: LevelArgs,
}

/// `drachma kv cas`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CasArgs {
    /// The key
    #[arg(value_parser = bytes::key)]
    key: Key,
    /// The expected value and the new one; with --absent only the new one
    #[arg(required = true, num_args = 1..=2, value_names = ["EXPECTED", "VALUE"])]
    values: Vec<String>,
    /// The key must not exist
    #[arg(long)]
    absent: bool,
    /// The values are given as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

/// `drachma kv scan`.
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

/// `drachma kv mput`.
#[derive(Args, Clone, Debug)]
pub(crate) struct MputArgs {
    /// A key and its value, any number of times
    #[arg(required = true, num_args = 2.., value_name = "KEY VALUE")]
    pairs: Vec<String>,
    /// Only if this key has this value; may be repeated
    #[arg(long = "if", num_args = 2, value_names = ["KEY", "VALUE"])]
    expected: Vec<String>,
    /// Only if this key does not exist; may be repeated
    #[arg(long, value_name = "KEY", value_parser = bytes::key)]
    if_absent: Vec<Key>,
    /// The values are given as hexadecimal digits
    #[arg(long)]
    hex: bool,
}

impl KeyCommand {
    /// Adds its conditions and operations to a transaction.
    ///
    /// # Errors
    /// If a value is invalid or missing.
    fn add_to(self, transaction: &mut Transaction) -> Result<(), String> {
        let operations = &mut transaction.operations;
        match self {
            KeyCommand::Get { key, .. } => operations.push(Operation::Get(key)),
            KeyCommand::Put { put, .. } => operations.push(Operation::Put(put.put()?)),
            KeyCommand::Del { key, .. } => operations.push(Operation::Delete(key)),
            KeyCommand::Append { put, .. } => operations.push(Operation::Append(put.put()?)),
            KeyCommand::Cas { cas, .. } => {
                let (condition, put) = cas.condition_and_put()?;
                transaction.conditions.push(condition);
                operations.push(put);
            }
            KeyCommand::Add { key, number, .. } => operations.push(Operation::Add(Add { key, delta: number })),
            KeyCommand::Scan { scan, .. } => operations.push(Operation::Scan(scan.scan()?)),
            KeyCommand::Mget { keys, .. } => operations.extend(keys.into_iter().map(Operation::Get)),
            KeyCommand::Mput { puts, .. } => {
                transaction.conditions.extend(puts.conditions()?);
                operations.extend(puts.puts()?);
            }
            KeyCommand::Swap { left, right, .. } => operations.push(Operation::Swap(Swap { left, right })),
        }
        Ok(())
    }
}

impl CasArgs {
    fn condition_and_put(mut self) -> Result<(Condition, Operation), String> {
        let new = self.values.pop();
        let expected = self.values.pop();
        let CasArgs { key, hex, .. } = self;
        match (new, expected, self.absent) {
            (Some(new), expected, absent) if expected.is_none() == absent => {
                let expected = expected.map(|expected| value(&expected, hex)).transpose()?;
                let condition = Condition::Is(KeyCondition { key: key.clone(), value: expected });
                Ok((condition, Operation::Put(Put { key, value: value(&new, hex)? })))
            }
            (_, _, true) => Err("with --absent, `kv cas` takes KEY VALUE".to_owned()),
            (_, _, false) => Err("`kv cas` takes KEY EXPECTED VALUE, or KEY VALUE with --absent".to_owned()),
        }
    }
}

impl ScanArgs {
    fn scan(&self) -> Result<Scan, String> {
        let key = |text: &String| if self.hex_keys { bytes::key_of(bytes::from_hex(text)?) } else { bytes::key(text) };
        let from = key(&self.from)?;
        let to = self.to.as_ref().map(key).transpose()?;
        if to.as_ref().is_some_and(|to| *to <= from) {
            return Err("the range is empty: --to must be after its first key".to_owned());
        }
        Ok(Scan { from, to, limit: self.limit })
    }
}

impl MputArgs {
    fn conditions(&self) -> Result<Vec<Condition>, String> {
        let mut expected = Vec::new();
        for [key, text] in self.expected.as_chunks().0 {
            expected.push(KeyCondition { key: bytes::key(key)?, value: Some(value(text, self.hex)?) });
        }
        expected.extend(self.if_absent.iter().map(|key| KeyCondition { key: key.clone(), value: None }));
        Ok(expected.into_iter().map(Condition::Is).collect())
    }

    fn puts(&self) -> Result<Vec<Operation>, String> {
        if !self.pairs.len().is_multiple_of(2) {
            return Err("`kv mput` takes KEY VALUE, any number of times; the last key has no value".to_owned());
        }
        let put = |pair: &[String; 2]| {
            let value = value(&pair[1], self.hex)?;
            Ok(Operation::Put(Put { key: bytes::key(&pair[0])?, value }))
        };
        self.pairs.as_chunks().0.iter().map(put).collect()
    }
}

/// Runs a command for keys.
///
/// # Errors
/// Exit status 2 if it is invalid, 1 if a write is rejected, 3 if a read has no result in time or the outcome of a
/// write is unknown. In that case the command that gets a final answer is printed.
pub(crate) async fn keys(context: &Context, command: &KeyCommand) -> Outcome {
    match command {
        KeyCommand::Get { key, request } => get(context, key, request).await,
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
    let requests = RequestSender::open(context, &request.consistency)?;
    let read = query(&requests, vec![Operation::Get(key.clone())]).await?;
    let value = match &read.replies[..] {
        [Reply::Value(Some(value))] => value,
        _ => return Err(Failure::failed(format!("key {} does not exist", output::printable_bytes(key.as_bytes())))),
    };
    if context.format == Format::Json {
        Page::of(vec![(key, Some(value))], request).print(context.format, requests.freshness(&read))?;
    } else {
        // This prints the age of a read at the level `any`.
        requests.freshness(&read);
        let bytes = value.as_bytes();
        if request.hex { output::line(to_hex(bytes)) } else { output::value(bytes) }?;
    }
    Ok(requests.exit(Exit::Done, read.level_met))
}

/// Keys with their values, and how to show them.
struct Page<'a> {
    entries: Vec<(&'a Key, Option<&'a Value>)>,
    next: Option<&'a Key>,
    hex_keys: bool,
    hex_values: bool,
}

/// A key in JSON. The entry's member `hex` also applies to `next`.
#[derive(Serialize)]
struct JsonEntry<'a> {
    #[serde(flatten)]
    entry: responses::KeyValue,
    #[serde(flatten)]
    freshness: &'a Freshness,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl<'a> Page<'a> {
    fn of(entries: Vec<(&'a Key, Option<&'a Value>)>, request: &ReadArgs) -> Page<'a> {
        Page { entries, next: None, hex_keys: false, hex_values: request.hex }
    }

    fn print(&self, format: Format, freshness: Freshness) -> std::io::Result<()> {
        if format == Format::Table {
            let entries = self.entries.iter().map(|&(key, value)| Entry {
                key: ByteString::key(key).hex_if(self.hex_keys),
                value: ByteString::value(value).hex_if(self.hex_values),
            });
            return output::print_table(format, Table::of(entries).with(freshness));
        }
        for (index, &(key, value)) in self.entries.iter().enumerate() {
            // Only the last entry says where the next page begins.
            let next = self.next.filter(|_| index + 1 == self.entries.len()).map(Key::as_bytes);
            let mut parts = [Some(key.as_bytes()), value.map(Value::as_bytes), next].into_iter().flatten();
            let is_hex = self.hex_keys || self.hex_values || parts.any(|bytes| str::from_utf8(bytes).is_err());
            let next = next.map(|next| if is_hex { to_hex(next) } else { String::from_utf8_lossy(next).into_owned() });
            let entry = responses::KeyValue::new(key, value, is_hex);
            output::json_line(&JsonEntry { entry, freshness: &freshness, next })?;
        }
        Ok(())
    }
}

/// Exit status 1 if the values are too large together.
async fn mget(context: &Context, keys: &[Key], request: &ReadArgs) -> Outcome {
    let requests = RequestSender::open(context, &request.consistency)?;
    let read = query(&requests, keys.iter().map(|key| Operation::Get(key.clone())).collect()).await?;
    let values = read.replies.iter().map(|reply| if let Reply::Value(value) = reply { value.as_ref() } else { None });
    Page::of(keys.iter().zip(values).collect(), request).print(context.format, requests.freshness(&read))?;
    Ok(requests.exit(Exit::Done, read.level_met))
}

async fn scan(context: &Context, args: &ScanArgs, request: &ReadArgs) -> Outcome {
    let scan = args.scan().map_err(Failure::usage)?;
    let requests = RequestSender::open(context, &request.consistency)?;
    let read = query(&requests, vec![Operation::Scan(scan)]).await?;
    let Some(Reply::Rows(found)) = read.replies.first() else {
        return Err(Failure::unavailable("unexpected response from a node; does it run another version?"));
    };
    let entries = found.rows.iter().map(|(key, value)| (key, Some(value))).collect();
    let page = Page { entries, next: found.next.as_ref(), hex_keys: args.hex_keys, hex_values: request.hex };
    page.print(context.format, requests.freshness(&read))?;
    if let Some(next) = &found.next {
        let word = if args.hex_keys { None } else { text::word(next.as_bytes()) };
        output::remark(match word {
            Some(word) => format!("More keys exist; continue from {word}"),
            None => format!("More keys exist; continue with --hex-keys from {}", to_hex(next.as_bytes())),
        });
    }
    Ok(requests.exit(Exit::Done, read.level_met))
}

async fn query(requests: &RequestSender<'_>, operations: Vec<Operation>) -> Result<ReadAtLevel, Failure> {
    let transaction = Transaction { operations, ..Transaction::default() };
    if let Some(fault) = raw::validation_error(&transaction) {
        return Err(Failure::usage(fault));
    }
    let read = requests.query(&transaction.operations).await.map_err(|error| match error {
        ReadFailure::Status(status) => raw::read_failure(status),
        ReadFailure::Failure(failure) => failure,
    })?;
    if read.replies.len() == transaction.operations.len() {
        Ok(read)
    } else {
        Err(Failure::unavailable("unexpected response from a node; does it run another version?"))
    }
}

async fn write(context: &Context, command: &KeyCommand, request: &WriteArgs) -> Outcome {
    let mut transaction = Transaction { id: raw::id_or_new(request.id), ..Transaction::default() };
    command.clone().add_to(&mut transaction).map_err(Failure::usage)?;
    let requests = RequestSender::open(context, &request.consistency)?;
    let done = raw::execute(&requests, &transaction).await?;
    let reply = done.answer.replies.as_deref().and_then(<[Reply]>::first);
    raw::report_transaction(context, &requests, &transaction, &done, reply).await
}
