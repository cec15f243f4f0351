//! Parsing of scripts, and those of `verification/scenarios/` in the simulator.

use std::collections::BTreeSet;
use std::path::Path;

use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::faults::FailpointStep;
use drachma_protocol::rng::Rng;
use drachma_sim::faults::{FaultPoint, TrapPoint};
use drachma_sim::script::{self, NodeSelector, Trigger, Workload};

use super::*;

fn settings() -> Settings {
    Settings::parse(CLUSTER, "the built-in cluster for chaos scripts").expect("it is tested")
}

fn step(text: &str) -> Result<script::ScriptStep, String> {
    let text = format!("proves = \"p\"\n[[step]]\n{text}\n");
    let script = read::read(&text, "s.toml", &settings()).map_err(|error| error.to_string())?;
    Ok(script.steps[0].clone())
}

#[test]
fn the_faults_trigger_and_target_of_a_step_are_parsed() {
    let kill = step("at = \"2s\"\ndo = \"kill\"\nwhom = \"leader of g1\"\nfor = \"500ms\"").expect("a step");
    assert_eq!((kill.at, kill.length, kill.every), (2_000_000, 500_000, None));
    assert_eq!((kill.verbs, kill.selector), (vec![Verb::Kill], NodeSelector::Leader(Some(GroupId(1)))));
    let drawn = step("do = [\"lose\", \"delay\"]\nwhom = [\"n1\", \"n9\"]\nshare = 50\nby = \"3ms\"").expect("a step");
    assert_eq!((drawn.share, drawn.by, drawn.length), (500, 3_000, FOREVER));
    assert_eq!(drawn.selector, NodeSelector::Nodes(vec![NodeId(1), NodeId(9)]));
    let moment = |on: &str| step(&format!("on = \"{on}\"\ndo = \"kill\"")).expect("a step").on;
    assert_eq!(moment("leader of g2 elected"), Some(Trigger::Elected(GroupId(2))));
    assert_eq!(moment("after 1000 commits"), Some(Trigger::Committed(1000)));
    assert_eq!(moment("voter removed"), Some(Trigger::Removed));
    let after_prepare = Some(Trigger::Point(TrapPoint::After(FaultPoint::Send(FailpointStep::Prepare))));
    assert_eq!(moment("coordinator between prepare and decide"), after_prepare);
    assert_eq!(moment("after prepare"), after_prepare);
}

