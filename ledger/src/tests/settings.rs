//! Tests that only updates change charts, time zones and metadata.

use drachma_protocol::model::UserRole::{Manager, Poster};
use drachma_protocol::model::{
    AccountSelector, AccountType, Add, Chart, ChartLine, Key, LedgerDefinition, LedgerSetting, List, ListOf,
    ListedRows, METADATA_ENTRIES_LIMIT, METADATA_KEY_LIMIT, METADATA_LIMIT, Operation, PeriodFence, Put, Swap,
    Transaction, Update, Value,
};
use drachma_protocol::stream::closing::KeptClosing;

use super::keys::{CrossGroupTxn, put, transaction_of};
use super::lists::{ALL, listed};
use super::names::{send, user};
use super::*;
use crate::LedgerQueryResult;

/// A single group with the defined ledger 1.
fn single_group() -> LedgerFixture {
    let map = ShardMap::new(Layout::hash(1), vec![G1]);
    let ledger = Ledger::new(7, &Genesis { map, ..genesis(G1, LedgerLimits::default()) });
    let mut fixture = LedgerFixture::bootstrap(FORMAT, ledger);
    let definition = LedgerDefinition { name: "EUR".parse().unwrap(), number: 1, scale: 2 };
    fixture.committed(&Transaction::define(TransferId(1), definition));
    fixture
}

fn chart() -> Chart {
    let selector = AccountSelector { pattern: None, code: Some(1) };
    Chart::new(vec![ChartLine { label: "Cash".to_owned(), kind: AccountType::Asset, selector }]).unwrap()
}

fn metadata_key(name: &str) -> Key {
    Key::of_account(1, AccountId(1), name).unwrap()
}

fn metadata_update(account: u128) -> Operation {
    Operation::Update(Update { metadata: true, ..Update::of(AccountId(account), 1) })
}

fn reserved(rest: &str) -> Key {
    Key::new([Key::RESERVED, rest.as_bytes()].concat()).unwrap()
}

/// Sends operations without access control.
fn run(operations: &[Operation]) -> TransferResult {
    single_group().result(&transaction_of(2, operations))
}

#[test]
fn no_operation_on_keys_changes_a_reserved_one() {
    let closing = PeriodFence { ledger: 1, before: Date(5) }.key();
    let plain = Key::new("plain").unwrap();
    for key in [Chart::key(1), LedgerSetting::TimeZone.key(1), metadata_key("tier"), closing, reserved("")] {
        for write in [
            put(&key, "UTC"),
            Operation::Put(Put::new(key.clone(), chart().to_value())),
            Operation::Delete(key.clone()),
            Operation::Append(Put::new(key.clone(), Value::from(1))),
            Operation::Add(Add { key: key.clone(), delta: 1 }),
            Operation::Swap(Swap { left: plain.clone(), right: key.clone() }),
            Operation::Swap(Swap { left: key.clone(), right: plain.clone() }),
        ] {
            assert_eq!(run(std::slice::from_ref(&write)), TransferResult::Denied, "{write:?}");
            assert_eq!(run(&[metadata_update(2), write.clone()]), TransferResult::Denied, "{write:?}");
            let across = CrossGroupTxn::new(transaction_of(2, &[keys::pay(1, 11, 1), write]), 1);
            assert_eq!(votes(&LedgerFixture::new(G2).run_one(across.prepare())), [VoteKind::Denied]);
        }
    }
}

