//! Tests listing transactions, against fake groups that return one record at a time, out of order.

use drachma_protocol::ids::{ClusterId, Epoch, GroupId};
use drachma_protocol::message::changes::{
    ChangesAnswer, ChangesCall, ListedRecord, RecordsPage, RecordsRequest, ReplicaWatermark, ownership_checksum,
};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::cut::{CutAnswer, CutRequest, GroupPosition};
use drachma_protocol::model::Tag;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::stream;
use drachma_protocol::time::{Moment, Timestamp};

use super::*;
use crate::criteria::{Criteria, caseless};

const GROUPS: [GroupId; 2] = [GroupId(1), GroupId(2)];
const NOW: Timestamp = Timestamp(1000);

fn noted(payment: Payment, reference: &str, metadata: &[(&str, &str)]) -> Payment {
    let metadata = metadata.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    Payment { reference: Some(reference.to_owned()), metadata, ..payment }
}

fn text(text: &str) -> TransactionFilter {
    TransactionFilter { text: Some(text.to_owned()), outcome: Some(Outcomes::Any), ..TransactionFilter::default() }
}

fn in_euros(account: Option<&str>, amount: Option<&str>) -> TransactionFilter {
    let ledger = Some(parse("EUR"));
    let account = account.map(parse);
    let amount = amount.map(parse);
    TransactionFilter { ledger, account, min_amount: amount, max_amount: amount, text: None, ..text("") }
}

/// Whether a node returns the record as a candidate, and whether the client then confirms the match.
fn finds(filter: &TransactionFilter, stored: &VerifiedRecord) -> (bool, bool) {
    let criteria = Criteria::new(filter, filter.ledger.as_ref().and(ledgers(&["EUR"]).0.first())).unwrap();
    (criteria.filter().selects(&stored.record), criteria.confirm(stored))
}

#[test]
fn a_text_is_found_in_either_case_in_every_alphabet() {
    let paid = |reference| made("p", &noted(hold("dana hotel 1.00"), reference, &[]), None);
    for (one, other) in [
        ("Müller", "MÜLLER"),
        ("Café", "CAFE\u{301}"),
        ("Straße", "STRASSE"),
        ("Толстой", "ТОЛСТОЙ"),
        ("Οδός", "ΟΔΌΣ"),
        ("Diyarbakır", "DİYARBAKIR"),
        ("Երևան", "ԵՐԵՒԱՆ"),
        ("ﬁrma", "FIRMA"),
        ("Nguyễn", "NGUYỄN"),
        ("Łódź@Poczta", "łÓDŹ@poczta"),
        ("東京ａ", "東京Ａ"),
    ] {
        assert_eq!(finds(&text(one), &paid(other)), (true, true), "{one}");
        assert_eq!(finds(&text(other), &paid(one)), (true, true), "{other}");
    }
    assert_eq!(finds(&text("Möller"), &paid("Müller")), (true, false));
    // The index tells these apart, so a search does not read all texts of an alphabet.
    for (one, other) in [("Иван", "Олег"), ("Νίκος", "Μαρία"), ("東京", "大阪"), ("أحمد", "خالد")]
    {
        assert_eq!(finds(&text(one), &paid(other)), (false, false), "{one}");
    }
}

#[test]
fn every_letter_has_the_tag_of_its_caseless_form() {
    let letters = ('\0'..=char::MAX).filter(|letter| letter.is_lowercase() || !letter.to_lowercase().eq([*letter]));
    let texts = letters.map(|letter| format!("a{letter}z"));
    let wrong: Vec<_> = texts.filter(|text| Tag::of_text(text) != Tag::of_text(&caseless(text))).collect();
    assert!(wrong.is_empty(), "{wrong:?}");
}

