//! Histories of other tools: the meaning of their events for registers, keys, lists and accounts.
//!
//! | operations | on |
//! |---|---|
//! | `read`, `write`, `cas` | a register, or one for each key |
//! | `get`, `put`, `append` | a key-value store of strings or lists |
//! | `read`, `append` | a list, or one for each key |
//! | `txn` of `[:r k v]`, `[:w k v]`, `[:append k v]` | several of these at once, as in Elle |
//! | `transfer`, `read` | accounts: every read has the balances of all of them |
//!
//! Written values are in the event that begins the operation; the event that ends it may repeat them, or have `true` or
//! nothing. Values read are in the event that ends the operation. A `fail` has not happened; an `info`, or an operation
//! without an end, may have. Nothing is guessed: if an event is ambiguous or has no meaning, the history is refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::HistorySize;
use super::edn::{Edn, EdnError};
use super::formats::{self, Event, Events, HistoryEventKind};
use super::linear::{KeyEffect, Operation, RegisterState};

/// Ends an element of a list in the text that represents the list.
pub(super) const ELEMENT_END: char = '\u{1f}';

/// Operations by key, and those on several keys, in parts that have no key in common.
type Parts = (BTreeMap<String, Vec<Operation>>, Vec<(String, Vec<Operation>)>);

/// A history that can be checked key by key.
#[derive(Debug)]
pub struct Registers {
    /// The operations on each key; a single register has the key "".
    pub keys: BTreeMap<String, Vec<Operation>>,
    /// Operations on several keys at once, with the names of the keys.
    pub joint: Vec<(String, Vec<Operation>)>,
    /// The operations as they stand in the file, by [`Operation::name`].
    pub sources: Vec<SourceOperation>,
    /// The initial value of a key.
    pub initial: Initial,
    pub key_count: usize,
    pub account_count: usize,
    /// The kinds of operation that are not checked, each with its count.
    pub left_out: BTreeMap<&'static str, usize>,
}

impl Registers {
    pub fn size(&self) -> HistorySize {
        HistorySize { operations: self.sources.len(), keys: self.key_count, accounts: self.account_count }
    }
}

/// The value of keys before the first operation.
#[derive(Clone, Debug)]
pub enum Initial {
    Given(RegisterState),
    /// Unknown: this value, unless the history shows another one.
    Usual {
        state: RegisterState,
        /// For each key, the time of its first write, if any, and the values of failed writes.
        tried: BTreeMap<String, AttemptedWrites>,
    },
}

/// The writes of a key, whatever their outcome.
#[derive(Clone, Debug)]
pub struct AttemptedWrites {
    /// When the first one was called.
    pub first: u64,
    /// The values of those that failed.
    pub failed: BTreeSet<Arc<str>>,
}

/// An operation as it stands in the file.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SourceOperation {
    /// The line on which it is called.
    pub call: usize,
    /// The line on which it returns, if it does.
    pub returned: Option<usize>,
    pub process: String,
    /// The operation, with its result if known.
    pub what: String,
}

/// Reads a history. `initial` is the value of every key before the first operation, in EDN; `any` if each key may have
/// a different one; nothing if it is unknown.
///
/// # Errors
/// At the first line that is not understood: see the module.
pub fn read(text: &str, initial: Option<&str>) -> Result<Registers, EdnError> {
    let Events { events, left_out } = formats::read(text)?;
    let model = Model::of(&events)?;
    let is_keyed = model != Model::Txn && model != Model::Bank && is_keyed(&events)?;
    let content = Content::of(&events, model, is_keyed)?;
    let mut reader = Reader { model, is_keyed, content, ..Reader::default() };
    for (at, event) in (0..).zip(&events) {
        reader.on_event(at, event).map_err(|what| EdnError { line: event.line, message: what })?;
    }
    for (called, at) in std::mem::take(&mut reader.open).into_values() {
        reader.end((called, at), None).map_err(|what| EdnError { line: called.line, message: what })?;
    }
    let initial =
        reader.initial(initial).map_err(|what| EdnError { line: 1, message: format!("--initial: {what}") })?;
    let (keys, joint) = reader.parts(&initial);
    let count = reader.numbers.len();
    let (key_count, account_count) = if model == Model::Bank { (0, count) } else { (count, 0) };
    Ok(Registers { keys, joint, sources: reader.sources, initial, key_count, account_count, left_out })
}

