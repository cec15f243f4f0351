//! The change stream. Its rows have numbers instead of names, and amounts in the smallest unit, so that a row never
//! depends on a definition that the reader has not seen.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use drachma_client::{
    AccountId, ChangeContent, ChangeCursor, ClusterId, Date, Flags, NewAccount, Outcome, PendingState, StreamOrigin,
    Transfer,
};
use drachma_protocol::model::{self, AppliedUpdate, Label, PeriodFence, Transition};
use serde::Serialize;

use super::requests::Freeze;
use super::text::{DateTime, Revision};

/// A part of the change stream.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ChangePage {
    /// Whole transactions, in the order of the stream. There may be none although more follow.
    pub(crate) transactions: Vec<ChangeTransaction>,
    /// The `from` for the next request. It advances even if the filter selects nothing.
    pub(crate) cursor: String,
    /// Whether the stream is known to continue after `cursor`. If not, the reader has caught up.
    pub(crate) has_more: bool,
}

/// The selected changes of one transaction. They took effect together.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ChangeTransaction {
    /// The place after this transaction. Store it together with your results, and each change takes effect exactly
    /// once.
    cursor: String,
    /// Orders the stream: nanoseconds, as a decimal number. Independent transactions may have the same.
    timestamp: String,
    /// When it was decided. Dates may go back if the clocks of nodes differ.
    date: DateTime,
    /// `ID@FIRST`: its hexadecimal id, and the account under which that is unique. Only `cursor` identifies it in
    /// the stream.
    id: String,
    /// Its name, if it has one that the user may see.
    #[cfg_attr(test, schema(required))]
    name: Option<String>,
    /// The user who sent it. Only users who may read everything get it; of an update, the ledger's managers do, too.
    #[cfg_attr(test, schema(required))]
    by: Option<String>,
    /// New accounts, holds, closed and reopened accounts, transfers, updates, keys and rejections, in this order.
    changes: Vec<Change>,
}

impl ChangeTransaction {
    /// Renders the rows of one transaction in the stream of a cluster with this origin; `None` if there are none.
    pub fn new(cluster: ClusterId, origin: &StreamOrigin, rows: &[model::Change]) -> Option<ChangeTransaction> {
        let first = rows.first()?;
        let record = rows.iter().find_map(|row| match &row.what {
            ChangeContent::Outcome(decided) if decided.id == row.txn => decided.decode_record(),
            _ => None,
        });
        Some(ChangeTransaction {
            cursor: ChangeCursor::after(cluster, first).to_string(),
            timestamp: first.at.timestamp.0.to_string(),
            date: DateTime(first.at.date),
            id: first.txn.to_string(),
            name: record.map(|record| record.name.to_string()),
            by: rows.iter().find_map(|row| row.by.as_ref()).and_then(some_string),
            changes: rows
                .iter()
                .filter(|row| !row.is_part_of_definition(rows))
                .flat_map(|row| [Change::forced(&row.what), Change::new(row, origin)])
                .flatten()
                .collect(),
        })
    }
}

/// The type of a change. To follow the money, count only `transfer_posted`: every `hold_posted` comes with one.
/// Later versions may add types.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum ChangeType {
    LedgerDefined,
    LedgerUpdated,
    AccountCreated,
    AccountClosed,
    AccountOpened,
    AccountUpdated,
    AccountForced,
    PeriodClosed,
    #[default]
    TransferPosted,
    HoldBegun,
    HoldPosted,
    HoldVoided,
    HoldExpired,
    KeySet,
    KeyDeleted,
    Rejected,
}