#[test]
fn nodes_match_unverified_notes_and_the_client_confirms_only_genuine_ones() {
    let payment = noted(hold("dana hotel 87.50, -zero hotel 0.00"), "Stay-30", &[("merchant", "Hotel Aurora")]);
    let auth = made("-auth@978:dana", &payment, None);
    let pair = |key: &str, value: &str| TransactionFilter {
        metadata: BTreeMap::from([(key.to_owned(), value.to_owned())]),
        ..TransactionFilter::default()
    };
    let reference = |text: &str| TransactionFilter { reference: Some(text.to_owned()), ..TransactionFilter::default() };
    let by_note = [
        text("hotel aurora"),
        text("stay-30"),
        reference("Stay-30"),
        pair("merchant", "Hotel Aurora"),
        in_euros(Some("-zero"), Some("0.00")),
    ];
    let by_record = [text("-auth"), text("-AUTH@978:dana"), in_euros(Some("hotel"), Some("87.5"))];
    for filter in by_note.iter().chain(&by_record) {
        assert_eq!(finds(filter, &auth), (true, true), "{filter:?}");
    }

    // Near misses pass the nodes' coarser filter, and the client drops them.
    for near in
        [text("-auth@978:eve"), reference("stay-30"), pair("other", "Hotel Aurora"), pair("merchant", "Stay-30")]
    {
        assert_eq!(finds(&near, &auth), (true, false), "{near:?}");
    }
    for other in [text("hotel"), in_euros(Some("eve"), None), in_euros(None, Some("87.51"))] {
        assert_eq!(finds(&other, &auth), (false, false), "{other:?}");
    }

    // A rejected capture is found by the name of its hold and by the amount that it asked for.
    let too_much = made("c", &capture("-auth@978:dana", "99.00 0.00"), Some(&auth));
    for filter in [text("-auth"), in_euros(Some("dana"), Some("99.00"))] {
        assert_eq!(finds(&filter, &too_much), (true, true), "{filter:?}");
    }

    // Nodes do not verify notes, so only the client detects one that was copied to another payment.
    let forged =
        VerifiedRecord::from(Record { note: auth.record.note.clone(), ..made("f", &pay("eve bob 0.01"), None).record });
    for filter in &by_note {
        assert_eq!(finds(filter, &forged), (true, false), "{filter:?}");
    }
}

/// Answers a request as a group would. The first group stores the records at even indexes, the second those at odd
/// ones.
fn answer(records: &[ListedRecord], (group, question): (GroupId, stream::StreamRequest)) -> Response {
    let map = ShardMap::new(Layout::hash(2), GROUPS.to_vec());
    let shards: Vec<_> = map.ownership(ShardId(u16::from(group == GROUPS[1]))).into_iter().collect();
    let watermark = Moment { timestamp: NOW.next(), date: Date(0) };
    let (since, until, position) = match question {
        stream::StreamRequest::Leader(CutRequest::Reach(wanted)) => {
            assert!(wanted.timestamp <= watermark.timestamp, "a list advances no group beyond the cut");
            let bookmark = model::ListCursor::new(&[0]).unwrap();
            return Response::Cut(CutAnswer::Now(GroupPosition { last: NOW, shards, bookmark }));
        }
        stream::StreamRequest::Replica(ChangesCall::Records(RecordsRequest { since, until, position, .. })) => {
            (since, until, position)
        }
        _ => {
            let watermark = ReplicaWatermark {
                format_version: 2,
                epoch: Epoch(1),
                ownership_checksum: ownership_checksum(shards),
                watermark,
                last: NOW,
            };
            return Response::Changes(ChangesAnswer::Watermark(watermark));
        }
    };

    // Scan from the newest record, but reverse every three, so that the lister has to sort.
    let mut own: Vec<_> = records.iter().skip(usize::from(group == GROUPS[1])).step_by(2).rev().collect();
    for chunk in own.chunks_mut(3) {
        chunk.reverse();
    }
    let next = position.map_or(0, |cursor| usize::from(cursor.as_bytes()[0]));
    let mut left = own.into_iter().enumerate().skip(next).filter(|(_, row)| (since..until).contains(&row.timestamp));
    let found = left.next();
    let rest = left.map(|(_, row)| row.timestamp.next()).max();
    let position = rest.and(found).and_then(|(index, _)| model::ListCursor::new(&[index as u8 + 1]));
    let rows: Vec<_> = found.map(|(_, row)| row.clone()).into_iter().collect();
    Response::Changes(ChangesAnswer::Records(RecordsPage { rows, searched: rest.unwrap_or(since), position }))
}

fn lister(cluster: u128, filter: &TransactionFilter, cursor: Option<Cursor>, limit: u32) -> Result<Lister, Error> {
    let euros = ledgers(&["EUR"]);
    let ledger = filter.ledger.as_ref().and(euros.0.first());
    Lister::new(ClusterId(cluster), &Layout::hash(2), filter, ledger, &Paging { cursor, limit })
}

/// Reads a page. Every 23rd answer is lost.
fn page(records: &[ListedRecord], mut lister: Lister, request_count: &mut usize) -> Listing {
    let mut step = lister.begin(&GROUPS);
    loop {
        let lossy = |question| {
            *request_count += 1;
            (!request_count.is_multiple_of(23)).then(|| answer(records, question))
        };
        step = match step {
            ListStep::Ask(questions) => lister.on_answers(questions.into_iter().map(lossy).collect()).unwrap(),
            ListStep::Remap => lister.begin(&GROUPS),
            ListStep::Done(listing) => return listing,
        };
    }
}

