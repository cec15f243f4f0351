//! The HTTP clients of `chaos run --http`: a shop whose services race each other, through random nodes.
//!
//! They send several bodies under one idempotency key, refund one payment several times at once, cancel payments that
//! are under way, capture and release one hold at once, and send many payments of several legs together. Most keys
//! specify a *home*: the account whose shard records the outcome. All requests that post go into the run's history,
//! whose checker compares them with the balances that were read. [`Observations`] checks what a history cannot show:
//! one outcome per key, equal replays, capped refunds, and one end for each hold.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma::cli::exit::Failure;
use drachma_admin::count;
use drachma_bench::http::{HttpEndpoints, IDEMPOTENCY_KEY, LEDGER, LEDGER_NUMBER, Response, account, amount};
use drachma_client::{Recorder, Recording, Status};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::message::history::RecordedRequest;
use drachma_protocol::model::{Account, AccountName, Flags, Operation, Reason, Reply, Transaction, Transfer};
use drachma_protocol::rng::Rng;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::report::{CheckStatus, Verdict};

const CLIENTS: u64 = 4;
const ACCOUNTS: u64 = 8;
/// The opening balance of each account, in cents. Small, so that some payments are rejected.
const OPENING_BALANCE: u64 = 20_000;
/// Timeout of one attempt. The next one goes to another node.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between attempts, and between orders.
const PAUSE: Duration = Duration::from_millis(20);
/// The most legs of a payment or hold, and the payments that a client sends together.
const SEVERAL: u64 = 4;

/// A transfer between two accounts, given by their indexes.
#[derive(Clone, Copy)]
struct Leg {
    from: u64,
    to: u64,
    cents: u64,
}

/// The requests that end a hold.
const HOLD_ENDINGS: [&str; 2] = ["capture", "release"];

/// Another key with the same home: `order-1.a@978:alice` for `order-1@978:alice`.
fn related_key(key: &str, suffix: &str) -> String {
    let (local, home) = key.split_at(key.find('@').unwrap_or(key.len()));
    format!("{local}.{suffix}{home}")
}

/// The member `transfers` of a request.
fn transfers(legs: &[Leg]) -> Vec<Value> {
    let transfer = |&Leg { from, to, cents }: &Leg| {
        json!({
            "ledger": LEDGER,
            "from": account(from),
            "to": account(to),
            "amount": amount(cents),
        })
    };
    legs.iter().map(transfer).collect()
}

/// Repeats a request through random nodes until it has a final answer.
///
/// # Errors
/// If the status of the final response is not among `finals`.
pub(super) async fn send_until_final(
    site: &HttpEndpoints,
    rng: &mut Rng,
    (method, path): (&str, &str),
    headers: &[(&str, &str)],
    body: &str,
    finals: &[u16],
) -> Result<Response, String> {
    loop {
        let turn = rng.next_u64();
        let attempt = async { site.connect(turn).await?.send_with(method, path, headers, body).await };
        match timeout(ATTEMPT_TIMEOUT, attempt).await {
            Ok(Ok(response)) if finals.contains(&response.status) => return Ok(response),
            Ok(Ok(response)) if ![429, 503].contains(&response.status) => {
                return Err(format!("{path} {body}: {response:?}"));
            }
            _ => sleep(PAUSE).await,
        }
    }
}

/// The final answers.
#[derive(Default)]
struct Observations {
    /// By key: each request body with its response.
    answers: BTreeMap<String, Vec<(String, Response)>>,
    /// By key: whether a cancel has said that it never commits.
    cancels: BTreeMap<String, bool>,
    /// By the key of a payment: its cents, and the keys and cents of its refunds.
    refunds: BTreeMap<String, (u64, Vec<(String, u64)>)>,
    /// The keys of committed holds.
    holds: Vec<String>,
    /// Responses that no request of the shop may get.
    unexpected: Vec<String>,
}

/// The races that a run has provoked. Without both kinds it proves too little.
#[derive(Debug, PartialEq)]
struct Races {
    /// Keys that several bodies raced for.
    keys: usize,
    /// Payments whose refunds were capped.
    capped: usize,
}