#[test]
fn an_error_gives_its_position_and_the_allowed_values() {
    for (text, at, part) in [
        ("do = \"explode\"", "3:6", "unknown fault `explode`; expected one of lose, duplicate"),
        ("do = \"partiton\"", "3:6", "unknown fault `partiton`; did you mean `partition`?"),
        ("do = \"kill\"\non = \"after prepair\"", "4:6", "did you mean `after prepare`?"),
        ("do = []", "3:6", "`do` is empty"),
        ("do = \"kill\"\nwhom = \"n10\"", "4:8", "unknown node `n10`; expected n1, n2"),
        ("do = \"kill\"\nwhom = \"leader of g4\"", "4:8", "unknown group `g4`; expected one of g1, g2, g3"),
        ("do = \"kill\"\nat = \"21s\"", "4:6", "at must be 0us to 20s, got 21s"),
        ("do = \"kill\"\nat = \"soon\"", "4:6", "a whole number with a unit"),
        ("do = \"kill\"\nwhen = \"1s\"", "4:1", "unknown field `when`"),
        ("do = \"lose\"\nshare = 101", "4:9", "share must be 1 to 100, got 101"),
        ("do = \"kill\"\non = \"noon\"", "4:6", "unknown trigger `noon`"),
        ("do = \"kill\"\non = \"before sync\"", "4:6", "`before sync` works only in the simulator"),
        ("do = \"wipe\"\non = \"after vote\"", "4:6", "`wipe` needs another trigger"),
        ("do = \"kill\"\non = \"after vote\"\nwhom = \"g1\"", "5:8", "only one node at a time"),
        ("do = \"jump-clock\"", "3:6", "real processes share the system clock"),
        ("do = 'latency'", "3:6", "`latency` needs a `round_trip`, such as round_trip = \"30ms\""),
        ("do = 'delay'\nround_trip = '5ms'", "4:14", "`round_trip` has no effect without do = \"latency\""),
        ("do = 'slow-sync'\nsync_time = '1m'", "4:13", "sync_time must be 10us to 10s, got 1m"),
        ("do = 'throttle'\nbandwidth = '20MB'", "4:13", "such as `500kbit/s`, `20Mbit/s` or `1Gbit/s`, got `20MB`"),
        ("do = 'throttle'\nbandwidth = '0Mbit/s'", "4:13", "bandwidth must be 10kbit/s to 100Gbit/s"),
        ("do = 'kill'\nwhom = 'zone d'", "4:8", "unknown zone `d`; expected one of a, b, c"),
        ("do = 'kill'\npeers = 'n2'", "4:9", "`peers` does not apply to `kill`, only to lose, "),
        ("do = 'lose'\nwhom = 'n2'\npeers = 'n2'", "5:9", "`whom` and `peers` are both `n2`"),
        ("at = \"1s\"", "2:1", "missing field `do`"),
    ] {
        let error = step(text).expect_err(text);
        assert!(error.starts_with(&format!("s.toml:{at}: ")) && error.contains(part), "{text}: {error}");
    }
    for (text, at, part) in [
        ("proves = \"p\"\nworkload = \"chess\"", "2:12", "unknown workload `chess`; expected one of transfer, bank"),
        ("proves = \"p\"\nwhere = \"sim\"", "2:9", "say why"),
        ("proves = \"p\"\nwhere = \"here\"", "2:9", "must be `both` or `sim`"),
        ("proves = \"p\"\nbecause = \"b\"", "2:11", "where = \"sim\""),
        ("proves = \"p\"\nlength = \"0s\"", "2:10", "must be 1s to 1d"),
        ("proves = 'p'\nwhere = 'sim'\nbecause = 'b'\nlocks = true", "2:9", "`locks` needs real processes"),
        ("length = \"1s\"", "1:1", "missing field `proves`"),
    ] {
        let error = read::read(text, "s.toml", &settings()).expect_err(text).to_string();
        assert!(error.starts_with(&format!("s.toml:{at}: ")) && error.contains(part), "{text}: {error}");
    }
}

/// Every script of `verification/scenarios/`.
fn scenarios() -> Vec<(String, Script)> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let mut files: Vec<PathBuf> = std::fs::read_dir(directory)
        .expect("there are scenarios")
        .map(|entry| entry.expect("readable").path())
        .collect();
    files.sort();
    let script = |path: PathBuf| {
        let name = path.display().to_string();
        let text = std::fs::read_to_string(&path).expect("a text");
        let script = read::read(&text, &name, &settings()).unwrap_or_else(|error| panic!("{error}"));
        (name, script)
    };
    files.into_iter().map(script).collect()
}

#[test]
fn the_scenarios_have_every_fault_and_every_workload_most_of_them_on_real_processes() {
    let scenarios = scenarios();
    let faults = |real: bool| -> BTreeSet<u8> {
        let selected = scenarios.iter().filter(|(_, script)| script.simulator_only.is_none() || !real);
        selected.flat_map(|(_, script)| &script.steps).flat_map(|step| step.faults()).collect()
    };
    // `ScriptStep::faults` numbers the kinds of faults. No scenario has two of them yet: two versions of a node, and a
    // service that places shards.
    let all: BTreeSet<u8> = (1..=30).filter(|fault| ![18, 27].contains(fault)).collect();
    assert_eq!(faults(false), all);
    assert!(faults(true).len() >= 20, "{:?}", faults(true));
    for workload in Workload::ALL {
        assert!(scenarios.iter().any(|(_, script)| script.workload == workload), "{}", workload.as_str());
    }
}

