//! Moves shards with every command, under load and with failures.

use std::process::Child;

use drachma_client::{Client, Level, Status};
use drachma_config::Settings;
use drachma_protocol::ids::{AccountId, GroupId, ShardId, TransferId, TxnId};
use drachma_protocol::message::operator::{MovePhase, MoveStatus, NoArguments, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{
    CaptureHold, Key, List, ListCursor, ListOf, ListedRows, Outcome, PendingState, PlaceHold, Reason, Transfer,
};
use rustix::process::{Pid, Signal, kill_process};

use crate::http::api::assert_has;
use crate::support::load::{assert_no_errors, outcomes, start_patient_load};
use crate::support::raw::{capture, hold, with_code};
use crate::support::{TIMEOUT, TestCluster, text, transfer};

const G1: GroupId = GroupId(1);

impl TestCluster {
    pub(super) fn owners(&self) -> Vec<u16> {
        self.block_on(self.client.current_map(None)).unwrap().map.owners.iter().map(|group| group.0).collect()
    }

    /// Waits until the move of a shard from g1 is as wanted.
    fn await_move(&mut self, shard: u16, is_wanted: impl Fn(&MoveStatus) -> bool) {
        self.await_moves(|moves| moves.iter().any(|status| status.shard == ShardId(shard) && is_wanted(status)));
    }

    /// Waits until s0 is being copied, and some shard has sent data. The shards share the rate, and any of them may go
    /// first.
    fn await_copying(&mut self) {
        self.await_moves(|moves| {
            let copying = || moves.iter().filter(|status| status.phase == MovePhase::Copying);
            copying().any(|status| status.shard == ShardId(0)) && copying().any(|status| status.bytes > 0)
        });
    }

    /// Waits until the moves from g1 are as wanted.
    fn await_moves(&mut self, are_wanted: impl Fn(&[MoveStatus]) -> bool) {
        let end = std::time::Instant::now() + TIMEOUT;
        loop {
            let leader = self.await_leader(G1, None);
            let found = self.try_ask(leader, G1, OperatorCall::Moves(NoArguments {}));
            if matches!(&found, Some(OperatorAnswer::Moves(page)) if are_wanted(&page.moves)) {
                return;
            }
            assert!(std::time::Instant::now() < end, "{found:?}");
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
    }

    fn kill_all(&mut self, group: GroupId) {
        self.local.kill_all(&self.members(group)).unwrap();
    }
}

/// A key of shard s0. Every key of the form `{key}/...` is in that shard too.
pub(super) fn part_in_s0(cluster: &TestCluster) -> String {
    let map = cluster.client.map().map;
    (0..)
        .map(|n| format!("k{n}"))
        .find(|name| map.shard_of_key(&Key::new(name.clone()).unwrap()) == ShardId(0))
        .unwrap()
}

#[test]
fn shards_move_away_and_back_under_load_and_survive_a_restart() {
    let mut cluster = TestCluster::by_range("shards_move_away_and_back_under_load_and_survive_a_restart");
    let mut expected = cluster.owners();
    let load = start_patient_load(&mut cluster);
    for line in ["s0-s2,s30 g3", "s0-s2 g2", "s0,s1 g1"] {
        load.wait_committed(300);
        print!("{}", cluster.run_cli(0, &format!("shard move {line}")));
    }
    load.wait_committed(300);
    let answers = load.stop();
    assert_no_errors(&answers);
    cluster.verify(&outcomes(&answers));

    for group in cluster.groups() {
        cluster.kill_all(group);
    }
    cluster.verify(&outcomes(&answers));
    expected[2] = 2;
    expected[30] = 3;
    assert_eq!(cluster.owners(), expected);
    assert_eq!(cluster.run_cli(0, "account list --ledger 1 --output json").lines().count(), 9000);
    let committed = answers.iter().filter(|answer| answer.status == Status::Committed).count();
    assert_eq!(cluster.count_posted(with_code(1)), committed);
}

#[test]
#[ignore = "slow: ./check.sh slow-clusters"]
fn a_move_goes_on_when_the_leaders_of_source_and_target_are_killed() {
    let mut cluster = TestCluster::by_range("a_move_goes_on_when_the_leaders_of_source_and_target_are_killed");
    let load = start_patient_load(&mut cluster);
    load.wait_committed(500);
    // At this rate, s0 takes minutes.
    let part = part_in_s0(&cluster);
    let value = "x".repeat(60_000);
    for number in 0..8 {
        drop(cluster.run_cli(0, &format!("kv put {part}/{number} {value}")));
    }
    cluster.run_cli(0, "shard move s0-s3 g2 --rate 1KiB --detach");
    for group in [G1, GroupId(2)] {
        cluster.await_copying();
        let leader = cluster.await_leader(group, None);
        cluster.local.kill(leader).unwrap();
        cluster.await_leader(group, Some(leader));
        load.wait_committed(100);
        // Both leaders may be voters of the placement group, which the next command needs.
        let map = cluster.local.settings().cluster_map();
        if group == G1 && map.placement_group().unwrap().voters.contains(&leader) {
            cluster.start_node(leader);
        }
    }
    cluster.await_leader(GroupId(0), None);
    cluster.run_cli(0, "shard move s0-s4 g2");
    load.wait_committed(100);
    let answers = load.stop();
    assert_no_errors(&answers);
    assert_eq!(cluster.owners()[..6], [2, 2, 2, 2, 2, 1]);
    for number in 0..8 {
        cluster.assert_cli(0, &format!("kv get {part}/{number}"), &value);
    }
    cluster.verify(&outcomes(&answers));
}

pub(super) fn page(
    cluster: &TestCluster,
    client: &Client,
    from: Option<ListCursor>,
    limit: u32,
) -> (Vec<u128>, Option<ListCursor>) {
    let list = List { of: ListOf::Account(AccountId(1)), newest: false, since: None, until: None, from, limit };
    let listed = cluster.block_on(client.list(G1, list, None)).unwrap();
    let ListedRows::Posted(rows) = listed.rows else { panic!("{listed:?}") };
    (rows.iter().map(|row| row.transfer.id.0).collect(), listed.next)
}

#[test]
fn tokens_ids_pending_transfers_and_cursors_from_before_a_move_are_right_after_it() {
    let mut cluster =
        TestCluster::by_range("tokens_ids_pending_transfers_and_cursors_from_before_a_move_are_right_after_it");
    // Accounts 1 and 2 are in s0, which moves; 2000 stays in g1.
    let session = cluster.client.session();
    let paid = |id| transfer(id, 1, 2, 1);
    for id in 1..=5 {
        let done = cluster.block_on(session.transfer(paid(id), Level::Session, None)).unwrap();
        assert_eq!(done.answer.status, Status::Committed);
    }
    let cancelled = Outcome::Rejected(Reason::Cancelled);
    assert_eq!(cluster.block_on(cluster.client.cancel(TxnId::from(&paid(6)), None)), Ok(cancelled));
    let held = transfer(7, 1, 2000, 3);
    assert_eq!(
        cluster.block_on(cluster.client.hold(PlaceHold { transfer: held, timeout: None }, None)).status,
        Status::Committed
    );
    let token = session.token();
    let (_, cursor) = page(&cluster, &cluster.client, None, 2);
    let key = part_in_s0(&cluster);
    cluster.run_cli(0, &format!("kv add {key} 40"));
    // These clients connect before the move, so each has a stale map and must discover the move by itself.
    let clients: [Client; 8] = std::array::from_fn(|first| cluster.connect(first, Some(TIMEOUT)));

    cluster.run_cli(0, "shard move s0 g3");
    let resumed = clients[0].resume(token).unwrap();
    let balance =
        || cluster.block_on(resumed.read(AccountId(2), Level::Session, None)).unwrap().0.unwrap().balance().magnitude;
    assert_eq!(balance(), 15);
    let again = cluster.block_on(clients[1].transfer(paid(1), None));
    assert_eq!((again.status, again.replayed), (Status::Committed, true));
    assert_eq!(cluster.block_on(clients[2].transfer(paid(6), None)).status, cancelled.into());
    assert_eq!(page(&cluster, &clients[3], cursor.clone(), 10), (vec![3, 4, 5], None));
    let states =
        || cluster.block_on(clients[4].find(held.id, None)).unwrap().iter().map(|row| row.state).collect::<Vec<_>>();
    assert_eq!(states(), [Some(PendingState::Open)]);
    let Transfer { id: pending, debit, credit, .. } = held;
    let post = CaptureHold { id: TransferId(8), pending, debit, credit, ..CaptureHold::default() };
    assert_eq!(cluster.block_on(clients[5].capture(post, None)).status, Status::Committed);
    assert_eq!(states(), [Some(PendingState::Posted)]);
    let done = cluster.block_on(resumed.transfer(transfer(9, 3, 2, 4), Level::Session, None)).unwrap();
    assert_eq!(done.answer.status, Status::Committed);
    // The log of g3 has none of the transfers that brought account 2 to 15.
    cluster.run_cli(0, &format!("kv add {key} 2 --level all"));
    cluster.assert_cli(0, "log n7", "Update, 2, 19>");
    cluster.assert_cli(0, "log n7", &format!("Update, {key}, 42>"));
    cluster.assert_cli(0, "cluster audit", "clean");
    assert_eq!(cluster.run_cli(0, "log committed n1 --output json").lines().count(), 1);

    cluster.run_cli(0, "shard move s0 g1");
    assert_eq!(balance(), 19);
    assert_eq!(page(&cluster, &clients[3], cursor, 10), (vec![3, 4, 5, 8], None));
    cluster.assert_cli(0, "cluster audit", "clean");

    // Clients with a stale map find the shard even when its former group is down.
    cluster.run_cli(0, "shard move s0 g2");
    cluster.kill_all(G1);
    assert_eq!(cluster.block_on(clients[6].transfer(paid(10), None)).status, Status::Committed);
    assert!(cluster.block_on(clients[7].session().read(AccountId(2), Level::Any, None)).is_ok());
}

#[test]
fn the_command_line_keeps_tokens_ids_pending_transfers_and_cursors_across_a_move() {
    let cluster =
        TestCluster::by_range("the_command_line_keeps_tokens_ids_pending_transfers_and_cursors_across_a_move");
    let session = format!("--session {}", cluster.local.data().join("session").display());
    for id in 1..=5 {
        cluster.assert_cli(0, &format!("transfer 1 2 1 --id {id} {session}"), "committed");
    }
    cluster.assert_cli(0, "txn cancel --id 6 --account 1", "cancelled");
    let held = transfer(7, 1, 2000, 3);
    cluster.must_commit(hold(held));
    let first = cluster.run_cli(0, "account statement ~1 --ledger 1 --limit 2");
    let cursor = first.trim_end().rsplit_once("--from ").unwrap().1;

    cluster.run_cli(0, "shard move s0 g3");
    assert_eq!(cluster.run_cli(0, &format!("balance 2 {session}")).lines().next(), Some("15"));
    cluster.assert_cli(0, "transfer 1 2 1 --id 1 --output json", r#""replayed":true"#);
    cluster.assert_cli(1, "transfer 1 2 1 --id 6", "cancelled");
    let rest = cluster.run_cli(0, &format!("account statement ~1 --ledger 1 --from {cursor} --output json"));
    let entries = serde_json::json!({"data": [{"balance": "7"}, {"balance": "6"}, {"balance": "5"}]});
    assert_has(&serde_json::from_str(&rest).unwrap(), &entries);
    cluster.must_commit(capture(8, held, None));
    assert_eq!(cluster.run_cli(0, &format!("balance 1 {session}")).lines().next(), Some("2"));
    cluster.assert_cli(0, "cluster audit", "clean");
}

#[test]
fn removing_a_group_can_be_interrupted_and_repeated() {
    let mut cluster = TestCluster::by_range("removing_a_group_can_be_interrupted_and_repeated");
    let load = start_patient_load(&mut cluster);
    // At this rate, s0 takes minutes.
    let part = part_in_s0(&cluster);
    let value = "x".repeat(60_000);
    for number in 0..8 {
        drop(cluster.run_cli(0, &format!("kv put {part}/{number} {value}")));
    }
    let removing = cluster.spawn("group remove g1 --rate 1KiB");
    cluster.await_copying();
    cluster.await_words("performance", "g1: s0 to g");
    assert!(interrupt(removing).contains("Interrupted"));

    load.wait_committed(100);
    cluster.assert_cli(0, "group remove g1", "g1 was removed");
    assert_eq!(cluster.columns("group list", &["group", "shards"]), "g2 33, g3 33");
    cluster.finish(load, 6);
}

/// Presses Ctrl-C, and returns standard error.
pub(super) fn interrupt(command: Child) -> String {
    kill_process(Pid::from_child(&command), Signal::INT).unwrap();
    let output = command.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{}", text(&output.stderr));
    text(&output.stderr)
}

#[test]
fn a_move_waits_for_its_target_and_can_be_interrupted_paused_and_cancelled() {
    let mut cluster = TestCluster::by_range("a_move_waits_for_its_target_and_can_be_interrupted_paused_and_cancelled");
    let initial_owners = cluster.owners();
    cluster.assert_cli(2, "shard move s0 g4", "there is no group g4; the groups are g1, g2, g3");
    cluster.assert_cli(2, "shard move s60-s66 g1", "there is no shard s66; the shards are s0 to s65");
    cluster.assert_cli(0, "shard move s0 g1", "Nothing to move");
    cluster.assert_cli(1, "shard cancel s0", "there is no move of s0 in progress");
    cluster.assert_cli(2, "shard balance --without g1,g2,g3", "leaves no group");

    cluster.kill_all(GroupId(3));
    cluster.assert_cli(3, "shard move s65 g1", "g3 has no leader");
    let waiting = cluster.spawn("shard move s0,s1 g3");
    cluster.await_move(0, |status| status.phase == MovePhase::Waiting);
    interrupt(waiting);
    cluster.assert_cli(3, "status", "s0 to g3: waiting (no response from g3; ");
    cluster.assert_cli(1, "shard move s0 g2", "s0 is already moving to g3");
    cluster.await_move(1, |status| status.phase == MovePhase::Waiting);
    // The moves of g3 are unknown.
    cluster.assert_cli(3, "shard pause all", "paused");

    cluster.start_all();
    cluster.assert_cli(0, "shard list --moving --output json", r#""to":"g3","phase":"paused""#);
    cluster.assert_cli(0, "shard cancel s0-s1", "cancelled");
    cluster.wait_until("the event has ended", || cluster.run_cli(0, "cluster events").contains("failed"));
    assert_eq!(cluster.owners(), initial_owners);
    cluster.assert_cli(0, "shard move s0,s1 g3", "moved");
    cluster.assert_cli(0, "cluster audit", "clean");
}

#[test]
fn shard_load_and_shard_balance_move_shards_except_to_a_full_group() {
    let settings = Settings::parse(&format!("{SMALL}[limits]\naccounts = 450\n"), "small").unwrap();
    let cluster = TestCluster::start_with("shard_load_and_shard_balance_move_shards_except_to_a_full_group", settings);
    let file = cluster.local.data().join("shards.csv");
    let load = format!("shard load {}", file.display());
    std::fs::write(&file, "Shard,Cluster,Range\nD1,C2,1-150\n").unwrap();
    cluster.assert_cli(2, &load, "shards.csv:2: a range must cover whole shards");
    std::fs::write(&file, "Shard,Cluster,Range\nD1,C2,1-100\nD2,C1,101-300\n").unwrap();
    cluster.assert_cli(0, &format!("{load} --dry-run"), "1 of 6 shards would move");
    assert_eq!(cluster.owners(), [1, 1, 1, 2, 2, 2]);
    cluster.run_cli(0, &load);
    cluster.assert_cli(0, &load, "Nothing to move");
    cluster.assert_cli(1, "shard move s1 g2 --detach", "g2 has no room for it");
    cluster.assert_cli(1, "shard balance --without g1", "g2 has no room for it");
    assert_eq!(cluster.owners(), [2, 1, 1, 2, 2, 2]);
    cluster.run_cli(0, "shard balance");
    assert_eq!(cluster.owners(), [2, 1, 1, 2, 2, 1]);
    cluster.assert_cli(0, "cluster audit", "clean");
}

/// Two groups of one node, with three shards of 100 accounts each.
const SMALL: &str = r#"
node = [{ id = "n1" }, { id = "n2" }]
group = [{ id = "g1", nodes = ["n1"] }, { id = "g2", nodes = ["n2"] }]
cluster = { name = "small" }
placement = { mode = "range", shards = 6 }
data_set = { accounts = 600 }
"#;
