//! A run's report: its faults, their effect on clients, and the checker results.

use std::fmt;
use std::time::Duration;

use drachma_admin::count;
use drachma_bench::driver::{FailureCount, FailureKind};
use drachma_config::TlsMode;
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_sim::script::{FOREVER, NodeSpan, NodeState, Script, Verb};
use serde_json::{Value, json};

use super::effects::{self, FaultEvidence};
use super::measurements::{Gap, Latencies, Measurements, format_duration};
use drachma::cli::exit::Exit;
use drachma::cli::output::grouped;

/// An entry in the run's timeline: a fault, or one of its consequences.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) at: Duration,
    pub(super) text: String,
    /// `None` for a consequence.
    pub(super) fault: Option<Fault>,
}

#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) verb: Verb,
    /// Its targets; none if it concerns the whole cluster.
    pub(super) nodes: Vec<NodeId>,
    /// In microseconds: zero if it is over at once, and `FOREVER` if the script sets no end.
    pub(super) length: u64,
}

/// The cluster at the start of a run.
#[derive(Clone, Debug)]
pub(super) struct TestedCluster {
    pub(super) nodes: Vec<NodeId>,
    /// The data groups with their voters.
    pub(super) groups: Vec<(GroupId, Vec<NodeId>)>,
    pub(super) environment: Environment,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Environment {
    /// Time is simulated, so the build has no effect on the figures.
    Simulator,
    Processes {
        tls: TlsMode,
        is_debug_build: bool,
    },
}

#[derive(Clone, Debug)]
pub(super) struct Verdict {
    pub(super) checker: &'static str,
    pub(super) state: CheckStatus,
    pub(super) text: String,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum CheckStatus {
    Pass,
    Undecided,
    Fail,
}

impl Verdict {
    /// A pass or a failure, each with its explanation.
    pub(super) fn of(checker: &'static str, found: Result<String, String>) -> Verdict {
        match found {
            Ok(text) => Verdict { checker, state: CheckStatus::Pass, text },
            Err(text) => Verdict { checker, state: CheckStatus::Fail, text },
        }
    }
}

impl CheckStatus {
    pub(super) const fn as_str(self) -> &'static str {
        match self {
            CheckStatus::Pass => "pass",
            CheckStatus::Undecided => "undecided",
            CheckStatus::Fail => "fail",
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) script: String,
    /// The options that change the run compared with the script.
    pub(super) overrides: String,
    pub(super) proves: String,
    pub(super) cluster: TestedCluster,
    pub(super) seed: u64,
    pub(super) workload: &'static str,
    pub(super) clients: u32,
    /// The limit on operations per second.
    pub(super) rate: u64,
    /// Duration of faults and load, as far as they ran.
    pub(super) length: Duration,
    pub(super) is_interrupted: bool,
    pub(super) events: Vec<Event>,
    pub(super) spans: Vec<NodeSpan>,
    pub(super) measurements: Measurements,
    pub(super) verdicts: Vec<Verdict>,
    /// The URL of the trace viewer, relative to the report's page.
    pub(super) trace: Option<String>,
}

impl Report {
    /// The worst result of a checker.
    pub(super) fn state(&self) -> CheckStatus {
        self.verdicts.iter().map(|verdict| verdict.state).max().unwrap_or(CheckStatus::Undecided)
    }

    pub(super) fn exit(&self) -> Exit {
        match self.state() {
            CheckStatus::Fail => Exit::Failed,
            _ if self.is_interrupted => Exit::Interrupted,
            CheckStatus::Pass => Exit::Done,
            CheckStatus::Undecided => Exit::Unavailable,
        }
    }

    pub(super) fn repeat_command(&self) -> String {
        let simulated = if self.is_simulated() { " --sim" } else { "" };
        format!("drachma chaos run {}{simulated} --seed {}{}", self.script, self.seed, self.overrides)
    }

    fn is_simulated(&self) -> bool {
        self.cluster.environment == Environment::Simulator
    }

    fn longest_gap(&self) -> Gap {
        self.measurements.gaps(self.length).into_iter().max_by_key(|gap| gap.length).unwrap_or_default()
    }

    /// For each action of the script, the longest time without a response until the next action; ascending.
    pub(super) fn dips(&self) -> Vec<Duration> {
        let gaps = self.measurements.gaps(self.length);
        let faults: Vec<Duration> =
            self.events.iter().filter(|event| event.fault.is_some()).map(|event| event.at).collect();
        let ends = faults.iter().skip(1).copied().chain([self.length]);
        let longest = |(from, until): (&Duration, Duration)| {
            // A gap that had begun before the action counts from the action on.
            let within = gaps.iter().filter(|gap| gap.since + gap.length > *from && gap.since < until);
            within.map(|gap| (gap.since + gap.length).saturating_sub(gap.since.max(*from))).max().unwrap_or_default()
        };
        let mut dips: Vec<Duration> = faults.iter().zip(ends).map(longest).collect();
        dips.sort_unstable();
        dips
    }

