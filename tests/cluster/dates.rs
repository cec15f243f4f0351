//! Dates on real processes whose wall clocks are wrong.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use drachma::local::ports;
use drachma_client::Status;
use drachma_config::Settings;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_protocol::model::{List, ListOf, ListedRows, PendingState, PlaceHold, PostedTransfer};
use drachma_protocol::time::{Date, Span};

use crate::support::{TIMEOUT, TestCluster, command, configuration, text, transfer};

const G1: GroupId = GroupId(1);
const G2: GroupId = GroupId(2);
/// Longer than any of this takes, and much shorter than the hour.
const MINUTE: Span = Span::from_millis(60_000);

fn now() -> Date {
    Date(u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros()).unwrap())
}

impl TestCluster {
    fn rows(&self, group: GroupId, of: ListOf, until: Option<Date>) -> ListedRows {
        let list = List { of, newest: true, since: None, until, from: None, limit: 10 };
        self.block_on(self.client.list(group, list, Some(TIMEOUT))).unwrap().rows
    }

    fn posted_transfers(&self, group: GroupId, account: u128, until: Option<Date>) -> Vec<PostedTransfer> {
        match self.rows(group, ListOf::Account(AccountId(account)), until) {
            ListedRows::Posted(rows) => rows,
            other => panic!("{other:?}"),
        }
    }

    /// Makes a transfer between two groups, and returns its date, which must be correct and the same in both.
    fn transfer_and_check_date(&self, id: u128) -> Date {
        let before = now();
        let answer = self.block_on(self.client.transfer(transfer(id, 1, 3001, 1), Some(TIMEOUT)));
        assert_eq!(answer.status, Status::Committed);
        let sides = [self.posted_transfers(G1, 1, None)[0], self.posted_transfers(G2, 3001, None)[0]];
        assert_eq!(sides.map(|row| row.transfer.id), [TransferId(id); 2], "a list waits for what was committed");
        assert_eq!(sides[0].posted_at, sides[1].posted_at);
        let date = sides[0].posted_at;
        assert!(date + MINUTE > before && date < now() + MINUTE, "{date:?} instead of {before:?}");
        date
    }
}

#[test]
fn one_clock_that_is_an_hour_ahead_moves_no_date_and_a_restart_loses_no_time() {
    let clocks = "\n[chaos]\nallowed = true\nclocks.n1 = \"1h\"\n";
    let settings = Settings::parse(&format!("{}{clocks}", Settings::by_range().to_toml()), "cluster.toml").unwrap();
    let mut cluster = TestCluster::start_with("dates", settings);
    let first = cluster.transfer_and_check_date(1);
    assert!(cluster.posted_transfers(G1, 1, Some(first)).is_empty(), "the moment itself is not included");
    cluster.wait_until("the wrong clock is named", || text(&cluster.cli(&["status"]).stdout).contains("n1 +3600"));

    // The timeout expires while all nodes are down.
    let timed_hold = PlaceHold { transfer: transfer(2, 1, 2, 3), timeout: Some(Span::from_millis(1)) };
    assert_eq!(cluster.block_on(cluster.client.hold(timed_hold, Some(TIMEOUT))).status, Status::Committed);
    for node in cluster.nodes() {
        cluster.local.kill(node).unwrap();
    }
    cluster.start_all();
    let leader = cluster.await_leader(G1, None);
    assert!(cluster.transfer_and_check_date(3) > first, "{leader} goes on");
    let end = Instant::now() + TIMEOUT;
    loop {
        let ListedRows::Pending(rows) = cluster.rows(G1, ListOf::Pending(AccountId(1)), None) else {
            panic!("pending")
        };
        if rows[0].state == PendingState::Expired && rows[0].ended_at >= rows[0].expires_at {
            break;
        }
        assert!(Instant::now() < end, "its time is over: {rows:?}");
    }

    assert_eq!(cluster.members(G1)[0], NodeId(1), "the wrong clock is the first leader's");
}

/// The clocks of n1, n2 and n3 are then too far apart to agree.
const SKEW: &str = "clocks.n2 = \"1h\"\nclocks.n3 = \"2h\"\n";

fn with_clocks(text: &str, clocks: &str) -> String {
    format!("{text}\n[chaos]\nallowed = true\n{clocks}")
}

