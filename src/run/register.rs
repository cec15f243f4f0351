//! Checks the ledgers of a scenario, and records its transfers in its run's [`manifest`], before it starts.

use std::collections::BTreeSet;
use std::time::Duration;

use drachma_client::Client;
use drachma_client::books::{Books, Calendar, Code, LedgerRef};
use drachma_formats::run_file::Action;

use super::plan::{ONLY_SCENARIOS, RunPlan};
use crate::cli::accounts::NUMBERED_LEDGER;
use crate::cli::exit::{Exit, Failure};
use crate::cli::output;
use crate::import;
use crate::import::manifest::{self, PlannedRun};

/// Timeout of each request for the manifest, if rows have no deadline.
const MANIFEST_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for reading the user's rights, or the definition of a ledger.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Refuses a column `ledger` that leads to a ledger with decimal amounts, where `20` would pay 0.20. Also refuses
/// plain dates outside UTC, because the ids of rows depend on their dates, and are derived without a cluster.
pub(super) async fn check_ledgers(client: &Client, plan: &RunPlan) -> Result<(), Failure> {
    let books = Books::new(client.clone());
    let mut checked = BTreeSet::from([NUMBERED_LEDGER]);
    let mut checked_zones = BTreeSet::new();
    for index in 0..plan.scenario.len() {
        let Action::Transfer(transfer) = plan.scenario.row(index).action else { continue };
        let has_plain_date = transfer.effective_at.0 > 0 && plan.scenario.has_plain_date(index);
        if has_plain_date && checked_zones.insert(transfer.ledger) {
            let calendar = books.calendar(&LedgerRef::Number(transfer.ledger), Some(LOOKUP_TIMEOUT)).await?;
            if calendar != Calendar::default() {
                let place = plan.scenario.location(index);
                let message =
                    format!("{place}: ledger {} is in {calendar}, so this date needs an offset", transfer.ledger);
                return Err(Failure::usage(message).hint(
                    "`drachma txn run` takes plain dates; to repeat a run from before the zone was set, append T00:00Z",
                ));
            }
        }
        if !checked.insert(transfer.ledger) {
            continue;
        }
        match books.ledger(&LedgerRef::Number(transfer.ledger), Some(LOOKUP_TIMEOUT)).await {
            Ok(ledger) if ledger.scale > 0 => {
                let place = plan.scenario.location(index);
                let message = format!("{place}: ledger {} is {ledger}, whose amounts are decimal", ledger.number);
                return Err(Failure::usage(message).hint(ONLY_SCENARIOS));
            }
            // The rows of a ledger that the user may not read are denied one by one.
            Err(error) if error.code() != Some(Code::Denied) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

/// Checks the transfers against the run's manifest, and adds them to it.
pub(super) async fn register(client: &Client, plan: &RunPlan) -> Result<(), Failure> {
    let rows = plan.row_ids.manifest_rows(&plan.scenario);
    if rows.is_empty() && !plan.may_be_rerun {
        return Ok(());
    }
    let run = PlannedRun {
        id: &plan.row_ids.run_id,
        rows: &rows,
        is_new: !plan.may_be_rerun,
        adopt: plan.adopt,
        continues_series: false,
    };
    manifest::register(&Books::new(client.clone()), &run, plan.deadline.unwrap_or(MANIFEST_TIMEOUT)).await
}

/// Like [`register`], but may change a generated run id, which must not have been shown or used yet. The id gets a
/// prefix that the user may use.
pub(super) async fn choose_id_and_register(client: &Client, plan: &mut RunPlan) -> Result<(), Failure> {
    if plan.may_be_rerun {
        return register(client, plan).await;
    }
    let grant = client.grant(LOOKUP_TIMEOUT).await?;
    let prefixes = grant.names().unwrap_or_default();
    let mut ids = prefixes.iter().map(|prefix| format!("{prefix}:{}", plan.row_ids.run_id));
    if let Some(id) = ids.find(|id| import::run_id(id).is_ok()) {
        plan.row_ids.run_id = id;
    }
    match register(client, plan).await {
        // A new run id cannot pay twice yet, and a scenario may be meant to show an outage.
        Err(failure) if failure.exit == Exit::Unavailable => {
            output::remark(
                "warning: the rows of this run are not recorded, because a group does not respond. To repeat it, leave \
                 its files unchanged, and confirm that with --adopt",
            );
            Ok(())
        }
        result => result,
    }
}
