//! Ledgers, accounts and payments by name, with decimal amounts. The HTTP API and the command line are built on this.
//!
//! ```no_run
//! use drachma_client::Client;
//! use drachma_client::books::{Action, Amounts, Books, Create, Error, Leg, Payment, Rule};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let books = Books::new(Client::connect("127.0.0.1:7101").await?);
//! books.define_ledger(&"EUR".parse()?, 2, None).await?;
//! books.create(&Create { rule: Rule::None, ..Create::new("EUR".parse()?, "bank".parse()?) }, None).await?;
//! books.create(&Create::new("EUR".parse()?, "customer:alice".parse()?), None).await?;
//!
//! let deposit = Payment::of([Leg::parse("EUR", "bank", "customer:alice", "100.00")?]);
//! match books.pay(&"deposit-1".parse()?, &deposit, None).await {
//!     Ok(receipt) => println!("paid {}", receipt.transfers[0].amount),
//!     Err(Error::Rejected(receipt)) => println!("not paid: {:?}", receipt.outcome),
//!     // No final answer yet: send the same payment under the same name, or cancel the name.
//!     Err(error) => println!("{error}"),
//! }
//!
//! let refund = Action::Reverse { of: "deposit-1".parse()?, amounts: Amounts::Each(vec!["40.00".parse()?]) };
//! books.pay(&"refund-1".parse()?, &refund.into(), None).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Names
//!
//! Every payment has a name that you choose, such as `order-4711`. It is unique in the cluster, and never expires. The
//! first outcome under it is stored for good, also a rejection. The same request under that name gets the same
//! [`Receipt`], through any client and through HTTP; another request gets [`Error::Conflict`]. So take the name from
//! your own data, and repeat the call until it returns a receipt or [`Error::Rejected`].
//!
//! # An omitted value never means "everything"
//!
//! Text never stands for more than its number: [`Leg::sweep`], [`Amounts::Full`] and [`Hold::Forever`] must be written
//! out. An effective date more than a year ahead is refused, and so is a reversal that is dated before its payment.
//!
//! # Accounts that change
//!
//! A freeze, an overdraft limit and an account's metadata are set by a payment with an [`AccountUpdate`], under a name
//! like any other. So a delayed copy of "unfreeze" cannot undo the next freeze. [`Books::updates`] lists who has
//! changed what.
//!
//! # Deadlines
//!
//! `deadline` bounds the whole call; `None` stands for the client's own. It ends the wait, not the payment.
//!
//! # Costs
//!
//! A payment takes one request, once its ledgers are cached. A sweep first reads the account. A capture or release
//! first reads the hold's record, and a reversal also the earlier reversals, but normally from the nearest replica.

mod accounts;
mod calendars;
mod events;
mod ledgers;
mod lists;
mod pay;
mod periods;
mod races;
mod reports;
mod statements;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::Instant;

pub use drachma_protocol::model::{
    AccountName, Freeze, LedgerDefinition, LedgerName, LedgerSetting, NameError, TxnName, UpdateRecord,
};
pub use drachma_protocol::model::{
    AccountSelector, AccountType, CHART_LIMIT, Chart, ChartError, ChartLine, GroupBy, Pattern,
};
pub use drachma_protocol::time::{Date, DateBasis, GivenDate};

pub use drachma_payments::{
    Account, AccountRef, Action, Amount, Amounts, Bound, Calendar, Cancellation, Check, Code, Create, CreateOutcome,
    Culprit, Cursor, CursorKind, Details, Effect, Entry, Error, Hold, HoldState, LEGS_LIMIT, Ledger, LedgerRef, Leg,
    Line, METADATA_ENTRIES_LIMIT, METADATA_FILTERS_LIMIT, METADATA_LIMIT, Measure, OpenHold, Outcomes, PAGE_LIMIT,
    Page, Paging, Payment, Period, Quantity, REFERENCE_LIMIT, REVERSALS_LIMIT, Read, ReadValue, Receipt, ReceiptKind,
    Refusal, Rule, Statement, Sum, Sums, Title, TransactionFilter, Transactions, TrialBalance, Write, reference,
    with_home,
};
pub use drachma_payments::{AccountUpdate, Controls, ControlsChange, METADATA_KEY_LIMIT, Metadata, STATEMENT_LIMIT};
pub use drachma_payments::{Event, EventBatch, EventContent, EventId, EventKind, EventLookupResults, EventLookups};
pub use drachma_payments::{Figures, Report, ReportLine, ReportRequest};
pub use events::{EventPage, Events};
pub use statements::WholeStatement;

