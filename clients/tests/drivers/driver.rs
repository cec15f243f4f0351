//! Makes the calls of the tests in `clients/tests` with the Rust client.

#![expect(clippy::unwrap_used, reason = "a test driver")]

mod keys;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Debug;
use std::iter::once;
use std::str::FromStr;
use std::time::Duration;

use drachma_client::books::{
    AccountRef, AccountSelector, AccountType, AccountUpdate, Action, Amounts, Books, Cancellation, Chart, ChartLine,
    Date, DateBasis, Error, EventContent, Figures, GroupBy, Hold, LedgerRef, Leg, Line, Outcomes, Page, Paging,
    Payment, Period, Receipt, ReportRequest, TransactionFilter,
};
use drachma_client::{Client, Options, Outcome};
use serde_json::{Value, json};
use tokio::task::JoinSet;

#[tokio::main(flavor = "multi_thread", worker_threads = 1)]
async fn main() {
    let mut clients = HashMap::new();
    let mut running = JoinSet::new();
    let mut session = keys::Session::default();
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
                let books = books.clone();
                let mut line = line.clone();
                line["key"] = format!("{}{index}", text(&line["key"])).into();
                running.spawn(async move { answer(&books, &line).await });
            }
            println!("{{}}");
        } else if line["call"] == "keys" {
            println!("{}", session.answer(books.client(), &line).await);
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
        Error::Rejected(receipt) => receipt_json(&receipt),
        Error::Conflict(_) => json!({"outcome": "conflict"}),
        Error::Refused(refusal) => json!({"outcome": "refused", "code": refusal.code.name()}),
        Error::Unknown(_) | Error::Contended(_) => json!({"outcome": "unknown"}),
    })
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn parsed<T: FromStr<Err: Debug>>(value: &Value) -> Option<T> {
    value.as_str().map(|text| text.parse().unwrap())
}

fn date(value: &Value) -> Option<Date> {
    value.as_str().map(|text| Date(drachma_formats::date::parse(text).unwrap()))
}

fn day(date: Date) -> String {
    drachma_formats::date::show(date.0)
}

fn selector(value: &Value) -> AccountSelector {
    AccountSelector { pattern: parsed(&value["match"]), code: value["code"].as_u64().map(|code| code as u16) }
}

