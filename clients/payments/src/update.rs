//! The updates of a payment: the controls and metadata that it changes, and the accounts whose debits it forces.

use std::collections::BTreeMap;

use drachma_protocol::model::{Key, Operation, Put, Update, Value};

use crate::error::{Code, Error};
use crate::note::NoteStep;
use crate::plan::invalid;
use crate::request::{
    AccountUpdate, Action, Amounts, METADATA_ENTRIES_LIMIT, METADATA_KEY_LIMIT, METADATA_LIMIT, Payment, Write,
};
use crate::view::{Effect, Ledgers};

/// Checks what can be checked without the cluster.
pub(crate) fn check(payment: &Payment) -> Result<(), Error> {
    if let Some(index) = payment.transfers.iter().position(|leg| leg.force && payment.hold.is_some()) {
        return Err(invalid(format_args!("/transfers/{index}/force"), "a hold cannot be forced; post the transfer"));
    }
    if payment.force && !matches!(payment.action, Action::Capture { .. } | Action::Reverse { .. }) {
        return Err(invalid(
            "/force",
            "only a capture or a reversal is forced as a whole; force each transfer instead",
        ));
    }
    for (index, write) in payment.writes.iter().enumerate() {
        let key = match write {
            Write::Put(put) | Write::Append(put) => &put.key,
            Write::Add(add) => &add.key,
            Write::Delete(key) => key,
        };
        if key.is_reserved() {
            let detail = "no user may write a reserved key; update the account's metadata, or set the ledger's chart";
            return Err(Error::refused(Code::Denied, detail).at(format_args!("/writes/{index}/key")));
        }
    }
    let mut pairs = 0;
    let mut bytes = 0;
    for (index, AccountUpdate { frozen, overdraft_limit, metadata, .. }) in payment.update.iter().enumerate() {
        if frozen.is_none() && overdraft_limit.is_none() && metadata.is_empty() {
            return Err(invalid(format_args!("/update/{index}"), "an update needs a freeze, a limit or metadata"));
        }
        pairs += metadata.len();
        bytes += metadata.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
        let detail = if metadata.keys().any(|key| !(1..=METADATA_KEY_LIMIT).contains(&key.len())) {
            format!("a key of an account's metadata has 1 to {METADATA_KEY_LIMIT} bytes")
        } else if pairs > METADATA_ENTRIES_LIMIT || bytes > METADATA_LIMIT {
            format!("a transaction sets at most {METADATA_ENTRIES_LIMIT} pairs with {METADATA_LIMIT} bytes in all")
        } else {
            continue;
        };
        return Err(invalid(format_args!("/update/{index}/metadata"), detail));
    }
    Ok(())
}

/// The operations for a payment that has passed [`check`], and has these steps: an `Update` for each entry of its
/// `update`, in order; one for each other forced payer; and the writes of metadata.
pub(crate) fn operations(payment: &Payment, steps: &[NoteStep], ledgers: &Ledgers) -> Result<Vec<Operation>, Error> {
    let mut updates = Vec::<Update>::new();
    let mut writes = Vec::new();
    for (index, request) in payment.update.iter().enumerate() {
        let (ledger, scale) = ledgers.number_and_scale(&request.ledger);
        let account = request.account.id(ledger);
        if updates.iter().any(|other| other.account == account) {
            return Err(invalid(format_args!("/update/{index}"), format!("{} is updated twice", request.account)));
        }
        let overdraft_limit = request.overdraft_limit.map(|limit| {
            if limit.is_negative() {
                Err(format!("{limit} is negative; a limit is how far the balance may fall below zero"))
            } else {
                limit.units(scale)
            }
        });
        let overdraft_limit = overdraft_limit.transpose().map_err(|detail| {
            Error::refused(Code::InvalidAmount, detail).at(format_args!("/update/{index}/overdraft_limit"))
        })?;
        let metadata = !request.metadata.is_empty();
        updates.push(Update { overdraft_limit, frozen: request.frozen, metadata, ..Update::of(account, ledger) });
        writes.extend(request.metadata.iter().map(|(name, text)| {
            let key = Key::of_account(ledger, account, name).expect("its length is checked");
            let value = Value::new(text.clone()).expect("its length is checked");
            if text.is_empty() { Operation::Delete(key) } else { Operation::Put(Put::new(key, value)) }
        }));
    }
    if payment.is_forced() {
        force(payment, steps, &mut updates)?;
    }
    Ok(updates.into_iter().map(Operation::Update).chain(writes).collect())
}

/// Marks the paying accounts of forced transfers. Forcing exempts the whole account from its limits, so the payment
/// must have no unforced transfer from it. A capture is allowed, because its money was reserved before.
fn force(payment: &Payment, steps: &[NoteStep], updates: &mut Vec<Update>) -> Result<(), Error> {
    // The steps of a capture or a reversal come first, then one for each source of the payment's transfers.
    let (action_steps, transfer_steps) = steps.split_at(steps.len() - payment.source_count());
    // The amounts of a full reversal are not known yet.
    let is_full_reversal = matches!(payment.action, Action::Reverse { amounts: Amounts::Full, .. });
    let mut is_forced_by_payer = BTreeMap::new();
    let mut forced = Vec::new();
    for step in action_steps.iter().filter(|step| is_full_reversal || step.amount > 0) {
        if payment.force {
            forced.push(step);
        }
        if payment.force || step.effect == Effect::Reversed {
            is_forced_by_payer.insert(step.from.id, payment.force);
        }
    }
    let legs = payment.transfers.iter().enumerate().flat_map(|(index, leg)| leg.sources().map(move |_| (index, leg)));
    for ((index, leg), step) in legs.zip(transfer_steps) {
        if *is_forced_by_payer.entry(step.from.id).or_insert(leg.force) != leg.force {
            let detail =
                format!("force all transfers from {} or none, including captured and reversed ones", step.from.name);
            return Err(invalid(format_args!("/transfers/{index}/force"), detail));
        }
        if leg.force {
            forced.push(step);
        }
    }
    for step in forced {
        match updates.iter_mut().find(|update| update.account == step.from.id) {
            Some(update) => update.forced = true,
            None => updates.push(Update { forced: true, ..Update::of(step.from.id, step.ledger) }),
        }
    }
    Ok(())
}
