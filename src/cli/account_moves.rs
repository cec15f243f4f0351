//! Moves the accounts of a plan, and reports those that were skipped.

use drachma_admin::event::{ClusterEvent, EventState, Goal};
use drachma_admin::reshard::{PlanReview, StayReason};
use drachma_protocol::message::moves::AccountSkipReason;
use drachma_protocol::placement::event::SkipCause;
use drachma_protocol::placement::plan::PlannedMove;

use super::Context;
use super::exit::{Exit, Outcome};
use super::moves::{self, MoveOptions};
use super::names::{AccountRow, print_accounts};
use super::output::{self, Cell, Format};

/// Maximum number of skipped accounts in a table. JSON output has all of them.
const MAX_SKIPPED_SHOWN: usize = 20;

/// Submits one placement event after another, until every account of the plan has moved or was skipped.
pub(crate) async fn execute(context: &Context, name: &str, plan: &[PlannedMove], options: &MoveOptions) -> Outcome {
    let admin = &context.admin();
    let mut review = PlanReview::take(admin, plan).await?;
    let in_place = review.arrived;
    if options.dry_run {
        report(context, "would_move", review.movable(), in_place, &review.stays).await?;
        return Ok(Exit::Done);
    }
    while let Some(request) = review.event(name, plan) {
        let id = request.id;
        let arrived = review.arrived;
        let mut last = None;
        let remember_event = |event: &ClusterEvent| {
            last = Some(event.clone());
            Ok(())
        };
        let outcome = moves::run(context, request, options, remember_event).await;
        let Some(event) = last else { return outcome };
        if !event.state.has_ended() {
            if matches!(outcome, Ok(Exit::Done)) {
                report_start(context, &event, in_place, &review).await?;
            }
            return outcome;
        }
        review = match PlanReview::take(admin, plan).await {
            Ok(review) => review,
            // If a group is down now, the event's own error says more.
            Err(error) => return outcome.and(Err(error.into())),
        };
        // A large plan takes several events, and an account that one event skipped may be movable by now. So continue,
        // unless the user cancelled or our own event made no progress.
        let has_cancelled_step =
            event.steps.iter().filter_map(|step| step.stage.skip()).any(|skip| skip.cause == SkipCause::Cancelled);
        let may_progress = review.arrived > arrived || event.request.id != id;
        if event.state == EventState::Cancelled || has_cancelled_step || !may_progress {
            review.give_up(&event);
        }
    }
    report(context, "moved", review.arrived.saturating_sub(in_place), in_place, &review.stays).await?;
    if review.stays.iter().any(|(_, stay)| *stay == StayReason::Skipped(AccountSkipReason::Moving)) {
        output::remark(
            "hint: repeat the command when the other moves have ended. `drachma reshard cancel` ends all moves of \
             accounts, also those that --direct or a lost placement group has left behind",
        );
    }
    Ok(if review.stays.is_empty() { Exit::Done } else { Exit::Failed })
}

async fn report_start(
    context: &Context,
    event: &ClusterEvent,
    in_place: usize,
    review: &PlanReview,
) -> std::io::Result<()> {
    let size = |goal: &Goal| if let Goal::Accounts(goal) = goal { goal.accounts.len() } else { 0 };
    let count = event.request.goals.iter().map(size).sum::<usize>().min(review.movable());
    if count < review.movable() {
        output::remark("The plan is too large for one event; repeat the command when this one has ended");
    }
    report(context, "moving", count, in_place, &review.stays).await
}

/// Prints the skipped accounts and a summary, such as "3 accounts moved" for a `count` of 3 and the `verb` "moved".
async fn report(
    context: &Context,
    verb: &str,
    count: usize,
    in_place: usize,
    stays: &[(PlannedMove, StayReason)],
) -> std::io::Result<()> {
    let format = context.format;
    let is_json = format == Format::Json;
    let row = |(PlannedMove { account, from, to, .. }, stay): &(PlannedMove, StayReason)| AccountRow {
        account: *account,
        cells: vec![Cell::text(from), Cell::text(to), Cell::text(stay.name()), Cell::text(stay)],
    };
    let rows: Vec<_> = stays.iter().take(if is_json { usize::MAX } else { MAX_SKIPPED_SHOWN }).map(row).collect();
    let shown = rows.len();
    if shown > 0 {
        print_accounts(context, &["from", "to", "skipped", "reason"], rows).await?;
    }
    if is_json {
        return output::print(
            format,
            &[verb, "in_place", "skipped"],
            &[[count, in_place, stays.len()].map(Cell::number).into()],
        );
    }
    if shown < stays.len() {
        output::remark(format!("and {} more; `--output json` lists all", stays.len() - shown));
    }
    let mut parts =
        vec![format!("{count} {} {}", if count == 1 { "account" } else { "accounts" }, verb.replace('_', " "))];
    parts.extend((in_place > 0).then(|| format!("{in_place} already in place")));
    parts.extend((!stays.is_empty()).then(|| format!("{} skipped", stays.len())));
    output::line(parts.join(", "))
}
