//! A page that shows one transaction in the logs of all of its groups, to answer "where is my transfer?".
//!
//! The coordinator's log has the begin and the decision, those of the participants prepare and resolve; the messages
//! between them follow from that. Times are from the clocks of the groups' leaders, delayed where an effect would
//! otherwise come before its cause.

use std::collections::BTreeMap;
use std::io::{BufWriter, Write};
use std::path::Path;

use drachma_admin::replay::{Event, LogRecord, Reader};
use drachma_protocol::ids::{Attempt, GroupId, Slot, TransferId};
use drachma_protocol::message::command::{Command, Content, Entry, Verdict};
use drachma_protocol::wire::codec::from_stored;
use drachma_trace::{Page, Row, Sort, Words};

use super::{Context, read_on, text};
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::visible_bytes;

/// The phase of a transaction after a command.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Phase {
    Begun,
    Prepared,
    Decided,
    Resolved,
    Forgotten,
}

/// The message from a group that has reached the first phase to one that then reaches the second.
const SAID: [(Phase, Phase, &str); 4] = [
    (Phase::Begun, Phase::Prepared, "Prepare"),
    (Phase::Prepared, Phase::Decided, "Vote"),
    (Phase::Decided, Phase::Resolved, "Resolve"),
    (Phase::Resolved, Phase::Forgotten, "Resolved"),
];

/// The effect of a log entry on the transaction.
struct Step {
    group: GroupId,
    node: String,
    slot: Slot,
    /// In microseconds since 1970.
    at: u64,
    name: &'static str,
    words: Words,
    /// Only for transactions across groups.
    phase: Option<(Attempt, Phase)>,
    verdict: Option<Verdict>,
    records: Vec<LogRecord>,
}

impl Step {
    fn place(&self) -> String {
        format!("{}/{}/log", self.group, self.node)
    }
}

/// Writes the page. One replica per group is read, since all have the same log.
///
/// # Errors
/// If no log has the transaction, or the file cannot be written. The exit status is 3 if a group does not respond.
pub(super) async fn write(context: &Context, txn: TransferId, path: &Path, readers: Vec<Reader>) -> Outcome {
    let mut steps = Vec::new();
    let mut notes: BTreeMap<GroupId, Option<String>> = BTreeMap::new();
    let mut exit = Exit::Done;
    for mut reader in readers {
        let group = reader.group();
        if notes.get(&group).is_some_and(Option::is_none) {
            continue;
        }
        let mut found = Vec::new();
        let read = read_on(context, &mut reader, |reader, entry, records| {
            found.extend(steps_of(txn, reader, entry, records)?);
            Ok(true)
        });
        let silence = read.await.err().map(|failure| format!("{group}: {failure}."));
        if silence.is_none() {
            steps.append(&mut found);
        }
        notes.insert(group, silence);
    }
    let silent: Vec<String> = notes.into_values().flatten().collect();
    if !silent.is_empty() {
        exit = Failure::unavailable(silent.join("\n")).report(context.format);
    }
    if steps.is_empty() {
        return Err(super::unknown(txn));
    }
    let page = Page { note: (!silent.is_empty()).then(|| silent.join(" ")), ..page(txn, steps) };
    let told = |error| Failure::usage(format!("{}: {error}", path.display()));
    let mut file = BufWriter::new(crate::cli::files::create_private(path).map_err(told)?);
    page.write(&mut file).and_then(|()| file.flush()).map_err(told)?;
    Ok(exit)
}

