//! Runs a script on real processes: a new cluster, its clients, and the director, which observes both and decides when
//! to inject each fault.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use drachma_admin::count;
use drachma_bench::http::HttpEndpoints;
use drachma_client::{Client, Recorder};
use drachma_config::TlsMode;
use drachma_protocol::rng::Rng;
use drachma_sim::script::{Director, DirectorView, Timeline, Verb};
use drachma_sim::verify::clients;
use drachma_workload::spec::WorkloadSpec;
use tempfile::TempDir;

use super::commands::{self, Backup};
use super::controls::BackOffice;
use super::leaders::Leaders;
use super::load::Load;
use super::locks::LockRace;
use super::nodes::Nodes;
use super::post_run_checks::PostRunChecks;
use super::report::{CheckStatus, Environment, Event, Fault, Report, TestedCluster, Verdict};
use super::shop::Shop;
use super::topology::TopologyChanges;
use super::{ChaosPlan, audit, interrupt, linearizability};
use drachma::cli::exit::{Exit, Failure};
use drachma::cli::output;
use drachma::cli::output::cannot_write;
use drachma::cli::progress::Progress;
use drachma::local::{LocalCluster, LocalOptions, temporary_directory};
use drachma_admin::audit::OpeningBalances;

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How long nodes may take to start and to elect leaders.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the cluster may take to recover after the last fault has ended.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the last operations may take then.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a script to its end, or until Ctrl-C. Once the load has started, there is always a report.
///
/// # Errors
/// If the cluster or its clients do not start.
pub(super) fn run(plan: &ChaosPlan) -> Result<Report, Failure> {
    // This thread controls the node processes, which end with it. The clients run on a worker thread, so that its
    // blocking calls do not delay them.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let directory = temporary_directory()?;
    let report = runtime.block_on(async {
        let Some(started) = interrupt::unless_requested(ChaosRun::start(plan, &directory)).await else {
            output::remark("interrupted before the load started, so there is no report");
            return Err(Failure::silent(Exit::Interrupted));
        };
        let mut run = started?;
        let ending = interrupt::unless_requested(run.run_and_check()).await;
        Ok(run.report(ending).await)
    })?;
    let is_evidence =
        report.state() == CheckStatus::Fail || (report.state() != CheckStatus::Pass && !report.is_interrupted);
    if is_evidence {
        output::remark(format!("the nodes' logs and data are kept in {}", directory.keep().display()));
    }
    Ok(report)
}

struct ChaosRun<'a> {
    plan: &'a ChaosPlan,
    cluster: TestedCluster,
    director: Director,
    nodes: Nodes,
    leaders: Leaders,
    client: Client,
    load: Load,
    shop: Option<Shop>,
    office: Option<BackOffice>,
    locks: Option<LockRace>,
    backup: Option<Backup>,
    recorder: Recorder,
    history: PathBuf,
    rng: Rng,
    progress: Progress,
    events: Vec<Event>,
    timeline: Timeline,
    verdicts: Vec<Verdict>,
}

