//! Starts a cluster in which a client of 0.2.0 has written the key of a ledger's chart. `tests/reserved-key/record.sh` has recorded it.

use std::path::Path;

use drachma_client::{Key, Operation, Put, Reason, Status, Transaction, new_id};
use serde_json::{Value, json};

use super::{DATA, ROOT, Release};
use crate::http::api::Api;
use crate::support::{Rig, until};

#[test]
fn r20_no_planted_chart_survives_the_upgrade() {
    let rig = Rig::resume("reserved", Release(Path::new(ROOT).join("tests/reserved-key")).unpack(DATA));
    let (api, path) = (Api::new(&rig), "/v1/ledgers/EUR/chart");
    let chart = json!({"lines": [{"label": "Cash", "type": "asset", "match": "bank"}]});
    api.put(path, chart.clone()).fails(400, "invalid_request").says("cluster upgrade finish");
    api.get("/v1/ledgers/EUR/report?by=name").is(200);
    // Its metadata is a reserved key, too, but its name stays free.
    let new = json!({"ledger": "EUR", "name": "early"});
    let update = json!({"create": [new], "update": [{"ledger": "EUR", "name": "early", "metadata": {"tier": "gold"}}]});
    api.pay("early", &update).fails(400, "invalid_request").says("cluster upgrade finish");
    let close = |api: &Api| api.post("/v1/ledgers/EUR/close-period", json!({"before": "2020-11-01T00:00:00Z"}));
    close(&api).fails(400, "invalid_request").says("cluster upgrade finish");

    rig.says(0, "backup saved");
    rig.expect(0, "backup restore saved --prepare new.toml", "1 of the reserved keys");

    // More than a page of other keys comes right before the planted one, in the same one of 64 shards.
    let hash = |key: &[u8]| Key::new(key.to_vec()).unwrap().part_hash();
    let (start, planted) = (hash(Key::RESERVED), Key::of_ledger(978, "chart").part_hash());
    let is_before = |hash: u64| (start..planted).contains(&hash) && hash % 64 == planted % 64;
    let part = (0..1_000_000).map(|n| format!("part-{n}")).find(|part| is_before(hash(part.as_bytes()))).unwrap();
    let run = |name: &str, write: Value| {
        rig.scratch.file("write.json", &json!({"id": name, "writes": [write]}).to_string());
        rig.says(0, "txn run write.json");
    };
    for n in 0..4 {
        run(&format!("other-{n}"), json!({"key": format!("{part}/{n}"), "put": "x".repeat(250_000)}));
    }

    let refusal = rig.says(1, "cluster upgrade finish");
    let hex = refusal.split('"').nth(1).expect("the key as a file has it");
    run("delete", json!({"key": hex, "hex": true, "delete": true}));
    let put = Put { key: Key::of_ledger(978, "chart"), value: drachma_client::Value::new("planted").unwrap() };
    let again = Transaction::new(new_id(), Vec::new(), vec![Operation::Put(put)]);
    assert_eq!(rig.block_on(rig.client.transact(&again, None)).status, Status::Rejected(Reason::Cancelled));
    rig.says(0, "cluster upgrade finish");
    api.get(path).fails(404, "no_such_chart");
    until("the level is known", || api.put(path, chart.clone()).status == 200);
    until("all groups know it", || api.pay("early", &update).status == 201);
    close(&api).is(200).has(json!({"totals_kept": true}));
    rig.says(0, "cluster upgrade finish");
}
