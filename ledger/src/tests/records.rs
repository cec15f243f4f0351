//! Tests the search for records, on logs with runs of four rows.

use std::collections::BTreeMap;

use drachma_protocol::message::changes::{ChangesAnswer, ChangesCall, RecordsPage, RecordsRequest};
use drachma_protocol::message::client::RefusalReason;
use drachma_protocol::model::{
    ChangeContent, ListCursor, Naming, Operation, Record, RecordFilter, Tag, TxnName, UserRole,
};
use drachma_protocol::time::{DateBasis, Timestamp};

use super::keys::{key_of, pay, put};
use super::moving::{S0, move_quickly};
use super::names::{named, run, user};
use super::*;

const ALL: &Grant = &Grant::UNRESTRICTED;

fn small(group: GroupId) -> LedgerFixture {
    LedgerFixture::bootstrap(FORMAT, Ledger::with_parts(3, &genesis(group, LedgerLimits::default()), 1))
}

fn at_home(name: &str, account: u128) -> TxnName {
    format!("{name}@~{account}").parse().unwrap()
}

/// Adds named payments among three accounts from `first` on. Some are rejected, and some have an effective date.
fn write(fixture: &mut LedgerFixture, first: u128, count: u64) {
    for _ in 0..count {
        fixture.time += 10;
        let number = u128::from(fixture.time / 10);
        let transfer = move_money(0, first + number % 3, first + (number + 1) % 3, 1 + number % 7);
        let effective_at = Date(if number.is_multiple_of(5) { 7 } else { 0 });
        let operations = [Operation::Transfer(Transfer { effective_at, ..transfer })];
        run(fixture, &named(&at_home(&format!("n{}", fixture.time), first), &[], &operations));
    }
    fixture.run_tasks();
}

fn question(fixture: &LedgerFixture, filter: &RecordFilter) -> RecordsRequest {
    let epoch = fixture.ledger.view().map().epoch;
    let until = fixture.ledger.timeline().watermark().timestamp;
    RecordsRequest { epoch, since: Timestamp(0), until, filter: filter.clone(), limit: 3, position: None }
}

fn ask(fixture: &LedgerFixture, question: &RecordsRequest, by: &Grant) -> Result<RecordsPage, RefusalReason> {
    let call = ChangesCall::Records(question.clone());
    match fixture.ledger.changes(&call, by, &genesis(G1, LedgerLimits::default()), 16)? {
        ChangesAnswer::Records(page) => Ok(page),
        other => panic!("{other:?}"),
    }
}

/// Reads all pages, and checks each against the change stream. Returns the number of records, and how far each page
/// got.
fn search(fixture: &LedgerFixture, filter: &RecordFilter, by: &Grant) -> (usize, Vec<Timestamp>) {
    let mut expected = BTreeMap::new();
    for row in fixture.ledger.timeline().changes(Default::default()) {
        let ChangeContent::Outcome(decided) = row.what else { continue };
        let is_wanted = |record: &Record| record.is_listed_for(by) && filter.selects(record);
        if decided.decode_record().as_ref().is_some_and(is_wanted) {
            expected.insert((row.at.timestamp, row.txn), decided.record);
        }
    }
    let mut question = question(fixture, filter);
    let mut found = BTreeMap::new();
    let mut reached = Vec::new();
    loop {
        let page = ask(fixture, &question, by).unwrap();
        assert!(page.rows.len() <= 3 && reached.len() < 1000);
        for row in page.rows {
            assert_eq!(found.insert((row.timestamp, row.txn), Some(row.record)), None, "{filter:?}");
        }
        let above = (page.searched, TxnId::default())..;
        assert!(found.range(above.clone()).eq(expected.range(above)), "{filter:?} from {:?} on", page.searched);
        reached.push(page.searched);
        question.position = page.position;
        if question.position.is_none() {
            assert_eq!(page.searched, Timestamp(0));
            return (found.len(), reached);
        }
    }
}

fn tagged(tags: &[Tag]) -> RecordFilter {
    RecordFilter { tags: tags.to_vec(), ..RecordFilter::default() }
}

fn account(number: u128) -> Tag {
    Tag::of_account(AccountId(number))
}

/// Checks every kind of filter, each of which must select something. Returns the number of all records.
fn check(fixtures: [&LedgerFixture; 2]) -> usize {
    let all = RecordFilter::default;
    let count = |filter: &RecordFilter| fixtures.iter().map(|fixture| search(fixture, filter, ALL).0).sum::<usize>();
    for filter in [
        tagged(&[account(2)]),
        tagged(&[account(2), Tag::of_text("n100")]),
        RecordFilter { ledger: Some(1), is_committed: Some(true), ..all() },
        RecordFilter { is_committed: Some(false), ..all() },
        RecordFilter { since: Some(Date(100)), until: Some(Date(300)), ..all() },
        RecordFilter { until: Some(Date(8)), dated: DateBasis::Effective, ..all() },
        RecordFilter { amounts: Some((3, 4)), ..all() },
    ] {
        assert!((1..count(&all())).contains(&count(&filter)), "{filter:?}");
    }
    count(&all())
}

