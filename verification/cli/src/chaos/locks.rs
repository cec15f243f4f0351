//! The HTTP clients of a script with `locks = true`: they race for a few locks, and pay while they hold one.
//!
//! A holder renews its lock by revision while its payments are under way, and each payment requires the lock's value.
//! Some holders stall for about the lock's lifetime, and then pay as if nothing had happened.
//!
//! A client cannot know when it lost its lock. So the evidence is the change stream, which has the writes and expiries
//! of the locks and the payments in one order. [`Observations::check`] compares it with the responses.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use drachma::cli::exit::Failure;
use drachma_admin::count;
use drachma_bench::http::{HttpEndpoints, IDEMPOTENCY_KEY, Response};
use drachma_client::{ChangeCursor, ChangesError, Client};
use drachma_protocol::ids::TransferId;
use drachma_protocol::model::{Change, ChangeContent, ChangeFilter, Revision, TxnName};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Timestamp;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::report::{CheckStatus, Verdict};
use super::shop::send_until_final;

const LEDGER: &str = "SEK";
const LEDGER_NUMBER: u32 = 752;
/// The start of each lock's key. It has no `/`, so that the locks are spread over the shards.
const PREFIX: &str = "lock-";
/// Several locks, so that most faults and some shard moves hit one.
const LOCKS: u64 = 4;
const CONTENDERS_PER_LOCK: u64 = 2;
const TTL_SECONDS: u64 = 1;
/// The most renewals of one holder. It then releases the lock, or stalls.
const MOST_RENEWALS: u64 = 3;
/// The mean pause before an attempt to acquire a lock, in milliseconds.
const MEAN_PAUSE: u64 = 150;

/// A change in the stream.
#[derive(Clone, Debug)]
enum LockEvent {
    /// An acquisition or a renewal. `holder` is the lock's value, which is unique to an acquisition.
    Written {
        lock: String,
        holder: String,
        revision: Revision,
    },
    Released {
        lock: String,
    },
    Expired {
        lock: String,
    },
    Paid(TransferId),
}

impl LockEvent {
    fn of(row: &Change) -> Option<LockEvent> {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        match &row.what {
            ChangeContent::Posted(_) => Some(LockEvent::Paid(row.txn.id)),
            ChangeContent::Key((key, entry)) => {
                let lock = text(key.as_bytes());
                Some(match entry {
                    Some(entry) => {
                        LockEvent::Written { lock, holder: text(entry.value.as_bytes()), revision: entry.revision }
                    }
                    None if row.is_key_expiry() => LockEvent::Expired { lock },
                    None => LockEvent::Released { lock },
                })
            }
            ChangeContent::Outcome(_) | ChangeContent::Transition(_) => None,
        }
    }
}

/// A payment with its final answer.
#[derive(Clone, Debug)]
struct Payment {
    name: String,
    lock: String,
    holder: String,
    is_committed: bool,
}

/// The final answers.
#[derive(Default)]
struct Observations {
    /// By holder: its fencing token, the revision of its acquisition.
    tokens: BTreeMap<String, Revision>,
    payments: BTreeMap<TransferId, Payment>,
}

/// A lock at some point of the stream.
#[derive(Default)]
struct LockState<'a> {
    holder: Option<&'a str>,
    is_renewed: bool,
    /// The revision of its last write, even if it has been deleted since.
    revision: Option<Revision>,
}

/// What a run has provoked.
#[derive(Debug, Default, PartialEq)]
struct Coverage {
    holders: usize,
    /// Acquisitions of a lock that had had another holder.
    takeovers: usize,
    expiries: usize,
    committed: usize,
    after_renewal: usize,
    rejected: usize,
}

impl Coverage {
    /// The first thing that the run lacks to prove its point.
    fn missing(&self) -> Option<&'static str> {
        let needed = [
            (self.takeovers, "no lock changed hands"),
            (self.expiries, "no lock expired"),
            (self.after_renewal, "no payment followed a renewal"),
            (self.rejected, "no deposed holder tried to pay"),
        ];
        needed.into_iter().find(|(times, _)| *times == 0).map(|(_, missing)| missing)
    }
}

