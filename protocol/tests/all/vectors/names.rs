//! The vectors of names: the numbers that are derived from them, and named transactions.

use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::message::client::{CancelCall, TransactionDone};
use drachma_protocol::model::{
    AccountName, Balance, BalanceCondition, Condition, Decision, HeldCondition, Label, LedgerDefinition, Naming,
    NewAccount, Operation, Outcome, Reason, Record, RecordReply, Rejection, RejectionCause, Reply, Transaction,
    Transfer, TransferResult, TxnName,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::time::{Date, Span};
use serde_json::{Value, json};

use super::{transfer, value};

const SHARDS: u16 = 12;

fn map() -> ShardMap {
    ShardMap::new(Layout::hash(SHARDS), vec![GroupId(1); usize::from(SHARDS)])
}

fn order() -> TxnName {
    "order-4711".parse().unwrap()
}

fn euro() -> LedgerDefinition {
    LedgerDefinition { name: "EUR".parse().unwrap(), number: 978, scale: 2 }
}

/// The numbers and shards of names.
pub(super) fn numbers() -> Vec<Value> {
    let shard = |account| map().shard_of(account).unwrap().0;
    let of_transaction = |text: &str| {
        let txn = text.parse::<TxnName>().unwrap().txn(&map());
        let first = txn.first.to_string();
        let id = txn.id.to_string();
        json!({
            "first": first,
            "id": id,
            "name": text,
            "of": "transaction",
            "shard": shard(txn.first),
            "shards": SHARDS
        })
    };
    let of_account = |of: &str, text: &str, ledger: u32, account: AccountId| {
        let number = account.to_string();
        let shard = shard(account);
        json!({ "account": number, "ledger": ledger, "name": text, "of": of, "shard": shard, "shards": SHARDS })
    };
    let mut vectors = Vec::from(["order-4711", "7", "007", "shop:a_b.c=D"].map(of_transaction));
    vectors.extend(["order-4711@978:customer:alice", "7@1:bob@example.com", "order-4711@~42"].map(of_transaction));
    for (ledger, text) in [(978, "customer:alice"), (840, "customer:alice"), (978, "42"), (1, "bob@example.com")] {
        vectors.push(of_account("account", text, ledger, text.parse::<AccountName>().unwrap().account(ledger)));
    }
    let [by_name, by_number] = euro().accounts();
    vectors.push(of_account("ledger by name", "EUR", 978, by_name.id));
    vectors.push(of_account("ledger by number", "EUR", 978, by_number.id));
    vectors
}

/// Encodings.
pub(super) fn values() -> Vec<Value> {
    let name: AccountName = "customer:alice".parse().unwrap();
    let account = name.account(978);
    let balance = Balance { negative: false, magnitude: 5 };
    let conditions = vec![
        Condition::AvailableAtLeast(BalanceCondition { account, balance }),
        Condition::AvailableAtMost(BalanceCondition { account, balance }),
        Condition::HeldAtLeast(HeldCondition { account, amount: 1 }),
        Condition::HeldAtMost(HeldCondition { account, amount: 2 }),
        Condition::NoHolds(account),
        Condition::Committed("auth-9".parse().unwrap()),
        Condition::Never(Reason::NotAHold),
    ];
    let dated = Transfer { effective_at: Date(1_700_000_000_000_000), ..transfer() };
    let operations =
        vec![Operation::Read(account), Operation::Create(NewAccount::new(account, 978)), Operation::Transfer(dated)];
    let labels = vec![Label::Account { ledger: 978, name }];
    let naming = Naming { name: order(), ledgers: vec![840], note: "note".into(), refund: None, guards: 0 };
    let named = Transaction { labels, ..Transaction::new(TransferId(0), conditions, operations) }.named(naming);
    let decision = Decision::of(Some(Rejection::new(Reason::NotAHold).or(RejectionCause::Condition(6))), Date(9));
    let rejected = TransferResult::Done(Outcome::Rejected(Reason::NotAHold));
    let record = RecordReply::Found(Box::new(Record::of(&named, decision).unwrap()), "shop".parse().ok());
    let cancel = CancelCall { txn: order().txn(&map()), deadline: Span(1), name: Some(order()) };
    vec![
        value("Transfer", "a transfer with an effective date", &dated),
        value("Transaction", "a named transaction", &named),
        value("Transaction", "a name alone", &Transaction::default().named(order())),
        value("Transaction", "the definition of a ledger", &Transaction::define(TransferId(1), euro())),
        value("TransactionDone", "a decision", &TransactionDone { decision: Some(decision), ..rejected.into() }),
        value("Reply", "the record of that transaction", &Reply::Record(record)),
        value("Reply", "no record", &Reply::Record(RecordReply::Absent)),
        value("CancelCall", "the cancel of a name", &cancel),
    ]
}

/// They are permanent: unlike the file, this test cannot be regenerated.
#[test]
fn the_numbers_of_names_are_those_of_sha_256() {
    assert_eq!("abc".parse::<TxnName>().unwrap().id(), TransferId(0xba78_16bf_8f01_cfea_4141_40de_5dae_2223));
    let by_name = "abc".parse::<drachma_protocol::model::LedgerName>().unwrap().account();
    assert_eq!(by_name, AccountId(0xffff_ff02_ba78_16bf_8f01_cfea_4141_40de));
    assert_eq!(
        "abc".parse::<AccountName>().unwrap().account(978),
        AccountId(0xffff_ff01_ccb1_9788_974d_f955_6129_4543)
    );
    let first = |text: &str| text.parse::<TxnName>().unwrap().txn(&map()).first;
    assert_eq!(first("x@978:abc"), AccountId(0xffff_ff04_ccb1_9788_974d_f955_6129_4543));
    assert_eq!(first("x@~42"), AccountId(0xffff_ff05_0000_0000_0000_0000_0000_002a));
}
