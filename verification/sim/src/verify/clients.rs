//! Histories recorded by the client library (`docs/reference/file-formats.md#histories`), split up so that each key and
//! each account can be checked separately.
//!
//! A transaction has one effect on a key: it reads the previous value, writes a new one, or both. Both values follow
//! from its content and its replies; if those are unknown, any value is possible. All requests with the same id and
//! content are one operation, from the first request to the first final response, because they take effect once. Reads
//! at the levels `session` and `any` promise less and are left out.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::message::history::{HistoryLine, RecordedOutcome, RecordedRequest};
use drachma_protocol::model::{Account, Condition, Key, Operation, Outcome, Reply, Subject, Transaction};
use drachma_protocol::placement::layout::SHARDS_LIMIT;
use drachma_protocol::wire::codec::to_vec;
use serde_json::Value as Json;

use super::changes::{describe_step, steps};
use super::jepsen::{Initial, Registers, SourceOperation};
use super::linear::{self, KeyEffect, RegisterState};
use super::multi_key::{self, MultiAccountRead, MultiKeyOperation, PossibleTransfer};
use super::totals::{AmountRange, PossiblePosting, Read};
use super::{HistorySize, ShouldStop, Verdict, check, totals};
use crate::checkers::limits::check_balance_rules;
use crate::history::History;
use crate::recorded::{InvalidLine, completion, each_line, invocation};

/// Larger than any total that is checked. Sums of several unknown amounts still do not overflow.
const UNKNOWN_AMOUNT_BOUND: i128 = i128::MAX / 4;
const UNKNOWN_AMOUNT: AmountRange = AmountRange { min: 0, max: UNKNOWN_AMOUNT_BOUND };

/// A history that can be checked.
#[derive(Debug)]
pub struct ClientHistory {
    operations: usize,
    registers: Registers,
    accounts: BTreeMap<AccountId, Flow>,
    multi_key_operations: Vec<MultiKeyOperation>,
    reads: Vec<MultiAccountRead>,
    transfers: Vec<PossibleTransfer>,
    /// Reads that found an account beyond its limits.
    over_limit: Vec<(AccountId, usize)>,
    /// The first operations on names that contradict each other, with what they are about.
    name_conflict: Option<(String, Vec<usize>)>,
}

/// What happened at an account: the amounts debited and those credited.
#[derive(Debug, Default)]
struct Flow([Side; 2]);

impl Flow {
    fn was_read(&self) -> bool {
        self.0.iter().any(|side| !side.reads.is_empty())
    }
}

#[derive(Debug, Default)]
struct Side {
    posted: Vec<PossiblePosting>,
    reads: Vec<Read>,
}

/// One operation, even if it was sent several times.
struct ClientOperation {
    line: usize,
    client: u64,
    start: u64,
    // Its name in a report.
    name: String,
    transaction: Transaction,
    end: Completion,
}

/// How an operation has ended, as far as its client knows.
#[derive(Clone, Debug, Eq, PartialEq)]
enum Completion {
    Unknown,
    Done { line: usize, at: u64, replies: Option<Vec<Reply>> },
    Rejected,
}

/// The operation that a line belongs to.
enum Invocation {
    Operation(usize),
    Cancel(TxnId),
    WeakRead,
}

/// Whether a text has this format: operations with their content in bytes.
pub fn is_recorded(text: &str) -> bool {
    let first = serde_json::Deserializer::from_str(text).into_iter::<Json>().next();
    first.is_some_and(|first| first.is_ok_and(|first| first.get("number").is_some() && first.get("kind").is_some()))
}

/// Reads a history.
///
/// # Errors
/// At the first line that is malformed or ends an operation that was never begun.
pub fn read(text: &str) -> Result<ClientHistory, InvalidLine> {
    let mut reader = Reader::default();
    each_line(text, |line, recorded, begun| match begun {
        None => reader.begin(line, recorded).map(Some),
        Some(begun) => reader.end(line, recorded, &begun).map(|()| None),
    })?;
    Ok(reader.finish())
}

impl ClientHistory {
    pub fn size(&self) -> HistorySize {
        HistorySize { operations: self.operations, keys: self.registers.keys.len(), accounts: self.accounts.len() }
    }