impl Observations {
    /// Checks the responses against the whole stream.
    fn check(&self, stream: &[LockEvent]) -> Result<Coverage, String> {
        let mut coverage = Coverage::default();
        let mut locks: BTreeMap<&str, LockState<'_>> = BTreeMap::new();
        let mut unseen = Observations { tokens: self.tokens.clone(), payments: self.payments.clone() };
        for event in stream {
            match event {
                LockEvent::Written { lock, holder, revision } => {
                    let state = locks.entry(lock).or_default();
                    if let Some(last) = state.revision.filter(|last| revision <= last) {
                        return Err(format!("{holder} wrote {lock} with the revision {revision}, after {last}"));
                    }
                    match state.holder {
                        Some(other) if other != holder => {
                            return Err(format!("{holder} wrote {lock} while {other} held it"));
                        }
                        Some(_) => state.is_renewed = true,
                        None if unseen.tokens.remove(holder) != Some(*revision) => {
                            return Err(format!("{holder} took {lock} at {revision}, which is not its fencing token"));
                        }
                        None => {
                            coverage.holders += 1;
                            coverage.takeovers += usize::from(state.revision.is_some());
                            state.holder = Some(holder);
                            state.is_renewed = false;
                        }
                    }
                    state.revision = Some(*revision);
                }
                LockEvent::Released { lock } | LockEvent::Expired { lock } => {
                    locks.entry(lock).or_default().holder = None;
                    coverage.expiries += usize::from(matches!(event, LockEvent::Expired { .. }));
                }
                LockEvent::Paid(id) => {
                    let Some(Payment { name, lock, holder, is_committed }) = self.payments.get(id) else {
                        return Err(format!("no client sent the payment {id}"));
                    };
                    let state = locks.entry(lock).or_default();
                    if state.holder != Some(holder) {
                        let present =
                            state.holder.map_or_else(|| "free".to_owned(), |other| format!("held by {other}"));
                        return Err(format!("the payment {name} of {holder} committed while {lock} was {present}"));
                    }
                    if !is_committed {
                        return Err(format!("the payment {name} was rejected, but has moved money"));
                    }
                    if unseen.payments.remove(id).is_none() {
                        return Err(format!("the payment {name} has moved money twice"));
                    }
                    coverage.committed += 1;
                    coverage.after_renewal += usize::from(state.is_renewed);
                }
            }
        }

        if let Some((holder, token)) = unseen.tokens.first_key_value() {
            return Err(format!("{holder} got the fencing token {token}, but never held its lock"));
        }
        if let Some(lost) = unseen.payments.values().find(|payment| payment.is_committed) {
            return Err(format!("the payment {} committed, but is not in the change stream", lost.name));
        }
        coverage.rejected = unseen.payments.len();
        Ok(coverage)
    }

    fn verdict(&self, stream: &[LockEvent]) -> Verdict {
        let coverage = match self.check(stream) {
            Ok(coverage) => coverage,
            Err(violation) => return Verdict::of("locks", Err(violation)),
        };
        if let Some(missing) = coverage.missing() {
            return undecided(format!("{missing}; make the run longer"));
        }
        let text = format!(
            "{} with rising tokens, {} of them expired; {} committed under the lock, {} after a renewal; {} of deposed \
             holders rejected",
            count(coverage.holders, "holder"),
            coverage.expiries,
            count(coverage.committed, "payment"),
            coverage.after_renewal,
            coverage.rejected,
        );
        Verdict::of("locks", Ok(text))
    }
}

fn undecided(text: String) -> Verdict {
    Verdict { checker: "locks", state: CheckStatus::Undecided, text }
}

struct RaceState {
    site: HttpEndpoints,
    stop: AtomicBool,
    observations: Mutex<Observations>,
}