#[test]
fn records_come_by_timestamp_before_and_after_a_move() {
    let mut g1 = small(G1);
    let mut g2 = small(G2);
    write(&mut g1, 1, 40);
    write(&mut g2, 11, 41);
    run(&mut g1, &named(&at_home("poor", 1), &[], &[pay(1, 2, 99)]));
    assert_eq!(check([&g1, &g2]), 82);
    for (fixture, first) in [(&mut g1, 1), (&mut g2, 11)] {
        write(fixture, first, 30);
    }
    assert_eq!(check([&g1, &g2]), 142);
    move_quickly(S0, &mut g1, &mut g2);
    write(&mut g2, 11, 2);
    assert_eq!((check([&g1, &g2]), search(&g1, &RecordFilter::default(), ALL).0), (144, 0));
}

#[test]
fn a_tag_saves_the_scan_and_a_record_may_have_more_tags_than_a_row() {
    let mut fixture = small(G1);
    write(&mut fixture, 1, 3);
    // This record has so many tags that its rows span two runs.
    let ledgers: Vec<_> = (1..150).collect();
    let name = at_home("many", 1);
    run(&mut fixture, &named(&name, &[], &[pay(1, 2, 1)]).named(Naming { ledgers, ..name.into() }));
    assert_eq!(fixture.ledger.history.records().len(), 6);
    for number in (2..150).step_by(7) {
        assert_eq!(search(&fixture, &tagged(&[Tag::of_ledger(number), Tag::of_text("many")]), ALL).0, 1);
    }
    write(&mut fixture, 1, 100);
    let by_tag = tagged(&[Tag::of_text("none")]);
    let by_scan = RecordFilter { amounts: Some((0, 0)), ..tagged(&[]) };
    let [by_tag, by_scan] = [by_tag, by_scan].map(|filter| search(&fixture, &filter, ALL).1.len());
    assert!(3 * by_tag < by_scan, "{by_tag} and {by_scan} pages");
}

#[test]
fn a_tenant_neither_gets_nor_examines_the_records_of_others() {
    let mut fixture = small(G1);
    write(&mut fixture, 1, 60);
    let keys = [put(&key_of(G1, 0), "x")];
    for (name, ledgers) in [("own:1", vec![2]), ("own:both", vec![1, 2]), ("own:key", vec![]), ("other:key", vec![])] {
        let name = names::name_in(G1, name, 0);
        run(&mut fixture, &named(&name, &[], &keys).named(Naming { ledgers, ..name.into() }));
    }
    let reader = |ledger, prefix| user(&[UserRole::Reader], ledger, prefix);
    let count = |filter: &RecordFilter, by: &Grant| search(&fixture, filter, by).0;
    let all = tagged(&[]);
    let second = RecordFilter { ledger: Some(2), ..tagged(&[]) };
    assert_eq!([count(&all, ALL), count(&all, &reader(None, None)), count(&second, ALL)], [64, 64, 2]);
    assert_eq!([count(&all, &reader(Some(2), None)), count(&all, &reader(Some(2), Some("own")))], [1, 2]);
    let reached = |number| search(&fixture, &tagged(&[account(number)]), &reader(Some(2), None)).1;
    assert_eq!(reached(2), reached(9), "the search tells that account 2 has paid");
}

#[test]
fn a_forged_records_request_is_refused_or_terminates() {
    let mut fixture = small(G1);
    write(&mut fixture, 1, 5);
    let plain = question(&fixture, &tagged(&[]));
    let refusal = |question: RecordsRequest| ask(&fixture, &question, ALL).err();
    let at = |bytes: &[u8]| RecordsRequest { position: ListCursor::new(bytes), ..plain.clone() };
    assert_eq!(
        refusal(question(&fixture, &tagged(&[Tag(1); RecordFilter::TAGS_LIMIT + 1]))),
        Some(RefusalReason::Malformed)
    );
    assert_eq!(refusal(at(&[1])), Some(RefusalReason::Malformed));
    assert_eq!(refusal(at(&to_vec(&vec![u64::MAX, u64::MAX, 0, u64::MAX]))), None);
    assert_eq!(refusal(RecordsRequest { until: plain.until.next(), ..plain.clone() }), Some(RefusalReason::Lagging));
}
