//! Arbitrary transactions and replies.

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::model::{
    Account, AccountControls, Action, Add, AppliedUpdate, Balance, BalanceCondition, BalancesAt, CaptureHold,
    Condition, Decision, Expire, Freeze, HeldCondition, IdRecord, Key, KeyCondition, Label, LedgerDefinition,
    LedgerSetting, List, ListCursor, ListFilter, ListOf, ListPage, ListedRows, Naming, Operation, OperationReply,
    Outcome, PendingState, PendingTransfer, PlaceHold, PostedTransfer, Put, Reason, Record, RecordReply, Rejection,
    RejectionCause, ReleaseHold, Reply, Scan, ScanRows, Sides, StatementEntry, Swap, SwappedValues, Transaction,
    TxnName, Update, UpdateRecord, Value,
};
use drachma_protocol::time::{Date, DateBasis, Span};
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::client::new_account;
use super::{account_id, date, one_of, transfer, transfer_id, u32s, u64s, u128s, users};

pub(crate) fn key() -> impl Strategy<Value = Key> {
    let bytes = prop_oneof![vec(any::<u8>(), 1..40), "[a-c]{1,2}/[a-c]{0,2}".prop_map(String::into_bytes)];
    bytes.prop_map(|bytes| Key::new(bytes).expect("short enough"))
}

fn value() -> impl Strategy<Value = Value> {
    let bytes = prop_oneof![vec(any::<u8>(), 0..40), vec(any::<u8>(), 250..260)];
    prop_oneof![bytes.prop_map(|bytes| Value::new(bytes).expect("short enough")), any::<i64>().prop_map(Value::from)]
}

fn put() -> impl Strategy<Value = Put> {
    (key(), value()).prop_map(|(key, value)| Put { key, value })
}

fn delta() -> impl Strategy<Value = i64> {
    (0u32..64, any::<i64>()).prop_map(|(bits, number)| number >> bits)
}

fn balance() -> impl Strategy<Value = Balance> {
    (any::<bool>(), u128s()).prop_map(|(negative, magnitude)| Balance { negative, magnitude })
}

fn condition() -> BoxedStrategy<Condition> {
    let of_key = || (key(), option::of(value())).prop_map(|(key, value)| KeyCondition { key, value });
    let of_balance = || (account_id(), balance()).prop_map(|(account, balance)| BalanceCondition { account, balance });
    let of_held = || (account_id(), u128s()).prop_map(|(account, amount)| HeldCondition { account, amount });
    prop_oneof![
        of_key().prop_map(Condition::Is),
        of_key().prop_map(Condition::IsNot),
        of_balance().prop_map(Condition::AtLeast),
        of_balance().prop_map(Condition::AtMost),
        of_balance().prop_map(Condition::AvailableAtLeast),
        of_balance().prop_map(Condition::AvailableAtMost),
        of_held().prop_map(Condition::HeldAtLeast),
        of_held().prop_map(Condition::HeldAtMost),
        of_held().prop_map(Condition::PendingDebitsAtLeast),
        of_held().prop_map(Condition::PendingDebitsAtMost),
        account_id().prop_map(Condition::NoHolds),
        txn_name().prop_map(Condition::Committed),
        one_of(Reason::ALL).prop_map(|reason| match reason {
            // A client may not give these.
            Reason::HoldsLimit | Reason::Frozen | Reason::PeriodClosed | Reason::NoFloor =>
                Condition::Never(Reason::Other),
            reason => Condition::Never(reason),
        }),
    ]
    .boxed()
}

pub(crate) fn txn_name() -> BoxedStrategy<TxnName> {
    "[a-z][a-zA-Z0-9_.:=-]{0,40}".prop_map(|text| text.parse().unwrap()).boxed()
}

fn label() -> BoxedStrategy<Label> {
    (txn_name(), u32s(), option::of(0u8..39))
        .prop_map(|(name, number, scale)| match scale {
            None => Label::Account { ledger: number, name: name.as_str().parse().unwrap() },
            Some(scale) => Label::Ledger(LedgerDefinition { name: name.as_str().parse().unwrap(), number, scale }),
        })
        .boxed()
}