fn steps_of(txn: TransferId, reader: &Reader, entry: &[u8], mut records: Vec<LogRecord>) -> Result<Vec<Step>, Failure> {
    records.retain(|record| record.txn.id == txn);
    let entry: Entry = from_stored(entry).map_err(Failure::failed)?;
    let Content::Commands(commands) = entry.content else { return Ok(Vec::new()) };
    let commands = Vec::from_iter(commands.iter().flat_map(Command::steps));
    // The entry just read is the one before the next.
    let slot = Slot(reader.position().0 - 1);
    let step = |command: &Command| {
        let words = Words::of_command(command);
        let (phase, verdict) = match command {
            Command::Begin(begin) => (Some((begin.attempt, Phase::Begun)), None),
            Command::Prepare(prepare) => (Some((prepare.attempt, Phase::Prepared)), None),
            Command::Decide(decide) => (Some((decide.attempt, Phase::Decided)), Some(decide.verdict)),
            Command::Resolve(resolve) => (Some((resolve.attempt, Phase::Resolved)), Some(resolve.verdict)),
            Command::Forget(forget) => {
                let ended = forget.ended.iter().find(|(ended, _)| ended.id == txn);
                (ended.map(|(_, attempt)| (*attempt, Phase::Forgotten)), None)
            }
            Command::Bundle(bundle) => {
                let is_home = bundle.id.home == reader.group();
                (Some((bundle.id.as_attempt(), if is_home { Phase::Begun } else { Phase::Prepared })), None)
            }
            Command::BundleEnd(end) => {
                let is_home = end.id.home == reader.group();
                let commits = records.iter().any(|record| record.event == Event::Commit);
                let verdict = if commits { Verdict::Commit } else { Verdict::Abort };
                let phase = if is_home { Phase::Decided } else { Phase::Resolved };
                (Some((end.id.as_attempt(), phase)), Some(verdict))
            }
            Command::Client(_)
            | Command::Read(_)
            | Command::Cancel(_)
            | Command::TxnBundle(_)
            | Command::Move(_)
            | Command::Catalog(_)
            | Command::Capacity(_)
            | Command::Fence(_)
            | Command::Advance(_) => (None, None),
        };
        let (group, node) = (reader.group(), reader.node().to_string());
        Step { group, node, slot, at: entry.date.0, name: command.kind(), words, phase, verdict, records: Vec::new() }
    };
    // Client commands are only searched in entries known to concern the transaction.
    let is_meant = |command: &&Command| match command {
        Command::Begin(begin) => begin.txn.id == txn,
        Command::Prepare(prepare) => prepare.txn.id == txn,
        Command::Decide(decide) => decide.txn.id == txn,
        Command::Resolve(resolve) => resolve.txn.id == txn,
        Command::Forget(forget) => forget.ended.iter().any(|(ended, _)| ended.id == txn),
        Command::Cancel(cancel) => cancel.txn.id == txn,
        Command::Bundle(_) => Words::of_command(command).txns.contains(&txn),
        // It does not name its transfers, but their records are in the same entry.
        Command::BundleEnd(_) => !records.is_empty(),
        Command::Client(_) => !records.is_empty() && Words::of_command(command).txns.contains(&txn),
        Command::Read(_)
        | Command::TxnBundle(_)
        | Command::Move(_)
        | Command::Catalog(_)
        | Command::Capacity(_)
        | Command::Fence(_)
        | Command::Advance(_) => false,
    };
    let mut steps: Vec<Step> = commands.iter().filter(is_meant).map(step).collect();
    match steps.last_mut() {
        Some(last) => last.records = records,
        // A waiting transaction may end in the entry of another one that releases its locks.
        None if !records.is_empty() => {
            let (group, node) = (reader.group(), reader.node().to_string());
            let words = Words::new("no longer waiting");
            let name = "Released";
            steps.push(Step { group, node, slot, at: entry.date.0, name, words, phase: None, verdict: None, records });
        }
        None => {}
    }
    Ok(steps)
}

fn page(txn: TransferId, mut steps: Vec<Step>) -> Page {
    steps.sort_by_key(|step| (step.phase, step.at));
    for index in 0..steps.len() {
        let causes = steps[..index].iter().filter(|cause| is_said(cause, &steps[index]).is_some());
        let earliest = causes.map(|cause| cause.at + 1).max().unwrap_or(0);
        steps[index].at = steps[index].at.max(earliest);
    }
    steps.sort_by_key(|step| step.at);
    let since = steps.first().map_or(0, |step| step.at);
    let mut groups: Vec<GroupId> = steps.iter().map(|step| step.group).collect();
    groups.sort_unstable();
    groups.dedup();
    let groups: Vec<String> = groups.iter().map(GroupId::to_string).collect();
    Page {
        title: format!("transaction {txn}"),
        facts: vec![("groups", groups.join(", "))],
        verdict: Some(verdict(&steps)),
        note: None,
        since,
        rows: rows(&steps).iter().map(Row::to_line).collect(),
    }
}

/// The message that must have been sent between two steps, if the second follows from the first.
fn is_said(cause: &Step, step: &Step) -> Option<&'static str> {
    let ((attempt, from), (same, to)) = (cause.phase?, step.phase?);
    // An abort does not wait for votes.
    let is_early = to == Phase::Decided && step.verdict == Some(Verdict::Abort) && cause.at > step.at;
    let said = SAID.iter().find(|said| (said.0, said.1) == (from, to) && attempt == same && !is_early);
    said.filter(|_| cause.group != step.group).map(|said| said.2)
}