impl Observations {
    fn has_committed(&self, key: &str) -> bool {
        self.answers.get(key).into_iter().flatten().any(|(_, response)| response.status == 201)
    }

    fn has_exceeded(&self, key: &str) -> bool {
        self.answers.get(key).into_iter().flatten().any(|(_, response)| response.body.contains("exceeds_reversible"))
    }

    /// Checks all responses.
    fn check(&self) -> Result<Races, String> {
        if let Some(response) = self.unexpected.first() {
            return Err(response.clone());
        }

        // Under each key one body wins and always gets the same response, apart from the header that marks a replay.
        // All other bodies get 422.
        let mut races = 0;
        for (key, answers) in &self.answers {
            let (lost, won): (Vec<_>, Vec<_>) = answers.iter().partition(|(_, response)| response.status == 422);
            let differs = |(body, response): &&(String, Response)| {
                let (first_body, first) = won[0];
                body != first_body || response.status != first.status || response.body != first.body
            };
            if won.is_empty() || won.iter().any(differs) || lost.iter().any(|(body, _)| *body == won[0].0) {
                return Err(format!("the answers under the key {key} disagree: {answers:?}"));
            }
            if self.cancels.get(key).is_some_and(|never| *never == self.has_committed(key)) {
                return Err(format!("the cancel of {key} contradicts {answers:?}"));
            }
            races += usize::from(!lost.is_empty());
        }

        let ends = |hold: &str| HOLD_ENDINGS.iter().filter(|end| self.has_committed(&related_key(hold, end))).count();
        if let Some(hold) = self.holds.iter().find(|hold| ends(hold) != 1) {
            return Err(format!("{} of the capture and the release of {hold} have committed", ends(hold)));
        }

        let mut capped = 0;
        for (key, (paid, refunds)) in &self.refunds {
            let refunded: u64 = refunds.iter().filter(|(key, _)| self.has_committed(key)).map(|(_, cents)| cents).sum();
            if refunded > *paid {
                return Err(format!("{refunded} cents of {key} were refunded, but it paid {paid}"));
            }
            // The refunded total only grows, so a refund that still fits at the end cannot have been too much earlier.
            if let Some((refund, _)) =
                refunds.iter().find(|(refund_key, cents)| refunded + cents <= *paid && self.has_exceeded(refund_key))
            {
                return Err(format!(
                    "{refund} was rejected as too much, but only {refunded} of {paid} cents were refunded"
                ));
            }
            capped += usize::from(refunded > 0 && refunds.iter().any(|(key, _)| !self.has_committed(key)));
        }
        Ok(Races { keys: races, capped })
    }
}

struct ShopState {
    site: HttpEndpoints,
    stop: AtomicBool,
    observations: Mutex<Observations>,
}

pub(super) struct Shop {
    reader: Service,
    clients: JoinSet<()>,
}

impl Shop {
    /// Opens the accounts, and starts the clients.
    ///
    /// # Errors
    /// If the accounts cannot be opened.
    pub(super) async fn start(site: HttpEndpoints, recorder: &Recorder, rng: &mut Rng) -> Result<Shop, Failure> {
        site.open_accounts(ACCOUNTS, OPENING_BALANCE).await?;
        let shared = Arc::new(ShopState { site, stop: AtomicBool::new(false), observations: Mutex::default() });
        let mut service = || Service { shared: shared.clone(), recording: recorder.client(), rng: rng.fork() };
        let reader = service();
        let mut clients = JoinSet::new();
        // The first read fixes the totals from which the checker counts.
        reader.clone().read().await;
        for _ in 0..CLIENTS {
            drop(clients.spawn(service().run()));
        }
        Ok(Shop { reader, clients })
    }

