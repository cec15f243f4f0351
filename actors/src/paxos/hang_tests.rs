//! Tests leaders that are paused, or whose disk hangs while reading or writing the ledger's history. Scripts cover
//! hanging log disks.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, Response};
use drachma_protocol::time::LogTime;

use super::testing::{NOTHING_APPLIED, TestGroup, commands};
use crate::role::local::ApplyProgress;

const N1: NodeId = NodeId(1);

#[test]
fn a_leader_whose_history_hangs_on_its_disk_steps_down() {
    let mut group = TestGroup::new(1);
    for line in ["quiet", "run 1000"] {
        group.command(line);
    }
    // As long as some tasks finish, the disk is only slow.
    for part in 0..10 {
        group.report_applied(N1, ApplyProgress { awaits: Some(part), ..NOTHING_APPLIED });
        group.command("run 600");
        assert!(group.leads(N1), "after {part} tasks");
    }
    group.report_applied(N1, ApplyProgress { expiry: Some(LogTime(1 << 40)), awaits: Some(9), ..NOTHING_APPLIED });
    group.command("run 600");
    assert!(!group.leads(N1), "other inputs do not count as progress of the disk");
}

#[test]
fn a_leader_whose_history_read_hangs_is_replaced() {
    let mut group = TestGroup::new(3);
    let n2 = NodeId(2);
    let n3 = NodeId(3);
    let send = |group: &mut TestGroup, ids| {
        group.submit(N1, RoleKind::Leader, Call::Command(commands(ids)));
        group.command("run 500");
    };
    for line in ["quiet", "run 1000"] {
        group.command(line);
    }
    for batch in 0..8 {
        send(&mut group, batch * 1_000 + 1..=(batch + 1) * 1_000);
    }
    assert_eq!((group.answers().len(), group.leads(N1)), (8, true));

    group.command("history n1 hold");
    // Reads of n1's history now hang. Repeating recent ids needs no read, but the oldest rows are in files by now.
    send(&mut group, 7_500..=8_000);
    assert_eq!(group.answers().len(), 1, "new rows are in memory");
    send(&mut group, 1..=1_000);
    group.command("run 1500");
    assert_eq!((group.leads(N1), group.leads(n2) || group.leads(n3)), (false, true));

    // Once the disk responds again, n1 catches up.
    for line in ["history n1 go", "run 500"] {
        group.command(line);
    }
    let old_leader = group.applied(N1);
    let other = group.applied(n2);
    assert_eq!(old_leader, other, "the entry continued where it had stopped");
}

fn group_led_by_n1(replicas: u16) -> TestGroup {
    let mut group = TestGroup::new(replicas);
    group.command("quiet");
    group.command("run 1000");
    assert!(group.leads(N1));
    group
}

#[test]
fn a_leader_does_not_take_its_own_pause_for_a_lost_quorum() {
    for replicas in [1, 3] {
        let mut group = group_led_by_n1(replicas);
        for millis in [240, 300, 5_000] {
            group.command(&format!("pause {millis}"));
            group.command("run 5");
            group.command(&format!("transfer n1 {millis}"));
            group.command("run 100");
            let answers = group.answers();
            assert!(matches!(answers[..], [Response::Transfers(_)]), "{replicas} replicas, {millis} ms: {answers:?}");
        }
    }
}

#[test]
fn a_paused_leader_without_a_quorum_steps_down_after_an_election_timeout() {
    let mut group = group_led_by_n1(3);
    group.command("cut n1");
    group.command("pause 5000");
    group.command("run 300");
    assert!(!group.leads(N1));
}

#[test]
fn a_leader_that_is_always_late_steps_down_only_without_a_quorum() {
    let mut group = group_led_by_n1(3);
    let stutter = |group: &mut TestGroup| {
        for _ in 0..20 {
            group.command("pause 400");
            group.command("run 5");
        }
    };
    stutter(&mut group);
    assert!(group.leads(N1));
    group.command("cut n1");
    stutter(&mut group);
    assert!(!group.leads(N1));
}
