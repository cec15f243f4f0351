//! A client that knows what every answer must be: a payment is a function of its number.

use drachma_protocol::rng::Rng;
use serde_json::{Value, json};

use super::{Checked, TrialOutcome};
use crate::http::api::{Api, Reply};
use crate::support::{TIMEOUT, TestCluster};

const ACCOUNTS: usize = 12;
const BATCH: usize = 200;

/// The payer and the payee of a payment. Its amount is its number plus one.
fn parties(number: usize) -> [usize; 2] {
    [number % ACCOUNTS, (number + 1 + number / ACCOUNTS % (ACCOUNTS - 1)) % ACCOUNTS]
}

fn payment(number: usize) -> Value {
    let [from, to] = parties(number).map(|account| format!("a{account}"));
    let mut rng = Rng::new(number as u64);
    // Random text, so that it does not compress well.
    let note = [(); 8].map(|()| format!("{:032x}", rng.next_u128())).concat();
    let transfer = json!({"ledger": "PTS", "from": from, "to": to, "amount": (number + 1).to_string()});
    json!({"id": format!("pay:{number}"), "transfers": [transfer], "metadata": {"note": note}})
}

fn require(is_right: bool, evidence: impl FnOnce() -> String) -> Checked {
    if is_right { Ok(()) } else { Err((TrialOutcome::WrongAnswer, evidence())) }
}

/// The body of a response that must be 200.
fn body(reply: Reply) -> Checked<Value> {
    match reply.status {
        200 => Ok(reply.json),
        429 | 503 => Err((TrialOutcome::GroupDown, reply.text)),
        _ => Err((TrialOutcome::WrongAnswer, reply.text)),
    }
}

pub(super) struct ModelClient {
    api: Api,
    /// The dates of the acknowledged payments. A payment that was lost and made again would get a new date.
    pub(super) dates: Vec<String>,
    /// Numbers the padding writes, so that each has a new name.
    pads: usize,
}

impl ModelClient {
    pub(super) fn of(cluster: &TestCluster, dates: Vec<String>) -> ModelClient {
        ModelClient { api: Api::new(cluster), pads: dates.len() * 1000, dates }
    }

    /// Creates the ledger and its accounts.
    pub(super) fn open(cluster: &TestCluster) -> ModelClient {
        let books = ModelClient::of(cluster, Vec::new());
        books.api.put("/v1/ledgers/PTS", json!({"number": 7, "scale": 0})).assert_status(201);
        for account in 0..ACCOUNTS {
            books.api.put(&format!("/v1/ledgers/PTS/accounts/a{account}"), json!({"rule": "none"})).assert_status(201);
        }
        books
    }

    /// Adds about 64 KB to the log of each group.
    pub(super) fn pad(&mut self) {
        self.pads += 1;
        let write = |part| json!({"key": format!("{part}/pad"), "put": "padding.".repeat(1_000)});
        self.api
            .pay(&format!("pad:{}", self.pads), &json!({"writes": (0..8).map(write).collect::<Vec<_>>()}))
            .assert_status(201);
    }

    /// Sends payments until each has a final answer, which must be their record. Returns their dates.
    fn send(&self, numbers: &[usize]) -> Checked<Vec<String>> {
        let payments: Vec<_> = numbers.iter().copied().map(payment).collect();
        let end = std::time::Instant::now() + TIMEOUT;
        let answer = loop {
            match body(self.api.post("/v1/batch", json!({"transactions": payments})))? {
                answer if answer["unknown"] == 0 => break answer,
                answer if std::time::Instant::now() > end => {
                    return Err((TrialOutcome::GroupDown, format!("{:.500}", answer.to_string())));
                }
                _ => {}
            }
        };
        let date = |(index, payment): (usize, &Value)| {
            let result = &answer["results"][index];
            let record = &answer["results"][index]["transaction"];
            let is_right = result["status"] == 201 && record["metadata"] == payment["metadata"];
            require(is_right, || format!("{} got {result}", payment["id"])).map(|()| record["at"].to_string())
        };
        payments.iter().enumerate().map(date).collect()
    }

    pub(super) fn pay(&mut self, count: usize) -> Checked {
        for numbers in (self.dates.len()..self.dates.len() + count).collect::<Vec<_>>().chunks(BATCH) {
            let dates = self.send(numbers)?;
            self.dates.extend(dates);
        }
        Ok(())
    }

    /// The sum of all payments.
    pub(super) fn turnover(&self) -> usize {
        (1..=self.dates.len()).sum()
    }

    /// The changes of an account's balance, smallest first.
    fn entries(&self, account: usize) -> impl Iterator<Item = i64> {
        let side = move |number| parties(number).iter().position(|party| *party == account);
        (0..self.dates.len()).filter_map(move |number| Some([-1, 1][side(number)?] * (number as i64 + 1)))
    }

    /// Repeats every payment, and compares all records, statements and balances.
    pub(super) fn check(&self) -> Checked {
        for numbers in (0..self.dates.len()).collect::<Vec<_>>().chunks(BATCH) {
            for (number, date) in numbers.iter().zip(self.send(numbers)?) {
                require(date == self.dates[*number], || format!("pay:{number} was made again, at {date}"))?;
            }
        }
        for account in 0..ACCOUNTS {
            let mut listed = Vec::new();
            let mut query = Some("limit=1000".to_owned());
            while let Some(parameters) = query {
                let page = body(self.api.get(&format!("/v1/ledgers/PTS/accounts/a{account}/entries?{parameters}")))?;
                let amount = |entry: &Value| entry["amount"].as_str().unwrap().parse::<i64>().unwrap();
                listed.extend(page["data"].as_array().unwrap().iter().map(amount));
                query = page["next"].as_str().map(|next| format!("cursor={next}"));
            }
            listed.sort_by_key(|amount| amount.abs());
            require(self.entries(account).eq(listed.iter().copied()), || format!("a{account} lists {listed:?}"))?;
        }
        self.check_balances(&self.api)
    }

    fn check_balances(&self, api: &Api) -> Checked {
        (0..ACCOUNTS).try_for_each(|account| {
            let found = body(api.get(&format!("/v1/ledgers/PTS/accounts/a{account}")))?;
            let expected = self.entries(account).sum::<i64>().to_string();
            require(found["balance"] == expected, || format!("expected {expected}, got {found}"))
        })
    }

    /// For full disks: the next payment gets no outcome, and the balances are served.
    pub(super) fn check_refusal(&self) -> Checked {
        let batch = json!({"transactions": [payment(self.dates.len())]});
        let reply = self.api.with("Prefer", "wait=1").post("/v1/batch", batch);
        require(reply.json["unknown"] == 1, || format!("a full group answers {}", reply.text))?;
        self.check_balances(&self.api)
    }

    /// For a group that may wait for its last replica, but must not guess.
    pub(super) fn check_balances_if_served(&self) -> Checked {
        match self.check_balances(&self.api.with("Prefer", "wait=8")) {
            Err((TrialOutcome::GroupDown, _)) => Ok(()),
            result => result,
        }
    }
}
