//! Runs a script on real processes: a new cluster, its clients, and the director, which observes both and decides when
//! to inject each fault.

use std::time::{Duration, Instant};

use drachma_admin::count;
use drachma_bench::http::HttpEndpoints;
use drachma_client::{Client, Recorder};
use drachma_config::TlsMode;
use drachma_protocol::model::Outcome;
use drachma_protocol::rng::Rng;
use drachma_sim::script::{Director, DirectorView, Verb};
use drachma_sim::verify::clients;
use drachma_workload::spec::WorkloadSpec;
use tempfile::TempDir;

use super::commands::{self, Backup};
use super::controls::BackOffice;
use super::leaders::Leaders;
use super::load::Load;
use super::nodes::Nodes;
use super::post_run_checks::PostRunChecks;
use super::report::{CheckStatus, Event, Report, Verdict};
use super::shop::Shop;
use super::topology::TopologyChanges;
use super::{ChaosPlan, linearizability};
use drachma::cli::exit::{Exit, Failure};
use drachma::cli::progress::Progress;
use drachma::local::{LocalCluster, LocalOptions, temporary_directory};
use drachma_admin::audit::{self, OpeningBalances};

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long nodes may take to start and to elect leaders.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the cluster may take to recover after the last fault has ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the last operations may take then.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a script to its end.
///
/// # Errors
/// If the cluster does not start, or a system call fails.
pub(super) fn run(plan: &ChaosPlan) -> Result<Report, Failure> {
    // This thread controls the node processes, which end with it. The clients run on a worker thread, so that its
    // blocking calls do not delay them.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            biased;
            _ = tokio::signal::ctrl_c() => Err(Failure::silent(Exit::Interrupted)),
            report = ChaosRun::run(plan) => report,
        }
    })
}

struct ChaosRun<'a> {
    plan: &'a ChaosPlan,
    nodes: Nodes,
    leaders: Leaders,
    client: Client,
    load: Load,
    progress: Progress,
    events: Vec<Event>,
}

