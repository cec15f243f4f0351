//! `drachma group claims`: shows who knows of writes that a group lacks, and dismisses false claims.

use clap::Args;
use drachma_admin::group;
use drachma_protocol::ids::GroupId;
use drachma_protocol::log::claim::{Claim, ClaimSource, REASON_LIMIT};

use crate::cli::Context;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell};

/// `drachma group claims`.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClaimsArgs {
    /// The group
    group: GroupId,
    /// Dismiss the claims of these nodes, or of `backup`
    #[arg(long, value_name = "SOURCE", value_delimiter = ',', requires = "reason")]
    dismiss: Vec<ClaimSource>,
    /// Why they are dismissed; the group stores this with your name
    #[arg(long, value_name = "TEXT", requires = "dismiss", value_parser = reason)]
    reason: Option<String>,
    /// Dismiss although the group lacks a move of shards, because the stop has interrupted that move
    #[arg(long, requires = "dismiss")]
    during_move: bool,
    /// Confirm that the group may serve without the claimed writes
    #[arg(long, requires = "dismiss")]
    yes: bool,
}

fn reason(text: &str) -> Result<String, String> {
    if text.is_empty() || text.len() > REASON_LIMIT || text.contains(char::is_control) {
        return Err(format!("expected one line of 1 to {REASON_LIMIT} bytes"));
    }
    Ok(text.to_owned())
}

pub(super) async fn claims(context: &Context, args: &ClaimsArgs) -> Outcome {
    let admin = &context.admin();
    if let Some(reason) = &args.reason {
        if !args.yes {
            let risk = format!("if the claims are true, {} can then spend the same money twice", args.group);
            return Err(Failure::usage(risk).hint("see docs/operations/runbook.md#lost-writes; add --yes to confirm"));
        }
        group::dismiss(admin, args.group, &args.dismiss, reason, args.during_move).await?;
    }
    let rows: Vec<Vec<Cell>> = group::claims(admin, args.group).await?.all().iter().map(row).collect();
    output::print(context.format, &["source", "entries", "state", "dismissed_by", "dismissed_at", "reason"], &rows)?;
    Ok(Exit::Done)
}

fn row(claim: &Claim) -> Vec<Cell> {
    let dismissal = claim.dismissal.as_ref();
    let state = match dismissal {
        Some(_) => "dismissed",
        None if claim.is_confirmed => "confirmed",
        None => "unconfirmed",
    };
    vec![
        Cell::text(claim.source),
        Cell::number(claim.mark.length.0),
        Cell::text(state),
        Cell::maybe(dismissal.and_then(|dismissal| dismissal.user.as_ref())),
        dismissal.map_or(Cell::None, |dismissal| Cell::moment(dismissal.date)),
        Cell::maybe(dismissal.map(|dismissal| &dismissal.reason)),
    ]
}