// `./check.sh scripts` runs every scenario in the simulator.
#[test]
fn two_simulated_runs_of_a_scenario_are_equal() {
    let (file, script) = scenarios().into_iter().find(|(file, _)| file.ends_with("storm.toml")).expect("it is there");
    let script = Script { length: 10_000_000, ..script };
    let plan =
        ChaosPlan { file, script, settings: settings(), seed: 7, history: None, http: false, overrides: String::new() };
    let report = simulated::run(&plan);
    assert_eq!(report.state(), report::CheckStatus::Pass, "{report}");
    assert!(!report.events.is_empty() && report.measurements.counts.all() > 200, "{report}");
    assert_eq!(report.to_json(), simulated::run(&plan).to_json());
}

/// Simulates a second of these steps on one node, which has no other to give its leadership, shards or data to.
fn simulate_one_node(steps: &str, initial_balance: u32) -> Report {
    let cluster = format!(
        "node = [{{ id = 'n1' }}]\ngroup = [{{ id = 'g1', nodes = ['n1'] }}]\n\
         data_set = {{ accounts = 10, initial_balance = {initial_balance} }}"
    );
    let settings = Settings::parse(&cluster, "cluster.toml").expect("a cluster");
    let text = format!("proves = 'p'\nlength = '1s'\nrate = 50\nstep = [{steps}]");
    let script = read::read(&text, "s.toml", &settings).expect("a script");
    let file = "s.toml".to_owned();
    simulated::run(&ChaosPlan { file, script, settings, seed: 7, history: None, http: false, overrides: String::new() })
}

#[test]
fn a_script_whose_fault_never_happens_is_undecided() {
    for (steps, reason) in [
        ("", "the script injects no fault"),
        ("{ do = 'resume', at = '500ms', whom = 'n1' }", "the script injects no fault"),
        ("{ do = 'pause', on = 'after vote', for = '1s' }", "no node reached `after vote`"),
        ("{ do = 'kill', on = 'after vote' }", "step 1 had no effect: no node reached `after vote`"),
        ("{ do = 'wipe', at = '500ms' }", "no disk was damaged"),
        ("{ do = 'move', at = '500ms' }", "no leadership was transferred"),
        ("{ do = 'move-shard', at = '500ms' }", "no shard began to move"),
    ] {
        let report = simulate_one_node(steps, 10);
        assert!(report.state() == report::CheckStatus::Undecided && report.to_string().contains(reason), "{report}");
    }
}

#[test]
fn a_run_without_a_commit_is_undecided() {
    for (initial_balance, expected) in [(10, report::CheckStatus::Pass), (0, report::CheckStatus::Undecided)] {
        let report = simulate_one_node("{ do = 'pause', at = '500ms', for = '10ms' }", initial_balance);
        assert_eq!(report.state(), expected, "{report}");
    }
}

#[test]
fn a_stall_at_the_end_of_a_run_shows_in_its_latency_and_its_timeline() {
    let report = simulate_one_node("{ do = 'pause', at = '400ms' }", 10).to_json();
    assert!(report["latency_us"]["max"].as_u64() > Some(400_000), "{report}");
    let [leading, paused] = &report["states"].as_array().expect("a list")[..] else { panic!("{report}") };
    assert_eq!((&leading["group"], &leading["to_us"]), (&"g1".into(), &paused["from_us"]));
    assert!(paused["state"] == "paused" && paused["to_us"].as_u64() >= Some(990_000), "{report}");
}

