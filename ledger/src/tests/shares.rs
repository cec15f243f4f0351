//! Tests each user's share of a group's capacity for keys, holds and accounts, with a greedy user beside an honest one.

use std::ops::RangeInclusive;

use drachma_protocol::ids::ShardId;
use drachma_protocol::model::{AccountName, Freeze, Key, Label, Operation, Transaction, Update, UserRole};

use super::keys::{CrossGroupTxn, pair, pay, put, transaction_of, voted};
use super::moving::{move_shard, reloaded};
use super::names::{map, send};
use super::phases::{create_hold, release_hold};
use super::*;
use crate::shards::keys::KEY_OVERHEAD;

/// The cost of a [`key`] with an empty value.
const KEY_COST: u64 = KEY_OVERHEAD as u64 + 8;

/// A manager of ledger 1, which has the opening accounts, and of two ledgers of its own.
struct Tenant {
    grant: Grant,
    ledger: u32,
}

fn tenant(name: &str, ledger: u32) -> Tenant {
    let ledgers = Some(vec![1, ledger, ledger + 1]);
    Tenant { grant: Grant::new(name.parse().unwrap(), &[UserRole::Manager], ledgers, None).unwrap(), ledger }
}

/// A key of the first shard, with a part of its own.
fn key(number: u128) -> Key {
    let map = map();
    let mut keys = (0..).filter_map(|attempt| Key::new(format!("{number:04}{attempt:04}")));
    keys.find(|key| map.shard_of_key(key).0 == 0).unwrap()
}

/// The name of an account of the first shard.
fn account_name(number: u128, ledger: u32) -> AccountName {
    let map = map();
    let mut names = (0..).map(|attempt| format!("customer:{number}:{attempt}").parse::<AccountName>().unwrap());
    names.find(|name| map.shard_of(name.account(ledger)) == Some(ShardId(0))).unwrap()
}

#[derive(Clone, Copy, Debug)]
enum Stored {
    Keys,
    Holds,
    Accounts,
}

impl Stored {
    const ALL: [Stored; 3] = [Stored::Keys, Stored::Holds, Stored::Accounts];

    /// The operation that stores one more.
    fn one(self, number: u128, user: &Tenant) -> Operation {
        match self {
            Stored::Keys => put(&key(number), ""),
            Stored::Holds => create_hold(1_000 + number, 1 + number % 9, 10, 1, None).operations.remove(0),
            Stored::Accounts => {
                let ledger = user.ledger + number as u32 % 2;
                Operation::Create(NewAccount::new(account_name(number, ledger).account(ledger), ledger))
            }
        }
    }

    /// A transaction that stores one for each number.
    fn several(self, numbers: RangeInclusive<u128>, user: &Tenant) -> Transaction {
        let mut transaction = Transaction::new(TransferId(*numbers.start()), Vec::new(), Vec::new());
        for number in numbers {
            let operation = self.one(number, user);
            if let Operation::Create(new) = &operation {
                transaction.labels.push(Label::Account { ledger: new.ledger, name: account_name(number, new.ledger) });
            }
            transaction.operations.push(operation);
        }
        transaction.labels.sort();
        transaction
    }

    fn reason(self) -> Reason {
        match self {
            Stored::Keys => Reason::KeyBytesLimit,
            Stored::Holds => Reason::HoldsLimit,
            Stored::Accounts => Reason::AccountsLimit,
        }
    }

    /// How many a user alone can add: up to 88 percent of 50, which includes the ten opening accounts.
    fn share(self) -> usize {
        if matches!(self, Stored::Accounts) { 34 } else { 44 }
    }

    fn add(self, fixture: &mut LedgerFixture, number: u128, user: &Tenant) -> TransferResult {
        send(fixture, &user.grant, &self.several(number..=number, user)).result
    }

    /// Stores more until the user is refused, and returns how many.
    fn flood(self, fixture: &mut LedgerFixture, user: &Tenant) -> usize {
        (1..60).take_while(|number| self.add(fixture, *number, user) == COMMITTED).count()
    }
}

/// Two groups with room for 50 of each kind.
fn small_groups() -> (LedgerFixture, LedgerFixture) {
    let (mut g1, mut g2) = pair();
    for fixture in [&mut g1, &mut g2] {
        fixture.lead_with(2, Capacity { accounts: 50, holds: 50, key_bytes: 50 * KEY_COST, ..Capacity::default() });
    }
    (g1, g2)
}

