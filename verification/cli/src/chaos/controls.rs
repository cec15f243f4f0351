//! The back-office clients of `chaos run --http`, which use a ledger of their own. A manager freezes a card that others
//! are paying with, and raises a credit line. An accountant closes one period after another, while late bookings race
//! the closings. [`Observations`] checks the responses, and [`ClosedPeriods`] holds the reports that must never change
//! again.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma::cli::exit::Failure;
use drachma_admin::count;
use drachma_bench::http::{HttpEndpoints, IDEMPOTENCY_KEY, amount};
use drachma_formats::date;
use drachma_protocol::rng::Rng;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::report::{CheckStatus, Verdict};
use super::shop::send_until_final;

const LEDGER: &str = "CHF";
const PATH: &str = "/v1/ledgers/CHF";
/// The outcome of a committed transaction. Any other outcome is the code of a rejection.
const COMMITTED: &str = "committed";
/// How long before the present a closed period ends, in microseconds. Late bookings go back twice as far.
const MARGIN: u64 = 2_000_000;
/// The mean pause of a client that pays or books, and of one that freezes or closes, in milliseconds.
const SHORT_PAUSE: u64 = 30;
const LONG_PAUSE: u64 = 500;
/// Timeout of each request after the faults have ended. The number of these requests grows with the length of the run.
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);

/// From the first attempt of a request to its final answer.
type Interval = Range<Instant>;

/// A late booking.
#[derive(Debug)]
struct Booking {
    during: Interval,
    effective: u64,
    cents: u64,
    outcome: String,
}

/// A period that was closed, and its report right afterwards.
#[derive(Clone, Debug)]
struct Period {
    during: Interval,
    before: u64,
    report: Value,
}

/// The final answers.
#[derive(Default)]
struct Observations {
    /// The unforced debits of the card, with their outcomes.
    debits: Vec<(Interval, String)>,
    /// Each freeze of the card, and the update that has ended it.
    freezes: Vec<[Interval; 2]>,
    bookings: Vec<Booking>,
    periods: Vec<Period>,
}

impl Observations {
    fn check(&self) -> Result<(), String> {
        // A debit must be rejected if it lies wholly within a freeze, and may be if it overlaps one.
        for (during, outcome) in &self.debits {
            let is_within = |[freeze, thaw]: &[Interval; 2]| freeze.end < during.start && during.end < thaw.start;
            let overlaps = |[freeze, thaw]: &[Interval; 2]| freeze.start <= during.end && during.start <= thaw.end;
            let must_reject = self.freezes.iter().any(is_within);
            let may_reject = self.freezes.iter().any(overlaps);
            if !is_possible(outcome, "frozen", must_reject, may_reject) {
                let card = if must_reject { "frozen" } else { "not frozen" };
                return Err(format!("a debit has the outcome `{outcome}`, but its card was {card}"));
            }
        }

        // A booking must be rejected if its period was closed before it began, and may be if the two raced.
        for booking in &self.bookings {
            let periods = || self.periods.iter().filter(|period| booking.effective < period.before);
            let must_reject = periods().any(|period| period.during.end < booking.during.start);
            let may_reject = periods().any(|period| period.during.start <= booking.during.end);
            if !is_possible(&booking.outcome, "period_closed", must_reject, may_reject) {
                return Err(format!("the period of {booking:?} was {}", if must_reject { "closed" } else { "open" }));
            }
        }

        // The report of a closed period includes every booking that ever committed in it.
        for Period { before, report, .. } in &self.periods {
            let booked =
                self.bookings.iter().filter(|booking| booking.effective < *before && booking.outcome == COMMITTED);
            let booked = amount(booked.map(|booking| booking.cents).sum());
            if report["complete"] != true || report["lines"][0]["credits"] != booked {
                return Err(format!("{booked} were booked before {}, but its report is {report}", date::show(*before)));
            }
        }
        Ok(())
    }
}

/// Whether `outcome` is valid for a request that can be rejected only for `reason`.
fn is_possible(outcome: &str, reason: &str, must_reject: bool, may_reject: bool) -> bool {
    if outcome == reason { may_reject } else { outcome == COMMITTED && !must_reject }
}

struct BackOfficeState {
    site: HttpEndpoints,
    stop: AtomicBool,
    observations: Mutex<Observations>,
}

