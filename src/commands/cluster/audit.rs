//! `drachma cluster audit`: checks that replicas agree and money is conserved.

use std::time::Duration;

use drachma_admin::audit::{self, AuditProgress, AuditReport, AuditVerdict, OpeningBalances, SETTLE_TIMEOUT};

use crate::cli::Context;
use crate::cli::exit::{Exit, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::watch::StatusLine;

/// Runs `drachma cluster audit`. `settle` is how long the replicas may take to reach the same position; nothing for the
/// default.
///
/// # Errors
/// If standard output fails. The exit status is 1 if the cluster is inconsistent, 3 if that cannot be determined.
pub(crate) async fn audit(context: &Context, settle: Option<Duration>) -> Outcome {
    let Context { client, settings, verified, format, .. } = context;
    // The opening balances are only known if the configuration is this cluster's.
    let opening =
        verified.then(|| OpeningBalances { accounts: settings.accounts(), balance: settings.initial_balance() });
    let settle = settle.unwrap_or(SETTLE_TIMEOUT);
    let progress = AuditProgress::default();
    let work = Box::pin(audit::audit_with_progress(client, opening, std::iter::empty(), settle, &progress));
    let status = async || match (progress.postings(), client.report_progress()) {
        (Some(done), _) => (Some(done), "comparing the postings".to_owned()),
        (None, Some(done)) => (Some(done), "recomputing closed periods".to_owned()),
        (None, None) => (None, "auditing".to_owned()),
    };
    let report = StatusLine::new(2).follow(work, status).await;
    print(&report, *format)?;
    Ok(report.verdict.into())
}

/// The exit status of a command that has nothing worse to report.
impl From<AuditVerdict> for Exit {
    fn from(verdict: AuditVerdict) -> Exit {
        match verdict {
            AuditVerdict::Clean => Exit::Done,
            AuditVerdict::Violated => Exit::Failed,
            AuditVerdict::Incomplete => Exit::Unavailable,
        }
    }
}

fn print(report: &AuditReport, format: Format) -> std::io::Result<()> {
    if format == Format::Json {
        return output::json_line(report);
    }
    let verdict = match report.verdict {
        AuditVerdict::Clean => "clean",
        AuditVerdict::Incomplete => "incomplete",
        AuditVerdict::Violated => "violated",
    };
    let cells = vec![
        Cell::Text(verdict.to_owned()),
        report.conserved.map_or_else(|| Cell::Text("unknown".to_owned()), Cell::Bool),
        Cell::Number(report.replicas.to_string()),
        Cell::Number(report.missing.to_string()),
        Cell::Number(report.doubled.to_string()),
        Cell::Number(report.in_doubt.to_string()),
    ];
    let headers = ["verdict", "conserved", "replicas", "missing", "doubled", "in_doubt"];
    output::print(format, &headers, &[cells])?;
    report.findings.iter().try_for_each(output::line)
}
