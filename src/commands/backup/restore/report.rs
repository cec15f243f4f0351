//! Prints a restore's result, its omissions, and the next steps.

use std::collections::BTreeMap;
use std::path::Path;

use drachma_admin::count;
use drachma_backup::{VerifiedBooks, moment};
use drachma_config::{RestoreSource, Settings};
use drachma_formats::date;
use drachma_ledger::backup::Replay;
use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{Key, PendingTransfer, PeriodFence};
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::{Date, Timestamp};

use super::prepare::CLOCK_TOLERANCE;
use crate::cli::backups::{warn_of_late_postings, warn_of_wrong_closings};
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell, Format};

/// The contents of the whole cluster at the cut.
pub(in crate::commands::backup) struct RestoreSummary {
    cut: ChangeCursor,
    transactions: u64,
    open_holds: u64,
    keys: u64,
}

impl RestoreSummary {
    pub(super) fn new(source: &RestoreSource, verified: &VerifiedBooks) -> RestoreSummary {
        RestoreSummary {
            cut: ChangeCursor::before(source.cluster, source.cut),
            transactions: verified.transactions,
            open_holds: verified.books.holds().count() as u64,
            keys: verified.books.keys.len() as u64,
        }
    }

    pub(super) fn print(&self, format: Format) -> Outcome {
        let mut row = vec![Cell::text(self.cut)];
        row.extend([self.transactions, self.open_holds, self.keys].map(Cell::number));
        output::print(format, &["cut", "transactions", "open_holds", "keys"], &[row])?;
        Ok(Exit::Done)
    }
}

/// Says how to start the cluster, after all nodes or `only` one were restored into `data`.
pub(super) fn next_steps(settings: &Settings, data: &Path, only: Option<NodeId>) {
    let place = data.display();
    let drachma = format!("drachma --config {}", settings.origin());
    let option = if data == settings.data_dir() { String::new() } else { format!(" --data {place}") };
    output::remark(match only {
        Some(node) => format!(
            "{node} is restored in {place}. Start it. When all nodes are restored and running, create the cluster:\n  \
             {drachma} cluster init"
        ),
        None => format!(
            "The nodes are restored in {place}. Start and audit them, and then begin a new backup in another \
             location:\n  {drachma}{option} up --detach\n  {drachma}{option} cluster audit"
        ),
    });
    output::remark("Keep the old backup until the new cluster has a verified one");
}

/// Warns of everything in which the new cluster differs from the old one at the cut.
pub(super) fn warn(source: &RestoreSource, verified: &VerifiedBooks) {
    if let Some(today) = source.date {
        warn_of_future(source.cut, today);
        warn_of_future_terms(today, &verified.books);
    }
    warn_of_forged_keys(&verified.forged);
    for closing in &verified.unfinished {
        output::remark(format!(
            "warning: the closing of ledger {} before {} had not finished, so that period is open. Check its figures, and \
             close it again",
            closing.ledger,
            date::show(closing.before.0)
        ));
    }
    warn_of_substitute_charts(&verified.substitute_charts);
    warn_of_wrong_closings(&verified.wrong_closings);
    warn_of_late_postings(verified.books.late);
    if let Some(lost) = &verified.lost {
        output::remark(format!(
            "warning: the keys of {lost} are left out, because the backup lacks changes of them. Ledgers keep those \
             settings whose values are certain"
        ));
    }
    if !verified.is_checked {
        output::remark("The last changes obey all rules, but the backup has no later digest of the cluster to compare");
    }
}

/// Warns of a cut in the future.
pub(super) fn warn_of_future(cut: Timestamp, today: Date) {
    output::remark(format!(
        "warning: the backup reaches into the future, to {}. Either this machine's clock is behind, or the cluster's clocks \
         were ahead. A restore keeps those dates, but continues from {}; see \
         docs/operations/backup.md#dates-in-the-future",
        moment(cut),
        date::show(today.0)
    ));
}

/// Warns of the holds and closings that clocks have misdated, and that a restore cannot correct.
fn warn_of_future_terms(today: Date, books: &Replay) {
    let is_late = |hold: &PendingTransfer| {
        hold.expires_at.zip(hold.timeout).is_some_and(|(end, timeout)| end > today + timeout + CLOCK_TOLERANCE)
    };
    let late = books.holds().filter(|(hold, _)| is_late(hold)).count() as u64;
    if late > 0 {
        output::remark(format!(
            "warning: {} will expire late, at the dates that they show. Capture or release them when they are due",
            count(late, "open hold")
        ));
    }
    let closed = books.accounts().map(|account| account.controls.closed_before).max();
    if let Some(closed) = closed.filter(|closed| *closed > today) {
        output::remark(format!(
            "warning: a period is closed before {}, so the new cluster must continue from that date instead",
            date::show(closed.0)
        ));
    }
}

fn warn_of_substitute_charts(closings: &[PeriodFence]) {
    let mut dates = BTreeMap::<u32, Vec<String>>::new();
    for closing in closings {
        dates.entry(closing.ledger).or_default().push(date::show(closing.before.0));
    }
    for (ledger, dates) in dates {
        output::remark(format!(
            "warning: the backup has no charts for the closings of ledger {ledger} before {}, so they keep its latest \
             chart. Compare their reports with those that you signed off",
            dates.join(", ")
        ));
    }
}

fn warn_of_forged_keys(forged: &[Key]) {
    const SHOWN: usize = 5;
    if forged.is_empty() {
        return;
    }
    let names: Vec<_> = forged.iter().take(SHOWN).map(|key| key.as_bytes().escape_ascii().to_string()).collect();
    output::remark(format!(
        "warning: {} of the reserved keys are left out, because they were not set as valid charts or account metadata. \
         Set those again that you need. The first are: {}",
        forged.len(),
        names.join(", ")
    ));
}
