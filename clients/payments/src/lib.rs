//! The rules of named payments: from a request to a transaction, and from a record to a receipt. Applications use them
//! through `drachma_client::books`.
//!
//! The crate is pure: it has no clock, socket or randomness. [`Payer`] and [`Lookup`] are state machines that return
//! their next [`DriverRequest`] and take its [`DriverResponse`]. The client library drives them against a cluster, and
//! the simulator drives the same code under faults.
//!
//! | file | content |
//! |---|---|
//! | `request`, `amount`, `cursor` | what callers ask for |
//! | `calendar`, `dates` | what plain dates mean, and which effective dates are refused as likely mistakes |
//! | `view`, `error` | what they get back |
//! | `payer`, `lookup`, `question` | the state machines that make and look up a payment |
//! | `plan`, `sources`, `slots` | the transaction for a request, given the available amounts and the earlier reversals |
//! | `update` | the operations that change accounts, and force transfers |
//! | `criteria`, `lister` | lists of transactions: their filters, and the state machine that reads a page |
//! | `note`, `stored` | the note in a record, its verification, and the receipt |
//! | `statement` | statements in the order of effective dates |
//! | `event` | the events in the change stream |
//! | `delivery` | the state machine that schedules webhooks |
//! | `report` | the lines, signs and totals of a report |
//! | `period` | the state machines that close a period, keep its totals, and make a report |

mod amount;
mod calendar;
mod criteria;
mod cursor;
mod dates;
mod delivery;
mod error;
mod event;
mod lister;
mod lookup;
mod note;
mod payer;
mod period;
mod plan;
mod question;
mod report;
mod request;
mod slots;
mod sources;
mod statement;
mod stored;
#[cfg(test)]
mod tests;
mod update;
mod view;

pub use amount::{Amount, Sum};
pub use calendar::Calendar;
pub use criteria::{METADATA_FILTERS_LIMIT, Outcomes, TransactionFilter};
pub use cursor::{Cursor, CursorKind};
pub use delivery::{Delivery, DeliveryAttempt, DeliveryFailure, DeliveryOrder, DeliverySchedule, DeliveryVerdict};
pub use error::{Code, Error, Refusal};
pub use event::{Event, EventBatch, EventContent, EventId, EventKind, EventLookupResults, EventLookups, EventSubject};
pub use lister::{ListStep, Lister, Listing};
pub use lookup::Lookup;
pub use note::reference_hash;
pub use payer::Payer;
pub use period::{
    ClosingRequester, PeriodAnswer, PeriodMachine, PeriodQuestion, PeriodStep, ReportMachine, check_closing_date,
    stored_chart, stored_closing,
};
pub use plan::check_reference;
pub use question::{DriverRequest, DriverResponse, Titles};
pub use report::{Figures, Report, ReportLine, ReportRequest};
pub use request::{
    AccountRef, AccountUpdate, Action, Amounts, Bound, Check, Create, Hold, LEGS_LIMIT, LedgerRef, LedgerUse, Leg,
    METADATA_ENTRIES_LIMIT, METADATA_KEY_LIMIT, METADATA_LIMIT, Measure, PAGE_LIMIT, Paging, Payment, Period, Quantity,
    REFERENCE_LIMIT, Read, Rule, Write, with_home,
};
pub use slots::REVERSALS_LIMIT;
pub use sources::STRICT_ATTEMPTS;
pub use statement::{PostedTotals, STATEMENT_LIMIT, SortedStatement, StatementPosition};
pub use stored::{VerifiedRecord, preview, reference, title};
pub use view::{
    Account, Cancellation, Controls, ControlsChange, CreateOutcome, Culprit, Details, Effect, Entry, HoldState, Ledger,
    Ledgers, Line, Metadata, OpenHold, Page, ReadValue, Receipt, ReceiptKind, Statement, Sums, Title, Transactions,
    TrialBalance,
};