/// The data type that the operations work on.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Model {
    #[default]
    Register,
    /// Registers that can be appended to: strings or lists.
    Store,
    Txn,
    Bank,
}

impl Model {
    const ALLOWED: [(Model, &'static [&'static str]); 4] = [
        (Model::Txn, &["txn"]),
        (Model::Bank, &["transfer", "read"]),
        (Model::Store, &["append", "get", "put", "read", "write"]),
        (Model::Register, &["read", "write", "cas"]),
    ];

    /// The model that has these operations.
    fn of(events: &[Event]) -> Result<Model, EdnError> {
        let uses = |word: &str| events.iter().any(|event| event.function == word);
        let (model, allowed) = if uses("txn") {
            Model::ALLOWED[0]
        } else if uses("transfer") {
            Model::ALLOWED[1]
        } else if uses("append") || uses("get") || uses("put") {
            Model::ALLOWED[2]
        } else {
            Model::ALLOWED[3]
        };
        match events.iter().find(|event| !allowed.contains(&event.function.as_str())) {
            None => Ok(model),
            Some(Event { line, function, .. }) => {
                let known = Model::ALLOWED.iter().any(|(_, words)| words.contains(&function.as_str()));
                let what = if known {
                    format!(":{function} does not go together with :{}", allowed[0])
                } else {
                    format!(
                        ":{function} is not understood: expected :read, :write and :cas of a register, :get, :put and \
                         :append of a store, :txn, or :transfer and :read of accounts"
                    )
                };
                Err(EdnError { line: *line, message: what })
            }
        }
    }
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Content {
    /// A value that is compared as a whole.
    #[default]
    Value,
    /// A string that can be appended to.
    Text,
    /// A list that can be appended to.
    List,
}

impl Content {
    /// Determined by the values that reads have returned: only they distinguish a list of strings from one string.
    fn of(events: &[Event], model: Model, is_keyed: bool) -> Result<Content, EdnError> {
        let appends = |event: &Event| match &event.value {
            Some(Edn::List(steps)) if model == Model::Txn => {
                steps.iter().any(|step| micro_operation(step).is_some_and(|(function, ..)| function == "append"))
            }
            _ => event.function == "append",
        };
        if !events.iter().any(appends) {
            return Ok(Content::Value);
        }
        if model == Model::Txn {
            return Ok(Content::List);
        }
        let mut known: Option<(Content, usize)> = None;
        for event in events.iter().filter(|event| event.kind == HistoryEventKind::Ok && is_read(event)) {
            let value = event.value.as_ref();
            let value = if is_keyed { value.and_then(pair).map(|(_, value)| value) } else { value };
            let content = match value {
                Some(Edn::List(_)) => Content::List,
                Some(Edn::Text(text)) if !text.is_empty() => Content::Text,
                _ => continue,
            };
            let (before, line) = *known.get_or_insert((content, event.line));
            if before != content {
                let what = format!("a text and, on line {line}, a list, or the reverse: expected one kind of value");
                return Err(EdnError { line: event.line, message: what });
            }
        }
        Ok(known.map_or(Content::List, |(content, _)| content))
    }
}

fn is_read(event: &Event) -> bool {
    matches!(event.function.as_str(), "read" | "get")
}

