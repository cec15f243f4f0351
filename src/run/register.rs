//! Records the transfers of a scenario in its run's [`manifest`], before the first one is sent.

use std::time::Duration;

use drachma_client::Client;
use drachma_client::books::Books;

use super::plan::Plan;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output;
use crate::import;
use crate::import::manifest::{self, PlannedRun, UNRECORDED};

/// Timeout of each request for the manifest, if rows have no deadline.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for reading the user's rights, which any node knows.
const RIGHTS_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks the transfers against the run's manifest, and adds them to it.
pub(super) async fn register(client: &Client, plan: &Plan) -> Result<(), Failure> {
    let rows = plan.identities.manifest_rows(&plan.scenario);
    if rows.is_empty() && !plan.repeats {
        return Ok(());
    }
    let adopt = plan.adopt || !plan.repeats;
    let run = PlannedRun { id: &plan.identities.run_id, rows: &rows, sample_accounts: &[], adopt };
    manifest::register(&Books::new(client.clone()), &run, plan.deadline.unwrap_or(MANIFEST_TIMEOUT)).await
}

/// Like [`register`], but may change a generated run id, which must not have been shown or used yet. The id gets a
/// prefix that the user may use, and says so if the run has no manifest.
pub(super) async fn choose_id_and_register(client: &Client, plan: &mut Plan) -> Result<(), Failure> {
    if plan.repeats {
        return register(client, plan).await;
    }
    let grant = client.grant(RIGHTS_TIMEOUT).await?;
    let prefixes = grant.names().unwrap_or_default();
    let mut ids = prefixes.iter().map(|prefix| format!("{prefix}:{}", plan.identities.run_id));
    if let Some(id) = ids.find(|id| import::run_id(&format!("{id}{UNRECORDED}")).is_ok()) {
        plan.identities.run_id = id;
    }
    match register(client, plan).await {
        // A new run id cannot pay twice yet, and a scenario may be meant to show an outage.
        Err(failure) if failure.exit == Exit::Unavailable => {
            plan.identities.run_id += UNRECORDED;
            output::remark(
                "warning: the rows of this run are not recorded, because a group does not respond. To repeat it, leave \
                 its files unchanged, and confirm that with --adopt",
            );
            Ok(())
        }
        result => result,
    }
}