impl RaceState {
    fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct LockRace {
    shared: Arc<RaceState>,
    clients: JoinSet<Result<(), String>>,
}

impl LockRace {
    /// Opens the ledger, and starts the clients.
    ///
    /// # Errors
    /// If the ledger cannot be opened.
    pub(super) async fn start(site: HttpEndpoints, rng: &mut Rng) -> Result<LockRace, Failure> {
        let account = json!({ "rule": "none" });
        for (path, body) in [
            ("", &json!({ "number": LEDGER_NUMBER, "scale": 2 })),
            ("/accounts/employer", &account),
            ("/accounts/staff", &account),
        ] {
            let path = format!("/v1/ledgers/{LEDGER}{path}");
            let sent = send_until_final(&site, rng, ("PUT", &path), &[], &body.to_string(), &[200, 201]).await;
            sent.map_err(Failure::failed)?;
        }

        let shared = Arc::new(RaceState { site, stop: AtomicBool::new(false), observations: Mutex::default() });
        let mut clients = JoinSet::new();
        for client in 0..LOCKS * CONTENDERS_PER_LOCK {
            let lock = format!("{PREFIX}{}", client % LOCKS);
            clients.spawn(Contender { shared: shared.clone(), lock, rng: rng.fork() }.run(client));
        }
        Ok(LockRace { shared, clients })
    }

    /// Lets every request get its final answer, and checks the answers against the change stream. Each step has
    /// the time limit.
    pub(super) async fn close(self, client: &Client, time_limit: Duration) -> Verdict {
        self.shared.stop.store(true, Ordering::Relaxed);
        let ended = match timeout(time_limit, self.clients.join_all()).await {
            Ok(results) => results.into_iter().collect::<Result<(), String>>(),
            Err(_) => Err("a client still has no final answer".to_owned()),
        };
        if let Err(problem) = ended {
            return Verdict::of("locks", Err(problem));
        }
        let end = match client.cut(None, Some(time_limit)).await {
            Ok(end) => end,
            Err(status) => {
                return Verdict::of("locks", Err(format!("cannot find the end of the change stream: {status:?}")));
            }
        };
        match read_stream(client, end, time_limit).await {
            Ok(stream) => self.shared.observations().verdict(&stream),
            Err(ChangesError::KeysTrimmed(_)) => {
                undecided("the cluster has dropped the first changes of the locks; raise key_change_bytes".to_owned())
            }
            Err(error) => Verdict::of("locks", Err(format!("cannot read the change stream: {error}"))),
        }
    }
}

/// All changes of the locks and all payments, up to a cut.
async fn read_stream(client: &Client, end: Timestamp, time_limit: Duration) -> Result<Vec<LockEvent>, ChangesError> {
    let deadline = Some(time_limit);
    let filter = ChangeFilter { ledger: Some(LEDGER_NUMBER), keys: Some(PREFIX.into()), ..ChangeFilter::LEDGER };
    let mut changes = client.changes(ChangeCursor::start(client.cluster()), filter, deadline).await?;
    changes.stop_at(Some(end));
    let mut stream = Vec::new();
    while let Some(window) = changes.next(deadline).await? {
        stream.extend(window.rows.iter().filter_map(LockEvent::of));
    }
    Ok(stream)
}

/// One client. A fork runs beside it.
struct Contender {
    shared: Arc<RaceState>,
    lock: String,
    rng: Rng,
}

impl Contender {
    fn fork(&mut self) -> Contender {
        Contender { shared: self.shared.clone(), lock: self.lock.clone(), rng: self.rng.fork() }
    }

    async fn run(mut self, client: u64) -> Result<(), String> {
        let mut attempt = 0;
        while !self.shared.stop.load(Ordering::Relaxed) {
            attempt += 1;
            let holder = format!("client-{client}.{attempt}");
            if let Some(token) = self.acquire(&holder).await? {
                self.hold(&holder, token).await?;
            }
            sleep(Duration::from_millis(self.rng.below(2 * MEAN_PAUSE))).await;
        }
        Ok(())
    }

