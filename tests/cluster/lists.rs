//! Lists on the command line: cursors and conditions.

use drachma_client::{Operation, Status, Transaction, Transfer};
use drachma_protocol::ids::TransferId;
use serde_json::Value;

use crate::support::{PATIENCE, Rig, transfer};

/// A page of a list: one column, and the cursor.
fn page(rig: &Rig, line: &str, column: &str) -> (Vec<String>, Option<String>) {
    let said = rig.says(0, &format!("{line} --output json"));
    let rows: Vec<Value> = said.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let text = |row: &Value, column: &str| row[column].as_str().map(str::to_owned);
    (rows.iter().filter_map(|row| text(row, column)).collect(), rows.iter().find_map(|row| text(row, "next")))
}

/// Checks that the pages of a list together are the list, which has `count` rows.
#[track_caller]
fn check_pages(rig: &Rig, line: &str, column: &str, count: usize) {
    let (all, none) = page(rig, &format!("{line} --limit 100000"), column);
    assert_eq!((all.len(), none), (count, None), "{line}");
    let line = format!("{line} --limit {}", count / 3 + 1);
    let (mut found, mut next) = page(rig, &line, column);
    while let Some(cursor) = next {
        let (rows, after) = page(rig, &format!("{line} --from {cursor}"), column);
        found.extend(rows);
        next = after;
    }
    assert_eq!(found, all, "{line}");
}

#[test]
fn every_list_has_a_cursor_and_conditions_combine() {
    let rig = Rig::by_range("every_list_has_a_cursor_and_conditions_combine");
    // Twice 300 transfers of one moment, more than one request returns, from two groups to a third.
    for first in [1, 3001] {
        let marked = |id| Transfer { code: 9, user_data_32: 1 + id as u32 % 2, ..transfer(id, id, 6001, 1) };
        let operations = (first..first + 300).map(marked).map(Operation::Transfer).collect();
        let transaction = Transaction::new(TransferId(10_000), Vec::new(), operations);
        assert_eq!(rig.block_on(rig.client.transact(&transaction, Some(PATIENCE))).status, Status::Committed);
    }
    (1..=5).for_each(|id| {
        rig.expect(0, &format!("transfer 9000 2 1 --pending --id {id} --code {}", id % 2 + 1), "committed")
    });
    for (line, count) in [
        ("transfer list --code 9", 600),
        ("transfer list --code 9 --newest", 600),
        ("transfer list --user-data-32 2 --code 9 --ledger 1", 300),
        ("transfer list --account 6001 --user-data-32 1 --newest", 300),
        ("transfer list --code 9 --ledger 2", 0),
        ("transfer list --pending 9000 --code 2", 3),
        ("pending 9000", 5),
    ] {
        check_pages(&rig, line, "id", count);
    }
    assert_eq!(
        page(&rig, "account list --limit 2 --from 2999", "account"),
        (vec!["3000".into(), "3001".into()], Some("3001".into()))
    );

    let (first, cursor) = page(&rig, "transfer list --code 9 --limit 100", "id");
    let cursor = cursor.unwrap();
    rig.says(0, "shard move s0 g3");
    let (rest, _) = page(&rig, &format!("transfer list --code 9 --limit 1000 --from {cursor}"), "id");
    assert_eq!([first, rest].concat(), page(&rig, "transfer list --code 9 --limit 1000", "id").0);
    for line in [
        &format!("transfer list --account 1 --from {cursor}"),
        "transfer list --account 1 --from 05",
        "pending 2 --from 05",
    ] {
        rig.expect(2, line, "--from is not a cursor of this list");
    }
}
