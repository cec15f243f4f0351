//! Restores an old backup in which a client has taken derived ids, and made holds that expire after 9999.

use std::fs;

use drachma_client::books::GivenDate;
use drachma_client::{Operation, PlaceHold, Span, Status, Transaction, Transfer};
use drachma_formats::literals::read;
use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use serde_json::{Value, json};

use super::{BACKUPS, Release, restore};
use crate::http::api::Api;
use crate::support::raw::capture;
use crate::support::{TIMEOUT, TestCluster, configuration, text, transfer};

const LAST_SECOND: &str = "9999-12-31T23:59:59.000000Z";

/// The changes after a cursor, as a consumer of the HTTP API gets them.
fn consume(api: &Api, cursor: &str) -> Vec<Value> {
    let mut cursor = cursor.to_owned();
    let mut changes = Vec::new();
    loop {
        let page = api.get(&format!("/v1/changes?from={cursor}")).assert_status(200).json;
        for transaction in page["transactions"].as_array().unwrap() {
            changes.extend(transaction["changes"].as_array().unwrap().iter().cloned());
        }
        cursor = page["cursor"].as_str().unwrap().to_owned();
        if page["has_more"] == false {
            return changes;
        }
    }
}

/// The output of a command that prints JSON lines.
fn lines(cluster: &TestCluster, line: &str) -> Vec<Value> {
    let output = cluster.cli(&line.split(' ').chain(["--output", "json", "--timeout", "30s"]).collect::<Vec<_>>());
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The transactions of a stream, without the cursors, which name their cluster.
fn history(cluster: &TestCluster, options: &str) -> Vec<Value> {
    lines(cluster, &format!("changes{options}"))
        .iter()
        .map(|transaction| json!([transaction["id"], transaction["changes"]]))
        .collect()
}

/// Sends the recorded requests again, and new ones of their kinds, within a group and across groups.
fn only_stored_outcomes_remain(cluster: &TestCluster) {
    const DAY: u64 = 24 * 60 * 60 * 1000;
    let outcome_name =
        |status| if let Status::Rejected(reason) = status { reason.to_string() } else { status.name().to_owned() };
    let take_derived_id = |id, credit| {
        let derived = TxnId { id: TransferId(id), first: AccountId(1) }.posting_id(0);
        let transfers = [transfer(0, 1, credit, 1), transfer(derived.0, 1, credit, 2)];
        let transaction = Transaction::new(TransferId(id), Vec::new(), transfers.map(Operation::Transfer).into());
        cluster.block_on(cluster.client.transact(&transaction, Some(TIMEOUT))).status
    };
    let endless_hold = |id, credit| {
        Operation::Hold(PlaceHold {
            transfer: transfer(id, 1, credit, 1),
            timeout: Some(Span::from_millis(3_000_000 * DAY)),
        })
    };
    assert_eq!(take_derived_id(0xa1, 11), Status::Committed);
    cluster.must_commit(endless_hold(0xb2, 2));
    for (id, credit) in [(0x200, 2), (0x210, 11)] {
        assert_eq!(outcome_name(take_derived_id(id, credit)), "id_conflict");
        assert_eq!(outcome_name(cluster.submit(endless_hold(id + 1, credit))), "overflow");
        let late = Transfer {
            effective_at: read::<GivenDate>("9999-06-01").unwrap().in_utc(),
            ..transfer(id + 2, 1, credit, 1)
        };
        assert_eq!(outcome_name(cluster.submit(Operation::Transfer(late))), "overflow");
    }
}

#[test]
fn misleading_rows_of_an_old_backup_stop_no_reader() {
    let backups = Release::old_backup("misleading-rows").unpack(BACKUPS);
    let mut cluster = restore(&backups.path("backup"), &configuration(1, &[&[1], &[1]]));
    let changes = consume(&Api::new(&cluster), &fs::read_to_string(backups.path("cursor")).unwrap());
    let posted = changes
        .iter()
        .filter(|change| change["type"] == "transfer_posted")
        .map(|change| change["amount"].as_str().unwrap());
    assert_eq!(posted.into_iter().collect::<Vec<_>>(), ["1", "2", "1", "1", "1", "2", "3", "1", "5"]);
    assert_eq!(changes.iter().filter_map(|change| change["expires_at"].as_str()).collect::<Vec<_>>(), [LAST_SECOND; 3]);
    assert_eq!(cluster.posted_at(1).iter().filter(|(row, _)| row.transfer.debit == AccountId(1)).count(), 9);

    only_stored_outcomes_remain(&cluster);

    // The move leaves copies of the rows behind, and brings the sides of some together.
    for line in
        ["account move 11 g1", "cluster audit", "backup backup --create", "backup verify backup", "ledger export books"]
    {
        cluster.run_cli(0, line);
    }
    let exported = |file: &str| fs::read_to_string(cluster.scratch.path(&format!("books/{file}.csv"))).unwrap();
    assert_eq!(exported("holds").matches(LAST_SECOND).count(), 2);
    assert_eq!(exported("transfers").matches("0583559c0bf62fa2e0ff53e23e84b292").count(), 2);

    let all = history(&cluster, "");
    cluster.local.stop_all().unwrap();
    for line in ["backup recover collect --data data/n1 recovered --yes", "backup recover merge recovered --yes"] {
        cluster.run_cli(0, line);
    }
    assert_eq!(history(&cluster, " --backup recovered/backup"), all);

    let restored = restore(&cluster.scratch.path("backup"), &configuration(1, &[&[1]]).replace("g2", "g1"));
    restored.run_cli(0, "cluster audit");
    restored.must_commit(capture(0x300, transfer(0xb2, 1, 2, 1), None));
    for line in ["backup again --create", "backup verify again"] {
        restored.run_cli(0, line);
    }
    assert_eq!(history(&restored, "")[..all.len()], all);
    assert_eq!(restored.run_cli(0, "balance 1"), "86\n");
}
