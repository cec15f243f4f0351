//! Tests who may request and record the closing of a period, and when.

use drachma_protocol::model::{
    AccountSelector, AccountType, Chart, ChartLine, ClosingRequest, LEDGERS_LIMIT, LedgerDefinition, PeriodFence,
    Transaction, UserRole,
};
use drachma_protocol::stream::closing::KeptClosing;

use super::*;

impl LedgerFixture {
    fn transact_as(&mut self, by: &Grant, transaction: &Transaction) -> TransferResult {
        keys::done(&self.run_one(sent_by(by, keys::command(transaction)))).expect("it does not wait").result
    }

    /// Sends a transaction as the cluster's closer.
    pub(super) fn record_closing(&mut self, transaction: &Transaction) -> TransferResult {
        self.transact_as(&Grant::of_closer(None), transaction)
    }

    fn request_closing(&mut self, id: u128, request: &ClosingRequest) -> TransferResult {
        self.transact_as(&Grant::UNRESTRICTED, &request.transaction(TransferId(id)))
    }
}

/// A group with all shards and the ledger 978, at the date 100.
pub(super) fn with_ledger() -> LedgerFixture {
    let map = ShardMap::new(Layout::hash(1), vec![G1]);
    let mut fixture =
        LedgerFixture::bootstrap(FORMAT, Ledger::new(7, &Genesis { map, ..genesis(G1, LedgerLimits::default()) }));
    let definition = LedgerDefinition { name: "EUR".parse().unwrap(), number: 978, scale: 2 };
    fixture.committed(&Transaction::define(TransferId(1), definition));
    fixture.time = 100;
    fixture
}

fn before(date: u64) -> ClosingRequest {
    ClosingRequest { fence: PeriodFence { ledger: 978, before: Date(date) }, by: None, chart: None }
}

fn record(id: u128, request: &ClosingRequest) -> Transaction {
    request.record(TransferId(id), KeptClosing::new(request.fence, None).put())
}

#[test]
fn no_client_records_a_closing_or_forges_its_request() {
    let mut fixture = with_ledger();
    assert_eq!(fixture.request_closing(2, &before(50)), COMMITTED);
    fixture.fence(before(50).fence);
    let namesake = Grant::new("cluster".parse().unwrap(), &[UserRole::Manager], None, None).unwrap();
    for by in [Grant::UNRESTRICTED, namesake] {
        let own = ClosingRequest { by: by.user().cloned(), ..before(60) };
        let overwriting = Transaction { conditions: Vec::new(), ..own.transaction(TransferId(3)) };
        let in_another_name = ClosingRequest { by: "clerk".parse().ok(), ..own }.transaction(TransferId(4));
        for forged in [overwriting, in_another_name, record(5, &before(50)), before(50).fence.record(TransferId(6))] {
            assert_eq!(fixture.transact_as(&by, &forged), TransferResult::Denied, "{forged:?}");
        }
    }
    assert_eq!(fixture.ledger.timeline().closings(), [before(50)]);
}

#[test]
fn a_ledger_has_one_closing_at_a_time_and_a_late_record_leaves_the_next_alone() {
    let mut fixture = with_ledger();
    assert_eq!(fixture.request_closing(2, &before(101)), rejected(Reason::Overflow));
    assert_eq!(fixture.request_closing(3, &before(50)), COMMITTED);
    assert_eq!(fixture.request_closing(4, &before(60)), rejected(Reason::Condition));
    assert_eq!(fixture.record_closing(&record(5, &before(50))), rejected(Reason::Overflow), "it has no fence");
    fixture.fence(before(50).fence);
    assert_eq!(fixture.record_closing(&record(6, &before(50))), COMMITTED);
    assert_eq!(fixture.ledger.timeline().closings(), []);

    assert_eq!(fixture.request_closing(7, &before(50)), rejected(Reason::PeriodClosed));
    assert_eq!(fixture.request_closing(8, &before(60)), COMMITTED);
    assert_ne!(fixture.record_closing(&record(9, &before(50))), COMMITTED);
    assert_eq!(fixture.ledger.timeline().closings(), [before(60)]);
}

