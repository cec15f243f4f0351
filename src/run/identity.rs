//! Derives a row's operations and their ids.
//!
//! A run that is repeated under its id must not pay twice, even if its files were changed meanwhile: rows inserted or
//! deleted, files in a different order. So an id is derived from the content of a row and the number of equal rows
//! before it in the run, never from its position. If a file has a column of ids, those are used. A named row without
//! a name of its own is named after the run and its id, such as `january:2cb71a90...`.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt::Write;

use drachma_client::books::{AccountRef, Amount, LedgerRef, Leg, Payment, Quantity, TxnName};
use drachma_formats::run_file::{Action, Row, Scenario};
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{Operation, Pend, PostPending, Subject, Transaction, Transfer, VoidPending};

use xxhash_rust::xxh3::xxh3_128;

use crate::named::request;

/// The request of a row.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Work {
    /// Reads a balance.
    Read(AccountId),
    /// A transfer.
    Transfer(Transfer),
    /// Pending transfers, and chains.
    Transaction(Transaction),
    /// A named transaction.
    Pay(TxnName, Box<Payment>),
    /// Reads a balance in a ledger with a name.
    Balance(LedgerRef, AccountRef),
}

impl Work {
    /// Its name or id in reports, if it writes.
    pub(super) fn id(&self) -> Option<String> {
        if let Work::Pay(name, _) = self { Some(name.to_string()) } else { self.txn().map(|txn| txn.id.to_string()) }
    }

    /// The id, if it is a raw write.
    pub(super) fn txn(&self) -> Option<TxnId> {
        match self {
            Work::Read(_) | Work::Pay(..) | Work::Balance(..) => None,
            Work::Transfer(transfer) => Some(TxnId::from(transfer)),
            Work::Transaction(transaction) => {
                let first = transaction.subjects().find_map(Subject::account);
                first.map(|first| TxnId { id: transaction.id, first })
            }
        }
    }
}

/// The ids of all rows of a run.
#[derive(Debug)]
pub(super) struct Identities {
    pub(super) run_id: String,
    // The ledger and code of transfers whose file has none.
    usual: Transfer,
    // For each row: the number of equal rows before it.
    before: Vec<u32>,
}

impl Identities {
    /// Derives the ids of all rows. With `isolated` sets each one begins with an empty cluster, so that labels may be
    /// reused.
    ///
    /// # Errors
    /// If a named row is invalid. If two rows have the same id, or two pending transfers the same label, but are different payments: says which.
    pub(super) fn new(scenario: &Scenario, run_id: String, isolated: bool) -> Result<Identities, String> {
        let (usual, before) = (*scenario.usual(), Vec::with_capacity(scenario.len()));
        let mut identities = Identities { run_id, usual, before };
        let mut said: HashMap<u128, u32> = HashMap::new();
        let mut named: HashMap<TransferId, (u128, usize)> = HashMap::new();
        let mut labels: HashMap<(u64, TransferId), usize> = HashMap::new();
        for row in (0..scenario.len()).map(|index| scenario.row(index)) {
            check(&row, &identities.run_id).map_err(|error| format!("{}: {error}", scenario.place(row.index)))?;
            let content = xxh3_128(identities.content(&row).as_bytes());
            let count = said.entry(content).or_default();
            identities.before.push(*count);
            *count += 1;
            if let Some(id) = row.id() {
                let (same, first) = *named.entry(id).or_insert((content, row.index));
                if same != content {
                    let (here, there) = (scenario.place(row.index), scenario.place(first));
                    let id = row.name().map_or_else(|| id.to_string(), TxnName::to_string);
                    return Err(format!("{here}: id {id} is already used by another payment, at {there}"));
                }
            }
            let set = if isolated { row.set } else { 0 };
            for operation in row.action.operations() {
                let Operation::Pend(pend) = operation else { continue };
                match labels.entry((set, pend.transfer.id)) {
                    Entry::Vacant(entry) => drop(entry.insert(row.index)),
                    Entry::Occupied(entry) => {
                        let (here, there) = (scenario.place(row.index), scenario.place(*entry.get()));
                        return Err(format!(
                            "{here}: label {} is already used by another pending transfer, at {there}",
                            pend.transfer.id.0
                        ));
                    }
                }
            }
        }
        Ok(identities)
    }

