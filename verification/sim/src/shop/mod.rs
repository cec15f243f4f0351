//! A shop whose services pay, hold, capture, release, sweep, reverse, cancel and look up by name, with the state
//! machines of the client library: [`Payer`] and [`Lookup`].
//!
//! `orders` draws the calls, and `transport` routes their requests. The calls share the connections of the raw clients,
//! and with those their faults and their changing rights. A call may give up at any step; the same request then usually
//! begins again on another connection. Now and then a raw cancel takes the id that a reversal or a hold is about to
//! use. At the end of the run, every name without a receipt is cancelled and looked up.
//!
//! Its back office updates the same accounts, forces debits and books late, partly with raw transfers. A forger takes
//! the names of some updates. The checkers [`payments`](crate::checkers::payments) and [`cut`](crate::checkers::cut)
//! check the results.

mod orders;
mod transport;

use std::borrow::Cow;
use std::collections::BTreeMap;

use drachma_payments::{
    Code, DriverRequest, DriverResponse, Effect, Error, Lookup, Payer, Quantity, Receipt, ReceiptKind, Titles, title,
};
use drachma_protocol::ids::{NodeId, TxnId};
use drachma_protocol::message::client::{Request, Response};
use drachma_protocol::model::{
    Action, Freeze, Operation, Outcome, Reason, RecordReply, Reply, Status, Transaction, TxnName,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Date;

use orders::Orders;
pub use orders::{CODE, LEDGER, Order, accounts, ledger};
use transport::{CORRELATIONS, FinalResponse, RequestBody, Transport};

use crate::clock::EPOCH;
use crate::draw::{between, exponential};
use crate::faults::Swarm;
use crate::history::{CallRecord, History, ShopRequest, ShopResult};

/// The kinds of committed transactions. The coverage report counts the seeds in which each has occurred.
pub const COMMITS: &[&str] = &[
    "payment",
    "hold",
    "capture",
    "release",
    "sweep",
    "split payment",
    "partial payment",
    "reversal",
    "chargeback",
    "freeze",
    "limit",
    "forced posting",
    "closing",
];
/// The other events of the shop that the coverage report counts.
pub const CALL_EVENTS: &[&str] = &[
    "replay",
    "replay after a conflict",
    "name reused",
    "race lost",
    "name cancelled",
    "reversal too large",
    "hold ended before",
    "hold expired",
    "account frozen",
    "limit without a floor",
    "period closed",
    "name forged",
    "too early",
    "refused",
    "given up",
    "looked up",
];

/// Maximum number of calls in progress before the end of the run.
const CALLS_LIMIT: usize = 24;
/// How long most calls wait for their results, in microseconds.
const CALL_TIMEOUT: u64 = 5_000_000;
/// The call to which raw requests belong. It never ends, so they are repeated until the shop stops.
const RAW: usize = usize::MAX;

/// What the shop asks of the world.
#[derive(Debug)]
pub enum ShopAction {
    Send {
        /// The client whose connection it uses.
        client: u32,
        node: NodeId,
        /// The correlation id, which the response repeats.
        correlation: u64,
        request: Request,
    },
    Wake {
        /// The time in microseconds.
        at: u64,
        alarm: ShopAlarm,
    },
    /// Count one of [`COMMITS`] or [`CALL_EVENTS`].
    Count(&'static str),
}

#[derive(Debug)]
pub enum ShopAlarm {
    Customer,
    /// The back office takes its next case.
    Case,
    /// Book something around this date, before which a period is being closed.
    Import(Date),
    /// Send a request without a name.
    Raw(Action),
    Begin(Box<Order>),
    /// The pause of this call is over.
    Resume(usize),
    /// The deadline of this call has passed.
    GiveUp(usize),
    Retry {
        /// The correlation id of its last copy.
        correlation: u64,
        /// Whether that copy has had no response.
        is_silent: bool,
    },
}

enum Machine {
    Pay(Box<Payer<'static>>),
    Lookup(Box<Lookup>),
    Cancel,
}

struct ActiveCall {
    client: u32,
    machine: Machine,
    /// The replies to each request of its question.
    parts: Vec<Option<Vec<Reply>>>,
    /// Whether any replica may answer its question.
    reads_locally: bool,
}

/// A simulated application that uses named payments.
pub struct Shop {
    /// Mean time between two customers, in microseconds; `None` once it has stopped.
    customer_interval: Option<u64>,
    /// The same for two cases of the back office.
    case_interval: Option<u64>,
    clients: u32,
    // In microseconds.
    call_timeout: u64,
    initial_map: ShardMap,
    rng: Rng,
    orders: Orders,
    transport: Transport,
    /// By their index in the history.
    calls: BTreeMap<usize, ActiveCall>,
    /// Every name in use, with whether a call has got its receipt.
    names: BTreeMap<TxnName, bool>,
    answers: usize,
}

impl Machine {
    fn question(&self) -> Option<DriverRequest<'_>> {
        match self {
            Machine::Pay(payer) => Some(payer.question()),
            Machine::Lookup(lookup) => Some(lookup.question()),
            Machine::Cancel => None,
        }
    }
}

impl Shop {
    /// The shop of a run. It stays closed if the run has no payments or no clients.
    pub fn new(swarm: &Swarm, mut rng: Rng) -> Shop {
        Shop {
            customer_interval: swarm.payments.filter(|_| swarm.client_count > 0),
            case_interval: swarm.controls,
            clients: swarm.client_count,
            call_timeout: CALL_TIMEOUT + 2 * swarm.slowness.patience(),
            initial_map: swarm.shape.map.clone(),
            orders: Orders::new(rng.fork()),
            transport: Transport::new(swarm, rng.fork()),
            rng,
            calls: BTreeMap::new(),
            names: BTreeMap::new(),
            answers: 0,
        }
    }

    /// Whether a response on a client's connection is the shop's.
    pub fn owns_correlation(&self, client: u32, correlation: u64) -> bool {
        client < self.clients && CORRELATIONS.contains(&correlation)
    }

    /// Removes and returns the requested actions.
    pub fn actions(&mut self) -> Vec<ShopAction> {
        std::mem::take(&mut self.transport.actions)
    }

    /// The number of final responses so far.
    pub fn answers(&self) -> usize {
        self.answers
    }

    /// What it still waits for.
    pub fn describe_unfinished(&self) -> Option<String> {
        if let Some(running) = self.calls.values().next() {
            return Some(format!(
                "{} calls of the shop still wait, the first for {:?}",
                self.calls.len(),
                running.machine.question()
            ));
        }
        self.names.iter().find(|(_, is_known)| !**is_known).map(|(name, _)| format!("{name} has no receipt"))
    }

    /// Takes no more orders, and forces an outcome for every name without a receipt. The calls in progress go on.
    pub fn stop(&mut self, now: u64) {
        self.customer_interval = None;
        self.transport.abandon(RAW);
        let open: Vec<_> =
            self.names.iter().filter(|(_, is_known)| !**is_known).map(|(name, _)| name.clone()).collect();
        self.schedule(now, open.into_iter().map(|name| Order { after: 0, name, asked: ShopRequest::Cancel }));
    }

    pub fn on_alarm(&mut self, now: u64, alarm: ShopAlarm, history: &mut History) {
        match (alarm, self.customer_interval) {
            (ShopAlarm::Customer, Some(mean)) => {
                let at = now + 1 + exponential(&mut self.rng, mean);
                let orders = self.orders.draw();
                self.wake(at, ShopAlarm::Customer);
                self.schedule(now, orders);
            }
            (ShopAlarm::Case, Some(_)) => {
                let Some(mean) = self.case_interval else { return };
                let at = now + 1 + exponential(&mut self.rng, mean);
                let orders = self.orders.draw_case();
                self.wake(at, ShopAlarm::Case);
                self.schedule(now, orders);
            }
            (ShopAlarm::Import(before), Some(_)) => {
                let orders = self.orders.draw_imports(before);
                self.schedule(now, orders);
            }
            (ShopAlarm::Raw(action), Some(_)) => self.send_raw(now, action),
            (ShopAlarm::Begin(order), Some(_)) if self.calls.len() < CALLS_LIMIT => self.begin(now, *order, history),
            (ShopAlarm::Begin(order), None) if self.is_unsettled(&order.name) => self.begin(now, *order, history),
            (ShopAlarm::Resume(call), _) => {
                let random = self.rng.next_u64() as u32;
                self.answer(now, call, Ok(DriverResponse::Paused(random)), history);
            }
            (ShopAlarm::GiveUp(call), Some(_)) => self.answer(now, call, Err(Status::Unknown.into()), history),
            (ShopAlarm::Retry { correlation, is_silent }, _) => self.transport.retry(now, correlation, is_silent),
            (ShopAlarm::Customer | ShopAlarm::Case | ShopAlarm::Import(_) | ShopAlarm::Raw(_), None)
            | (ShopAlarm::Begin(_) | ShopAlarm::GiveUp(_), _) => {}
        }
    }

    pub fn on_response(&mut self, now: u64, from: (NodeId, u64), response: &Response, history: &mut History) {
        let Some(((call, index), result)) = self.transport.on_response(now, from, response, history) else { return };
        let Some(running) = self.calls.get_mut(&call) else { return };
        self.answers += 1;
        let answer = match (result, running.machine.question()) {
            (FinalResponse::Settled(outcome), _) => {
                return self.end(now, call, ShopResult::Settled(outcome.into()), history);
            }
            // As in the client library, only a read turns its status into an error.
            (FinalResponse::Failed(status), Some(DriverRequest::Transact(_))) => {
                Ok(DriverResponse::Transacted { status, replayed: false, decision: None })
            }
            (FinalResponse::Transacted(outcome, done), _) => Ok(DriverResponse::Transacted {
                status: outcome.into(),
                replayed: done.replayed,
                decision: done.decision,
            }),
            (FinalResponse::Failed(status), _) => Err(status.into()),
            (FinalResponse::Replies(_), None) => unreachable!("a cancel reads nothing"),
            (FinalResponse::Replies(replies), Some(question)) => {
                running.parts[index] = Some(replies);
                let Some(parts) = running.parts.iter().cloned().collect::<Option<Vec<_>>>() else { return };
                Ok(answer_of(&question, parts.concat()))
            }
        };
        self.answer(now, call, answer, history);
    }

    fn is_unsettled(&self, name: &TxnName) -> bool {
        self.names.get(name) == Some(&false)
    }

    fn wake(&mut self, at: u64, alarm: ShopAlarm) {
        self.transport.actions.push(ShopAction::Wake { at, alarm });
    }

    fn count(&mut self, event: &'static str) {
        self.transport.actions.push(ShopAction::Count(event));
    }

    fn schedule(&mut self, now: u64, orders: impl IntoIterator<Item = Order>) {
        for order in orders {
            self.wake(now + order.after, ShopAlarm::Begin(Box::new(order)));
        }
        for (after, action) in std::mem::take(&mut self.orders.raw) {
            self.wake(now + after, ShopAlarm::Raw(action));
        }
    }

    /// Sends a request without a name. Some are repeated much later, when their period may be closed or their account
    /// frozen, and must still get their first outcome.
    fn send_raw(&mut self, now: u64, action: Action) {
        if self.rng.chance(30) {
            let at = now + exponential(&mut self.rng, 2_000_000);
            self.wake(at, ShopAlarm::Raw(action.clone()));
        }
        let txn = action.txn(&self.initial_map);
        let client = self.rng.below(self.clients.into()) as u32;
        let body = match action {
            Action::Transfer(transfer) => RequestBody::Transfer(*transfer),
            other => RequestBody::Transact(txn, other.transaction().expect("the shop sends no expiry").clone()),
        };
        self.transport.ask(now, client, body, Some((RAW, 0)));
    }

    fn begin(&mut self, now: u64, Order { name, asked, .. }: Order, history: &mut History) {
        let machine = match &asked {
            ShopRequest::Pay(payment) => {
                let payer = Payer::new(&name, Cow::Owned((**payment).clone()), Date(EPOCH + now));
                Machine::Pay(Box::new(payer.expect("the shop draws valid payments")))
            }
            ShopRequest::Lookup => Machine::Lookup(Box::new(Lookup::new(&name))),
            ShopRequest::Cancel => Machine::Cancel,
        };
        let call = history.calls.len();
        let client = self.rng.below(self.clients.into()) as u32;
        self.names.entry(name.clone()).or_default();
        self.calls.insert(call, ActiveCall { client, machine, parts: Vec::new(), reads_locally: false });
        history.calls.push(CallRecord {
            name,
            request: asked,
            invoked: now,
            read: Vec::new(),
            is_hidden: false,
            misses_account: false,
            is_forged: false,
            ended: None,
        });
        let timeout = if self.rng.chance(8) { between(&mut self.rng, 50, 20_000) } else { self.call_timeout };
        self.wake(now + timeout, ShopAlarm::GiveUp(call));
        self.ask(now, call, history);
    }

    /// Sends the requests for the question of a call.
    fn ask(&mut self, now: u64, call: usize, history: &mut History) {
        let Some(ActiveCall { client, machine, parts, reads_locally }) = self.calls.get_mut(&call) else { return };
        let name = &history.calls[call].name;
        let mut id_to_steal = None;
        let mut forged = None;
        let has_one_group = || self.initial_map.owners.iter().all(|owner| *owner == self.initial_map.owners[0]);
        *reads_locally = matches!(machine, Machine::Pay(payer) if payer.accepts_local_read(has_one_group));
        let query = if *reads_locally { RequestBody::LocalQuery } else { RequestBody::Query };
        let each = |ids: &[TxnId], read: fn(TxnId) -> Operation| {
            let reads = |ids: &[TxnId]| query(ids.iter().copied().map(read).collect());
            ids.chunk_by(|one, other| one.first == other.first).map(reads).collect::<Vec<_>>()
        };
        let question = machine.question();
        let requests = match &question {
            None => vec![RequestBody::Cancel(name.txn(&self.initial_map), Some(name.clone()))],
            Some(DriverRequest::Ledger(_) | DriverRequest::TimeZones(_)) => Vec::new(),
            Some(DriverRequest::Record(name) | DriverRequest::ExistingRecord(name)) => {
                each(&[name.txn(&self.initial_map)], Operation::Record)
            }
            Some(DriverRequest::Accounts(ids)) if *reads_locally => {
                ids.iter().map(|id| RequestBody::LocalQuery(vec![Operation::Read(*id)])).collect()
            }
            Some(DriverRequest::Accounts(ids)) => ids.iter().copied().map(RequestBody::Read).collect(),
            Some(DriverRequest::Outcomes(ids)) => {
                id_to_steal = ids.first().copied().filter(|_| history.calls[call].request != ShopRequest::Lookup);
                each(ids, Operation::Outcome)
            }
            Some(DriverRequest::Holds(ids)) => each(ids, Operation::ReadHold),
            Some(DriverRequest::Titles(ids)) => each(ids, Operation::Record),
            Some(DriverRequest::Transact(transaction)) => {
                id_to_steal = transaction.operations.iter().find_map(Operation::own_id);
                forged = forgery(transaction).map(|fake| RequestBody::Transact(name.txn(&self.initial_map), fake));
                vec![RequestBody::Transact(name.txn(&self.initial_map), (*transaction).clone())]
            }
            Some(DriverRequest::Pause) => {
                let at = now + exponential(&mut self.rng, 5_000);
                self.count("race lost");
                return self.wake(at, ShopAlarm::Resume(call));
            }
        };
        if let Some(question) = question.filter(|_| requests.is_empty()) {
            let answer = answer_of(&question, Vec::new());
            return self.answer(now, call, Ok(answer), history);
        }

        // Now and then an attacker gets in first: it cancels an id that the call needs, or takes its name.
        if let Some(id) = id_to_steal.filter(|_| self.customer_interval.is_some() && self.rng.chance(4)) {
            self.transport.ask(now, *client, RequestBody::Cancel(id, None), None);
        }
        if let Some(forged) = forged.filter(|_| self.customer_interval.is_some() && self.rng.chance(4)) {
            history.calls[call].is_forged = true;
            self.transport.actions.push(ShopAction::Count("name forged"));
            self.transport.ask(now, *client, forged, None);
        }
        *parts = vec![None; requests.len()];
        for (index, body) in requests.into_iter().enumerate() {
            self.transport.ask(now, *client, body, Some((call, index)));
        }
    }

    /// Passes an answer to a call, unless that has ended.
    fn answer(&mut self, now: u64, call: usize, answer: Result<DriverResponse, Error>, history: &mut History) {
        let Some(running) = self.calls.get_mut(&call) else { return };
        match &answer {
            // A replica that lags may lack an account, and no sweep is planned from it.
            Ok(DriverResponse::Accounts(found)) if !running.reads_locally => {
                history.calls[call].read.push(found.iter().flatten().copied().collect());
                history.calls[call].misses_account |= found.contains(&None);
            }
            Ok(DriverResponse::Record(RecordReply::Hidden)) => history.calls[call].is_hidden = true,
            _ => {}
        }
        let has_record = matches!(answer, Ok(DriverResponse::Record(_)));
        let ended = match &mut running.machine {
            Machine::Pay(payer) => {
                let ended = match answer {
                    Ok(answer) if running.reads_locally => payer.on_local_answer(answer),
                    Ok(answer) => payer.on_answer(Ok(answer)),
                    Err(error) => {
                        // The payer may begin again, and must not get the other parts of this answer then.
                        self.transport.abandon(call);
                        payer.on_answer(Err(error))
                    }
                };
                ended.map(|result| result.map(|receipt| ShopResult::Paid(Box::new(receipt))))
            }
            Machine::Lookup(lookup) => {
                lookup.on_answer(answer).map(|result| result.map(|details| ShopResult::Found(Box::new(details))))
            }
            Machine::Cancel => answer.err().map(Err),
        };
        if has_record && matches!(ended, Some(Ok(ShopResult::Paid(_)))) {
            self.count("replay after a conflict");
        }
        match ended {
            Some(ended) => self.end(now, call, ended.unwrap_or_else(ShopResult::Failed), history),
            None => self.ask(now, call, history),
        }
    }

    /// Records the result of a call, and decides what follows.
    fn end(&mut self, now: u64, call: usize, ended: ShopResult, history: &mut History) {
        self.calls.remove(&call);
        self.transport.abandon(call);
        let CallRecord { name, request: asked, .. } = &history.calls[call];
        if let Some(event) = call_event(&ended) {
            self.count(event);
        }
        let again = |asked, after| Some(Order { after, name: name.clone(), asked });
        let next = match (&ended, ended.receipt()) {
            (_, Some(receipt)) => {
                if self.names.insert(name.clone(), true) != Some(true) {
                    if let Some(event) = commit_kind(receipt, asked) {
                        self.count(event);
                    }
                    let orders = self.orders.follow(receipt);
                    self.schedule(now, orders);
                }
                None
            }
            (ShopResult::Settled(_), _) => again(ShopRequest::Lookup, 0),
            (ShopResult::Failed(error), _) if error.is_final() => None,
            _ if self.customer_interval.is_none() || self.rng.chance(70) => {
                again(asked.clone(), exponential(&mut self.rng, 200_000))
            }
            _ => None,
        };
        self.schedule(now, next);
        history.calls[call].ended = Some((now, ended));
    }
}

/// What a poster can send to take the name of an update: the same note, without any effect.
fn forgery(transaction: &Transaction) -> Option<Transaction> {
    let only_updates = transaction.updates().count() == transaction.operations.len();
    let is_update = only_updates && !transaction.operations.is_empty();
    is_update.then(|| Transaction { operations: Vec::new(), labels: Vec::new(), ..transaction.clone() })
}

/// The answer that the replies to a question's reads make.
fn answer_of(question: &DriverRequest<'_>, replies: Vec<Reply>) -> DriverResponse {
    let record = |reply| if let Reply::Record(record) = reply { record } else { RecordReply::Absent };
    let mut replies = replies.into_iter();
    match question {
        DriverRequest::Ledger(_) => DriverResponse::Ledger(ledger()),
        DriverRequest::TimeZones(ledgers) => DriverResponse::TimeZones(vec!["UTC".to_owned(); ledgers.len()]),
        DriverRequest::Record(_) | DriverRequest::ExistingRecord(_) => {
            DriverResponse::Record(replies.next().map_or(RecordReply::Absent, record))
        }
        DriverRequest::Accounts(_) => DriverResponse::Accounts(
            replies.map(|reply| if let Reply::Account(account) = reply { Some(account) } else { None }).collect(),
        ),
        DriverRequest::Outcomes(_) => DriverResponse::Outcomes(
            replies.map(|reply| if let Reply::Recorded(recorded) = reply { Some(*recorded?) } else { None }).collect(),
        ),
        DriverRequest::Holds(_) => DriverResponse::Holds(
            replies.map(|reply| if let Reply::Hold(hold) = reply { Some(*hold?) } else { None }).collect(),
        ),
        DriverRequest::Titles(ids) => DriverResponse::Titles(
            ids.iter().zip(replies).filter_map(|(id, reply)| Some((*id, title(record(reply))?))).collect::<Titles>(),
        ),
        DriverRequest::Transact(_) | DriverRequest::Pause => unreachable!("these are no reads"),
    }
}

/// Which of [`COMMITS`] a receipt is, if any. Only the request tells a sweep, a split or a partial payment.
fn commit_kind(receipt: &Receipt, asked: &ShopRequest) -> Option<&'static str> {
    if let Some(update) = receipt.updated.first().filter(|_| receipt.outcome == Outcome::Committed) {
        let freeze = update.frozen.filter(|frozen| *frozen != Freeze::No).map(|_| "freeze");
        return freeze.or(update.overdraft_limit.map(|_| "limit"));
    }
    let moved = receipt.transfers.iter().rfind(|line| line.amount.digits() > 0)?;
    let last = if let ShopRequest::Pay(payment) = asked { payment.transfers.last() } else { None };
    let is_sweep = last.is_some_and(|leg| leg.amount == Quantity::Sweep);
    let sources = receipt.transfers.iter().rev().take(last.map_or(0, |leg| leg.sources().count()));
    let given: Vec<u128> = sources.map(|line| line.amount.digits()).filter(|amount| *amount > 0).collect();
    let is_partial =
        last.is_some_and(|leg| matches!(leg.amount, Quantity::UpTo(limit) if limit.digits() > given.iter().sum()));
    let kind = match receipt.kind {
        ReceiptKind::Capture(_) => "capture",
        ReceiptKind::Release(_) => "release",
        ReceiptKind::Reversal(_) if moved.forced => "chargeback",
        ReceiptKind::Reversal(_) => "reversal",
        _ if moved.effect == Effect::Held => "hold",
        _ if moved.forced => "forced posting",
        _ if given.len() > 1 => "split payment",
        _ if is_partial => "partial payment",
        _ if is_sweep && receipt.transfers.last() == Some(moved) => "sweep",
        _ => "payment",
    };
    (receipt.outcome == Outcome::Committed).then_some(kind)
}

/// Which of [`CALL_EVENTS`] the result of a call is, if any.
fn call_event(ended: &ShopResult) -> Option<&'static str> {
    Some(match ended {
        ShopResult::Paid(receipt) if receipt.replayed => "replay",
        ShopResult::Found(_) => "looked up",
        ShopResult::Failed(Error::Conflict(_)) => "name reused",
        ShopResult::Failed(Error::Unknown(_)) => "given up",
        ShopResult::Failed(error) if error.code() == Some(Code::Denied) => "refused",
        ShopResult::Failed(error) if error.code() == Some(Code::Invalid) => "too early",
        ShopResult::Failed(Error::Rejected(receipt)) => match receipt.outcome {
            Outcome::Rejected(Reason::Cancelled) => "name cancelled",
            Outcome::Rejected(Reason::ExceedsReversible) => "reversal too large",
            Outcome::Rejected(Reason::PendingAlreadyPosted | Reason::PendingAlreadyVoided) => "hold ended before",
            Outcome::Rejected(Reason::PendingExpired) => "hold expired",
            Outcome::Rejected(Reason::Frozen) => "account frozen",
            Outcome::Rejected(Reason::NoFloor) => "limit without a floor",
            Outcome::Rejected(Reason::PeriodClosed) => "period closed",
            _ => return None,
        },
        _ => return None,
    })
}
