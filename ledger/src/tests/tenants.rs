//! Tests that one tenant can neither spoil another's service, nor learn its names.

use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, RowsRequest};
use drachma_protocol::message::cut::CompletenessRequest;
use drachma_protocol::model::{
    AccountName, ChangeContent, ChangeFilter, Condition, Key, KeyParts, Label, LedgerDefinition, List, ListOf,
    Operation, PlaceHold, Put, ReleaseHold, Swap, Transaction, Update, UserRole, Value,
};
use drachma_protocol::time::{DateBasis, Timestamp};

use super::keys::{CrossGroupTxn, command, put, transaction_of};
use super::moving::{move_shard, reloaded};
use super::names::{map, send};
use super::*;

/// A manager of ledger 1, and of the keys with the same part as this one.
fn tenant(name: &str, key: &Key) -> Grant {
    let part = String::from_utf8_lossy(key.part()).into_owned();
    Grant::new(name.parse().unwrap(), &[UserRole::Manager], Some(vec![1]), Some(vec![part])).unwrap()
}

fn key(tenant: &str, shard: u16, name: &str) -> Key {
    let map = map();
    let keys = (0..).filter_map(|part| Key::new(format!("{tenant}{part}/{name}")));
    keys.into_iter().find(|key| map.shard_of_key(key).0 == shard).unwrap()
}

fn append(key: &Key, text: &'static str) -> Operation {
    Operation::Append(Put::new(key.clone(), Value::new(text).unwrap()))
}

/// The changed keys that a reader gets in pages of two rows, and the reported gap.
fn read_keys(ledger: &Ledger, by: &Grant, prefix: &[u8]) -> (Vec<Key>, Option<KeyParts>) {
    let epoch = ledger.view().map().epoch;
    let until = ledger.timeline().watermark().timestamp;
    let filter = ChangeFilter { of_ledger: false, keys: Some(Bytes::copy_from_slice(prefix)), ..ChangeFilter::ALL };
    let mut question =
        RowsRequest { epoch, since: Timestamp(1), until, filter, position: None, needs_all_rights: false };
    let mut keys = Vec::new();
    let mut gap = None;
    loop {
        let answer = ledger.changes(&ChangesCall::Rows(question.clone()), by, &genesis(G1, LedgerLimits::default()), 2);
        let Ok(ChangesAnswer::Rows(page)) = answer else { panic!("{answer:?}") };
        keys.extend(
            page.rows
                .into_iter()
                .filter_map(|row| if let ChangeContent::Key((key, _)) = row.what { Some(key) } else { None }),
        );
        gap = page.trimmed.map(|_| page.lost).or(gap);
        if page.is_last {
            return (keys, gap);
        }
        question.position = Some(page.position);
    }
}

/// A group in which `good` has changed a key, and then `evil` has set a large value and repeated an operation.
fn flooded(good: &Key, flood: &Operation) -> LedgerFixture {
    let mut fixture = LedgerFixture::new(G1);
    let evil = key("evil", 0, "a");
    fixture.lead_with(2, Capacity { key_change_bytes: 10_000, ..Capacity::default() });
    assert_eq!(send(&mut fixture, &tenant("good", good), &transaction_of(1, &[put(good, "paid")])).result, COMMITTED);
    for (id, operation) in (2..).zip([put(&evil, &"x".repeat(2_000))].iter().chain([flood; 60])) {
        assert_eq!(
            send(&mut fixture, &tenant("evil", &evil), &transaction_of(id, std::slice::from_ref(operation))).result,
            COMMITTED
        );
    }
    assert!(fixture.ledger.view().used().key_change_bytes <= 10_000);
    fixture
}

#[test]
fn a_tenant_in_the_same_shard_cannot_use_up_or_look_up_a_personal_id() {
    let [ours, theirs] = ["good", "evil"].map(|name| key(name, 0, "a"));
    let good = tenant("good", &ours);
    let evil = tenant("evil", &theirs);
    let id = good.personal_id(b"order-1").0;
    let write = transaction_of(id, &[put(&ours, "paid")]);
    let txn = write.txn(&map());
    let mut fixture = LedgerFixture::new(G1);

    assert_eq!(send(&mut fixture, &evil, &transaction_of(id, &[put(&theirs, "x")])).result, TransferResult::Denied);
    fixture.run_one(sent_by(&evil, Command::Cancel(Cancel { txn, by: evil.clone(), name: None })));
    assert_eq!(send(&mut fixture, &good, &write).result, COMMITTED);
    let sees = |by| fixture.ledger.outcome_for(txn, None, by).is_ok();
    assert_eq!([&good, &evil, &Grant::UNRESTRICTED].map(sees), [true, false, true]);

    let own = transaction_of(evil.personal_id(b"order-1").0, &[put(&theirs, "x")]);
    assert_eq!(send(&mut fixture, &evil, &own).result, COMMITTED);
}

