//! `drachma cluster audit` finds transfers that one replica has lost, duplicated or changed, and names them. It raises
//! no false alarm.

use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use drachma_admin::audit::{AuditVerdict, audit};
use drachma_client::Status;
use drachma_ledger::wal::segment::{self, RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader};
use drachma_ledger::wal::writer::Appender;
use drachma_protocol::ids::{GroupId, NodeId, TransferId};
use drachma_protocol::log::record::{SynchroniseRecord, WalRecord};
use drachma_protocol::message::command::{Command, CommandKind, Entry, EntryContent};
use drachma_protocol::model::Transfer;
use drachma_protocol::wire::codec::{from_slice, to_vec};

use crate::support::{TestCluster, configuration, text, transfer};

const GROUP: GroupId = GroupId(2);
const LOST: TransferId = TransferId(0xdead_0001);
const COPY: TransferId = TransferId(0xc0b1_0002);

#[test]
fn transfers_that_begin_during_an_audit_are_no_violation() {
    let cluster = TestCluster::start("audit_and_transfers", &configuration(1, &[&[1], &[1]]));
    let mut payers = 1..;
    // Runs an audit, and returns its report and the number of polls. After the first `quiet` polls, a transfer across
    // groups commits before each of the next twelve.
    let mut disturb = |quiet: usize, wait: Duration| {
        let mut audit = pin!(audit(&cluster.client, None, std::iter::empty(), wait));
        let mut steps = 0;
        let report = cluster.block_on(poll_fn(|context| {
            steps += 1;
            if steps > quiet && steps <= quiet + 12 {
                cluster.run_cli(0, &format!("transfer {} 1001 1", payers.next().unwrap()));
            }
            audit.as_mut().poll(context)
        }));
        (report, steps)
    };
    let (report, steps) = disturb(usize::MAX, Duration::from_secs(30));
    assert_eq!(report.verdict, AuditVerdict::Clean, "{report:?}");
    for quiet in (0..steps).step_by(4) {
        let (report, steps) = disturb(quiet, Duration::from_millis(200));
        assert_ne!(report.verdict, AuditVerdict::Violated, "after {quiet} of {steps} steps: {report:?}");
    }
}

#[test]
fn a_planted_loss_makes_the_audit_fail_and_names_the_transfer() {
    let output = audit_with_changed_batch("a_planted_loss_makes_the_audit_fail_and_names_the_transfer", |transfers| {
        transfers.retain(|transfer| transfer.id != LOST);
    });
    assert!(output.contains("is missing transfer") && output.contains(&LOST.to_string()), "{output}");
}

#[test]
fn a_planted_double_makes_the_audit_fail_and_names_the_transfer() {
    let output =
        audit_with_changed_batch("a_planted_double_makes_the_audit_fail_and_names_the_transfer", |transfers| {
            let copied = transfers.iter().find(|transfer| transfer.id == LOST).copied();
            transfers.extend(copied.map(|transfer| Transfer { id: COPY, ..transfer }));
        });
    assert!(output.contains("more often than") && output.contains(&COPY.to_string()), "{output}");
}

#[test]
fn a_planted_change_makes_the_audit_fail_and_names_the_transfer() {
    let output =
        audit_with_changed_batch("a_planted_change_makes_the_audit_fail_and_names_the_transfer", |transfers| {
            for transfer in transfers.iter_mut().filter(|transfer| transfer.id == LOST) {
                transfer.amount += 1;
            }
        });
    assert!(output.contains("has posted transfer") && output.contains(&LOST.to_string()), "{output}");
}

/// Changes one batch in the log of one replica, and returns the audit's findings.
fn audit_with_changed_batch(test: &str, change: fn(&mut Vec<Transfer>)) -> String {
    let mut cluster = TestCluster::by_range(test);
    let batch: Vec<Transfer> = (0..5).map(|n| transfer(LOST.0 + n * 16, 3001 + n, 3101 + n, 2)).collect();
    let across = transfer(77, 1, 3001, 1);
    let answers = cluster.block_on(cluster.client.transfers(&[&batch[..], &[across]].concat(), None));
    assert!(answers.iter().all(|answer| answer.status == Status::Committed), "{answers:?}");
    // With the next entry a replica records that these are chosen; otherwise its leader would correct them.
    let next = cluster.block_on(cluster.client.transfer(transfer(78, 3050, 3150, 1), None));
    assert_eq!(next.status, Status::Committed, "{next:?}");
    let clean = cluster.cli(&["cluster", "audit"]);
    assert_eq!(clean.status.code(), Some(0), "{}{}", text(&clean.stdout), text(&clean.stderr));

    let leader = cluster.await_leader(GROUP, None);
    let victim = cluster.members(GROUP).into_iter().find(|node| *node != leader).unwrap();
    cluster.local.stop(&[victim]).unwrap();
    let changed = rewrite(&cluster.local.data().join(victim.to_string()).join("segments"), GROUP, change);
    assert_eq!(changed, 1, "the batch is in one entry");
    cluster.start_node(victim);

    let table = cluster.cli(&["cluster", "audit"]);
    assert_eq!(table.status.code(), Some(1), "{}{}", text(&table.stdout), text(&table.stderr));
    let json = cluster.cli(&["cluster", "audit", "--output", "json"]);
    assert_eq!(json.status.code(), Some(1));
    let report: serde_json::Value = serde_json::from_slice(&json.stdout).unwrap();
    assert_eq!((&report["verdict"], &report["replicas"]), (&"violated".into(), &9.into()), "{report}");
    let output = text(&table.stdout);
    assert!(output.contains(&victim.to_string()), "the replica is named: {output}");
    println!("{output}");
    stops_writing(&mut cluster, victim);
    output
}

