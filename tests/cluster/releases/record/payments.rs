//! The recorded requests for transfers, payments, holds and keys.

use serde_json::{Value, json};

use crate::http::api::{leg, one};
use crate::releases::step::{RecordedStep, command};

/// Requests of round `n` with numbers and ids. Each has the same status at every repetition.
pub(super) fn raw_writes(n: u32) -> Vec<RecordedStep> {
    // One account of each shard.
    let [a, b, c, d] = [n, 10 + n, 20 + n, 30 + n];
    let transaction = format!(
        "[[conditions]]\nat_least = {{ account = {a}, balance = 1 }}\n\
         [[operations]]\ntransfer = {{ debit = {a}, credit = {c}, amount = 2 }}\n\
         [[operations]]\nadd = {{ key = \"count\", number = 1 }}\n"
    );
    vec![
        command(0, format!("account create {d} --history --code 7 --user-data-64 8")),
        command(0, format!("transfer {a} {b} 10 --id {n}01")),
        command(6, format!("transfer {a} {b} 11 --id {n}01")),
        command(0, format!("transfer {b} {d} 20 --id {n}02 --code 3 --user-data-128 4 --user-data-32 5")),
        command(6, format!("transfer {b} {d} 20 --id {n}02 --code 3 --user-data-128 4")),
        command(1, format!("transfer {a} {c} 9999 --id {n}03")),
        command(6, format!("transfer {a} {c} 1 --id {n}03")),
        command(1, format!("lookup {n}04 --at {a} --cancel")),
        command(1, format!("transfer {a} {c} 1 --id {n}04")),
        command(0, format!("transfer {b} {c} 30 --id {n}05 --pending")),
        command(0, format!("transfer post {n}05 {b} {c} --amount 25 --id {n}06")),
        command(6, format!("transfer post {n}05 {b} {c} --amount 26 --id {n}06")),
        command(0, format!("transfer {a} {b} 40 --id {n}07 --pending")),
        command(0, format!("transfer void {n}07 {a} {b} --id {n}08")),
        command(0, format!("transfer {b} {c} 50 --id {n}09 --pending")),
        command(0, format!("account close {} --id {n}10", 5 + n)),
        command(0, format!("kv put greeting/{n} hello --id {n}11")),
        command(6, format!("kv put greeting/{n} goodbye --id {n}11")),
        command(0, format!("txn mixed.txn --id {n}12")).with(transaction),
        command(0, format!("run raw.csv --deadline 30s --run-id raw-{n}"))
            .with(format!("from,to,amount\n{a},{c},5\n{a},{c},5\n")),
    ]
}

/// Requests of round `n` with named accounts and transactions. Each has the same status at every repetition.
pub(super) fn named_writes(n: u32) -> Vec<RecordedStep> {
    let alice = &format!("alice-{n}");
    let bob = &format!("bob-{n}");
    let pay = |status, name: &str, body| RecordedStep::named(status, &format!("{name}-{n}"), "", body);
    let follow = |name: &str, of: &str, action: &str, body| {
        RecordedStep::named(201, &format!("{name}-{n}"), &format!("/{of}-{n}/{action}"), body)
    };
    let hold = |amount: &str, terms: Value| json!({"transfers": [leg(alice, bob, amount)], "hold": terms});
    let order = |reference: &str| {
        json!({
            "conditions": [
                {"committed": format!("top-up-{n}")},
                {"ledger": "EUR", "account": alice, "at_least": "1.00"},
            ],
            // A restore does not keep the order of two debits of one account, or of any two entries without `history`.
            "transfers": [leg(alice, bob, "20.00"), leg("bank", alice, "1.00")],
            "writes": [{"key": "orders", "add": 1}, {"key": "basket", "delete": true}],
            "reference": reference,
            "metadata": {"note": "für Bob"},
        })
    };
    let top_up = json!({
        "create": [{"ledger": "EUR", "name": alice, "code": 2}, {"ledger": "EUR", "name": bob, "history": false}],
        "transfers": [leg("bank", alice, "100.00")],
        "writes": [{"key": "basket", "put": "pears"}],
        "effective_at": "2020-02-29T12:00:00Z",
    });
    let promo = &format!("promo-{n}");
    let gift = json!({"create": [{"ledger": "EUR", "name": promo}], "transfers": [leg("bank", promo, "1.00")]});
    let split = json!({"transfers": [{"ledger": "EUR", "from": [promo, alice], "to": "bank", "amount": "3.00"}]});
    let partial = json!({"transfers": [{"ledger": "EUR", "from": promo, "to": "bank", "up_to": "9.00"}]});
    vec![
        pay(201, "top-up", top_up),
        // The retries of the two payments after a gift find other balances, and must get the first amounts.
        pay(201, "gift", gift),
        pay(201, "split", split),
        pay(201, "second-gift", one("bank", promo, "0.40")),
        pay(201, "partial", partial),
        pay(201, "order", order(&format!("invoice-{n}"))),
        pay(422, "order", order("another")),
        follow("refund", "order", "reverse", json!({"amounts": ["5.00", "0.00"]})),
        pay(402, "too-much", one(alice, bob, "999.00")),
        pay(422, "too-much", one(alice, bob, "1.00")),
        RecordedStep::new(200, format!("POST /v1/transactions/cancelled-{n}/cancel")),
        pay(402, "cancelled", one(alice, bob, "1.00")),
        RecordedStep::named(201, &format!("home-{n}@978:{alice}"), "", one(alice, bob, "2.00")),
        pay(201, "captured", hold("9.00", json!({"expires": false}))),
        follow("capture", "captured", "capture", json!({"amounts": ["7.00"]})),
        pay(201, "released", hold("8.00", json!({"expires": false}))),
        follow("release", "released", "release", json!({})),
        // For 95 years.
        pay(201, "open", hold("3.00", json!({"seconds": 3_000_000_000u32}))),
        command(0, format!("pay {alice} {bob} 0.50 --ledger EUR --name typed-{n}")),
        command(0, format!("run named.csv --deadline 30s --ledger EUR --run-id named-{n}"))
            .with(format!("from,to,amount\n{alice},{bob},0.25\n")),
        pay(201, "expired", hold("4.00", json!({"seconds": 1}))),
    ]
}

