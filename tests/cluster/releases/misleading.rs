//! Starts a cluster in which a client of 0.2.0 has taken derived ids, and made holds that expire after 9999. That release cannot
//! read its own rows there. `tests/misleading-rows/record.sh` has written it.

use std::fs;
use std::path::Path;

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use serde_json::{Value, json};

use super::{DATA, ROOT, Release};
use crate::http::api::Api;
use crate::support::{Rig, configuration, text};

const LAST_SECOND: &str = "9999-12-31T23:59:59.000000Z";

/// The changes after a cursor, as a consumer of the HTTP API gets them.
fn consume(api: &Api, cursor: &str) -> Vec<Value> {
    let (mut cursor, mut changes) = (cursor.to_owned(), Vec::new());
    loop {
        let page = api.get(&format!("/v1/changes?from={cursor}")).is(200).json;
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
fn lines(rig: &Rig, line: &str) -> Vec<Value> {
    let output = rig.cli(&Vec::from_iter(line.split(' ').chain(["--output", "json", "--timeout", "30s"])));
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stdout).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// The transactions of a stream, without the cursors, which name their cluster.
fn history(rig: &Rig, options: &str) -> Vec<Value> {
    lines(rig, &format!("changes{options}")).iter().map(|it| json!([it["id"], it["changes"]])).collect()
}

/// Sends the recorded requests again, and new ones of their kinds, within a group and across groups. The ids of the new ones
/// begin with `first`; they end with these words, and those for dates.
fn only_stored_outcomes_remain(rig: &Rig, first: u128, (for_ids, for_dates): (&str, &str)) {
    rig.expect(0, "txn a1.json", "committed");
    rig.expect(0, "transfer 1 2 1 --pending --id b2 --expires 3000000d", "committed");
    for (id, credit) in [(first, 2), (first + 0x10, 11)] {
        let derived = TxnId { id: TransferId(id), first: AccountId(1) }.posting(0).to_string();
        let plain = json!({"transfer": {"debit": 1, "credit": credit, "amount": 1}});
        let taking = json!({"transfer": {"debit": 1, "credit": credit, "amount": 2, "id": derived}});
        let file = json!({"id": format!("{id:x}"), "operations": [plain, taking]});
        let output = rig.cli(&["txn", &rig.scratch.file("twins.json", &file.to_string()), "--timeout", "30s"]);
        assert!(!output.status.success() && text(&output.stdout).contains(for_ids), "{output:?}");
        for (id, date) in [(id + 1, "--pending --expires 3000000d"), (id + 2, "--effective-at 9999-06-01")] {
            rig.expect(1, &format!("transfer 1 {credit} 1 --id {id:x} {date}"), for_dates);
        }
    }
}

#[test]
fn b28_b29_rows_that_stop_the_readers_of_0_2_0_stop_none_of_today() {
    let mut rig = Rig::resume("misleading", Release(Path::new(ROOT).join("tests/misleading-rows")).unpack(DATA));
    let changes = consume(&Api::new(&rig), &fs::read_to_string(rig.scratch.path("cursor")).unwrap());
    let posted = changes.iter().filter(|it| it["type"] == "transfer_posted").map(|it| it["amount"].as_str().unwrap());
    assert_eq!(Vec::from_iter(posted), ["1", "2", "1", "1", "1", "2", "3", "1", "5"]);
    assert_eq!(Vec::from_iter(changes.iter().filter_map(|it| it["expires_at"].as_str())), [LAST_SECOND; 3]);
    assert_eq!(lines(&rig, "transfer list --code 1 --limit 100").iter().filter(|it| it["debit"] == "1").count(), 9);

    only_stored_outcomes_remain(&rig, 0x100, ("cancelled", "cancelled"));
    rig.says(0, "upgrade finish");
    only_stored_outcomes_remain(&rig, 0x200, ("id_conflict", "overflow"));

    // The move leaves copies of the rows behind, and brings the sides of some together.
    for line in ["account move 11 g1", "audit", "backup backup", "backup verify backup", "export books"] {
        rig.says(0, line);
    }
    let exported = |file: &str| fs::read_to_string(rig.scratch.path(&format!("books/{file}.csv"))).unwrap();
    assert_eq!(exported("holds").matches(LAST_SECOND).count(), 2);
    assert_eq!(exported("transfers").matches("0583559c0bf62fa2e0ff53e23e84b292").count(), 2);

    let all = history(&rig, "");
    rig.cluster.stop_all().unwrap();
    for line in ["recover collect --data data/n1 recovered --yes", "recover merge recovered --yes"] {
        rig.says(0, line);
    }
    assert_eq!(history(&rig, " --backup recovered/backup"), all);

    let (backup, shape) =
        (rig.scratch.path("backup"), rig.scratch.file("one.toml", &configuration(1, &[&[1]]).replace("g2", "g1")));
    let prepared = rig.scratch.run(&["--config", &shape, "restore", &backup, "--prepare", "new.toml"]);
    assert!(prepared.status.success(), "{prepared:?}");
    let restored = Rig::start("restored", &fs::read_to_string(rig.scratch.path("new.toml")).unwrap());
    for line in [&format!("restore {backup}"), "audit", "transfer post b2 1 2", "backup again", "backup verify again"] {
        restored.says(0, line);
    }
    assert_eq!(history(&restored, "")[..all.len()], all);
    assert_eq!(restored.says(0, "balance 1"), "86\n");
}