/// The records of `count` payments, two for each timestamp. Every fourth has the reference `rare`. If `bytes` is not 0,
/// each note is replaced with that many zeros.
fn history(count: u64, bytes: usize) -> Vec<ListedRecord> {
    let record = |index: u64| {
        let payment = noted(pay("a b 1.00"), if index.is_multiple_of(4) { "rare" } else { "other" }, &[]);
        let mut record = made(&format!("p{index}"), &payment, None).record;
        record.note = if bytes > 0 { vec![0u8; bytes].into() } else { record.note };
        let txn = TxnId { id: TransferId(index.into()), first: AccountId(1) };
        ListedRecord { timestamp: Timestamp(1 + index / 2), txn, record: to_vec(&record).into() }
    };
    (0..count).map(record).collect()
}

#[test]
fn the_pages_have_each_match_once_and_newest_first_whatever_their_limits() {
    let records = history(30, 0);
    let mut request_count = 0;
    for (filter, step) in [(TransactionFilter::default(), 1), (text("rare"), 4)] {
        for (limit, rounds) in [(1, 64), (3, 1), (4, 0), (5, 2), (100, 3), (100, 64)] {
            let mut cursor = None;
            let mut found = Vec::new();
            loop {
                let mut lister = lister(1, &filter, cursor, limit).unwrap();
                lister.set_rounds(rounds);
                let Listing { rows, next, searched_to, .. } = page(&records, lister, &mut request_count);
                assert!(rows.len() <= limit as usize && next.is_some() == searched_to.is_some());
                found.extend(rows.into_iter().map(|((_, txn), _)| txn.id.0));
                cursor = next;
                if cursor.is_none() {
                    break;
                }
            }
            found.reverse();
            assert_eq!(found, (0..30).step_by(step).collect::<Vec<_>>(), "{limit} rows, {rounds} rounds");
        }
    }
}

#[test]
fn a_short_page_asks_for_more_candidates_after_false_ones() {
    // Nodes ignore the case, so each group keeps returning candidates that do not match.
    let near = TransactionFilter { reference: Some("OTHER".to_owned()), ..TransactionFilter::default() };
    let records = history(8, 0);
    let mut short = lister(1, &near, None, 1).unwrap();
    let mut step = short.begin(&GROUPS);
    let mut limits = Vec::new();
    while let ListStep::Ask(questions) = step {
        if let Some((_, stream::StreamRequest::Replica(ChangesCall::Records(question)))) = questions.first() {
            limits.push(question.limit);
        }
        step =
            short.on_answers(questions.into_iter().map(|question| Some(answer(&records, question))).collect()).unwrap();
    }
    assert_eq!(limits, [1, 3, 5, 7]);
}

#[test]
fn a_page_of_large_records_is_short() {
    let all = lister(1, &TransactionFilter::default(), None, 100).unwrap();
    let Listing { rows, next, below, .. } = page(&history(8, 250_000), all, &mut 0);
    assert_eq!(rows.iter().map(|((_, txn), _)| txn.id.0).collect::<Vec<_>>(), [7, 6, 5, 4]);
    assert_eq!((next.is_some(), below), (true, NOW.next()));
}

#[test]
fn a_cursor_holds_the_largest_filter_and_only_continues_its_own_list() {
    let long = "x".repeat(REFERENCE_LIMIT);
    let largest = TransactionFilter {
        text: Some(long.clone()),
        reference: Some(long.clone()),
        metadata: (0..METADATA_FILTERS_LIMIT).map(|key| (key.to_string(), long.clone())).collect(),
        since: Some(Date(1 << 60)),
        until: Some(Date(1 << 61)),
        effective: true,
        ..in_euros(Some("dana"), Some("1000000000000000000000000000.00"))
    };
    let criteria = Criteria::new(&largest, ledgers(&["EUR"]).0.first()).unwrap();
    let position = (Timestamp(u64::MAX - 1), TxnId { id: TransferId(u128::MAX), first: AccountId(u128::MAX) });
    let cursor: Cursor =
        parse(&Cursor::new(CursorKind::Transactions, &criteria, &(ClusterId(u128::MAX), position)).to_string());
    let open = |cluster, filter: &TransactionFilter| lister(cluster, filter, Some(cursor.clone()), 1);
    assert!(cursor.has_kind(CursorKind::Transactions) && !cursor.has_kind(CursorKind::Search));
    assert_eq!([open(1, &largest).is_ok(), open(u128::MAX, &text("x")).is_ok()], [false; 2]);
    for filter in [&largest, &TransactionFilter::default()] {
        assert_eq!(page(&history(2, 0), open(u128::MAX, filter).unwrap(), &mut 0).below, NOW.next());
    }
    let mut more = largest.clone();
    more.metadata.insert("more".to_owned(), String::new());
    assert_eq!(lister(1, &more, None, 1).err().and_then(|error| error.code()), Some(Code::Invalid));
}