pub(super) fn reads(n: u32) -> Vec<RecordedStep> {
    let mut paths = vec![format!("transactions?reference=invoice-{n}"), format!("transactions/home-{n}@978:alice-{n}")];
    for name in
        ["top-up", "split", "partial", "order", "too-much", "cancelled", "captured", "released", "open", "expired"]
    {
        paths.push(format!("transactions/{name}-{n}"));
    }
    for name in ["alice", "bob"] {
        paths.extend(["", "/entries", "/holds"].map(|part| format!("ledgers/EUR/accounts/{name}-{n}{part}")));
    }
    let mut lines = vec![format!("account statement {}", 30 + n), format!("kv get greeting/{n}")];
    for account in [n, 10 + n, 20 + n, 30 + n] {
        lines.extend([format!("account show {account}"), format!("transfer list --account {account}")]);
    }
    let gets = paths.into_iter().map(|path| RecordedStep::new(200, format!("GET /v1/{path}")));
    gets.chain(lines.into_iter().map(|line| command(0, line))).collect()
}

/// Reads of both rounds together. `cursor` is from the change stream between them.
pub(super) fn totals(cursor: &str) -> Vec<RecordedStep> {
    vec![
        RecordedStep::new(200, "GET /v1/ledgers/EUR/trial-balance"),
        RecordedStep::new(200, "GET /v1/ledgers/PTS/trial-balance"),
        command(0, "kv mget count orders basket"),
        command(0, "changes --ledger 1"),
        command(0, "changes --ledger EUR"),
        command(0, format!("changes --ledger EUR --code 2 --from {cursor}")),
    ]
}

/// Holds can still be ended, and refunds are still capped, and closed accounts still closed.
pub(super) fn follow_ups(n: u32) -> Vec<RecordedStep> {
    let follow =
        |status, name: &str, action: String, body| RecordedStep::named(status, &format!("{name}-{n}"), &action, body);
    vec![
        follow(201, "late-capture", format!("/open-{n}/capture"), json!({"full": true})),
        follow(402, "second-capture", format!("/captured-{n}/capture"), json!({"full": true})),
        follow(402, "excess", format!("/order-{n}/reverse"), json!({"amounts": ["15.01", "0.00"]})),
        follow(201, "rest", format!("/order-{n}/reverse"), json!({"amounts": ["15.00", "0.00"]})),
        follow(402, "excess-of-source", format!("/split-{n}/reverse"), json!({"amounts": ["1.01", "0.00"]})),
        follow(201, "both-sources", format!("/split-{n}/reverse"), json!({"amounts": ["1.00", "2.00"]})),
        command(0, format!("transfer post {n}09 {} {} --id {n}20", 10 + n, 20 + n)),
        command(1, format!("transfer {n} {} 1 --id {n}21", 5 + n)),
    ]
}