pub(crate) fn rejection() -> BoxedStrategy<Rejection> {
    let blame = prop_oneof![
        account_id().prop_map(RejectionCause::Account),
        u32s().prop_map(RejectionCause::Condition),
        u32s().prop_map(RejectionCause::Operation),
    ];
    (one_of(Reason::ALL), option::of(blame)).prop_map(|(reason, blame)| Rejection { reason, blame }).boxed()
}

pub(crate) fn decision() -> BoxedStrategy<Decision> {
    (option::of(rejection()), date()).prop_map(|(rejection, at)| Decision::of(rejection, at)).boxed()
}

prop_compose! {
    pub(super) fn controls()(
        overdraft_limit in u128s(),
        frozen in one_of(Freeze::ALL),
        closed_before in date()
    ) -> AccountControls {
        AccountControls { overdraft_limit, frozen, closed_before }
    }
}

fn update() -> BoxedStrategy<Update> {
    let drawn = (account_id(), u32s(), controls(), any::<[bool; 5]>(), one_of(LedgerSetting::ALL));
    let update = drawn.prop_map(|(account, ledger, controls, [limits, freezes, closes, metadata, forced], setting)| {
        let overdraft_limit = limits.then_some(controls.overdraft_limit);
        let frozen = freezes.then_some(controls.frozen);
        let closed_before = (closes && !forced).then_some(controls.closed_before);
        let setting = (closes && metadata).then_some(setting);
        Update { account, ledger, overdraft_limit, frozen, closed_before, metadata, forced, setting }
    });
    update.boxed()
}

pub(super) fn updated() -> BoxedStrategy<AppliedUpdate> {
    (update(), controls()).prop_map(|(update, before)| update.applied_to(before)).boxed()
}

pub(crate) fn operation() -> BoxedStrategy<Operation> {
    prop_oneof![
        transfer().prop_map(Operation::Transfer),
        put().prop_map(Operation::Put),
        key().prop_map(Operation::Delete),
        put().prop_map(Operation::Append),
        (key(), delta()).prop_map(|(key, delta)| Operation::Add(Add { key, delta })),
        (key(), key()).prop_map(|(left, right)| Operation::Swap(Swap { left, right })),
        key().prop_map(Operation::Get),
        (key(), option::of(key()), u32s()).prop_map(|(from, to, limit)| Operation::Scan(Scan { from, to, limit })),
        account_id().prop_map(Operation::Read),
        (transfer(), option::of(u64s().prop_map(Span)))
            .prop_map(|(transfer, timeout)| Operation::Hold(PlaceHold { transfer, timeout })),
        post().prop_map(|capture| Operation::Capture(capture.into())),
        ending().prop_map(|(id, pending, debit, credit)| Operation::Release(ReleaseHold {
            id,
            pending,
            debit,
            credit
        })),
        account_id().prop_map(Operation::Close),
        account_id().prop_map(Operation::Open),
        update().prop_map(Operation::Update),
        list().prop_map(Operation::List),
        new_account().prop_map(Operation::Create),
        (transfer_id(), account_id(), 0..4).prop_map(|(id, first, kind)| match kind {
            0 => Operation::Record(TxnId { id, first }),
            1 => Operation::ReadHold(TxnId { id, first }),
            2 => Operation::Outcome(TxnId { id, first }),
            _ => Operation::Label(first),
        }),
    ]
    .boxed()
}

fn post() -> impl Strategy<Value = CaptureHold> {
    let data = (option::of(any::<u16>()), option::of(u128s()), option::of(u64s()), option::of(u32s()));
    (ending(), option::of(u128s()), data, u64s()).prop_map(|((id, pending, debit, credit), amount, data, date)| {
        let (code, user_data_128, user_data_64, user_data_32) = data;
        let effective_at = Date(date);
        CaptureHold {
            id,
            pending,
            debit,
            credit,
            amount,
            code,
            user_data_128,
            user_data_64,
            user_data_32,
            effective_at,
        }
    })
}

pub(crate) fn cursor() -> impl Strategy<Value = ListCursor> {
    vec(any::<u8>(), 1..=ListCursor::LIMIT).prop_map(|bytes| ListCursor::new(&bytes).unwrap())
}