#[test]
fn an_update_writes_only_valid_metadata_of_its_account() {
    let update = |writes: Vec<Operation>| run(&[vec![metadata_update(1)], writes].concat());
    let name_of = |bytes| vec![put(&metadata_key(&"k".repeat(bytes)), "v")];
    let size_of = |bytes: usize| vec![put(&metadata_key("a"), "v"), put(&metadata_key("b"), &"v".repeat(bytes - 3))];
    let deletions = |count: usize| (0..count).map(|name| Operation::Delete(metadata_key(&name.to_string()))).collect();
    for (excess, expected) in [(0, COMMITTED), (1, TransferResult::Denied)] {
        assert_eq!(update(name_of(METADATA_KEY_LIMIT + excess)), expected);
        assert_eq!(update(size_of(METADATA_LIMIT + excess)), expected);
        assert_eq!(update(deletions(METADATA_ENTRIES_LIMIT + excess)), expected);
    }
    for write in [
        put(&metadata_key(""), "v"),
        put(&metadata_key("k"), ""),
        put(&reserved("2:1/k"), "v"),
        put(&reserved("01:1/k"), "v"),
        put(&reserved("1:+1/k"), "v"),
        put(&reserved(&format!("1:{:070}/k", 1)), "v"),
        Operation::Put(Put::new(metadata_key("k"), Value::new(vec![0xff]).unwrap())),
        Operation::Append(Put::new(metadata_key("k"), Value::from(1))),
    ] {
        assert_eq!(update(vec![write.clone()]), TransferResult::Denied, "{write:?}");
    }
    assert_eq!(run(&[controls::force(1), put(&metadata_key("k"), "v")]), TransferResult::Denied);
}

#[test]
fn an_update_of_a_ledger_writes_exactly_its_setting() {
    let [update, value] = LedgerSetting::Chart.operations(1, chart().to_value());
    let [other_update, other_value] = LedgerSetting::Chart.operations(2, chart().to_value());
    assert!(chart().put(TransferId(2), 1).is_costly());
    assert_eq!(run(&[value.clone(), update.clone()]), TransferResult::Denied, "its cost would not count");
    let totals = KeptClosing::new(PeriodFence { ledger: 1, before: Date(5) }, None).put();
    for rest in [
        vec![],
        vec![put(&Chart::key(1), "no chart")],
        vec![Operation::Delete(Chart::key(1))],
        vec![value.clone(), value.clone()],
        vec![value.clone(), other_value.clone()],
        vec![value.clone(), other_update, other_value],
        vec![value.clone(), put(&LedgerSetting::TimeZone.key(1), "UTC")],
        vec![value, Operation::Put(totals)],
    ] {
        assert_eq!(run(&[vec![update.clone()], rest.clone()].concat()), TransferResult::Denied, "{rest:?}");
    }
    assert_eq!(single_group().result(&chart().put(TransferId(2), 2)), rejected(Reason::NoSuchAccount));
}

#[test]
fn rights_to_a_ledger_alone_govern_its_chart_and_the_author_is_kept() {
    let mut fixture = single_group();
    let manager = Grant::new("finance".parse().unwrap(), &[Manager], Some(vec![1]), Some(Vec::new())).unwrap();
    for (by, expected, may_read) in [
        (user(&[Manager], Some(2), None), TransferResult::Denied, false),
        (user(&[Poster], Some(1), None), TransferResult::Denied, true),
        (manager.clone(), COMMITTED, true),
    ] {
        assert_eq!(send(&mut fixture, &by, &chart().put(TransferId(2), 1)).result, expected, "{by:?}");
        let read = fixture.ledger.query(&[Operation::Get(Chart::key(1))], &by);
        assert_eq!(!matches!(read, LedgerQueryResult::Denied), may_read);
    }
    let page = listed(&fixture, List { of: ListOf::Updates(AccountId::of_ledger(1)), ..ALL }).unwrap();
    let ListedRows::Updates(rows) = page.rows else { panic!("a list of updates") };
    let updates: Vec<_> = rows.iter().map(|row| (row.updated.setting, row.by.as_ref())).collect();
    assert_eq!(updates, [(Some(LedgerSetting::Chart), manager.user())]);
}

#[test]
fn a_time_zone_is_set_once() {
    let mut fixture = single_group();
    for (id, name, expected) in [
        (2, "", TransferResult::Denied),
        (3, "America/Chicago\n", TransferResult::Denied),
        (4, "America/Chicago", COMMITTED),
        (5, "America/Chicago", COMMITTED),
        (6, "UTC", rejected(Reason::ExistsDifferent)),
    ] {
        let transaction = LedgerSetting::TimeZone.transaction(TransferId(id), 1, Value::new(name).unwrap());
        assert_eq!(fixture.result(&transaction), expected, "{name}");
    }
}
