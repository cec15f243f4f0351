//! A run's report: its faults, their effect on clients, and the checker results.

use std::fmt;
use std::time::Duration;

use drachma_admin::count;
use drachma_sim::script::Script;
use serde_json::{Value, json};

use super::effects::{self, FaultEvidence};
use drachma::cli::exit::Exit;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum SampleOutcome {
    Committed,
    Rejected,
    Read,
    /// The client gave up.
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The time since the beginning.
    pub(super) at: Duration,
    pub(super) latency: Duration,
    pub(super) end: SampleOutcome,
}

/// An entry in the run's timeline: a fault, or one of its consequences.
#[derive(Clone, Debug)]
pub(super) struct Event {
    pub(super) at: Duration,
    /// The duration of an action of the script; `None` for a consequence.
    pub(super) length: Option<Duration>,
    pub(super) text: String,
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
    pub(super) simulated: bool,
    pub(super) seed: u64,
    pub(super) workload: &'static str,
    pub(super) clients: u32,
    /// Duration of faults and load.
    pub(super) length: Duration,
    pub(super) events: Vec<Event>,
    pub(super) samples: Vec<Sample>,
    pub(super) verdicts: Vec<Verdict>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bucket {
    /// Operations with a final response.
    pub(super) done: u64,
    /// Their median latency, or zero if there are none.
    pub(super) median: Duration,
    pub(super) max: Duration,
}

/// A time during the load without any final response.
#[derive(Debug, Default, PartialEq)]
struct Gap {
    since: Duration,
    length: Duration,
}

impl Report {
    /// The worst result of a checker.
    pub(super) fn state(&self) -> CheckStatus {
        self.verdicts.iter().map(|verdict| verdict.state).max().unwrap_or(CheckStatus::Undecided)
    }

    pub(super) fn exit(&self) -> Exit {
        match self.state() {
            CheckStatus::Pass => Exit::Done,
            CheckStatus::Undecided => Exit::Unavailable,
            CheckStatus::Fail => Exit::Failed,
        }
    }

    pub(super) fn repeat_command(&self) -> String {
        let simulated = if self.simulated { " --sim" } else { "" };
        format!("drachma chaos run {}{simulated} --seed {}{}", self.script, self.seed, self.overrides)
    }

    fn count(&self, end: SampleOutcome) -> usize {
        self.samples.iter().filter(|sample| sample.end == end).count()
    }

    fn gaps(&self) -> Vec<Gap> {
        let answers =
            self.samples.iter().filter(|sample| sample.end != SampleOutcome::Unknown && sample.at < self.length);
        let mut times: Vec<Duration> = answers.map(|sample| sample.at).collect();
        times.extend([Duration::ZERO, self.length]);
        times.sort_unstable();
        times.windows(2).map(|pair| Gap { since: pair[0], length: pair[1] - pair[0] }).collect()
    }

    fn longest_gap(&self) -> Gap {
        self.gaps().into_iter().max_by_key(|gap| gap.length).unwrap_or_default()
    }

