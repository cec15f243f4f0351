//! Starts a cluster in which a client of 0.2.0 has written the key of a ledger's chart. `tests/reserved-key/record.sh` has recorded it.

use std::path::Path;

use drachma_protocol::model::Key;
use serde_json::json;

use super::{DATA, ROOT, Release};
use crate::http::api::Api;
use crate::support::{Rig, until};

#[test]
fn r20_no_planted_chart_survives_the_upgrade() {
    let rig = Rig::resume("reserved", Release(Path::new(ROOT).join("tests/reserved-key")).unpack(DATA));
    let (api, path) = (Api::new(&rig), "/v1/ledgers/EUR/chart");
    let chart = json!({"lines": [{"label": "Cash", "type": "asset", "match": "bank"}]});
    api.put(path, chart.clone()).fails(400, "invalid_request").says("upgrade finish");
    api.get("/v1/ledgers/EUR/report?by=name").is(200);
    // Its metadata is a reserved key, too, but its name stays free.
    let new = json!({"ledger": "EUR", "name": "early"});
    let update = json!({"create": [new], "update": [{"ledger": "EUR", "name": "early", "metadata": {"tier": "gold"}}]});
    api.pay("early", &update).fails(400, "invalid_request").says("upgrade finish");
    let close = |api: &Api| api.post("/v1/ledgers/EUR/close-period", json!({"before": "2020-11-01T00:00:00Z"}));
    close(&api).fails(400, "invalid_request").says("upgrade finish");

    rig.says(0, "backup saved");
    rig.expect(0, "restore saved --prepare new.toml", "1 of the reserved keys");

    // More than a page of other keys comes right before the planted one, in the same one of 64 shards.
    let hash = |key: &[u8]| Key::new(key.to_vec()).unwrap().part_hash();
    let (start, planted) = (hash(Key::RESERVED), Key::of_ledger(978, "chart").part_hash());
    let is_before = |hash: u64| (start..planted).contains(&hash) && hash % 64 == planted % 64;
    let part = (0..1_000_000).map(|n| format!("part-{n}")).find(|part| is_before(hash(part.as_bytes()))).unwrap();
    let puts = [0, 1, 2, 3].map(|n| json!({"put": {"key": format!("{part}/{n}"), "value": "x".repeat(250_000)}}));
    rig.scratch.file("others.json", &json!({"operations": puts}).to_string());
    rig.says(0, "txn others.json");

    let refusal = rig.says(1, "upgrade finish");
    let hex = refusal.split('"').nth(1).expect("the key as a file has it");
    rig.scratch.file("delete.json", &json!({"operations": [{"delete": {"hex": hex}}]}).to_string());
    rig.says(0, "txn delete.json");
    rig.expect(1, "txn put.json", "cancelled");
    rig.says(0, "upgrade finish");
    api.get(path).fails(404, "no_such_chart");
    until("the level is known", || api.put(path, chart.clone()).status == 200);
    until("all groups know it", || api.pay("early", &update).status == 201);
    close(&api).is(200).has(json!({"totals_kept": true}));
    rig.says(0, "upgrade finish");
}
