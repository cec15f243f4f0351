//! A client that sends one kind of payment, raw or named, in the binary protocol or over HTTP.

use std::rc::Rc;
use std::time::Duration;

use drachma::exit::Failure;
use drachma_bench::http::{Connection, LEDGER, LEDGER_NUMBER, Site, account, transfers};
use drachma_client::books::{AccountName, Action, Amounts, Books, Hold, Leg, Payment, TxnName};
use drachma_client::{Answer, Status, Transfer};
use drachma_protocol::ids::{AccountId, TransferId};
use drachma_protocol::model::Pend;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;

/// The payments in a batch of named ones.
pub(crate) const NAMED_BATCH: u64 = 1_000;
/// The transfers in a batch of raw ones.
const RAW_BATCH: u64 = 2_000;
/// The timeout of a raw hold: longer than a measurement, so that none expires during it.
const HELD: Span = Span::from_millis(600_000);
/// One of this many committed transfers is kept for the audit.
const AUDITED: u128 = 64;

/// What a client sends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Work {
    /// One transfer with an id, in the binary protocol.
    Raw,
    /// A batch of them.
    RawBatch,
    /// One hold with an id.
    RawHold,
    /// One named payment, in the binary protocol.
    Named(Home),
    /// A batch of them.
    NamedBatch,
    /// A batch of named holds, and one that captures them by name.
    NamedHolds,
    /// `POST /transactions`, on a connection of its own.
    Http(Home),
    /// `POST /batch`, likewise.
    HttpBatch,
}

/// Where the outcome of a name is recorded.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Home {
    /// In the shard that its hash gives: `order-4711`.
    Hash,
    /// With the paying account: `order-4711@978:customer:7`.
    Payer,
}

impl Work {
    /// Whether it pays between the accounts of [`Site::open_accounts`].
    pub(crate) fn is_named(self) -> bool {
        !matches!(self, Work::Raw | Work::RawBatch | Work::RawHold)
    }

    /// The number of its account with this index.
    pub(crate) fn account(self, index: u64) -> AccountId {
        if self.is_named() { account_name(index).account(LEDGER_NUMBER) } else { AccountId(u128::from(index) + 1) }
    }
}

fn account_name(index: u64) -> AccountName {
    account(index).parse().expect("a word and a number are a valid name")
}

/// Draws the indexes of the paying account and of another one, from 0.
pub(crate) type Draw = Rc<dyn Fn(&mut Rng) -> [u64; 2]>;

/// Two different numbers below `count`.
pub(crate) fn pair(rng: &mut Rng, count: u64) -> [u64; 2] {
    let from = rng.below(count);
    [from, (from + 1 + rng.below(count - 1)) % count]
}

/// One client, with one request at a time.
pub(crate) struct Payer {
    work: Work,
    books: Books,
    http: Option<Connection>,
    draw: Draw,
    rng: Rng,
    again: u64,
    /// A sample of its committed raw transfers.
    pub(crate) acknowledged: Vec<Transfer>,
}

impl Payer {
    /// Work over HTTP needs a `site`, where `turn` selects the node.
    pub(crate) async fn new(
        work: Work,
        draw: &Draw,
        books: &Books,
        (site, turn): (Option<&Site>, u64),
    ) -> Result<Payer, Failure> {
        let http = match site.filter(|_| matches!(work, Work::Http(_) | Work::HttpBatch)) {
            Some(site) => Some(site.connect(turn).await?),
            None => None,
        };
        let rng = Rng::new(drachma::id::random()? as u64);
        Ok(Payer { work, books: books.clone(), http, draw: draw.clone(), rng, again: 0, acknowledged: Vec::new() })
    }

    /// How often it has sent a payment again. Of named ones it sees only replays, and repeats after a 429 or 503.
    pub(crate) fn sent_again(&self) -> u64 {
        self.again + self.http.as_ref().map_or(0, Connection::repeats)
    }

