//! Nodes under a supervisor, as in containers: addresses that change, logs that are not read, signals, volumes, secrets
//! and new versions.

mod bootstrap;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, PipeReader, PipeWriter, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

use drachma::local::ports::{self, Ports};
use drachma_client::{Client, Identity, Options};
use drachma_protocol::format::{FORMAT, NEXT};
use drachma_protocol::ids::{GroupId, NodeId};
use drachma_protocol::message::operator::{NoArguments, OperatorCall};
use drachma_tls::{Authority, Credentials, Domain, files};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::company_ca::CompanyCa;
use crate::support::tls::{TLS, client_side};
use crate::support::{
    BINARY, KillOnDrop, ScratchDir, TIMEOUT, command, configuration, content, skip, text, wait_until,
};

/// A directory with a configuration, whose nodes are started by hand. `@3` in a command line is the address
/// with which n3 is configured; there are nine such addresses.
struct Deployment {
    scratch: ScratchDir,
    ports: Ports,
}

impl Deployment {
    /// Two groups, each on all of these nodes.
    fn new(name: &str, nodes: &[u16], more: &str) -> Deployment {
        let site = Deployment::empty(name, nodes, more);
        site.scratch.initialize();
        site
    }

    /// The same, before the cluster is created.
    fn empty(name: &str, nodes: &[u16], more: &str) -> Deployment {
        let ports = ports::reserve(10, drachma::id::random().unwrap() as u64).unwrap();
        let site = Deployment { scratch: ScratchDir::new(&format!("supervised-{name}")), ports };
        let mut config = configuration(nodes.len() as u16, &[nodes, nodes]) + more;
        for node in nodes {
            config =
                config.replace(&format!("id = \"n{node}\"\n"), &format!("id = \"n{node}\"\naddress = \"@{node}\"\n"));
        }
        site.scratch.file("cluster.toml", &site.fill(&config));
        if more.contains("[tls]") {
            site.run("access cert create");
        }
        fs::create_dir(site.scratch.0.join("elsewhere")).unwrap();
        site
    }

    /// Replaces each `@N` by its address.
    fn fill(&self, text: &str) -> String {
        let fill = |text: String, (at, port)| text.replace(&format!("@{at}"), &format!("127.0.0.1:{port}"));
        self.ports.ports.iter().enumerate().fold(text.to_owned(), fill)
    }

    /// A shell script, in which `drachma` is the binary.
    fn script(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.arg("-c").arg(self.fill(script).replace("drachma ", &format!("{BINARY} ")));
        command.env_remove("DRACHMA_CONFIG").env_remove("DRACHMA_ENDPOINTS").env_remove("DRACHMA_IDENTITY");
        command.env(drachma::local::NODES_VARIABLE, "1");
        command.current_dir(&self.scratch.0).stdin(Stdio::null());
        command
    }

    #[track_caller]
    fn shell(&self, script: &str) -> String {
        let output = self.script(script).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        text(&output.stdout)
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        self.shell(&format!("drachma {line}"))
    }

    /// Starts a script whose standard error is appended to the deployment's log.
    fn spawn(&self, script: &str) -> KillOnDrop {
        let log = File::options().create(true).append(true).open(self.scratch.0.join("log")).unwrap();
        KillOnDrop(self.script(script).stdout(Stdio::piped()).stderr(log).spawn().unwrap())
    }

    /// The same, and waits until its node is ready.
    #[track_caller]
    fn start(&self, script: &str) -> KillOnDrop {
        let mut node = self.spawn(script);
        assert!(node.is_ready(), "{script}: {}", self.log());
        node
    }

    #[track_caller]
    fn node(&self, arguments: &str) -> KillOnDrop {
        self.start(&format!("exec drachma node --id {arguments}"))
    }

    fn log(&self) -> String {
        fs::read_to_string(self.scratch.0.join("log")).unwrap()
    }

    /// Waits until a transfer reaches every replica.
    #[track_caller]
    fn pay(&self, id: u32, options: &str) {
        let line = format!("drachma transfer 1 2 1 --id {id} --level all --timeout 3s {options}");
        wait_until("a transfer reaches all replicas", || self.script(&line).output().unwrap().status.success());
    }