pub(super) struct BackOffice {
    shared: Arc<BackOfficeState>,
    clients: JoinSet<Result<(), String>>,
}

#[derive(Clone, Copy)]
enum BackOfficeTask {
    Pay,
    Freeze,
    Lend,
    Book,
    Close,
}

impl BackOffice {
    /// Opens the ledger, and starts the clients.
    ///
    /// # Errors
    /// If the ledger cannot be opened.
    pub(super) async fn start(site: HttpEndpoints, rng: &mut Rng) -> Result<BackOffice, Failure> {
        let mut first = Clerk::new(site, rng.fork());
        first.create_ledger().await.map_err(Failure::failed)?;
        let mut clients = JoinSet::new();
        for task in [
            BackOfficeTask::Pay,
            BackOfficeTask::Pay,
            BackOfficeTask::Freeze,
            BackOfficeTask::Lend,
            BackOfficeTask::Book,
            BackOfficeTask::Book,
            BackOfficeTask::Close,
        ] {
            clients.spawn(Clerk { shared: first.shared.clone(), rng: rng.fork(), debt: 0 }.run(task));
        }
        Ok(BackOffice { shared: first.shared, clients })
    }

    /// Lets every request get its final answer, and checks the answers. Returns the closed periods, too.
    pub(super) async fn close(self, time_limit: Duration) -> (Verdict, ClosedPeriods) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let ended = match timeout(time_limit, self.clients.join_all()).await {
            Ok(results) => results.into_iter().collect::<Result<(), String>>(),
            Err(_) => Err("a client still has no final answer".to_owned()),
        };
        let observations = self.shared.observations.lock().unwrap_or_else(PoisonError::into_inner);
        let frozen = observations.debits.iter().filter(|(_, outcome)| outcome != COMMITTED).count();
        let late = observations.bookings.iter().filter(|booking| booking.outcome != COMMITTED).count();
        let freezes = observations.freezes.len();
        let periods = observations.periods.len();
        let text = format!(
            "{} stopped {}; {} stopped {}",
            count(freezes, "freeze"),
            count(frozen, "debit"),
            count(periods, "closing"),
            count(late, "late booking")
        );
        let mut verdict = Verdict::of("controls", ended.and_then(|()| observations.check()).map(|()| text));
        if frozen == 0 || late == 0 {
            verdict.state = verdict.state.max(CheckStatus::Undecided);
        }
        (verdict, ClosedPeriods(observations.periods.clone()))
    }
}

pub(super) struct ClosedPeriods(Vec<Period>);

impl ClosedPeriods {
    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Checks that a cluster has the same reports, both from its kept totals and from its postings, and that it rejects
    /// a late booking.
    pub(super) async fn check_unchanged(&self, site: HttpEndpoints, rng: Rng) -> Result<(), String> {
        let mut clerk = Clerk::new(site, rng);
        for Period { before, report, .. } in &self.0 {
            for recompute in [false, true] {
                let answer = timeout(CHECK_TIMEOUT, clerk.report(*before, recompute)).await;
                let now = answer.map_err(|_| "a report has no answer".to_owned())??;
                if ["complete", "lines", "totals"].into_iter().any(|member| now[member] != report[member]) {
                    return Err(format!("the report before {} was {report}, and is {now}", date::show(*before)));
                }
            }
        }
        let Some(last) = self.0.last() else { return Ok(()) };
        let answer = timeout(CHECK_TIMEOUT, clerk.expect(booking(last.before - 1, 1), "period_closed")).await;
        answer.map_err(|_| "a late booking has no answer".to_owned())?.map(drop)
    }
}

fn payment(from: &str, to: &str, cents: u64) -> Value {
    json!({ "transfers": [{ "ledger": LEDGER, "from": from, "to": to, "amount": amount(cents) }] })
}

fn forced(mut payment: Value) -> Value {
    payment["transfers"][0]["force"] = true.into();
    payment
}

fn booking(effective: u64, cents: u64) -> Value {
    let mut booking = payment("bank", "accruals", cents);
    booking["effective_at"] = date::show(effective).into();
    booking
}

fn update(account: &str, member: &str, value: &str) -> Value {
    json!({ "update": [{ "ledger": LEDGER, "name": account, member: value }] })
}