    /// The kinds of operation that are not checked, each with its count.
    pub fn left_out(&self) -> &BTreeMap<&'static str, usize> {
        &self.registers.left_out
    }

    /// Checks each key and each account separately, see [`check`], and then all of them together.
    pub fn check(&self, should_stop: ShouldStop<'_>) -> Verdict {
        let bad = |about: String, part: Vec<usize>| {
            let part = part.into_iter().map(|name| self.registers.sources[name].clone()).collect();
            Verdict::Bad { about, part, sources: Vec::new() }
        };
        if let Some((about, part)) = self.name_conflict.clone() {
            return bad(about, part);
        }
        if let Some((id, read)) = self.over_limit.first() {
            return bad(format!("the limits of account {id}"), vec![*read]);
        }
        for (id, Flow(sides)) in &self.accounts {
            if let Some(found) = sides.iter().find_map(|side| totals::find_violation(&side.posted, &side.reads)) {
                return bad(format!("account {id}"), found);
            }
        }
        let alone = check(&self.registers, should_stop);
        if !matches!(alone, Verdict::Good | Verdict::NothingRead) {
            return alone;
        }
        if let Some(found) = multi_key::find_fractured_read(&self.reads, &self.transfers) {
            return bad("several accounts".to_owned(), found);
        }
        match multi_key::find_cycle(&self.multi_key_operations) {
            Some(found) => bad("several keys or accounts".to_owned(), found),
            None if self.accounts.values().any(Flow::was_read) => Verdict::Good,
            None => alone,
        }
    }
}

#[derive(Default)]
struct Reader {
    operations: Vec<ClientOperation>,
    // By content: a request sent again is the same operation.
    known: BTreeMap<(&'static str, Vec<u8>), usize>,
    // The ids of names whose outcome is a rejection.
    rejected: BTreeSet<TransferId>,
    left_out: BTreeMap<&'static str, usize>,
}

impl Reader {
    fn begin(&mut self, line: usize, recorded: HistoryLine) -> Result<Invocation, String> {
        let client = recorded.client;
        let start = recorded.start;
        let (function, transaction) = match invocation(recorded)? {
            (_, true) => {
                *self.left_out.entry("reads at weaker consistency levels").or_default() += 1;
                return Ok(Invocation::WeakRead);
            }
            (RecordedRequest::Transfer { content: transfer, .. }, _) => {
                let operations = vec![Operation::Transfer(transfer)];
                ("transfer", Transaction::new(transfer.id, Vec::new(), operations))
            }
            (RecordedRequest::Transact { content, .. }, _) => ("transact", content),
            (RecordedRequest::Query { content: operations }, _) => {
                ("query", Transaction { operations, ..Transaction::default() })
            }
            (RecordedRequest::Cancel { content, .. }, _) => return Ok(Invocation::Cancel(content)),
        };
        let index = self.operations.len();
        // Transactions that only read are executed for each request.
        let index = if transaction.writes() {
            *self.known.entry((function, to_vec(&transaction))).or_insert(index)
        } else {
            index
        };
        if index == self.operations.len() {
            let name = match transaction.id {
                _ if let Some(name) = transaction.name() => format!("{function} {name}"),
                TransferId(0) => function.to_owned(),
                id => format!("{function} {id}"),
            };
            self.operations.push(ClientOperation { line, client, start, name, transaction, end: Completion::Unknown });
        }
        Ok(Invocation::Operation(index))
    }

    fn end(&mut self, line: usize, recorded: HistoryLine, begun: &Invocation) -> Result<(), String> {
        let (answer, at) = completion(recorded)?;
        let end = match answer.outcome {
            RecordedOutcome::Ok | RecordedOutcome::Committed => Completion::Done { line, at, replies: answer.replies },
            RecordedOutcome::Rejected => Completion::Rejected,
            _ => return Ok(()),
        };
        let name = match begun {
            Invocation::Operation(index) => self.operations[*index].transaction.name().map(|name| name.id()),
            Invocation::Cancel(txn) => txn.first.is_name_home().then_some(txn.id),
            Invocation::WeakRead => None,
        };
        // Neither a conflict nor a size that the client library refuses is an outcome of the name.
        let is_outcome = !matches!(answer.reason.as_deref(), Some("id_conflict" | "too_large"));
        self.rejected.extend(name.filter(|_| end == Completion::Rejected && is_outcome));
        match begun {
            Invocation::Operation(index) => self.operations[*index].settle(end),
            Invocation::Cancel(txn) => self.cancel(*txn, end),
            Invocation::WeakRead => {}
        }
        Ok(())
    }

