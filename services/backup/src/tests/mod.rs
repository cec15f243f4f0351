//! Backups that are written by hand, with the faults that a correct writer never makes.

mod reading;
mod rotation;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use drachma_ledger::backup::BookedKeys;
use drachma_ledger::backup::Verifier;
use drachma_ledger::backup::chain::{
    BackupCorruption, BackupHeader, BackupPart, BackupTip, ChangeBatch, Envelope, FIRST_TIMESTAMP,
};
use drachma_protocol::ids::{AccountId, ClusterId, ShardId, TransferId, TxnId};
use drachma_protocol::message::changes::{ShardKeys, StreamOrigin};
use drachma_protocol::message::command::FORMAT;
use drachma_protocol::message::cut::StateCheck;
use drachma_protocol::model::{
    AccountControls, AccountSelector, AccountType, Change, ChangeContent, ChartLine, Checksums, Decision, Key,
    KeyParts, LEDGERS_LIMIT, LedgerSetting, NewAccount, Operation, Outcome, OutcomeChange, PendingState,
    PendingTransfer, PeriodFence, Posting, PostingKind, Reason, Record, Sides, Transfer, Transition, TxnName, Update,
    Value,
};
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::rng::Rng;
use drachma_protocol::stream::ChangeWindow;
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::to_vec;
use tempfile::TempDir;

use crate::missing_objects::MissingObjectScan;
use crate::store::{BackupStore, IfMissing, PAGE};
use crate::{Backup, Error, KeyChoice, KnownUsers, VerifiedBooks};

fn url(directory: &Path) -> &str {
    directory.to_str().unwrap()
}

fn object(directory: &TempDir, number: u64) -> PathBuf {
    directory.path().join(format!("changes/{number:012}"))
}

/// Two shards, and two accounts with 10 each.
fn origin() -> StreamOrigin {
    StreamOrigin { layout: Layout::hash(2), accounts: 2, initial_balance: 10, ancestors: Vec::new() }
}

async fn create(directory: &TempDir) -> Result<Backup, Error> {
    let store = BackupStore::open(url(directory.path()), None, IfMissing::Create)?;
    Backup::create_in(store, ClusterId::tagged(1), origin()).await
}

async fn writer(directory: &TempDir) -> Result<Backup, Error> {
    Backup::resume_in(BackupStore::open(url(directory.path()), None, IfMissing::Fail)?, ClusterId::tagged(1)).await
}

async fn append(backup: &mut Backup, part: &BackupPart) -> bool {
    let mut tip = backup.last.tip.clone();
    tip.advance(part, 2).unwrap();
    backup.append(vec![part.pack().unwrap()], &tip).await.unwrap().is_some()
}

/// A backup with an object for each part.
async fn write_backup(parts: &[BackupPart]) -> (TempDir, Backup) {
    let directory = tempfile::tempdir().unwrap();
    let mut backup = create(&directory).await.unwrap();
    for part in parts {
        assert!(append(&mut backup, part).await);
    }
    (directory, backup)
}

async fn verify_error(directory: &TempDir) -> String {
    let verified = async { Backup::open(url(directory.path()), None).await?.verify().await };
    verified.await.unwrap_err().to_string()
}

/// The books at a cut. A reader that is saved and continued at many earlier cuts must agree.
async fn restored(backup: &Backup, cut: u64, keys: KeyChoice) -> Result<VerifiedBooks, Error> {
    let scratch = tempfile::NamedTempFile::new().unwrap();
    let mut reader = backup.read_verified(Timestamp(cut), scratch.path(), None).await?;
    let mut rows = Vec::new();
    while reader.next(|transaction, _| rows.extend_from_slice(transaction)).await?.is_some() {}
    let whole = reader.finish(keys).await;

    let mut saved = None::<Vec<u8>>;
    let mut pieces = Vec::new();
    for step in (1..cut).step_by(3) {
        let mut reader = backup.read_verified(Timestamp(step), scratch.path(), saved.as_deref()).await.unwrap();
        pieces.extend(reader.next(|_, _| {}).await.unwrap().unwrap_or_default());
        saved = Some(reader.save().unwrap());
        // A crash loses this work.
        reader.next(|_, _| {}).await.unwrap();
        reader.save().unwrap();
    }
    let mut reader = backup.read_verified(Timestamp(cut), scratch.path(), saved.as_deref()).await.unwrap();
    while reader.next(|transaction, _| pieces.extend_from_slice(transaction)).await.unwrap().is_some() {}
    assert_eq!(pieces, rows);
    let summary = |result: &Result<VerifiedBooks, Error>| match result {
        Ok(verified) => Ok(to_vec(&(&verified.books, verified.transactions, &verified.wrong_closings))),
        Err(error) => Err(error.to_string()),
    };
    assert_eq!(summary(&reader.finish(keys).await), summary(&whole));
    whole
}

