//! The recorded requests for keys with revisions and lifetimes.

use serde_json::{Value, json};

use super::LAST_HOLD;
use crate::releases::TOKEN;
use crate::releases::step::RecordedStep;

fn transact(status: i32, body: Value) -> RecordedStep {
    RecordedStep::new(status, "POST /v1/keys").with(body)
}

/// The writes of round `n`. Each has the same status at every repetition, but only for its user, because an idempotency
/// key is personal here.
pub(super) fn writes(n: u32) -> Vec<RecordedStep> {
    let pears = format!("stock-{n}/pears");
    let deliver = |count: i64| json!({"writes": [{"key": pears, "add": count}, {"key": "log", "append": "+"}]});
    let take_all = json!({
        "conditions": [{"key": format!("stock-{n}/plums"), "exists": true}],
        "writes": [{"key": pears, "delete": true}],
    });
    let plums = json!({"writes": [{"key": format!("stock-{n}/plums"), "put": "3"}]});
    vec![
        transact(200, deliver(5)).under(&format!("delivery-{n}")).by(TOKEN),
        transact(422, deliver(6)).under(&format!("delivery-{n}")).by(TOKEN),
        // The next write makes its condition true.
        transact(412, take_all).under(&format!("too-early-{n}")).by(TOKEN),
        transact(200, plums).under(&format!("plums-{n}")).by(TOKEN),
    ]
}

/// Shows the values and revisions of round `n`, and so any retry that has written again.
pub(super) fn read(n: u32) -> RecordedStep {
    RecordedStep::new(200, format!("GET /v1/keys?prefix=stock-{n}/")).by(TOKEN)
}

/// Takes a free lock, for as long as the last hold is open.
pub(super) fn lock(key: &str) -> RecordedStep {
    let put = json!({"key": key, "put": "worker", "ttl": LAST_HOLD.as_secs()});
    transact(200, json!({"conditions": [{"key": key, "exists": false}], "writes": [put]}))
}