    /// Records the outcome of an id. If several contents may have had it, a commit does not say which.
    fn cancel(&mut self, txn: TxnId, end: Completion) {
        let mut meant: Vec<_> =
            self.operations.iter_mut().filter(|asked| asked.has_id(txn) && asked.end != Completion::Rejected).collect();
        if meant.len() == 1 || end == Completion::Rejected {
            for asked in &mut meant {
                asked.settle(end.clone());
            }
        }
    }

    /// The first named transactions that cannot all have committed, with what they are about.
    fn find_name_conflict(&self) -> Option<(String, Vec<&ClientOperation>)> {
        let mut names = BTreeMap::new();
        let mut ids = BTreeMap::new();
        for asked in &self.operations {
            let (Some(name), Completion::Done { .. }) = (asked.transaction.name(), &asked.end) else { continue };
            let other = names.insert(name, asked);
            if other.is_some() || self.rejected.contains(&name.id()) {
                return Some((format!("the name {name}"), other.into_iter().chain([asked]).collect()));
            }
            for id in asked.transaction.operations.iter().filter_map(Operation::own_id) {
                if let Some(other) = ids.insert(id, asked) {
                    return Some((format!("the transfer {id}"), vec![other, asked]));
                }
            }
            for condition in &asked.transaction.conditions {
                let Condition::Committed(required) = condition else { continue };
                if self.rejected.contains(&required.id()) {
                    return Some((format!("the name {required}, which never commits"), vec![asked]));
                }
            }
        }
        None
    }

    fn finish(self) -> ClientHistory {
        let pending = self.pending();
        let keys = self.keys();
        let registers = Registers {
            keys: BTreeMap::new(),
            joint: Vec::new(),
            sources: Vec::new(),
            initial: Initial::Given(RegisterState::any()),
            key_count: 0,
            account_count: 0,
            left_out: self.left_out.clone(),
        };
        let operations = self.operations.len();
        let mut recorded = ClientHistory {
            operations,
            registers,
            accounts: BTreeMap::new(),
            multi_key_operations: Vec::new(),
            reads: Vec::new(),
            transfers: Vec::new(),
            over_limit: Vec::new(),
            name_conflict: None,
        };
        recorded.name_conflict = self.find_name_conflict().map(|(about, all)| {
            (about, all.into_iter().map(|asked| recorded.add_source(asked, "committed")).collect())
        });
        for asked in self.operations.iter().filter(|asked| asked.end != Completion::Rejected) {
            recorded.add_operation(asked, &keys, &pending);
        }
        recorded
    }

    /// The amount reserved by each pending transfer.
    fn pending(&self) -> BTreeMap<TxnId, u128> {
        let operations = self.operations.iter().flat_map(|asked| &asked.transaction.operations);
        let amount = |operation: &Operation| match operation {
            Operation::Hold(hold) => Some((TxnId::from(&hold.transfer), hold.transfer.amount)),
            _ => None,
        };
        operations.filter_map(amount).collect()
    }

    /// All keys in the history, to detect that a scan has missed one.
    fn keys(&self) -> BTreeSet<Key> {
        let mut keys = BTreeSet::new();
        for asked in &self.operations {
            keys.extend(asked.transaction.subjects().filter_map(|subject| match subject {
                Subject::Key(key) => Some(key.clone()),
                Subject::Account(_) | Subject::Name(_) => None,
            }));
            if let Completion::Done { replies: Some(replies), .. } = &asked.end {
                let rows = replies.iter().filter_map(|reply| match reply {
                    Reply::Rows(rows) => Some(&rows.rows),
                    _ => None,
                });
                keys.extend(rows.flatten().map(|(key, _)| key.clone()));
            }
        }
        keys
    }
}

impl ClientOperation {
    /// Records an end. Only the first final response counts.
    fn settle(&mut self, end: Completion) {
        match (&mut self.end, end) {
            (known @ Completion::Unknown, end) => *known = end,
            (Completion::Done { replies: replies @ None, .. }, Completion::Done { replies: later, .. }) => {
                *replies = later
            }
            _ => {}
        }
    }

    /// Whether a cancel names it. If the first operation is on a key, the id names a reserved account of some shard
    /// instead.
    fn has_id(&self, txn: TxnId) -> bool {
        let is_first = match self.transaction.subjects().next() {
            Some(Subject::Account(account)) => account == txn.first,
            Some(Subject::Name(_)) if self.transaction.naming.is_some() => txn.first.is_name_home(),
            Some(Subject::Key(_) | Subject::Name(_)) => u128::MAX - txn.first.0 < SHARDS_LIMIT as u128,
            None => false,
        };
        is_first && self.transaction.id == txn.id
    }