#[test]
fn an_accepted_closing_finishes_after_a_new_chart_and_in_a_full_group() {
    let selector = AccountSelector { pattern: None, code: Some(1) };
    let chart = Chart::new(vec![ChartLine { label: "Cash".to_owned(), kind: AccountType::Asset, selector }]).unwrap();
    let with_chart = ClosingRequest { chart: Some(chart.to_value()), ..before(60) };
    let mut fixture = with_ledger();
    assert_eq!(fixture.request_closing(2, &with_chart), rejected(Reason::Condition), "it is not the ledger's chart");
    assert_eq!(fixture.request_closing(3, &before(50)), COMMITTED);
    fixture.committed(&chart.put(TransferId(4), 978));
    fixture.lead_with(2, Capacity { key_bytes: 1, ..Capacity::default() });
    fixture.fence(before(50).fence);
    assert_eq!(fixture.record_closing(&record(5, &before(50))), COMMITTED);
    assert_eq!(fixture.request_closing(6, &with_chart), rejected(Reason::KeyBytesLimit));
}

#[test]
fn the_limit_on_ledgers_refuses_a_new_closing_but_never_stops_an_accepted_one() {
    let fill = |fixture: &mut LedgerFixture| {
        let fence = |ledger| Command::Fence(PeriodFence { ledger, before: Date(1) });
        fixture.run((1_000..).take(LEDGERS_LIMIT).map(fence).collect::<Vec<_>>());
    };
    let mut late = with_ledger();
    fill(&mut late);
    assert_eq!(late.request_closing(2, &before(50)), rejected(Reason::AccountsLimit));

    let mut overtaken = with_ledger();
    assert_eq!(overtaken.request_closing(2, &before(50)), COMMITTED);
    fill(&mut overtaken);
    overtaken.fence(before(50).fence);
    assert_eq!(overtaken.record_closing(&record(3, &before(50))), COMMITTED);
    assert_eq!(overtaken.request_closing(4, &before(60)), COMMITTED);
}

#[test]
fn a_manager_of_all_ledgers_leaves_an_eighth_of_the_closed_ledgers_to_tenants() {
    let manager = |ledgers| Grant::new("clerk".parse().unwrap(), &[UserRole::Manager], ledgers, None).unwrap();
    let request = ClosingRequest { by: "clerk".parse().ok(), ..before(50) };
    let with_fences = |count| {
        let mut fixture = with_ledger();
        let fence = |ledger| Command::Fence(PeriodFence { ledger, before: Date(1) });
        fixture.run((1_000..).take(count).map(fence).collect::<Vec<_>>());
        fixture
    };
    let first = request.transaction(TransferId(2));
    let mut below = with_fences(14_335);
    assert_eq!(below.transact_as(&manager(None), &first), COMMITTED);
    below.run([Command::Fence(PeriodFence { ledger: 999, before: Date(1) })]);
    assert_eq!(below.transact_as(&manager(None), &first), COMMITTED, "a retry");

    let mut full = with_fences(14_336);
    assert_eq!(full.ledger.view().ledgers_status().with_closings, 14_336);
    assert_eq!(full.transact_as(&manager(None), &first), rejected(Reason::AccountsLimit));
    assert_eq!(full.transact_as(&manager(Some(vec![978])), &request.transaction(TransferId(3))), COMMITTED);
}

#[test]
fn a_closing_continues_the_last_one_unless_the_present_is_nearer() {
    let mut fixture = with_ledger();
    for date in [10, 20] {
        assert_eq!(fixture.request_closing(date.into(), &before(date)), COMMITTED);
        fixture.fence(before(date).fence);
        assert_eq!(fixture.record_closing(&record(u128::from(date) + 1, &before(date))), COMMITTED);
    }
    let earlier = |date| fixture.ledger.timeline().with_earlier_closing(before(date)).earlier.map(|(key, _)| key);
    assert_eq!([30, 90].map(earlier), [Some(before(20).fence.key()), None]);
}