    /// For each action of the script, the longest time without a response until the next action; ascending.
    pub(super) fn dips(&self) -> Vec<Duration> {
        let gaps = self.gaps();
        let faults: Vec<Duration> =
            self.events.iter().filter(|event| event.length.is_some()).map(|event| event.at).collect();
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

    /// A quantile of the latencies of final responses, in thousandths.
    fn quantile(&self, permille: usize) -> Duration {
        let done = self.samples.iter().filter(|sample| sample.end != SampleOutcome::Unknown);
        let mut times: Vec<Duration> = done.map(|sample| sample.latency).collect();
        times.sort_unstable();
        let last = times.len().saturating_sub(1);
        times.get((times.len() * permille / 1000).min(last)).copied().unwrap_or_default()
    }

    /// The load in this number of equal intervals.
    pub(super) fn buckets(&self, count: usize) -> Vec<Bucket> {
        let mut times: Vec<Vec<Duration>> = vec![Vec::new(); count];
        for sample in
            self.samples.iter().filter(|sample| sample.end != SampleOutcome::Unknown && sample.at < self.length)
        {
            let place = sample.at.as_micros() * count as u128 / self.length.as_micros().max(1);
            times[place as usize].push(sample.latency);
        }
        let bucket = |mut times: Vec<Duration>| {
            times.sort_unstable();
            let median = times.get(times.len() / 2).copied().unwrap_or_default();
            Bucket { done: times.len() as u64, median, max: times.last().copied().unwrap_or_default() }
        };
        times.into_iter().map(bucket).collect()
    }

    /// Checks that the script's faults and some commits have happened, and that no gap was longer than it allows.
    pub(super) fn check_script(&mut self, script: &Script, missed: &[usize], was_seen: impl Fn(FaultEvidence) -> bool) {
        self.verdicts.push(effects::check(script, self.dips().len(), missed, was_seen));
        if self.count(SampleOutcome::Committed) == 0 {
            let text = "no write has committed, so the checks had nothing to find".to_owned();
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
        let millis = |duration: Duration| duration.as_millis() as u64;
        let micros = |duration: Duration| duration.as_micros() as u64;
        let event = |event: &Event| {
            json!({
                "at_ms": millis(event.at),
                "for_ms": event.length.map(millis),
                "what": event.text,
            })
        };
        let verdict = |verdict: &Verdict| {
            json!({
                "checker": verdict.checker,
                "verdict": verdict.state.as_str(),
                "what": verdict.text,
            })
        };
        let seconds = (self.length.as_secs_f64().ceil() as usize).max(1);
        let rate: Vec<u64> = self.buckets(seconds).iter().map(|bucket| bucket.done).collect();
        json!({
            "script": self.script, "proves": self.proves, "simulated": self.simulated, "seed": self.seed,
            "version": env!("CARGO_PKG_VERSION"), "workload": self.workload, "clients": self.clients,
            "length_ms": millis(self.length), "verdict": self.state().as_str(), "again": self.repeat_command(),
            "operations": self.samples.len(), "committed": self.count(SampleOutcome::Committed),
            "rejected": self.count(SampleOutcome::Rejected), "read": self.count(SampleOutcome::Read),
            "unknown": self.count(SampleOutcome::Unknown),
            "latency_us": {
                "p50": micros(self.quantile(500)),
                "p99": micros(self.quantile(990)),
                "max": micros(self.quantile(1000)),
            },
            "dips_ms": self.dips().into_iter().map(millis).collect::<Vec<_>>(),
            "longest_gap_ms": millis(gap), "longest_gap_at_ms": millis(since), "per_second": rate,
            "events": self.events.iter().map(event).collect::<Vec<_>>(),
            "verdicts": self.verdicts.iter().map(verdict).collect::<Vec<_>>(),
        })
    }

    pub(super) fn summary(&self) -> String {
        let Gap { since, length: gap } = self.longest_gap();
        format!(
            "{}: {} committed, {} rejected, {} read, {} unknown; latency p50 {:.1} ms, p99 {:.1} ms; longest gap {} at {}",
            count(self.samples.len(), "operation"),
            self.count(SampleOutcome::Committed),
            self.count(SampleOutcome::Rejected),
            self.count(SampleOutcome::Read),
            self.count(SampleOutcome::Unknown),
            self.quantile(500).as_secs_f64() * 1e3,
            self.quantile(990).as_secs_f64() * 1e3,
            format_duration(gap),
            format_duration(since),
        )
    }
}

pub(super) fn format_duration(duration: Duration) -> String {
    match duration {
        _ if duration < Duration::from_secs(1) => format!("{} ms", duration.as_millis()),
        _ if duration < Duration::from_secs(100_000) => format!("{:.2} s", duration.as_secs_f64()),
        _ => "the rest".to_owned(),
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.summary())?;
        if let [.., longest] = self.dips()[..] {
            let dips = self.dips();
            let median = dips[dips.len() / 2];
            writeln!(
                f,
                "{}; time without a response after one: p50 {}, max {}",
                count(dips.len(), "fault"),
                format_duration(median),
                format_duration(longest)
            )?;
        }
        for Verdict { checker, state, text } in &self.verdicts {
            writeln!(f, "{:<9} {checker}: {text}", state.as_str().to_uppercase())?;
        }
        write!(f, "{}: {}", self.state().as_str().to_uppercase(), self.proves)?;
        if self.state() == CheckStatus::Pass { Ok(()) } else { write!(f, "\n  repeat: {}", self.repeat_command()) }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Responses every 10 ms, except for a pause from 500 ms to 800 ms.
    pub(in super::super) fn report() -> Report {
        let times = (0..100).filter(|n| !(50..80).contains(n)).map(|n| Duration::from_millis(n * 10));
        let sample = |at| Sample { at, latency: Duration::from_millis(2), end: SampleOutcome::Committed };
        let kill = Event {
            at: Duration::from_millis(500),
            length: Some(Duration::from_millis(200)),
            text: "kill <n1>".to_owned(),
        };
        let follows = Event { at: Duration::from_millis(700), length: None, text: "n1 is back".to_owned() };
        Report {
            script: "a.toml".to_owned(),
            overrides: " --for 1s".to_owned(),
            proves: "it goes on".to_owned(),
            simulated: false,
            seed: 7,
            workload: "bank",
            clients: 3,
            length: Duration::from_secs(1),
            events: vec![kill, follows],
            samples: times.map(sample).collect(),
            verdicts: vec![Verdict::of("audit", Ok("clean".to_owned()))],
        }
    }

    #[test]
    fn the_longest_gap_is_found_and_the_worst_verdict_counts() {
        let mut report = report();
        assert_eq!(report.longest_gap(), Gap { since: Duration::from_millis(490), length: Duration::from_millis(310) });
        assert_eq!(report.dips(), [Duration::from_millis(300)], "from the fault on");
        assert_eq!(
            report.buckets(10).iter().map(|b| b.done).collect::<Vec<_>>(),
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
        let report = Report { samples: Vec::new(), ..report() };
        assert_eq!(report.longest_gap(), Gap { since: Duration::ZERO, length: Duration::from_secs(1) });
    }
}
