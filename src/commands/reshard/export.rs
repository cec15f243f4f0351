//! `drachma reshard export`: saves the hosts of moved accounts as a plan.

use std::io::Write;
use std::path::Path;

use drachma_admin::reshard;
use drachma_formats::plan_file;

use crate::commands::Context;
use crate::exit::{Exit, Failure, Outcome};
use crate::output::{self, Cell};

pub(super) async fn export(context: &Context, plan: &Path) -> Outcome {
    let name = plan.display();
    // After a restore there are no moved accounts, so replacing a file would destroy the plan just when it is needed.
    if plan.symlink_metadata().is_ok() {
        return Err(Failure::usage(format!("{name} exists")).hint("name a new file"));
    }
    let hosts = reshard::present(&context.admin()).await?.hosts;
    let write = || {
        let parent = plan.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut file = tempfile::NamedTempFile::new_in(parent)?;
        file.write_all(plan_file::write_hosts(&hosts).as_bytes())?;
        file.as_file().sync_all()?;
        file.persist_noclobber(plan).map_err(std::io::Error::from)
    };
    write().map_err(|error| Failure::usage(format!("cannot write {name}: {error}")))?;
    output::print(context.format, &["plan", "moves"], &[vec![Cell::text(name), Cell::number(hosts.len())]])?;
    Ok(Exit::Done)
}
