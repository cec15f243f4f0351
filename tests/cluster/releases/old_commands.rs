//! Runs stored steps that have the command lines of 0.3.0.
//!
//! Most have a new command. Holds with ids, user data, raw lists and raw transactions have none, so the Rust client
//! sends the same request, and the result gets the stored form.

use drachma_client::{
    AccountId, Add, Balance, BalanceCondition, Condition, CreateResult, Flags, Key, ListOf, ListedRows, NewAccount,
    Operation, Status, Transaction, Transfer, TransferId,
};
use drachma_formats::date;
use serde_json::{Value, json};

use crate::support::raw::{capture, hold, release, single_transaction};
use crate::support::{TIMEOUT, TestCluster, transfer};

/// Today's command for a stored one, with the content of its file.
pub(super) fn renamed(line: &str, file: Option<&str>) -> (String, Option<String>) {
    let words: Vec<&str> = line.split(' ').collect();
    let line = match words[..] {
        ["get" | "mget" | "put" | "add", ..] => format!("kv {line}"),
        ["lookup", id, "--at", account] => format!("txn show --id {id} --account {account}"),
        ["transfer", ..] if words.contains(&"--name") => line.replacen("transfer", "pay", 1),
        ["run", ..] if words.contains(&"--ledger") => format!("txn {}", line.replace(" --deadline 30s", "")),
        ["txn", _] => return ("txn run named.jsonl".to_owned(), file.map(named_transaction)),
        _ => line.to_owned(),
    };
    (line, file.map(str::to_owned))
}

/// The stored rows of a command, with the members that the HTTP API has for them.
pub(super) fn with_new_members(mut rows: Value) -> Value {
    for row in rows.as_array_mut().unwrap() {
        let row = row.as_object_mut().unwrap();
        for (old, new) in [("reason", "code"), ("other_reason", "other_code")] {
            if let Some(value) = row.remove(old) {
                row.insert(new.to_owned(), value);
            }
        }
        if let Some(Value::Array(amounts)) = row.remove("amounts") {
            let name = row.remove("name").unwrap();
            row.insert("id".to_owned(), name);
            row.insert("transfers".to_owned(), amounts.iter().map(|amount| json!({"amount": amount})).collect());
        }
    }
    rows
}

/// Sends a request that no command makes in that way any more, and returns its former exit status and rows.
pub(super) fn send(cluster: &TestCluster, line: &str, file: Option<&str>) -> Option<(i32, Value)> {
    let words: Vec<&str> = line.split(' ').collect();
    let option = |name: &str| words.windows(2).find(|pair| pair[0] == name).map(|pair| pair[1]);
    let id = option("--id").map_or(0, hex);
    let code = option("--code").map_or(1, number) as u16;
    let user_data = |bits: u8| option(&format!("--user-data-{bits}")).map_or(0, number);
    let transaction = match words[..] {
        ["account", "show", account] => return Some((0, json!([account_row(cluster, number(account))]))),
        ["account", "statement", account] => return Some((0, balance_rows(cluster, number(account)))),
        ["transfer", "list", "--account", account] => return Some((0, transfer_rows(cluster, number(account)))),
        ["account", "create", account, "--history", ..] => {
            let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS.with(Flags::HISTORY);
            let id = AccountId(number(account));
            let new =
                NewAccount { id, ledger: 1, code, flags, user_data_64: user_data(64) as u64, ..Default::default() };
            let result = match cluster.block_on(cluster.client.create_accounts(&[new], Some(TIMEOUT)))[0] {
                Ok(CreateResult::Created) => "created",
                Ok(CreateResult::Exists) => "exists",
                other => panic!("{line}: {other:?}"),
            };
            return Some((0, json!([{"account": account, "result": result}])));
        }
        // Its exit status was that of the outcome.
        ["lookup", id, "--at", account, "--cancel"] => {
            let output = cluster.run_cli(0, &format!("txn cancel --id {id} --account {account} --output json"));
            return Some((1, json!([serde_json::from_str::<Value>(output.lines().next().unwrap()).unwrap()])));
        }
        ["transfer", debit, credit, amount, ..] if line.contains("--user-data") => {
            let plain = transfer(id, number(debit), number(credit), number(amount));
            let marked = Transfer { code, user_data_128: user_data(128), user_data_32: user_data(32) as u32, ..plain };
            let answer = cluster.block_on(cluster.client.transfer(marked, Some(TIMEOUT)));
            return Some(outcome(id, answer.status, answer.replayed));
        }
        ["transfer", debit, credit, amount, .., "--pending"] => {
            single_transaction(hold(transfer(id, number(debit), number(credit), number(amount))))
        }
        ["transfer", end @ ("post" | "void"), held, debit, credit, ..] => {
            let held = transfer(hex(held), number(debit), number(credit), 0);
            single_transaction(if end == "post" {
                capture(id, held, option("--amount").map(number))
            } else {
                release(id, held)
            })
        }
        ["account", "close", account, "--id", _] => {
            Transaction::new(TransferId(id), Vec::new(), vec![Operation::Close(AccountId(number(account)))])
        }
        ["txn", _, "--id", _] => raw_transaction(id, file.unwrap()),
        _ => return None,
    };
    let answer = cluster.block_on(cluster.client.transact(&transaction, Some(TIMEOUT)));
    Some(outcome(id, answer.status, answer.replayed))
}