impl ChaosRun<'_> {
    async fn run(plan: &ChaosPlan) -> Result<Report, Failure> {
        let directory = temporary_directory()?;
        let mut rng = Rng::new(plan.seed);
        let local = start(plan, &directory).await?;
        let client = Client::connect(local.client_options(None)).await?;
        let history = plan.history.clone().unwrap_or_else(|| directory.path().join("history.jsonl"));
        let history_error = |error| Failure::usage(format!("{}: {error}", history.display()));
        let recorder = Recorder::create(&history).map_err(history_error)?;
        let leaders = Leaders::default();
        for (group, _) in plan.groups() {
            leaders.watch(&client, group);
        }
        let mut director = Director::new(&plan.script, plan.groups(), rng.next_u64());
        let mut topology = TopologyChanges::new(plan.cluster(), client.clone(), leaders.clone());
        if plan.script.verbs().any(Verb::changes_topology) {
            topology.watch();
        }

        let shop =
            if plan.http { Some(Shop::start(HttpEndpoints::of(&local)?, &recorder, &mut rng).await?) } else { None };
        let office =
            if plan.http { Some(BackOffice::start(HttpEndpoints::of(&local)?, &mut rng).await?) } else { None };
        let backup = plan.script.backup.then(|| Backup::start(&local)).transpose()?;
        let nodes = Nodes::new(local, client.clone(), leaders.clone(), topology, rng.fork());
        let spec = WorkloadSpec::new(plan.script.workload, plan.settings.accounts());
        let load = Load::start(&plan.script, spec, &client, &recorder, &mut rng).await.map_err(Failure::failed)?;
        let progress = Progress::new(Duration::from_micros(plan.script.length));
        let mut run = ChaosRun { plan, nodes, leaders, client, load, progress, events: Vec::new() };

        // Inject the faults, heal them, and let the clients finish.
        run.run_script(&mut director).await?;
        let mut verdicts = run.heal().await?;
        if let Some(shop) = shop {
            verdicts.push(shop.close(DRAIN_TIMEOUT).await);
        }
        let mut post_run = None;
        if let Some(office) = office {
            let (verdict, closed) = office.close(DRAIN_TIMEOUT).await;
            verdicts.push(verdict);
            post_run = Some(PostRunChecks { closed, groups: run.nodes.topology.groups(), rng: rng.fork() });
        }

        // Check the cluster, now that it is idle.
        verdicts.extend(run.check_final_state().await);
        verdicts.extend(backup.map(|backup| backup.verify(&run.nodes.local)));
        if let Some(post_run) = &mut post_run {
            run.progress.print_event(run.now(), "moving all shards, and restoring a backup");
            verdicts.push(Verdict::of("periods", post_run.move_and_restore(&run.nodes.local).await));
        }
        let has_rot = plan.script.verbs().any(|verb| verb == Verb::Rot);
        if has_rot {
            // During the last checks, a snapshot may have linked a damaged file.
            run.await_recovery().await?;
        }
        // This comes late, so that it includes exits during the other checks.
        verdicts.insert(0, run.check_processes()?);
        if has_rot {
            verdicts.push(commands::check_disks(&mut run.nodes)?);
        }
        // A recovery modifies the data directories, so skip it after a failure, whose evidence they hold.
        let has_failed = verdicts.iter().any(|verdict| verdict.state == CheckStatus::Fail);
        if !has_failed && let Some(mut post_run) = post_run {
            run.progress.print_event(run.now(), "recovering from the loss of a majority");
            run.nodes.local.stop_all()?;
            verdicts.push(Verdict::of("periods", post_run.recover(&run.nodes.local).await));
        }

        recorder.flush().map_err(history_error)?;
        run.progress.print_event(run.now(), "checking the history");
        verdicts.push(check_history(&history)?);
        let effects = run.nodes.effects().await;
        let mut report = run.report(verdicts);
        report.check_script(&plan.script, &director.missed(), |effect| effects.contains(&effect));
        if report.state() != CheckStatus::Pass {
            eprintln!("logs and data of the nodes are kept in {}", directory.keep().display());
        }
        Ok(report)
    }

    fn now(&self) -> Duration {
        self.load.began().elapsed()
    }

    /// Runs load and faults for the length of the script.
    async fn run_script(&mut self, director: &mut Director) -> Result<(), Failure> {
        let length = Duration::from_micros(self.plan.script.length);
        while self.now() < length {
            let running = self.nodes.running();
            let paused = self.nodes.paused();
            let leaders = self.leaders.known();
            let committed = self.load.committed();
            let groups = self.nodes.topology.groups();
            let seen =
                DirectorView { groups: &groups, leaders: &leaders, running: &running, paused: &paused, committed };
            let now = self.now();
            for cue in director.due(now.as_micros() as u64, &seen) {
                self.progress.print_event(now, &cue.text);
                let length = Some(Duration::from_micros(cue.length));
                self.events.push(Event { at: now, length, text: cue.text });
                cue.actions.into_iter().try_for_each(|act| self.nodes.inject(act))?;
            }
            self.tick()?;
            let all = self.plan.settings.nodes().len();
            self.progress.draw(now, |window| {
                format!("{} of {all} nodes up, {}", running.len(), self.load.status_line(now, window))
            });
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Failure> {
        self.nodes.tick()?;
        let at = self.now();
        for text in std::mem::take(&mut self.nodes.notes) {
            self.progress.print_event(at, &text);
            self.events.push(Event { at, length: None, text });
        }
        Ok(())
    }

    async fn await_recovery(&mut self) -> Result<(), Failure> {
        let started_at = Instant::now();
        while !self.nodes.is_healthy() && started_at.elapsed() < RECOVERY_TIMEOUT {
            self.tick()?;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Ends all faults, and waits until the cluster has recovered and every client has its response.
    async fn heal(&mut self) -> Result<Vec<Verdict>, Failure> {
        self.progress.print_event(self.now(), "all faults ended");
        self.nodes.heal()?;
        let started_at = Instant::now();
        self.await_recovery().await?;
        let recovery = if self.nodes.is_healthy() {
            Ok(format!("all nodes healthy {:.1} s after the last fault ended", started_at.elapsed().as_secs_f64()))
        } else {
            Err(format!(
                "not all nodes are healthy {} s after the last fault ended: {}",
                RECOVERY_TIMEOUT.as_secs(),
                self.nodes.describe_problems()
            ))
        };
        let started_at = Instant::now();
        let left = self.load.stop(DRAIN_TIMEOUT).await;
        let liveness = match left {
            0 => Ok(format!("every client had its last response {:.1} s later", started_at.elapsed().as_secs_f64())),
            left => Err(format!("{} still had no response {} s later", count(left, "client"), DRAIN_TIMEOUT.as_secs())),
        };
        self.progress.finish();
        Ok(vec![Verdict::of("recovery", recovery), Verdict::of("liveness", liveness)])
    }

    /// Checks that no node has exited unexpectedly so far.
    fn check_processes(&mut self) -> Result<Verdict, Failure> {
        self.tick()?;
        let failures = &self.nodes.failures;
        let result = if failures.is_empty() { Ok("no unexpected exits".to_owned()) } else { Err(failures.join("; ")) };
        Ok(Verdict::of("processes", result))
    }

    async fn check_final_state(&mut self) -> Vec<Verdict> {
        let workload = self.load.check_end(&self.client).await;
        let workload = Verdict::of(
            "workload",
            workload.map(|()| format!("the invariants of `{}` hold", self.plan.script.workload.as_str())),
        );
        let settings = &self.plan.settings;
        let opening = Some(OpeningBalances { accounts: settings.accounts(), balance: settings.initial_balance() });
        let committed: Vec<_> = self
            .load
            .observations()
            .transfers
            .iter()
            .filter(|(_, outcome)| *outcome == Some(Outcome::Committed))
            .map(|(transfer, _)| *transfer)
            .collect();
        let report = audit::audit(&self.client, opening, committed.into_iter(), RECOVERY_TIMEOUT).await;
        let state = match report.verdict {
            audit::AuditVerdict::Clean => CheckStatus::Pass,
            audit::AuditVerdict::Incomplete => CheckStatus::Undecided,
            audit::AuditVerdict::Violated => CheckStatus::Fail,
        };
        let text = if report.findings.is_empty() {
            format!(
                "{} {}, money is conserved, {} {} there",
                count(report.replicas, "replica"),
                if report.replicas == 1 { "is consistent" } else { "agree" },
                count(report.acknowledged, "committed transfer"),
                if report.acknowledged == 1 { "is" } else { "are" }
            )
        } else {
            report.findings.join("; ")
        };
        vec![workload, Verdict { checker: "audit", state, text }]
    }

    fn report(self, verdicts: Vec<Verdict>) -> Report {
        let ChaosPlan { file, overrides, script, seed, .. } = self.plan;
        let samples = std::mem::take(&mut self.load.observations().samples);
        Report {
            script: file.clone(),
            overrides: overrides.clone(),
            proves: script.proves.clone(),
            simulated: false,
            seed: *seed,
            workload: script.workload.as_str(),
            clients: script.clients,
            length: Duration::from_micros(script.length),
            events: self.events,
            samples,
            verdicts,
        }
    }
}

/// Starts a new cluster, whose nodes accept requests for fault injection.
async fn start(plan: &ChaosPlan, directory: &TempDir) -> Result<LocalCluster, Failure> {
    let settings = plan.settings.clone().with_chaos();
    let settings = if plan.http { settings.with_tls(TlsMode::Required) } else { settings };
    let mut local = LocalCluster::create(settings, directory.path().to_owned(), LocalOptions::embedded())?;
    if plan.http {
        local.enable_http()?;
    }
    local.start_fresh(START_TIMEOUT).await?;
    Ok(local)
}

fn check_history(path: &std::path::Path) -> Result<Verdict, Failure> {
    let text = std::fs::read_to_string(path)?;
    let wrong = |error: drachma_sim::recorded::InvalidLine| {
        Failure::failed(format!("{}:{}: {}", path.display(), error.line, error.message))
    };
    Ok(linearizability::check(&clients::read(&text).map_err(wrong)?))
}
