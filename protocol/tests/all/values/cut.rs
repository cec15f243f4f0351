//! Questions about cuts, and their answers.

use drachma_protocol::message::cut::{
    CheckRequest, CodeTotals, CompletenessRequest, CutAnswer, CutCall, CutRequest, GroupPosition, KeysCheck,
    StateCheck, TrialBalance, TrialBalanceRequest,
};
use drachma_protocol::model::{Checksums, PeriodFence, Total};
use drachma_protocol::time::Timestamp;
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::prelude::*;

use super::moves::ownership;
use super::operations::cursor;
use super::{account_id, date, span, u32s, u64s, u128s};

pub(crate) fn timestamp() -> impl Strategy<Value = Timestamp> {
    u64s().prop_map(Timestamp)
}

pub(crate) fn fence() -> impl Strategy<Value = PeriodFence> {
    (u32s(), date()).prop_map(|(ledger, before)| PeriodFence { ledger, before })
}

pub(crate) fn call() -> impl Strategy<Value = CutCall> {
    let question = prop_oneof![
        Just(CutRequest::Now(Nothing {})),
        fence().prop_map(CutRequest::Fence),
        super::moment().prop_map(CutRequest::Reach),
        (timestamp(), cursor()).prop_map(|(cut, bookmark)| CutRequest::Check(CheckRequest { cut, bookmark })),
        (u32s(), timestamp(), cursor()).prop_map(|(ledger, cut, bookmark)| CutRequest::Sums(TrialBalanceRequest {
            ledger,
            cut,
            bookmark
        })),
        (account_id(), date())
            .prop_map(|(account, until)| CutRequest::Complete(CompletenessRequest { account, until })),
    ];
    (question, span()).prop_map(|(question, deadline)| CutCall { question, deadline })
}

pub(crate) fn answer() -> impl Strategy<Value = CutAnswer> {
    let total = || (prop_oneof![Just(0u64), u64s()], u128s()).prop_map(|(carries, low)| Total { carries, low });
    let row = (any::<u16>(), u64s(), total(), total());
    let row = row.prop_map(|(code, accounts, debits, credits)| CodeTotals { code, accounts, debits, credits });
    prop_oneof![
        (timestamp(), vec(ownership(), 0..4), cursor())
            .prop_map(|(last, shards, bookmark)| CutAnswer::Now(GroupPosition { last, shards, bookmark })),
        (timestamp(), vec(row, 0..4)).prop_map(|(cut, codes)| CutAnswer::Sums(TrialBalance { cut, codes })),
        any::<bool>().prop_map(CutAnswer::Complete),
        (
            timestamp(),
            [u128s(), u128s(), u128s()],
            proptest::option::of((u128s(), vec(super::operations::key(), 0..3)))
        )
            .prop_map(|(cut, [accounts, holds, outcomes], keys)| {
                let keys = keys.map(|(digest, changed)| KeysCheck { digest, changed });
                CutAnswer::Check(StateCheck { cut, sums: Checksums { accounts, holds, outcomes }, keys })
            }),
    ]
}
