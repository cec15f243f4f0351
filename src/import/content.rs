//! The canonical form of a row: a text that is the same however the row was written.
//!
//! Clusters store hashes of these texts, so they must never change. A new field may only add text when it is used.

use std::collections::BTreeMap;

use drachma_client::books::{AccountUpdate, Amount, Bound, Check, Create, Leg, Measure, Payment, Quantity, Write};
use drachma_protocol::model::Transfer;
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

/// The content of a named transaction. Files have no captures, releases or reversals, so the action is left out.
pub(crate) fn of_payment(payment: &Payment) -> String {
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
    for Leg { ledger, from, to, amount, code, force } in transfers {
        let amount = if let Quantity::Exactly(amount) = amount { shortest(*amount) } else { "all".to_owned() };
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
        text += &format!("update {ledger} {account} {} {limit};{}", to_hex(frozen), pairs(metadata));
    }
    text.extend(conditions.iter().map(condition));
    text.extend(writes.iter().map(write));
    text
}

fn condition(condition: &Check) -> String {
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
        Check::Is(value) => format!("is {};", to_hex(value)),
        Check::IsNot(value) => format!("is_not {};", to_hex(value)),
        Check::Committed(name) => format!("committed {name};"),
    }
}

fn write(write: &Write) -> String {
    match write {
        Write::Put(put) => format!("put {};", to_hex(put)),
        Write::Delete(key) => format!("delete {};", to_hex(key)),
        Write::Append(put) => format!("append {};", to_hex(put)),
        Write::Add(add) => format!("add {};", to_hex(add)),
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
