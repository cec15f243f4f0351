//! The proof that a new backup covers an old one.

use super::*;

/// A finished backup with one batch of changes.
async fn finished(until: u64, rows: Vec<Change>) -> (TempDir, Backup) {
    write_backup(&checked(&[changes(until, rows)])).await
}

/// The rows of [`three_parts`].
fn history() -> Vec<Change> {
    three_parts().iter().flat_map(BackupPart::rows).cloned().collect()
}

async fn assert_refused(new: &Backup, old: &Backup, text: &str) {
    new.verify().await.unwrap();
    let message = new.verify_covering(Some(old)).await.unwrap_err().to_string();
    assert!(message.contains(text), "{message}");
}

#[tokio::test]
async fn other_batches_later_changes_and_erased_keys_make_no_difference() {
    let parts = [&three_parts()[..], &[changes(40, vec![put(36, pair("name", "erased"))])]].concat();
    let (_old_directory, old) = write_backup(&parts).await;
    let (_directory, new) = finished(50, [history(), vec![paid(40, 4, 1)]].concat()).await;
    new.verify_covering(Some(&old)).await.unwrap();
}

#[tokio::test]
async fn a_cluster_that_has_lost_or_changed_history_does_not_cover_its_old_backup() {
    let (_old_directory, old) = write_backup(&three_parts()).await;
    let faults: [fn(&mut Vec<Change>); 6] = [
        |rows| drop(rows.remove(0)),
        |rows| drop(rows.pop()),
        |rows| rows.push(paid(34, 4, 1)),
        |rows| rows[1].by = Some("mallory".parse().unwrap()),
        |rows| rows[1].at.date = Date(1),
        |rows| {
            let ChangeContent::Posted(posting) = &mut rows[1].what else { panic!("a posting") };
            posting.transfer.user_data_32 = 1;
        },
    ];
    for fault in faults {
        let mut rows = history();
        fault(&mut rows);
        let (_directory, new) = finished(50, rows).await;
        assert_refused(&new, &old, "they first differ in transaction").await;
    }
}

#[tokio::test]
async fn a_backup_covers_nothing_while_it_is_unfinished_and_never_covers_itself() {
    let (_old_directory, mut old) = write_backup(&three_parts()).await;
    assert_refused(&old, &old, "the same backup").await;
    assert!(old.append_users(&users(2, 20, "token a")).await.unwrap());
    for (parts, text) in [
        (three_parts().to_vec(), "no check after"),
        (checked(&three_parts()[..2]), "no check after"),
        (checked(&[gap(50, KeyParts::default(), history())]), "scan of the keys"),
        (checked(&three_parts()), "access list is older"),
    ] {
        let (_directory, new) = write_backup(&parts).await;
        assert_refused(&new, &old, text).await;
    }
}

#[tokio::test]
async fn a_restored_cluster_covers_the_old_backup_only_if_its_restore_has_dropped_nothing() {
    let (_old_directory, old) = write_backup(&three_parts()).await;
    let (_directory, mut new) = finished(50, [history(), vec![paid(33, 4, 1)]].concat()).await;
    new.header.cluster = ClusterId(2);
    assert_refused(&new, &old, "nor restored from it").await;
    new.header.origin.ancestors = vec![(old.cluster(), Timestamp(30))];
    assert_refused(&new, &old, "only the old backup has the history after that").await;
    new.header.origin.ancestors = vec![(old.cluster(), Timestamp(31))];
    new.verify_covering(Some(&old)).await.unwrap();
}