/// Whether every operation is called with a pair of key and value, as in `jepsen.independent`.
fn is_keyed(events: &[Event]) -> Result<bool, EdnError> {
    let calls = || events.iter().filter(|event| event.kind == HistoryEventKind::Invoke);
    let with_key = calls().filter(|event| event.key.is_some()).count();
    if with_key > 0 {
        return match calls().find(|event| event.key.is_none()) {
            None => Ok(false),
            Some(event) => {
                Err(EdnError { line: event.line, message: "no :key, and other operations have one".to_owned() })
            }
        };
    }
    let is_pair = |event: &&Event| match (event.function.as_str(), &event.value) {
        ("cas", Some(Edn::List(pair))) => matches!(&pair[..], [_, Edn::List(_)]),
        (_, Some(Edn::List(pair))) => pair.len() == 2,
        _ => false,
    };
    if calls().next().is_some() && calls().all(|event| is_pair(&event)) {
        return Ok(true);
    }
    // If all reads are called without a key and all writes with a pair, both readings are possible.
    let mut writes = calls().filter(|event| !is_read(event)).peekable();
    let mut plain_reads = calls().filter(|event| is_read(event));
    let first = writes.peek().copied();
    if let Some(first) = first
        && writes.all(|event| is_pair(&event))
        && plain_reads.any(|event| !is_pair(&event))
        && events
            .iter()
            .filter(|event| event.kind == HistoryEventKind::Ok && is_read(event))
            .all(|event| is_pair(&event))
    {
        let what = "every value is a pair: a key and its value, or a register that holds pairs? Call reads with \
                    `[key nil]`, or name the key in `:key`";
        return Err(EdnError { line: first.line, message: what.to_owned() });
    }
    Ok(false)
}

#[derive(Default)]
struct Reader<'a> {
    model: Model,
    is_keyed: bool,
    content: Content,
    /// The number of each key name.
    numbers: BTreeMap<String, u32>,
    operations: Vec<Operation>,
    sources: Vec<SourceOperation>,
    /// The open call of each process, with its time.
    open: BTreeMap<&'a str, (&'a Event, u64)>,
    tried: BTreeMap<u32, AttemptedWrites>,
    /// The first spelling of each value, with its line: `3` and `"3"` may be two values or one.
    spellings: BTreeMap<String, (Edn, usize)>,
}

impl<'a> Reader<'a> {
    fn on_event(&mut self, at: u64, event: &'a Event) -> Result<(), String> {
        let Event { process, function, .. } = event;
        if event.kind == HistoryEventKind::Invoke {
            return match self.open.insert(process, (event, at)) {
                None => self.call(event, at),
                Some((before, _)) => Err(format!(
                    "process {process} calls again, and what it called on line {} has not returned",
                    before.line
                )),
            };
        }
        let Some(called) = self.open.remove(process.as_str()) else {
            return Err(format!("process {process} returns from what it has not called"));
        };
        if called.0.function != *function {
            let before = &called.0.function;
            let line = called.0.line;
            return Err(format!("process {process} returns from :{function}, and has called :{before} on line {line}"));
        }
        match event.kind {
            HistoryEventKind::Ok => self.end(called, Some((event, at))),
            HistoryEventKind::Info => self.end(called, None),
            HistoryEventKind::Fail | HistoryEventKind::Invoke => self.fail(called.0),
        }
    }

    /// Notes which keys may change from here on.
    fn call(&mut self, event: &Event, at: u64) -> Result<(), String> {
        for (key, step) in self.steps(event, None)? {
            if step.is_some_and(|step| !matches!(step, KeyEffect::Read(_))) {
                self.tried.entry(key).or_insert_with(|| AttemptedWrites { first: at, failed: BTreeSet::new() });
            }
        }
        Ok(())
    }

    /// Notes a value that was not written.
    fn fail(&mut self, called: &Event) -> Result<(), String> {
        for (key, step) in self.steps(called, None)? {
            let left = step.as_ref().and_then(KeyEffect::written);
            if let (Some(left), Some(tried)) = (left, self.tried.get_mut(&key)) {
                tried.failed.insert(left.clone());
            }
        }
        Ok(())
    }

