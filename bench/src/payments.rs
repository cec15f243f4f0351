//! A client that pays over HTTP as an application does: each payment has a random idempotency key, a reference and
//! metadata, and is repeated under that key until it has a final outcome.

use std::fmt::Write;
use std::io;
use std::time::Duration;

use drachma_bench::driver::{ABANDONED, FailureKind, OutcomeCounts, TIMED_OUT};
use drachma_bench::http::{Connection, HttpEndpoints, LEDGER, Response};
use drachma_client::books::TxnName;
use drachma_protocol::model::Transfer;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

/// The most payments that the API takes in one request.
pub(crate) const BATCH_LIMIT: u64 = 1000;
/// The pause before the first retry. It doubles with each further one, up to the maximum.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// The idempotency key of a payment: a random UUID.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PaymentKey(u128);

impl PaymentKey {
    fn text(self) -> String {
        let digits = format!("{:032x}", self.0);
        // The fixed digits are those of version 4.
        format!("{}-{}-4{}-8{}-{}", &digits[..8], &digits[8..12], &digits[13..16], &digits[17..20], &digits[20..])
    }

    /// The form in which an audit takes the payment: it looks an outcome up by its id and the account that stores it.
    pub(crate) fn for_audit(self, map: &ShardMap) -> Transfer {
        let txn = self.text().parse::<TxnName>().expect("a UUID is a valid name").txn(map);
        Transfer { id: txn.id, debit: txn.first, credit: txn.first, ..Transfer::default() }
    }
}

/// A payment of 1.00 between two [accounts](drachma_bench::http::account), given by their indexes.
struct Payment {
    key: PaymentKey,
    from: u64,
    to: u64,
    order: u32,
}

impl Payment {
    /// Appends the members of its JSON object, without the key.
    fn write_members(&self, json: &mut String) {
        let Payment { from, to, order, .. } = self;
        // Writing to a string cannot fail.
        let _ = write!(
            json,
            r#""transfers":[{{"ledger":"{LEDGER}","from":"customer:{from}","to":"customer:{to}","amount":"1.00"}}],"reference":"INV-{order}","metadata":{{"order":"{order}","merchant":"shop-{to}","channel":"web"}}"#
        );
    }
}

/// The outcomes of a request's payments.
#[derive(Default)]
pub(crate) struct Paid {
    pub(crate) counts: OutcomeCounts,
    /// How many of the committed ones the API has called replays, as it does after any retry.
    pub(crate) replays: u64,
    /// The payments that the API has reported as committed.
    pub(crate) acknowledged: Vec<PaymentKey>,
}

/// A request that is not finished.
struct OpenRequest {
    /// The payments without a final outcome.
    payments: Vec<Payment>,
    attempts: u32,
    /// Why the last finished attempt left them open.
    last_error: Option<String>,
    paid: Paid,
}

/// The parts of the API's responses that the load generator needs.
#[derive(Deserialize)]
struct BatchResponse {
    results: Vec<PaymentResult>,
}

#[derive(Clone, Deserialize)]
struct PaymentResult {
    status: u16,
    replayed: bool,
    problem: Option<Problem>,
}

#[derive(Clone, Deserialize)]
struct Problem {
    code: String,
}

/// One client, with one connection and one request at a time.
pub(crate) struct PaymentClient {
    endpoints: HttpEndpoints,
    /// Selects the node.
    turn: u64,
    connection: Option<Connection>,
    timeout: Duration,
    rng: Rng,
}

impl PaymentClient {
    /// A client that begins at the node with this `turn`, and gives a request up after `timeout`.
    pub(crate) fn new(endpoints: &HttpEndpoints, turn: u64, timeout: Duration, seed: u64) -> PaymentClient {
        PaymentClient { endpoints: endpoints.clone(), turn, connection: None, timeout, rng: Rng::new(seed) }
    }

    /// Makes a payment for each pair of payer and payee: one with `POST /v1/transactions`, or up to [`BATCH_LIMIT`]
    /// with `POST /v1/batch`. It stops waiting when `abandon` completes.
    pub(crate) async fn pay(&mut self, pairs: &[[u64; 2]], abandon: impl Future<Output = ()>) -> Paid {
        let mut payments = Vec::with_capacity(pairs.len());
        for &[from, to] in pairs {
            let key = PaymentKey(self.rng.next_u128());
            payments.push(Payment { key, from, to, order: self.rng.below(1 << 31) as u32 });
        }
        let mut request = OpenRequest { payments, attempts: 0, last_error: None, paid: Paid::default() };
        let limit = self.timeout;
        let cause = tokio::select! {
            biased;
            _ = timeout(limit, self.finish(&mut request)) => TIMED_OUT,
            () = abandon => ABANDONED,
        };
        let OpenRequest { payments, last_error, mut paid, .. } = request;
        if !payments.is_empty() {
            paid.counts.fail(FailureKind::Unknown, last_error.as_deref().unwrap_or(cause), payments.len() as u64);
            self.move_on();
        }
        paid
    }

    /// Repeats the open payments until there are none.
    async fn finish(&mut self, request: &mut OpenRequest) {
        let mut pause = FIRST_PAUSE;
        loop {
            if request.attempts > 0 {
                request.paid.counts.retries += request.payments.len() as u64;
            }
            request.attempts += 1;
            match timeout(self.attempt_timeout(), self.attempt(&request.payments)).await {
                Ok(Ok(results)) => request.record(results),
                Ok(Err(error)) => request.last_error = Some(describe(&error)),
                Err(_) => request.last_error = Some(TIMED_OUT.to_owned()),
            }
            if request.payments.is_empty() {
                return;
            }
            self.move_on();
            // Clients that failed together should not all return together.
            sleep(pause.mul_f64(0.5 + self.rng.below(500) as f64 / 1000.0)).await;
            pause = MAX_PAUSE.min(2 * pause);
        }
    }

