//! Tests the change stream: a real reader on real ledgers, and the books that its windows lead to.

use drachma_protocol::ids::{ClusterId, Epoch, ShardId};
use drachma_protocol::message::changes::{
    ChangesAnswer, ChangesCall, ReplicaWatermark, RowsPage, StreamOrigin, full_ownership_checksum,
};
use drachma_protocol::message::client::{RefusalReason, Response};
use drachma_protocol::message::cut::{CutAnswer, CutRequest, StateCheck};
use drachma_protocol::model::{
    AccountControls, AppliedUpdate, Change, ChangeContent, ChangeFilter, Freeze, ListCursor, Operation, Posting,
    PostingKind, Reply, Sides, Transition, UserRole,
};
use drachma_protocol::stream::{
    ChangeCursor, ChangeWindow, OpeningWindows, ReaderStep, StreamError, StreamReader, StreamRequest,
};
use drachma_protocol::time::{Moment, Timestamp};
use drachma_protocol::wire::codec::Nothing;

use super::account_moves::move_accounts;
use super::controls::{force, freeze, limit};
use super::keys::{CrossGroupTxn, key_of, pair, pay, put, transaction_of};
use super::misleading::{lenient_pair, with_duplicate_id};
use super::moving::{S0, move_shard, reloaded};
use super::names::{name, named, run};
use super::phases::{capture_hold, create_hold};
use super::*;
use crate::ChecksumScan;
use crate::backup::{Replay, ReplayError};

type Cluster = [LedgerFixture; 2];

/// Answers a call of the change stream, in pages of three rows.
fn ask(fixture: &LedgerFixture, call: &ChangesCall, by: &Grant) -> Result<ChangesAnswer, RefusalReason> {
    fixture.ledger.changes(call, by, &genesis(G1, LedgerLimits::default()), 3)
}

fn origin(cluster: &Cluster) -> StreamOrigin {
    match ask(&cluster[0], &ChangesCall::Origin(Nothing {}), &Grant::UNRESTRICTED) {
        Ok(ChangesAnswer::Origin(origin)) => origin,
        other => panic!("{other:?}"),
    }
}

/// The next window; `None` if the reader has nothing to do. `alter` may change each answer.
fn next_window(
    cluster: &mut Cluster,
    (reader, by): (&mut StreamReader, &Grant),
    mut alter: impl FnMut(&mut ChangesAnswer),
) -> Result<Option<ChangeWindow>, StreamError> {
    let mut step = reader.begin(&[G1, G2]);
    loop {
        let answer = |(group, question): (GroupId, StreamRequest)| {
            let fixture = &mut cluster[usize::from(group == G2)];
            match question {
                StreamRequest::Replica(call) => {
                    let mut answer = ask(fixture, &call, by).ok()?;
                    alter(&mut answer);
                    Some(Response::Changes(answer))
                }
                StreamRequest::Leader(CutRequest::Reach(wanted)) => {
                    fixture.run_one(Command::Advance(Timestamp(wanted.timestamp.0 - 1)));
                    Some(Response::Cut(CutAnswer::Now(fixture.ledger.timeline().now())))
                }
                StreamRequest::Leader(other) => panic!("{other:?}"),
            }
        };
        step = match step {
            ReaderStep::Ask(questions) => reader.on_answers(questions.into_iter().map(answer).collect())?,
            ReaderStep::Deliver(window) => return Ok(Some(window)),
            ReaderStep::Wait | ReaderStep::Remap => return Ok(None),
        };
    }
}

/// Reads until the reader has nothing to do.
fn read_with(
    cluster: &mut Cluster,
    (filter, by): (ChangeFilter, &Grant),
    bytes: usize,
    mut alter: impl FnMut(&mut ChangesAnswer),
) -> Result<Vec<ChangeWindow>, StreamError> {
    let mut reader = StreamReader::new(&names::map().layout, Timestamp(1), filter, bytes);
    std::iter::from_fn(|| next_window(cluster, (&mut reader, by), &mut alter).transpose()).collect()
}