    /// The request of a row; nothing if it stops or starts nodes.
    pub(super) fn work(&self, row: &Row<'_>) -> Option<Work> {
        let id = row.id().unwrap_or_else(|| self.row_id(row));
        match &row.action {
            Action::Pay(payment) => {
                let name = payment.name.clone().unwrap_or_else(|| name(&self.run_id, id).expect(CHECKED));
                return Some(Work::Pay(name, request::row(payment).expect(CHECKED).into()));
            }
            Action::Balance(ledger, account) => {
                return Some(Work::Balance(ledger.clone().into(), account.named().expect(CHECKED)));
            }
            _ => {}
        }
        match row.action.operations() {
            [] => None,
            [Operation::Read(account)] => Some(Work::Read(*account)),
            // A single operation shares the id of its transaction.
            [operation] => Some(match self.with_id(operation, id) {
                Operation::Transfer(transfer) => Work::Transfer(transfer),
                Operation::Pend(pend) => transaction(pend.transfer.id, vec![Operation::Pend(pend)]),
                operation => transaction(id, vec![operation]),
            }),
            chain => {
                let member = |(place, operation): (usize, &Operation)| {
                    let is_transfer = matches!(operation, Operation::Transfer(_));
                    self.with_id(operation, if is_transfer { member_id(id, place) } else { TransferId(0) })
                };
                Some(transaction(id, chain.iter().enumerate().map(member).collect()))
            }
        }
    }

    /// The operation under this id. A pending transfer gets the id of its label.
    fn with_id(&self, operation: &Operation, id: TransferId) -> Operation {
        let pending = |label| pending_id(&self.run_id, label);
        match operation.clone() {
            Operation::Transfer(transfer) => Operation::Transfer(Transfer { id, ..transfer }),
            Operation::Pend(Pend { transfer, timeout }) => {
                Operation::Pend(Pend { transfer: Transfer { id: pending(transfer.id), ..transfer }, timeout })
            }
            Operation::Post(post) => Operation::Post(PostPending { id, pending: pending(post.pending), ..post }),
            Operation::Void(void) => Operation::Void(VoidPending { id, pending: pending(void.pending), ..void }),
            other => other,
        }
    }

    /// The id of a row: a hash of the run's id, a zero byte, the row's content, a zero byte, and in four bytes,
    /// big-endian, the number of equal rows before it in the run.
    fn row_id(&self, row: &Row<'_>) -> TransferId {
        let content = self.content(row);
        let before = self.before[row.index].to_be_bytes();
        TransferId(xxh3_128(&[self.run_id.as_bytes(), b"\0", content.as_bytes(), b"\0", &before].concat()))
    }

