//! Makes the calls of the tests in `clients/tests` with the Rust client.

#![expect(clippy::unwrap_used, reason = "a test driver")]

use std::collections::HashMap;
use std::time::Duration;

use drachma_client::books::{Action, Amounts, Books, Cancellation, Error, Hold, Leg, Paging, Payment, Period, Receipt};
use drachma_client::{Client, Options, Outcome};
use serde_json::{Value, json};
use tokio::task::JoinSet;

#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
async fn main() {
    let (mut clients, mut running) = (HashMap::new(), JoinSet::new());
    for line in std::io::stdin().lines() {
        let line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let identity = text(&line["identity"]);
        if !clients.contains_key(identity) {
            let endpoints = items(&line["endpoints"]).map(text).collect::<Vec<_>>().join(",");
            let options = Options { deadline: Some(Duration::from_secs(60)), ..endpoints.into() };
            let client = Client::connect(options.with_identity(identity)).await.unwrap();
            clients.insert(identity.to_owned(), Books::new(client));
        }
        let books = &clients[identity];
        if let Some(copies) = line["copies"].as_u64() {
            for index in 0..copies {
                let (books, mut line) = (books.clone(), line.clone());
                line["key"] = format!("{}{index}", text(&line["key"])).into();
                running.spawn(async move { answer(&books, &line).await });
            }
            println!("{{}}");
        } else if line["call"] == "join" {
            let mut counts = HashMap::<String, u32>::new();
            while let Some(result) = running.join_next().await {
                *counts.entry(text(&result.unwrap()["outcome"]).to_owned()).or_default() += 1;
            }
            println!("{}", json!(counts));
        } else {
            println!("{}", answer(books, &line).await);
        }
    }
}

async fn answer(books: &Books, line: &Value) -> Value {
    call(books, line).await.unwrap_or_else(|error| match error {
        Error::Rejected(receipt) => shown(&receipt),
        Error::Conflict(_) => json!({"outcome": "conflict"}),
        Error::Refused(refusal) => json!({"outcome": "refused", "code": refusal.code.name()}),
        Error::Unknown(_) => json!({"outcome": "unknown"}),
    })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

async fn call(books: &Books, line: &Value) -> Result<Value, Error> {
    let Ok(name) = text(&line["key"]).parse() else { return Ok(json!({"outcome": "refused"})) };
    let (body, of) = (&line["body"], text(&line["of"]).parse().unwrap());
    let deadline = line["timeout_ms"].as_u64().map(Duration::from_millis);
    let each = || Amounts::Each(items(&body["amounts"]).map(|it| text(it).parse().unwrap()).collect());
    let amounts = if body["full"] == true { Amounts::Full } else { each() };
    let action = match text(&line["call"]) {
        "pay" => Action::Pay,
        "capture" => Action::Capture { of, amounts },
        "release" => Action::Release { of },
        "reverse" => Action::Reverse { of, amounts },
        "get" => return Ok(shown(&books.get(&name, deadline).await?.receipt)),
        "cancel" => {
            return Ok(match books.cancel(&name, deadline).await? {
                Cancellation::Never(reason) => json!({"outcome": "rejected", "code": reason.to_string()}),
                Cancellation::AlreadyCommitted => json!({"outcome": "already_committed"}),
            });
        }
        _ => return statement(books, name.as_str()).await,
    };
    let leg = |it: &Value| {
        let [ledger, from, to] = ["ledger", "from", "to"].map(|member| text(&it[member]));
        if it["sweep"] == true {
            Leg::sweep(ledger, from, to)
        } else {
            Leg::parse(ledger, from, to, text(&it["amount"]))
        }
    };
    let Ok(transfers) = items(&body["transfers"]).map(leg).collect() else { return Ok(json!({"outcome": "refused"})) };
    let seconds = |hold: &Value| Hold::Seconds(serde_json::from_value(hold["seconds"].clone()).unwrap_or(0));
    let payment = Payment {
        transfers,
        hold: body.get("hold").map(|hold| if hold["expires"] == false { Hold::Forever } else { seconds(hold) }),
        reference: body["reference"].as_str().map(str::to_owned),
        metadata: serde_json::from_value(body["metadata"].clone()).unwrap_or_default(),
        ..action.into()
    };
    Ok(shown(&books.pay(&name, &payment, deadline).await?))
}

async fn statement(books: &Books, account: &str) -> Result<Value, Error> {
    let (ledger, account) = ("EUR".parse().unwrap(), account.parse().unwrap());
    let (mut amounts, mut paging) = (Vec::new(), Paging { cursor: None, limit: 2 });
    loop {
        let page = books.statement(&ledger, &account, Period::default(), &paging, None).await?.page;
        amounts.extend(page.rows.iter().map(|entry| entry.amount.to_string()));
        paging.cursor = page.next;
        if paging.cursor.is_none() {
            return Ok(json!({"outcome": "read", "amounts": amounts}));
        }
    }
}

fn shown(receipt: &Receipt) -> Value {
    let (outcome, code) = match receipt.outcome {
        Outcome::Committed => ("committed", None),
        Outcome::Rejected(reason) => ("rejected", Some(reason.to_string())),
    };
    let amounts: Vec<String> = receipt.transfers.iter().map(|line| line.amount.to_string()).collect();
    let account = receipt.culprit.account.as_ref().map(ToString::to_string);
    json!({"outcome": outcome, "code": code, "replayed": receipt.replayed, "amounts": amounts, "account": account})
}
