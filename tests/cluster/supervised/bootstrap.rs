//! `cluster init`, and nodes that start without their volumes.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::net::TcpStream;

use drachma_actors::bootstrap::{FounderState, Init, InitOrder, InitStep};
use drachma_node::waiting::call_all;
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Hello};
use drachma_protocol::wire::frame::FrameKind;

use super::Deployment;
use crate::support::tls::TLS;
use crate::support::{Detached, KillOnDrop, RawConnection, client_hello, hello_frame, raw_frame, wait_until};

const ALL: [u16; 3] = [1, 2, 3];
const WAITS: &str = "has no data, and waits for its cluster";

impl Deployment {
    /// Starts a node with the directory `volumes`, and waits until it listens.
    fn boot(&self, node: u16, volumes: &str) -> KillOnDrop {
        let running = self.spawn(&format!("exec drachma node --id n{node} --data {volumes}"));
        wait_until("it listens", || TcpStream::connect(self.fill(&format!("@{node}"))).is_ok());
        running
    }

    fn recorded_cluster_id(&self) -> String {
        fs::read_to_string(self.scratch.0.join("cluster.id")).unwrap().trim().to_owned()
    }

    #[track_caller]
    fn refuses(&self, line: &str, status: i32, part: &str) {
        self.scratch.refused(&self.fill(line).split(' ').collect::<Vec<_>>(), status, &[part]);
    }

    fn send(&self, orders: &[InitOrder]) -> BTreeMap<NodeId, FounderState> {
        let addresses = ALL.map(|node| self.fill(&format!("@{node}")));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(call_all(&addresses, None, orders)).into_iter().flatten().collect()
    }