struct Clerk {
    shared: Arc<BackOfficeState>,
    rng: Rng,
    /// What the account `loan` owes, in cents. Only one client uses it.
    debt: u64,
}

impl Clerk {
    fn new(site: HttpEndpoints, rng: Rng) -> Clerk {
        Clerk {
            shared: Arc::new(BackOfficeState { site, stop: AtomicBool::new(false), observations: Mutex::default() }),
            rng,
            debt: 0,
        }
    }

    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.shared.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(mut self, task: BackOfficeTask) -> Result<(), String> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let mean_pause = match task {
                BackOfficeTask::Pay => self.pay().await.map(|()| SHORT_PAUSE),
                BackOfficeTask::Freeze => self.freeze().await.map(|()| LONG_PAUSE),
                BackOfficeTask::Lend => self.lend().await.map(|()| LONG_PAUSE),
                BackOfficeTask::Book => self.book().await.map(|()| SHORT_PAUSE),
                BackOfficeTask::Close => self.close_period().await.map(|()| LONG_PAUSE),
            }?;
            sleep(Duration::from_millis(self.rng.below(2 * mean_pause))).await;
        }
        Ok(())
    }

    /// Repeats a request until it succeeds or is rejected. Only a transaction gets an idempotency key, and returns its
    /// outcome instead of the body.
    async fn send(&mut self, method: &str, path: &str, body: &Value) -> Result<(Interval, Value), String> {
        let key = (path == "/v1/transactions").then(|| format!("office-{:016x}", self.rng.next_u64()));
        let sent = Instant::now();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let finals: &[u16] = if key.is_some() { &[201, 402] } else { &[200, 201] };
        let header = key.as_deref().map(|key| (IDEMPOTENCY_KEY, key));
        let response =
            send_until_final(&self.shared.site, &mut self.rng, (method, path), header.as_slice(), &body, finals)
                .await?;
        let mut answer: Value = serde_json::from_str(&response.body).map_err(|error| format!("{path}: {error}"))?;
        if key.is_some() {
            answer = if response.status == 201 { COMMITTED.into() } else { answer["code"].take() };
        }
        Ok((sent..Instant::now(), answer))
    }

    /// Returns the outcome of a transaction.
    async fn transact(&mut self, body: &Value) -> Result<(Interval, String), String> {
        let (during, outcome) = self.send("POST", "/v1/transactions", body).await?;
        Ok((during, outcome.as_str().unwrap_or_default().to_owned()))
    }

    async fn expect(&mut self, body: Value, expected: &str) -> Result<Interval, String> {
        let (during, outcome) = self.transact(&body).await?;
        if outcome == expected {
            Ok(during)
        } else {
            Err(format!("{body} has the outcome `{outcome}`, not `{expected}`"))
        }
    }

    async fn create_ledger(&mut self) -> Result<(), String> {
        self.send("PUT", PATH, &json!({ "number": 756, "scale": 2 })).await?;
        self.send("PUT", &format!("{PATH}/accounts/bank"), &json!({ "rule": "none" })).await?;
        for name in ["accruals", "card", "loan", "merchant"] {
            self.send("PUT", &format!("{PATH}/accounts/{name}"), &json!({ "rule": "no_overdraft" })).await?;
        }
        let lines = json!([
            { "label": "Accruals", "type": "liability", "match": "accruals" },
            { "label": "Cash", "type": "asset", "match": "bank" },
        ]);
        self.send("PUT", &format!("{PATH}/chart"), &json!({ "lines": lines })).await?;
        // More than any run spends.
        self.expect(payment("bank", "card", 1 << 40), COMMITTED).await.map(drop)
    }

    async fn pay(&mut self) -> Result<(), String> {
        let debit = self.transact(&payment("card", "merchant", 1)).await?;
        self.observations().debits.push(debit);
        Ok(())
    }

    /// Freezes the card for a while. Forced debits still commit, and so do credits if only debits are frozen.
    async fn freeze(&mut self) -> Result<(), String> {
        let (frozen, credit) = if self.rng.chance(50) { ("debits", COMMITTED) } else { ("all", "frozen") };
        let freeze = self.expect(update("card", "frozen", frozen), COMMITTED).await?;
        self.pay().await?;
        self.expect(forced(payment("card", "merchant", 1)), COMMITTED).await?;
        self.expect(payment("bank", "card", 1), credit).await?;
        let thaw = self.expect(update("card", "frozen", "no"), COMMITTED).await?;
        self.observations().freezes.push([freeze, thaw]);
        self.pay().await
    }

    /// Raises the overdraft limit, spends it to the last cent, and forces two more cents. A repayment commits although
    /// the account remains over its limit.
    async fn lend(&mut self) -> Result<(), String> {
        let cents = 1 + self.rng.below(10_000);
        self.expect(update("loan", "overdraft_limit", &amount(self.debt + cents)), COMMITTED).await?;
        self.expect(payment("loan", "merchant", cents), COMMITTED).await?;
        self.expect(payment("loan", "merchant", 1), "exceeds_credits").await?;
        self.expect(forced(payment("loan", "merchant", 2)), COMMITTED).await?;
        self.expect(payment("bank", "loan", 1), COMMITTED).await?;
        self.debt += cents + 1;
        Ok(())
    }

    async fn book(&mut self) -> Result<(), String> {
        let effective = date::now() - self.rng.below(2 * MARGIN);
        self.book_at(effective).await
    }

    async fn book_at(&mut self, effective: u64) -> Result<(), String> {
        let cents = 1 + self.rng.below(10_000);
        let (during, outcome) = self.transact(&booking(effective, cents)).await?;
        self.observations().bookings.push(Booking { during, effective, cents, outcome });
        Ok(())
    }

    async fn close_period(&mut self) -> Result<(), String> {
        let before = date::now() - MARGIN;
        let body = json!({ "before": date::show(before) });
        let (during, _) = self.send("POST", &format!("{PATH}/close-period"), &body).await?;
        let report = self.report(before, true).await?;
        self.observations().periods.push(Period { during, before, report });
        // After a slow closing, the other clients' bookings no longer reach back into its period.
        self.book_at(before - 1).await
    }

    async fn report(&mut self, before: u64, recompute: bool) -> Result<Value, String> {
        let path = format!("{PATH}/report?dates=effective&until={}&recompute={recompute}", date::show(before));
        self.send("GET", &path, &Value::Null).await.map(|(_, report)| report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn during(origin: Instant, [start, end]: [u64; 2]) -> Interval {
        origin + Duration::from_secs(start)..origin + Duration::from_secs(end)
    }

    #[test]
    fn a_debit_during_a_freeze_or_a_rejection_outside_it_is_found() {
        let origin = Instant::now();
        let passes = |span, outcome: &str| {
            let freezes = vec![[during(origin, [10, 20]), during(origin, [30, 40])]];
            Observations {
                debits: vec![(during(origin, span), outcome.to_owned())],
                freezes,
                ..Observations::default()
            }
            .check()
            .is_ok()
        };
        for (span, may_commit, may_fail) in
            [([1, 9], true, false), ([15, 25], true, true), ([21, 29], false, true), ([41, 50], true, false)]
        {
            assert_eq!((passes(span, COMMITTED), passes(span, "frozen")), (may_commit, may_fail), "{span:?}");
            assert!(!passes(span, "exceeds_credits"));
        }
    }

    #[test]
    fn a_booking_after_its_closing_or_missing_from_the_report_is_found() {
        let origin = Instant::now();
        let passes = |span, effective, outcome: &str, (complete, credits): (bool, &str)| {
            let report = json!({ "complete": complete, "lines": [{ "credits": credits }] });
            let periods = vec![Period { during: during(origin, [10, 20]), before: 100, report }];
            let bookings =
                vec![Booking { during: during(origin, span), effective, cents: 5, outcome: outcome.to_owned() }];
            Observations { bookings, periods, ..Observations::default() }.check().is_ok()
        };
        // The period before date 100 is closed during seconds 10 to 20. Its report is with or without the booking.
        let with = (true, "0.05");
        let without = (true, "0.00");
        assert!(passes([5, 25], 99, COMMITTED, with) && !passes([5, 25], 99, COMMITTED, without));
        assert!(!passes([5, 25], 99, COMMITTED, (false, "0.05")));
        assert!(passes([21, 25], 99, "period_closed", without) && !passes([21, 25], 99, COMMITTED, with));
        assert!(passes([21, 25], 100, COMMITTED, without) && !passes([21, 25], 100, "period_closed", without));
        assert!(!passes([1, 9], 99, "period_closed", without));
    }
}