    /// Pays and renews a few times, and then releases the lock, or stalls and pays again.
    async fn hold(&mut self, holder: &str, token: Revision) -> Result<(), String> {
        let mut revision = token;
        for _ in 0..self.rng.below(MOST_RENEWALS + 1) {
            // They race, because a renewal must not get its own holder's payment rejected.
            let mut payer = self.fork();
            let (is_paid, renewed) = tokio::join!(payer.pay(holder), self.renew(holder, revision));
            match (is_paid?, renewed?) {
                (true, Some(renewed)) => revision = renewed,
                (false, Some(renewed)) => return self.check_deposed(holder, renewed).await,
                (_, None) => return self.pay(holder).await.map(drop),
            }
        }

        if self.rng.below(2) == 0 {
            // From 0.9 to 1.4 lifetimes: the payment races the expiry, or finds the lock free, or finds a new holder.
            sleep(Duration::from_millis(TTL_SECONDS * (900 + self.rng.below(500)))).await;
        }
        if !self.pay(holder).await? {
            return self.check_deposed(holder, revision).await;
        }
        self.send_to_lock("DELETE", &[("if-match", &etag(revision))], "", &[200, 412]).await.map(drop)
    }

    /// After a rejected payment, the holder must have lost its lock for good.
    async fn check_deposed(&mut self, holder: &str, revision: Revision) -> Result<(), String> {
        match self.put(holder, &[("if-match", &etag(revision))]).await? {
            Some(_) => Err(format!("a payment of {holder} was rejected, but it could still renew {}", self.lock)),
            None => Ok(()),
        }
    }

    /// Returns the fencing token, or `None` if the lock is taken.
    async fn acquire(&mut self, holder: &str) -> Result<Option<Revision>, String> {
        // Without an idempotency key, a delayed copy could take the lock again after its expiry.
        let token = self.put(holder, &[("if-none-match", "*"), (IDEMPOTENCY_KEY, holder)]).await?;
        self.shared.observations().tokens.extend(token.map(|token| (holder.to_owned(), token)));
        Ok(token)
    }

    /// Returns the lock's new revision, or `None` if it is lost.
    async fn renew(&mut self, holder: &str, revision: Revision) -> Result<Option<Revision>, String> {
        if let Some(renewed) = self.put(holder, &[("if-match", &etag(revision))]).await? {
            return Ok(Some(renewed));
        }
        // A renewal stores no outcome, so an earlier attempt without a response may have caused the 412.
        let present = self.send_to_lock("GET", &[], "", &[200, 404]).await?;
        (present.status == 200 && present.body == holder).then(|| revision_of(&present)).transpose()
    }

    /// Returns the new revision, or `None` if the condition in `headers` fails.
    async fn put(&mut self, holder: &str, headers: &[(&str, &str)]) -> Result<Option<Revision>, String> {
        let response = self.send_to_lock("PUT", headers, holder, &[200, 412]).await?;
        (response.status != 412).then(|| revision_of(&response)).transpose()
    }

    async fn send_to_lock(
        &mut self,
        method: &str,
        headers: &[(&str, &str)],
        body: &str,
        finals: &[u16],
    ) -> Result<Response, String> {
        let query = if method == "PUT" { format!("?ttl={TTL_SECONDS}") } else { String::new() };
        let path = format!("/v1/keys/{}{query}", self.lock);
        send_until_final(&self.shared.site, &mut self.rng, (method, &path), headers, body, finals).await
    }

