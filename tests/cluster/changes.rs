//! `drachma changes` over a killed leader, a shard move, a group that is down, and a replica that is cut off.

use std::io::{BufRead, BufReader, Read};
use std::sync::mpsc::{Receiver, channel};

use drachma_client::{ChangeCursor, ChangeFilter, Changes, ClusterId, GroupId, Status};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::faults::{FaultsCall, LinkFaults};
use drachma_protocol::message::operator::OperatorCall;
use serde_json::Value;

use crate::support::load::{assert_no_errors, start_patient_load};
use crate::support::{KillOnDrop, TIMEOUT, TestCluster, configuration, text, transfer, wait_until};

/// The lines of a pipe, as they come.
fn lines(pipe: impl Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        BufReader::new(pipe).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    receiver
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).unwrap()
}

fn read(cluster: &TestCluster, options: &[&str]) -> Vec<Value> {
    let output = cluster.cli(&[&["changes"], options].concat());
    assert!(output.status.success(), "{}", text(&output.stderr));
    text(&output.stdout).lines().map(parse).collect()
}

fn string_field<'a>(object: &'a Value, member: &str) -> &'a str {
    object[member].as_str().unwrap()
}

fn postings(transactions: &[Value]) -> impl Iterator<Item = &Value> {
    transactions
        .iter()
        .flat_map(|transaction| transaction["changes"].as_array().unwrap())
        .filter(|change| change["type"] == "transfer_posted")
}

#[test]
fn every_reader_gets_the_same_sequence_over_a_failover_and_a_move() {
    let mut cluster = TestCluster::by_range("b6_every_reader_gets_the_same_sequence");
    let mut follower = cluster.spawn("changes --follow");
    let followed = lines(follower.stdout.take().unwrap());
    let load = start_patient_load(&mut cluster);
    load.wait_committed(200);
    cluster.run_cli(0, "shard move s0-s2 g3");
    let leader = cluster.leader(2);
    cluster.local.kill(leader).unwrap();
    cluster.await_leader(GroupId(2), Some(leader));
    load.wait_committed(200);
    let answers = load.stop();
    assert_no_errors(&answers);

    let whole = read(&cluster, &[]);
    for expected in &whole {
        assert_eq!(&parse(&followed.recv_timeout(TIMEOUT).unwrap()), expected);
    }
    follower.kill().unwrap();
    follower.wait().unwrap();

    // After the opening accounts, the postings are exactly the acknowledged transfers.
    let opening = whole.iter().take_while(|transaction| transaction["timestamp"] == "0").count();
    let posted =
        |change: &Value| ["id", "debit", "credit", "amount"].map(|member| string_field(change, member)).join(" ");
    let mut found: Vec<_> = postings(&whole[opening..]).map(posted).collect();
    let committed = answers.iter().filter(|answer| answer.status == Status::Committed).map(|answer| answer.transfer);
    let mut expected: Vec<_> =
        committed.map(|sent| format!("{} {} {} {}", sent.id, sent.debit, sent.credit, sent.amount)).collect();
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!(found, expected);

    // A reader can start from a cursor, from a date, or from now.
    for index in [opening / 2, opening - 1, (opening + whole.len()) / 2, whole.len() - 1] {
        assert!(
            read(&cluster, &["--from", string_field(&whole[index], "cursor")]) == whole[index + 1..],
            "after line {index}"
        );
    }
    assert!(read(&cluster, &["--from", "2001-01-01"]) == whole[opening..]);
    assert!(read(&cluster, &["--from", "now"]).is_empty());

    // Filters, and invalid cursors.
    let account = string_field(postings(&whole).last().unwrap(), "credit");
    let own = postings(&whole).filter(|change| change["debit"] == account || change["credit"] == account);
    assert_eq!(
        postings(&read(&cluster, &["--account", account])).collect::<Vec<_>>(),
        own.into_iter().collect::<Vec<_>>()
    );
    assert!(read(&cluster, &["--ledger", "7"]).is_empty());
    cluster.assert_cli(2, &format!("changes --from {}", ChangeCursor::start(ClusterId(7))), "another cluster");
    cluster.assert_cli(
        2,
        &format!("changes --from {}-{:x}", &string_field(&whole[0], "cursor")[..32], u64::MAX),
        "not a cursor",
    );

    reading_ahead_gives_the_same_rows(&cluster);
    a_closed_pipe_ends_it_quietly(&cluster);
    it_waits_for_a_group_that_is_down(&mut cluster, &whole[opening..]);
}

