//! Dates on real processes, one of which has a wall clock that is an hour ahead.

use std::time::{Instant, SystemTime, UNIX_EPOCH};

use drachma_client::Status;
use drachma_config::Settings;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_protocol::model::{List, ListOf, ListedRows, PendingState, PlaceHold, PostedTransfer};
use drachma_protocol::time::{Date, Span};

use crate::support::{TIMEOUT, TestCluster, text, transfer};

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