    /// Lets every request get its final answer, reads the last balances, and checks the answers.
    pub(super) async fn close(mut self, time_limit: Duration) -> Verdict {
        self.reader.shared.stop.store(true, Ordering::Relaxed);
        let ended = timeout(time_limit, async {
            while let Some(ended) = self.clients.join_next().await {
                if let Err(error) = ended {
                    self.reader.observations().unexpected.push(format!("a client failed: {error}"));
                }
            }
            if let Some(cents @ 1..) = self.reader.clone().read().await {
                self.reader
                    .observations()
                    .unexpected
                    .push(format!("{cents} cents are held, although every hold has ended"));
            }
        });
        if ended.await.is_err() {
            return Verdict::of("http", Err(format!("{} got no final answer", count(self.clients.len(), "client"))));
        }
        let observations = self.reader.observations();
        match observations.check() {
            Ok(Races { keys: races, capped }) => Verdict {
                checker: "http",
                state: if races > 0 && capped > 0 { CheckStatus::Pass } else { CheckStatus::Undecided },
                text: format!(
                    "{} keys have one outcome each, with {} of bodies and {}; {} of refunds \
                     capped; {} ended once",
                    observations.answers.len(),
                    count(races, "race"),
                    count(observations.cancels.len(), "cancel"),
                    count(capped, "race"),
                    count(observations.holds.len(), "hold")
                ),
            },
            Err(violation) => Verdict::of("http", Err(violation)),
        }
    }
}

/// One client. A clone runs beside it.
#[derive(Clone)]
struct Service {
    shared: Arc<ShopState>,
    recording: Recording,
    rng: Rng,
}

impl Service {
    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.shared.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn fork(&mut self) -> Service {
        Service { rng: self.rng.fork(), ..self.clone() }
    }

    fn leg(&mut self) -> Leg {
        let from = self.rng.below(ACCOUNTS);
        let to = (from + 1 + self.rng.below(ACCOUNTS - 1)) % ACCOUNTS;
        Leg { from, to, cents: 10 + self.rng.below(5_000) }
    }

    fn legs(&mut self) -> Vec<Leg> {
        (0..=self.rng.below(SEVERAL)).map(|_| self.leg()).collect()
    }

    /// A new key. Its home is the payer, any account, or the shard of its hash.
    fn key(&mut self, payer: u64) -> String {
        let homes = [Some(payer), Some(self.rng.below(ACCOUNTS)), None];
        let home = homes[self.rng.below(3) as usize].map(|index| format!("@{LEDGER_NUMBER}:{}", account(index)));
        format!("order-{:016x}{}", self.rng.next_u64(), home.unwrap_or_default())
    }