impl<'a> ChaosRun<'a> {
    /// Starts the cluster and its clients.
    async fn start(plan: &'a ChaosPlan, directory: &TempDir) -> Result<ChaosRun<'a>, Failure> {
        let mut rng = Rng::new(plan.seed);
        let local = start_cluster(plan, directory).await?;
        let client = Client::connect(local.client_options(None)).await?;
        let history = plan.history.clone().unwrap_or_else(|| directory.path().join("history.jsonl"));
        let recorder = Recorder::create(&history).map_err(|error| cannot_write(&history, &error))?;
        let leaders = Leaders::default();
        for (group, _) in plan.groups() {
            leaders.watch(&client, group);
        }
        let director = Director::new(&plan.script, plan.groups(), rng.next_u64());
        let mut topology = TopologyChanges::new(plan.cluster(), client.clone(), leaders.clone());
        if plan.script.verbs().any(Verb::changes_topology) {
            topology.watch();
        }

        let shop =
            if plan.http { Some(Shop::start(HttpEndpoints::of(&local)?, &recorder, &mut rng).await?) } else { None };
        let office =
            if plan.http { Some(BackOffice::start(HttpEndpoints::of(&local)?, &mut rng).await?) } else { None };
        let locks =
            if plan.script.locks { Some(LockRace::start(HttpEndpoints::of(&local)?, &mut rng).await?) } else { None };
        let backup = plan.script.backup.then(|| Backup::start(&local)).transpose()?;
        let cluster = TestedCluster {
            nodes: local.settings().nodes().iter().map(|node| node.id).collect(),
            groups: topology.groups().into_iter().map(|fact| (fact.group, fact.voters)).collect(),
            // The nodes run this program.
            environment: Environment::Processes {
                tls: local.settings().tls_mode(),
                is_debug_build: cfg!(debug_assertions),
            },
        };
        let nodes = Nodes::new(local, client.clone(), leaders.clone(), topology, rng.fork());
        let spec = WorkloadSpec::new(plan.script.workload, plan.settings.accounts());
        let load = Load::start(&plan.script, spec, &client, &recorder, &mut rng).await.map_err(Failure::failed)?;
        let progress = Progress::new(Duration::from_micros(plan.script.length));
        Ok(ChaosRun {
            plan,
            cluster,
            director,
            nodes,
            leaders,
            client,
            load,
            shop,
            office,
            locks,
            backup,
            recorder,
            history,
            rng,
            progress,
            events: Vec::new(),
            timeline: Timeline::default(),
            verdicts: Vec::new(),
        })
    }

    async fn run_and_check(&mut self) -> Result<(), Failure> {
        // Inject the faults, heal them, and let the clients finish.
        self.run_script().await?;
        self.heal().await?;
        if let Some(shop) = self.shop.take() {
            self.add_verdict(shop.close(DRAIN_TIMEOUT).await);
        }
        if let Some(locks) = self.locks.take() {
            self.add_verdict(locks.close(&self.client, DRAIN_TIMEOUT).await);
        }
        let mut post_run = None;
        if let Some(office) = self.office.take() {
            let (verdict, closed) = office.close(DRAIN_TIMEOUT).await;
            self.add_verdict(verdict);
            post_run = Some(PostRunChecks { closed, groups: self.nodes.topology.groups(), rng: self.rng.fork() });
        }

        // Check the cluster, now that it is idle.
        for verdict in self.check_final_state().await {
            self.add_verdict(verdict);
        }
        if let Some(backup) = self.backup.take() {
            self.add_verdict(backup.verify(&self.nodes.local));
        }
        if let Some(post_run) = &mut post_run {
            self.progress.print_event(self.now(), "moving all shards, and restoring a backup");
            let result = post_run.move_and_restore(&self.nodes.local).await;
            self.add_verdict(Verdict::of("periods", result));
        }
        let has_rot = self.plan.script.verbs().any(|verb| verb == Verb::Rot);
        if has_rot {
            // During the last checks, a snapshot may have linked a damaged file.
            self.await_recovery().await?;
        }
        // Notice exits during the checks so far. The following ones stop the nodes.
        self.tick()?;
        if has_rot {
            let verdict = commands::check_disks(&mut self.nodes)?;
            self.add_verdict(verdict);
        }
        // A recovery modifies the data directories, so skip it after a failure, whose evidence they hold.
        let has_failed =
            !self.nodes.failures.is_empty() || self.verdicts.iter().any(|verdict| verdict.state == CheckStatus::Fail);
        if !has_failed && let Some(mut post_run) = post_run {
            self.progress.print_event(self.now(), "recovering from the loss of a majority");
            self.nodes.local.stop_all()?;
            let result = post_run.recover(&self.nodes.local).await;
            self.add_verdict(Verdict::of("periods", result));
        }

        self.recorder.flush().map_err(|error| cannot_write(&self.history, &error))?;
        self.progress.print_event(self.now(), "checking the history");
        self.add_verdict(check_history(&self.history)?);
        Ok(())
    }

    /// Ctrl-C also ends the commands that checks run, so a result after it means nothing.
    fn add_verdict(&mut self, verdict: Verdict) {
        if !interrupt::is_requested() {
            self.verdicts.push(verdict);
        }
    }

    fn now(&self) -> Duration {
        self.load.began().elapsed()
    }

    /// Runs load and faults for the length of the script.
    async fn run_script(&mut self) -> Result<(), Failure> {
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
            self.timeline.observe(now.as_micros() as u64, &self.cluster.nodes, &seen, &self.leaders.serving());
            for cue in self.director.due(now.as_micros() as u64, &seen) {
                self.progress.print_event(now, &cue.text);
                let fault = Fault { verb: cue.verb, nodes: cue.nodes, length: cue.length };
                self.events.push(Event { at: now, text: cue.text, fault: Some(fault) });
                cue.actions.into_iter().try_for_each(|act| self.nodes.inject(act))?;
            }
            self.tick()?;
            let all = self.cluster.nodes.len();
            self.progress.draw(now, |window| {
                let load = self.load.observations().measurements.status_line(now, window);
                format!("{} of {all} nodes up, {load}", running.len())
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
            self.events.push(Event { at, text, fault: None });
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
    async fn heal(&mut self) -> Result<(), Failure> {
        self.progress.print_event(self.now(), "end of the script; removing any remaining faults");
        self.nodes.heal()?;
        let started_at = Instant::now();
        self.await_recovery().await?;
        let recovery = if self.nodes.is_healthy() {
            Ok(format!("all nodes healthy {:.1} s after the script ended", started_at.elapsed().as_secs_f64()))
        } else {
            Err(format!(
                "not all nodes are healthy {} s after the script ended: {}",
                RECOVERY_TIMEOUT.as_secs(),
                self.nodes.describe_problems()
            ))
        };
        self.add_verdict(Verdict::of("recovery", recovery));
        let left = self.load.stop(DRAIN_TIMEOUT).await;
        let liveness = match left {
            0 => Ok("no client was left waiting for a response".to_owned()),
            left => Err(format!("{} still had no response {} s later", count(left, "client"), DRAIN_TIMEOUT.as_secs())),
        };
        self.progress.finish();
        self.add_verdict(Verdict::of("liveness", liveness));
        Ok(())
    }

    /// Checks that no node has exited unexpectedly so far.
    fn check_processes(&self) -> Verdict {
        let failures = &self.nodes.failures;
        let result = if failures.is_empty() { Ok("no unexpected exits".to_owned()) } else { Err(failures.join("; ")) };
        Verdict::of("processes", result)
    }

    async fn check_final_state(&mut self) -> Vec<Verdict> {
        let workload = self.load.check_end(&self.client).await;
        let workload = Verdict::of(
            "workload",
            workload.map(|()| format!("the invariants of the {} workload hold", self.plan.script.workload.as_str())),
        );
        let settings = &self.plan.settings;
        let opening = OpeningBalances { accounts: settings.accounts(), balance: settings.initial_balance() };
        vec![workload, audit::check(&self.client, opening, self.load.acknowledged(), RECOVERY_TIMEOUT).await]
    }

    /// `ending` is the result of [`Self::run_and_check`], or `None` after Ctrl-C.
    async fn report(mut self, ending: Option<Result<(), Failure>>) -> Report {
        self.progress.finish();
        let ChaosPlan { file, overrides, script, seed, .. } = self.plan;
        let length = self.now().min(Duration::from_micros(script.length));
        self.verdicts.insert(0, self.check_processes());
        let mut report = Report {
            script: file.clone(),
            overrides: overrides.clone(),
            proves: script.proves.clone(),
            cluster: self.cluster,
            seed: *seed,
            workload: script.workload.as_str(),
            clients: script.clients,
            rate: script.rate,
            length,
            is_interrupted: false,
            events: self.events,
            spans: self.timeline.spans(),
            measurements: self.load.into_measurements().await,
            trace: None,
            verdicts: self.verdicts,
        };
        match ending {
            Some(Ok(())) => {
                let effects = self.nodes.effects().await;
                report.check_script(script, &self.director.missed(), |effect| effects.contains(&effect));
            }
            Some(Err(failure)) => report.verdicts.push(Verdict::of("run", Err(format!("stopped early: {failure}")))),
            None => {
                report.mark_interrupted();
                if let Err(error) = self.recorder.flush() {
                    output::remark(cannot_write(&self.history, &error).to_string());
                }
            }
        }
        report
    }
}

/// Starts a new cluster, whose nodes accept requests for fault injection.
async fn start_cluster(plan: &ChaosPlan, directory: &TempDir) -> Result<LocalCluster, Failure> {
    let settings = plan.settings.clone().with_chaos();
    let settings = if plan.serves_http() { settings.with_tls(TlsMode::Required) } else { settings };
    let mut local = LocalCluster::create(settings, directory.path().to_owned(), LocalOptions::embedded())?;
    if plan.serves_http() {
        local.enable_http()?;
    }
    local.start_fresh(START_TIMEOUT).await?;
    Ok(local)
}

fn check_history(path: &Path) -> Result<Verdict, Failure> {
    let text = std::fs::read_to_string(path)?;
    let wrong = |error: drachma_sim::recorded::InvalidLine| {
        Failure::failed(format!("{}:{}: {}", path.display(), error.line, error.message))
    };
    Ok(linearizability::check(&clients::read(&text).map_err(wrong)?))
}