    /// The content of a row in a canonical form. Runs repeated by a later version depend on this text.
    fn content(&self, row: &Row<'_>) -> String {
        if let Action::Pay(payment) = &row.action {
            return named_content(&request::row(payment).expect(CHECKED));
        }
        let mut text = String::new();
        let mut details = self.usual;
        for operation in row.action.operations() {
            // Writing to a string cannot fail.
            let _ = match operation {
                Operation::Transfer(transfer) => {
                    details = *transfer;
                    let Transfer { debit, credit, amount, .. } = transfer;
                    write!(text, "transfer {debit} {credit} {amount};")
                }
                Operation::Pend(Pend { transfer: Transfer { id, debit, credit, amount, .. }, timeout }) => {
                    let _ = write!(text, "pend {} {debit} {credit} {amount}", id.0);
                    let _ = timeout.map_or(Ok(()), |timeout| write!(text, " {}", timeout.0));
                    write!(text, ";")
                }
                Operation::Post(post) => {
                    let PostPending { id: _, pending, debit, credit, amount, .. } = post;
                    let PostPending { code, user_data_128, user_data_64, user_data_32, .. } = post;
                    let _ = write!(text, "post {} {debit} {credit}", pending.0);
                    let _ = amount.map_or(Ok(()), |amount| write!(text, " {amount}"));
                    let _ = code.map_or(Ok(()), |code| write!(text, " code {code}"));
                    let _ = user_data_128.map_or(Ok(()), |data| write!(text, " data128 {data}"));
                    let _ = user_data_64.map_or(Ok(()), |data| write!(text, " data64 {data}"));
                    let _ = user_data_32.map_or(Ok(()), |data| write!(text, " data32 {data}"));
                    write!(text, ";")
                }
                Operation::Void(VoidPending { id: _, pending, debit, credit }) => {
                    write!(text, "void {} {debit} {credit};", pending.0)
                }
                // The others write nothing, so their ids are never needed.
                _ => Ok(()),
            };
        }
        let Transfer { ledger, code, user_data_128, user_data_64, user_data_32, effective_at, .. } = details;
        let _ = write!(text, "{ledger} {code} {user_data_128} {user_data_64} {user_data_32}");
        if effective_at.0 > 0 {
            let _ = write!(text, " at {}", effective_at.0);
        }
        text
    }
}

const CHECKED: &str = "every named row was checked at the start";

/// Checks the words of a named row, and that it can get a name.
fn check(row: &Row<'_>, run_id: &str) -> Result<(), String> {
    match &row.action {
        Action::Pay(payment) if payment.name.is_none() && name(run_id, TransferId(0)).is_none() => {
            Err("--run-id becomes part of this payment's name, so it must not begin with `.` or `:`".to_owned())
        }
        Action::Pay(payment) => request::row(payment).map(drop),
        Action::Balance(_, account) => account.named::<AccountRef>().map(drop),
        _ => Ok(()),
    }
}

fn name(run_id: &str, row: TransferId) -> Option<TxnName> {
    format!("{run_id}:{row}").parse().ok()
}

/// The content of a named row in a canonical form, in which `20.5` equals `20.50`. Runs repeated by a later version depend on
/// this text.
fn named_content(payment: &Payment) -> String {
    let shortest = |amount: &Amount| match amount.to_string() {
        text if text.contains('.') => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        text => text,
    };
    let mut text = String::new();
    // A row cannot force a transfer.
    for Leg { ledger, from, to, amount, code, force: _ } in &payment.transfers {
        let amount = if let Quantity::Exactly(amount) = amount { shortest(amount) } else { "all".to_owned() };
        // Writing to a string cannot fail.
        let _ = write!(text, "pay {ledger} {from} {to} {amount} {code};");
    }
    let _ = payment.effective_at.map_or(Ok(()), |date| write!(text, "at {};", date.0));
    let _ = payment.reference.as_ref().map_or(Ok(()), |it| write!(text, "reference {} {it};", it.len()));
    for (key, value) in &payment.metadata {
        let _ = write!(text, "metadata {} {key} {} {value};", key.len(), value.len());
    }
    text
}

fn transaction(id: TransferId, operations: Vec<Operation>) -> Work {
    Work::Transaction(Transaction::new(id, Vec::new(), operations))
}

/// The id of a pending transfer: a hash of the run's id, the word `pending`, and the label in eight bytes, big-endian.
fn pending_id(run_id: &str, label: TransferId) -> TransferId {
    let label = (label.0 as u64).to_be_bytes();
    TransferId(xxh3_128(&[run_id.as_bytes(), b"\0pending", &label].concat()))
}