    /// Marks the report as that of a run that Ctrl-C has ended. It keeps the results that it has, but cannot pass.
    pub(super) fn mark_interrupted(&mut self) {
        self.is_interrupted = true;
        let text =
            format!("interrupted after {} of load; the remaining checks did not run", format_duration(self.length));
        self.verdicts.push(Verdict { checker: "run", state: CheckStatus::Undecided, text });
    }

    /// Checks that the script's faults and some commits have happened, and that no gap was longer than it allows.
    pub(super) fn check_script(&mut self, script: &Script, missed: &[usize], was_seen: impl Fn(FaultEvidence) -> bool) {
        self.verdicts.push(effects::check(script, self.dips().len(), missed, was_seen));
        if self.measurements.counts.committed == 0 {
            let text = "no write committed, so the checks prove nothing".to_owned();
            self.verdicts.push(Verdict { checker: "load", state: CheckStatus::Undecided, text });
        }
        if let Some(limit) = script.gap.map(Duration::from_micros) {
            let Gap { since, length: longest } = self.longest_gap();
            let text = format!(
                "longest time without a response: {} at {}; the limit is {}",
                format_duration(longest),
                format_duration(since),
                format_duration(limit)
            );
            let found = if longest > limit { Err(text) } else { Ok(text) };
            self.verdicts.push(Verdict::of("availability", found));
        }
    }

    pub(super) fn to_json(&self) -> Value {
        let Gap { since, length: gap } = self.longest_gap();
        let millis = |duration: Duration| (duration.as_secs_f64() * 1e3).round() as u64;
        let verdict = |verdict: &Verdict| {
            json!({
                "checker": verdict.checker,
                "verdict": verdict.state.as_str(),
                "what": verdict.text,
            })
        };
        let seconds = (self.length.as_secs_f64().ceil() as usize).max(1);
        let buckets = self.measurements.buckets(Duration::from_secs(seconds as u64), seconds);
        let rate: Vec<u64> = buckets.iter().map(|bucket| bucket.answered).collect();
        let counts = &self.measurements.counts;
        json!({
            "script": self.script, "proves": self.proves, "simulated": self.is_simulated(), "seed": self.seed,
            "version": env!("CARGO_PKG_VERSION"), "workload": self.workload, "clients": self.clients,
            "rate_limit": self.rate, "cluster": self.cluster.to_json(), "interrupted": self.is_interrupted,
            "length_ms": millis(self.length), "verdict": self.state().as_str(), "again": self.repeat_command(),
            "operations": counts.all(), "committed": counts.committed, "rejected": counts.rejected,
            "read": counts.read, "unknown": counts.unknown, "failures": counts.failures,
            "latency_us": self.measurements.latencies().map(latencies_json),
            "dips_ms": self.dips().into_iter().map(millis).collect::<Vec<_>>(),
            "longest_gap_ms": millis(gap), "longest_gap_at_ms": millis(since), "per_second": rate,
            "events": self.events.iter().map(Event::to_json).collect::<Vec<_>>(),
            "states": self.spans.iter().map(span_json).collect::<Vec<_>>(),
            "verdicts": self.verdicts.iter().map(verdict).collect::<Vec<_>>(),
            "trace": self.trace,
        })
    }
}

impl Event {
    fn to_json(&self) -> Value {
        let fault = self.fault.as_ref();
        json!({
            "at_ms": self.at.as_millis() as u64,
            "at_us": self.at.as_micros() as u64,
            "what": self.text,
            "fault": fault.map(|fault| fault.verb.word()),
            "nodes": fault.map(|fault| names(&fault.nodes)),
            "for_ms": fault.filter(|fault| fault.length < FOREVER).map(|fault| fault.length / 1000),
            "lasting": fault.is_some_and(|fault| fault.verb.is_lasting()),
        })
    }
}

impl TestedCluster {
    fn to_json(&self) -> Value {
        let group = |(group, nodes): &(GroupId, Vec<NodeId>)| json!({ "id": group.to_string(), "nodes": names(nodes) });
        let mut cluster = json!({
            "nodes": names(&self.nodes),
            "groups": self.groups.iter().map(group).collect::<Vec<_>>(),
        });
        if let Environment::Processes { tls, is_debug_build } = self.environment {
            cluster["tls"] = tls.name().into();
            cluster["debug_build"] = is_debug_build.into();
        }
        cluster
    }
}

fn names(nodes: &[NodeId]) -> Vec<String> {
    nodes.iter().map(NodeId::to_string).collect()
}

fn span_json(span: &NodeSpan) -> Value {
    let (state, group) = match span.state {
        NodeState::Leads(group) => ("leader", Some(group.to_string())),
        NodeState::Down => ("down", None),
        NodeState::Paused => ("paused", None),
    };
    json!({ "node": span.node.to_string(), "state": state, "group": group, "from_us": span.from, "to_us": span.to })
}

pub(super) fn latencies_json(Latencies { p50, p99, max }: Latencies) -> Value {
    json!({ "p50": p50.as_micros() as u64, "p99": p99.as_micros() as u64, "max": max.as_micros() as u64 })
}

impl fmt::Display for TestedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}, ", count(self.nodes.len(), "node"), count(self.groups.len(), "group"))?;
        let Environment::Processes { tls, is_debug_build } = self.environment else { return write!(f, "simulated") };
        write!(f, "real processes, TLS {}", tls.name())?;
        if is_debug_build {
            write!(f, "\nUNOPTIMISED BUILD: rates and latencies say nothing about a release build")?;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.cluster)?;
        let counts = &self.measurements.counts;
        let [committed, read] = [counts.committed, counts.read].map(grouped);
        write!(f, "{}: {committed} committed, {read} read", count(counts.all(), "operation"))?;
        for FailureCount { outcome, cause, count } in &counts.failures {
            let outcome = if *outcome == FailureKind::Unknown { "with unknown outcome" } else { outcome.as_str() };
            write!(f, ", {} {outcome} ({cause})", grouped(*count))?;
        }
        writeln!(f)?;
        if let Some(Latencies { p50, p99, max }) = self.measurements.latencies() {
            let [p50, p99, max] = [p50, p99, max].map(format_duration);
            writeln!(f, "latency: p50 {p50}, p99 {p99}, max {max}")?;
        }
        let Gap { since, length } = self.longest_gap();
        write!(f, "longest time without a response: {} at {}", format_duration(length), format_duration(since))?;
        let dips = self.dips();
        if dips.len() > 1 {
            let median = format_duration(dips[dips.len() / 2]);
            write!(f, "; median after each of {}: {median}", count(dips.len(), "fault"))?;
        }
        writeln!(f)?;
        for Verdict { checker, state, text } in &self.verdicts {
            writeln!(f, "{:<9} {checker}: {text}", state.as_str().to_uppercase())?;
        }
        write!(f, "{}: {}", self.state().as_str().to_uppercase(), self.proves)?;
        if self.state() == CheckStatus::Pass { Ok(()) } else { write!(f, "\n  repeat: {}", self.repeat_command()) }
    }
}

