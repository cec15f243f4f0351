//! Reads histories recorded by real clients (`docs/reference/file-formats.md#histories`) into the form that the
//! checkers use.
//!
//! Times stay in nanoseconds; the checkers only compare them. An operation without an end, or with an unknown outcome,
//! may or may not have taken effect. Reads at the levels `session` and `any` promise less than the checkers require and
//! are left out; writes are not.

use std::collections::BTreeMap;
use std::fmt;

use drachma_protocol::ids::TxnId;
use drachma_protocol::message::history::{
    HistoryLine, LineKind, RecordedAnswer, RecordedOperation, RecordedOutcome, RecordedRequest,
};
use drachma_protocol::message::level::Level;
use drachma_protocol::model::{Operation, Outcome, Reason, Reply, Transfer};
use drachma_protocol::placement::map::ShardMap;

use crate::history::{History, QueryRecord, ReadRecord, TransactionAnswer};

/// A line that is not part of a valid history.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InvalidLine {
    /// The line number, from 1.
    pub line: usize,
    pub message: String,
}

impl fmt::Display for InvalidLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}

impl std::error::Error for InvalidLine {}

/// A request until its end is read.
enum OpenRequest {
    Transfer(Transfer),
    Transaction(TxnId),
    Query(Vec<Operation>),
    Cancel(TxnId),
    /// Not checked.
    Weak,
}

/// Reads a history of a cluster with this shard map, which must not change while the history is recorded.
///
/// # Errors
/// At the first line that is malformed or ends an operation that was never begun.
pub fn read(text: &str, map: &ShardMap) -> Result<History, InvalidLine> {
    let mut history = History::default();
    each_line(text, |_, line, begun| match begun {
        None => invoke(line, map, &mut history).map(Some),
        Some(asked) => end(line, asked, &mut history).map(|()| None),
    })?;
    Ok(history)
}

/// Reads the lines of a history with their numbers. `take` gets each line that begins an operation and returns the data
/// to keep for it; it also gets each line that ends one, with that data.
pub(crate) fn each_line<T>(
    text: &str,
    mut take: impl FnMut(usize, HistoryLine, Option<T>) -> Result<Option<T>, String>,
) -> Result<(), InvalidLine> {
    // By operation number in the file.
    let mut open: BTreeMap<u64, T> = BTreeMap::new();
    for (number, text) in (1..).zip(text.lines()) {
        let mut one = || {
            let line: HistoryLine = serde_json::from_str(text).map_err(|error| error.to_string())?;
            let operation = line.number;
            let begun = open.remove(&operation);
            match (line.kind == LineKind::Invoke, begun.is_some()) {
                (true, true) => return Err(format!("operation {operation} begins twice")),
                (false, false) => return Err(format!("operation {operation} ends and never began")),
                _ => open.extend(take(number, line, begun)?.map(|kept| (operation, kept))),
            }
            Ok(())
        };
        one().map_err(|message| InvalidLine { line: number, message })?;
    }
    Ok(())
}

/// The request of a line that begins an operation, and whether it is a read at a level that promises less.
pub(crate) fn invocation(line: HistoryLine) -> Result<(RecordedRequest, bool), String> {
    let RecordedOperation { request, level } = line.operation.ok_or("no `operation`")?;
    let is_weak = matches!(request, RecordedRequest::Query { .. }) && matches!(level, Level::Session | Level::Any);
    Ok((request, is_weak))
}

/// The response of a line that ends an operation, and when it came.
pub(crate) fn completion(line: HistoryLine) -> Result<(RecordedAnswer, u64), String> {
    Ok((line.answer.ok_or("no `answer`")?, line.end.ok_or("no `end`")?))
}

fn invoke(line: HistoryLine, map: &ShardMap, history: &mut History) -> Result<OpenRequest, String> {
    let start = line.start;
    Ok(match invocation(line)? {
        (_, true) => OpenRequest::Weak,
        (RecordedRequest::Transfer { content: transfer, .. }, _) => {
            if history.transfers.get(&TxnId::from(&transfer)).is_some_and(|record| record.transfer != transfer) {
                return Err(format!("transfer {} has two contents", transfer.id));
            }
            history.invoke(start, transfer);
            OpenRequest::Transfer(transfer)
        }
        (RecordedRequest::Transact { content: transaction, .. }, _) => {
            let txn = transaction.txn(map);
            match history.transactions.get(&txn) {
                None => history.transact(start, txn, &transaction, transaction.participants(map).is_cross_group()),
                Some(record) if record.transaction == transaction => {}
                Some(_) => return Err(format!("transaction {} has two contents", transaction.id)),
            }
            OpenRequest::Transaction(txn)
        }
        (RecordedRequest::Query { content }, _) => OpenRequest::Query(content),
        (RecordedRequest::Cancel { content, .. }, _) => OpenRequest::Cancel(content),
    })
}