    /// Returns whether the payment has committed.
    async fn pay(&mut self, holder: &str) -> Result<bool, String> {
        let name = format!("salary-{:016x}", self.rng.next_u64());
        let body = json!({
            "conditions": [{ "key": self.lock, "equals": holder }],
            "transfers": [{ "ledger": LEDGER, "from": "employer", "to": "staff", "amount": "1.00" }],
        });
        let request = ("POST", "/v1/transactions");
        let headers = [(IDEMPOTENCY_KEY, name.as_str())];
        let body = body.to_string();
        let response =
            send_until_final(&self.shared.site, &mut self.rng, request, &headers, &body, &[201, 402]).await?;
        let is_committed = response.status == 201;
        if !is_committed && serde_json::from_str::<Value>(&response.body).unwrap_or_default()["code"] != "condition" {
            return Err(format!("the payment {name} was rejected, but not for its condition: {}", response.body));
        }
        let id = name.parse::<TxnName>().expect("a valid name").id();
        let payment = Payment { name, lock: self.lock.clone(), holder: holder.to_owned(), is_committed };
        self.shared.observations().payments.insert(id, payment);
        Ok(is_committed)
    }
}

fn etag(revision: Revision) -> String {
    format!("\"{revision}\"")
}

fn revision_of(response: &Response) -> Result<Revision, String> {
    let revision = response.etag.as_ref().and_then(|etag| etag.trim_matches('"').parse().ok());
    revision.ok_or_else(|| format!("a response has no revision in its ETag: {response:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The responses of the holders `a` and `b`, with the tokens 10 and 20. The payments 1 and 3 are theirs and have
    /// committed, and `a` got a rejection for the payment 2.
    fn observations() -> Observations {
        let payment = |id: u128, holder: &str, is_committed| {
            let name = format!("p{id}");
            (TransferId(id), Payment { name, lock: "lock".to_owned(), holder: holder.to_owned(), is_committed })
        };
        Observations {
            tokens: [("a".to_owned(), Revision(10)), ("b".to_owned(), Revision(20))].into(),
            payments: [payment(1, "a", true), payment(2, "a", false), payment(3, "b", true)].into(),
        }
    }

    /// Parses events such as `a@10`, a write of the lock by `a` with the revision 10, and `1`, the payment with that id.
    fn stream(text: &str) -> Vec<LockEvent> {
        let event = |word: &str| {
            let lock = "lock".to_owned();
            match word.split_once('@') {
                Some((holder, revision)) => {
                    LockEvent::Written { lock, holder: holder.to_owned(), revision: revision.parse().unwrap() }
                }
                None if word == "expired" => LockEvent::Expired { lock },
                None if word == "released" => LockEvent::Released { lock },
                None => LockEvent::Paid(TransferId(word.parse().unwrap())),
            }
        };
        text.split(' ').map(event).collect()
    }

    #[test]
    fn payments_within_their_tenures_pass() {
        let stream = stream("a@10 a@11 1 expired b@20 3 released");
        let expected = Coverage { holders: 2, takeovers: 1, expiries: 1, committed: 2, after_renewal: 1, rejected: 1 };
        assert_eq!(observations().check(&stream), Ok(expected));
        assert_eq!(observations().verdict(&stream).state, CheckStatus::Pass);
    }

    #[test]
    fn each_kind_of_violation_is_found() {
        for (events, problem) in [
            ("a@10 expired 1 b@20 3", "p1 of a committed while lock was free"),
            ("a@10 expired b@20 1 3", "p1 of a committed while lock was held by b"),
            ("a@10 1 3 released b@20", "p3 of b committed while lock was held by a"),
            ("a@10 1 b@20 3", "b wrote lock while a held it"),
            ("a@10 1 expired a@11 expired b@20 3", "a took lock at 11, which is not its fencing token"),
            ("a@10 1 expired b@21 3", "b took lock at 21, which is not its fencing token"),
            ("b@20 3 expired a@10 1", "with the revision 10, after 20"),
            ("a@10 a@20 1 expired b@20 3", "with the revision 20, after 20"),
            ("a@10 1 2 expired b@20 3", "p2 was rejected, but has moved money"),
            ("a@10 1 1 expired b@20 3", "p1 has moved money twice"),
            ("a@10 1 4 expired b@20 3", "no client sent"),
            ("a@10 1 expired b@20", "p3 committed, but is not in the change stream"),
            ("a@10 1", "b got the fencing token 20, but never held its lock"),
        ] {
            let verdict = observations().verdict(&stream(events));
            assert!(verdict.state == CheckStatus::Fail && verdict.text.contains(problem), "{events}: {verdict:?}");
        }
    }

    #[test]
    fn a_run_without_the_races_is_undecided() {
        let mut never_rejected = observations();
        never_rejected.payments.remove(&TransferId(2));
        for (observations, events, missing) in [
            (Observations::default(), "released", "no lock changed hands"),
            (observations(), "a@10 a@11 1 released b@20 3", "no lock expired"),
            (observations(), "a@10 1 a@11 expired b@20 3", "no payment followed a renewal"),
            (never_rejected, "a@10 a@11 1 expired b@20 3", "no deposed holder tried to pay"),
        ] {
            let verdict = observations.verdict(&stream(events));
            assert!(verdict.state == CheckStatus::Undecided && verdict.text.contains(missing), "{verdict:?}");
        }
    }
}