/// The configuration of three nodes on free ports, because `up` would take the default ones.
fn on_free_ports(groups: &[&[u16]]) -> String {
    let needed = |base: u16| Some((base..base + 3).collect());
    let base = ports::find(drachma::id::random().unwrap() as u64, needed).expect("free ports");
    configuration(3, groups).replace("[cluster]\n", &format!("[cluster]\nbase_port = {base}\n"))
}

impl TestCluster {
    /// Restarts a cluster from [`TestCluster::up`] with another configuration.
    fn reconfigure(&self, text: &str) {
        self.scratch.run_line(0, "down");
        self.scratch.file("cluster.toml", text);
        self.scratch.run_line(0, "up --detach --timeout 60s");
    }

    fn commit(&self, id: u128, debit: u128, credit: u128) {
        self.run_cli(0, &format!("transfer {debit} {credit} 1 --id {id}"));
    }

    /// The date of the newest transfer of an account.
    fn last_date(&self, group: GroupId, account: u128) -> Date {
        self.posted_transfers(group, account, None)[0].posted_at
    }
}

#[test]
fn a_group_writes_nothing_before_its_clocks_first_agree_and_everything_afterwards() {
    // Only g2 has clocks that differ.
    let shape = on_free_ports(&[&[1], &[1, 2, 3]]);
    let cluster = TestCluster::up("no_date", &with_clocks(&shape, SKEW));
    let named = "g2 refuses writes, because its clocks have never agreed: n1 -3600.0 s, n2 +0.0 s, n3 +3600.0 s";
    cluster.scratch.assert_line(3, "cluster init", named);
    cluster.wait_until("the health check fails", || {
        let health = cluster.cli(&["cluster", "health"]);
        !health.status.success() && text(&health.stdout).contains("its clocks have never agreed")
    });
    cluster.commit(1, 1, 2);
    cluster.run_cli(0, "balance 1001");
    let status = cluster.scratch.run_line(3, "status");
    assert!(!status.contains("recover.md") && !status.contains("placement reset"), "nothing is lost: {status}");
    cluster.scratch.assert_line(3, "group member remove g2 n3 --even --timeout 1s", "group g0 refuses writes, because");
    let refused = [(2, 1001, 1002), (3, 1, 1001), (4, 1001, 1)];
    for (id, debit, credit) in refused {
        cluster.run_cli(3, &format!("transfer {debit} {credit} 1 --id {id}"));
    }

    cluster.reconfigure(&with_clocks(&shape, ""));
    for (id, debit, credit) in refused {
        cluster.commit(id, debit, credit);
    }
    let dates = cluster.posted_transfers(G2, 1001, None);
    assert!(dates.len() == 3 && dates.iter().all(|row| row.posted_at + MINUTE > now()), "{dates:?}");

    cluster.reconfigure(&with_clocks(&shape, SKEW));
    cluster.commit(5, 1001, 1002);
    cluster.scratch.assert_line(0, "cluster init", "clocks disagree");
}

#[test]
fn commands_name_the_clocks_of_an_added_group_that_they_wait_for() {
    let shape = on_free_ports(&[&[1], &[1]]).replace("[placement]\n", "[placement]\nnodes = [\"n1\"]\n");
    let cluster = TestCluster::up("added_without_date", &with_clocks(&shape, SKEW));
    let named = "warning: g3 refuses writes, because its clocks have never agreed";
    cluster.scratch.assert_line(0, "group add g3 n1,n2,n3 --empty", named);

    let mut removal = command(&cluster.scratch.0, &["group", "remove", "g3"]).stderr(Stdio::piped()).spawn().unwrap();
    let is_named =
        BufReader::new(removal.stderr.take().unwrap()).lines().take(8).any(|line| line.unwrap().contains(named));
    removal.kill().unwrap();
    removal.wait().unwrap();
    assert!(is_named);
}

