//! Events: the change stream with names and decimal amounts.

use std::collections::BTreeMap;

use drachma_client::Flags;
use drachma_client::books::{self, EventContent, EventKind};
use serde::Serialize;

use super::requests::Rule;
use super::responses::{Account, Outcome, Terms, Transaction, Transfer};
use super::text::{AccountName, DateTime, LedgerId, TransactionId};

/// A part of the stream of events.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct EventPage {
    /// The events of whole transactions, oldest first. There may be none although more follow.
    pub(crate) data: Vec<Event>,
    /// The `from` for the next request. It advances even if the filter selects nothing.
    pub(crate) cursor: String,
    /// Whether the stream is known to continue after `cursor`. If not, the reader has caught up.
    pub(crate) has_more: bool,
    /// With `balances`: the accounts of these events that match it, as they are now. That includes later events.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) accounts: Option<Vec<Account>>,
}

/// Something that has happened in the books. It is also the body of a webhook.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Event {
    /// The same in every response and delivery, and if the transaction is sent again after a restore. Use it to drop
    /// repeats.
    id: String,
    /// The `from` that continues after it. If further events of its transaction follow, it is the place before that
    /// transaction.
    cursor: String,
    #[serde(rename = "type")]
    kind: EventType,
    /// When it happened.
    at: DateTime,
    #[cfg_attr(test, schema(value_type = EventData))]
    data: Data,
}

/// What has happened. Later versions may add types.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
enum EventType {
    #[serde(rename = "transaction.committed")]
    TransactionCommitted,
    #[serde(rename = "transaction.rejected")]
    TransactionRejected,
    #[serde(rename = "hold.expired")]
    HoldExpired,
    #[serde(rename = "account.created")]
    AccountCreated,
    #[serde(rename = "account.updated")]
    AccountUpdated,
    #[serde(rename = "period.closed")]
    PeriodClosed,
    #[serde(rename = "ledger.updated")]
    LedgerUpdated,
}

/// Generators cannot handle alternatives, so the OpenAPI document adds the members of a transaction to those of
/// [`EventData`].
#[derive(Serialize)]
#[serde(untagged)]
enum Data {
    Transaction(Box<Transaction>),
    Other(Box<EventData>),
}

/// The content of an event. Its `type` decides which members it has. A transaction whose record the user may see has
/// all members that it has in lists.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct EventData {
    /// The name of the transaction. Of `hold.expired`: the name of the hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<TransactionId>,
    /// Instead of `id`, if there is no name that the user may see: `ID@FIRST`, as in the change stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    raw_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<Outcome>,
    /// The transfers of the transaction; without `id`, only the selected ones. Of `hold.expired`: the one that is
    /// released.
    #[serde(skip_serializing_if = "Option::is_none")]
    transfers: Option<Vec<Transfer>>,
    /// Your own text to search by.
    #[serde(skip_serializing_if = "Option::is_none")]
    reference: Option<String>,
    /// Your own data.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<String, String>,
    /// The ledger of an account, a setting or a closed period.
    #[serde(skip_serializing_if = "Option::is_none")]
    ledger: Option<LedgerId>,
    /// For an account: its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<AccountName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rule: Option<Rule>,
    /// For a new account: your own account type.
    #[serde(skip_serializing_if = "Option::is_none")]
    account_code: Option<u16>,
    /// For an account that was created, closed or reopened: whether it refuses transfers.
    #[serde(skip_serializing_if = "Option::is_none")]
    closed: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<Terms>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<Terms>,
    /// For an update: `true` if it has set or deleted metadata. The pairs are not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    metadata_changed: Option<bool>,
    /// For `ledger.updated`: `chart`, `time_zone`, or `closing` if a closing was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    setting: Option<&'static str>,
    /// For `period.closed`: the first moment that stays open.
    #[serde(skip_serializing_if = "Option::is_none")]
    closed_before: Option<DateTime>,
    /// For an update or a closing: the user who sent it. Only the ledger's managers, and users who may read everything,
    /// get it.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
}

impl From<books::Event> for Event {
    fn from(event: books::Event) -> Event {
        let kind = match event.kind() {
            EventKind::TransactionCommitted => EventType::TransactionCommitted,
            EventKind::TransactionRejected => EventType::TransactionRejected,
            EventKind::HoldExpired => EventType::HoldExpired,
            EventKind::AccountCreated => EventType::AccountCreated,
            EventKind::AccountUpdated => EventType::AccountUpdated,
            EventKind::PeriodClosed => EventType::PeriodClosed,
            EventKind::LedgerUpdated => EventType::LedgerUpdated,
        };
        let id = event.id.to_string();
        let cursor = event.cursor.to_string();
        Event { id, cursor, kind, at: DateTime(event.at), data: event.what.into() }
    }
}

impl From<EventContent> for Data {
    fn from(content: EventContent) -> Data {
        let of_account = |ledger: books::Ledger, name, closed| EventData {
            ledger: Some(ledger.into()),
            name: Some(AccountName(name)),
            closed: Some(closed),
            ..EventData::default()
        };
        Data::Other(Box::new(match content {
            EventContent::Named(receipt) => return Data::Transaction(Box::new((*receipt).into())),
            EventContent::Raw { txn, transfers } => EventData {
                raw_id: Some(txn.to_string()),
                outcome: Some(Outcome::Committed),
                transfers: Some(transfers.into_iter().map(Transfer::from).collect()),
                ..EventData::default()
            },
            EventContent::Expired { hold, transfer, title } => {
                let bare = EventData { transfers: Some(vec![(*transfer).into()]), ..EventData::default() };
                match title {
                    Some(books::Title { name, reference, metadata, .. }) => {
                        EventData { id: Some(TransactionId(name)), reference, metadata, ..bare }
                    }
                    None => EventData { raw_id: Some(hold.to_string()), ..bare },
                }
            }
            EventContent::Created { ledger, name, account } => EventData {
                rule: Some(books::Rule::of(account.flags).into()),
                account_code: Some(account.code),
                ..of_account(ledger, name, account.flags.has(Flags::CLOSED))
            },
            EventContent::Switched { ledger, name, is_closed } => of_account(ledger, name, is_closed),
            EventContent::PeriodClosed { ledger, before, by } => EventData {
                ledger: Some(ledger.into()),
                closed_before: Some(DateTime(before)),
                by: by.map(|user| user.to_string()),
                ..EventData::default()
            },
            EventContent::LedgerUpdated { ledger, setting, by } => EventData {
                ledger: Some(ledger.into()),
                setting: Some(setting.as_str()),
                by: by.map(|user| user.to_string()),
                ..EventData::default()
            },
            EventContent::Updated { ledger, name, change } => {
                let books::ControlsChange { transaction, by, before, after, metadata_changed, .. } = *change;
                EventData {
                    id: transaction.map(TransactionId),
                    ledger: Some(ledger.into()),
                    name: Some(AccountName(name)),
                    before: Some(before.into()),
                    after: Some(after.into()),
                    metadata_changed: metadata_changed.then_some(true),
                    by: by.map(|user| user.to_string()),
                    ..EventData::default()
                }
            }
        }))
    }
}