/// The parts, and then the check of a cluster with that history.
fn checked(parts: &[BackupPart]) -> Vec<BackupPart> {
    let mut verifier = Verifier::new(&origin());
    let mut tip = BackupTip::EMPTY;
    for part in parts {
        tip.advance(part, 2).unwrap();
        verifier.apply(part, &tip, &mut Vec::new()).unwrap();
    }
    let mut sums = Checksums::default();
    for account in verifier.books.accounts() {
        sums.add_account(account);
    }
    [parts, &[BackupPart::Check(StateCheck { cut: tip.end, sums, keys: None })]].concat()
}

fn transfer(id: u128, amount: u128) -> Transfer {
    Transfer { id: TransferId(id), debit: AccountId(1), credit: AccountId(2), amount, ledger: 1, ..Transfer::default() }
}

fn row(at: u64, id: u128, what: ChangeContent) -> Change {
    let at = Moment { date: Date(0), timestamp: Timestamp(at) };
    Change { at, txn: TxnId { id: TransferId(id), first: AccountId(1) }, by: None, what }
}

fn posted(at: u64, id: u128, amount: u128, kind: PostingKind) -> Change {
    row(at, id, ChangeContent::Posted(Posting { transfer: transfer(id, amount), sides: Sides::Both, kind }))
}

fn paid(at: u64, id: u128, amount: u128) -> Change {
    posted(at, id, amount, PostingKind::Alone)
}

/// A part with the changes before the timestamp `until`.
fn changes(until: u64, rows: Vec<Change>) -> BackupPart {
    BackupPart::Changes(ChangeBatch {
        until: Timestamp(until),
        complete: Date(0),
        trimmed: None,
        rows,
        lost: KeyParts::default(),
    })
}

/// Parts that end at the timestamps 15, 25 and 35, with one payment each, at 10, 20 and 30.
fn three_parts() -> [BackupPart; 3] {
    [1, 2, 3].map(|n| changes(10 * n + 5, vec![paid(10 * n, n.into(), 1)]))
}

#[tokio::test]
async fn only_a_backup_without_a_cluster_of_a_later_version_counts_as_one_of_0_3_0() {
    let old = ClusterId(1);
    let new = ClusterId::tagged(2);
    // The last is what a recovery writes.
    for (ancestors, cluster, is_refused) in [
        (vec![], old, true),
        (vec![old], ClusterId(3), true),
        (vec![old], new, false),
        (vec![old, new], ClusterId(3), false),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let store = BackupStore::open(url(directory.path()), None, IfMissing::Create).unwrap();
        let ancestors = ancestors.into_iter().map(|ancestor| (ancestor, Timestamp(5))).collect();
        let header = BackupHeader { id: 1, cluster, origin: StreamOrigin { ancestors, ..origin() } };
        store.create(0, &store.seal(&header).unwrap()).await.unwrap();
        match Backup::open(url(directory.path()), None).await {
            Ok(_) => assert!(!is_refused, "{header:?}"),
            Err(error) => assert!(is_refused && matches!(error, Error::TooOld(_)), "{header:?}: {error}"),
        }
    }
}