#[cfg(test)]
mod tests {
    use drachma_bench::driver::OutcomeCounts;

    use super::*;

    /// Responses every 10 ms, except for a pause from 500 ms to 800 ms.
    fn report() -> Report {
        let mut measurements = Measurements::default();
        let committed = OutcomeCounts { committed: 1, ..OutcomeCounts::default() };
        for step in (0..100).filter(|step| !(50..80).contains(step)) {
            measurements.record(Duration::from_millis(step * 10), Duration::from_millis(2), &committed);
        }
        let fault = Some(Fault { verb: Verb::Kill, nodes: vec![NodeId(1)], length: 200_000 });
        let kill = Event { at: Duration::from_millis(500), text: "kill n1".to_owned(), fault };
        let follows = Event { at: Duration::from_millis(700), text: "n1 is back".to_owned(), fault: None };
        let environment = Environment::Processes { tls: TlsMode::Off, is_debug_build: false };
        Report {
            script: "a.toml".to_owned(),
            overrides: " --for 1s".to_owned(),
            proves: "it goes on".to_owned(),
            cluster: TestedCluster { nodes: vec![NodeId(1)], groups: vec![(GroupId(1), vec![NodeId(1)])], environment },
            seed: 7,
            workload: "bank",
            clients: 3,
            rate: 100,
            length: Duration::from_secs(1),
            is_interrupted: false,
            events: vec![kill, follows],
            spans: Vec::new(),
            measurements,
            trace: None,
            verdicts: vec![Verdict::of("audit", Ok("clean".to_owned()))],
        }
    }

    #[test]
    fn the_longest_gap_is_found_and_the_worst_verdict_counts() {
        let mut report = report();
        assert_eq!(report.longest_gap(), Gap { since: Duration::from_millis(490), length: Duration::from_millis(310) });
        assert_eq!(report.dips(), [Duration::from_millis(300)], "from the fault on");
        assert_eq!(
            report.measurements.buckets(report.length, 10).iter().map(|bucket| bucket.answered).collect::<Vec<_>>(),
            [10, 10, 10, 10, 10, 0, 0, 0, 10, 10]
        );
        assert_eq!(report.exit(), Exit::Done);
        report.verdicts.push(Verdict { checker: "history", state: CheckStatus::Undecided, text: String::new() });
        assert_eq!(report.exit(), Exit::Unavailable);
        report.verdicts.push(Verdict::of("workload", Err("the total is 99".to_owned())));
        assert_eq!(report.exit(), Exit::Failed);
        assert!(report.to_string().ends_with("repeat: drachma chaos run a.toml --seed 7 --for 1s"), "{report}");
        assert_eq!(report.to_json()["longest_gap_ms"], 310);
    }

    #[test]
    fn a_run_without_responses_is_one_long_gap() {
        let report = Report { measurements: Measurements::default(), ..report() };
        assert_eq!(report.longest_gap(), Gap { since: Duration::ZERO, length: Duration::from_secs(1) });
    }
}