    fn replies(&self) -> &[Reply] {
        match &self.end {
            Completion::Done { replies: Some(replies), .. } => replies,
            _ => &[],
        }
    }

    fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.replies().iter().filter_map(|reply| match reply {
            Reply::Account(account) => Some(account),
            _ => None,
        })
    }

    /// The sum of debits and credits of each account that it has read.
    fn turnover(&self) -> BTreeMap<AccountId, i128> {
        let turnover = |account: &Account| {
            let turnover = account.debits_posted.checked_add(account.credits_posted)?;
            Some((account.id, i128::try_from(turnover).ok()?))
        };
        self.accounts().filter_map(turnover).collect()
    }
}

/// Converts what simulated clients saw.
pub fn from_simulation(history: &History) -> ClientHistory {
    let mut reader = Reader::default();
    let mut add = |name: String, start, transaction, end| {
        let line = reader.operations.len() + 1;
        reader.operations.push(ClientOperation { line, client: 0, start, name, transaction, end });
    };
    let end = |answer: Option<(u64, Outcome)>, replies: Option<&Vec<Reply>>| match answer {
        Some((at, Outcome::Committed)) => Completion::Done { line: 0, at, replies: replies.cloned() },
        Some((_, Outcome::Rejected(_))) => Completion::Rejected,
        None => Completion::Unknown,
    };
    for record in history.transfers.values() {
        let id = record.transfer.id;
        let transaction = Transaction::new(id, Vec::new(), vec![Operation::Transfer(record.transfer)]);
        add(format!("transfer {id}"), record.invoked, transaction, end(record.answers.first().copied(), None));
    }
    for record in history.transactions.values() {
        let transaction = record.transaction.clone();
        let name = format!("transact {}", transaction.id);
        add(name, record.invoked, transaction, end(record.outcome(), record.replies()));
    }
    for query in &history.queries {
        let transaction = Transaction { operations: query.operations.clone(), ..Transaction::default() };
        add(
            "query".to_owned(),
            query.invoked,
            transaction,
            Completion::Done { line: 0, at: query.completed, replies: Some(query.replies.clone()) },
        );
    }
    for read in &history.reads {
        let transaction = Transaction { operations: vec![Operation::Read(read.account)], ..Transaction::default() };
        let replies = read.found.map(|account| vec![Reply::Account(account)]);
        add("read".to_owned(), read.invoked, transaction, Completion::Done { line: 0, at: read.completed, replies });
    }
    reader.finish()
}

impl ClientHistory {
    fn add_source(&mut self, asked: &ClientOperation, what: &str) -> usize {
        let returned = match asked.end {
            Completion::Done { line, .. } => Some(line),
            _ => None,
        };
        let what = format!("{}: {what}", asked.name);
        self.registers.sources.push(SourceOperation {
            call: asked.line,
            returned,
            process: asked.client.to_string(),
            what,
        });
        self.registers.sources.len() - 1
    }

    fn add_operation(&mut self, asked: &ClientOperation, keys: &BTreeSet<Key>, pending: &BTreeMap<TxnId, u128>) {
        let returned = match asked.end {
            Completion::Done { at, .. } => Some(at),
            _ => None,
        };
        let all = steps(&asked.transaction, asked.replies(), keys);
        let turnover = asked.turnover();
        if !all.is_empty() || !turnover.is_empty() {
            let keys = all.iter().map(|(key, step)| format!("{key:?} {}", describe_step(step)));
            let accounts = turnover.iter().map(|(id, turnover)| format!("account {id} had moved {turnover}"));
            let what: Vec<String> = keys.chain(accounts).collect();
            let name = self.add_source(asked, &what.join(", "));
            self.multi_key_operations.push(MultiKeyOperation {
                name,
                call: asked.start,
                returned,
                steps: all.clone(),
                turnover,
            });
        }

        // Each key is also checked alone, as a register.
        for (key, step) in all {
            if returned.is_none() && matches!(step, KeyEffect::Read(_)) {
                continue;
            }
            let name = self.add_source(asked, &describe_step(&step));
            let operation = linear::Operation::one(name, asked.start, returned, step);
            let key = key.as_bytes().escape_ascii().to_string();
            self.registers.keys.entry(key).or_default().push(operation);
        }

        // Each account is checked by the amounts posted to it, and the totals read from it.
        for operation in &asked.transaction.operations {
            let Some((sides, amount)) = movement_of(operation, pending) else { continue };
            self.transfers.push(PossibleTransfer { call: asked.start, returned, sides, amount });
            for (side, account) in sides.into_iter().enumerate() {
                let posted = PossiblePosting { call: asked.start, returned, amount };
                self.accounts.entry(account).or_default().0[side].posted.push(posted);
            }
        }
        let (Some(returned), call) = (returned, asked.start) else { return };
        self.read_together(asked, returned);
        for found in asked.accounts() {
            let name =
                self.add_source(asked, &format!("{} went out, {} came in", found.debits_posted, found.credits_posted));
            self.over_limit.extend(check_balance_rules(found).is_err().then_some((found.id, name)));
            for (side, total) in [found.debits_posted, found.credits_posted].into_iter().enumerate() {
                let Some(total) = i128::try_from(total).ok().filter(|total| *total < UNKNOWN_AMOUNT_BOUND) else {
                    *self.registers.left_out.entry("totals that are too large to add up").or_default() += 1;
                    continue;
                };
                let read = Read { name, call, returned, total };
                self.accounts.entry(found.id).or_default().0[side].reads.push(read);
            }
        }
    }