fn list() -> BoxedStrategy<List> {
    let of = prop_oneof![
        account_id().prop_map(ListOf::Account),
        any::<u16>().prop_map(ListOf::Code),
        u128s().prop_map(ListOf::UserData128),
        u64s().prop_map(ListOf::UserData64),
        u32s().prop_map(ListOf::UserData32),
        account_id().prop_map(ListOf::Pending),
        account_id().prop_map(ListOf::Balances),
        account_id().prop_map(ListOf::Updates),
        transfer_id().prop_map(ListOf::Id),
        (account_id(), one_of(DateBasis::ALL), u32s(), any::<Option<u16>>(), 0..7).prop_map(
            |(account, dated, ledger, code, kind)| {
                match kind {
                    0 => ListOf::Entries((account, dated)),
                    1 => ListOf::BalanceAt((account, dated)),
                    2 => ListOf::Open(account),
                    3 => ListOf::PendingWith(account.0),
                    4 => ListOf::Accounts((ledger, code)),
                    5 => ListOf::Ledgers(Nothing {}),
                    _ => ListOf::Effective(ListFilter { account: Some(account), code, ..ListFilter::default() }),
                }
            }
        ),
        (option::of(account_id()), option::of(u32s()), transfer()).prop_map(|(account, ledger, like)| {
            let code = Some(like.code);
            let user_data_128 = like.user_data_128;
            let user_data_64 = like.user_data_64;
            ListOf::Matching(ListFilter {
                account,
                ledger,
                code,
                user_data_128,
                user_data_64,
                user_data_32: like.user_data_32,
            })
        }),
    ];
    let times = (option::of(date()), option::of(date()));
    (of, any::<bool>(), times, option::of(cursor()), u32s())
        .prop_map(|(of, newest, (since, until), from, limit)| List { of, newest, since, until, from, limit })
        .boxed()
}

fn listed() -> BoxedStrategy<ListPage> {
    let pending = (transfer(), u64s(), u128s()).prop_map(|(transfer, timeout, posted)| PendingTransfer {
        transfer,
        sides: Sides::Credit,
        made_at: Date(3),
        timeout: Some(Span(timeout)),
        expires_at: Some(Date(timeout)),
        state: PendingState::Posted,
        ended_at: Some(Date(timeout)),
        posted,
        begun_by: TxnId::from(&transfer),
        ended_by: (posted > 0).then_some(TxnId::default()),
    });
    let posted = (transfer(), u64s()).prop_map(|(transfer, at)| PostedTransfer {
        transfer,
        sides: Sides::Both,
        posted_at: Date(at),
        transaction: None,
    });
    let balances =
        (account_id(), transfer_id(), u128s(), u64s()).prop_map(|(account, transfer, total, at)| BalancesAt {
            account,
            transfer,
            at: Date(at),
            debits_pending: total,
            debits_posted: 1,
            credits_pending: 0,
            credits_posted: total,
        });
    let kept = option::of(transfer());
    let states = option::of(one_of(PendingState::ALL));
    let recorded =
        (transfer_id(), account_id(), u64s(), kept, states).prop_map(|(id, first, at, transfer, state)| IdRecord {
            txn: TxnId { id, first },
            outcome: Outcome::Committed,
            at: Date(at),
            transfer,
            state,
            blame: None,
            transaction: None,
        });
    let entry = (transfer(), date(), any::<bool>()).prop_map(|(posted, at, is_debit)| StatementEntry {
        at,
        effective_at: posted.effective_at,
        transfer: posted.id,
        transaction: is_debit.then(|| TxnId::from(&posted)),
        other: posted.credit,
        is_debit,
        amount: posted.amount,
        code: posted.code,
        debits_posted: posted.user_data_128,
        credits_posted: posted.amount,
    });
    let definition = |label| if let Label::Ledger(definition) = label { Some(definition) } else { None };
    let updated = (updated(), date(), super::txn(), users()).prop_map(|(updated, at, transaction, by)| UpdateRecord {
        updated,
        at,
        transaction,
        by: by.into_iter().flatten().next(),
    });
    let rows = prop_oneof![
        vec(updated, 0..4).prop_map(ListedRows::Updates).boxed(),
        vec(entry, 0..4).prop_map(ListedRows::Entries).boxed(),
        vec((new_account().prop_map(Account::from), option::of(label())), 0..4).prop_map(ListedRows::Accounts).boxed(),
        vec(label(), 0..4)
            .prop_map(move |all| ListedRows::Ledgers(all.into_iter().filter_map(definition).collect()))
            .boxed(),
        vec(posted, 0..4).prop_map(ListedRows::Posted).boxed(),
        vec(pending, 0..4).prop_map(ListedRows::Pending).boxed(),
        vec(balances, 0..4).prop_map(ListedRows::Balances).boxed(),
        vec(recorded, 0..4).prop_map(ListedRows::Recorded).boxed(),
    ];
    (rows, option::of(cursor()), users()).prop_map(|(rows, next, by)| ListPage { rows, next, by }).boxed()
}