#[test]
fn commands_that_keep_running_wait_for_the_cluster_at_their_start() {
    let mut cluster = TestCluster::start("waiting-at-start", &configuration(3, &[&[1, 2, 3], &[1, 2, 3]]));
    cluster.run_cli(0, "ledger define EUR --scale 2");
    cluster.run_cli(0, "backup saved --create");
    drachma_tls::files::write(&cluster.scratch.0.join("secret"), &format!("whsec_{}", "A".repeat(32))).unwrap();
    cluster.local.kill_all(&cluster.nodes()).unwrap();

    let webhook = "changes webhook --url http://127.0.0.1:1 --secret-file secret --cursor-file cursor --ledger EUR";
    let mut commands = [webhook, "backup saved --follow", "changes --follow --ledger EUR", "kv watch"].map(|line| {
        let mut process = KillOnDrop(cluster.spawn(&format!("{line} --timeout 1s")));
        let remarks = lines(process.0.stderr.take().unwrap());
        (process, remarks)
    });
    let await_remark = |remarks: &Receiver<String>, part: &str| {
        wait_until(part, || remarks.try_iter().any(|remark| remark.contains(part)));
    };
    for (_, remarks) in &commands {
        await_remark(remarks, "Waiting for the cluster: no node responded");
    }
    // One node accepts connections, but no group has a leader.
    cluster.local.start(NodeId(1)).unwrap();
    for (_, remarks) in &commands {
        let waits_for_group = |remark: String| remark.contains("aiting for") && !remark.contains("no node responded");
        wait_until("the command waits for a group", || remarks.try_iter().any(waits_for_group));
    }

    cluster.start_all();
    let [(_, webhook), (backup, _), (changes, _), (_, watch)] = &mut commands;
    await_remark(webhook, "Delivering the events");
    await_remark(watch, "watching for changes");
    lines(changes.0.stdout.take().unwrap()).recv_timeout(TIMEOUT).unwrap();
    let objects = || std::fs::read_dir(cluster.scratch.0.join("saved/changes")).unwrap().count();
    let before = objects();
    cluster.run_cli(0, "ledger define USD --scale 2");
    wait_until("the backup grows", || objects() > before || backup.0.try_wait().unwrap().is_some());
    assert!(commands.iter_mut().all(|(process, _)| process.0.try_wait().unwrap().is_none()));
}

#[test]
fn a_reader_leaves_a_replica_that_is_cut_off() {
    // On a small machine, other clusters have no thread per group.
    let more = "[limits]\nthread_per_group = true\n[chaos]\nallowed = true\n";
    let mut cluster = TestCluster::start("b31_a_reader_leaves", &(configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + more));
    let leaders = [cluster.leader(1), cluster.leader(2)];
    // Choose a node that leads no group to be cut off.
    let (others, alone): (Vec<_>, Vec<_>) = cluster.nodes().into_iter().partition(|node| leaders.contains(node));
    let others = [&others[..], &alone[1..]].concat();
    let alone = alone[0];
    // A reader prefers the nodes that it was given.
    let address = cluster.address(alone);
    let mut follower = KillOnDrop(cluster.spawn(&format!("changes --from 2001-01-01 --follow --endpoints {address}")));
    let followed = lines(follower.0.stdout.take().unwrap());
    let pay = |id: u128| {
        let paid = cluster.block_on(cluster.client.transfer(transfer(id, 1, 1001, 1), None));
        assert_eq!(paid.status, Status::Committed);
        assert_eq!(postings(&[parse(&followed.recv_timeout(TIMEOUT).unwrap())]).count(), 1);
    };
    pay(1);
    // Cut its links in both directions.
    for (from, to) in others.iter().map(|other| (*other, vec![alone])).chain([(alone, others.clone())]) {
        let links = to.into_iter().map(|to| LinkFaults { to, cut: true, ..LinkFaults::default() }).collect();
        cluster.ask(from, 0, OperatorCall::Faults(FaultsCall { links, ..FaultsCall::default() }));
    }
    pay(2);
    // After this move, the isolated replica also has an outdated shard map.
    cluster.run_cli(0, &format!("shard move s0 g2 --endpoints {}", cluster.address(others[0])));
    pay(3);
}

fn reading_ahead_gives_the_same_rows(cluster: &TestCluster) {
    let start = ChangeCursor::start(cluster.client.cluster());
    let end = cluster.block_on(cluster.client.cut(None, Some(TIMEOUT)));
    let rows = |prepare: fn(Changes) -> Changes| {
        let mut changes = prepare(cluster.block_on(cluster.client.changes(start, ChangeFilter::LEDGER, None)).unwrap());
        changes.stop_at(Some(end.unwrap()));
        let windows = std::iter::from_fn(|| cluster.block_on(changes.next(Some(TIMEOUT))).unwrap());
        windows.flat_map(|window| window.rows).collect::<Vec<_>>()
    };
    assert!(rows(|changes| changes.window_bytes(32 << 10).read_ahead()) == rows(|changes| changes));
}

fn a_closed_pipe_ends_it_quietly(cluster: &TestCluster) {
    let mut reader = cluster.spawn("changes --follow");
    drop(reader.stdout.take());
    let output = reader.wait_with_output().unwrap();
    assert_eq!((output.status.code(), text(&output.stderr).as_str()), (Some(0), ""));
}

fn it_waits_for_a_group_that_is_down(cluster: &mut TestCluster, expected: &[Value]) {
    let members = cluster.members(GroupId(3));
    cluster.local.kill_all(&members).unwrap();
    let mut reader = cluster.spawn(&format!("changes --from {} --timeout 1s", string_field(&expected[0], "cursor")));
    let remarks = lines(reader.stderr.take().unwrap());
    while !remarks.recv_timeout(TIMEOUT).unwrap().contains("g3") {}
    cluster.start_all();
    let output = reader.wait_with_output().unwrap();
    assert!(output.status.success() && text(&output.stdout).lines().map(parse).collect::<Vec<_>>() == expected[1..]);
}