/// One change. Its `type` decides which members it has. Accounts, amounts and user data are decimal numbers in strings.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Change {
    #[serde(rename = "type")]
    kind: ChangeType,
    /// For a transfer or hold: its hexadecimal id, which is not unique. For a rejection: `ID@FIRST`, in the format of
    /// a transaction's `id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// The number of the account that was created, updated, forced to pay, closed or opened.
    #[serde(skip_serializing_if = "Option::is_none")]
    account: Option<String>,
    /// The name of a new account, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    account_name: Option<String>,
    /// For a new account: any of `debits_must_not_exceed_credits`, `credits_must_not_exceed_debits`, `closed` and
    /// `history`.
    #[serde(skip_serializing_if = "Option::is_none")]
    flags: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    frozen: Option<Freeze>,
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_frozen: Option<Freeze>,
    /// For `account_updated`: the limit afterwards, in the ledger's smallest unit.
    #[serde(skip_serializing_if = "Option::is_none")]
    overdraft_limit: Option<String>,
    /// For `account_updated`: the limit before.
    #[serde(skip_serializing_if = "Option::is_none")]
    previous_overdraft_limit: Option<String>,
    /// The number of the account that pays.
    #[serde(skip_serializing_if = "Option::is_none")]
    debit: Option<String>,
    /// The number of the account that is paid.
    #[serde(skip_serializing_if = "Option::is_none")]
    credit: Option<String>,
    /// In the ledger's smallest unit. For a hold: the amount that it reserved.
    #[serde(skip_serializing_if = "Option::is_none")]
    amount: Option<String>,
    /// For `hold_posted`: the part of `amount` that was posted.
    #[serde(skip_serializing_if = "Option::is_none")]
    posted: Option<String>,
    /// The ledger's number.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(format = Int64))]
    ledger: Option<u32>,
    /// For `ledger_defined`: its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    ledger_name: Option<String>,
    /// For `ledger_defined`: the number of digits after the point.
    #[serde(skip_serializing_if = "Option::is_none")]
    scale: Option<u8>,
    /// Your own type of transfer or account.
    #[serde(skip_serializing_if = "Option::is_none")]
    code: Option<u16>,
    /// Your own 128-bit value on a transfer, hold or new account.
    #[serde(skip_serializing_if = "Option::is_none")]
    user_data_128: Option<String>,
    /// Your own 64-bit value on a transfer, hold or new account.
    #[serde(skip_serializing_if = "Option::is_none")]
    user_data_64: Option<String>,
    /// Your own 32-bit value on a transfer, hold or new account.
    #[serde(skip_serializing_if = "Option::is_none")]
    user_data_32: Option<String>,
    /// The date for which a transfer counts, if its request gave one.
    #[serde(skip_serializing_if = "Option::is_none")]
    effective_at: Option<DateTime>,
    /// For `ledger_updated`: `chart`, `time_zone`, or `closing` if a closing was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    setting: Option<&'static str>,
    /// For `period_closed`: the first moment that stays open.
    #[serde(skip_serializing_if = "Option::is_none")]
    closed_before: Option<DateTime>,
    /// When a hold or a key expires, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<DateTime>,
    /// The key, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Its whole new value, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<Revision>,
    /// For `key_deleted`: `true` if the key has expired.
    #[serde(skip_serializing_if = "Option::is_none")]
    expired: Option<bool>,
    /// Why it was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

const FLAGS: [(Flags, &str); 4] = [
    (Flags::DEBITS_MUST_NOT_EXCEED_CREDITS, "debits_must_not_exceed_credits"),
    (Flags::CREDITS_MUST_NOT_EXCEED_DEBITS, "credits_must_not_exceed_debits"),
    (Flags::CLOSED, "closed"),
    (Flags::HISTORY, "history"),
];

fn some_string(value: impl ToString) -> Option<String> {
    Some(value.to_string())
}

impl Change {
    fn new(row: &model::Change, origin: &StreamOrigin) -> Option<Change> {
        match &row.what {
            ChangeContent::Posted(posting) => Some(Change::of_transfer(ChangeType::TransferPosted, &posting.transfer)),
            ChangeContent::Transition(transition) => Change::of_transition(transition),
            ChangeContent::Key((key, _)) if key.is_reserved() => None,
            ChangeContent::Key((key, Some(entry))) => Some(Change {
                kind: ChangeType::KeySet,
                key: Some(BASE64_STANDARD.encode(key.as_bytes())),
                value: Some(BASE64_STANDARD.encode(entry.value.as_bytes())),
                revision: Some(Revision(entry.revision)),
                expires_at: entry.expires_at.map(DateTime),
                ..Change::default()
            }),
            ChangeContent::Key((key, None)) => Some(Change {
                kind: ChangeType::KeyDeleted,
                key: Some(BASE64_STANDARD.encode(key.as_bytes())),
                revision: Some(Revision(origin.revision_at(row.at.timestamp))),
                expired: row.is_key_expiry().then_some(true),
                ..Change::default()
            }),
            ChangeContent::Outcome(decided) => {
                let Outcome::Rejected(reason) = decided.outcome else { return None };
                Some(Change {
                    kind: ChangeType::Rejected,
                    id: some_string(decided.id),
                    reason: some_string(reason),
                    ..Change::default()
                })
            }
        }
    }

