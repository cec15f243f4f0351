//! `drachma reshard export`: saves the hosts of moved accounts as a plan.

use std::path::Path;

use drachma_admin::reshard;
use drachma_formats::plan_file;

use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell};

pub(super) async fn export(context: &Context, plan: &Path) -> Outcome {
    let name = plan.display();
    // After a restore there are no moved accounts, so replacing a file would destroy the plan just when it is needed.
    let exists = || Failure::usage(format!("{name} exists")).hint("name a new file");
    if plan.symlink_metadata().is_ok() {
        return Err(exists());
    }
    let hosts = reshard::current_placement(&context.admin()).await?.hosts;
    let created = drachma_backup::create_file(plan, plan_file::write_hosts(&hosts).as_bytes());
    if !created.map_err(|error| Failure::usage(format!("cannot write {name}: {error}")))? {
        return Err(exists());
    }
    output::print(context.format, &["plan", "moves"], &[vec![Cell::text(name), Cell::number(hosts.len())]])?;
    Ok(Exit::Done)
}