/// The id of a chain's transfer: a hash of the row's id in sixteen bytes, and its position in eight, big-endian. The
/// row's id is derived from the whole chain, so a position always has the same transfer.
fn member_id(row: TransferId, place: usize) -> TransferId {
    TransferId(xxh3_128(&[&row.0.to_be_bytes()[..], &(place as u64).to_be_bytes()].concat()))
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use drachma_protocol::time::Span;

    use super::*;

    fn identities(files: &[&str]) -> Result<(Scenario, Identities), String> {
        let mut scenario = Scenario::new(1, 1);
        for (number, text) in (1..).zip(files) {
            scenario.add(&format!("{number}.csv"), (*text).to_owned()).expect("readable");
        }
        let identities = Identities::new(&scenario, "r".to_owned(), false)?;
        Ok((scenario, identities))
    }

    /// The id of each row that writes, with the transfer.
    fn ids(files: &[&str]) -> BTreeMap<TransferId, String> {
        let (scenario, identities) = identities(files).expect("fine");
        let rows = (0..scenario.len()).map(|index| scenario.row(index));
        let found = rows.filter_map(|row| Some((identities.work(&row)?.txn()?.id, identities.content(&row))));
        found.collect()
    }

    fn keys(files: &[&str]) -> BTreeSet<TransferId> {
        ids(files).into_keys().collect()
    }

    const PAY: &str = "from,to,amount\n301,302,1\n303,304,1\n305,306,1\n";

    #[test]
    fn rows_keep_their_ids_wherever_they_stand() {
        let pay = keys(&[PAY]);
        assert_eq!(pay.len(), 3);
        let more = keys(&["from,to,amount\n307,308,1\n301,302,1\n303,304,1\n305,306,1\n"]);
        assert!(more.is_superset(&pay) && more.len() == 4, "one put in front");
        let fewer = keys(&["from,to,amount\n305,306,1\n301,302,1\n"]);
        assert!(fewer.is_subset(&pay) && fewer.len() == 2, "one taken out, the others turned round");
        for same in [
            &["303,304,1\n", "301,302,1\n305,306,1\n"][..],
            &["305,306,1\n301,302,1\n", "303,304,1\n"],
            &["amount;to;from\n1;302;301\n\n1;304;303\n1;306;305\n"],
            &["1,\"(301, 302, 1); (303, 304, 1, all)\",\n2,\"(305,306,1)\",\n"],
            &["1,(301),\n,LF,\n,\"(303, 304, 1)\",\n,\"(301, 302, 1)\",\n,\"(305, 306, 1)\",\n"],
        ] {
            assert_eq!(keys(same), pay, "{same:?}");
        }
    }

    #[test]
    fn equal_rows_are_as_many_payments() {
        let (one, three) = (keys(&["1,2,3\n"]), keys(&["1,2,3\n4,5,6\n1,2,3\n", "1,2,3\n"]));
        assert_eq!(three.len(), 4);
        assert!(three.is_superset(&one));
        assert_eq!(three, keys(&["1,2,3\n", "1,2,3\n1,2,3\n4,5,6\n"]));
    }

    #[test]
    fn whatever_a_payment_says_makes_it_another_one() {
        let all = "from,to,amount,ledger,code,user_data_128,user_data_64,user_data_32\n1,2,3,1,1,0,0,0\n2,1,3,1,1,0,0,0\n1,2,4,1,1,0,0,0\n1,2,3,2,1,0,0,0\n1,2,3,1,2,0,0,0\n1,2,3,1,1,1,0,0\n1,2,3,1,1,0,1,0\n1,2,3,1,1,0,0,1\n";
        let (first, all) = (keys(&["1,2,3\n"]), ids(&[all]));
        assert_eq!(all.len(), 8);
        assert!(all.contains_key(first.first().expect("one")), "the usual ledger and code need not be written");
        assert_eq!(all.values().collect::<BTreeSet<_>>().len(), 8);
    }

    #[test]
    fn chains_and_what_is_pending_keep_their_ids_too() {
        let chain = "\"(1, 2, 3) + VOID(7, 1, 2) + (2, 3, 4)\"";
        let rows = format!("1,\"PEND(7, 1, 2, 3, 30s)\",\n,\"POST(7, 1, 2, 1)\",\n,{chain},\n");
        let moved = format!("1,\"(5, 6, 7)\",\n,{chain},\n2,\"POST(7, 1, 2, 1)\",\n,\"PEND(7,1,2,3,30s)\",\n");
        let (first, second) = (keys(&[&rows]), keys(&[&moved]));
        assert!(first.len() == 3 && second.len() == 4 && second.is_superset(&first));
    }

    #[test]
    fn a_column_of_ids_wins() {
        let rows = "id,from,to,amount\na1,1,2,3\na2,1,2,3\na1,1,2,3\n";
        assert_eq!(keys(&[rows]), BTreeSet::from([TransferId(0xa1), TransferId(0xa2)]));
        let error = identities(&["1,2,3\n", "id,from,to,amount\na1,1,2,3\n\na1,1,2,4\n"]).expect_err("two payments");
        let id = TransferId(0xa1);
        assert_eq!(error, format!("2.csv:4:1: id {id} is already used by another payment, at 2.csv:2:1"));
    }

    #[test]
    fn a_label_names_one_pending_transfer() {
        let error = identities(&["1,\"PEND(7, 1, 2, 3)\",\n2,\"(1, 2, 3) + PEND(7, 1, 2, 3)\",\n"]).expect_err("twice");
        assert_eq!(error, "1.csv:2:4: label 7 is already used by another pending transfer, at 1.csv:1:4");
        let mut scenario = Scenario::new(1, 1);
        scenario.add("f", "1,\"PEND(7, 1, 2, 3)\",\n2,\"PEND(7, 1, 2, 3)\",\n".to_owned()).expect("readable");
        assert!(Identities::new(&scenario, "r".to_owned(), true).is_ok(), "each set begins anew");
    }

    #[test]
    fn rows_of_two_phases_and_chains_are_transactions() {
        let text =
            "1,\"PEND(7, 1, 2, 3, 30s)\",\n,\"POST(7, 1, 2, 1)\",\n,\"(1, 2, 3) + VOID(7, 1, 2) + (2, 3, 4)\",\n";
        let (scenario, identities) = identities(&[text]).expect("fine");
        let transaction = |index| match identities.work(&scenario.row(index)) {
            Some(Work::Transaction(transaction)) => transaction,
            other => panic!("{other:?}"),
        };
        let (pend, post, chain) = (transaction(0), transaction(1), transaction(2));
        assert_eq!(pend.id, pending_id("r", TransferId(7)));
        assert!(matches!(&pend.operations[..], [Operation::Pend(it)] if it.timeout == Some(Span(30_000_000))));
        assert!(matches!(&post.operations[..], [Operation::Post(it)] if it.pending == pend.id && it.id == post.id));
        let [Operation::Transfer(first), Operation::Void(void), Operation::Transfer(last)] = &chain.operations[..]
        else {
            panic!("{chain:?}")
        };
        assert_eq!((void.id, void.pending), (TransferId(0), pend.id));
        assert_eq!((first.id, last.id), (member_id(chain.id, 0), member_id(chain.id, 2)));
        assert_eq!(Work::Transaction(chain).txn().map(|txn| txn.first), Some(AccountId(1)));
        assert_ne!(pending_id("r", TransferId(7)), pending_id("s", TransferId(7)));
        let all = "1,\"POST(7, 1, 2)\",\n,\"POST(7, 1, 2, code=1)\",\n,\"POST(7, 1, 2, user_data_32=1)\",\n";
        assert_eq!(keys(&[all]).len(), 3, "a posting is another one with other details");
    }

    /// The names of the payments in a file, in order.
    fn names(text: &str) -> Vec<String> {
        let (scenario, identities) = identities(&[text]).expect("fine");
        scenario.named_rows().filter_map(|row| identities.work(&row)?.id()).collect()
    }

    #[test]
    fn a_named_row_keeps_its_name_however_it_is_written() {
        let pay = names("ledger,from,to,amount\nEUR,a,b,20.5\nEUR,b,c,10.0\nEUR,a,b,20.5\n");
        assert_eq!(pay.iter().collect::<BTreeSet<_>>().len(), 3, "equal rows are as many payments");
        let again = names("to;from;amount;ledger;reference\nc;b;010.00;EUR;\nb;a;20.50;EUR;\n");
        assert_eq!(again, [pay[1].clone(), pay[0].clone()]);
        let content = "pay EUR a b 20.5 1;\0\0\0\0\0";
        assert_eq!(
            pay[0],
            format!("r:{:032x}", xxh3_128(format!("r\0{content}").as_bytes())),
            "later builds depend on it"
        );
        assert_eq!(names("id,ledger,from,to,amount\npay-7,EUR,a,b,1.0\n"), ["pay-7"]);
    }

    #[test]
    fn whatever_a_named_row_says_makes_it_another_one() {
        let header = "ledger,from,to,amount,code,effective_at,reference,metadata.a,metadata.b\n";
        let rows =
            ["EUR,a,b,1.0", "USD,a,b,1.0", "EUR,b,a,1.0", "EUR,a,b,10.0", "EUR,a,b,1.0,2", "EUR,a,b,1.0,,2020-01-01"];
        let rows = rows.into_iter().chain([
            "EUR,a,b,1.0,,,x",
            "EUR,a,b,1.0,,,,x",
            "EUR,a,b,1.0,,,,,x",
            "EUR,~1,b,1.0",
            "EUR,1,b,1.0",
        ]);
        assert_eq!(rows.flat_map(|row| names(&format!("{header}{row}\n"))).collect::<BTreeSet<_>>().len(), 11);
        let dated = |date: &str| keys(&[&format!("from,to,amount,effective_at\n1,2,3,{date}\n")]);
        assert!(dated("") == keys(&["1,2,3\n"]) && dated("") != dated("2020-01-01"), "so it is with raw rows");
    }

    #[test]
    fn a_named_row_is_checked_before_the_run() {
        for (rows, part) in [
            ("x,EUR,a b,c,1.0", "1.csv:2:1: invalid value 'a b'"),
            ("x,EUR,a,c,\"1,50\"", "1.csv:2:1: invalid value '1,50'"),
            ("x,EUR,a,c,all", "cannot be `all`"),
            ("x,EUR,a,c,1.0\nx,EUR,c,a,1.0", "1.csv:3:1: id x is already used by another payment, at 1.csv:2:1"),
        ] {
            let error = identities(&[&format!("id,ledger,from,to,amount\n{rows}\n")]).expect_err(rows);
            assert!(error.contains(part), "{rows}: {error}");
        }
        let (scenario, _) = identities(&["ledger,from,to,amount\nEUR,a,b,1.0\n"]).expect("fine");
        assert!(
            Identities::new(&scenario, ".r".to_owned(), false).expect_err("no name").contains("must not begin with")
        );
    }

    #[test]
    fn a_later_build_repeats_the_runs_of_an_earlier_one() {
        let ids: Vec<String> = ids(&["1,2,3\n1,2,3\n"]).into_keys().map(|id| id.to_string()).collect();
        assert_eq!(ids, ["2cb71a9012a0fa721701bac53e1075f2", "3597dd6123a11283fd2197f2bf3670ee"]);
        assert_eq!(pending_id("first", TransferId(0)).to_string(), "e4507991f46430864738ff400689e672");
        assert_eq!(member_id(TransferId(1), 2).to_string(), "d5722feee291cf361393a41f2ed7bc99");
    }
}