    /// Adds an operation that may have taken effect.
    fn end(&mut self, (called, call): (&Event, u64), returned: Option<(&Event, u64)>) -> Result<(), String> {
        let steps = self.steps(called, returned.map(|(event, _)| event))?;
        let name = self.sources.len();
        let value = match returned.and_then(|(event, _)| event.value.as_ref()) {
            // Written values are in the call.
            Some(value) if matches!(called.function.as_str(), "read" | "get" | "txn") && *value != Edn::Nil => value,
            _ => called.value.as_ref().unwrap_or(&Edn::Nil),
        };
        let value = if self.is_keyed {
            pair(value).map_or(value.to_string(), |(k, v)| format!("{k} {v}"))
        } else {
            value.to_string()
        };
        let key = called.key.as_ref().map_or(String::new(), |key| format!("{key} "));
        let what = format!(":{} {key}{value}", called.function);
        let process = called.process.clone();
        let line = returned.map(|(event, _)| event.line);
        self.sources.push(SourceOperation { call: called.line, returned: line, process, what });
        let steps: Vec<(u32, KeyEffect)> = steps.into_iter().filter_map(|(key, step)| Some((key, step?))).collect();
        if !steps.is_empty() {
            let returned = returned.map(|(_, at)| at);
            self.operations.push(Operation { name, call, returned, steps });
        }
        Ok(())
    }

    fn number(&mut self, key: &str) -> u32 {
        let next = self.numbers.len() as u32;
        *self.numbers.entry(key.to_owned()).or_insert(next)
    }

    /// The steps of an operation on each key; nothing for a read without a result. `returned` is its end, if known.
    fn steps(&mut self, called: &Event, returned: Option<&Event>) -> Result<Vec<(u32, Option<KeyEffect>)>, String> {
        match self.model {
            Model::Txn => self.transaction(called, returned),
            Model::Bank => self.accounts(called, returned),
            Model::Register | Model::Store => self.single(called, returned),
        }
    }

    fn single(&mut self, called: &Event, returned: Option<&Event>) -> Result<Vec<(u32, Option<KeyEffect>)>, String> {
        let function = called.function.as_str();
        let argument = called.value.as_ref();
        let (key, argument) = match (&called.key, argument) {
            (Some(key), _) => (key.plain(), argument),
            (None, Some(value)) if self.is_keyed => {
                let (key, value) = pair(value).expect("every call has a pair");
                (key.plain(), Some(value))
            }
            _ => (String::new(), argument),
        };
        let result = match returned {
            None => None,
            Some(event) => self.returned_value(event, &key, called)?,
        };
        let number = self.number(&key);
        let line = returned.map_or(called.line, |event| event.line);
        let step = match function {
            "read" | "get" => {
                let Some(event) = returned else { return Ok(vec![(number, None)]) };
                let found = result
                    .ok_or_else(|| format!("the :ok of a :{function} needs its :value, `nil` if there was nothing"))?;
                if argument.is_some_and(|argument| *argument != Edn::Nil && argument != found) {
                    return Err(format!(
                        "the :{function} was called with a value and returned another one: which was read?"
                    ));
                }
                Some(KeyEffect::Read(self.whole_value(found, event.line)?))
            }
            _ => {
                let argument = argument.ok_or_else(|| format!("the :{function} needs a :value"))?;
                if returned.is_some() {
                    check_write_result(function, argument, result)?;
                }
                Some(match (function, argument) {
                    ("append", _) => KeyEffect::Append(self.appended(argument, line)?),
                    ("cas", Edn::List(pair)) if pair.len() == 2 => {
                        KeyEffect::Cas(self.text(&pair[0], line)?, self.text(&pair[1], line)?)
                    }
                    ("cas", other) => return Err(format!("`{other}` is no pair of an old and a new value")),
                    _ => KeyEffect::Write(self.whole_value(argument, line)?),
                })
            }
        };
        Ok(vec![(number, step)])
    }

