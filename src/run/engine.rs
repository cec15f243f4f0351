//! Sends the rows in file order, with a limited number in flight. The beginning of a set and rows that stop or start
//! nodes are *barriers*: they wait until all earlier rows have their responses.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::{Duration, Instant};

use drachma_admin::audit::{AuditReport, AuditVerdict};
use drachma_client::{Client, Level, Session, Status};
use drachma_formats::run_file::{Action, Row, Set};
use drachma_protocol::ids::{AccountId, GroupId, NodeId};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

use super::cluster::RunCluster;
use super::expect::ActualRow;
use super::plan::RunPlan;
use super::register::{check_ledgers, choose_id_and_register, register};
use super::report::{RowLine, RunReport};
use super::request::{CompletedRow, RowOutcome, RowReply, RowRequest};
use super::step::Choice;
use super::summary::Stats;
use crate::cli::exit::{self, Exit, Failure};
use crate::cli::output;
use crate::shell::Shell;

/// Maximum number of printed differences from the expectation.
const DIFFERENCES_SHOWN: usize = 20;
/// Timeout for finding out where the accounts of a set are.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a plan.
///
/// # Errors
/// If it cannot be started.
pub(super) async fn run(mut plan: RunPlan) -> exit::Outcome {
    let cluster = RunCluster::open(&plan)?;
    let connection = if plan.embedded {
        None
    } else {
        let client = cluster.connect().await?;
        check_ledgers(&client, &plan).await?;
        choose_id_and_register(&client, &mut plan).await?;
        Some(RunConnection::new(client, &plan))
    };
    let mut engine = Engine::new(&plan, cluster, connection);
    let shell_has_ctrl_c = Cell::new(false);
    let ended = tokio::select! {
        biased;
        () = interruption(&shell_has_ctrl_c) => None,
        ended = engine.run_sets(&shell_has_ctrl_c) => Some(ended),
    };
    engine.finish(ended)
}

/// Ctrl-C, or a request to stop.
async fn interruption(shell_has_ctrl_c: &Cell<bool>) {
    let interrupt = signal(SignalKind::interrupt());
    let terminate = signal(SignalKind::terminate());
    let (Ok(mut interrupt), Ok(mut terminate)) = (interrupt, terminate) else {
        return std::future::pending().await; // Then the signals end the process, as by default.
    };
    loop {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => return,
        }
        if !shell_has_ctrl_c.get() {
            return;
        }
    }
}

/// The client through which rows are sent.
pub(super) struct RunConnection {
    pub(super) client: Client,
    // Only if rows have levels: all rows belong to one session.
    session: Option<Session>,
}

impl RunConnection {
    fn new(client: Client, plan: &RunPlan) -> RunConnection {
        let client = plan.recorder.as_ref().map(|recorder| client.recorded(recorder)).unwrap_or(client);
        let session = plan.scenario.has_levels().then(|| client.session());
        RunConnection { client, session }
    }
}

pub(super) struct Engine<'a> {
    pub(super) plan: &'a RunPlan,
    pub(super) cluster: RunCluster,
    connection: Option<RunConnection>,
    pub(super) report: RunReport,
    stats: Stats,
    started_at: Instant,
    // The rows without a response, and when they were sent.
    in_flight: BTreeMap<usize, Instant>,
    /// Committed since the last audit.
    pub(super) committed: Vec<usize>,
    /// Rows without a final response since the last audit.
    pub(super) open: Vec<usize>,
    /// The combined results of the audits so far.
    pub(super) audit: Option<AuditReport>,
    /// False for a user without the role `operator`, who may not look at replicas.
    pub(super) is_audited: bool,
    /// The exit status that reports whether all payments were made.
    payment_exit: Exit,
    actual: Vec<ActualRow>,
    /// Whether the user has ended the run before its last set.
    skipped_sets: bool,
}

