//! The data model: accounts, transfers, keys, transactions, and their outcomes.
//!
//! These are plain values, independent of messages, logs and the ledger.

mod account;
mod action;
mod change;
mod chart;
pub mod checksum;
mod digest;
mod grant;
mod key;
mod list;
mod members;
mod name;
mod operation;
mod outcome;
mod pending;
mod period;
mod record;
mod reply;
mod standing;
mod tag;
mod terms;
mod total;
mod transaction;
mod transfer;
mod transition;

#[cfg(test)]
mod tests;

pub use account::{Account, Balance, BalancesAt, CreateResult, Flags, LEDGERS_LIMIT, NewAccount, OPENING};
pub use action::{Action, EncodedAction};
pub use change::{Change, ChangeFilter, Changed, Decided, Posting, PostingKind};
pub use chart::{AccountType, CHART_LIMIT, Chart, ChartError, ChartLine, LABEL_LIMIT, Pattern, Selector, UNASSIGNED};
pub use chart::{By, Grouping, LINES_LIMIT, LineKey, LineSums, Turnover};
pub use checksum::Checksums;
pub use digest::ContentDigest;
pub use grant::{BOUNDS_LIMIT, DEFAULT_MAX_AMOUNT, Grant, NAME_LIMIT, UserName, UserRole};
pub use key::{KEY_LIMIT, Key, KeyParts, VALUE_LIMIT, Value};
pub use list::{Cursor, Entry, Filter, LIST_LIMIT, List, ListOf, Listed, ListedRows, Recorded};
pub use members::are_distinct;
pub use members::{Member, MemberChange, Members, REPLICAS_LIMIT, RETIRED_LIMIT};
pub use name::{AccountName, LONGEST_NAME, Label, LedgerDefinition, LedgerName, NameError, SCALE_LIMIT, TxnName};
pub use operation::{Add, BalanceIs, Condition, HeldIs, KeyIs, Operation, Put, SCAN_LIMIT, Scan, Subject, Swap};
pub use outcome::{Outcome, Reason, Status};
pub use pending::PendingRef;
pub use pending::{Expire, Pend, PendingState, PendingTransfer, PostPending, VoidPending};
pub use period::{Fence, KeptTotals};
pub use record::{Blame, Decision, Naming, RECORD_LIMIT, Record, RecordReply, Rejection};
pub use reply::{OperationReply, REPLIES_LIMIT, Reply, Rows, Swapped};
pub use reply::{REQUESTERS_LIMIT, ROW_BYTES};
pub use standing::{MemberRole, Standing};
pub use tag::{Facets, RecordFilter, Tag};
pub use terms::{Freeze, Terms, Update, Updated, UpdatedAt};
pub use total::Total;
pub use transaction::SMALL_MEMORY;
pub use transaction::{SMALL_TRANSACTIONS_LIMIT, Transaction};
pub use transfer::{BATCH_LIMIT, ItemResult, OPERATIONS_LIMIT, Posted, Sides, Transfer, TransferResult};
pub use transition::{Switch, Transition};
