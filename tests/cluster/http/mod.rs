//! The HTTP API on real clusters.
//!
//! Starting a cluster costs more than most checks, so each test runs several on one.

mod access;
pub(crate) mod api;
mod bad_input;
mod changes;
mod contention;
mod controls;
mod erasure;
mod events;
mod failures;
mod keys;
mod lists;
mod names;
mod payments;
mod periods;
mod reports;
mod resources;
pub(crate) mod schema;
pub(crate) mod strict;

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde_json::json;

use crate::support::{TestCluster, configuration};
use api::Api;

/// Whatever the machine, these tests run the HTTP server on several threads.
const THREADS: &str = "[http]\nthreads = 3\n";

/// A cluster with two groups, the ledgers EUR and JPY, and in each a `bank` that may go below zero. The groups
/// have their own threads, as on a large machine.
fn start(name: &str, nodes: &[u16]) -> (TestCluster, Api) {
    start_with(name, nodes, "[limits]\nthread_per_group = true\n")
}

/// The same with other sections in its configuration.
fn start_with(name: &str, nodes: &[u16], more: &str) -> (TestCluster, Api) {
    let cluster = TestCluster::with_http(name, &(configuration(nodes.len() as u16, &[nodes, nodes]) + THREADS + more));
    let api = Api::new(&cluster);
    for (ledger, number, scale) in [("EUR", 978, 2), ("JPY", 392, 0)] {
        api.put(&format!("/v1/ledgers/{ledger}"), json!({"number": number, "scale": scale})).assert_status(201);
        api.put(&format!("/v1/ledgers/{ledger}/accounts/bank"), json!({"rule": "none"})).assert_status(201);
    }
    (cluster, api)
}

type Check = (&'static str, fn(&TestCluster, &Api));

/// Runs every check, also after one has failed.
fn run(cluster: &TestCluster, api: &Api, checks: &[Check]) {
    let fails = |(_, check): &&Check| catch_unwind(AssertUnwindSafe(|| check(cluster, api))).is_err();
    let failed: Vec<&str> = checks.iter().filter(fails).map(|(name, _)| *name).collect();
    assert!(failed.is_empty(), "failed: {failed:?}");
}

macro_rules! checks {
    ($($check:ident),+ $(,)?) => { &[$((stringify!($check), $check)),+] };
}
use checks;
