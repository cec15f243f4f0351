//! A client that sends one kind of payment, raw or named, in the binary protocol or over HTTP.

use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use drachma::cli::exit::Failure;
use drachma_bench::driver::cause_of;
use drachma_bench::http::{HttpEndpoints, LEDGER, LEDGER_NUMBER, account};
use drachma_client::books::{AccountName, Books, Leg, Payment, TxnName};
use drachma_client::{Answer, Status, Transfer};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::PlaceHold;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;

use crate::payments::{Paid, PaymentClient};
use crate::summary;

/// The transfers in a batch of raw ones.
const RAW_BATCH: u64 = 2_000;
/// The timeout of a raw hold: longer than a measurement, so that none expires during it.
const HOLD_TIMEOUT: Span = Span::from_millis(600_000);
/// How long a payment over HTTP is repeated.
const HTTP_TIMEOUT: Duration = Duration::from_secs(30);
/// One of this many committed transfers is kept for the audit.
const AUDIT_ONE_IN: u128 = 64;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum PaymentKind {
    /// One transfer with an id, in the binary protocol.
    Raw,
    /// A batch of them.
    RawBatch,
    /// One hold with an id.
    RawHold,
    /// One named payment, in the binary protocol.
    Named(Home),
    /// A payment over HTTP, as the workload `payments` makes it.
    Http,
}

/// Where the outcome of a name is recorded.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Home {
    /// In the shard that its hash gives: `order-4711`.
    Hash,
    /// With the paying account: `order-4711@978:customer:7`.
    Payer,
}

impl PaymentKind {
    /// Whether it pays between the accounts of [`HttpEndpoints::open_accounts`].
    pub(crate) fn is_named(self) -> bool {
        !matches!(self, PaymentKind::Raw | PaymentKind::RawBatch | PaymentKind::RawHold)
    }

    pub(crate) fn account(self, index: u64) -> AccountId {
        if self.is_named() { account_name(index).account(LEDGER_NUMBER) } else { AccountId(u128::from(index) + 1) }
    }
}

fn account_name(index: u64) -> AccountName {
    account(index).parse().expect("a word and a number are a valid name")
}

/// Draws the indexes of the paying account and of another one, from 0.
pub(crate) type AccountSampler = Rc<dyn Fn(&mut Rng) -> [u64; 2]>;

/// Two different numbers below `count`.
pub(crate) fn pair(rng: &mut Rng, count: u64) -> [u64; 2] {
    let from = rng.below(count);
    [from, (from + 1 + rng.below(count - 1)) % count]
}

/// One client, with one request at a time.
pub(crate) struct Payer {
    kind: PaymentKind,
    books: Books,
    http: Option<Box<PaymentClient>>,
    draw: AccountSampler,
    rng: Rng,
    retries: u64,
    /// A sample of its committed payments, for the audit.
    pub(crate) acknowledged: Vec<Transfer>,
}

impl Payer {
    /// Payments over HTTP need the endpoints in `site`, among which `turn` selects the node.
    pub(crate) fn new(
        kind: PaymentKind,
        draw: &AccountSampler,
        books: &Books,
        site: Option<&HttpEndpoints>,
        turn: u64,
    ) -> Result<Payer, Failure> {
        let mut rng = Rng::new(drachma::id::random()? as u64);
        let site = site.filter(|_| kind == PaymentKind::Http);
        let http = site.map(|site| Box::new(PaymentClient::new(site, turn, HTTP_TIMEOUT, rng.next_u64())));
        Ok(Payer { kind, books: books.clone(), http, draw: draw.clone(), rng, retries: 0, acknowledged: Vec::new() })
    }

    /// How often this client has resent a payment. For named payments in the binary protocol, only replayed results are
    /// counted.
    pub(crate) fn retries(&self) -> u64 {
        self.retries
    }

    /// Sends one request, and returns the number of its payments.
    ///
    /// # Errors
    /// Unless all of them commit.
    pub(crate) async fn send(&mut self) -> Result<u64, Failure> {
        match self.kind {
            PaymentKind::Raw => {
                let transfer = self.transfer();
                let answer = self.books.client().transfer(transfer, None).await;
                self.record_posted(transfer, answer).map(|()| 1)
            }
            PaymentKind::RawBatch => {
                let batch: Vec<Transfer> = (0..RAW_BATCH).map(|_| self.transfer()).collect();
                let answers = self.books.client().transfers(&batch, None).await;
                batch
                    .into_iter()
                    .zip(answers)
                    .try_for_each(|(transfer, answer)| self.record_posted(transfer, answer))?;
                Ok(RAW_BATCH)
            }
            // The large futures are boxed, because there may be 100,000 clients of single transfers.
            PaymentKind::RawHold => {
                let hold = PlaceHold { transfer: self.transfer(), timeout: Some(HOLD_TIMEOUT) };
                let answer = Box::pin(self.books.client().hold(hold, None)).await;
                self.require_committed(answer).map(|()| 1)
            }
            PaymentKind::Named(home) => {
                let (name, payment) = self.payment(home)?;
                let receipt = Box::pin(self.books.pay(&name, &payment, None)).await.map_err(Failure::failed)?;
                self.retries += u64::from(receipt.replayed);
                Ok(1)
            }
            PaymentKind::Http => Box::pin(self.pay_over_http()).await.map(|()| 1),
        }
    }

    async fn pay_over_http(&mut self) -> Result<(), Failure> {
        let pair = (self.draw)(&mut self.rng);
        let client = self.http.as_mut().expect("this kind of payer has a client");
        let Paid { counts, acknowledged, .. } = client.pay(&[pair], pending()).await;
        self.retries += counts.retries;
        let [key] = acknowledged[..] else {
            return Err(Failure::failed(format!("a payment failed: {}", summary::failures(&counts))));
        };
        if self.rng.next_u128().is_multiple_of(AUDIT_ONE_IN) {
            self.acknowledged.push(key.for_audit(&self.books.client().map().map));
        }
        Ok(())
    }

    fn transfer(&mut self) -> Transfer {
        let [debit, credit] = (self.draw)(&mut self.rng).map(|index| self.kind.account(index));
        let id = TransferId(self.rng.next_u128());
        Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
    }

    fn require_committed(&mut self, answer: Answer) -> Result<(), Failure> {
        self.retries += u64::from(answer.attempts.saturating_sub(1));
        match answer.status {
            Status::Committed => Ok(()),
            status => Err(Failure::failed(format!("a transfer failed: {}", cause_of(self.books.client(), status)))),
        }
    }

    fn record_posted(&mut self, transfer: Transfer, answer: Answer) -> Result<(), Failure> {
        self.require_committed(answer)?;
        if transfer.id.0.is_multiple_of(AUDIT_ONE_IN) {
            self.acknowledged.push(transfer);
        }
        Ok(())
    }

    /// A new name for a payment from the account with this index.
    fn name(&mut self, home: Home, from: u64) -> Result<TxnName, Failure> {
        let name = format!("{:032x}", self.rng.next_u128()).parse::<TxnName>();
        match home {
            Home::Hash => name,
            Home::Payer => name.and_then(|name| name.at_named(LEDGER_NUMBER, &account_name(from))),
        }
        .map_err(Failure::failed)
    }

    fn payment(&mut self, home: Home) -> Result<(TxnName, Payment), Failure> {
        let [from, to] = (self.draw)(&mut self.rng);
        let leg = Leg::parse(LEDGER, &account(from), &account(to), "0.01").map_err(Failure::failed)?;
        Ok((self.name(home, from)?, Payment::of([leg])))
    }
}