#[test]
fn a_flood_of_key_changes_drops_only_those_of_its_user() {
    let good = key("good", 0, "a");
    let evil = key("evil", 0, "a");
    let other = key("evil", 0, "b");
    let swap = Operation::Swap(Swap { left: evil.clone(), right: other.clone() });
    for flood in [append(&evil, "x"), put(&evil, &"y".repeat(2_000)), swap, Operation::Delete(other)] {
        let mut g1 = flooded(&good, &flood);
        let mut g2 = LedgerFixture::new(G2);
        let check = |ledger: &Ledger| {
            assert_eq!(read_keys(ledger, &tenant("good", &good), b""), (vec![good.clone()], None), "{flood:?}");
            assert_eq!(read_keys(ledger, &Grant::UNRESTRICTED, b"good"), (vec![good.clone()], None));
            assert_eq!(read_keys(ledger, &tenant("evil", &evil), b"").1, Some(KeyParts::default()));
            assert_eq!(read_keys(ledger, &Grant::UNRESTRICTED, b"").1, Some(KeyParts::of(&evil)));
        };
        check(&g1.ledger);
        check(&reloaded(&mut g1));
        move_shard(map().shard_of_key(&good), &mut g1, &mut g2);
        check(&g2.ledger);
    }
}

#[test]
fn a_flood_of_metadata_or_of_parts_leaves_no_gap_in_other_ledgers() {
    let manager = |name: &str, ledger, keys| {
        Grant::new(name.parse().unwrap(), &[UserRole::Manager], Some(vec![ledger]), keys).unwrap()
    };
    let floods: [&dyn Fn(u128) -> Option<Key>; 3] = [
        &|number| Key::of_account(20, AccountId(number), "tier"),
        &|number| Key::new(format!("order-{number}")),
        &|number| Key::new(format!("{number:070}")),
    ];
    let map = map();
    for flood in floods {
        let is_here = |name: &AccountName| {
            let account = name.account(20);
            map.owner_of(account) == Some(G1) && map.shard_of_key(&flood(account.0).unwrap()).0 == 0
        };
        let names: Vec<_> = (0..).map(|n| format!("customer:{n}").parse().unwrap()).filter(is_here).take(300).collect();
        let keys: Vec<Key> = names.iter().filter_map(|name| flood(name.account(20).0)).collect();
        let is_reserved = keys[0].is_reserved();
        let greedy = manager("greedy", 20, None);
        let mut fixture = LedgerFixture::new(G1);
        fixture.lead_with(2, Capacity { key_change_bytes: 2_000, ..Capacity::default() });
        for (name, key) in names.into_iter().zip(&keys) {
            let new = NewAccount::new(name.account(20), 20);
            let update = Update { metadata: true, ..Update::of(new.id, 20) };
            let operations = vec![Operation::Create(new), Operation::Update(update), put(key, "x")];
            let mut transaction = Transaction::new(TransferId(1), Vec::new(), operations);
            transaction.labels.push(Label::Account { ledger: 20, name });
            assert_eq!(send(&mut fixture, &greedy, &transaction).result, COMMITTED);
        }
        let ledger = reloaded(&mut fixture);
        let lost = read_keys(&ledger, &Grant::UNRESTRICTED, b"").1.unwrap();
        assert!(keys.iter().all(|key| lost.has(key)), "{lost}");
        let first = keys[0].as_bytes();
        assert!((0..=first.len()).all(|end| read_keys(&ledger, &greedy, &first[..end]).1.is_some()), "{lost}");
        for kept in [Key::of_account(2, AccountId(1), "tier").unwrap(), Key::of_ledger(20, "chart")] {
            assert!(!lost.has(&kept), "{lost}");
        }
        let has_gap = |number, keys| read_keys(&ledger, &manager("other", number, keys), b"").1.is_some();
        assert!(!has_gap(2, Some(Vec::new())), "{lost}");
        assert_eq!([has_gap(20, Some(Vec::new())), has_gap(2, None)], [is_reserved, !is_reserved], "{lost}");
    }
}