    /// Plays an `init` that is killed once it has recorded the id. Returns the orders that it has not sent.
    fn bind_and_record(&self) -> Vec<InitOrder> {
        let mut init = Init::new(ALL.map(NodeId).into(), self.scratch.settings().shape(), None);
        loop {
            match init.step(self.send(&[])) {
                InitStep::Send(orders) => drop(self.send(&orders)),
                InitStep::Create(charter, orders) => {
                    self.scratch.file("cluster.id", &charter.cluster.to_string());
                    return orders;
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

#[test]
fn repeating_init_creates_no_second_cluster_when_no_volume_is_mounted() {
    let site = Deployment::empty("unmounted", &ALL, &format!("{TLS}dir = \"tls\"\n"));
    let nodes = ALL.map(|node| site.boot(node, "volumes"));
    assert!(site.run("cluster init").contains("created"));
    site.pay(1, "");
    let id = site.recorded_cluster_id();
    assert!(site.run("cluster init").contains("exists"));
    site.refuses(&format!("cluster init --replace {id}"), 1, "still has the data");
    drop(nodes);

    // The nodes restart on empty mount points.
    let nodes = ALL.map(|node| site.boot(node, "mount-points"));
    site.refuses("cluster init", 1, &format!("records cluster {id}, but none of its nodes has data"));
    site.refuses("cluster init --record other.id", 1, &format!("records cluster {id}"));
    site.shell("rm cluster.id");
    site.refuses("cluster init", 1, &format!("records cluster {id}"));
    site.refuses("cluster init --replace 7", 1, "mount the nodes' volumes");
    // The first client takes the id from the old directories, and the second accepts any cluster.
    site.refuses("transfer 1 2 1 --id 1 --timeout 3s --data volumes", 3, WAITS);
    site.refuses("transfer 1 2 1 --id 1 --timeout 3s --endpoints @2", 3, WAITS);
    // The waiting nodes have written nothing, and notice their volumes.
    site.shell("mv -T volumes mount-points");
    site.pay(1, "");
    assert_eq!(site.run("balance 1"), "9\n");
    drop(nodes);

    // Only `--replace` with the old id creates a new cluster.
    let _nodes = ALL.map(|node| site.boot(node, "new"));
    for state in ["created", "exists"] {
        assert!(site.run(&format!("cluster init --replace {id}")).contains(state));
    }
    assert_ne!(site.recorded_cluster_id(), id);
    site.refuses("balance 1 --data mount-points", 2, "belongs to cluster");
}

#[test]
fn a_waiting_node_is_reported_although_another_is_down() {
    let site = Deployment::empty("waiting-and-down", &ALL, "");
    let _nodes = [1, 2].map(|node| site.boot(node, "volumes"));
    let output = site.scratch.run(&["status", "--timeout", "3s"]);
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{printed}");
    assert!(
        printed.contains(WAITS) && !printed.contains("drachma up") && !printed.contains("no node responded"),
        "{printed}"
    );
}

#[test]
fn a_majority_without_its_volumes_has_no_vote_even_if_the_record_is_lost() {
    let site = Deployment::empty("majority", &ALL, "");
    let nodes = ALL.map(|node| site.boot(node, "volumes"));
    site.run("cluster init");
    site.pay(1, "");
    let id = site.recorded_cluster_id();
    drop(nodes);
    site.shell("rm cluster.id");
    let mut emptied = [2, 3].map(|node| site.boot(node, "mount-points"));
    site.refuses("cluster init --timeout 1s", 3, "no response from n1");
    let _n1 = site.boot(1, "volumes");
    assert!(emptied.iter_mut().all(KillOnDrop::is_ready), "{}", site.log());
    assert!(site.run("cluster init").contains("exists") && site.recorded_cluster_id() == id);
    site.refuses("transfer 1 2 1 --id 2 --timeout 3s", 3, "");
    assert!(site.log().contains("no vote until `drachma group member replace-disk n2`"));
}

#[test]
fn a_configured_id_rules_out_a_new_cluster_from_any_machine() {
    let site = Deployment::empty("configured", &[1], "");
    site.shell("cp cluster.toml old.toml; sed -i '/^name = /a id = \"7\"' cluster.toml");
    site.refuses("up --detach", 2, "cluster.toml records cluster");
    let _node = site.boot(1, "data");
    site.refuses("cluster init", 1, "cluster.toml records cluster");
    site.refuses("cluster init --config old.toml", 1, "mount the nodes' volumes");
}

#[test]
fn up_finishes_an_interrupted_creation_and_creates_nothing_when_the_directories_are_gone() {
    let site = Deployment::empty("up", &ALL, "");
    let _detached = Detached(site.scratch.0.clone());
    let nodes = ALL.map(|node| site.boot(node, "data"));
    site.bind_and_record();
    drop(nodes);
    let id = site.recorded_cluster_id();
    site.shell("mv cluster.id data && drachma up --detach && drachma down && rm -r data/n?");
    site.refuses("up --detach", 2, &format!("records cluster {id}"));
    site.run("up --detach --fresh");
}

#[test]
fn a_node_that_has_joined_later_rules_out_a_second_cluster() {
    let site = Deployment::new("grown", &[1], "");
    let n1 = site.node("n1");
    let _n2 = site.node("n2 --address @2");
    drop(n1);
    let _n1 = site.boot(1, "mount-points");
    site.refuses("cluster init --endpoints @1,@2", 1, "n2 belongs to a cluster");
}

#[test]
fn racing_runs_create_one_cluster() {
    let site = Deployment::empty("race", &ALL, TLS);
    site.shell("mkdir a b");
    let mut runs = ["a", "b", "b"].map(|place| site.spawn(&format!("exec drachma cluster init --record {place}/id")));
    let _nodes = ALL.map(|node| site.boot(node, "data"));
    assert_eq!(runs.each_mut().map(KillOnDrop::status), [Some(0); 3], "{}", site.log());
    site.shell("cmp a/id b/id");
    site.pay(1, "");
}

#[test]
fn a_majority_of_bound_founders_finishes_a_killed_run_but_an_emptied_one_gets_no_vote() {
    let site = Deployment::empty("killed", &ALL, "");
    let [mut n1, n2, n3] = ALL.map(|node| site.boot(node, "data"));
    let orders = site.bind_and_record();
    drop((n2, n3));
    let mut emptied = site.boot(3, "empty");
    site.send(&orders);
    assert!(n1.is_ready() && emptied.is_ready(), "{}", site.log());
    site.refuses("cluster init --timeout 1s", 3, "it has no vote");
    let _n2 = site.node("n2");
    assert!(site.run("cluster init").contains(&site.recorded_cluster_id()));
    site.run("transfer 1 2 1 --id 1 --timeout 60s");
    site.run("group member replace-disk n3 --timeout 60s");
    site.pay(2, "");
}

#[test]
fn only_an_administrator_with_the_same_configuration_and_a_record_creates_a_cluster() {
    let site = Deployment::empty("rights", &[1], &TLS.replace("required", "both"));
    site.run("access cert user ops --role operator");
    site.shell("sed 's/initial_balance = 10/initial_balance = 11/' cluster.toml > other.toml");
    site.shell("sed '/^.tls/,$d' cluster.toml > plain.toml; drachma access cert create --data foreign");
    let _node = site.boot(1, "data");
    site.refuses("cluster init --identity data/tls/ops.pem", 2, "roles admin and operator");
    site.refuses("cluster init --identity data/tls/n1.pem", 2, "roles admin and operator");
    site.refuses("cluster init --data foreign", 2, "certificate");
    site.refuses("cluster init --config plain.toml", 2, "requires TLS");
    site.refuses("cluster init --config other.toml", 2, "+ data set of 2000 accounts with 10 each");
    assert!(!site.scratch.0.join("data/n1").exists());
    site.refuses("cluster init --record missing/id", 2, "--record");
    site.refuses("cluster init --record other.toml", 2, "should contain a cluster's id");
    assert!(site.run("cluster init").contains("created"));
}

#[test]
fn a_waiting_node_answers_probes_and_survives_hostile_callers() {
    let site = Deployment::empty("hostile", &[1], "[metrics]\naddress = \"@7\"\n");
    let _node = site.boot(1, "data");
    wait_until("it says what it waits for", || site.log().contains(WAITS));
    for (path, status, part) in [("health", 200, "waiting"), ("ready", 503, WAITS)] {
        let mut socket = TcpStream::connect(site.fill("@7")).unwrap();
        socket.write_all(format!("GET /{path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
        let page = std::io::read_to_string(socket).unwrap();
        assert!(page.starts_with(&format!("HTTP/1.1 {status}")) && page.contains(part), "{page}");
    }
    let address = site.fill("@1");
    let _silent: Vec<RawConnection> = (0..300).map(|_| RawConnection::open(&address)).collect();
    let init = Hello { caller: Caller::Init, ..client_hello() };
    for (bytes, refusal) in [
        (vec![0xff; 64], ConnectionRefusal::Malformed),
        (raw_frame(FrameKind::Bootstrap as u16, 0, &[0xdd, 0xff, 0xff, 0xff, 0xff]), ConnectionRefusal::Malformed),
        (hello_frame(&client_hello()), ConnectionRefusal::Waiting),
        (hello_frame(&Hello { lowest: 99, highest: 99, ..init.clone() }), ConnectionRefusal::Version),
    ] {
        let mut connection = RawConnection::open(&address);
        connection.send_bytes(&bytes);
        assert_eq!(connection.expect_goodbye(), refusal);
        let mut socket = TcpStream::connect(&address).unwrap();
        socket.write_all(&[hello_frame(&init), bytes].concat()).unwrap();
        std::io::copy(&mut socket, &mut std::io::sink()).unwrap();
    }
    assert!(site.run("cluster init").contains("created"));
}

#[test]
fn init_takes_only_founders_with_the_same_finished_restore() {
    let site = Deployment::new("restored", &ALL, "");
    let nodes = ALL.map(|node| site.boot(node, "data"));
    site.run("cluster init");
    site.pay(1, "");
    site.run("backup saved --create");
    site.run("backup restore saved --prepare early.toml --into new");
    site.pay(2, "");
    site.run("backup saved");
    site.run("backup restore saved --prepare late.toml --into new");
    drop(nodes);

    site.run("--config late.toml backup restore saved --node n1");
    site.refuses("up --data new --fresh", 2, "--yes");
    site.shell("mv late.toml cluster.toml");
    site.refuses("up --fresh --yes", 2, "--fresh cannot apply");
    site.run("backup restore saved --node n2");
    let [_n1, _n2, n3] = ALL.map(|node| site.boot(node, "new"));
    site.refuses("cluster init", 2, "no finished restore on n3");
    site.run("--config early.toml backup restore saved --node n3");
    site.refuses("cluster init", 2, "n3 was restored with another configuration");
    site.shell("mv new/n3 early");
    site.run("backup restore saved --node n3");
    assert!(site.run("cluster init").contains("created"));
    site.pay(2, "");
    assert_eq!(site.run("balance 1"), "8\n");

    // A directory that is restored later is a new disk.
    drop(n3);
    site.run("backup restore saved --node n3 --into later");
    let _n3 = site.node("n3 --data later");
    wait_until("it warns", || site.log().contains("no vote until `drachma group member replace-disk n3`"));
}