    /// Whether the node at an address presents the certificate in a file.
    fn presents(&self, address: &str, file: &str) -> bool {
        let load = |file| Credentials::load(&self.scratch.0.join(file)).unwrap();
        let owner = load("data/tls/owner.pem");
        let mut socket = TcpStream::connect(self.fill(address)).unwrap();
        let mut connection = client_side(owner.client());
        connection.complete_io(&mut socket).unwrap();
        owner.proof(&connection).unwrap().serial == load(file).certificate().serial
    }
}

impl KillOnDrop {
    fn is_ready(&mut self) -> bool {
        let mut line = String::new();
        BufReader::new(self.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        line.starts_with("ready ")
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    #[track_caller]
    pub(super) fn status(&mut self) -> Option<i32> {
        wait_until("the process ends", || self.0.try_wait().unwrap().is_some());
        self.0.wait().unwrap().code()
    }
}

pub(super) fn has_namespaces() -> bool {
    let status = Command::new("unshare").args(["-mpf", "true"]).stderr(Stdio::null()).status();
    let has = status.is_ok_and(|status| status.success());
    if !has {
        skip("namespaces need root and `unshare`");
    }
    has
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds read DRACHMA_NEXT_FORMAT")]
fn versions_mix_until_the_upgrade_is_finished_and_then_the_old_one_touches_nothing() {
    let site = Deployment::new("levels", &[1, 2, 3], "");
    let new = |node: &str| site.start(&format!("exec env DRACHMA_NEXT_FORMAT=1 drachma node --id {node}"));
    let status_and_stderr = |line: &str| {
        let output = site.script(&format!("drachma {line} --timeout 30s")).output().unwrap();
        (output.status.code(), text(&output.stderr))
    };
    let format_versions = || {
        let rows = site.run("cluster upgrade status --output json --timeout 30s");
        let rows = rows.lines().map(|row| serde_json::from_str::<serde_json::Value>(row).unwrap());
        let groups = rows.filter(|row| row["group"].is_string());
        groups.map(|row| row["level"].as_u64().unwrap()).collect::<BTreeSet<_>>()
    };
    let _n1 = new("n1");
    let n2 = new("n2");
    let n3 = site.node("n3");
    site.pay(1, "");
    let (status, printed) = status_and_stderr("cluster upgrade finish");
    assert!(status == Some(1) && printed.contains(&format!("format version {NEXT} is unknown to n3")), "{printed}");
    assert!(status_and_stderr("status").1.contains("`drachma cluster upgrade finish`"));
    assert_eq!(format_versions(), BTreeSet::from([FORMAT.into()]));

    // The old version reads what the new one has written.
    drop(n2);
    let n2 = site.node("n2");
    site.pay(2, "");
    drop((n2, n3));
    let _n2 = new("n2");
    let n3 = new("n3");
    site.pay(3, "");
    for _ in 0..2 {
        let (status, printed) = status_and_stderr("cluster upgrade finish");
        assert!(
            status == Some(0) && printed.contains(&format!("All groups are at format version {NEXT}")),
            "{printed}"
        );
    }
    assert_eq!(format_versions(), BTreeSet::from([NEXT.into()]));
    assert!(!status_and_stderr("status").1.contains("upgrade"));
    site.pay(4, "");

    // After the upgrade is finalized, the old version refuses to start.
    drop(n3);
    // The lock has the id of the last process, and an unfinished segment has no data.
    let data = || {
        let mut files = content(&site.scratch.0.join("data/n3"));
        files.retain(|path, _| !path.ends_with("lock") && !path.ends_with("unfinished"));
        files
    };
    let before = data();
    assert_ne!(site.spawn("exec drachma node --id n3").status(), Some(0));
    let refusal = format!("written by a newer version of Drachma, at format version {NEXT}");
    assert!(site.log().contains(&refusal), "{}", site.log());
    assert!(data() == before, "the old version has changed the directory");
    let _n3 = new("n3");
    site.pay(5, "");
    site.run("cluster audit --timeout 30s");
}

#[test]
fn a_founder_keeps_a_changed_address_across_restarts() {
    let site = Deployment::new("moves", &[1, 2], "");
    let _n1 = site.node("n1");
    let n2 = site.node("n2");
    site.pay(1, "");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let options = Options {
        endpoints: vec![site.fill("@1")],
        cluster: None,
        deadline: Some(TIMEOUT),
        identity: Identity::None,
        token: None,
    };
    let operator = runtime.block_on(Client::connect(options)).unwrap();
    drop(n2);
    let n2 = site.node("n2 --address @5");
    wait_until("a client that only makes operator calls follows", || {
        let call = OperatorCall::NodeStatus(NoArguments {});
        runtime.block_on(operator.operator(NodeId(2), GroupId::NONE, call, TIMEOUT)).is_ok()
    });
    site.pay(2, "--endpoints @1");
    drop(n2);
    let _n2 = site.node("n2");
    site.pay(3, "--endpoints @5");
    assert!(site.log().contains(&site.fill("n2 stays at @5, where it ran last")), "{}", site.log());
    assert!(site.run("cluster config export --timeout 30s").contains(&site.fill("id = \"n2\"\naddress = \"@5\"")));
}

#[test]
fn nodes_that_all_move_at_once_find_each_other() {
    let site = Deployment::new("all-move", &[1, 2], TLS);
    let start = |one: &str, two: &str| [site.node(&format!("n1 {one}")), site.node(&format!("n2 {two}"))];
    let nodes = start("", "");
    site.pay(1, "");
    drop(nodes);
    // The nodes swap addresses, so each reaches itself when it first dials the other.
    let nodes = start("--address @2", "--address @1");
    site.pay(2, "");
    drop(nodes);
    // One seed on one side is enough.
    let nodes = start("--address @3", "--address @4 --endpoints @3");
    site.pay(3, "--endpoints @4");
    drop(nodes);
    site.shell("sed -i 's/@1/@5/; s/@2/@6/' cluster.toml");
    let _nodes = start("--address @5", "--address @6");
    site.pay(4, "");
}

#[test]
fn a_node_listens_elsewhere_than_it_is_reached_and_has_the_configured_metrics_port() {
    let site = Deployment::new("listen", &[1], &format!("{TLS}[metrics]\naddress = \"@7\"\n"));
    let _n1 = site.node("n1 --metrics @8");
    site.run("access cert join n2");
    for wrong in ["0.0.0.0:7101", "[::]:7101", "::1:7101"] {
        site.scratch.refused(&["node", "--id", "n2", "--address", wrong], 2, &["--address", wrong]);
    }
    let _n2 = site.node("n2 --address n2.invalid:7101 --listen @2");
    assert!(site.presents("@2", "data/tls/n2.pem"));
    let export = || text(&site.scratch.run(&["cluster", "config", "export"]).stdout);
    wait_until("the address is published", || export().contains("n2.invalid:7101"));
    assert!(["@7", "@8"].iter().all(|metrics| TcpStream::connect(site.fill(metrics)).is_ok()));
}

#[test]
fn a_node_waits_until_its_name_resolves() {
    if !has_namespaces() {
        return;
    }
    let site = Deployment::new("late-name", &[1], TLS);
    site.scratch.file("hosts", "");
    site.scratch.file("nsswitch.conf", "hosts: files\n");
    let mounts = "mount --bind hosts /etc/hosts; mount --bind nsswitch.conf /etc/nsswitch.conf";
    let port = site.ports.ports[1];
    let mut node =
        site.spawn(&format!("exec unshare -m sh -c '{mounts}; exec drachma node --id n1 --address late:{port}'"));
    wait_until("it waits", || site.log().contains("waiting until late resolves"));
    site.scratch.file("hosts", "127.0.0.1 late\n");
    assert!(node.is_ready(), "{}", site.log());
}

/// A pipe that takes no more bytes.
fn full_pipe() -> (PipeReader, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    while writer.write(b"\n").is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false).unwrap();
    (reader, writer)
}

#[test]
fn a_node_whose_output_is_not_read_serves_and_ends() {
    let site = Deployment::new("unread", &[1], "");
    let (_reader, writer) = full_pipe();
    let start = |node: &str| {
        let mut command = command(&site.scratch.0, &["node", "--id", node]);
        KillOnDrop(command.stdout(writer.try_clone().unwrap()).stderr(writer.try_clone().unwrap()).spawn().unwrap())
    };
    let mut node = start("n1");
    let mut unknown = start("n7");
    site.pay(1, "");
    // Only the running cluster can tell n7 that it is unknown.
    assert_eq!(unknown.status(), Some(2));
    node.signal(Signal::TERM);
    assert_eq!(node.status(), Some(0));
}

#[test]
fn lines_that_cannot_be_written_are_counted() {
    let site = Deployment::new("lost-lines", &[1], "[metrics]\naddress = \"@7\"\n");
    let _node = site.start("exec drachma node --id n1 2> /dev/full");
    wait_until("they are counted", || {
        let mut socket = TcpStream::connect(site.fill("@7")).unwrap();
        socket.write_all(b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
        let page = std::io::read_to_string(socket).unwrap();
        let value = page.lines().find_map(|line| line.strip_prefix("drachma_log_lines_dropped_total "));
        value.is_some_and(|value| value.parse::<f64>().unwrap() > 0.0)
    });
}

#[test]
fn a_signal_ends_a_node_that_waits_for_its_seed_also_as_process_1() {
    let site = Deployment::new("signals", &[1], "");
    for is_process_1 in [false, true].into_iter().filter(|is_process_1| !is_process_1 || has_namespaces()) {
        let seed = TcpListener::bind("127.0.0.1:0").unwrap();
        let prefix = if is_process_1 { "unshare -pf --kill-child" } else { "" };
        let line = format!("node --id n2 --address @2 --timeout 60s --endpoints {}", seed.local_addr().unwrap());
        let mut node = site.spawn(&format!("exec {prefix} drachma {line}"));
        let _call = seed.accept().unwrap();
        let id = node.0.id();
        // The child of `unshare` is the only process with this seed.
        let is_node = |pid: &u32| {
            let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            (*pid != id) == is_process_1 && text(&words).replace('\0', " ").contains(&site.fill(&line))
        };
        let mut pids =
            fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        kill_process(Pid::from_raw(pids.find(is_node).unwrap().cast_signed()).unwrap(), Signal::TERM).unwrap();
        assert_eq!(node.status(), Some(0), "{}", site.log());
    }
}

#[test]
fn sighup_stops_a_node_except_under_nohup() {
    let site = Deployment::new("nohup", &[1], "");
    let node = site.start("exec nohup drachma node --id n1");
    site.pay(1, "");
    node.signal(Signal::HUP);
    site.pay(2, "");
    drop(node);
    // The tests themselves may run under `nohup`.
    let mut node = site.start("exec env --default-signal=HUP drachma node --id n1");
    node.signal(Signal::HUP);
    assert_eq!(node.status(), Some(0));
}

#[test]
fn volumes_may_have_lost_and_found_and_be_opened_to_a_group() {
    let site = Deployment::new("volumes", &[1], TLS);
    site.shell("rm -r data/n1; mkdir -p data/n1/lost+found/x elsewhere/data/n2/lost+found/x");
    let _n1 = site.spawn("exec drachma node --id n1");
    site.run("cluster init");
    site.shell("drachma access cert join n2 && mv data/tls/n2.pem .");
    let join = "cd elsewhere; exec drachma node --id n2 --identity ../n2.pem --address @2";
    drop(site.start(join));
    // What Kubernetes does with `fsGroup` at each mount.
    site.shell("chmod -R g+rwX elsewhere/data; find elsewhere/data -type d -exec chmod g+s {} +");
    let _n2 = site.start("cd elsewhere; exec drachma node --id n2");
    assert!(site.scratch.0.join("elsewhere/data/n2/lost+found/x").exists());
}

#[test]
fn founders_and_joined_nodes_use_and_reload_the_identity_that_they_are_given() {
    let site = Deployment::new("identity", &[1], TLS);
    site.shell("drachma access cert join n2 && mkdir secret && mv data/tls/n[12].pem secret");
    let join = "cd elsewhere; exec drachma node --id n2 --endpoints @1 --identity ../secret/n2.pem --address @2";
    let _n1 = site.node("n1 --identity secret/n1.pem");
    let n2 = site.start(join);
    site.shell("drachma access cert renew n1 n2 owner && mv data/tls/n[12].pem secret");
    wait_until("both are renewed", || site.presents("@1", "secret/n1.pem") && site.presents("@2", "secret/n2.pem"));
    drop(n2);
    // The users come from the same secret.
    site.shell("cp data/tls/access.toml secret && echo broken > elsewhere/data/tls/access.toml");
    let n2 = site.start(join);
    assert!(site.presents("@2", "secret/n2.pem"));
    drop(n2);
    // An operator's variable is not meant for the node.
    site.shell("cp data/tls/access.toml elsewhere/data/tls");
    site.start("cd elsewhere; export DRACHMA_IDENTITY=../data/tls/owner.pem; exec drachma node --id n2");
}

#[test]
fn only_certificates_in_use_are_due_for_renewal_and_only_near_expiry() {
    let scratch = ScratchDir::new("supervised-due");
    let company = CompanyCa::new();
    let hours = |hours: i64| {
        rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs((drachma_tls::now() + hours * 3600) as u64)
    };
    let issue = |from, until| {
        company.issue_with(&["a.user.drachma"], |params| {
            params.not_before = hours(from);
            params.not_after = hours(until);
        })
    };
    let mut old = rcgen::CertificateParams::default();
    old.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    old.not_after = hours(-1);
    let key = rcgen::KeyPair::generate().unwrap();
    let expired = old.self_signed(&key).unwrap().pem();
    let mut below_expired = rcgen::CertificateParams::new(["a.user.drachma".to_owned()]).unwrap();
    below_expired.distinguished_name.push(rcgen::DnType::CommonName, "a");
    let below_expired = below_expired.signed_by(&key, &rcgen::Issuer::from_params(&old, &key)).unwrap().pem();
    let own = Authority::generate().unwrap().user(&Domain::default(), "a.user.drachma", 30).unwrap();
    for (what, file, is_due) in [
        ("two thirds of a day are over", issue(-16, 8), false),
        ("an hour of a day is left", issue(-23, 1), true),
        ("61 days of ten years are left", issue(-87_600, 61 * 24), false),
        ("59 days are left", issue(-87_600, 59 * 24), true),
        ("a new one for 30 days", own.clone(), false),
        ("an expired CA that is only trusted", own + &expired, false),
        ("an expired issuer", key.serialize_pem() + &below_expired + &expired, true),
    ] {
        files::write(&scratch.0.join("a.pem"), &file).unwrap();
        assert_eq!(scratch.run(&["access", "cert", "show", "a.pem"]).status.code(), Some(is_due.into()), "{what}");
        assert_eq!(Credentials::parse(&file).unwrap().due().is_some(), is_due, "{what}");
    }
}

#[test]
fn node_and_init_never_use_the_built_in_sample() {
    let scratch = ScratchDir::new("supervised-sample");
    scratch.refused(&["node", "--id", "n1"], 2, &["no configuration", "--config"]);
    scratch.refused(&["cluster", "init", "--endpoints", "127.0.0.1:1"], 2, &["no configuration"]);
    assert!(scratch.content().is_empty());
}

#[test]
fn config_check_counts_the_warnings_that_it_prints() {
    let site = Deployment::new("warnings", &[1, 2], "");
    for data in ["data", "none"] {
        let output = site.scratch.run(&["cluster", "config", "check", "--output", "json", "--data", data]);
        assert_eq!(text(&output.stderr).matches("has 2 replicas").count(), 2, "{output:?}");
        assert_eq!(text(&output.stderr).matches("4 shards for 2 groups are too few").count(), 1, "{output:?}");
        assert!(text(&output.stdout).contains("\"warnings\":3"), "{output:?}");
    }
}

#[test]
fn no_command_reads_an_endless_or_oversized_file() {
    let site = Deployment::new("endless", &[1], "");
    let _node = site.node("n1");
    site.shell("yes '# comment' | head -c 5000000 > large; ln -s /dev/zero zero.json");
    for (line, why) in [
        ("shard load /dev/zero", "zero bytes"),
        ("shard load large", "more than 4 MiB"),
        ("cluster config check --config large", "more than 4 MiB"),
        ("down --config /dev/zero", "zero bytes"),
        ("balance 1 --session /dev/zero", "zero bytes"),
        ("txn run zero.json", "zero bytes"),
        ("run /dev/urandom", "UTF-8"),
    ] {
        site.scratch.refused(&line.split(' ').chain(["--timeout", "30s"]).collect::<Vec<_>>(), 2, &[why]);
    }
}