#[test]
fn a_gap_in_the_changes_without_a_user_only_concerns_its_shard() {
    let good = key("good", 0, "a");
    let idle = key("idle", 2, "a");
    let mut fixture = LedgerFixture::new(G1);
    fixture.lead_with(2, Capacity { key_change_bytes: 10_000, ..Capacity::default() });
    fixture.committed(&transaction_of(1, &[put(&good, "paid")]));
    for id in 2..20 {
        fixture.committed(&transaction_of(id, &[put(&key("evil", 0, "a"), &"x".repeat(2_000))]));
    }
    assert_eq!(read_keys(&fixture.ledger, &tenant("good", &good), b""), (Vec::new(), Some(KeyParts::default())));
    assert_eq!(read_keys(&fixture.ledger, &tenant("idle", &idle), b"idle"), (Vec::new(), None));
    assert!(read_keys(&fixture.ledger, &tenant("idle", &idle), b"").1.is_some(), "its ledger has keys in every shard");
    assert_eq!(read_keys(&fixture.ledger, &Grant::UNRESTRICTED, idle.as_bytes()), (Vec::new(), None));
}

#[test]
fn appending_nothing_changes_only_a_key_that_is_missing() {
    let good = key("good", 0, "a");
    let evil = key("evil", 0, "a");
    let new = key("evil", 0, "new");
    let mut fixture = flooded(&good, &append(&evil, ""));
    send(&mut fixture, &tenant("evil", &evil), &transaction_of(99, &[append(&new, "")]));
    assert_eq!(read_keys(&fixture.ledger, &Grant::UNRESTRICTED, b""), (vec![good, evil, new], None));
}

#[test]
fn a_user_leaves_half_of_the_queue_of_waiting_operations() {
    let mut fixture = LedgerFixture::at_format(FORMAT, G1, LedgerLimits { waiting: 8, ..LedgerLimits::default() });
    assert_eq!(fixture.prepare(move_money(1, 11, 1, 5), 1), [VoteKind::Yes]);
    let waiting = [("evil", 100), ("good", 200)].map(|(user, first)| {
        let by = tenant(user, &key(user, 0, "a"));
        let mut waits = |command| {
            let outputs = fixture.run_one(sent_by(&by, command));
            keys::done(&outputs).is_none() && outputs.iter().filter_map(transfers_done).all(|(_, waiting)| waiting > 0)
        };
        // A transfer, its repeat, and a transaction each take a place.
        let transfer = |id| transfers(&[move_money(id, 1, 2, 12)]);
        let commands = (first..first + 4)
            .flat_map(|id| [transfer(id), transfer(id), command(&transaction_of(id + 50, &[keys::pay(1, 2, 12)]))]);
        commands.filter(|command| waits(command.clone())).count()
    });
    assert_eq!(waiting, [4, 1]);
}

#[test]
fn a_full_queue_of_waiting_operations_has_a_reserve_for_a_manager() {
    let mut fixture = LedgerFixture::at_format(FORMAT, G1, LedgerLimits { waiting: 8, ..LedgerLimits::default() });
    assert_eq!(fixture.prepare(move_money(1, 11, 1, 5), 1), [VoteKind::Yes]);
    let mut waits = |id: u128, role| {
        let by = Grant::new(format!("user{id}").parse().unwrap(), &[role], None, None).unwrap();
        keys::done(&fixture.run_one(sent_by(&by, command(&transaction_of(id, &[keys::pay(1, 2, 12)]))))).is_none()
    };
    assert_eq!((100..110).filter(|id| waits(*id, UserRole::Poster)).count(), 8);
    assert!(waits(200, UserRole::Manager) && !waits(201, UserRole::Manager));
}

/// Two states of a group: one with a named account in ledger 2 and a ledger's definition, and one without. Also returns
/// the account ids derived from the two names.
fn with_and_without_secrets(group: GroupId) -> ([LedgerFixture; 2], [AccountId; 2]) {
    let is_here = |account: AccountId| map().owner_of(account) == Some(group);
    let mut names = (0..).map(|n| format!("alice{n}").parse::<AccountName>().unwrap());
    let name = names.find(|name| is_here(name.account(2))).unwrap();
    let account = name.account(2);
    let own = if group == G1 { 1 } else { 11 };
    let labels = vec![Label::Account { ledger: 2, name }];
    let mut definitions =
        (0..).map(|n| LedgerDefinition { name: format!("L{n}").parse().unwrap(), number: 2 + n, scale: 0 });
    let definition = definitions
        .find(|definition| is_here(definition.name.account()) && is_here(AccountId::of_ledger(definition.number)))
        .unwrap();
    let mut with = LedgerFixture::new(group);
    let mut without = LedgerFixture::new(group);
    let creation = vec![Operation::Create(NewAccount::new(account, 2))];
    with.committed(&Transaction { labels, ..Transaction::new(TransferId(1), Vec::new(), creation) });
    with.committed(&Transaction::define(TransferId(2), definition.clone()));
    // Give both states the same slots and timestamps.
    for id in 1..=2 {
        without.committed(&transaction_of(id, &[keys::pay(own, own + 1, 1)]));
    }
    with.committed(&transaction_of(3, &[keys::pay(own, own + 1, 2)]));
    without.committed(&transaction_of(3, &[Operation::Open(AccountId(own + 2))]));
    ([with, without], [account, definition.name.account()])
}