    async fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let first = self.leg();
            let second = self.leg();
            let key = self.key(first.from);
            match self.rng.below(6) {
                // Race under one key: the same body twice, its legs in another order, and a different payment.
                0 => drop(tokio::join!(
                    self.fork().pay(&key, vec![first, second]),
                    self.fork().pay(&key, vec![first, second]),
                    self.fork().pay(&key, vec![second, first]),
                    self.fork().pay(&key, vec![second]),
                )),
                1 => drop(tokio::join!(self.fork().pay(&key, vec![first]), self.fork().cancel(&key))),
                2 if self.fork().pay(&key, vec![first]).await => {
                    // Race refunds that add up to more than the payment. Refund "a" is sent twice.
                    let cents = |percent| first.cents * percent / 100;
                    tokio::join!(
                        self.fork().refund(&key, first, "a", cents(60)),
                        self.fork().refund(&key, first, "a", cents(60)),
                        self.fork().refund(&key, first, "b", cents(50)),
                        self.fork().refund(&key, first, "c", cents(40)),
                    );
                }
                3 => self.pay_together().await,
                4 => self.hold().await,
                _ => drop(self.fork().read().await),
            }
            sleep(PAUSE).await;
        }
    }

    /// Posts until it has one of these statuses, or an unexpected one.
    async fn post_until_final(
        &mut self,
        path: &str,
        key: Option<&str>,
        body: &str,
        finals: &[u16],
    ) -> Option<Response> {
        let header = key.map(|key| (IDEMPOTENCY_KEY, key));
        let response =
            send_until_final(&self.shared.site, &mut self.rng, ("POST", path), header.as_slice(), body, finals).await;
        response.map_err(|problem| self.observations().unexpected.push(problem)).ok()
    }

    /// Sends a request that posts `legs`, which may be none. Returns whether it has committed.
    async fn post(mut self, path: &str, key: &str, body: String, legs: &[Leg]) -> bool {
        let transfer = |&Leg { from, to, cents }: &Leg| {
            let debit = account_id(from);
            let credit = account_id(to);
            let amount = cents.into();
            Operation::Transfer(Transfer {
                debit,
                credit,
                amount,
                ledger: LEDGER_NUMBER,
                code: 1,
                ..Transfer::default()
            })
        };
        let id = key.parse().map_or(TransferId(0), |name: drachma_protocol::model::TxnName| name.id());
        let content = Transaction::new(id, Vec::new(), legs.iter().map(transfer).collect());
        let begun = (!legs.is_empty()).then(|| self.recording.begin(RecordedRequest::Transact { id, content }));
        let Some(response) = self.post_until_final(path, Some(key), &body, &[201, 402, 422]).await else {
            return false;
        };
        let code = serde_json::from_str::<Value>(&response.body).unwrap_or_default()["code"].take();
        let reason = Reason::ALL.iter().map(|(reason, _)| *reason).find(|reason| code == reason.to_string());
        let status = if response.status == 201 {
            Status::Committed
        } else {
            reason.map_or(Status::IdConflict(None), Status::Rejected)
        };
        if let Some(begun) = begun {
            begun.end_write(status, false, None);
        }
        self.observations().answers.entry(key.to_owned()).or_default().push((body, response));
        status == Status::Committed
    }

    async fn pay(self, key: &str, legs: Vec<Leg>) -> bool {
        self.post("/v1/transactions", key, json!({ "transfers": transfers(&legs) }).to_string(), &legs).await
    }

    /// Sends several payments at once, so that they can share bundles.
    async fn pay_together(&mut self) {
        let mut payments = JoinSet::new();
        for _ in 0..SEVERAL {
            let legs = self.legs();
            let key = self.key(legs[0].from);
            let service = self.fork();
            payments.spawn(async move { service.pay(&key, legs).await });
        }
        payments.join_all().await;
    }

    /// Holds several legs without an expiry, and then races their capture against their release.
    async fn hold(&mut self) {
        let legs = self.legs();
        let key = self.key(legs[0].from);
        let body = json!({ "transfers": transfers(&legs), "hold": { "expires": false } });
        if self.fork().post("/v1/transactions", &key, body.to_string(), &[]).await {
            let [(capture_path, capture_key), (release_path, release_key)] =
                HOLD_ENDINGS.map(|end| (format!("/v1/transactions/{key}/{end}"), related_key(&key, end)));
            tokio::join!(
                self.fork().post(&capture_path, &capture_key, json!({ "full": true }).to_string(), &legs),
                self.fork().post(&release_path, &release_key, "{}".to_owned(), &[]),
            );
            self.observations().holds.push(key);
        }
    }

    async fn refund(self, of: &str, paid: Leg, suffix: &str, cents: u64) {
        let key = related_key(of, suffix);
        let refund = (key.clone(), cents);
        {
            let mut observations = self.observations();
            let (_, refunds) = observations.refunds.entry(of.to_owned()).or_insert((paid.cents, Vec::new()));
            if !refunds.contains(&refund) {
                refunds.push(refund);
            }
        }
        let body = json!({ "amounts": [amount(cents)] }).to_string();
        let leg = Leg { from: paid.to, to: paid.from, cents };
        self.post(&format!("/v1/transactions/{of}/reverse"), &key, body, &[leg]).await;
    }

    async fn cancel(mut self, key: &str) {
        sleep(Duration::from_millis(self.rng.below(10))).await;
        if let Some(response) =
            self.post_until_final(&format!("/v1/transactions/{key}/cancel"), None, "", &[200, 409]).await
        {
            self.observations().cancels.insert(key.to_owned(), response.status == 200);
        }
    }

    /// Reads all accounts as one snapshot. Returns the cents that are held.
    async fn read(mut self) -> Option<u128> {
        let accounts: Vec<Value> =
            (0..ACCOUNTS).map(|index| json!({ "ledger": LEDGER, "name": account(index) })).collect();
        let content = (0..ACCOUNTS).map(|index| Operation::Read(account_id(index))).collect();
        let begun = self.recording.begin(RecordedRequest::Query { content });
        let body = json!({ "accounts": accounts }).to_string();
        let response = self.post_until_final("/v1/reads", None, &body, &[200]).await?;
        let found = serde_json::from_str::<Value>(&response.body).unwrap_or_default();
        let cents = |index: u64, member: &str| {
            found["accounts"][index as usize][member].as_str()?.replace('.', "").parse::<u128>().ok()
        };
        let reply = |index: u64| {
            let id = account_id(index);
            let flags = Flags::DEBITS_MUST_NOT_EXCEED_CREDITS;
            let debits_posted = cents(index, "debits")?;
            let credits_posted = cents(index, "credits")?;
            Some(Reply::Account(Account {
                id,
                ledger: LEDGER_NUMBER,
                flags,
                debits_posted,
                credits_posted,
                ..Account::default()
            }))
        };
        let held: Option<u128> = (0..ACCOUNTS).map(|index| cents(index, "held")).sum();
        match held.and((0..ACCOUNTS).map(reply).collect::<Option<Vec<Reply>>>()) {
            Some(replies) => begun.end_read(Ok(&replies)),
            None => self.observations().unexpected.push(format!("a read without all totals: {response:?}")),
        }
        held
    }
}

