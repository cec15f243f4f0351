//! Vectors of content digests and derived ids. Nodes store both for good: after a change, a retry would conflict or pay
//! again.

use drachma_protocol::ids::{TransferId, TxnId};
use drachma_protocol::model::{Action, ContentDigest, Expire, Naming, Operation, Transaction};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::{Encode, to_vec};
use serde_json::{Value, json};

use super::{hex, largest, transaction, transfer};

fn digest(name: &str, content: &impl Encode, digest: ContentDigest) -> Value {
    json!({ "digest": format!("{digest:?}"), "hex": hex(&to_vec(content)), "name": name })
}

fn id(name: &str, source: &impl Encode, id: TransferId) -> Value {
    json!({ "hex": hex(&to_vec(source)), "id": id.to_string(), "name": name })
}

pub(super) fn vectors() -> Vec<Value> {
    let plain = transfer();
    let txn = TxnId::from(&transfer());
    let due = Date(1_800_000_000_000_000);
    let naming = Naming {
        name: "order-4711".parse().unwrap(),
        ledgers: vec![840],
        note: "note".into(),
        refund: None,
        guards: 0,
    };
    let named = Transaction::new(TransferId(0), Vec::new(), vec![Operation::Transfer(plain)]).named(naming);
    let expire = || Expire { id: txn.expiry_id(due), pending: plain.id, debit: plain.debit, credit: plain.credit };
    let chain = vec![Operation::Transfer(plain), Operation::Transfer(largest())];
    vec![
        digest("a transfer", &plain, plain.digest()),
        digest("the largest transfer", &largest(), largest().digest()),
        digest("a transaction", &transaction(), transaction().digest()),
        digest("a named transaction", &named, named.digest()),
        digest("an expiry", &expire(), Action::from(expire()).digest()),
        id("a chain of operations", &chain, Transaction::of_chain(chain.clone()).id),
        id("the first operation of a transaction", &(txn, 0u64), txn.posting_id(0)),
        id("a later operation of a transaction", &(txn, 300u64), txn.posting_id(300)),
        id("the expiry of a pending transfer", &(txn, due), txn.expiry_id(due)),
    ]
}
