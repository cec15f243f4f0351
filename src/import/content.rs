//! The canonical form of a row: a text that is the same however the row was written.
//!
//! Clusters store hashes of these texts, so they must never change. A new field may only add text when it is used.

use std::collections::BTreeMap;

use drachma_client::books::{AccountUpdate, Amount, Bound, Check, Create, Leg, Measure, Payment, Quantity, Write};
use drachma_protocol::model::{Key, Transfer};
use drachma_protocol::wire::codec::Encode;
use drachma_protocol::wire::hex::to_hex;

/// The content of a transfer in a scenario, without its id.
pub(crate) fn of_transfer(transfer: &Transfer) -> String {
    let Transfer { debit, credit, amount, ledger, code, user_data_128, user_data_64, user_data_32, .. } = transfer;
    let mut text =
        format!("transfer {debit} {credit} {amount};{ledger} {code} {user_data_128} {user_data_64} {user_data_32}");
    if transfer.effective_at.0 > 0 {
        text += &format!(" at {}", transfer.effective_at.0);
    }
    text
}

/// The whole content of a named transaction. Store a hash of it only if it equals the [`permanent`] content.
pub(crate) fn of_payment(payment: &Payment) -> String {
    describe(payment, Erasable::Included)
}

/// The content of a named transaction without the parts that can be erased: values of keys, their names after the first
/// `/`, and the metadata of accounts. If it had any, the text differs from the whole content of every transaction.
pub(crate) fn permanent(payment: &Payment) -> String {
    describe(payment, Erasable::Omitted)
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum Erasable {
    Included,
    Omitted,
}

/// Files have no captures, releases or reversals, so the action is left out.
fn describe(payment: &Payment, erasable: Erasable) -> String {
    // Every field is listed, so that a new one does not compile until it is either added here or left out on purpose.
    let Payment {
        action: _,
        force: _,
        transfers,
        create,
        update,
        hold,
        conditions,
        writes,
        reference,
        metadata,
        effective_at,
    } = payment;
    let mut text = String::new();
    for Leg { ledger, from, fallbacks, to, amount, code, force } in transfers {
        let from = fallbacks.iter().fold(from.to_string(), |earlier, source| format!("{earlier},{source}"));
        let amount = match amount {
            Quantity::Exactly(amount) => shortest(*amount),
            Quantity::UpTo(limit) => format!("up_to {}", shortest(*limit)),
            Quantity::Sweep => "all".to_owned(),
        };
        let force = if *force { " force" } else { "" };
        text += &format!("pay {ledger} {from} {to} {amount} {code}{force};");
    }
    // A row keeps its name when its ledger gets a time zone.
    if let Some(date) = effective_at {
        text += &format!("at {};", date.in_utc().0);
    }
    if let Some(reference) = reference {
        text += &format!("reference {} {reference};", reference.len());
    }
    text += &pairs(metadata);
    if let Some(hold) = hold {
        text += &format!("hold {};", hold.seconds().unwrap_or(0));
    }
    for Create { ledger, account, rule, code, history } in create {
        text += &format!("create {ledger} {account} {} {code} {history};", to_hex(&rule.flags()));
    }
    for AccountUpdate { ledger, account, frozen, overdraft_limit, metadata } in update {
        let limit = overdraft_limit.map(shortest).unwrap_or_default();
        let is_omitted = erasable == Erasable::Omitted && !metadata.is_empty();
        let metadata = if is_omitted { "with metadata;".to_owned() } else { pairs(metadata) };
        text += &format!("update {ledger} {account} {} {limit};{metadata}", to_hex(frozen));
    }
    text.extend(conditions.iter().map(|check| condition(check, erasable)));
    text.extend(writes.iter().map(|change| write(change, erasable)));
    text
}

fn condition(condition: &Check, erasable: Erasable) -> String {
    let compared = |Bound { ledger, account, measure, amount }: &Bound| {
        let measure = match measure {
            Measure::Balance => "balance",
            Measure::Available => "available",
            Measure::Held => "held",
        };
        format!("{ledger} {account} {measure} {}", shortest(*amount))
    };
    match condition {
        Check::AtLeast(bound) => format!("at_least {};", compared(bound)),
        Check::AtMost(bound) => format!("at_most {};", compared(bound)),
        Check::Is(is) => format!("is {};", key_use(&is.key, is, erasable)),
        Check::IsNot(is) => format!("is_not {};", key_use(&is.key, is, erasable)),
        Check::Revision(required) => format!("revision {};", key_use(&required.key, required, erasable)),
        Check::Committed(name) => format!("committed {name};"),
    }
}

fn write(write: &Write, erasable: Erasable) -> String {
    match write {
        Write::Put(put) => format!("put {};", key_use(&put.key, put, erasable)),
        Write::Delete(key) => format!("delete {};", key_use(key, key, erasable)),
        Write::Append(put) => format!("append {};", key_use(&put.key, put, erasable)),
        Write::Add(add) => format!("add {};", key_use(&add.key, add, erasable)),
    }
}

/// A key with its operand, which together are `whole`; or only the permanent part of the key.
fn key_use(key: &Key, whole: &impl Encode, erasable: Erasable) -> String {
    match erasable {
        Erasable::Included => to_hex(whole),
        Erasable::Omitted => format!("under {} {}", key.part().len(), key.part().escape_ascii()),
    }
}

fn pairs(metadata: &BTreeMap<String, String>) -> String {
    metadata.iter().map(|(key, value)| format!("metadata {} {key} {} {value};", key.len(), value.len())).collect()
}

/// The same text for `20.5` and `20.50`.
fn shortest(amount: Amount) -> String {
    let text = amount.to_string();
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
}