/// The group compares its states by itself: it reports the replica and stops writing.
fn stops_writing(cluster: &mut TestCluster, victim: NodeId) {
    let named = format!("writing stopped: the state of {victim} differs");
    cluster.wait_until("the replica is named", || text(&cluster.cli(&["status"]).stdout).contains(&named));
    let answer =
        cluster.block_on(cluster.client.transfer(transfer(78, 3001, 3002, 1), Some(Duration::from_millis(300))));
    assert_ne!(answer.status, Status::Committed);
}

/// Rewrites the log in a directory, with changed batches of one group; returns how many entries differ.
fn rewrite(log: &Path, group: GroupId, change: fn(&mut Vec<Transfer>)) -> usize {
    let mut files: Vec<_> = std::fs::read_dir(log).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    // The new log has the first format, and no summary.
    std::fs::remove_file(log.with_file_name("summary")).unwrap();

    // Read all records, and delete the old segments.
    let mut entered = Vec::new();
    let mut records = Vec::new();
    let mut owner = None;
    let mut size = 0;
    for file in &files {
        let bytes = std::fs::read(file).unwrap();
        std::fs::remove_file(file).unwrap();
        // The segment prepared in advance has no header yet.
        let Ok(header) = SegmentHeader::decode(&bytes) else { continue };
        owner = Some(header.owner);
        size += bytes.len();
        let mut offset = SEGMENT_HEADER_BYTES;
        while let Some((head, body)) = segment::decode(&bytes[offset as usize..], header.seed(), header.segment, offset)
        {
            if head.kind == RecordKind::Enter as u8 {
                entered.push((head.group, from_slice(body).unwrap()));
            }
            let record = (head.kind == RecordKind::Data as u8).then(|| from_slice::<WalRecord>(body).unwrap());
            if let Some(WalRecord::Base(base)) = &record
                && entered.iter().all(|(group, _)| *group != head.group)
            {
                // The first segment is deleted, because no group had chosen entries there.
                entered.push((head.group, base.incarnation));
                let ballot = base.accepted;
                let from = base.chosen;
                let entries = base.tail.clone();
                let tail = WalRecord::Synchronise(SynchroniseRecord { ballot, from, entries, chosen: from });
                records.extend(
                    [WalRecord::Snapshot(base.start), tail, WalRecord::Promise(base.promise)]
                        .map(|record| (head.group, record)),
                );
            }
            // Otherwise a base repeats the sum of the records before it.
            records.extend(
                record.filter(|record| !matches!(record, WalRecord::Base(_))).map(|record| (head.group, record)),
            );
            offset += head.length;
        }
    }

    // Write the records, with the change, to one new segment.
    let owner = owner.expect("the log has a segment");
    let (mut appender, header) = Appender::new(owner, u32::try_from(size + (1 << 20)).unwrap());
    let mut bytes = header.encode();
    bytes.resize(header.size as usize, 0);
    for (group, incarnation) in entered {
        appender.push_enter(group, incarnation).unwrap();
    }
    let mut changed = 0;
    for (record_group, mut record) in records {
        if record_group == group {
            changed += entries(&mut record).into_iter().map(|entry| usize::from(alter(entry, change))).sum::<usize>();
        }
        appender.push(record_group, &record).unwrap();
    }
    let pending = appender.pending();
    let start = pending.position.offset as usize;
    bytes[start..start + pending.bytes.len()].copy_from_slice(pending.bytes);
    std::fs::write(log.join("00000001.segment"), &bytes).unwrap();
    changed
}

fn entries(record: &mut WalRecord) -> Vec<&mut bytes::Bytes> {
    match record {
        WalRecord::Accept(accept) => vec![&mut accept.entry],
        WalRecord::Synchronise(synchronise) => synchronise.entries.iter_mut().collect(),
        WalRecord::Learn(learn) => learn.entries.iter_mut().collect(),
        WalRecord::Base(base) => base.tail.iter_mut().collect(),
        WalRecord::Promise(_)
        | WalRecord::Chosen(_)
        | WalRecord::Doubt(_)
        | WalRecord::Snapshot(_)
        | WalRecord::Remember(_)
        | WalRecord::Neighbours(_)
        | WalRecord::Claims(_)
        | WalRecord::Skip(_) => Vec::new(),
    }
}

/// Changes the batches of an entry; returns whether it differs now.
fn alter(bytes: &mut bytes::Bytes, change: fn(&mut Vec<Transfer>)) -> bool {
    let mut entry: Entry = from_slice(bytes).unwrap();
    if let EntryContent::Commands(commands) = &mut entry.content {
        for command in commands {
            let Command::Client(client) = command else { continue };
            if client.command.kind == CommandKind::Transfers {
                let mut transfers: Vec<Transfer> = from_slice(&client.command.body).unwrap();
                change(&mut transfers);
                client.command.count = u32::try_from(transfers.len()).unwrap();
                client.command.body = to_vec(&transfers).into();
            }
        }
    }
    let altered = to_vec(&entry);
    let differs = altered != bytes[..];
    *bytes = altered.into();
    differs
}
