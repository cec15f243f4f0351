//! The data model: accounts, transfers, keys, transactions, and their outcomes.
//!
//! These are plain values, independent of messages, logs and the ledger.

mod account;
mod action;
mod change;
mod chart;
pub mod checksum;
mod closing;
mod controls;
mod digest;
mod grant;
mod key;
mod key_entry;
mod key_list;
mod list;
mod member_state;
mod members;
mod name;
mod operation;
mod outcome;
mod pending;
mod period;
mod permission;
mod record;
mod refund;
mod reply;
mod reserved;
mod search_key;
mod tag;
mod total;
mod transaction;
mod transfer;
mod transition;

#[cfg(test)]
mod tests;

pub use account::{Account, Balance, BalancesAt, CreateResult, Flags, LEDGERS_LIMIT, NewAccount, OPENING};
pub use action::{Action, EncodedAction};
pub use change::{Change, ChangeContent, ChangeFilter, OutcomeChange, Posting, PostingKind};
pub(crate) use chart::KeptChart;
pub use chart::{
    AccountSelector, AccountType, CHART_LIMIT, Chart, ChartError, ChartLine, LABEL_LIMIT, Pattern, UNASSIGNED,
};
pub use chart::{GroupBy, Grouping, LINES_LIMIT, LineKey, LineSums, Turnover};
pub use checksum::Checksums;
pub use closing::ClosingRequest;
pub use controls::{AccountControls, AppliedUpdate, Freeze, Update, UpdateRecord};
pub use digest::ContentDigest;
pub use grant::{BOUNDS_LIMIT, DEFAULT_MAX_AMOUNT, Grant, NAME_LIMIT, UserName};
pub use key::{KEY_LIMIT, Key, KeyParts, VALUE_LIMIT, Value};
pub use key_entry::{KeyEntry, Revision, TTL_RANGE};
pub use key_list::{KeyList, KeyPage};
pub use list::{IdRecord, LIST_LIMIT, List, ListCursor, ListFilter, ListOf, ListPage, ListedRows, StatementEntry};
pub use member_state::{MemberRole, MemberState};
pub use members::are_distinct;
pub use members::{Member, MemberChange, Members, REPLICAS_LIMIT, RETIRED_LIMIT};
pub use name::{AccountName, Label, LedgerDefinition, LedgerName, MAX_NAME_LENGTH, NameError, SCALE_LIMIT, TxnName};
pub use operation::{
    Add, BalanceCondition, Condition, HeldCondition, KeyCondition, Operation, Put, RevisionCondition, SCAN_LIMIT, Scan,
    Subject, Swap,
};
pub use outcome::{Outcome, Reason, Status};
pub use pending::PendingRef;
pub use pending::{CaptureHold, Expire, PendingState, PendingTransfer, PlaceHold, ReleaseHold};
pub use period::PeriodFence;
pub use permission::{Permission, Permissions, UserRole};
pub use record::{Decision, Naming, RECORD_LIMIT, Record, RecordReply, Rejection, RejectionCause, WITHHELD_DIGEST};
pub use refund::{FIRST_PROTECTED_SLOT, OPEN_SLOTS, PROOF_SLOTS_LIMIT, RefundProof, RefundedLeg, reversal_id};
pub use reply::{OperationReply, REPLIES_LIMIT, Reply, ScanRows, SwappedValues};
pub use reply::{REQUESTERS_LIMIT, ROW_BYTES};
pub use reserved::MetadataPair;
pub use reserved::{LedgerSetting, METADATA_ENTRIES_LIMIT, METADATA_KEY_LIMIT, METADATA_LIMIT};
pub use tag::{RecordFilter, RecordIndexKeys, Tag};
pub use total::Total;
pub use transaction::SMALL_MEMORY;
pub use transaction::{PLAIN_TRANSFERS_LIMIT, SMALL_TRANSACTIONS_LIMIT, Transaction};
pub use transfer::{BATCH_LIMIT, ItemResult, OPERATIONS_LIMIT, PostedTransfer, Sides, Transfer, TransferResult};
pub use transition::{AccountClosure, Transition};