impl<'a> Engine<'a> {
    /// Starts the report. An embedded cluster has no connection yet.
    fn new(plan: &'a RunPlan, cluster: RunCluster, connection: Option<RunConnection>) -> Engine<'a> {
        let report = RunReport::new(plan);
        Engine {
            plan,
            cluster,
            connection,
            report,
            stats: Stats::new(),
            started_at: Instant::now(),
            in_flight: BTreeMap::new(),
            committed: Vec::new(),
            open: Vec::new(),
            audit: None,
            is_audited: true,
            payment_exit: Exit::Done,
            actual: Vec::new(),
            skipped_sets: false,
        }
    }

    /// The client and session for rows. An embedded cluster must have been started first.
    pub(super) fn connection(&self) -> &RunConnection {
        self.connection.as_ref().expect("connected before the first row")
    }

    /// The deadline of a request, given the nodes that are running now. An outage counts for all groups, because a
    /// transaction in doubt can block accounts in those that still serve.
    pub(super) fn deadline(&mut self) -> Option<Duration> {
        if self.cluster.has_outage() { self.plan.outage_deadline } else { self.plan.deadline }
    }

    /// Runs the sets in order. The audit follows the last one, or each one with `--isolate-sets`.
    async fn run_sets(&mut self, shell_has_ctrl_c: &Cell<bool>) -> Result<(), Failure> {
        let plan = self.plan;
        if plan.embedded && !plan.isolate {
            self.cluster.start().await?;
            self.connection = Some(connect_embedded(&self.cluster, plan).await?);
        }
        let sets = plan.scenario.sets();
        let mut shell = None;
        for (position, set) in sets.iter().enumerate() {
            if plan.isolate {
                self.cluster.recreate().await?;
                self.connection = Some(connect_embedded(&self.cluster, plan).await?);
            }
            if let Some(live) = self.live_nodes(set) {
                self.cluster.set_live_nodes(&live).await?;
            }

            // A request need not find out where its credit account is, but the report names the groups.
            let accounts = set.rows.clone().flat_map(|index| plan.scenario.row(index).action.accounts());
            self.connection().client.locate(accounts, Some(LOCATE_TIMEOUT)).await;
            self.run_rows(set.rows.clone()).await?;

            let next = sets.get(position + 1);
            if plan.step {
                let shell =
                    shell.get_or_insert_with(|| Shell::for_run(self.cluster.globals(plan), self.cluster.settings()));
                let choice = self.prompt(shell, set, next, shell_has_ctrl_c).await?;
                self.skipped_sets = choice == Choice::Stop && next.is_some();
                // The user may have moved something.
                self.connection().client.refresh_map(LOCATE_TIMEOUT).await;
            }

            if plan.isolate {
                self.settle(set, set.rows.clone()).await?;
            } else if next.is_none() || self.skipped_sets {
                self.settle(set, 0..set.rows.end).await?;
            }
            if self.skipped_sets {
                break;
            }
        }
        Ok(())
    }

    /// The nodes that must be up when a set starts; nothing if the file does not specify them.
    fn live_nodes(&self, set: &Set) -> Option<Vec<NodeId>> {
        let all = || self.cluster.settings().nodes().iter().map(|node| node.id).collect();
        match &set.live {
            Some(live) if !live.is_empty() => Some(live.clone()),
            Some(_) => Some(all()),
            None => self.plan.scenario.has_live().then(all),
        }
    }

    async fn run_rows(&mut self, range: Range<usize>) -> Result<(), Failure> {
        let mut next = range.start;
        while next < range.end {
            let row = self.plan.scenario.row(next);
            if row.action.is_control() {
                self.run_control_row(&row).await?;
                next += 1;
            } else {
                next = self.run_until_barrier(next..range.end).await?;
            }
        }
        Ok(())
    }

    async fn run_control_row(&mut self, row: &Row<'_>) -> Result<(), Failure> {
        let node = match row.action {
            Action::Fail(node) => self.cluster.kill(node).map(|()| Some(node))?,
            Action::Recover(node) => self.cluster.recover(node).await.map(|()| Some(node))?,
            _ => self.cluster.fail_leader().await?,
        };
        self.stats.record_control_row();
        self.print(row, RowLine { node: node.map(|node| node.to_string()), ..base_line(row) });
        self.report.flush();
        Ok(())
    }

    /// Sends rows until the next barrier, waits for all of them, and returns where it stopped.
    async fn run_until_barrier(&mut self, range: Range<usize>) -> Result<usize, Failure> {
        let mut tasks = JoinSet::new();
        let mut next = range.start;
        let mut barrier = range.end;
        let default_deadline = self.deadline();
        // The level `all` needs every replica, so a single stopped node is an outage for it.
        let level_all_deadline =
            if self.cluster.stopped_nodes().is_empty() { default_deadline } else { self.plan.outage_deadline };
        self.stats.start(self.started_at.elapsed());
        loop {
            while tasks.len() < self.plan.clients && next < barrier {
                let row = self.plan.scenario.row(next);
                // A row that is no request is a barrier: it runs alone, after all earlier rows have ended.
                let Some(operation) = self.plan.row_ids.operation(&row) else {
                    barrier = next;
                    break;
                };
                self.in_flight.insert(next, Instant::now());
                let RunConnection { client, session } = self.connection();
                let deadline = if row.level == Level::All { level_all_deadline } else { default_deadline };
                let request = RowRequest { index: row.index, level: row.level, operation, deadline };
                tasks.spawn(request.send(client.clone(), session.clone()));
                next += 1;
            }
            // Flush the report only before waiting, so that a fast run does not write each row separately.
            let completed = match tasks.try_join_next() {
                Some(completed) => completed,
                None => {
                    self.report.flush();
                    match tasks.join_next().await {
                        Some(completed) => completed,
                        None => break,
                    }
                }
            };
            self.on_response(completed.map_err(|error| Failure::failed(format!("a row failed: {error}")))?);
        }
        self.stats.stop();
        Ok(next)
    }

    fn on_response(&mut self, completed: CompletedRow) {
        let CompletedRow { index, reply, latency } = completed;
        let row = self.plan.scenario.row(index);
        let outcome = RowOutcome::from(&reply);
        self.in_flight.remove(&index);
        self.stats.record_response(self.started_at.elapsed(), outcome.name, reply.is_write(), latency);
        // A write without a final outcome is counted as open, and not also as having missed its level.
        let is_open = matches!(&reply, RowReply::SessionWrite { answer, .. } if !answer.status.is_final());
        if outcome.level_met == Some(false) && !is_open {
            self.stats.record_level_missed();
        }
        match reply {
            RowReply::Write(answer) | RowReply::SessionWrite { answer, .. } => match answer.status {
                Status::Committed => self.committed.push(index),
                Status::Rejected(_) | Status::Denied => self.record_failed_payment(Exit::Failed),
                Status::IdConflict(_) => self.record_failed_payment(Exit::IdConflict),
                // A write that was only accepted gets its final outcome at the end, like one of unknown outcome.
                Status::Accepted | Status::Unavailable | Status::Unknown => self.open.push(index),
            },
            RowReply::Refused(_) => self.record_failed_payment(Exit::Failed),
            RowReply::Read(_) | RowReply::SessionRead(_) => {}
        }
        let is_replay = outcome.replayed && (self.plan.may_be_rerun || row.id().is_some());
        if is_replay && outcome.name == "committed" {
            self.stats.record_replay();
        }
        self.print(
            &row,
            RowLine {
                level_met: outcome.level_met.filter(|met| row.level == Level::All || !met),
                age_us: outcome.age,
                reason: outcome.reason,
                replayed: is_replay.then_some(true),
                value: outcome.value,
                attempts: outcome.attempts,
                latency_us: Some(u64::try_from(latency.as_micros()).unwrap_or(u64::MAX)),
                ..self.request_line(&row, outcome.name)
            },
        );
    }

    /// A payment was rejected. An id conflict takes precedence in the exit status, because money may have moved.
    pub(super) fn record_failed_payment(&mut self, exit: Exit) {
        if self.payment_exit != Exit::IdConflict {
            self.payment_exit = exit;
        }
    }

    /// The report line of a row that was sent.
    fn request_line<'r>(&self, row: &Row<'r>, outcome: &'static str) -> RowLine<'r> {
        RowLine {
            id: self.plan.row_ids.transfer(row).map(|transfer| transfer.id.to_string()),
            groups: Some(groups(|account| self.connection().client.group_of(account), &row.action.accounts())),
            level: Some(row.level.to_string()),
            outcome: Some(outcome),
            is_final: Some(matches!(outcome, "committed" | "rejected" | "id_conflict" | "ok")),
            ..base_line(row)
        }
    }

    fn print(&mut self, row: &Row<'_>, line: RowLine<'_>) {
        self.report.print_row(row, &line);
        if self.plan.expectation.is_some() {
            self.actual.push(ActualRow {
                index: line.index,
                set: line.set,
                row: line.row.to_owned(),
                kind: line.kind,
                groups: line.groups,
                outcome: line.outcome,
                value: line.value.map(|value| value.0),
            });
        }
    }

    /// Prints the summary, compares the rows with the expectation, and stops the nodes. `ended` is `None` if the run
    /// was interrupted.
    fn finish(mut self, ended: Option<Result<(), Failure>>) -> exit::Outcome {
        let interrupted = ended.is_none() || self.skipped_sets;
        for (index, sent) in std::mem::take(&mut self.in_flight) {
            let row = self.plan.scenario.row(index);
            self.stats.record_response(self.started_at.elapsed(), "unknown", row.action.writes(), sent.elapsed());
            let line = self.request_line(&row, "unknown");
            self.print(&row, line);
        }

        let is_complete = matches!(ended, Some(Ok(())));
        let mut audit = self.audit.take().unwrap_or_default();
        if !is_complete {
            let reason = if interrupted { "the run was interrupted" } else { "the run could not be finished" };
            audit.incomplete(format!("{reason} before its last audit"));
        } else if self.plan.scenario.sets().is_empty() {
            audit.incomplete("the input has no rows, so nothing was run or audited".to_owned());
        }

        let summary = self.stats.summary(&self.plan.row_ids.run_id, interrupted, self.is_audited.then_some(&audit));
        let written = self.report.print_summary(&summary);
        let written = written.map_err(|error| Failure::failed(format!("cannot write the results: {error}")));
        let flushed = self.plan.recorder.as_ref().map_or(Ok(()), drachma_client::Recorder::flush);
        let written =
            written.and(flushed.map_err(|error| Failure::failed(format!("cannot write the history: {error}"))));

        let differences = if is_complete && !self.skipped_sets { self.compare() } else { 0 };
        self.cluster.shut_down(self.plan.embedded);
        let failed = match ended {
            None => return Ok(Exit::Interrupted),
            Some(ended) => ended.and(written).map_err(|failure| failure.report(self.plan.format)).err(),
        };
        // A failed check outranks any other failure. Rejected payments count only in a real run, because in a test they
        // are part of the scenario.
        Ok(match failed {
            _ if audit.verdict == AuditVerdict::Violated || differences > 0 => Exit::Failed,
            Some(exit) => exit,
            None if self.skipped_sets => Exit::Interrupted,
            None if audit.verdict == AuditVerdict::Clean && !self.plan.embedded && self.plan.expectation.is_none() => {
                self.payment_exit
            }
            None => audit.verdict.into(),
        })
    }

    /// Reports differences from the expectation; returns their number.
    fn compare(&mut self) -> usize {
        let Some(expectation) = &self.plan.expectation else { return 0 };
        let differences = expectation.differences(&mut self.actual);
        for difference in differences.iter().take(DIFFERENCES_SHOWN) {
            output::remark(format!("difference: {difference}"));
        }
        if differences.len() > DIFFERENCES_SHOWN {
            output::remark(format!("... {} differences in total", differences.len()));
        }
        differences.len()
    }
}

async fn connect_embedded(cluster: &RunCluster, plan: &RunPlan) -> Result<RunConnection, Failure> {
    let client = cluster.connect().await?;
    // A run cannot be repeated on data that is deleted.
    if !plan.is_temporary() && !plan.isolate {
        check_ledgers(&client, plan).await?;
        register(&client, plan).await?;
    }
    Ok(RunConnection::new(client, plan))
}

fn base_line<'r>(row: &Row<'r>) -> RowLine<'r> {
    RowLine { index: row.index, set: row.set, row: row.text, kind: row.action.kind(), ..RowLine::default() }
}

/// The numbers of the groups of these accounts, sorted.
fn groups(group_of: impl Fn(AccountId) -> Option<GroupId>, accounts: &[AccountId]) -> Vec<u16> {
    let owners: BTreeSet<u16> = accounts.iter().filter_map(|account| Some(group_of(*account)?.0)).collect();
    owners.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use drachma_config::Settings;

    #[test]
    fn groups_are_sorted_and_each_named_once() {
        let shards = Settings::by_range().shard_map();
        let map = |account| shards.owner_of(account);
        let transfer = |debit: u128, credit: u128| groups(map, &[AccountId(debit), AccountId(credit)]);
        assert_eq!(transfer(6001, 1), [1, 3]);
        assert_eq!(transfer(1, 2), [1]);
        assert_eq!(transfer(1, 70_000), [1]);
        assert_eq!(groups(map, &[AccountId(3001)]), [2]);
        assert_eq!(groups(map, &[]), [0u16; 0]);
    }
}