fn ledger(line: &Value) -> LedgerRef {
    parsed(&line["ledger"]).unwrap()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

async fn call(books: &Books, line: &Value) -> Result<Value, Error> {
    let Ok(name) = text(&line["key"]).parse() else { return Ok(json!({"outcome": "refused"})) };
    let body = &line["body"];
    let of = text(&line["of"]).parse().unwrap();
    let deadline = line["timeout_ms"].as_u64().map(Duration::from_millis);
    let each = || Amounts::Each(items(&body["amounts"]).map(|amount| text(amount).parse().unwrap()).collect());
    let amounts = if body["full"] == true { Amounts::Full } else { each() };
    let action = match text(&line["call"]) {
        "pay" => Action::Pay,
        "capture" => Action::Capture { of, amounts },
        "release" => Action::Release { of },
        "reverse" => Action::Reverse { of, amounts },
        "get" => return Ok(receipt_json(&books.get(&name, deadline).await?.receipt)),
        "cancel" => {
            return Ok(match books.cancel(&name, deadline).await? {
                Cancellation::Never(reason) => json!({"outcome": "rejected", "code": reason.to_string()}),
                Cancellation::AlreadyCommitted => json!({"outcome": "already_committed"}),
            });
        }
        "list" => return list(books, &line["query"]).await,
        "events" => return events(books, line).await,
        "chart" => return chart(books, &ledger(line), &line["lines"]).await,
        "report" => return report(books, &ledger(line), &line["query"]).await,
        "accounts" => return accounts(books, &ledger(line), selector(&line["query"])).await,
        "account" => return account(books, &ledger(line), name.as_str()).await,
        "updates" => return updates(books, &ledger(line), name.as_str()).await,
        "close" => return close(books, &ledger(line), &line["query"]).await,
        "closing" => {
            return Ok(json!({"outcome": "read", "before": books.closed_before(&ledger(line), None).await?.map(day)}));
        }
        _ => return statement(books, &ledger(line), name.as_str()).await,
    };
    let leg = |transfer: &Value| {
        let [ledger, to] = ["ledger", "to"].map(|member| text(&transfer[member]));
        let sources = transfer["from"].as_array().map_or(std::slice::from_ref(&transfer["from"]), Vec::as_slice);
        let from = text(&sources[0]);
        let leg = if transfer["sweep"] == true {
            Leg::sweep(ledger, from, to)
        } else if let Some(limit) = transfer["up_to"].as_str() {
            Leg::up_to(ledger, from, to, limit)
        } else {
            Leg::parse(ledger, from, to, text(&transfer["amount"]))
        };
        let leg = sources[1..].iter().map(text).try_fold(leg?, Leg::then_from);
        leg.map(|leg| Leg { force: transfer["force"] == true, ..leg })
    };
    let update = |change: &Value| AccountUpdate {
        frozen: parsed(&change["frozen"]),
        overdraft_limit: parsed(&change["overdraft_limit"]),
        metadata: serde_json::from_value(change["metadata"].clone()).unwrap_or_default(),
        ..AccountUpdate::new(ledger(change), parsed(&change["name"]).unwrap())
    };
    let Ok(transfers) = items(&body["transfers"]).map(leg).collect() else { return Ok(json!({"outcome": "refused"})) };
    let seconds = |hold: &Value| Hold::Seconds(serde_json::from_value(hold["seconds"].clone()).unwrap_or(0));
    let payment = Payment {
        force: body["force"] == true,
        transfers,
        update: items(&body["update"]).map(update).collect(),
        hold: body.get("hold").map(|hold| if hold["expires"] == false { Hold::Forever } else { seconds(hold) }),
        reference: body["reference"].as_str().map(str::to_owned),
        metadata: serde_json::from_value(body["metadata"].clone()).unwrap_or_default(),
        effective_at: body["effective_at"].as_str().map(|text| drachma_formats::date::parse_given(text).unwrap()),
        ..action.into()
    };
    Ok(receipt_json(&books.pay(&name, &payment, deadline).await?))
}

/// The rows of a list, read in pages of two.
async fn all_rows<R, F: Future<Output = Result<Page<R>, Error>>>(page: impl Fn(Paging) -> F) -> Result<Vec<R>, Error> {
    let mut rows = Vec::new();
    let mut cursor = None;
    loop {
        let page = page(Paging { cursor, limit: 2 }).await?;
        rows.extend(page.rows);
        cursor = page.next;
        if cursor.is_none() {
            return Ok(rows);
        }
    }
}

fn read(rows: impl Iterator<Item = String>) -> Value {
    json!({"outcome": "read", "rows": rows.collect::<Vec<_>>()})
}

async fn statement(books: &Books, ledger: &LedgerRef, account: &str) -> Result<Value, Error> {
    let account: &AccountRef = &account.parse().unwrap();
    let period = Period::default();
    let page = |paging| async move {
        books.statement(ledger, account, period, &paging, None).await.map(|statement| statement.page)
    };
    let (amounts, forced): (Vec<_>, Vec<_>) =
        all_rows(page).await?.iter().map(|entry| (entry.amount.to_string(), entry.forced)).unzip();
    Ok(json!({"outcome": "read", "amounts": amounts, "forced": forced}))
}

async fn account(books: &Books, ledger: &LedgerRef, name: &str) -> Result<Value, Error> {
    let name: AccountRef = name.parse().unwrap();
    let found = books.account(ledger, &name, None).await?;
    let metadata = books.metadata(ledger, &name, None).await?;
    let controls = format!("{} {} {}", found.frozen, cell(found.overdraft_limit), cell(found.spendable));
    Ok(read(once(controls).chain(metadata.pairs.iter().map(|(key, value)| format!("{key} {value}")))))
}

async fn updates(books: &Books, ledger: &LedgerRef, account: &str) -> Result<Value, Error> {
    let account: &AccountRef = &account.parse().unwrap();
    let found =
        all_rows(|paging| async move { books.updates(ledger, account, Period::default(), &paging, None).await })
            .await?;
    Ok(read(found.into_iter().map(|update| {
        format!(
            "{} {} {} {}",
            cell(update.transaction),
            cell(update.by),
            update.after.frozen,
            update.after.overdraft_limit
        )
    })))
}

async fn close(books: &Books, ledger: &LedgerRef, query: &Value) -> Result<Value, Error> {
    let before = date(&query["before"]).unwrap();
    let is_dry_run = query["dry_run"] == true;
    if is_dry_run {
        books.preview_closing(ledger, before, None).await?;
    } else {
        books.close_period(ledger, before, None).await?;
    }
    Ok(json!({"outcome": "closed", "before": day(before), "preview": is_dry_run}))
}

async fn list(books: &Books, query: &Value) -> Result<Value, Error> {
    let filter = &TransactionFilter {
        ledger: parsed(&query["ledger"]),
        account: parsed(&query["account"]),
        outcome: query["outcome"]
            .as_str()
            .map(|outcome| if outcome == "any" { Outcomes::Any } else { Outcomes::Rejected }),
        text: parsed(&query["text"]),
        reference: parsed(&query["reference"]),
        metadata: serde_json::from_value(query["metadata"].clone()).unwrap_or_default(),
        since: date(&query["since"]),
        until: date(&query["until"]),
        effective: query["dates"] == "effective",
        min_amount: parsed(query.get("amount").unwrap_or(&query["min_amount"])),
        max_amount: parsed(query.get("amount").unwrap_or(&query["max_amount"])),
    };
    let found =
        all_rows(|paging| async move { books.transactions(filter, &paging, None).await.map(|found| found.page) })
            .await?;
    Ok(read(found.iter().map(|receipt| {
        let (outcome, code) = outcome(receipt);
        format!("{} {}{}", receipt.name, code.as_deref().unwrap_or(outcome), amounts(&receipt.transfers))
    })))
}

async fn accounts(
    books: &Books,
    ledger: &LedgerRef,
    AccountSelector { pattern, code }: AccountSelector,
) -> Result<Value, Error> {
    let pattern = pattern.as_ref();
    let found =
        all_rows(|paging| async move { books.accounts_by_name(ledger, pattern, code, &paging, None).await }).await?;
    Ok(read(found.iter().map(|account| format!("{} {}", account.name, account.balance))))
}

async fn events(books: &Books, line: &Value) -> Result<Value, Error> {
    let account = parsed(&line["query"]["account"]);
    let pattern = parsed(&line["query"]["balances"]);
    let filter = books.change_filter(&ledger(line), account.as_ref(), None).await?;
    let kinds: Vec<_> = items(&line["query"]["types"]).filter_map(parsed).collect();
    let mut stream = books.events(parsed(&line["from"]).unwrap(), filter, None).await.unwrap().only(&kinds);
    let mut events = Vec::new();
    while (events.len() as u64) < line["count"].as_u64().unwrap() {
        events.extend(stream.next(None).await.unwrap().unwrap().events);
    }
    let accounts = match pattern {
        Some(pattern) => books.balances(&events, &pattern, None).await?,
        None => Vec::new(),
    };
    let balances: BTreeSet<_> =
        accounts.iter().map(|account| format!("{} {}", account.name, account.balance)).collect();
    let content = |what: &EventContent| match what {
        EventContent::Named(receipt) => {
            format!("{} {}{}", receipt.name, cell(receipt.reference.as_ref()), amounts(&receipt.transfers))
        }
        EventContent::Expired { transfer, title: Some(title), .. } => {
            format!("{} {} {}", title.name, cell(title.reference.as_ref()), transfer.amount)
        }
        EventContent::Created { name, .. } => format!("{name} -"),
        EventContent::Updated { change, .. } => format!("{} -", cell(change.transaction.as_ref())),
        EventContent::PeriodClosed { .. } | EventContent::LedgerUpdated { .. } => "- -".to_owned(),
        other => format!("{other:?}"),
    };
    let rows: Vec<_> = events.iter().map(|event| format!("{} {}", event.kind().name(), content(&event.what))).collect();
    Ok(json!({"outcome": "read", "rows": rows, "balances": balances, "cursor": stream.cursor().to_string()}))
}

async fn chart(books: &Books, ledger: &LedgerRef, lines: &Value) -> Result<Value, Error> {
    let line = |value: &Value| {
        let kind = AccountType::ALL.iter().find(|(kind, _)| value["type"] == kind.name()).unwrap().0;
        ChartLine { label: text(&value["label"]).to_owned(), kind, selector: selector(value) }
    };
    if lines.is_array() {
        let Ok(chart) = Chart::new(items(lines).map(line).collect()) else { return Ok(json!({"outcome": "refused"})) };
        books.set_chart(ledger, &chart, None).await?;
    }
    let row = |ChartLine { label, kind, selector }: &ChartLine| {
        format!("{label} {} {} {}", kind.name(), cell(selector.pattern.as_ref()), cell(selector.code))
    };
    let chart = books.chart(ledger, None).await?.unwrap();
    Ok(read(chart.lines().iter().map(row)))
}

async fn report(books: &Books, ledger: &LedgerRef, query: &Value) -> Result<Value, Error> {
    let request = ReportRequest {
        by: match query["by"].as_str() {
            Some("code") => GroupBy::Code,
            Some("name") => GroupBy::Name(query["depth"].as_u64().map_or(u8::MAX, |depth| depth as u8)),
            _ => GroupBy::Chart,
        },
        pattern: parsed(&query["match"]),
        line: parsed(&query["line"]),
        since: date(&query["since"]),
        until: date(&query["until"]),
        dates: if query["dates"] == "posted" { DateBasis::Posted } else { DateBasis::Effective },
        balances: query["balances"] != false,
        recompute: query["recompute"] == true,
    };
    let report = books.report(ledger, &request, None).await?;
    let rows: Vec<_> = report
        .lines
        .iter()
        .map(|line| {
            let Figures { opening, debits, credits, change, closing, .. } = line.figures;
            format!("{} {} {debits} {credits} {change} {}", line.label, cell(opening), cell(closing))
        })
        .collect();
    let earnings = report.earnings.map(|figures| figures.change.to_string());
    Ok(json!({"outcome": "read", "rows": rows, "earnings": earnings, "complete": report.complete}))
}

fn cell(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Each with a blank before it.
fn amounts(transfers: &[Line]) -> String {
    transfers.iter().map(|line| format!(" {}", line.amount)).collect::<Vec<_>>().concat()
}

fn outcome(receipt: &Receipt) -> (&'static str, Option<String>) {
    match receipt.outcome {
        Outcome::Committed => ("committed", None),
        Outcome::Rejected(reason) => ("rejected", Some(reason.to_string())),
    }
}

fn receipt_json(receipt: &Receipt) -> Value {
    let (outcome, code) = outcome(receipt);
    let (amounts, forced): (Vec<_>, Vec<_>) =
        receipt.transfers.iter().map(|line| (line.amount.to_string(), line.forced)).unzip();
    let replayed = receipt.replayed;
    let account = receipt.culprit.account.as_ref().map(ToString::to_string);
    json!({
        "outcome": outcome, "code": code, "replayed": replayed, "amounts": amounts, "forced": forced, "account": account
    })
}