fn number(word: &str) -> u128 {
    word.parse().unwrap()
}

fn hex(word: &str) -> u128 {
    u128::from_str_radix(word, 16).unwrap()
}

fn outcome(id: u128, status: Status, replayed: bool) -> (i32, Value) {
    let mut row = json!({"id": TransferId(id).to_string(), "outcome": status.name(), "replayed": replayed});
    let exit = match status {
        Status::Committed => 0,
        Status::Rejected(reason) => {
            row["code"] = json!(reason.to_string());
            1
        }
        Status::IdConflict(Some(other)) => {
            row["other_outcome"] = json!(Status::from(other).name());
            6
        }
        other => panic!("{other:?}"),
    };
    (exit, json!([row]))
}

/// The conditions and operations of a transaction in TOML, each with its kind.
fn parts(file: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let tables = ["conditions", "operations"].into_iter().filter_map(|list| file[list].as_array()).flatten();
    tables.flat_map(|table| table.as_object().unwrap()).map(|(kind, fields)| (kind.as_str(), fields))
}

pub(super) fn raw_transaction(id: u128, text: &str) -> Transaction {
    let mut conditions = Vec::new();
    let mut operations = Vec::new();
    for (kind, fields) in parts(&toml::from_str(text).unwrap()) {
        let field = |name: &str| u128::from(fields[name].as_u64().unwrap());
        let written = || Transfer {
            ledger: fields["ledger"].as_u64().unwrap_or(1) as u32,
            ..transfer(fields["id"].as_str().map_or(0, hex), field("debit"), field("credit"), field("amount"))
        };
        match kind {
            "at_least" => {
                let balance = Balance { negative: false, magnitude: field("balance") };
                conditions.push(Condition::AtLeast(BalanceCondition { account: AccountId(field("account")), balance }));
            }
            "transfer" => operations.push(Operation::Transfer(written())),
            "pend" => operations.push(hold(written())),
            "add" => {
                let key = Key::new(fields["key"].as_str().unwrap().to_owned()).unwrap();
                operations.push(Operation::Add(Add { key, delta: field("number") as i64 }));
            }
            other => panic!("no stored transaction has `{other}`"),
        }
    }
    Transaction::new(TransferId(id), conditions, operations)
}