#[test]
fn a_greedy_user_stores_most_of_a_limit_and_leaves_room_also_after_a_restart_and_a_move() {
    let greedy = tenant("greedy", 20);
    let honest = tenant("honest", 10);
    for kind in Stored::ALL {
        let (mut g1, mut g2) = small_groups();
        assert_eq!(kind.flood(&mut g1, &greedy), kind.share(), "{kind:?}");
        let check = |fixture: &mut LedgerFixture, number| {
            assert_eq!(kind.add(fixture, number, &greedy), rejected(kind.reason()), "{kind:?}");
            assert_eq!(kind.add(fixture, number + 1, &honest), COMMITTED, "{kind:?}");
            assert_eq!(send(fixture, &greedy.grant, &transaction_of(number + 2, &[pay(10, 1, 1)])).result, COMMITTED);
        };
        g1.ledger = reloaded(&mut g1);
        check(&mut g1, 60);
        // The users get other numbers in g2, which also has ten accounts of its own.
        assert_eq!(send(&mut g2, &honest.grant, &transaction_of(1, &[pay(11, 12, 1)])).result, COMMITTED);
        g2.lead_with(3, Capacity { accounts: 61, ..g2.ledger.view().capacity() });
        for shard in [0, 2] {
            move_shard(ShardId(shard), &mut g1, &mut g2);
        }
        assert_eq!(g1.ledger.view().used(), Capacity::ZERO);
        check(&mut g2, 70);
    }
}

#[test]
fn transactions_in_doubt_count_towards_a_share_until_they_abort() {
    let greedy = tenant("greedy", 20);
    for kind in Stored::ALL {
        let (mut fixture, _) = small_groups();
        let mut transaction = kind.several(1..=kind.share() as u128, &greedy);
        transaction.operations.insert(0, pay(11, 12, 1));
        let cross_txn = CrossGroupTxn::new(transaction, 1);
        assert_eq!(voted(&fixture.run_one(sent_by(&greedy.grant, cross_txn.prepare()))).0, VoteKind::Yes, "{kind:?}");
        fixture.ledger = reloaded(&mut fixture);
        assert_eq!(kind.add(&mut fixture, 60, &greedy), rejected(kind.reason()), "{kind:?}");
        assert_eq!(kind.add(&mut fixture, 61, &tenant("honest", 10)), COMMITTED, "{kind:?}");
        fixture.run_one(cross_txn.resolve(Verdict::Abort, Vec::new()));
        assert_eq!(kind.add(&mut fixture, 62, &greedy), COMMITTED, "{kind:?}");
    }
}

#[test]
fn a_user_gets_back_what_any_user_deletes_or_releases() {
    let greedy = tenant("greedy", 20);
    for (kind, end) in [
        (Stored::Keys, transaction_of(60, &[Operation::Delete(key(1))])),
        (Stored::Holds, release_hold(60, (1_001, 2, 10))),
    ] {
        let (mut fixture, _) = small_groups();
        kind.flood(&mut fixture, &greedy);
        assert_eq!(send(&mut fixture, &tenant("honest", 10).grant, &end).result, COMMITTED);
        assert_eq!(
            [61, 62].map(|number| kind.add(&mut fixture, number, &greedy)),
            [COMMITTED, rejected(kind.reason())]
        );
    }
}

#[test]
fn two_users_do_not_fill_a_group_by_overwriting_each_others_keys() {
    let greedy = tenant("greedy", 20);
    let partner = tenant("partner", 20);
    let (mut fixture, _) = small_groups();
    for number in 1..=50 {
        Stored::Keys.add(&mut fixture, number, &greedy);
        send(&mut fixture, &partner.grant, &transaction_of(100 + number, &[put(&key(number), "")]));
    }
    assert_eq!(fixture.ledger.view().used().key_bytes, 48 * KEY_COST);
    assert_eq!(Stored::Keys.add(&mut fixture, 60, &tenant("honest", 10)), COMMITTED);
    assert_eq!(
        send(&mut fixture, &partner.grant, &transaction_of(61, &[put(&key(1), "")])).result,
        COMMITTED,
        "it is its own"
    );
}

/// Sets the freeze of an account whose metadata is in g1, and a new pair of that metadata.
fn update(id: u128, frozen: Freeze, text: &str) -> Transaction {
    let metadata = |account| Key::of_account(1, account, &id.to_string()).unwrap();
    let account = (1..=10).map(AccountId).find(|account| map().shard_of_key(&metadata(*account)).0 == 0).unwrap();
    let update = Update { frozen: Some(frozen), metadata: true, ..Update::of(account, 1) };
    transaction_of(id, &[Operation::Update(update), put(&metadata(account), text)])
}