/// The current state of the transaction.
fn verdict(steps: &[Step]) -> (String, String, bool) {
    let last_of = |phase| steps.iter().rev().find(|step| step.phase.is_some_and(|(_, own)| own == phase));
    let end = |event: &Event| match event {
        Event::Commit => Some("committed".to_owned()),
        Event::Abort(Some(reason)) => Some(format!("rejected: {reason}")),
        _ => None,
    };
    let ended = steps.iter().flat_map(|step| &step.records).find_map(|record| end(&record.event));
    let open: Vec<String> = steps
        .iter()
        .filter(|step| matches!(step.phase, Some((_, Phase::Prepared))))
        .filter(|held| !steps.iter().any(|step| is_end_of(held, step)))
        .map(|step| step.group.to_string())
        .collect();
    let what = steps.iter().find(|step| !step.words.text.is_empty()).map_or("", |step| &step.words.text);
    let held =
        if open.is_empty() { String::new() } else { format!("; {} is waiting for the decision", open.join(", ")) };
    let state = match (ended, last_of(Phase::Decided)) {
        (Some(end), _) => end,
        (None, Some(_)) => "aborted, may be retried".to_owned(),
        (None, None) => "not decided".to_owned(),
    };
    (state, format!("{what}{held}"), !open.is_empty())
}

/// Whether a step ends what another one has prepared.
fn is_end_of(held: &Step, step: &Step) -> bool {
    let of = |step: &Step| step.phase.map(|(attempt, _)| (step.group, attempt));
    of(held) == of(step) && matches!(step.phase, Some((_, Phase::Resolved)))
}

fn rows(steps: &[Step]) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut states: BTreeMap<GroupId, BTreeMap<String, String>> = BTreeMap::new();
    // Derived from the two steps that the message connects.
    let number = |from: usize, to: usize| (from * steps.len() + to + 1) as u64;
    for (index, step) in steps.iter().enumerate() {
        for (from, cause) in steps.iter().enumerate() {
            if let Some(said) = is_said(cause, step) {
                let row = Row::new(step.at, Sort::Arrived, step.place(), said);
                rows.push(Row { number: number(from, index), ..row });
            }
        }
        let words = Words { text: format!("slot {}: {}", step.slot, step.words.text), ..step.words.clone() };
        rows.push(Row { words, ..Row::new(step.at, Sort::Happened, step.place(), step.name) });
        let state = states.entry(step.group).or_default();
        state.insert("slot".to_owned(), step.slot.to_string());
        state.insert("transaction".to_owned(), state_after(step));
        for record in &step.records {
            let Some((name, value)) = change(&record.event) else { continue };
            let words = Words { txns: vec![record.txn.id], ..Words::new(&value) };
            rows.push(Row { words, ..Row::new(step.at, Sort::Happened, step.place(), &name) });
            state.insert(name, value);
        }
        let fields: Vec<String> = state.iter().map(|(name, value)| format!("{name}\t{value}")).collect();
        rows.push(Row { detail: fields.join("\n\n"), ..Row::new(step.at, Sort::State, step.place(), "") });
        for (to, effect) in steps.iter().enumerate() {
            if let Some(said) = is_said(step, effect) {
                let row = Row::new(step.at, Sort::Sent, step.place(), said);
                rows.push(Row { to: effect.place(), number: number(index, to), words: step.words.clone(), ..row });
            }
        }
    }
    rows
}

fn state_after(step: &Step) -> String {
    let ended = step.records.iter().rev().find_map(|record| match &record.event {
        Event::Commit => Some("committed".to_owned()),
        Event::Abort(Some(reason)) => Some(format!("rejected: {reason}")),
        Event::Abort(None) => Some("this attempt was aborted".to_owned()),
        _ => None,
    });
    ended.unwrap_or_else(|| match step.phase {
        Some((_, Phase::Begun)) => "started: this group decides".to_owned(),
        Some((_, Phase::Prepared)) => "prepared: waiting for the decision".to_owned(),
        Some((_, Phase::Forgotten)) => "ended everywhere".to_owned(),
        _ => "in progress".to_owned(),
    })
}

/// What a record changes, and the new value.
fn change(event: &Event) -> Option<(String, String)> {
    match event {
        Event::Update(account, balance) => Some((format!("balance of {account}"), balance.to_string())),
        Event::Set(key, value) => {
            let value = value.as_ref().map_or_else(|| text::ABSENT.to_owned(), |value| text::brief(value.as_bytes()));
            Some((format!("key {}", visible_bytes(key.as_bytes())), value))
        }
        Event::Start | Event::Commit | Event::Abort(_) => None,
    }
}