/// The JSON for a named transaction in TOML, which has one operation of each kind.
fn named_transaction(text: &str) -> String {
    let file: Value = toml::from_str(text).unwrap();
    let ledger = &file["ledger"];
    let [("transfer", paid), ("update", update), ("add", add)] = parts(&file).collect::<Vec<_>>()[..] else {
        panic!("{text}")
    };
    let limit = &update["overdraft_limit"];
    let body = json!({
        "id": file["name"],
        "transfers": [{"ledger": ledger, "from": paid["debit"], "to": paid["credit"], "amount": paid["amount"]}],
        "update": [{"ledger": ledger, "name": update["account"], "frozen": update["frozen"], "overdraft_limit": limit}],
        "writes": [{"key": add["key"], "add": add["number"]}],
    });
    body.to_string()
}

fn account_row(cluster: &TestCluster, id: u128) -> Value {
    let account = cluster.block_on(cluster.client.read(AccountId(id), Some(TIMEOUT))).account.unwrap().unwrap();
    let words = [
        (Flags::DEBITS_MUST_NOT_EXCEED_CREDITS, "debits_must_not_exceed_credits"),
        (Flags::CREDITS_MUST_NOT_EXCEED_DEBITS, "credits_must_not_exceed_debits"),
        (Flags::CLOSED, "closed"),
        (Flags::HISTORY, "history"),
    ];
    let flags: Vec<&str> = words.iter().filter(|(flag, _)| account.flags.has(*flag)).map(|(_, word)| *word).collect();
    json!({
        "account": account.id.to_string(),
        "ledger": account.ledger,
        "code": account.code,
        "flags": flags,
        "balance": account.balance().to_string(),
        "available": account.available().to_string(),
        "debits_posted": account.debits_posted.to_string(),
        "credits_posted": account.credits_posted.to_string(),
        "debits_pending": account.debits_pending.to_string(),
        "credits_pending": account.credits_pending.to_string(),
        "user_data_128": account.user_data_128.to_string(),
        "user_data_64": account.user_data_64.to_string(),
        "user_data_32": account.user_data_32,
    })
}

fn transfer_rows(cluster: &TestCluster, account: u128) -> Value {
    let mut rows = Vec::new();
    for (posted, by) in cluster.posted_at(account) {
        let transfer = posted.transfer;
        rows.push(json!({
            "id": transfer.id.to_string(),
            "debit": transfer.debit.to_string(),
            "credit": transfer.credit.to_string(),
            "amount": transfer.amount.to_string(),
            "ledger": transfer.ledger,
            "code": transfer.code,
            "user_data_128": transfer.user_data_128.to_string(),
            "user_data_64": transfer.user_data_64.to_string(),
            "user_data_32": transfer.user_data_32,
            "posted_at": date::show(posted.posted_at.0),
            "posted_at_us": posted.posted_at.0,
            "transaction": posted.transaction.map(|txn| txn.id.to_string()),
            "by": by.map(|user| user.to_string()),
        }));
    }
    rows.into()
}

/// The stored balances of an account that has only received transfers.
fn balance_rows(cluster: &TestCluster, account: u128) -> Value {
    let transfers = cluster.posted_at(account);
    let mut rows = Vec::new();
    for page in cluster.pages_of(ListOf::Balances(AccountId(account))) {
        let ListedRows::Balances(balances) = page.rows else { panic!("{page:?}") };
        for row in balances {
            let (posted, _) = transfers.iter().find(|(posted, _)| posted.transfer.id == row.transfer).unwrap();
            rows.push(json!({
                "transfer": row.transfer.to_string(),
                "at": date::show(row.at.0),
                "at_us": row.at.0,
                "other_account": posted.transfer.debit.to_string(),
                "amount": posted.transfer.amount.to_string(),
                "balance": row.balance().to_string(),
                "debits_posted": row.debits_posted.to_string(),
                "credits_posted": row.credits_posted.to_string(),
                "debits_pending": row.debits_pending.to_string(),
                "credits_pending": row.credits_pending.to_string(),
            }));
        }
    }
    rows.into()
}