#[test]
fn a_freeze_stores_its_reason_beyond_a_share_but_freezes_do_not_take_the_room_of_others() {
    let greedy = tenant("greedy", 20);
    let honest = tenant("honest", 10);
    let (mut fixture, _) = small_groups();
    Stored::Keys.flood(&mut fixture, &greedy);
    assert_eq!(send(&mut fixture, &greedy.grant, &update(60, Freeze::No, "x")).result, rejected(Reason::KeyBytesLimit));
    let freezes = |id: &u128| send(&mut fixture, &greedy.grant, &update(*id, Freeze::All, "x")).result == COMMITTED;
    assert_eq!((61..80).take_while(freezes).count(), 2);
    assert_eq!(Stored::Keys.add(&mut fixture, 80, &honest), COMMITTED);

    // Without access control there are no shares. A freeze commits even when the keys are at their limit.
    let anonymous = Tenant { grant: Grant::UNRESTRICTED, ledger: 1 };
    let (mut fixture, _) = small_groups();
    assert_eq!(Stored::Keys.flood(&mut fixture, &anonymous), 50);
    for (id, user) in [(60, honest), (61, anonymous)] {
        assert_eq!(send(&mut fixture, &user.grant, &update(id, Freeze::All, "x")).result, COMMITTED);
    }
}

#[test]
fn nothing_rides_into_a_full_group_on_a_release_or_a_freeze() {
    let mut riders = Stored::ALL.map(|kind| kind.one(1, &tenant("greedy", 20))).to_vec();
    riders.extend([pay(1, 2, 1), put(&Key::of_account(1, AccountId(99), "reason").unwrap(), "x")]);
    for passing in [release_hold(1, (2, 1, 2)), update(1, Freeze::All, "fraud"), update(1, Freeze::Debits, "fraud")] {
        assert!(!passing.takes_memory());
        for rider in &riders {
            let mut loaded = passing.clone();
            loaded.operations.push(rider.clone());
            assert!(loaded.takes_memory(), "{loaded:?}");
        }
    }
    let mut many_pairs = update(1, Freeze::All, "");
    many_pairs.operations.extend(vec![many_pairs.operations[1].clone(); 128]);
    assert!(many_pairs.takes_memory());
    assert!(update(1, Freeze::No, "fraud").takes_memory());
    assert!(update(1, Freeze::All, &"x".repeat(5_000)).takes_memory());
}

#[test]
fn a_user_of_all_ledgers_leaves_ledgers_for_others_also_by_aborted_transactions_and_after_a_restart() {
    let manager = |name: &str| Grant::new(name.parse().unwrap(), &[UserRole::Manager], None, None).unwrap();
    let greedy = manager("greedy");
    // The first accounts of new ledgers.
    let opening = |ledgers: RangeInclusive<u32>| {
        let mut transaction = Transaction::new(TransferId((*ledgers.start()).into()), Vec::new(), Vec::new());
        for ledger in ledgers {
            let name = account_name(1, ledger);
            transaction.operations.push(Operation::Create(NewAccount::new(name.account(ledger), ledger)));
            transaction.labels.push(Label::Account { ledger, name });
        }
        transaction.labels.sort();
        transaction
    };
    let (mut fixture, _) = pair();
    for first in (1..=13).map(|thousand| thousand * 1_000) {
        assert_eq!(send(&mut fixture, &greedy, &opening(first..=first + 999)).result, COMMITTED);
    }
    let mut aborted = opening(14_000..=14_999);
    aborted.operations.insert(0, pay(11, 12, 1));
    let cross_txn = CrossGroupTxn::new(aborted, 1);
    assert_eq!(voted(&fixture.run_one(sent_by(&greedy, cross_txn.prepare()))).0, VoteKind::Yes);
    fixture.run_one(cross_txn.resolve(Verdict::Abort, Vec::new()));
    let last = opening(15_000..=15_459);
    assert_eq!(send(&mut fixture, &greedy, &last).result, COMMITTED);
    fixture.ledger = reloaded(&mut fixture);

    assert_eq!(fixture.ledger.view().ledgers_status().with_accounts, 14_460);
    assert_eq!(send(&mut fixture, &greedy, &opening(20_000..=20_000)).result, rejected(Reason::AccountsLimit));
    assert_eq!(send(&mut fixture, &greedy, &last).result, COMMITTED, "a retry");
    assert_eq!(send(&mut fixture, &greedy, &opening(14_000..=14_000)).result, COMMITTED, "the ledger is not new");
    assert_eq!(send(&mut fixture, &manager("honest"), &opening(21_000..=21_499)).result, COMMITTED);
    let honest = tenant("tenant", 30_000);
    assert_eq!(send(&mut fixture, &honest.grant, &opening(30_000..=30_001)).result, COMMITTED);
}
