//! Which earlier events an event waits for.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::str::FromStr;

use drachma_client::books::{AccountRef, Event, EventContent, LedgerRef, Pattern, ReceiptKind};
use drachma_payments::DeliveryOrder;

/// Accounts whose order does not matter: a value of `--unordered`.
#[derive(Clone, Debug)]
pub(super) enum Unordered {
    Pattern(Pattern),
    Account(AccountRef),
}

impl FromStr for Unordered {
    type Err = String;

    fn from_str(text: &str) -> Result<Unordered, String> {
        if text.contains('*') { text.parse().map(Unordered::Pattern) } else { text.parse().map(Unordered::Account) }
    }
}

impl Unordered {
    fn matches(&self, account: &AccountRef) -> bool {
        match self {
            // `*` alone also covers the accounts without a name.
            Unordered::Pattern(pattern) => match account {
                AccountRef::Name(name) => pattern.matches(name.as_str()),
                AccountRef::Raw(_) => pattern.matches(""),
            },
            Unordered::Account(own) => own == account,
        }
    }
}

/// An event waits for those of its accounts, and of the payment that it continues. One about a whole ledger, such as a
/// closing, waits for all.
pub(super) fn order_of(event: &Event, unordered: &[Unordered]) -> DeliveryOrder {
    let is_ordered = |account: &AccountRef| !unordered.iter().any(|exempt| exempt.matches(account));
    let accounts = event.accounts();
    let mut lanes = BTreeSet::new();
    if let EventContent::Named(receipt) = &event.what {
        lanes.insert(lane(&receipt.name));
        if let ReceiptKind::Capture(of) | ReceiptKind::Release(of) | ReceiptKind::Reversal(of) = &receipt.kind {
            lanes.insert(lane(of));
        }
        let created = receipt.created.iter().map(|create| (&create.ledger, &create.account));
        let updated = receipt.updated.iter().map(|update| (&update.ledger, &update.account));
        for (ledger, account) in created.chain(updated) {
            if is_ordered(account) {
                lanes.insert(lane((ledger, account)));
            }
        }
    } else if let EventContent::Expired { title: Some(hold), .. } = &event.what {
        lanes.insert(lane(&hold.name));
    } else if accounts.is_empty() {
        return DeliveryOrder::AfterAll;
    }
    for (ledger, account) in accounts {
        if is_ordered(account) {
            // A transfer may give a named account by its number, and the lists above lack the ledger's number.
            lanes.insert(lane(account.id(ledger.number)));
            lanes.insert(lane((&LedgerRef::from(ledger), account)));
        }
    }
    DeliveryOrder::Lanes(lanes)
}

/// A collision only makes unrelated events wait for each other.
fn lane(subject: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    subject.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_are_exempted_by_name_number_or_pattern() {
        let accounts = ["fees", "fees:42", "~42"].map(|text| text.parse::<AccountRef>().unwrap());
        for (text, expected) in [
            ("fees", [true, false, false]),
            ("*42", [false, true, false]),
            ("~42", [false, false, true]),
            ("*", [true; 3]),
        ] {
            let unordered: Unordered = text.parse().unwrap();
            assert_eq!(accounts.each_ref().map(|account| unordered.matches(account)), expected, "{text}");
        }
    }
}
