//! Gives the recorded cluster an access list that differs from its `access.toml`, so that a node which loses the list
//! is noticed.

use serde_json::json;

use super::first_payment;
use crate::releases::TOKEN;
use crate::releases::step::RecordedStep;
use crate::support::TestCluster;

/// An earlier list had this token.
const REVOKED: &str = "revoked.token";
/// The list still has this one, but each node is configured to refuse it.
const DENIED: &str = "denied.token";
/// This one's user has a `max_amount`.
const BOUNDED: &str = "bounded.token";
/// This one has an expiry date, and its user has single permissions.
const NARROW: &str = "narrow.token";
pub(super) const TOKENS: [&str; 5] = [TOKEN, REVOKED, DENIED, BOUNDED, NARROW];

/// Adds a user to the list, and writes the token to a file.
fn add_user(cluster: &TestCluster, file: &str, user: &str) -> String {
    let token = cluster.run_cli(0, &format!("access token create {user}")).lines().next().unwrap().to_owned();
    cluster.scratch.file(file, &token);
    token
}

/// Returns the token of most requests, which only the list has.
pub(super) fn add_users(cluster: &TestCluster) -> String {
    let [token] = cluster.tokens(["former --role reader"]);
    cluster.scratch.file(REVOKED, &token);
    cluster.run_cli(0, &format!("access token revoke {token}"));
    add_user(cluster, TOKEN, "shop --role importer,manager,forcer --keys all")
}

/// Changes the list after the snapshots. Returns requests that depend on the users' rights.
pub(super) fn change(cluster: &TestCluster) -> Vec<RecordedStep> {
    let token = add_user(cluster, DENIED, "stolen --role reader");
    cluster.revoke_directly(&token);
    add_user(cluster, BOUNDED, "till --role manager --max-amount 5");
    add_user(cluster, NARROW, "support --role refund,authors --expires 2120-01-01T00:00:00Z");
    let allowed = first_payment("JPY", "till");
    let mut excess = allowed.clone();
    excess["transfers"][0]["amount"] = json!("6");
    vec![
        RecordedStep::new(401, "GET /v1/whoami").by(REVOKED),
        RecordedStep::new(401, "GET /v1/whoami").by(DENIED),
        RecordedStep::named(201, "allowed", "", allowed).by(BOUNDED),
        RecordedStep::named(403, "excess", "", excess).by(BOUNDED),
        RecordedStep::new(200, "GET /v1/transactions/allowed").by(NARROW),
        RecordedStep::named(403, "gift", "", first_payment("JPY", "friend")).by(NARROW),
    ]
}