    /// The value with which an operation ended, without its key.
    fn returned_value<'e>(&self, event: &'e Event, key: &str, called: &Event) -> Result<Option<&'e Edn>, String> {
        if event.key.as_ref().is_some_and(|other| called.key.is_none() || other.plain() != key) {
            return Err(format!("called for another key on line {}", called.line));
        }
        match &event.value {
            Some(value) if self.is_keyed => match pair(value) {
                Some((other, value)) if other.plain() == key => Ok(Some(value)),
                Some((other, _)) => {
                    Err(format!("returns from key {other}, and line {} has called for key {key}", called.line))
                }
                None if matches!(event.function.as_str(), "read" | "get") => {
                    Err(format!("`{value}` is no pair of a key and a value, as on line {}", called.line))
                }
                None => Ok(Some(value)),
            },
            value => Ok(value.as_ref()),
        }
    }

    fn text(&mut self, value: &Edn, line: usize) -> Result<Arc<str>, String> {
        let plain = value.plain();
        match self.spellings.get(&plain) {
            Some((other, first)) if other != value => {
                Err(format!("`{value}` here, and `{other}` on line {first}: one value or two? Write it in one way"))
            }
            Some(_) => Ok(plain.into()),
            None => {
                self.spellings.insert(plain.clone(), (value.clone(), line));
                Ok(plain.into())
            }
        }
    }

    /// The text of a key's whole value.
    fn whole_value(&mut self, value: &Edn, line: usize) -> Result<Arc<str>, String> {
        match (self.content, value) {
            (Content::Value, Edn::Nil) if self.model == Model::Store => Ok("".into()),
            (Content::Value, _) => self.text(value, line),
            (_, Edn::Nil) => Ok("".into()),
            (Content::Text, Edn::Text(text)) => Ok(text.as_str().into()),
            (Content::Text, other) => Err(format!("`{other}` is no text, and other values are")),
            (Content::List, Edn::Text(text)) if text.is_empty() => Ok("".into()),
            (Content::List, Edn::List(elements)) => {
                let elements: Result<Vec<Arc<str>>, String> =
                    elements.iter().map(|element| self.appended(element, line)).collect();
                Ok(elements?.concat().into())
            }
            (Content::List, other) => Err(format!("`{other}` is no list, and other values are")),
        }
    }

    /// The text of a value appended to a key.
    fn appended(&mut self, value: &Edn, line: usize) -> Result<Arc<str>, String> {
        match self.content {
            Content::Text => self.whole_value(value, line),
            _ => Ok(format!("{}{ELEMENT_END}", self.text(value, line)?).into()),
        }
    }

    fn transaction(
        &mut self,
        called: &Event,
        returned: Option<&Event>,
    ) -> Result<Vec<(u32, Option<KeyEffect>)>, String> {
        let expected = "a transaction is a list like [[:r 1 nil] [:append 2 3]]";
        let Some(Edn::List(requested)) = &called.value else { return Err(format!("no list of steps: {expected}")) };
        let (result, line) = match returned {
            None => (None, called.line),
            Some(event) => match &event.value {
                Some(Edn::List(result)) if result.len() == requested.len() => (Some(result), event.line),
                _ => return Err(format!("the transaction returned other steps than line {} has called", called.line)),
            },
        };
        let mut steps = Vec::new();
        for (index, step) in requested.iter().enumerate() {
            let (function, key, value) =
                micro_operation(step).ok_or_else(|| format!("`{step}` is no step: {expected}"))?;
            let result = match result.map(|result| &result[index]) {
                None => None,
                Some(result) => match micro_operation(result) {
                    Some((other, same, value)) if other == function && same == key => Some(value),
                    _ => return Err(format!("`{result}` returned, and `{step}` was called on line {}", called.line)),
                },
            };
            let number = self.number(&key.plain());
            let step = match function {
                "r" | "read" => result.map(|result| self.whole_value(result, line).map(KeyEffect::Read)).transpose()?,
                "w" | "write" if self.content == Content::List => {
                    return Err("a register and a list: :w and :append do not go together".to_owned());
                }
                "w" | "write" | "append" => {
                    check_write_result(function, value, result)?;
                    let is_append = function == "append";
                    Some(if is_append {
                        KeyEffect::Append(self.appended(value, line)?)
                    } else {
                        KeyEffect::Write(self.whole_value(value, line)?)
                    })
                }
                other => return Err(format!(":{other} is no step of a transaction: expected :r, :w or :append")),
            };
            steps.push((number, step));
        }
        Ok(steps)
    }

    fn accounts(&mut self, called: &Event, returned: Option<&Event>) -> Result<Vec<(u32, Option<KeyEffect>)>, String> {
        if called.function == "transfer" {
            let transfer = called.value.as_ref().unwrap_or(&Edn::Nil);
            let expected = || format!("`{transfer}` is no transfer: expected {{:from 1, :to 2, :amount 5}}");
            let (from, to, amount) = match (transfer.get("from"), transfer.get("to"), transfer.get("amount")) {
                (Some(from), Some(to), Some(Edn::Int(amount))) => (from.plain(), to.plain(), *amount),
                _ => return Err(expected()),
            };
            if let Some(event) = returned {
                check_write_result("transfer", transfer, event.value.as_ref())?;
            }
            let less = amount.checked_neg().ok_or_else(expected)?;
            return Ok(vec![
                (self.number(&from), Some(KeyEffect::Add(less))),
                (self.number(&to), Some(KeyEffect::Add(amount))),
            ]);
        }
        let Some(event) = returned else { return Ok(Vec::new()) };
        let balances: Vec<(String, &Edn)> = match &event.value {
            Some(Edn::Map(balances)) => balances.iter().map(|(account, balance)| (account.plain(), balance)).collect(),
            // Accounts are counted from 0.
            Some(Edn::List(balances)) => {
                balances.iter().enumerate().map(|(at, balance)| (at.to_string(), balance)).collect()
            }
            _ => return Err("the :ok of a :read needs the balances of all accounts, like {1 10, 2 15}".to_owned()),
        };
        let mut steps = Vec::new();
        for (account, balance) in balances {
            let Edn::Int(balance) = balance else {
                return Err(format!("`{balance}` is no balance of account {account}"));
            };
            steps.push((self.number(&account), Some(KeyEffect::Read(balance.to_string().into()))));
        }
        Ok(steps)
    }

    /// The value of keys before the first operation.
    fn initial(&mut self, given: Option<&str>) -> Result<Initial, String> {
        // `--initial 0` is the same as `"0"`.
        self.spellings.clear();
        let Some(given) = given else {
            if self.model == Model::Bank {
                return Ok(Initial::Given(RegisterState::any()));
            }
            let state = RegisterState::Known(self.whole_value(&Edn::Nil, 0)?);
            let names: BTreeMap<u32, &String> = self.numbers.iter().map(|(name, number)| (*number, name)).collect();
            let tried = self.tried.iter().map(|(key, tried)| (names[key].clone(), tried.clone())).collect();
            return Ok(Initial::Usual { state, tried });
        };
        if given == "any" {
            return Ok(Initial::Given(RegisterState::any()));
        }
        match <[Edn; 1]>::try_from(super::edn::read_row(given).map_err(|bad| bad.message)?) {
            Ok([value]) => Ok(Initial::Given(RegisterState::Known(self.whole_value(&value, 0)?))),
            Err(_) => Err(format!("`{given}` is not one value: expected one like `0`, or `any`")),
        }
    }

    /// Turns reads of all accounts into reads of their sum. No transfer changes it, so a wrong sum is found at once.
    fn sums(&self) -> Vec<Operation> {
        let sum = |operation: &Operation| {
            let balances = operation.steps.iter().map(|(_, step)| step.observes()?.parse::<i64>().ok());
            let sum = balances.sum::<Option<i64>>().filter(|_| operation.steps.len() == self.numbers.len())?;
            let steps = vec![(0, KeyEffect::Read(sum.to_string().into()))];
            Some(Operation { steps, ..operation.clone() })
        };
        self.operations.iter().filter_map(sum).collect()
    }

    /// The operations of each key. Keys that are used together in some operation form one part, with all of their
    /// operations.
    fn parts(&mut self, initial: &Initial) -> Parts {
        let names: BTreeMap<u32, String> = self.numbers.iter().map(|(name, number)| (*number, name.clone())).collect();
        let mut keys: BTreeMap<String, Vec<Operation>> = BTreeMap::new();
        // Union-find: each key points to another one of the same part, and the first one to itself.
        let mut first: Vec<u32> = (0..names.len() as u32).collect();
        let find = |first: &[u32], mut key: u32| {
            while first[key as usize] != key {
                key = first[key as usize];
            }
            key
        };
        for operation in &self.operations {
            let used: BTreeSet<u32> = operation.steps.iter().map(|(key, _)| *key).collect();
            let root = operation.steps.first().map_or(0, |(key, _)| find(&first, *key));
            for key in used {
                let other = find(&first, key);
                first[other as usize] = root;
                // The other accounts tell the balance of an account, too, so it is not checked alone.
                if self.model != Model::Bank {
                    let steps = operation.steps.iter().filter(|(other, _)| *other == key);
                    let steps = steps.map(|(_, step)| (0, step.clone())).collect();
                    keys.entry(names[&key].clone()).or_default().push(Operation { steps, ..operation.clone() });
                }
            }
        }
        let is_known = matches!(initial, Initial::Given(RegisterState::Known(_)));
        if self.model == Model::Bank && !is_known {
            keys.insert("the sum of all accounts".to_owned(), self.sums());
        }
        let mut joint: BTreeMap<u32, (Vec<&str>, Vec<Operation>)> = BTreeMap::new();
        for (key, name) in &names {
            joint.entry(find(&first, *key)).or_default().0.push(name);
        }
        joint.retain(|_, (names, _)| names.len() > 1);
        for operation in &self.operations {
            let root = operation.steps.first().map(|(key, _)| find(&first, *key));
            if let Some((_, operations)) = root.and_then(|root| joint.get_mut(&root)) {
                operations.push(operation.clone());
            }
        }
        let named = |(names, operations): (Vec<&str>, Vec<Operation>)| (listed(&names), operations);
        (keys, joint.into_values().map(named).collect())
    }
}