#[test]
fn no_read_reveals_whether_a_name_exists_in_another_ledger() {
    let by = tenant("evil", &key("evil", 0, "a"));
    let list = |of| Operation::List(List { of, newest: false, since: None, until: None, from: None, limit: 1 });
    let ([with, without], secrets) = with_and_without_secrets(G1);
    for first in secrets {
        let txn = TxnId { id: TransferId(1), first };
        let lists = [
            ListOf::Account(first),
            ListOf::Open(first),
            ListOf::Balances(first),
            ListOf::Entries((first, DateBasis::Posted)),
        ];
        let rows = [Operation::ReadHold(txn), Operation::Outcome(txn), Operation::Record(txn)];
        for read in [Operation::Read(first), Operation::Label(first)].into_iter().chain(rows).chain(lists.map(list)) {
            let ask = |fixture: &LedgerFixture, by| fixture.ledger.query(std::slice::from_ref(&read), by);
            assert_eq!(ask(&with, &by), ask(&without, &by), "{read:?}");
        }
        let sees = |fixture: &LedgerFixture| fixture.ledger.query(&[Operation::Read(first)], &Grant::UNRESTRICTED);
        assert_ne!(sees(&with), sees(&without));
        let ask = |fixture: &LedgerFixture| {
            let complete =
                fixture.ledger.timeline().is_complete(CompletenessRequest { account: first, until: Date(0) }, &by);
            (complete, fixture.ledger.outcome_for(txn, None, &by))
        };
        assert_eq!(ask(&with), ask(&without));
    }
}

#[test]
fn no_command_reveals_whether_a_name_exists_in_another_ledger() {
    let by = tenant("evil", &key("evil", 0, "a"));
    for group in [G1, G2] {
        let (fixtures, secrets) = with_and_without_secrets(group);
        for secret in secrets {
            let to = move_money(9, 1, secret.0, 1);
            let from = move_money(9, secret.0, 1, 1);
            let release =
                ReleaseHold { pending: TransferId(8), debit: AccountId(1), credit: secret, ..ReleaseHold::default() };
            let hold = PlaceHold { transfer: Transfer { id: TransferId(8), ..to }, timeout: None };
            let operations = [
                keys::pay(1, secret.0, 1),
                Operation::Hold(hold),
                Operation::Release(release),
                Operation::Read(secret),
                Operation::Close(secret),
            ];
            let new = |conditions, operations| Transaction::new(TransferId(9), conditions, operations);
            let mut transactions =
                Vec::from(operations.map(|operation| new(Vec::new(), vec![keys::pay(1, 2, 1), operation])));
            transactions.push(new(vec![keys::at_least(1, 0), Condition::NoHolds(secret)], vec![keys::pay(1, 2, 1)]));
            // Closing a ledger's definition is malformed, whether it exists or not.
            transactions.retain(|transaction| !secret.is_definition() || transaction.validation_error().is_none());
            let commands = match group {
                G1 => transactions
                    .iter()
                    .map(command)
                    .chain([transfers(&[to]), transfers(&[from]), cancel(from)])
                    .collect(),
                _ => {
                    let prepares =
                        transactions.into_iter().map(|transaction| CrossGroupTxn::new(transaction, 1).prepare());
                    prepares.chain([prepare(to, 1), bundles::bundle(bundles::id(1, 1), &[to])]).collect::<Vec<_>>()
                }
            };
            let leaks = |command: &Command| {
                let [with, without] =
                    fixtures.clone().map(|mut fixture| fixture.run_one(sent_by(&by, command.clone())));
                assert!(!with.is_empty());
                with != without
            };
            let leaking: Vec<_> = commands.into_iter().filter(leaks).collect();
            assert!(leaking.is_empty(), "{leaking:?}");
        }
    }
}
