//! Reading ahead, finding the end, and continuing a verification.

use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use object_store::path::Path as Name;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use tokio::time::{Instant, timeout};

use super::*;
use crate::fetch::{ObjectFetcher, WorkEstimate};

/// The duration of a GET or a listing. The tests' clock is simulated, so it counts the round trips.
const LATENCY: Duration = Duration::from_millis(20);

fn name(number: u64) -> Name {
    Name::from(format!("changes/{number:012}"))
}

/// A backup in a slow bucket. Its object `n` has a payment of nothing at the timestamp `10 * n`.
async fn slow_backup(objects: u64) -> (Arc<ThrottledStore<InMemory>>, Backup) {
    let delays = ThrottleConfig { wait_get_per_call: LATENCY, wait_list_per_call: LATENCY, ..Default::default() };
    let bucket = Arc::new(ThrottledStore::new(InMemory::new(), delays));
    let store = BackupStore::open(".", None, IfMissing::Fail).unwrap().with_bucket(bucket.clone());
    let mut backup = Backup::create_in(store, ClusterId::tagged(1), origin()).await.unwrap();
    for number in 1..=objects {
        assert!(append(&mut backup, &changes(10 * number + 5, vec![paid(10 * number, number.into(), 0)])).await);
    }
    (bucket, backup)
}

#[tokio::test(start_paused = true)]
async fn requests_overlap_and_the_first_fault_in_the_chain_is_reported() {
    let (bucket, backup) = slow_backup(640).await;
    let began = Instant::now();
    assert_eq!(backup.verify().await.unwrap().transactions, 640);
    assert!((20 * LATENCY..30 * LATENCY).contains(&began.elapsed()), "{:?}", began.elapsed());

    bucket.put(&name(100), "damaged".into()).await.unwrap();
    bucket.delete(&name(101)).await.unwrap();
    assert!(backup.verify().await.unwrap_err().to_string().contains("000000000100 is damaged"));
}