use crate::Client;

struct CachedLedger {
    ledger: Ledger,
    /// `None` for a defined ledger, which never changes.
    expires_at: Option<Instant>,
}

/// The named calls of a [`Client`]. Cheap to clone; clones share a cache of ledger definitions, so keep one for each
/// client.
#[derive(Clone)]
pub struct Books {
    client: Client,
    ledgers: Arc<Mutex<HashMap<LedgerRef, CachedLedger>>>,
    /// The time zones of ledgers that have one. A ledger without one may get it at any time.
    time_zones: Arc<Mutex<HashMap<u32, String>>>,
    /// Limits the records that are read at once after conflicts: a small request may conflict with a large one.
    conflicts: Arc<Semaphore>,
    /// The same for payments without a response. Those of a group that is down keep their permits until their
    /// deadlines, so they must not share them with the conflicts of healthy groups.
    unanswered: Arc<Semaphore>,
    turns: Arc<races::Turns>,
}

impl Books {
    /// The books that this client's user may see.
    pub fn new(client: Client) -> Books {
        Books {
            client,
            ledgers: Arc::default(),
            time_zones: Arc::default(),
            conflicts: Arc::new(Semaphore::new(pay::RECORDS_AT_ONCE)),
            unanswered: Arc::new(Semaphore::new(pay::RECORDS_AT_ONCE)),
            turns: Arc::default(),
        }
    }

    /// The client, for raw calls.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// The same books, whose payments a [`Recorder`](crate::Recorder) records as those of one client.
    pub fn recorded(&self, recorder: &crate::Recorder) -> Books {
        Books { client: self.client.recorded(recorder), ..self.clone() }
    }

    fn until(&self, deadline: Option<Duration>) -> CallDeadline {
        CallDeadline(self.client.until(deadline))
    }
}

/// The end of a call that makes several requests.
#[derive(Clone, Copy)]
struct CallDeadline(Option<Instant>);

impl CallDeadline {
    /// The deadline for the next request.
    fn left(self) -> Option<Duration> {
        Some(self.0.map_or(Duration::MAX, |until| until.saturating_duration_since(Instant::now())))
    }

    fn has_passed(self) -> bool {
        self.0.is_some_and(|until| until <= Instant::now())
    }
}

/// Checks that the futures of these calls are `Send`, because servers run them in tasks.
#[cfg(test)]
#[expect(dead_code, reason = "it only has to compile")]
fn calls_can_be_sent(
    books: &Books,
    name: &TxnName,
    new: &Create,
    paging: &Paging,
    defined: &LedgerDefinition,
) -> impl Send {
    let Create { ledger, account, .. } = new;
    async move {
        let _ = (books.pay_all(&[], None).await, books.get(name, None).await, books.cancel(name, None).await);
        let _ = (
            books.define(defined, None).await,
            books.ledgers(paging, None).await,
            books.trial_balance(ledger, None).await,
        );
        let _ = (
            books.create(new, None).await,
            books.set_closed(ledger, account, true, None).await,
            books.read(&[], None).await,
        );
        let _ = (books.close_period(ledger, Date(1), None).await, books.preview_closing(ledger, Date(1), None).await);
        let _ = (books.accounts(ledger, None, paging, None).await, books.holds(ledger, account, paging, None).await);
        let _ = (
            books.statement(ledger, account, Period::default(), paging, None).await,
            books.search(None, paging, None).await,
        );
        let _ = books.transactions(&TransactionFilter::default(), paging, None).await;
        let _ = books.report(ledger, &ReportRequest::new(GroupBy::Code), None).await;
        let _ = books.accounts_by_name(ledger, None, None, paging, None).await;
        let _ = books.metadata(ledger, account, None).await;
        let _ = books.updates(ledger, account, Period::default(), paging, None).await;
        let _ = books.account_at(ledger, account, Date(0), DateBasis::Posted, None).await;
    }
}