/// The first of many names.
fn listed(names: &[&str]) -> String {
    const FIRST: usize = 8;
    let more = names.len().saturating_sub(FIRST);
    let first = names[..names.len() - more].join(", ");
    if more == 0 { first } else { format!("{first} and {more} more") }
}

/// A step of a transaction: operation, key and value.
fn micro_operation(step: &Edn) -> Option<(&str, &Edn, &Edn)> {
    match step {
        Edn::List(parts) => match &parts[..] {
            [Edn::Keyword(function) | Edn::Text(function), key, value] => Some((function, key, value)),
            _ => None,
        },
        _ => None,
    }
}

fn pair(value: &Edn) -> Option<(&Edn, &Edn)> {
    match value {
        Edn::List(pair) if pair.len() == 2 => Some((&pair[0], &pair[1])),
        _ => None,
    }
}

/// Checks that the end of a write does not contradict its beginning: it may have the same value, `true`, or nothing.
fn check_write_result(function: &str, argument: &Edn, result: Option<&Edn>) -> Result<(), String> {
    match result {
        None | Some(Edn::Nil | Edn::Bool(true)) => Ok(()),
        Some(result) if result == argument || matches!(result.plain().as_str(), "ok" | "OK") => Ok(()),
        Some(Edn::Bool(false)) => {
            Err(format!("a :{function} that returned false: has it taken effect? Write :fail if it has not"))
        }
        Some(result) => Err(format!("the :{function} of `{argument}` returned `{result}`: which was written?")),
    }
}