#[tokio::test]
async fn windows_begin_at_any_timestamp() {
    let (_directory, backup) = write_backup(&three_parts()).await;
    for since in 0..40 {
        let mut windows = backup.windows(Timestamp(since));
        let mut found = Vec::new();
        while let Some(window) = windows.next().await.unwrap() {
            found.extend(window.rows.iter().map(|row| row.at.timestamp.0));
        }
        assert_eq!(found, [10, 20, 30].into_iter().filter(|at| *at >= since).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn every_flipped_byte_and_every_wrong_object_is_found() {
    let (directory, _) = write_backup(&three_parts()).await;
    let (other, _) = write_backup(&three_parts()).await;
    let second = object(&directory, 2);
    let bytes = fs::read(&second).unwrap();
    for at in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        assert_eq!(Envelope::open(&flipped.into()), Err(BackupCorruption::Checksum));
        assert_eq!(Envelope::open(&bytes[..at].to_vec().into()), Err(BackupCorruption::Checksum));
    }
    for (source, text) in [(object(&other, 2), "another backup"), (object(&directory, 1), "does not continue")] {
        fs::copy(source, &second).unwrap();
        assert!(verify_error(&directory).await.contains(text), "{text}");
        assert!(matches!(writer(&directory).await, Err(Error::Object { .. })), "{text}");
    }
    fs::remove_file(&second).unwrap();
    assert!(verify_error(&directory).await.contains("000000000002 is missing"));
    assert!(matches!(writer(&directory).await, Err(Error::Missing(_))), "no writer continues beyond a hole");
}

#[tokio::test]
async fn the_second_writer_of_an_object_changes_nothing() {
    let (directory, mut first) = write_backup(&[]).await;
    let mut second = writer(&directory).await.unwrap();
    assert!(append(&mut first, &changes(5, vec![paid(2, 1, 1)])).await);
    assert!(!append(&mut second, &changes(9, vec![paid(2, 1, 1), paid(7, 2, 1)])).await);
    assert_eq!(writer(&directory).await.unwrap().hash(), first.hash());
}

#[tokio::test]
async fn a_writer_stops_if_its_last_object_was_lost_and_another_has_taken_its_place() {
    let (directory, mut first) = write_backup(&three_parts()).await;
    fs::remove_file(object(&directory, 3)).unwrap();
    let mut second = writer(&directory).await.unwrap();
    assert!(append(&mut second, &changes(45, vec![paid(30, 3, 1), paid(40, 4, 1)])).await);
    let tip = first.last.tip.clone();
    assert!(matches!(first.append(Vec::new(), &tip).await, Err(Error::Replaced(_))));
    assert_eq!(writer(&directory).await.unwrap().verify().await.unwrap().transactions, 4);
}

#[tokio::test]
async fn no_wrong_clock_makes_a_writer_look_current() {
    const DAY: Duration = Duration::from_secs(86_400);
    let now = drachma_formats::date::now();
    let caught_up = UNIX_EPOCH + Duration::from_micros(now) - DAY;
    // A group's clock was ahead, and the date that it has left in the timestamps has just come, or is yet to come.
    for end in [Date(now), Date(2 * now)] {
        let (_directory, mut backup) = write_backup(&[changes(Timestamp::from(end).0, Vec::new())]).await;
        backup.last.current_at = Some(Date(now - DAY.as_micros() as u64));
        // The writer's own clock was ahead, too.
        backup.store.activity.send_modify(|activity| activity.current_at = Some(caught_up + 365 * DAY));
        backup.report_progress(0, 0, None);
        assert_eq!(backup.activity().borrow().current_at, Some(caught_up));
    }
}

#[tokio::test]
async fn a_directory_that_vanishes_is_not_created_again_with_a_hole() {
    let (directory, mut backup) = write_backup(&three_parts()).await;
    fs::remove_dir_all(directory.path()).unwrap();
    let tip = backup.last.tip.clone();
    assert!(matches!(backup.append(Vec::new(), &tip).await, Err(Error::Store { .. })));
    assert!(!directory.path().exists());
}

#[tokio::test]
async fn the_scan_reports_a_missing_object_until_it_is_back_and_checks_a_page_per_round() {
    let (directory, backup) = write_backup(&three_parts()).await;
    let (other, _) = write_backup(&[]).await;
    let last = 2 * PAGE + 9;
    let bootstrap = directory.path().join("founding");
    let aside = directory.path().join("aside");
    for number in 4..=last {
        fs::hard_link(object(&directory, 1), object(&directory, number)).unwrap();
    }
    let mut scan = MissingObjectScan::new(&backup);
    // Each case has a file to remove, and the rounds that pass before the scan notices. Every round checks the first,
    // the last and the bootstrap object.
    for (path, rounds) in [
        (object(&directory, PAGE + 7), 1),
        (object(&directory, 1), 0),
        (object(&directory, last), 0),
        (bootstrap.clone(), 0),
        (object(&directory, 2), 1),
    ] {
        fs::rename(&path, &aside).unwrap();
        for _ in 0..rounds {
            scan.scan_next_page(last).await.unwrap();
        }
        for _ in 0..2 {
            assert!(
                matches!(scan.scan_next_page(last).await, Err(Error::Missing(place)) if place == url(&path)),
                "{path:?}"
            );
        }
        assert!(matches!(MissingObjectScan::new(&backup).scan_sample(last).await, Err(Error::Missing(_))), "{path:?}");
        fs::rename(&aside, &path).unwrap();
        scan.scan_next_page(last).await.unwrap();
    }
    fs::copy(other.path().join("founding"), bootstrap).unwrap();
    assert!(matches!(scan.run().await, Err(Error::Object { corruption: BackupCorruption::Foreign, .. })));
}

#[tokio::test]
async fn a_location_that_looks_empty_is_not_continued_and_a_used_one_is_not_created() {
    let (directory, _) = write_backup(&[changes(15, vec![paid(10, 1, 0)])]).await;
    assert!(matches!(create(&directory).await, Err(Error::Exists(_))));
    fs::remove_file(directory.path().join("founding")).unwrap();
    assert!(matches!(create(&directory).await, Err(Error::Exists(_))), "a new header would hide the loss");
    assert!(matches!(writer(&directory).await, Err(Error::Missing(_))));

    fs::remove_dir_all(directory.path().join("changes")).unwrap();
    assert!(matches!(writer(&directory).await, Err(Error::NoBackup(_))));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);

    let bucket = Arc::new(object_store::memory::InMemory::new());
    let store = || BackupStore::open(".", None, IfMissing::Fail).unwrap().with_bucket(bucket.clone());
    let cluster = ClusterId::tagged(1);
    assert!(matches!(Backup::resume_in(store(), cluster).await, Err(Error::NoBackup(_))));
    let created = Backup::create_in(store(), cluster, origin()).await.unwrap();
    assert!(matches!(Backup::create_in(store(), cluster, origin()).await, Err(Error::Exists(_))));
    assert_eq!(Backup::resume_in(store(), cluster).await.unwrap().id(), created.id());
}

#[tokio::test]
async fn a_forged_bootstrap_object_does_not_exhaust_the_memory() {
    let create = async |accounts, initial_balance| {
        let directory = tempfile::tempdir().unwrap();
        let origin = StreamOrigin { layout: Layout::hash(2), accounts, initial_balance, ancestors: Vec::new() };
        Backup::create_in(
            BackupStore::open(url(directory.path()), None, IfMissing::Create)?,
            ClusterId::tagged(1),
            origin,
        )
        .await
    };
    for (accounts, balance) in [(u64::MAX, 0), (2, u128::MAX)] {
        assert!(matches!(
            create(accounts, balance).await,
            Err(Error::Object { corruption: BackupCorruption::Invalid(_), .. })
        ));
    }
    let largest = create(StreamOrigin::ACCOUNTS_LIMIT, 1).await.unwrap();
    let fits = |memory| crate::read::fits(largest.origin().accounts, Some(memory));
    assert!(matches!(fits(64 << 30), Err(Error::TooLarge(_))) && fits(1 << 40).is_ok());
    assert!(crate::store::machine_memory().is_some() || !cfg!(target_os = "linux"));
}

#[tokio::test]
async fn a_newer_format_version_is_neither_read_nor_continued() {
    let (directory, _) = write_backup(&three_parts()).await;
    let envelope = Envelope::open(&fs::read(object(&directory, 3)).unwrap().into()).unwrap();
    fs::write(object(&directory, 3), Envelope { format_version: FORMAT + 1, ..envelope }.seal()).unwrap();
    assert!(verify_error(&directory).await.contains("use a newer release"));
    assert!(matches!(
        writer(&directory).await,
        Err(Error::Object { corruption: BackupCorruption::FormatVersion(_), .. })
    ));
}

#[tokio::test]
async fn the_part_before_a_newer_format_version_can_be_restored() {
    let (directory, _) = write_backup(&three_parts()).await;
    let open = async || Backup::open_readable(url(directory.path()), None).await.unwrap();
    assert!(matches!(open().await, (backup, None) if backup.end() == Timestamp(35)));
    for (number, end) in [(3, Timestamp(25)), (2, Timestamp(15)), (1, BackupTip::EMPTY.end)] {
        let envelope = Envelope::open(&fs::read(object(&directory, number)).unwrap().into()).unwrap();
        fs::write(object(&directory, number), Envelope { format_version: FORMAT + 1, ..envelope }.seal()).unwrap();
        let (backup, newer) = open().await;
        assert!(newer.unwrap().to_string().contains(&format!("{number:012} has format version")));
        assert_eq!((backup.end(), backup.verify().await.unwrap().transactions), (end, number - 1));
        restored(&backup, end.0, KeyChoice::All).await.unwrap();
    }
}

#[tokio::test]
async fn intact_objects_with_wrong_books_are_refused() {
    let name: TxnName = "order".parse().unwrap();
    let operations = vec![(0, Operation::Transfer(transfer(0, 1))), (1, Operation::Transfer(transfer(0, 2)))];
    let record = Record { decision: Decision::of(None, Date(0)), operations, ..Record::cancelled(name, Date(0)) };
    let leg = posted(2, 1, 1, PostingKind::Within);
    let record = Some(to_vec(&record).into());
    let decided = OutcomeChange { id: leg.txn, outcome: Outcome::Committed, digest: None, blame: None, record };
    let check = BackupPart::Check(StateCheck { cut: Timestamp(5), sums: Default::default(), keys: None });
    for (parts, text) in [
        (vec![changes(5, vec![paid(2, 1, 11)])], "the books are wrong"),
        (vec![changes(5, vec![paid(2, 1, 1)]), changes(9, vec![paid(7, 1, 1)])], "has two outcomes"),
        (vec![changes(5, vec![leg.clone()])], "but no outcome"),
        (vec![changes(5, vec![leg, row(2, 1, ChangeContent::Outcome(decided.into()))])], "lacks a posting"),
        (vec![changes(5, Vec::new()), check], "the books are wrong"),
    ] {
        let message = verify_error(&write_backup(&parts).await.0).await;
        assert!(message.contains(text), "{message}");
    }
}

#[tokio::test]
async fn what_no_group_could_take_fails_a_verification_as_it_fails_a_restore() {
    let transition = |transition| row(2, 1, ChangeContent::Transition(Box::new(transition)));
    let created = |id, ledger| transition(Transition::Created((NewAccount::new(id, ledger), None)));
    let outcome = |first, reason| {
        let id = TxnId { id: TransferId(1), first };
        let decided = OutcomeChange { id, outcome: Outcome::Rejected(reason), digest: None, blame: None, record: None };
        row(2, 1, ChangeContent::Outcome(decided.into()))
    };
    let ended = PendingTransfer {
        transfer: transfer(1, 1),
        sides: Sides::Both,
        made_at: Date(0),
        timeout: None,
        expires_at: None,
        state: PendingState::Open,
        ended_at: Some(Date(1)),
        posted: 0,
        begun_by: TxnId::default(),
        ended_by: None,
    };
    let nowhere = AccountId::name_home(ShardId(2));
    let of_one_shard = (10..).map(AccountId).filter(|id| origin().layout.shard_of(*id) == Some(ShardId(0)));
    let many_ledgers = of_one_shard.zip(2..).take(LEDGERS_LIMIT).map(|(id, ledger)| created(id, ledger)).collect();
    for (rows, text) in [
        (vec![outcome(AccountId(1), Reason::IdConflict)], "has two outcomes"),
        (vec![outcome(nowhere, Reason::Cancelled)], "has an outcome, but is in no shard"),
        (vec![created(nowhere, 1)], "is in no shard"),
        (vec![created(AccountId::name_home(ShardId(0)), 1)], "has a reserved number"),
        (vec![transition(Transition::Hold(ended))], "that has ended"),
        (many_ledgers, "ledgers"),
    ] {
        let (directory, backup) = write_backup(&[changes(5, rows)]).await;
        let message = verify_error(&directory).await;
        assert!(message.contains(text), "{message}");
        let scratch = tempfile::NamedTempFile::new().unwrap();
        let reader = backup.read_verified(backup.end(), scratch.path(), None).await.unwrap();
        assert_eq!(reader.finish(KeyChoice::All).await.err().map(|error| error.to_string()), Some(message));
    }
}

fn pair(key: &'static str, value: &'static str) -> (Key, Value) {
    (Key::new(key).unwrap(), Value::new(value).unwrap())
}

fn put(at: u64, (key, value): (Key, Value)) -> Change {
    row(at, at.into(), ChangeContent::Key((key, Some(value.into()))))
}

/// The only page of one shard in a scan of the keys. A whole scan takes two, because there are two shards.
fn page(rows: Vec<(Key, Value)>, last: u64) -> BackupPart {
    let rows = rows.into_iter().map(|(key, value)| (key, value.into())).collect();
    BackupPart::Keys(ShardKeys { rows, next: None, last: Timestamp(last) })
}

fn values(keys: BookedKeys) -> Vec<(Key, Value)> {
    keys.into_iter().map(|(key, entry)| (key, entry.value)).collect()
}

/// Like `changes`, but the cluster had already discarded changes of the `lost` keys.
fn gap(until: u64, lost: KeyParts, rows: Vec<Change>) -> BackupPart {
    BackupPart::Changes(ChangeBatch {
        until: Timestamp(until),
        complete: Date(0),
        trimmed: Some(Timestamp(until - 5)),
        rows,
        lost,
    })
}

#[tokio::test]
async fn values_of_one_timestamp_that_exceed_a_part_become_a_gap_in_the_keys() {
    let value = Value::new(vec![7; 256 * 1024]).unwrap();
    for (count, trimmed) in [(190, None), (200, Some(Timestamp(5)))] {
        let puts = (0..count).map(|n| put(5, (Key::new(format!("large/{n}")).unwrap(), value.clone())));
        let rows = [paid(5, 1, 1)].into_iter().chain(puts).collect();
        let (_directory, backup) =
            write_backup(&[ChangeWindow { until: Timestamp(6), rows, ..ChangeWindow::default() }.into()]).await;
        let window = backup.windows(FIRST_TIMESTAMP).next().await.unwrap().unwrap();
        assert_eq!((window.trimmed, &window.rows[0]), (trimmed, &paid(5, 1, 1)));
        assert_eq!(window.rows.len(), if trimmed.is_some() { 1 } else { 1 + count });
        assert_eq!(backup.last.tip.next_scan().is_some(), trimmed.is_some());
        assert!(trimmed.is_none() || window.lost.to_string() == "`large`", "other tenants' keys have no gap");
    }
}

#[tokio::test]
async fn ledger_rows_of_one_timestamp_may_exceed_a_part_on_a_machine_with_the_memory_for_it() {
    // LZ4 looks back 64 KiB, so it cannot shorten the object.
    let mut rng = Rng::new(1);
    let record: Bytes = (0..1 << 20).map(|_| rng.next_u64() as u8).collect();
    let rows: Vec<_> = (1..=70)
        .map(|id| {
            let id = paid(5, id, 1).txn;
            let record = Some(record.clone());
            let decided = OutcomeChange { id, outcome: Outcome::Committed, digest: None, blame: None, record };
            row(5, id.id.0, ChangeContent::Outcome(decided.into()))
        })
        .collect();
    let window = ChangeWindow { until: Timestamp(6), rows: rows.clone(), ..ChangeWindow::default() };
    let (_directory, mut backup) = write_backup(&[window.into()]).await;

    // With 4 GiB of memory, the stored object is too large to read. With 8 GiB, its part is too large to unpack.
    for (gib, needed) in [(4, 7), (8, 9)] {
        backup.store.memory = gib << 30;
        let refused = backup.windows(FIRST_TIMESTAMP).next().await.err();
        assert!(
            matches!(refused, Some(Error::Object { corruption: BackupCorruption::TooLarge(gib), .. }) if gib == needed),
            "{refused:?}"
        );
    }
    backup.store.memory = 9 << 30;
    assert!(backup.windows(FIRST_TIMESTAMP).next().await.unwrap().unwrap().rows == rows);

    backup.store.memory = u64::MAX;
    let forged = backup.store.unpack(1, &[0xff; 8]).unwrap_err().to_string();
    assert!(forged.contains("is invalid: it is too large"), "4 GiB are not allocated: {forged}");
}

#[tokio::test]
async fn a_gap_in_some_keys_leaves_the_others_restorable_at_every_cut() {
    let good = |value| pair("good/1", value);
    let evil = |value| pair("evil/1", value);
    let (_directory, backup) = write_backup(&[
        changes(10, vec![put(4, good("1")), put(5, pair("evil/deleted", "1"))]),
        gap(20, KeyParts::of(&evil("").0), vec![put(12, good("2"))]),
        page(vec![evil("9"), good("3")], 24),
        page(Vec::new(), 22),
        changes(30, vec![put(24, good("3"))]),
        gap(40, KeyParts::of(&good("").0), Vec::new()),
    ])
    .await;
    let keys = async |cut| {
        let VerifiedBooks { books, lost, .. } = restored(&backup, cut, KeyChoice::WithoutLost).await.unwrap();
        (values(books.keys), lost.map(|lost| lost.to_string()))
    };
    for (cut, value) in [(11, "1"), (13, "2"), (20, "2"), (24, "2")] {
        assert_eq!(keys(cut).await, (vec![good(value)], Some("`evil`".to_owned())), "{cut}");
    }
    assert_eq!(keys(25).await, (vec![evil("9"), good("3")], None));
    assert_eq!(keys(40).await, (vec![evil("9")], Some("`good`".to_owned())));
    let refused = restored(&backup, 13, KeyChoice::All).await;
    assert!(matches!(refused, Err(Error::LostKeys { .. })));
    assert!(backup.check_keys_at(Timestamp(40)).await.unwrap_err().to_string().contains("the keys of `good`;"));
}

#[tokio::test]
async fn settings_survive_a_gap_unless_they_are_replaced_before_the_scan() {
    use LedgerSetting::{Chart, TimeZone};
    let definition = AccountId::of_ledger(1);
    let transition = |at, transition| row(at, 0, ChangeContent::Transition(Box::new(transition)));
    let set = |at, setting| {
        let update = Update { setting: Some(setting), ..Update::of(definition, 1) };
        transition(at, Transition::Updated(update.applied_to(AccountControls::default())))
    };
    let chart = |version: u16| {
        let selector = AccountSelector { pattern: None, code: Some(version) };
        let line = ChartLine { label: "Cash".to_owned(), kind: AccountType::Asset, selector };
        (Chart.key(1), drachma_protocol::model::Chart::new(vec![line]).unwrap().to_value())
    };
    let zone = (TimeZone.key(1), Value::new("UTC").unwrap());
    let defined = transition(2, Transition::Created((NewAccount::new(definition, 1), None)));
    let (_directory, backup) = write_backup(&[
        changes(10, vec![defined, set(4, Chart), put(4, chart(1)), put(5, pair("a", "1"))]),
        gap(20, KeyParts::default(), vec![set(12, TimeZone), set(14, Chart)]),
        page(vec![chart(3), zone.clone(), pair("a", "1")], 24),
        page(Vec::new(), 22),
        changes(30, vec![set(24, Chart), put(24, chart(3))]),
    ])
    .await;
    for (cut, expected) in
        [(12, vec![chart(1)]), (14, vec![chart(1), zone.clone()]), (15, vec![zone.clone()]), (30, vec![chart(3), zone])]
    {
        let books = restored(&backup, cut, KeyChoice::None).await.unwrap().books;
        assert_eq!(values(books.keys), expected, "{cut}");
    }
}

#[tokio::test]
async fn a_scan_replaces_all_keys_and_cuts_in_the_gap_are_refused() {
    let (_directory, backup) = write_backup(&[
        changes(10, vec![put(5, pair("deleted in the gap", "1"))]),
        gap(20, KeyParts::default(), Vec::new()),
        page(vec![pair("a", "2")], 24),
        changes(23, vec![put(22, pair("a", "1"))]),
        page(vec![pair("b", "1")], 22),
        changes(30, vec![put(24, pair("a", "2")), put(27, pair("b", "2"))]),
    ])
    .await;
    assert_eq!(
        backup.verify().await.unwrap().periods,
        [(FIRST_TIMESTAMP, Timestamp(10)), (Timestamp(25), Timestamp(30))]
    );
    let keys = async |cut, without_keys| {
        let verified = restored(&backup, cut, if without_keys { KeyChoice::None } else { KeyChoice::All }).await;
        assert!(without_keys || backup.check_keys_at(Timestamp(cut)).await.is_ok() == verified.is_ok());
        verified.map(|verified| values(verified.books.keys))
    };
    assert_eq!(keys(10, false).await.unwrap(), [pair("deleted in the gap", "1")]);
    for cut in 11..25 {
        assert!(matches!(keys(cut, false).await, Err(Error::NoKeys(_))), "{cut}");
        assert_eq!(keys(cut, true).await.unwrap(), []);
    }
    assert_eq!(keys(25, false).await.unwrap(), [pair("a", "2"), pair("b", "1")]);
    assert_eq!(keys(30, false).await.unwrap(), [pair("a", "2"), pair("b", "2")]);
    assert!(matches!(keys(31, true).await, Err(Error::BeyondEnd { .. })));
}

fn users(number: u64, confirmed: u64, denial: &str) -> KnownUsers {
    let list = AccessList { version: AccessVersion { number, ..AccessVersion::FIRST }, text: format!("# {number}") };
    KnownUsers { list: Some(list), confirmed: Some(Date(confirmed)), denials: [denial.to_owned()].into() }
}

#[test]
fn a_lagging_source_neither_replaces_nor_confirms_the_list_but_its_denials_count() {
    let mut known = users(5, 10, "token a");
    known.merge(users(4, 20, "token b"));
    known.merge(KnownUsers::default());
    let denials = ["token a", "token b"].map(str::to_owned).into();
    assert_eq!(known, KnownUsers { denials, ..users(5, 10, "") });
}

#[tokio::test]
async fn the_last_object_leads_to_the_newest_users_and_to_no_older_ones() {
    let (directory, mut backup) = write_backup(&[changes(5, vec![paid(2, 1, 1)])]).await;
    assert_eq!(backup.users().await.unwrap(), KnownUsers::default());
    assert!(backup.append_users(&users(1, 10, "token a")).await.unwrap());
    let older = backup.last.users_at;
    assert!(backup.append_users(&users(2, 20, "token b")).await.unwrap());
    assert!(append(&mut backup, &changes(9, vec![paid(7, 2, 1)])).await);
    let opened = Backup::open(url(directory.path()), None).await.unwrap();
    opened.verify().await.unwrap();
    assert_eq!(opened.users().await.unwrap(), users(2, 20, "token b"));

    backup.last.users_at = older;
    assert!(append(&mut backup, &changes(11, Vec::new())).await);
    assert!(verify_error(&directory).await.contains("does not point to the newest users"));
    fs::remove_file(object(&directory, 3)).unwrap();
    assert!(matches!(opened.users().await, Err(Error::Missing(_))));
}

#[tokio::test]
async fn false_totals_and_late_postings_are_found_and_a_restore_gets_the_true_totals() {
    let definition = AccountId::of_ledger(1);
    let fence = PeriodFence { ledger: 1, before: Date(50) };
    let transition = |at, transition| row(at, 0, ChangeContent::Transition(Box::new(transition)));
    let update = Update { closed_before: Some(fence.before), ..Update::of(definition, 1) };
    let closed = changes(
        10,
        vec![
            transition(2, Transition::Created((NewAccount::new(definition, 1), None))),
            paid(3, 1, 4),
            transition(4, Transition::Updated(update.applied_to(AccountControls::default()))),
        ],
    );
    let continued = async |rows| write_backup(&[closed.clone(), changes(20, rows)]).await;
    let restored =
        async |backup: &Backup, cut| restored(backup, cut, KeyChoice::All).await.unwrap().books.closings().remove(0);
    let stored = |kept: &KeptClosing| put(11, (fence.key(), kept.to_value()));

    let mut forged = KeptClosing::new(fence, None);
    let request = forged.requests().remove(0);
    forged.keep(&request, &[].into());
    let (_directory, backup) = continued(vec![stored(&forged)]).await;
    assert_eq!(backup.verify().await.unwrap().wrong_closings, [fence]);
    let right = restored(&backup, 20).await;
    let (_, sums) = right.totals(&request).unwrap().pop_first().unwrap();
    assert_eq!(sums.during.debits.low, 24, "the opening balances count");

    let (_directory, backup) = continued(vec![stored(&right)]).await;
    assert!(backup.verify().await.unwrap().are_closings_right());

    let (_directory, backup) = continued(vec![stored(&right), paid(12, 2, 1)]).await;
    let verified = backup.verify().await.unwrap();
    assert!(verified.late.is_some());
    assert_eq!(verified.wrong_closings, [fence]);
    assert_eq!(restored(&backup, 12).await, right);

    // The backups of a restored cluster do not fail for what it has inherited.
    for (cut, is_right) in [(12, false), (13, true)] {
        let (_directory, mut backup) = continued(vec![paid(12, 2, 1)]).await;
        backup.header.origin.ancestors.push((ClusterId(2), Timestamp(cut)));
        assert_eq!(backup.verify().await.unwrap().are_closings_right(), is_right);
    }
}