#[test]
fn a_backup_with_dates_in_the_future_restores_to_the_true_date() {
    let shape = configuration(2, &[&[1], &[2]]);
    let old = TestCluster::start("future_old", &with_clocks(&shape, "clocks.n1 = \"365d\"\n"));
    let week = Span::from_millis(7 * 86_400_000);
    let hold = PlaceHold { transfer: transfer(1, 1001, 1002, 3), timeout: Some(week) };
    assert_eq!(old.block_on(old.client.hold(hold, Some(TIMEOUT))).status, Status::Committed);
    old.commit(2, 1, 2);
    old.commit(3, 1, 1001);
    let url = old.scratch.path("backup");
    old.run_cli(0, &format!("backup {url} --create"));
    let prepared = old.scratch.path("new.toml");
    old.scratch.file("shape.toml", &configuration(3, &[&[1, 2, 3], &[1, 2, 3]]));
    for line in [
        format!("backup verify {url}"),
        format!("--config shape.toml backup restore {url} --standby --into standby"),
        format!("--config shape.toml backup restore {url} --prepare {prepared}"),
    ] {
        old.scratch.assert_line(0, &line, "reaches into the future");
    }

    let standby = format!("--config shape.toml backup restore {url} --standby --into standby");
    old.scratch.assert_line(0, &standby, "has all changes of the backup. The backup is ");

    // The restored date is no agreement either: it may be that of a backup that is months old.
    let prepared = fs::read_to_string(prepared).unwrap();
    let skewed = with_clocks(&prepared, SKEW);
    let undated = TestCluster::restored("future_skewed", &skewed, &url);
    undated.run_cli(3, "transfer 1 2 1 --id 4");
    drop(undated);

    let new = TestCluster::restored("future_new", &prepared, &url);
    new.commit(3, 1, 1001);
    new.commit(4, 1, 1001);
    assert_eq!(new.posted_transfers(G2, 1001, None).len(), 2, "the retry has not paid again");
    assert!(new.last_date(G1, 1) < now() + MINUTE);
    let ListedRows::Pending(holds) = new.rows(G2, ListOf::Pending(AccountId(1001)), None) else { panic!("pending") };
    assert_eq!(holds[0].state, PendingState::Open);
    new.run_cli(0, "cluster audit");

    // The first change after this moment is one from the future, and the last payment follows it.
    let later = new.scratch.path("later");
    new.run_cli(0, &format!("backup {later} --create"));
    let restore = format!("backup restore {later} --at {} --prepare cut.toml", (now() + MINUTE).0);
    new.assert_cli(2, &restore, "would also drop 1 transaction dated earlier");
}

#[test]
fn a_cut_at_a_date_names_the_earlier_payments_that_it_would_drop() {
    let shape = with_clocks(&configuration(2, &[&[1], &[2]]), "clocks.n1 = \"50s\"\n");
    let cluster = TestCluster::start("cut_with_skew", &shape);
    cluster.commit(1, 1001, 1002);
    // This takes g2's timestamps ahead, but not its dates.
    cluster.commit(2, 1, 1001);
    let ahead = cluster.last_date(G1, 1);
    cluster.commit(3, 1001, 1002);
    let straggler = cluster.last_date(G2, 1002);
    cluster.run_cli(0, "backup backup --create");
    let restore = |cut: &str, into: &str| format!("backup restore backup {cut} --standby --into {into} --output json");

    let just_after = restore(&format!("--at {}", straggler.0 + 1), "near");
    cluster.assert_cli(0, &just_after, "also leaving out 1 transaction dated earlier");

    let refusal = cluster.run_cli(2, &restore(&format!("--at {}", ahead.0), "far"));
    assert!(refusal.contains("would also drop 1 transaction dated earlier"), "{refusal}");
    let mut restored = Vec::new();
    for (index, way_out) in refusal.split('`').filter(|part| part.starts_with("--cursor")).enumerate() {
        let output = cluster.run_cli(0, &restore(way_out, &format!("way-{index}")));
        let report = super::shell::objects(output.lines().next().unwrap()).remove(0);
        restored.push(report["transactions"].to_string().trim_matches('"').to_owned());
    }
    assert_eq!(restored, ["3", "1"], "{refusal}");
}

#[test]
fn a_clock_that_is_ahead_does_not_hide_that_a_backup_ends_before_a_date() {
    let shape = with_clocks(&configuration(2, &[&[1], &[2]]), "clocks.n1 = \"1h\"\n");
    let cluster = TestCluster::start("cut_beyond_end", &shape);
    cluster.commit(1, 1001, 1002);
    cluster.commit(2, 1, 2);
    cluster.run_cli(0, "backup backup --create");
    let restore = format!("backup restore backup --at {} --prepare cut.toml", (now() + MINUTE).0);
    cluster.assert_cli(2, &restore, "ends before this date");
}