fn ending() -> impl Strategy<Value = (TransferId, TransferId, AccountId, AccountId)> {
    (transfer_id(), transfer_id(), account_id(), account_id())
}

/// A valid transaction.
pub(crate) fn transaction() -> BoxedStrategy<Transaction> {
    let naming = (txn_name(), vec(u32s(), 0..3), vec(any::<u8>(), 0..9)).prop_map(|(name, ledgers, note)| Naming {
        refund: None,
        name,
        ledgers,
        note: note.into(),
    });
    let labels = vec(label(), 0..2);
    let drawn = (transfer_id(), vec(condition(), 0..4), vec(operation(), 0..6), labels, option::of(naming));
    drawn
        .prop_filter_map("a transaction with a fault", |(id, conditions, operations, labels, naming)| {
            let raw = Transaction { labels, ..Transaction::new(id, conditions, operations) };
            let transaction = naming.into_iter().fold(raw, Transaction::named);
            transaction.validation_error().is_none().then_some(transaction)
        })
        .boxed()
}

pub(crate) fn action() -> BoxedStrategy<Action> {
    let expire = ending().prop_map(|(id, pending, debit, credit)| Expire { id, pending, debit, credit });
    prop_oneof![transfer().prop_map(Action::from), transaction().prop_map(Action::from), expire.prop_map(Action::from)]
        .boxed()
}

pub(crate) fn row() -> impl Strategy<Value = (Key, Value)> {
    (key(), value())
}

pub(crate) fn reply() -> BoxedStrategy<Reply> {
    let account =
        (account_id(), u128s()).prop_map(|(id, credits_posted)| Account { id, credits_posted, ..Account::default() });
    prop_oneof![
        Just(Reply::Done(Nothing {})),
        option::of(value()).prop_map(Reply::Value),
        account.prop_map(Reply::Account),
        (vec(row(), 0..4), option::of(key())).prop_map(|(rows, next)| Reply::Rows(ScanRows { rows, next })),
        delta().prop_map(Reply::Number),
        u64s().prop_map(Reply::Length),
        (option::of(value()), option::of(value()))
            .prop_map(|(left, right)| Reply::Swapped(SwappedValues { left, right })),
        listed().prop_map(Reply::Listed),
        listed().prop_map(|listed| match listed.rows {
            ListedRows::Pending(rows) => Reply::Hold(rows.first().copied().map(Box::new)),
            ListedRows::Recorded(rows) => Reply::Recorded(rows.first().copied().map(Box::new)),
            _ => Reply::Later(Nothing {}),
        }),
        option::of(label()).prop_map(Reply::Label),
        (transaction(), decision(), users()).prop_map(|(transaction, decision, by)| {
            Reply::Record(match Record::of(&transaction, decision) {
                Some(record) => RecordReply::Found(Box::new(record), by.into_iter().flatten().next()),
                None if by.is_empty() => RecordReply::Absent,
                None => RecordReply::Hidden,
            })
        }),
    ]
    .boxed()
}

pub(crate) fn answered() -> impl Strategy<Value = OperationReply> {
    (u32s(), reply()).prop_map(|(operation, reply)| OperationReply { operation, reply })
}
