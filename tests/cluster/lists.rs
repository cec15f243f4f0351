//! Lists on the command line: cursors and conditions.

use drachma_client::{AccountId, ListFilter, ListOf, Operation, Status, Transaction, Transfer};
use drachma_protocol::ids::TransferId;
use serde_json::Value;

use crate::support::raw::with_code;
use crate::support::{TIMEOUT, TestCluster, transfer};

/// A page of a list: one column, and the cursor.
fn page(cluster: &TestCluster, line: &str, column: &str) -> (Vec<String>, Option<String>) {
    let output = cluster.run_cli(0, &format!("{line} --output json"));
    let rows: Vec<Value> = output.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    // A statement is one object.
    let items = rows.first().and_then(|row| row["data"].as_array()).unwrap_or(&rows);
    let text = |row: &Value, column: &str| row[column].as_str().map(str::to_owned);
    (items.iter().filter_map(|row| text(row, column)).collect(), rows.iter().find_map(|row| text(row, "next")))
}

/// Checks that the list has `count` rows, and that reading it page by page gives the same rows.
#[track_caller]
fn check_pages(cluster: &TestCluster, line: &str, column: &str, count: usize) {
    let (all, last_cursor) = page(cluster, &format!("{line} --limit 100000"), column);
    assert_eq!((all.len(), last_cursor), (count, None), "{line}");
    let line = format!("{line} --limit {}", count / 3 + 1);
    let (mut found, mut next) = page(cluster, &line, column);
    while let Some(cursor) = next {
        let (rows, after) = page(cluster, &format!("{line} --from {cursor}"), column);
        found.extend(rows);
        next = after;
    }
    assert_eq!(found, all, "{line}");
}

#[test]
fn every_list_has_a_cursor_and_conditions_combine() {
    let cluster = TestCluster::by_range("every_list_has_a_cursor_and_conditions_combine");
    // g1 and g2 each pay account 6001 of g3 with one transaction of 600 transfers. The transfers of a transaction share
    // a date, and do not fit into one page.
    for first in [1, 3001] {
        let marked = |id| Transfer { code: 9, user_data_32: 1 + id as u32 % 2, ..transfer(id, id, 6001, 1) };
        let operations = (first..first + 600).map(marked).map(Operation::Transfer).collect();
        let transaction = Transaction::new(TransferId(10_000), Vec::new(), operations);
        assert_eq!(cluster.block_on(cluster.client.transact(&transaction, Some(TIMEOUT))).status, Status::Committed);
    }

    // The conditions of a filter combine.
    for (filter, count) in [
        (with_code(9), 1200),
        (ListFilter { user_data_32: 2, ledger: Some(1), ..with_code(9) }, 600),
        (ListFilter { ledger: Some(2), ..with_code(9) }, 0),
    ] {
        assert_eq!(cluster.count_posted(filter), count, "{filter:?}");
    }
    let filter = ListFilter { account: Some(AccountId(6001)), user_data_32: 1, ..ListFilter::default() };
    assert_eq!(cluster.pages_of(ListOf::Matching(filter)).iter().map(|page| page.rows.len()).sum::<usize>(), 600);

    // Every list of the command line can be read in pages.
    cluster.run_cli(0, "ledger define one --number 1 --scale 0");
    for number in 1..=5 {
        cluster.run_cli(0, &format!("pay ~9000 ~2 1 --ledger one --hold forever --name hold-{number}"));
    }
    let statement = "account statement ~6001 --ledger one";
    for (line, column, count) in [
        (statement, "balance", 1200),
        (&format!("{statement} --newest"), "balance", 1200),
        ("account holds ~9000 --ledger one", "transaction", 5),
        ("txn list --ledger one --account ~2", "id", 5),
    ] {
        check_pages(&cluster, line, column, count);
    }
    assert_eq!(
        page(&cluster, "account list --ledger one --limit 2 --from ~3000", "name"),
        (vec!["~3001".into(), "~3002".into()], Some("~3002".into()))
    );

    // A cursor stays valid when its account moves, but only for its own list.
    let (first, cursor) = page(&cluster, &format!("{statement} --limit 100"), "balance");
    let cursor = cursor.unwrap();
    cluster.run_cli(0, "account move 6001 g1");
    let (rest, _) = page(&cluster, &format!("{statement} --limit 2000 --from {cursor}"), "balance");
    assert_eq!([first, rest].concat(), page(&cluster, &format!("{statement} --limit 2000"), "balance").0);
    cluster.assert_cli(2, &format!("account statement ~1 --ledger one --from {cursor}"), "cursor");
    for list in ["statement", "holds"] {
        cluster.assert_cli(
            2,
            &format!("account {list} ~2 --ledger one --from ?"),
            "--from is not a cursor of this list",
        );
    }
}