#[test]
fn simulated_payments_take_as_long_as_the_links_and_disks_of_a_script() {
    let cluster = "node = [{ id = 'n1', zone = 'a' }, { id = 'n2', zone = 'b' }]\n\
                   group = [{ id = 'g1', nodes = ['n1', 'n2'] }]\n\
                   data_set = { accounts = 10, initial_balance = 1000 }";
    for (fault, least_millis) in [
        ("do = 'latency', peers = 'zone b', round_trip = '80ms'", 80),
        ("do = 'throttle', bandwidth = '40kbit/s'", 20),
        ("do = 'slow-sync', sync_time = '50ms'", 50),
    ] {
        let settings = Settings::parse(cluster, "cluster.toml").expect("a cluster");
        let text =
            format!("proves = 'p'\nlength = '4s'\nclients = 1\nrate = 10\nstep = [{{ whom = 'zone a', {fault} }}]");
        let script = read::read(&text, "s.toml", &settings).expect("a script");
        let file = "s.toml".to_owned();
        let plan = ChaosPlan { file, script, settings, seed: 7, history: None, http: false, overrides: String::new() };
        let report = simulated::run(&plan);
        assert_eq!(report.state(), report::CheckStatus::Pass, "{report}");
        let median = report.to_json()["latency_us"]["p50"].as_u64().expect("there were payments") / 1_000;
        assert!((least_millis..10 * least_millis).contains(&median), "{fault}: {report}");
    }
}

#[test]
fn simulated_clients_keep_to_the_rate_after_a_failover() {
    let text = "proves = 'p'\nlength = '4s'\nrate = 200\n\
                step = [{ do = 'partition', at = '500ms', whom = 'leader of g1', for = '500ms' }]";
    let script = read::read(text, "s.toml", &settings()).expect("a script");
    let file = "s.toml".to_owned();
    let plan =
        ChaosPlan { file, script, settings: settings(), seed: 4, history: None, http: false, overrides: String::new() };
    let report = simulated::run(&plan);
    let seconds = report.measurements.buckets(report.length, 4);
    assert!(seconds.iter().all(|second| second.answered < 250) && seconds[3].answered > 150, "{seconds:?}");
}

#[test]
fn transfers_are_refused_on_a_cluster_without_two_accounts() {
    let cluster = "node = [{ id = 'n1' }]\ngroup = [{ id = 'g1', nodes = ['n1'] }]\n";
    for data_set in ["", "data_set = { accounts = 1, initial_balance = 1 }"] {
        let settings = Settings::parse(&format!("{cluster}{data_set}"), "cluster.toml").expect("a cluster");
        let error = check_workload(Workload::Transfer, &settings).expect_err(data_set);
        assert!(error.contains("[data_set]"), "{error}");
        assert_eq!(check_workload(Workload::Bank, &settings), Ok(()));
    }
}

#[test]
fn an_output_may_not_be_an_input_under_any_name() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"));
    let input = directory.join("Cargo.toml");
    let is_refused = |output: &str| refuse_to_overwrite(&input, "script", &directory.join(output)).is_err();
    assert!(is_refused("Cargo.toml") && is_refused("src/../Cargo.toml"));
    assert!(!is_refused("src/chaos/cluster.toml") && !is_refused("new.html"));
    assert!(refuse_to_overwrite(Path::new("/dev/null"), "script", Path::new("/dev/null")).is_ok());
}

#[test]
fn a_simulated_script_gets_no_random_faults_or_probes() {
    let settings = settings();
    let script = read::read("proves = 'p'", "s.toml", &settings).expect("a script");
    let timers = settings.timers();
    let groups = vec![(GroupId(1), vec![NodeId(1)])];
    let shape = script::shape(groups, &settings.genesis(GroupId(1)), timers.heartbeat, timers.leader_timeout);
    for seed in 0..100 {
        let swarm = script::swarm(&script, shape.clone(), &mut Rng::new(seed));
        assert!(!swarm.wrong_majority && !swarm.quorum_only && swarm.broken_links.is_none(), "seed {seed}");
        assert_eq!(swarm.clients.stale_read_probes, 0, "seed {seed}");
    }
}