fn account_id(index: u64) -> AccountId {
    account(index).parse::<AccountName>().expect("a valid name").account(LEDGER_NUMBER)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks answers given as (key, request body, status, response body), after `change` has added other observations.
    fn checked(answers: &[(&str, &str, u16, &str)], change: impl FnOnce(&mut Observations)) -> Result<Races, String> {
        let mut observations = Observations::default();
        for (key, request, status, body) in answers {
            let response = Response { status: *status, is_replayed: false, etag: None, body: (*body).to_owned() };
            let answer = ((*request).to_owned(), response);
            observations.answers.entry((*key).to_owned()).or_default().push(answer);
        }
        change(&mut observations);
        observations.check()
    }

    #[test]
    fn a_key_that_pays_twice_or_changes_its_answer_is_found() {
        let first = ("k", "a", 201, "paid");
        assert_eq!(checked(&[first, first, ("k", "b", 422, "")], |_| {}), Ok(Races { keys: 1, capped: 0 }));
        for second in [("k", "b", 201, "paid"), ("k", "a", 201, "later"), ("k", "a", 402, ""), ("k", "a", 422, "")] {
            assert!(checked(&[first, second], |_| {}).is_err(), "{second:?}");
        }
        let replayed = |books: &mut Observations| books.answers.get_mut("k").unwrap()[1].1.is_replayed = true;
        assert!(checked(&[first, first], replayed).is_ok());
        assert!(checked(&[("k", "a", 422, "")], |_| {}).is_err(), "a conflict with no other request");
        assert!(checked(&[first], |books| books.cancels.extend([("k".to_owned(), true)])).is_err());
    }

    #[test]
    fn a_hold_that_ends_twice_or_never_is_found() {
        let ended = |capture, release| {
            let answers = [("h.capture@978:a", "", capture, ""), ("h.release@978:a", "", release, "")];
            checked(&answers, |books| books.holds.push("h@978:a".to_owned())).is_ok()
        };
        assert!(ended(201, 402) && ended(402, 201) && !ended(201, 201) && !ended(402, 402));
    }

    #[test]
    fn refunds_beyond_the_payment_or_rejected_within_it_are_found() {
        let refunds = |books: &mut Observations| {
            books.refunds.insert("k".to_owned(), (100, vec![("a".to_owned(), 60), ("b".to_owned(), 50)]));
        };
        assert_eq!(
            checked(&[("a", "", 201, ""), ("b", "", 402, "exceeds_reversible")], refunds),
            Ok(Races { keys: 0, capped: 1 })
        );
        assert!(checked(&[("a", "", 402, ""), ("b", "", 402, "exceeds_reversible")], refunds).is_err());
        assert!(checked(&[("a", "", 201, ""), ("b", "", 201, "")], refunds).is_err());
    }
}