fn rows(cluster: &mut Cluster, filter: ChangeFilter, by: &Grant, bytes: usize) -> Vec<Change> {
    read_with(cluster, (filter, by), bytes, |_| {}).unwrap().into_iter().flat_map(|window| window.rows).collect()
}

fn all_rows(cluster: &mut Cluster) -> Vec<Change> {
    rows(cluster, ChangeFilter::ALL, &Grant::UNRESTRICTED, usize::MAX)
}

/// Two groups with every kind of row. g2's clock is ahead, and g2 has the last change.
fn story() -> Cluster {
    let (mut g1, mut g2) = pair();
    g1.time = 20;
    g2.time = 5_000;
    g1.create(&[NewAccount::new(AccountId(101), 1)]);
    g1.transfer(move_money(1, 1, 2, 3));
    g1.transfer(move_money(2, 1, 2, 99));
    g1.run_one(cancel(move_money(3, 1, 2, 1)));
    g1.committed(&create_hold(4, 1, 101, 2, None));
    g1.committed(&create_hold(5, 2, 1, 4, Span::from_millis(60_000)));
    g1.committed(&capture_hold(6, (4, 1, 101), Some(1)));
    run(&mut g1, &named(&name(0), &[], &[pay(3, 4, 1), pay(1, 4, 1), put(&key_of(G1, 0), "x")]));
    g1.committed(&transaction_of(7, &[Operation::Close(AccountId(5))]));
    let cross_txn = CrossGroupTxn::new(transaction_of(8, &[pay(1, 11, 1)]), 1);
    g1.run_one(cross_txn.begin());
    g2.run_one(cross_txn.prepare());
    let txn = cross_txn.txn;
    let attempt = attempt(1);
    let verdict = Verdict::Commit;
    let at = g2.ledger.timeline().watermark();
    g1.run_one(Command::Decide(Decide { txn, attempt, verdict, at, replies: vec![Reply::Done(Nothing {})] }));
    g2.run_one(Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
    g2.transfer(move_money(9, 11, 12, 11));
    [g1, g2]
}

/// Computes the checksums of the state as of `cut`: the present state, less the rows from `cut` on.
fn check(cluster: &mut Cluster, cut: Timestamp) -> StateCheck {
    let part = |fixture: &mut LedgerFixture| {
        let mut checking = ChecksumScan::begin(&mut fixture.ledger, cut, Default::default());
        (0..1_000).find_map(|_| checking.step(&fixture.ledger, 1).unwrap()).expect("it ends")
    };
    StateCheck::of_groups(cut, cluster.iter_mut().map(part))
}

fn replay(origin: &StreamOrigin, rows: &[Change], check: &StateCheck) -> Result<(), ReplayError> {
    let rows = rows.iter().filter(|row| row.at.timestamp < check.cut).cloned().collect();
    let mut books = Replay::new(origin);
    ChangeWindow { rows, ..ChangeWindow::default() }.transactions().try_for_each(|rows| books.apply(rows))?;
    books.check(check, true)
}

#[test]
fn the_sequence_depends_neither_on_the_size_of_windows_nor_on_moves() {
    let mut cluster = story();
    let all = all_rows(&mut cluster);
    assert_eq!(all.last().map(|row| row.txn.id), Some(TransferId(9)), "the quiet group was advanced");
    assert!(all.iter().all(|row| row.what.transfer_and_sides().is_none_or(|(_, sides)| sides == Sides::Both)));
    let small = read_with(&mut cluster, (ChangeFilter::ALL, &Grant::UNRESTRICTED), 1, |_| {}).unwrap();
    assert!(small.iter().all(|window| window.transactions().count() <= 1) && small.last().unwrap().is_current);
    assert_eq!(small.into_iter().flat_map(|window| window.rows).collect::<Vec<_>>(), all);

    // Moves of an account and of a shard leave the sequence unchanged.
    let [g1, g2] = &mut cluster;
    move_accounts(&[1], ShardId(1), g1, g2);
    assert_eq!(all_rows(&mut cluster), all);
    let [g1, g2] = &mut cluster;
    move_shard(S0, g1, g2);
    assert_eq!(all_rows(&mut cluster), all);
    cluster[0] = story().into_iter().next().unwrap();
    assert_eq!(all_rows(&mut cluster), [], "a stale replica still has the shard, so the marks do not count");
}

#[test]
fn windows_that_are_read_ahead_give_the_same_sequence() {
    let mut cluster = story();
    let all = all_rows(&mut cluster);
    let mut read =
        |reader: &mut StreamReader| next_window(&mut cluster, (reader, &Grant::UNRESTRICTED), |_| {}).unwrap();
    let mut reader = StreamReader::new(&names::map().layout, Timestamp(1), ChangeFilter::ALL, 1);
    let mut rows = Vec::new();
    let mut adopted = [0, 0];
    while let Some(window) = read(&mut reader) {
        rows.extend(window.rows);
        assert!(reader.ahead(window.since).is_none(), "its bookmarks may be past those rows");
        let first = reader.ahead(reader.position());
        let second = first.as_ref().and_then(|(_, until)| reader.ahead(*until));
        for (count, ahead) in adopted.iter_mut().zip([first, second]) {
            let Some((mut ahead, until)) = ahead else { continue };
            let window = read(&mut ahead).expect("all groups are past it");
            assert!(window.until <= until);
            let mut stopped = reader.clone();
            stopped.stop_at(Some(window.since));
            assert_eq!(stopped.adopt(ahead.clone(), window.clone()), None);
            // The second one leaves a gap if the first was shortened.
            let Some(window) = reader.adopt(ahead, window) else { continue };
            assert!(!window.is_current);
            rows.extend(window.rows);
            *count += 1;
        }
    }
    assert_eq!(rows, all);
    assert!(adopted[0] > adopted[1] && adopted[1] > 0, "{adopted:?}");
}

#[test]
fn a_replay_matches_the_check_at_every_cut_and_fails_if_a_row_is_missing() {
    let mut cluster = story();
    let all = all_rows(&mut cluster);
    let origin = origin(&cluster);
    let [g1, g2] = &mut cluster;
    move_accounts(&[2], ShardId(1), g1, g2);
    move_shard(S0, g1, g2);
    g2.ledger = reloaded(g2);
    for row in &all {
        assert_eq!(replay(&origin, &all, &check(&mut cluster, row.at.timestamp)), Ok(()), "{row:?}");
    }
    let last = check(&mut cluster, Timestamp(u64::MAX));
    assert_eq!(replay(&origin, &all, &last), Ok(()));

    // The check detects any missing row, and a hold that has lost its expiry date.
    for lost in 0..all.len() {
        let mut rest = all.clone();
        let row = rest.remove(lost);
        assert!(replay(&origin, &rest, &last).is_err(), "{row:?}");
        if let ChangeContent::Transition(mut transition) = row.what.clone()
            && let Transition::Hold(hold) = &mut *transition
            && hold.expires_at.take().is_some()
        {
            rest.insert(lost, Change { what: ChangeContent::Transition(transition), ..row });
            assert!(matches!(replay(&origin, &rest, &last), Err(ReplayError::Differs { what: "open holds", .. })));
        }
    }
}

#[test]
fn rows_that_were_stored_before_any_reader_have_all_that_the_stream_needs() {
    let expected = all_rows(&mut story());
    let mut cluster = story();
    for fixture in &mut cluster {
        fixture.ledger = reloaded(fixture);
    }
    let all = all_rows(&mut cluster);
    assert_eq!(all, expected);
    assert!(
        all.iter().all(|row| row.at.timestamp > Timestamp(0) && row.at.date >= Date(20) && row.txn != TxnId::default())
    );
    assert!(ChangeContent::KINDS.iter().all(|(kind, _)| all.iter().any(|row| row.what.kind() == *kind)));
}

#[test]
fn no_cursor_falls_between_a_transaction_and_the_outcomes_of_its_transfers() {
    let mut cluster = story();
    let legs = [move_money(19, 6, 7, 1), move_money(21, 8, 9, 1)];
    cluster[0].committed(&transaction_of(20, &legs.map(Operation::Transfer)));
    let all = all_rows(&mut cluster);
    let is_outcome =
        |row: &Change, leg: &Transfer| matches!(&row.what, ChangeContent::Outcome(it) if it.id == TxnId::from(leg));
    let outcomes = legs.each_ref().map(|leg| all.iter().find(|row| is_outcome(row, leg)).expect("it has its own id"));
    let posting = all
        .iter()
        .find(|row| row.what.transfer_and_sides().is_some_and(|(transfer, _)| transfer.id == legs[0].id))
        .unwrap();
    for cursor in all.iter().map(|row| ChangeCursor::after(ClusterId(1), row)) {
        assert_eq!(outcomes.map(|row| cursor.has_passed(row)), [cursor.has_passed(posting); 2]);
    }
}

#[test]
fn filters_and_rights_select_rows_with_the_commits_that_name_them() {
    let mut cluster = story();
    let kinds = |rows: Vec<Change>| rows.iter().map(|row| row.what.kind()).collect::<Vec<_>>();
    let of_4 = ChangeFilter { account: Some(AccountId(4)), ..ChangeFilter::LEDGER };
    assert_eq!(kinds(rows(&mut cluster, of_4.clone(), &Grant::UNRESTRICTED, 1)), ["Posted", "Posted", "Outcome"]);
    let keys = ChangeFilter { of_ledger: false, ..ChangeFilter::ALL };
    assert_eq!(kinds(rows(&mut cluster, keys, &Grant::UNRESTRICTED, 1)), ["Key", "Outcome"]);
    let user = |ledger, prefix: &str| {
        let grant = Grant::new("u".parse().unwrap(), &[UserRole::Reader], Some(vec![ledger]), Some(Vec::new()));
        grant.unwrap().with_names(Some(vec![prefix.to_owned()])).unwrap()
    };
    assert_eq!(kinds(rows(&mut cluster, of_4, &user(1, "other"), 1)), ["Posted", "Posted"]);
    assert_eq!(rows(&mut cluster, ChangeFilter::ALL, &user(2, "shop"), 1), []);

    // A backup must not get fewer rows when its user's rights are narrowed between two pages.
    let mut reader = StreamReader::new(&names::map().layout, Timestamp(1), ChangeFilter::ALL, 1);
    reader.require_all_rights();
    reader.begin(&[G1, G2]);
    let mark =
        |fixture| ask(fixture, &ChangesCall::Watermark(Nothing {}), &Grant::UNRESTRICTED).ok().map(Response::Changes);
    let Ok(ReaderStep::Ask(questions)) = reader.on_answers(cluster.iter().map(mark).collect()) else {
        panic!("no rows")
    };
    let (_, StreamRequest::Replica(call)) = &questions[0] else { panic!("{questions:?}") };
    assert!(matches!(ask(&cluster[0], call, &Grant::UNRESTRICTED), Ok(ChangesAnswer::Rows(_))));
    assert_eq!(ask(&cluster[0], call, &user(1, "shop")), Err(RefusalReason::Denied));
}

#[test]
fn a_reader_stops_at_a_newer_format_and_at_a_side_without_its_partner() {
    let mut read = {
        let mut cluster = story();
        move |alter: fn(&mut ChangesAnswer)| {
            read_with(&mut cluster, (ChangeFilter::ALL, &Grant::UNRESTRICTED), 1, alter)
        }
    };
    let newer = read(|answer| {
        if let ChangesAnswer::Watermark(mark) = answer {
            mark.format_version = drachma_protocol::format::NEXT;
        }
    });
    assert!(matches!(newer, Err(StreamError::FormatVersion(_))), "{newer:?}");
    let halved = read(|answer| {
        if let ChangesAnswer::Rows(page) = answer {
            page.rows.retain(|row| row.what.transfer_and_sides().is_none_or(|(_, sides)| sides != Sides::Credit));
        }
    });
    assert!(matches!(halved, Err(StreamError::Unpaired(_))), "{halved:?}");
}

#[test]
fn a_cursor_rests_on_the_last_transaction_whatever_the_filter_and_wherever_it_has_moved() {
    let mut cluster = story();
    let last = all_rows(&mut cluster).pop().unwrap();
    // This rejection is in no stream and no backup, so no cursor may rest on it.
    cluster[1].transfer(move_money(10, 1 << 40, 11, 1));
    let stranger = Grant::new("u".parse().unwrap(), &[UserRole::Reader], Some(vec![2]), Some(Vec::new())).unwrap();
    let cursor = |cluster: &mut Cluster, filter, by| {
        let windows = read_with(cluster, (filter, by), usize::MAX, |_| {}).unwrap();
        windows.iter().fold(ChangeCursor::start(ClusterId(1)), |cursor, window| cursor.past(window, false))
    };
    let through = ChangeCursor::through(ClusterId(1), last.at.timestamp);
    for _ in 0..2 {
        let after = cursor(&mut cluster, ChangeFilter::LEDGER, &Grant::UNRESTRICTED);
        assert_eq!(after, ChangeCursor::after(ClusterId(1), &last));
        assert_eq!(cursor(&mut cluster, ChangeFilter::NONE, &Grant::UNRESTRICTED), through);
        assert_eq!(cursor(&mut cluster, ChangeFilter::ALL, &stranger), through);
        let [g1, g2] = &mut cluster;
        if g1.ledger.view().map().owner(S0) == G1 {
            move_shard(S0, g1, g2);
        }
    }
    let window = ChangeWindow { rows: vec![last.clone()], ..ChangeWindow::default() };
    let other = ChangeCursor { txn: Some(TxnId::default()), ..through };
    assert!(
        through.is_proved_by(&window)
            && !other.is_proved_by(&window)
            && !through.is_proved_by(&ChangeWindow::default())
    );
}

#[test]
fn a_consumer_gets_all_before_an_unreadable_transaction_and_can_skip_just_that() {
    let row = |timestamp, id, sides| {
        let transfer = move_money(id, 1, 2, 1);
        let at = Moment { timestamp: Timestamp(timestamp), ..Moment::default() };
        let what = ChangeContent::Posted(Posting { transfer, sides, kind: PostingKind::Alone });
        Change { at, txn: TxnId::from(&transfer), by: None, what }
    };
    let whole = Sides::Both;
    let half = Sides::Debit;
    let history = [row(1, 1, whole), row(2, 2, whole), row(2, 3, half), row(2, 4, whole), row(3, 5, whole)];
    let layout = names::map().layout;
    let epoch = Epoch(1);
    let checksum = full_ownership_checksum(&layout);
    let last = Timestamp(3);
    let mark = ReplicaWatermark {
        format_version: FORMAT,
        epoch,
        ownership_checksum: checksum,
        watermark: Moment { timestamp: last.next(), ..Moment::default() },
        last,
    };
    let answer = |(_, question)| match question {
        StreamRequest::Replica(ChangesCall::Rows(it)) => {
            let rows = history.iter().filter(|row| (it.since..it.until).contains(&row.at.timestamp)).cloned().collect();
            let position = ListCursor::new(&[0]).unwrap();
            ChangesAnswer::Rows(RowsPage {
                rows,
                position,
                is_last: true,
                trimmed: None,
                examined: Timestamp(0),
                lost: Default::default(),
            })
        }
        _ => ChangesAnswer::Watermark(mark),
    };
    let read = |from: ChangeCursor| {
        let mut reader = StreamReader::new(&layout, from.timestamp, ChangeFilter::ALL, usize::MAX);
        let mut ids = Vec::new();
        reader.skip(&from);
        let mut step = Ok(reader.begin(&[G1]));
        loop {
            step = match step {
                Ok(ReaderStep::Ask(asked)) => reader
                    .on_answers(asked.into_iter().map(|question| Some(Response::Changes(answer(question)))).collect()),
                Ok(ReaderStep::Deliver(window)) => {
                    ids.extend(window.rows.iter().filter(|row| !from.has_passed(row)).map(|row| row.txn.id.0));
                    Ok(reader.begin(&[G1]))
                }
                end => return (ids, end),
            }
        }
    };
    let unpaired = Err(StreamError::Unpaired(Box::new(history[2].clone())));
    assert_eq!(read(ChangeCursor::start(ClusterId(1))), (vec![1, 2], unpaired));
    assert_eq!(read(ChangeCursor::after(ClusterId(1), &history[2])), (vec![4, 5], Ok(ReaderStep::Wait)));
}

#[test]
fn a_filter_that_selects_nothing_does_not_make_one_window_of_the_whole_history() {
    let mut cluster = story();
    for id in 100..400 {
        cluster[0].transfer(move_money(id, 1 + id % 2, 2 - id % 2, 1));
    }
    let nothing = ChangeFilter { code: Some(999), ..ChangeFilter::LEDGER };
    let windows = read_with(&mut cluster, (nothing, &Grant::UNRESTRICTED), usize::MAX, |_| {}).unwrap();
    assert!(windows.len() >= 3 && windows.last().unwrap().is_current, "{windows:?}");
}

#[test]
fn the_windows_of_the_opening_accounts_are_bounded_too() {
    let whole = OpeningWindows::new(&origin(&story()), &ChangeCursor::start(ClusterId(1)));
    let rows = |opening: OpeningWindows| opening.flat_map(|window| window.rows).collect::<Vec<_>>();
    for bytes in [0, 3_000] {
        let mut opening = whole.clone();
        opening.set_window_bytes(bytes);
        let fits = |window: ChangeWindow| {
            window.transactions().count() == 1 || window.rows.iter().map(Change::bytes).sum::<usize>() <= bytes
        };
        assert!(opening.clone().all(fits));
        assert_eq!(rows(opening), rows(whole.clone()));
    }
}

#[test]
fn a_window_reports_the_changes_of_keys_that_are_dropped() {
    let mut cluster = story();
    cluster[0].lead_with(2, Capacity { key_change_bytes: 0, ..Capacity::default() });
    let mut trimmed = |filter| {
        let windows = read_with(&mut cluster, (filter, &Grant::UNRESTRICTED), usize::MAX, |_| {}).unwrap();
        windows[0].trimmed.is_some()
    };
    assert_eq!([trimmed(ChangeFilter::ALL), trimmed(ChangeFilter::LEDGER)], [true, false]);
}

#[test]
fn postings_with_one_id_find_their_own_sides_wherever_the_accounts_are() {
    let (mut g1, mut g2) = lenient_pair();
    for (id, other) in [(1, (2, 1)), (2, (2, 2)), (3, (3, 1))] {
        g1.committed(&with_duplicate_id(id, 2, other));
    }
    let mut cluster = [g1.clone(), g2.clone()];
    let together = all_rows(&mut cluster);
    assert_eq!(together.iter().filter(|row| row.what.transfer_and_sides().is_some()).count(), 6);
    move_accounts(&[2], ShardId(1), &mut g1, &mut g2);
    let mut cluster = [g1, g2];
    assert_eq!(all_rows(&mut cluster), together);
    let lose_one = |answer: &mut ChangesAnswer| {
        let ChangesAnswer::Rows(page) = answer else { return };
        let credit = page.rows.iter().position(|row| matches!(row.what.transfer_and_sides(), Some((_, Sides::Credit))));
        if let Some(place) = credit {
            drop(page.rows.remove(place));
        }
    };
    let read = read_with(&mut cluster, (ChangeFilter::ALL, &Grant::UNRESTRICTED), usize::MAX, lose_one);
    assert!(matches!(read, Err(StreamError::Unpaired(_))), "{read:?}");
}

/// Two groups in which transactions 1 to 3 update the controls of accounts, and 4 to 6 depend on those updates.
fn story_of_controls(manager: &Grant) -> Cluster {
    let (mut g1, g2) = pair();
    g1.committed(&create_hold(10, 2, 3, 4, None));
    names::send(&mut g1, manager, &transaction_of(1, &[limit(1, 5)]));
    g1.committed(&transaction_of(2, &[freeze(2, Freeze::Debits), pay(2, 3, 1)]));
    g1.committed(&transaction_of(3, &[force(2), pay(2, 3, 20)]));
    g1.committed(&transaction_of(4, &[pay(1, 3, 15), limit(1, 0)]));
    g1.committed(&capture_hold(5, (10, 2, 3), Some(3)));
    g1.committed(&transaction_of(6, &[pay(3, 1, 2), pay(1, 2, 1)]));
    [g1, g2]
}

#[test]
fn a_replay_follows_the_controls_and_matches_the_check_at_every_cut() {
    let manager = names::user(&[UserRole::Manager], Some(1), None);
    let mut cluster = story_of_controls(&manager);
    let origin = origin(&cluster);
    let all = all_rows(&mut cluster);
    for cut in all.iter().map(|row| row.at.timestamp.next()) {
        assert_eq!(replay(&origin, &all, &check(&mut cluster, cut)), Ok(()), "at {cut:?}");
    }

    let end = check(&mut cluster, all[all.len() - 1].at.timestamp.next());
    let fault = |id, alter: fn(AppliedUpdate) -> AppliedUpdate| {
        let mut rows = all.clone();
        let row = rows.iter_mut().find(|row| row.txn.id == TransferId(id) && row.what.updated().is_some()).unwrap();
        row.what = ChangeContent::Transition(Box::new(Transition::Updated(alter(*row.what.updated().unwrap()))));
        replay(&origin, &rows, &end).unwrap_err().to_string()
    };
    assert!(fault(3, |row| AppliedUpdate { forced: false, ..row }).ends_with("account 2 is frozen"));
    assert!(
        fault(3, |row| AppliedUpdate { before: AccountControls::default(), ..row })
            .ends_with("that its update replaces")
    );
    assert!(
        fault(3, |row| AppliedUpdate { after: AccountControls { frozen: Freeze::All, ..row.after }, ..row })
            .ends_with("is frozen")
    );
    assert!(fault(4, |row| AppliedUpdate { after: row.before, ..row }).contains("do not lead to the accounts"));

    let mut authors = |by: &Grant| {
        let named = rows(&mut cluster, ChangeFilter::LEDGER, by, usize::MAX).into_iter().filter(|row| row.by.is_some());
        named.map(|row| row.txn.id).collect::<Vec<_>>()
    };
    assert_eq!(authors(&manager), [TransferId(1); 2], "its update and its outcome");
    assert_eq!(authors(&names::user(&[UserRole::Poster], Some(1), None)), []);
}

#[test]
fn a_replay_finds_a_debit_below_the_floor() {
    let mut cluster = story_of_controls(&Grant::UNRESTRICTED);
    let mut books = Replay::new(&origin(&cluster));
    let mut all = all_rows(&mut cluster);
    // Without its credit, the last transaction takes 1 from an account that is at -5.
    all.retain(|row| row.what.transfer_and_sides().is_none_or(|(transfer, _)| transfer.credit != AccountId(1)));
    let window = ChangeWindow { rows: all, ..ChangeWindow::default() };
    let error = window.transactions().try_for_each(|rows| books.apply(rows)).unwrap_err();
    assert!(error.to_string().ends_with("account 1 breaks its rule"), "{error}");
}
