//! A closed period keeps its figures through moves, a restore and a recovery.

use drachma_client::books::{Books, Date, Error, LedgerRef, Leg, Payment};
use drachma_formats::date;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TransferId};
use drachma_protocol::model::{ClosingRequest, Outcome, PeriodFence, Reason};

use crate::support::{TIMEOUT, TestCluster, configuration, wait_until};

const CLOSE: &str = "ledger close-period EUR --before 2020-11-01";
const REPORT: &str = "ledger report --ledger EUR --dates effective --until 2020-11-01 --output json";

/// The outcome of a payment with an effective date in 2020.
fn book(cluster: &TestCluster, name: &str, day: &str) -> Outcome {
    let effective_at = Some(date::parse_given(&format!("2020-{day}")).unwrap());
    let payment = Payment { effective_at, ..Payment::of([Leg::parse("EUR", "bank", "alice", "5.00").unwrap()]) };
    match cluster.block_on(Books::new(cluster.client.clone()).pay(&name.parse().unwrap(), &payment, Some(TIMEOUT))) {
        Ok(receipt) => receipt.outcome,
        Err(Error::Rejected(receipt)) => receipt.outcome,
        Err(error) => panic!("{name}: {error}"),
    }
}

/// Checks that October has these figures, whether they are kept or recomputed, and takes no further transfer.
fn assert_final(cluster: &TestCluster, report: &str, name: &str) {
    assert_eq!(book(cluster, name, "10-31"), Outcome::Rejected(Reason::PeriodClosed));
    assert_eq!(book(cluster, "october", "10-31"), Outcome::Committed, "a retry keeps its outcome");
    assert_eq!(book(cluster, &format!("{name}-november"), "11-01"), Outcome::Committed);
    assert_eq!([REPORT, &format!("{REPORT} --recompute")].map(|line| cluster.run_cli(0, line)), [report; 2]);
}

#[test]
fn a_closed_period_stays_closed_in_a_new_group_and_after_a_restore_and_a_recovery() {
    let mut cluster = TestCluster::start("periods", &configuration(1, &[&[1], &[1]]));
    cluster.scratch.file("chart.json", r#"{"lines": [{"label": "Cash", "type": "asset", "match": "*"}]}"#);
    for line in [
        "ledger define EUR --number 978 --scale 2",
        "ledger chart EUR --set chart.json",
        "account create bank --ledger EUR --rule none",
        "account create alice --ledger EUR",
    ] {
        cluster.run_cli(0, line);
    }
    assert_eq!(book(&cluster, "october", "10-31"), Outcome::Committed);
    cluster.assert_cli(2, CLOSE, "--yes");
    for shown in ["5.00", "2020-11-01T00:00:00", "(UTC)"] {
        cluster.assert_cli(0, &format!("{CLOSE} --dry-run"), shown);
    }
    cluster.assert_cli(2, "ledger close-period EUR --before 1m --yes", "cannot be undone");
    cluster.assert_cli(2, "ledger close-period EUR --before 2999-01-01 --yes", "has not ended");
    cluster.assert_cli(0, REPORT, "\"complete\":false");
    cluster.assert_cli(0, &REPORT.replace(" --output json", ""), "figures are not final");
    cluster.assert_cli(0, &format!("{CLOSE} --yes --output json"), "\"totals_kept\":true");
    cluster.assert_cli(0, CLOSE, "already closed");
    cluster.assert_cli(1, "ledger close-period EUR --before 2020-10-01", "later date");
    cluster.assert_cli(0, "ledger closing EUR", "2020-11-01");
    let report = cluster.run_cli(0, REPORT);
    assert!(report.contains("\"complete\":true") && report.contains("5.00"), "{report}");
    for format in ["", " --as csv"] {
        cluster.assert_cli(0, &REPORT.replace(" --output json", format), "figures are final");
    }
    cluster.scratch.file("other.json", r#"{"lines": [{"label": "Sales", "type": "income", "match": "alice"}]}"#);
    cluster.run_cli(0, "ledger chart EUR --set other.json");
    assert_final(&cluster, &report, "late");

    cluster.run_cli(0, "group add g3 n1 --empty");
    for shard in 0..cluster.client.map().map.owners.len() {
        cluster.run_cli(0, &format!("shard move s{shard} g3"));
    }
    assert_final(&cluster, &report, "moved");

    let url = cluster.scratch.path("backup");
    let prepared = cluster.scratch.path("new.toml");
    cluster.run_cli(0, &format!("backup {url} --create"));
    cluster.assert_cli(0, &format!("backup verify {url} --output json"), "\"late_transactions\":0");
    cluster.assert_cli(0, &format!("{REPORT} --backup {url}"), &report);
    let shape = cluster.scratch.file("shape.toml", &configuration(1, &[&[1], &[1]]));
    let output = cluster.scratch.run(&["--config", &shape, "backup", "restore", &url, "--prepare", &prepared]);
    assert!(output.status.success(), "{output:?}");
    let restored = TestCluster::restored("periods_restored", &std::fs::read_to_string(&prepared).unwrap(), &url);
    assert_final(&restored, &report, "restored");
    restored.assert_cli(0, "cluster audit", "clean");

    cluster.quiescent_state();
    cluster.local.stop(&[NodeId(1)]).unwrap();
    cluster.run_cli(0, "backup recover --data data/n1 --into new --yes");
    let new = cluster.scratch.0.join("new");
    let _old = cluster.start_recovered(&new);
    assert_final(&cluster, &report, "recovered");
}

#[test]
fn the_cluster_finishes_a_closing_after_its_client_has_gone_and_its_leader_was_killed() {
    let mut cluster = TestCluster::start("periods_unfinished", &configuration(2, &[&[1], &[2]]));
    // The request needs only g1.
    let map = cluster.client.map().map;
    let is_in_g1 = |number: &u32| {
        map.owner_of(AccountId::of_ledger(*number)) == Some(GroupId(1))
            && map.owner_of_key(&ClosingRequest::key(*number)) == GroupId(1)
    };
    let number = (2..1_000).find(is_in_g1).unwrap();
    cluster.run_cli(0, &format!("ledger define POINTS --number {number} --scale 2"));
    let books = Books::new(cluster.client.clone());
    let ledger = LedgerRef::Name("POINTS".parse().unwrap());
    let closed = |cluster: &TestCluster| cluster.block_on(books.closed_before(&ledger, Some(TIMEOUT))).unwrap();
    assert_eq!(closed(&cluster), None);

    cluster.local.kill(NodeId(2)).unwrap();
    let before = Date(1_000);
    let request = ClosingRequest { fence: PeriodFence { ledger: number, before }, by: None, chart: None };
    cluster.block_on(cluster.client.transact(&request.transaction(TransferId(7)), Some(TIMEOUT)));
    assert_eq!(cluster.block_on(books.closing_before(&ledger, Some(TIMEOUT))).unwrap(), Some(before));
    assert_eq!(closed(&cluster), None, "g2 has no fence");

    cluster.local.kill(NodeId(1)).unwrap();
    cluster.start_node(NodeId(1));
    cluster.start_node(NodeId(2));
    wait_until("the period is closed", || closed(&cluster) == Some(before));
    assert_eq!(cluster.block_on(books.closing_before(&ledger, Some(TIMEOUT))).unwrap(), None);
}