#[tokio::test(start_paused = true)]
async fn reading_ahead_stays_within_its_memory_and_an_oversized_object_is_read_alone() {
    let (bucket, mut backup) = slow_backup(100).await;
    for size in [40_000, 40_000, 40_000, 200_000, 40_000] {
        backup.append(vec![vec![0; size].into()], &BackupTip::EMPTY).await.unwrap();
    }
    bucket.delete(&name(99)).await.unwrap();
    let mut fetcher = ObjectFetcher::new(Arc::new(backup.store.clone()), backup.id(), 1..106, 100_000);
    for number in 1..=100 {
        assert_eq!(fetcher.next().await.unwrap().is_ok(), number != 99);
    }
    for expected in [&[101, 102][..], &[103], &[104], &[105]] {
        let mut held = Vec::new();
        while let Ok(Some(object)) = timeout(10 * LATENCY, fetcher.next()).await {
            held.push(object.unwrap());
        }
        assert_eq!(held.iter().map(|object| object.link.number).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_is_found_beyond_any_hole() {
    let (bucket, backup) = slow_backup(0).await;
    bucket.put(&Name::from("changes/notes"), "".into()).await.unwrap();
    assert_eq!(backup.store.last_number().await.unwrap(), 0);
    for numbers in [1..=999, 1000..=1000, 1001..=1001, 1002..=3500, 3_000_000..=3_002_000] {
        for number in numbers.clone() {
            bucket.put(&name(number), "".into()).await.unwrap();
        }
        let began = Instant::now();
        assert_eq!(backup.store.last_number().await.unwrap(), *numbers.end());
        assert!(began.elapsed() < 25 * LATENCY);
    }
}

#[tokio::test(start_paused = true)]
async fn progress_goes_by_the_sizes_of_the_objects() {
    let (bucket, backup) = slow_backup(100).await;
    bucket.put(&name(1), vec![0; 8 << 20].into()).await.unwrap();
    let estimate = WorkEstimate::sampled(&backup.store, 1..101).await.unwrap();
    assert_eq!([1, 2, 101].map(|number| (estimate.done_before(number) * 100.0) as u32), [0, 72, 100]);
}

#[tokio::test]
async fn a_date_is_found_without_the_earlier_objects_although_dates_are_out_of_order() {
    let parts = [(1, 1), (2, 2), (5, 3), (6, 6), (7, 4)].map(|(micros, date)| {
        let mut row = paid(1000 * micros, micros.into(), 1);
        row.at.date = Date(date);
        changes(1000 * micros + 1, vec![row])
    });
    let (directory, backup) = write_backup(&parts).await;
    assert_eq!(backup.first_dated(Date(1)).await.unwrap(), Some((Timestamp(1000), true)));
    fs::remove_file(object(&directory, 1)).unwrap();
    for (date, timestamp) in [(3, Some(5000)), (4, Some(6000)), (6, Some(6000)), (7, None)] {
        assert_eq!(backup.first_dated(Date(date)).await.unwrap(), timestamp.map(|at| (Timestamp(at), false)));
    }
}

#[tokio::test]
async fn the_next_check_reveals_a_missing_change_before_the_cut() {
    let mut parts = checked(&three_parts());
    parts.extend([changes(45, vec![paid(40, 4, 1)]), changes(55, vec![paid(50, 5, 1)])]);
    let (_directory, backup) = write_backup(&parts).await;
    assert!(!restored(&backup, 41, KeyChoice::All).await.unwrap().is_checked);

    let (directory, backup) = write_backup(&checked(&parts)).await;
    assert_eq!(backup.verify().await.unwrap().checks, 2);
    fs::remove_file(object(&directory, 6)).unwrap();
    let verified = restored(&backup, 21, KeyChoice::All).await.unwrap();
    assert!(verified.is_checked, "damage beyond that check does not matter");
    assert_eq!(verified.books.account(AccountId(1)).unwrap().debits_posted, 2);

    parts[0] = changes(15, Vec::new());
    let (_directory, backup) = write_backup(&parts).await;
    for cut in [15, 21, 35] {
        assert!(matches!(restored(&backup, cut, KeyChoice::All).await, Err(Error::Books { .. })), "{cut}");
    }
}

#[tokio::test]
async fn saved_totals_of_a_closing_are_recomputed_after_a_posting_that_alters_them() {
    let definition = AccountId::of_ledger(1);
    let transition = |at, transition| row(at, 0, ChangeContent::Transition(Box::new(transition)));
    let closing = Update { closed_before: Some(Date(50)), ..Update::of(definition, 1) };
    for (posted_at, effective_at) in [(60, 60), (60, 40), (40, 60)] {
        let transfer = Transfer { effective_at: Date(effective_at), ..transfer(1, 1) };
        let mut later =
            row(12, 1, ChangeContent::Posted(Posting { transfer, sides: Sides::Both, kind: PostingKind::Alone }));
        later.at.date = Date(posted_at);
        let defined = transition(2, Transition::Created((NewAccount::new(definition, 1), None)));
        let closed = transition(4, Transition::Updated(closing.applied_to(AccountControls::default())));
        let (directory, backup) = write_backup(&[changes(20, vec![defined, closed, later])]).await;

        let scratch = directory.path().join("scratch");
        let mut reader = backup.read_verified(Timestamp(10), &scratch, None).await.unwrap();
        while reader.next(|_, _| {}).await.unwrap().is_some() {}
        let saved = reader.save().unwrap();
        let earlier = reader.finish(KeyChoice::All).await.unwrap().books.closings();
        let reader = backup.read_verified(Timestamp(20), &scratch, Some(&saved)).await.unwrap();
        let continued = reader.finish(KeyChoice::All).await.unwrap().books.closings();
        assert_eq!(continued, restored(&backup, 20, KeyChoice::All).await.unwrap().books.closings());
        assert_eq!(continued == earlier, posted_at == effective_at);
    }
}

#[tokio::test]
async fn a_saved_state_needs_only_the_later_objects_and_fits_only_its_own_chain() {
    let (directory, backup) = write_backup(&three_parts()).await;
    let (_other_directory, other) = write_backup(&three_parts()).await;
    let scratch = directory.path().join("scratch");
    let mut reader = backup.read_verified(Timestamp(22), &scratch, None).await.unwrap();
    while reader.next(|_, _| {}).await.unwrap().is_some() {}
    let saved = reader.save().unwrap();
    let continued = async |backup: &Backup, cut, saved: &[u8]| {
        backup.read_verified(Timestamp(cut), &scratch, Some(saved)).await?.finish(KeyChoice::All).await
    };
    let mut damaged = saved.clone();
    damaged[saved.len() / 2] ^= 1;
    for (backup, cut, saved) in [(&other, 35, &saved), (&backup, 21, &saved), (&backup, 35, &damaged)] {
        assert!(matches!(continued(backup, cut, saved).await, Err(Error::Resume(_))));
    }

    fs::remove_file(object(&directory, 1)).unwrap();
    assert_eq!(continued(&backup, 35, &saved).await.unwrap().transactions, 3);
    let rotten = vec![0; fs::read(&scratch).unwrap().len()];
    for bytes in [rotten, Vec::new()] {
        fs::write(&scratch, bytes).unwrap();
        assert!(matches!(continued(&backup, 35, &saved).await, Err(Error::Resume(_))));
    }
}

#[tokio::test]
async fn a_reader_continues_between_the_parts_of_one_object() {
    let (_directory, mut backup) = write_backup(&[]).await;
    let mut tip = BackupTip::EMPTY;
    let mut packed = Vec::new();
    for part in checked(&three_parts()) {
        tip.advance(&part, 2).unwrap();
        packed.push(part.pack().unwrap());
    }
    backup.append(packed, &tip).await.unwrap();
    assert_eq!(restored(&backup, 35, KeyChoice::All).await.unwrap().transactions, 3);
}