    /// Sends one request, and returns the number of its payments.
    ///
    /// # Errors
    /// Unless all of them commit.
    pub(crate) async fn send(&mut self) -> Result<u64, Failure> {
        match self.work {
            Work::Raw => {
                let transfer = self.transfer();
                let answer = self.books.client().transfer(transfer, None).await;
                self.posted(transfer, answer).map(|()| 1)
            }
            Work::RawBatch => {
                let batch: Vec<Transfer> = (0..RAW_BATCH).map(|_| self.transfer()).collect();
                let answers = self.books.client().transfers(&batch, None).await;
                batch.into_iter().zip(answers).try_for_each(|(transfer, answer)| self.posted(transfer, answer))?;
                Ok(RAW_BATCH)
            }
            // The large futures are boxed, because there may be 100,000 clients of single transfers.
            Work::RawHold => {
                let pend = Pend { transfer: self.transfer(), timeout: Some(HELD) };
                let answer = Box::pin(self.books.client().pend(pend, None)).await;
                self.committed(answer).map(|()| 1)
            }
            Work::Named(home) => {
                let (name, payment) = self.payment(home)?;
                let receipt = Box::pin(self.books.pay(&name, &payment, None)).await.map_err(Failure::failed)?;
                self.again += u64::from(receipt.replayed);
                Ok(1)
            }
            Work::NamedBatch | Work::NamedHolds => Box::pin(self.named_batch()).await.map(|()| NAMED_BATCH),
            Work::Http(home) => {
                let [from, to] = (self.draw)(&mut self.rng);
                let name = self.name(home, from)?;
                Box::pin(self.connection().pay(name.as_str(), from, to, 1)).await.map_err(Failure::failed).map(|()| 1)
            }
            Work::HttpBatch => Box::pin(self.http_batch()).await.map(|()| NAMED_BATCH),
        }
    }

    fn transfer(&mut self) -> Transfer {
        let [debit, credit] = (self.draw)(&mut self.rng).map(|index| self.work.account(index));
        let id = TransferId(self.rng.next_u128());
        Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
    }

    fn committed(&mut self, answer: Answer) -> Result<(), Failure> {
        self.again += u64::from(answer.attempts.saturating_sub(1));
        match answer.status {
            Status::Committed => Ok(()),
            status => Err(Failure::failed(format!("a transfer has not committed: {status:?}"))),
        }
    }

    fn posted(&mut self, transfer: Transfer, answer: Answer) -> Result<(), Failure> {
        self.committed(answer)?;
        if transfer.id.0.is_multiple_of(AUDITED) {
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
        let hold = (self.work == Work::NamedHolds).then_some(Hold::Forever);
        Ok((self.name(home, from)?, Payment { hold, ..Payment::of([leg]) }))
    }

    async fn named_batch(&mut self) -> Result<(), Failure> {
        let payments = (0..NAMED_BATCH).map(|_| self.payment(Home::Hash)).collect::<Result<Vec<_>, _>>()?;
        self.pay_all(&payments).await?;
        if self.work == Work::NamedHolds {
            let mut captures = Vec::with_capacity(payments.len());
            for (of, _) in payments {
                captures
                    .push((self.name(Home::Hash, 0)?, Payment::from(Action::Capture { of, amounts: Amounts::Full })));
            }
            self.pay_all(&captures).await?;
        }
        Ok(())
    }

    async fn pay_all(&self, payments: &[(TxnName, Payment)]) -> Result<(), Failure> {
        match self.books.pay_all(payments, Some(Duration::from_secs(60))).await.into_iter().find_map(Result::err) {
            Some(error) => Err(Failure::failed(format!("a payment has not committed: {error:?}"))),
            None => Ok(()),
        }
    }

    async fn http_batch(&mut self) -> Result<(), Failure> {
        let item = |_| {
            let [from, to] = (self.draw)(&mut self.rng);
            format!(r#"{{"id":"{:032x}",{}}}"#, self.rng.next_u128(), transfers(from, to, 1))
        };
        let items: Vec<String> = (0..NAMED_BATCH).map(item).collect();
        let body = format!(r#"{{"transactions":[{}]}}"#, items.join(","));
        for _ in 0..5 {
            let done = self.connection().succeed("POST", "/v1/batch", None, &body).await.map_err(Failure::failed)?;
            if done.contains(&format!(r#""committed":{NAMED_BATCH},"#)) {
                return Ok(());
            }
        }
        Err(Failure::failed("not all payments of a batch have committed"))
    }

    fn connection(&mut self) -> &mut Connection {
        self.http.as_mut().expect("this work has a connection")
    }
}