fn end(line: HistoryLine, asked: OpenRequest, history: &mut History) -> Result<(), String> {
    let start = line.start;
    let (RecordedAnswer { outcome, replayed, reason, replies }, at) = completion(line)?;
    if let OpenRequest::Query(operations) = asked {
        if outcome == RecordedOutcome::Ok {
            record_query(operations, replies.ok_or("no `replies`")?, start, at, history);
        }
        return Ok(());
    }
    let outcome = match outcome {
        RecordedOutcome::Committed => Outcome::Committed,
        RecordedOutcome::Rejected => {
            let name = reason.ok_or("no `reason`")?;
            let reason = Reason::ALL.iter().find(|(reason, _)| reason.to_string() == name);
            Outcome::Rejected(reason.ok_or_else(|| format!("`{name}` is no reason"))?.0)
        }
        _ => return Ok(()),
    };
    match asked {
        OpenRequest::Transfer(transfer) => drop(history.answer(at, TxnId::from(&transfer), outcome)),
        OpenRequest::Transaction(txn) => {
            let replayed = replayed.ok_or("no `replayed`")?;
            history.answer_transaction(txn, TransactionAnswer { at, outcome, replayed, replies, revision: None });
        }
        OpenRequest::Cancel(txn) => {
            history.answer(at, txn, outcome);
            history.settle_transaction(at, txn, outcome);
        }
        OpenRequest::Query(_) | OpenRequest::Weak => {}
    }
    Ok(())
}

/// A query of a single account is a read.
fn record_query(operations: Vec<Operation>, replies: Vec<Reply>, invoked: u64, completed: u64, history: &mut History) {
    if let [Operation::Read(account)] = operations[..] {
        let found = match replies.first() {
            Some(Reply::Account(account)) => Some(*account),
            _ => None,
        };
        history.reads.push(ReadRecord { account, invoked, completed, found });
    } else {
        history.queries.push(QueryRecord { operations, replies, invoked, completed });
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, GroupId, TransferId};

    use drachma_protocol::placement::layout::Layout;

    use super::*;

    // A transfer of 3 from account 1 to account 2 under id 7, in ledger 1 with code 1.
    const TRANSFER: &str = "99070102030101000000";

    fn map() -> ShardMap {
        ShardMap::new(Layout::hash(1), vec![GroupId(1)])
    }

    fn begins(number: u64, start: u64) -> String {
        let operation = format!(r#"{{"f":"transfer","id":"07","content":"{TRANSFER}","level":"linearizable"}}"#);
        format!(r#"{{"client":0,"number":{number},"kind":"invoke","operation":{operation},"start":{start}}}"#)
    }

    fn ends(number: u64, answer: &str) -> String {
        format!(r#"{{"client":0,"number":{number},"kind":"ok","answer":{{{answer}}},"start":5,"end":9}}"#)
    }

    #[test]
    fn a_transfer_is_read_with_its_end_or_without() {
        let both = [begins(1, 5), begins(2, 6), ends(1, r#""outcome":"committed","replayed":false"#)].join("\n");
        let history = read(&both, &map()).expect("a history");
        let id = TxnId { id: TransferId(7), first: AccountId(1) };
        let record = &history.transfers[&id];
        assert_eq!((record.invoked, record.outcome()), (5, Some(Outcome::Committed)));
        assert_eq!((record.transfer.amount, record.answers.len()), (3, 1));
        let rejected =
            [begins(1, 5), ends(1, r#""outcome":"rejected","replayed":false,"reason":"cancelled""#)].join("\n");
        let history = read(&rejected, &map()).expect("a history");
        assert_eq!(history.transfers[&id].outcome(), Some(Outcome::Rejected(Reason::Cancelled)));
    }

    #[test]
    fn what_is_no_history_is_refused_with_its_line() {
        let line = |text: &str| read(text, &map()).err().map(|bad| bad.line);
        assert_eq!(line("{}"), Some(1));
        assert_eq!(line(&[begins(1, 5), begins(1, 6)].join("\n")), Some(2));
        assert_eq!(line(&ends(1, "")), Some(1));
        assert_eq!(line(&begins(1, 5).replace(TRANSFER, "9907")), Some(1));
        assert_eq!(line(&begins(1, 5).replace(TRANSFER, "9")), Some(1));
        assert_eq!(line(&begins(1, 5).replace("transfer", "theft")), Some(1));
    }
}