    fn of_transition(transition: &Transition) -> Option<Change> {
        match transition {
            // Two accounts store a definition. It is shown once.
            Transition::Created((account, Some(Label::Ledger(ledger)))) => {
                (account.id == AccountId::of_ledger(ledger.number)).then(|| Change {
                    kind: ChangeType::LedgerDefined,
                    ledger: Some(ledger.number),
                    ledger_name: some_string(&ledger.name),
                    scale: Some(ledger.scale),
                    ..Change::default()
                })
            }
            Transition::Created((account, Some(Label::Account { name, .. }))) => {
                Some(Change { account_name: some_string(name), ..Change::of_account(account) })
            }
            Transition::Created((account, None)) => Some(Change::of_account(account)),
            Transition::Switched(switch) => Some(Change {
                kind: if switch.is_closed { ChangeType::AccountClosed } else { ChangeType::AccountOpened },
                account: some_string(switch.account),
                ledger: Some(switch.ledger),
                ..Change::default()
            }),
            Transition::Updated(AppliedUpdate { ledger, setting: Some(setting), .. }) => Some(Change {
                kind: ChangeType::LedgerUpdated,
                ledger: Some(*ledger),
                setting: Some(setting.as_str()),
                ..Change::default()
            }),
            Transition::Updated(updated) if updated.account.is_definition() => {
                PeriodFence::of(updated).map(|closing| Change {
                    kind: ChangeType::PeriodClosed,
                    ledger: Some(closing.ledger),
                    closed_before: Some(DateTime(closing.before)),
                    ..Change::default()
                })
            }
            Transition::Updated(updated) if updated.only_forces() => None,
            Transition::Updated(updated @ AppliedUpdate { before, after, .. }) => Some(Change {
                frozen: Some(after.frozen.into()),
                previous_frozen: Some(before.frozen.into()),
                overdraft_limit: some_string(after.overdraft_limit),
                previous_overdraft_limit: some_string(before.overdraft_limit),
                ..Change::of_update(ChangeType::AccountUpdated, updated)
            }),
            Transition::Hold(hold) => {
                let (kind, posted) = match hold.state {
                    PendingState::Open => (ChangeType::HoldBegun, None),
                    PendingState::Posted => (ChangeType::HoldPosted, some_string(hold.posted)),
                    PendingState::Voided => (ChangeType::HoldVoided, None),
                    PendingState::Expired => (ChangeType::HoldExpired, None),
                };
                let expires_at = hold.expires_at.map(DateTime);
                Some(Change { posted, expires_at, ..Change::of_transfer(kind, &hold.transfer) })
            }
        }
    }

    /// One row can both force the debits of an account and update it. Each is a change of its own.
    fn forced(row: &ChangeContent) -> Option<Change> {
        row.updated()
            .filter(|updated| updated.forced)
            .map(|updated| Change::of_update(ChangeType::AccountForced, updated))
    }

    fn of_update(kind: ChangeType, updated: &AppliedUpdate) -> Change {
        Change { kind, account: some_string(updated.account), ledger: Some(updated.ledger), ..Change::default() }
    }

    fn of_account(account: &NewAccount) -> Change {
        let flags = FLAGS.iter().filter(|(flag, _)| account.flags.has(*flag)).map(|(_, name)| (*name).to_owned());
        Change {
            kind: ChangeType::AccountCreated,
            account: some_string(account.id),
            flags: Some(flags.collect()),
            ledger: Some(account.ledger),
            code: Some(account.code),
            user_data_128: some_string(account.user_data_128),
            user_data_64: some_string(account.user_data_64),
            user_data_32: some_string(account.user_data_32),
            ..Change::default()
        }
    }

    fn of_transfer(kind: ChangeType, transfer: &Transfer) -> Change {
        Change {
            kind,
            id: some_string(transfer.id),
            debit: some_string(transfer.debit),
            credit: some_string(transfer.credit),
            amount: some_string(transfer.amount),
            ledger: Some(transfer.ledger),
            code: Some(transfer.code),
            user_data_128: some_string(transfer.user_data_128),
            user_data_64: some_string(transfer.user_data_64),
            user_data_32: some_string(transfer.user_data_32),
            effective_at: (transfer.effective_at != Date(0)).then_some(DateTime(transfer.effective_at)),
            ..Change::default()
        }
    }
}