    /// Records a query of several accounts. If it also writes, it may have seen its own changes.
    fn read_together(&mut self, asked: &ClientOperation, returned: u64) {
        let accounts: BTreeMap<AccountId, &Account> = asked.accounts().map(|account| (account.id, account)).collect();
        if accounts.len() < 2 || asked.transaction.writes() {
            return;
        }
        let net = |account: &&Account| {
            let part = |amount: u128| i128::try_from(amount).ok().filter(|amount| *amount < UNKNOWN_AMOUNT_BOUND);
            Some(part(account.credits_posted)? - part(account.debits_posted)?)
        };
        let Some(total) = accounts.values().map(net).try_fold(0i128, |sum, net| sum.checked_add(net?)) else { return };
        let name = self.add_source(asked, &format!("{} accounts hold {total} together", accounts.len()));
        let accounts = accounts.into_keys().collect();
        self.reads.push(MultiAccountRead { name, call: asked.start, returned, accounts, total });
    }
}

/// The debit and the credit account of an operation that posts an amount, and that amount.
fn movement_of(operation: &Operation, pending: &BTreeMap<TxnId, u128>) -> Option<([AccountId; 2], AmountRange)> {
    let exactly = |amount: u128| i128::try_from(amount).map_or(UNKNOWN_AMOUNT, AmountRange::exactly);
    match operation {
        Operation::Transfer(transfer) => Some(([transfer.debit, transfer.credit], exactly(transfer.amount))),
        Operation::Capture(capture) => {
            let reserved = pending.get(&TxnId { id: capture.pending, first: capture.debit }).copied();
            let amount = capture.amount.or(reserved).map_or(UNKNOWN_AMOUNT, exactly);
            Some(([capture.debit, capture.credit], amount))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::{
        Add, Flags, KeyCondition, Put, Scan, ScanRows, Swap, SwappedValues, Transfer, Value,
    };
    use drachma_protocol::wire::hex::to_hex;

    use super::*;

    /// The lines of a history in the format of the client library.
    #[derive(Default)]
    struct HistoryBuilder {
        lines: Vec<String>,
        number: u64,
    }

    fn key(name: &str) -> Key {
        Key::new(name.to_owned()).expect("a key")
    }

    fn holds(text: &str) -> Value {
        Value::new(text.to_owned()).expect("a value")
    }

    fn put(name: &str, text: &str) -> Operation {
        Operation::Put(Put::new(key(name), holds(text)))
    }

    fn found(name: &str) -> Reply {
        Reply::Value(Some(holds(name).into()))
    }

    impl HistoryBuilder {
        fn begin(&mut self, start: u64, function: &str, content: String) -> u64 {
            self.number += 1;
            let number = self.number;
            let operation = format!(r#"{{"f":"{function}","id":"07","content":"{content}","level":"linearizable"}}"#);
            self.lines.push(format!(
                r#"{{"client":1,"number":{number},"kind":"invoke","operation":{operation},"start":{start}}}"#
            ));
            number
        }

        fn end(&mut self, number: u64, at: u64, outcome: &str, replies: Option<Vec<Reply>>) {
            let replies = replies.map_or_else(String::new, |replies| format!(r#","replies":"{}""#, to_hex(&replies)));
            let answer = format!(r#"{{"outcome":"{outcome}","replayed":false{replies}}}"#);
            self.lines.push(format!(
                r#"{{"client":1,"number":{number},"kind":"ok","answer":{answer},"start":0,"end":{at}}}"#
            ));
        }

        /// A transaction that took effect at once.
        fn commit(&mut self, at: u64, id: u128, conditions: Vec<Condition>, done: Vec<(Operation, Reply)>) {
            let (operations, replies) = done.into_iter().unzip();
            let transaction = Transaction::new(TransferId(id), conditions, operations);
            let number = self.begin(at, "transact", to_hex(&transaction));
            self.end(number, at + 1, "committed", Some(replies));
        }

        fn query(&mut self, at: u64, done: Vec<(Operation, Reply)>) {
            let (operations, replies): (Vec<_>, Vec<_>) = done.into_iter().unzip();
            let number = self.begin(at, "query", to_hex(&operations));
            self.end(number, at + 1, "ok", Some(replies));
        }

        /// What the wrong part is about; nothing if the history is correct.
        fn violation(&self) -> Option<(String, usize)> {
            let recorded = read(&self.lines.join("\n")).expect("a history");
            match recorded.check(&|| false) {
                Verdict::Good => None,
                Verdict::Bad { about, part, .. } => Some((about, part.len())),
                other => panic!("{other:?}"),
            }
        }
    }

    fn done(operation: Operation) -> (Operation, Reply) {
        (operation, Reply::Done(drachma_protocol::wire::codec::Nothing {}))
    }

    #[test]
    fn a_name_commits_once_and_only_after_the_names_that_it_requires() {
        let pay = |name: &str, id, debit, after: Option<&str>| {
            let transfer = Transfer { id: TransferId(id), debit: AccountId(debit), amount: 1, ..Transfer::default() };
            let conditions: Vec<_> =
                after.map(|name| Condition::Committed(name.parse().expect("a name"))).into_iter().collect();
            let transaction = Transaction::new(TransferId(0), conditions, vec![Operation::Transfer(transfer)]);
            transaction.named(name.parse::<drachma_protocol::model::TxnName>().expect("a name"))
        };
        let judged = |first: &str, second: Transaction| {
            let mut history = HistoryBuilder::default();
            for (at, transaction, outcome) in [(10, pay("a", 7, 1, None), first), (20, second, "committed")] {
                let number = history.begin(at, "transact", to_hex(&transaction));
                history.end(number, at + 1, outcome, None);
            }
            history.query(30, vec![(Operation::Get(key("a")), found("1"))]);
            history.violation().map(|(about, _)| about)
        };
        assert_eq!(judged("committed", pay("a", 7, 1, None)), None);
        assert_eq!(judged("unknown", pay("a", 0, 2, None)), None);
        assert_eq!(judged("committed", pay("b", 0, 2, Some("a"))), None);
        for first in ["committed", "rejected"] {
            assert_eq!(judged(first, pay("a", 0, 2, None)).as_deref(), Some("the name a"));
        }
        assert!(judged("committed", pay("b", 7, 1, None)).is_some_and(|about| about.starts_with("the transfer")));
        assert!(judged("rejected", pay("b", 0, 2, Some("a"))).is_some_and(|about| about.ends_with("never commits")));
    }

    #[test]
    fn every_operation_on_keys_is_understood() {
        let mut history = HistoryBuilder::default();
        let a = key("p/a");
        let b = key("p/b");
        history.query(10, vec![(Operation::Get(a.clone()), Reply::Value(None))]);
        history.commit(20, 1, vec![], vec![done(put("p/a", "x")), done(put("p/b", "7"))]);
        let swap = Operation::Swap(Swap { left: a.clone(), right: b.clone() });
        let held = Reply::Swapped(SwappedValues { left: Some(holds("x")), right: Some(holds("7")) });
        history.commit(30, 2, vec![], vec![(swap, held)]);
        let append = Operation::Append(Put::new(b.clone(), holds("y")));
        history.commit(40, 3, vec![], vec![(append, Reply::Length(2))]);
        history.commit(50, 4, vec![], vec![(Operation::Add(Add { key: a.clone(), delta: 3 }), Reply::Number(10))]);
        let is = Condition::Is(KeyCondition { key: b.clone(), value: Some(holds("xy")) });
        history.commit(60, 5, vec![is], vec![done(Operation::Delete(b.clone()))]);
        let scan = Operation::Scan(Scan { from: key("p/"), to: None, limit: 9 });
        let rows = |rows: Vec<(Key, Value)>| {
            let rows = rows.into_iter().map(|(key, value)| (key, value.into())).collect();
            Reply::Rows(ScanRows { rows, next: None })
        };
        history.query(70, vec![(scan.clone(), rows(vec![(a.clone(), holds("10"))]))]);
        assert_eq!(history.violation(), None);
        history.query(80, vec![(scan.clone(), rows(vec![(a.clone(), holds("10")), (b, holds("xy"))]))]);
        assert_eq!(history.violation(), Some(("key p/b".to_owned(), 2)), "it was deleted");
        history.lines.truncate(14);
        history.query(90, vec![(scan, rows(vec![]))]);
        assert_eq!(history.violation(), Some(("key p/a".to_owned(), 2)), "a scan that misses a key");
    }

    #[test]
    fn what_nobody_was_told_explains_what_is_read_later_and_what_was_rejected_nothing() {
        let unknown = |outcome: &str| {
            let mut history = HistoryBuilder::default();
            history.commit(10, 1, vec![], vec![done(put("a", "1"))]);
            let transaction = Transaction::new(TransferId(2), vec![], vec![put("a", "2")]);
            let number = history.begin(20, "transact", to_hex(&transaction));
            history.end(number, 21, outcome, None);
            history.query(30, vec![(Operation::Get(key("a")), found("2"))]);
            history
        };
        assert_eq!(unknown("unknown").violation(), None);
        assert_eq!(unknown("rejected").violation(), Some(("key a".to_owned(), 2)));
        // A cancel determines the outcome. A reserved account of some shard stands for the key.
        let mut history = unknown("unknown");
        let cancel = history.begin(40, "cancel", to_hex(&TxnId { id: TransferId(2), first: AccountId(u128::MAX - 2) }));
        history.end(cancel, 41, "rejected", None);
        assert_eq!(history.violation(), Some(("key a".to_owned(), 2)));
        // A request sent again is the same operation, which took effect once.
        let mut history = unknown("unknown");
        history.commit(40, 3, vec![], vec![done(put("a", "3"))]);
        history.commit(50, 2, vec![], vec![done(put("a", "2"))]);
        history.query(60, vec![(Operation::Get(key("a")), found("3"))]);
        assert_eq!(history.violation(), None);
    }

    #[test]
    fn accounts_are_checked_by_their_totals() {
        let mut history = HistoryBuilder::default();
        let read = |out: u128, came: u128| {
            let account = Account { id: AccountId(1), debits_posted: out, credits_posted: came, ..Account::default() };
            (Operation::Read(account.id), Reply::Account(account))
        };
        let transfer =
            Transfer { id: TransferId(9), debit: AccountId(1), credit: AccountId(2), amount: 3, ..Transfer::default() };
        history.query(10, vec![read(0, 10)]);
        let number = history.begin(20, "transfer", to_hex(&transfer));
        history.end(number, 21, "committed", None);
        history.query(30, vec![read(3, 10)]);
        assert_eq!(history.violation(), None);
        history.query(40, vec![read(0, 10)]);
        assert_eq!(history.violation(), Some(("account 1".to_owned(), 2)));
    }

    #[test]
    fn an_account_beyond_its_own_limit_is_never_found() {
        let judged = |debits_pending| {
            let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
            let id = AccountId(1);
            let account =
                Account { id, flags, debits_pending, debits_posted: 4, credits_posted: 5, ..Account::default() };
            let mut history = HistoryBuilder::default();
            history.query(10, vec![(Operation::Read(id), Reply::Account(account))]);
            history.violation()
        };
        assert_eq!(judged(1), None);
        assert_eq!(judged(2), Some(("the limits of account 1".to_owned(), 1)));
    }

    /// 10,000 operations that always read and write all keys and accounts together.
    fn long_history() -> HistoryBuilder {
        let mut history = HistoryBuilder::default();
        let transfer = |id| Transfer {
            id: TransferId(id),
            debit: AccountId(1),
            credit: AccountId(2),
            amount: 1,
            ..Transfer::default()
        };
        for number in 0..2_500u64 {
            let at = number * 100;
            let value = number.to_string();
            history.commit(at, u128::from(number) + 1, vec![], vec![done(put("x", &value)), done(put("y", &value))]);
            history.query(
                at + 10,
                vec![(Operation::Get(key("x")), found(&value)), (Operation::Get(key("y")), found(&value))],
            );
            let begun = history.begin(at + 20, "transfer", to_hex(&transfer(10_000 + u128::from(number))));
            history.end(begun, at + 21, "committed", None);
            history.query(at + 30, accounts(u128::from(number) + 1, u128::from(number) + 1));
        }
        history
    }

    /// A read of two accounts: the debits of the first and the credits of the second.
    fn accounts(out: u128, came: u128) -> Vec<(Operation, Reply)> {
        let first = Account { id: AccountId(1), debits_posted: out, ..Account::default() };
        let second = Account { id: AccountId(2), credits_posted: came, ..Account::default() };
        [first, second].map(|account| (Operation::Read(account.id), Reply::Account(account))).to_vec()
    }

    #[test]
    #[ignore = "slow: ./check.sh slow-tests"]
    fn what_is_wrong_is_found_among_ten_thousand_good_operations() {
        let at = 1_000_000;
        let get = |name: &str, value: &str| (Operation::Get(key(name)), found(value));
        let about = |plant: &dyn Fn(&mut HistoryBuilder)| {
            let mut history = long_history();
            plant(&mut history);
            history.violation().map(|(about, _)| about)
        };
        assert_eq!(about(&|_| {}), None);
        assert_eq!(about(&|history| history.query(at, vec![get("x", "7")])), Some("key x".to_owned()), "a stale read");
        let lost_update = |history: &mut HistoryBuilder| {
            for (id, value) in [(90_001, "a"), (90_002, "b")] {
                let is = Condition::Is(KeyCondition { key: key("x"), value: Some(holds("2499")) });
                history.commit(at, id, vec![is], vec![done(put("x", value))]);
            }
        };
        assert_eq!(about(&lost_update), Some("key x".to_owned()), "a lost update");
        let doubled = |history: &mut HistoryBuilder| history.query(at, accounts(2_501, 2_501));
        assert_eq!(about(&doubled), Some("account 1".to_owned()), "a transfer that took effect twice");
        let aborted = |history: &mut HistoryBuilder| {
            let transaction = Transaction::new(TransferId(90_003), vec![], vec![put("x", "no")]);
            let number = history.begin(at, "transact", to_hex(&transaction));
            history.end(number, at + 1, "rejected", None);
            history.query(at + 2, vec![get("x", "no")]);
        };
        assert_eq!(about(&aborted), Some("key x".to_owned()), "a read of an aborted write");
        // Each key on its own is possible, because the write is still in progress.
        let fractured = |history: &mut HistoryBuilder| {
            let operations = vec![put("x", "new"), put("y", "new")];
            let transaction = Transaction::new(TransferId(90_004), vec![], operations);
            let number = history.begin(at, "transact", to_hex(&transaction));
            history.query(at + 10, vec![get("x", "new"), get("y", "2499")]);
            history.end(number, at + 20, "committed", None);
        };
        assert_eq!(about(&fractured), Some("several keys or accounts".to_owned()), "a fractured multi-get");
        let torn = |history: &mut HistoryBuilder| {
            let transfer = Transfer {
                id: TransferId(90_005),
                debit: AccountId(1),
                credit: AccountId(2),
                amount: 1,
                ..Transfer::default()
            };
            let number = history.begin(at, "transfer", to_hex(&transfer));
            history.query(at + 10, accounts(2_501, 2_500));
            history.end(number, at + 20, "committed", None);
        };
        assert_eq!(about(&torn), Some("several accounts".to_owned()), "money that is on its way for a reader");
    }

    #[test]
    fn what_is_no_history_is_refused_with_its_line() {
        let mut history = HistoryBuilder::default();
        history.query(1, vec![(Operation::Get(key("a")), found("2"))]);
        let line = |lines: &[&str]| read(&lines.join("\n")).err().map(|bad| bad.line);
        let [begin, end] = [&history.lines[0][..], &history.lines[1][..]];
        assert_eq!(line(&[begin, end]), None);
        assert_eq!(line(&[begin, begin]), Some(2));
        assert_eq!(line(&[end]), Some(1));
        assert_eq!(line(&[&begin.replace("query", "theft")]), Some(1));
        assert_eq!(line(&[&begin.replace("\"content\":\"", "\"content\":\"9")]), Some(1));
        assert_eq!(line(&[begin, "", end]), Some(2));
    }

    #[test]
    fn writes_and_weak_reads_alone_prove_nothing() {
        let mut history = HistoryBuilder::default();
        history.commit(10, 1, vec![], vec![done(put("a", "1"))]);
        history.query(20, vec![(Operation::Get(key("a")), found("2"))]);
        history.lines[2] = history.lines[2].replace("linearizable", "any");
        let recorded = read(&history.lines.join("\n")).expect("a history");
        assert_eq!(recorded.check(&|| false), Verdict::NothingRead);
        assert_eq!(recorded.left_out()["reads at weaker consistency levels"], 1);
    }
}
