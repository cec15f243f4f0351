//! The calls of reports, and their answers.

use drachma_protocol::message::report::{
    BeyondPass, LinesPage, PageLine, PostingsPass, ReportAnswer, ReportCall, ReportPageRequest, ReportPass, SortedPage,
    SortedPass,
};
use drachma_protocol::model::{AccountName, AccountSelector, GroupBy, Grouping, LineKey, Total, Turnover};
use drachma_protocol::time::DateBasis;
use drachma_protocol::wire::codec::Nothing;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::client::account;
use super::cut::timestamp;
use super::operations::cursor;
use super::{account_id, date, one_of, u16s, u32s, u64s, u128s};

fn name() -> impl Strategy<Value = AccountName> {
    u16s().prop_map(|number| format!("-a:{number}").parse().unwrap())
}

fn selector() -> impl Strategy<Value = AccountSelector> {
    (option::of(Just("a:*".parse().unwrap())), option::of(u16s()))
        .prop_map(|(pattern, code)| AccountSelector { pattern, code })
}

fn grouping() -> BoxedStrategy<Grouping> {
    let by = prop_oneof![Just(GroupBy::Chart), Just(GroupBy::Code), (1..=u8::MAX).prop_map(GroupBy::Name)];
    (by, selector(), vec(selector(), 0..3), option::of(any::<u8>()))
        .prop_map(|(by, AccountSelector { pattern, .. }, chart, only)| Grouping { by, pattern, chart, only })
        .boxed()
}

pub(crate) fn call() -> BoxedStrategy<ReportCall> {
    let pass = prop_oneof![
        grouping().prop_map(ReportPass::Accounts),
        (grouping(), vec((u64s(), u64s()), 0..3))
            .prop_map(|(grouping, readings)| ReportPass::Beyond(BeyondPass { grouping, readings })),
        (grouping(), one_of(DateBasis::ALL), date(), option::of(date()), any::<bool>(), any::<Option<u16>>()).prop_map(
            |(grouping, dated, since, until, with_later, code)| {
                ReportPass::Postings(PostingsPass { grouping, dated, since, until, with_later, code })
            }
        ),
        (selector(), option::of(name()), option::of(name()), u32s()).prop_map(|(selector, after, before, limit)| {
            ReportPass::Sorted(SortedPass { selector, after, before, limit })
        }),
    ];
    let page = (u32s(), timestamp(), cursor(), pass, u64s()).prop_map(|(ledger, cut, bookmark, pass, from)| {
        ReportCall::Page(Box::new(ReportPageRequest { ledger, cut, bookmark, pass, from }))
    });
    prop_oneof![u32s().prop_map(ReportCall::Names), page].boxed()
}

pub(crate) fn answer() -> BoxedStrategy<ReportAnswer> {
    let key = prop_oneof![
        any::<u8>().prop_map(LineKey::Chart),
        u16s().prop_map(LineKey::Code),
        name().prop_map(|name| LineKey::Name(name.to_string())),
        Just(LineKey::Unassigned),
    ];
    let line = (key, u64s(), u128s()).prop_map(|(key, carries, low)| {
        let all = Turnover { debits: Total { carries, low }, credits: low.into() };
        PageLine { key, all, during: Turnover::default() }
    });
    prop_oneof![
        Just(ReportAnswer::Loaded(Nothing {})),
        Just(ReportAnswer::Loading(Nothing {})),
        (vec(line, 0..3), option::of(u64s()), u64s())
            .prop_map(|(lines, next, posted)| ReportAnswer::Lines(LinesPage { lines, next, posted })),
        (vec((name(), account()), 0..3), option::of(u64s()))
            .prop_map(|(accounts, next)| ReportAnswer::Sorted(SortedPage { accounts, next })),
        Just(ReportAnswer::NoMemory(Nothing {})),
        account_id().prop_map(ReportAnswer::Missing),
    ]
    .boxed()
}