    /// Leaves time for another node, if the first one hangs.
    fn attempt_timeout(&self) -> Duration {
        self.timeout / 2
    }

    /// Sends the next attempt to another node, as a load balancer would.
    fn move_on(&mut self) {
        self.connection = None;
        self.turn += 1;
    }

    /// Returns a result for each payment.
    async fn attempt(&mut self, payments: &[Payment]) -> io::Result<Vec<PaymentResult>> {
        let connection = match self.connection.take() {
            Some(connection) if !connection.is_closed() => connection,
            // The node gives up before this client does, so that its response names the cause.
            _ => self.endpoints.connect(self.turn).await?.waiting(self.attempt_timeout().mul_f64(0.8)),
        };
        let connection = self.connection.insert(connection);
        let mut body = String::from("{");
        if let [payment] = payments {
            payment.write_members(&mut body);
            body.push('}');
            let response = connection.send("POST", "/v1/transactions", Some(&payment.key.text()), &body).await?;
            return Ok(vec![PaymentResult::of(&response)]);
        }
        body.push_str(r#""transactions":["#);
        for (index, payment) in payments.iter().enumerate() {
            let separator = if index == 0 { "" } else { "," };
            let _ = write!(body, r#"{separator}{{"id":"{}","#, payment.key.text());
            payment.write_members(&mut body);
            body.push('}');
        }
        body.push_str("]}");
        let response = connection.send("POST", "/v1/batch", None, &body).await?;
        if response.status != 200 {
            return Ok(vec![PaymentResult::of(&response); payments.len()]);
        }
        // A batch has status 200 whatever becomes of its payments.
        match serde_json::from_str::<BatchResponse>(&response.body) {
            Ok(batch) if batch.results.len() == payments.len() => Ok(batch.results),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

impl OpenRequest {
    /// Counts the payments whose result is final, and keeps the others.
    fn record(&mut self, results: Vec<PaymentResult>) {
        let counts = &mut self.paid.counts;
        for (payment, result) in std::mem::take(&mut self.payments).into_iter().zip(results) {
            match result.status {
                201 => {
                    counts.committed += 1;
                    self.paid.replays += u64::from(result.replayed);
                    self.paid.acknowledged.push(payment.key);
                }
                402 | 422 => counts.fail(FailureKind::Rejected, result.cause(), 1),
                408 | 429 | 500.. => {
                    self.last_error = Some(result.cause());
                    self.payments.push(payment);
                }
                // An earlier attempt may have committed.
                _ if self.attempts > 1 => counts.fail(FailureKind::Unknown, result.cause(), 1),
                _ => counts.fail(FailureKind::Refused, result.cause(), 1),
            }
        }
    }
}

impl PaymentResult {
    fn of(response: &Response) -> PaymentResult {
        let problem = if response.status == 201 { None } else { serde_json::from_str(&response.body).ok() };
        PaymentResult { status: response.status, replayed: response.is_replayed, problem }
    }

    /// The API's code, or the status of a proxy.
    fn cause(&self) -> String {
        match &self.problem {
            Some(problem) => problem.code.clone(),
            None => format!("HTTP {}", self.status),
        }
    }
}

fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::InvalidData => "invalid response".to_owned(),
        // These come from HTTP; the operating system's errors have their own kinds, or a number.
        io::ErrorKind::Other => "connection lost".to_owned(),
        io::ErrorKind::ConnectionRefused => "connection refused".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(status: u16, code: &str) -> PaymentResult {
        PaymentResult { status, replayed: false, problem: Some(Problem { code: code.to_owned() }) }
    }

    #[test]
    fn a_batch_counts_each_payment_by_its_own_result_and_repeats_only_the_open_ones() {
        let payments = (0..5).map(|number| Payment { key: PaymentKey(number), from: 0, to: 1, order: 7 }).collect();
        let mut request = OpenRequest { payments, attempts: 1, last_error: None, paid: Paid::default() };
        let replay = PaymentResult { replayed: true, ..result(201, "") };
        let unavailable = result(503, "unavailable");
        request.record(vec![
            result(201, ""),
            replay.clone(),
            result(402, "frozen"),
            unavailable,
            result(403, "denied"),
        ]);
        let counts = &request.paid.counts;
        assert_eq!((counts.committed, request.paid.replays, counts.rejected, counts.refused), (2, 1, 1, 1));
        let causes: Vec<&str> = counts.failures.iter().map(|failure| failure.cause.as_str()).collect();
        assert_eq!(causes, ["frozen", "denied"]);
        assert_eq!(request.payments.iter().map(|payment| payment.key.0).collect::<Vec<_>>(), [3]);
        assert_eq!(request.last_error.as_deref(), Some("unavailable"));

        request.attempts = 2;
        request.record(vec![replay]);
        assert_eq!((request.paid.counts.committed, request.paid.acknowledged.len()), (3, 3));
    }

    #[test]
    fn a_key_is_a_uuid() {
        assert_eq!(PaymentKey(u128::MAX).text(), "ffffffff-ffff-4fff-8fff-ffffffffffff");
    }
}
