//! The calls of the change stream, and their answers.

use drachma_protocol::ids::{ClusterId, Epoch, ShardId};
use drachma_protocol::message::changes::{
    ChangesAnswer, ChangesCall, KeysRequest, ListedRecord, RecordsPage, RecordsRequest, ReplicaWatermark, RowsPage,
    RowsRequest, ShardKeys, StreamOrigin,
};
use drachma_protocol::model::{
    AccountClosure, Change, ChangeContent, ChangeFilter, KeyParts, OutcomeChange, Posting, PostingKind, RecordFilter,
    Sides, Tag, Transition,
};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::time::{Date, DateBasis};
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::cut::timestamp;
use super::operations::{cursor, decision, key, row, updated};
use super::{account_id, bytes, moment, one_of, transfer, txn, u16s, u32s, u64s, u128s};

prop_compose! {
    fn filter()(
        of_ledger in any::<bool>(),
        ledger in option::of(u32s()),
        account in option::of(account_id()),
        code in option::of(u16s()),
        keys in option::of(bytes()),
    ) -> ChangeFilter {
        ChangeFilter { of_ledger, ledger, account, code, keys }
    }
}

prop_compose! {
    fn record_filter()(
        ledger in option::of(u32s()),
        tags in vec(u32s().prop_map(Tag), 0..3),
        is_committed in option::of(any::<bool>()),
        since in option::of(u64s().prop_map(Date)),
        until in option::of(u64s().prop_map(Date)),
        dated in one_of(DateBasis::ALL),
        amounts in option::of((u128s(), u128s())),
    ) -> RecordFilter {
        RecordFilter { ledger, tags, is_committed, since, until, dated, amounts }
    }
}

pub(crate) fn call() -> BoxedStrategy<ChangesCall> {
    let rows = (u64s().prop_map(Epoch), timestamp(), timestamp(), filter(), option::of(cursor()), proptest::bool::ANY);
    let keys = (u16s().prop_map(ShardId), option::of(key()), timestamp());
    prop_oneof![
        Just(ChangesCall::Origin(Nothing {})),
        Just(ChangesCall::Watermark(Nothing {})),
        rows.prop_map(|(epoch, since, until, filter, position, needs_all_rights)| {
            ChangesCall::Rows(RowsRequest { epoch, since, until, filter, position, needs_all_rights })
        }),
        keys.prop_map(|(shard, from, mark)| ChangesCall::Keys(KeysRequest { shard, from, watermark: mark })),
        (u64s().prop_map(Epoch), timestamp(), timestamp(), record_filter(), u32s(), option::of(cursor())).prop_map(
            |(epoch, since, until, filter, limit, position)| {
                ChangesCall::Records(RecordsRequest { epoch, since, until, filter, limit, position })
            }
        ),
    ]
    .boxed()
}

fn change() -> BoxedStrategy<Change> {
    let what = prop_oneof![
        (transfer(), one_of(Sides::ALL), one_of(PostingKind::ALL))
            .prop_map(|(transfer, sides, kind)| ChangeContent::Posted(Posting { transfer, sides, kind })),
        (txn(), decision(), option::of(transfer()), option::of(bytes())).prop_map(|(id, decided, content, record)| {
            let digest = content.map(|content| content.digest());
            ChangeContent::Outcome(Box::new(OutcomeChange {
                id,
                outcome: decided.outcome,
                digest,
                blame: decided.blame,
                record,
            }))
        }),
        (account_id(), u32s(), any::<bool>()).prop_map(|(account, ledger, is_closed)| {
            ChangeContent::Transition(Box::new(Transition::Switched(AccountClosure { account, ledger, is_closed })))
        }),
        updated().prop_map(|update| ChangeContent::Transition(Box::new(Transition::Updated(update)))),
        (row(), any::<bool>()).prop_map(|((key, value), is_set)| ChangeContent::Key((key, is_set.then_some(value)))),
    ];
    let by = option::of(Just("shop".parse().unwrap()));
    (moment(), txn(), by, what).prop_map(|(at, txn, by, what)| Change { at, txn, by, what }).boxed()
}

pub(crate) fn answer() -> BoxedStrategy<ChangesAnswer> {
    let origin =
        (u16s().prop_map(Layout::hash), u64s(), u128s(), vec((u128s().prop_map(ClusterId), timestamp()), 0..3));
    let listed =
        (timestamp(), txn(), bytes()).prop_map(|(timestamp, txn, record)| ListedRecord { timestamp, txn, record });
    let mark = (any::<u8>(), u64s().prop_map(Epoch), u64s(), moment(), timestamp());
    prop_oneof![
        origin.prop_map(|(layout, accounts, initial_balance, ancestors)| {
            ChangesAnswer::Origin(StreamOrigin { layout, accounts, initial_balance, ancestors })
        }),
        mark.prop_map(|(level, epoch, holdings, mark, last)| {
            ChangesAnswer::Watermark(ReplicaWatermark {
                format_version: level,
                epoch,
                ownership_checksum: holdings,
                watermark: mark,
                last,
            })
        }),
        (vec(change(), 0..4), cursor(), any::<bool>(), option::of(timestamp()), timestamp(), option::of(key()))
            .prop_map(|(rows, position, is_last, trimmed, examined, lost)| ChangesAnswer::Rows(RowsPage {
                rows,
                position,
                is_last,
                trimmed,
                examined,
                lost: lost.as_ref().map(KeyParts::of).unwrap_or_default()
            })),
        (vec(row(), 0..3), option::of(key()), timestamp())
            .prop_map(|(rows, next, last)| ChangesAnswer::Keys(ShardKeys { rows, next, last })),
        (vec(listed, 0..3), timestamp(), option::of(cursor()))
            .prop_map(|(rows, searched, position)| ChangesAnswer::Records(RecordsPage { rows, searched, position })),
    ]
    .boxed()
}
