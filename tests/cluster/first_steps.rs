//! What a new user meets first: `up --single`, `up --port`, the example in the help, and the usual mistakes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};

use drachma::local::{DirectoryLock, ports};
use serde_json::Value;

use crate::support::{BINARY, ScratchDir, command, text};

/// A directory in which a user runs commands. Its nodes stop when this is dropped.
struct UserDirectory(ScratchDir);

impl UserDirectory {
    fn new(name: &str) -> UserDirectory {
        UserDirectory(ScratchDir::new(name))
    }

    fn words(line: &str) -> Vec<&str> {
        line.split_whitespace().chain(["--timeout", "30s"]).collect()
    }

    #[track_caller]
    fn assert_prints(&self, line: &str) -> String {
        let output = self.0.run(&UserDirectory::words(line));
        assert!(output.status.success() && !text(&output.stderr).contains("warning"), "{line}: {output:?}");
        text(&output.stdout)
    }

    #[track_caller]
    fn refuses(&self, line: &str, status: i32, part: &str) {
        self.0.refused(&UserDirectory::words(line), status, &[part]);
    }

    /// Starts the cluster, and returns the HTTP port of each node.
    #[track_caller]
    fn up(&self, options: &str) -> Vec<u16> {
        let up: Value =
            serde_json::from_str(&self.assert_prints(&format!("up --detach --output json {options}"))).unwrap();
        let port = |url: &Value| url.as_str().unwrap().rsplit(':').next().unwrap().parse().unwrap();
        up["http"].as_array().unwrap().iter().map(port).collect()
    }

    /// Races commands: holds the data directory's lock until all of them wait for it, then releases it. Returns the
    /// exit status and standard error of each.
    fn race<const N: usize>(&self, lines: [&str; N]) -> [(i32, String); N] {
        let lock = DirectoryLock::create(self.0.0.join("data").as_path()).unwrap();
        let waiting = lines.map(|line| {
            let mut command = command(&self.0.0, &UserDirectory::words(line));
            let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
            let mut output = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
            assert!(output.any(|printed| printed.contains("waiting for another command")), "`{line}` has not waited");
            (child, output)
        });
        drop(lock);
        waiting.map(|(mut child, output)| (child.wait().unwrap().code().unwrap(), output.collect()))
    }

    /// The response to a request with the owner's token.
    fn get(&self, port: u16, path: &str) -> String {
        let token = std::fs::read_to_string(self.0.path("data/tls/owner.token")).unwrap();
        let headers = format!(
            "Host: localhost\r\nConnection: close\r\nPrefer: wait=30\r\nAuthorization: Bearer {}",
            token.trim()
        );
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let mut response = String::new();
        stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        response
    }
}

impl Drop for UserDirectory {
    fn drop(&mut self) {
        self.0.run(&["down"]);
    }
}

/// Reserves `count` consecutive ports. Returns the reservation, which lasts until it is dropped, and the first port.
pub(crate) fn row_of_ports(count: usize) -> (ports::Ports, u16) {
    let taken = ports::reserve(45, drachma::id::random().unwrap() as u64).unwrap();
    let is_row = |row: &&[u16]| row.windows(2).all(|pair| pair[1] == pair[0] + 1);
    let first = taken.ports.windows(count).find(is_row).expect("ports in a row")[0];
    (taken, first)
}

#[test]
fn the_example_in_the_help_works_beside_another_cluster() {
    let workdir = UserDirectory::new("example");
    let other = UserDirectory::new("other");
    let help = text(&workdir.0.run(&["--help"]).stdout);
    let lines = help.lines().take(11).filter_map(|line| line.strip_prefix("  drachma "));
    let example: Vec<(&str, &str)> = lines.map(|line| line.split_once("# ").unwrap_or((line, ""))).collect();
    let [(up, _), (define, _), (bank, _), (customer, _), (pay, _), (balance, expected)] = example[..] else {
        panic!("{help}")
    };
    assert!(workdir.assert_prints(&format!("{up} --port 0")).contains("up: 1 node, 3 groups"));
    let [port] = other.up("--single --port 0")[..] else { panic!("one node") };
    for line in [define, bank, customer, pay, pay] {
        workdir.assert_prints(line);
    }
    assert_eq!(format!("prints {}", workdir.assert_prints(balance).trim()), expected);
    assert!(!customer.contains("--rule"), "a customer must not be able to overdraw");
    other.refuses(balance, 2, "no ledger is named EUR");
    assert!(other.get(port, "/").contains("<title>") && other.get(port, "/v1/whoami").contains(r#""owner""#));
}

#[test]
fn a_node_without_data_lists_the_commands_that_start_it() {
    let workdir = UserDirectory::new("by-hand");
    let scratch = &workdir.0;
    let (_ports, port) = row_of_ports(2);
    let node = format!("[[node]]\nid = \"n1\"\naddress = \"127.0.0.1:{port}\"\n");
    scratch.file("cluster.toml", &(node + "[[group]]\nid = \"g1\"\nnodes = [\"n1\"]\n[tls]\n"));
    scratch.refused(&["node", "--id", "n1"], 2, &["`drachma access cert create`"]);
    let advice = scratch.refused(&["node"], 2, &["`drachma up"]);
    assert_eq!(scratch.content().len(), 1, "a node formats nothing unless it is told to");

    let steps = advice.lines().filter_map(|line| line.strip_prefix("  drachma "));
    let steps: Vec<Vec<&str>> = steps.map(|step| step.split(' ').collect()).collect();
    let [certificates, start, init] = steps.as_slice() else { panic!("{advice}") };
    assert!(scratch.run(certificates).status.success());
    let http = format!("127.0.0.1:{}", port + 1);
    let start = [start.as_slice(), &["--http", &http]].concat();
    let node = command(&scratch.0, &start).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut node = crate::support::KillOnDrop(node);
    let output = scratch.run(init);
    assert!(output.status.success(), "{output:?}");
    let mut ready = String::new();
    BufReader::new(node.0.stdout.take().unwrap()).read_line(&mut ready).unwrap();
    assert_eq!(ready, format!("ready n1 127.0.0.1:{port}\n"));

    // The tutorial's next command creates the token that its HTTP examples use.
    let mut tutorial = include_str!("../../docs/tutorial.md").lines();
    let line = tutorial.find(|line| line.contains("access token create")).expect("the command for a token");
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("drachma() {{ \"$0\" \"$@\" --timeout 30s; }}; {line}"), BINARY]);
    let output = shell.current_dir(&scratch.0).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(workdir.get(port + 1, "/v1/whoami").contains(r#""owner""#));
}

#[test]
fn commands_that_start_and_stop_a_cluster_take_turns() {
    let workdir = UserDirectory::new("turns");
    let (_ports, port) = row_of_ports(2);
    let up = format!("up --detach --single --port {port}");
    let fresh = format!("{up} --fresh --yes");
    let mut ended = workdir.race([up.as_str(), &up, &fresh]);
    ended.sort();
    assert_eq!(ended.each_ref().map(|(status, _)| *status), [0, 2, 2], "{ended:?}");
    assert!(ended[1..].iter().all(|(_, output)| output.contains("n1 is already running")), "{ended:?}");
    workdir.assert_prints("kv put a b");

    // In either order, no node is left that `down` cannot find.
    workdir.assert_prints("node stop n1");
    assert_eq!(workdir.race(["down", "node start n1"])[0].0, 0);
    assert!(TcpStream::connect(("127.0.0.1", port + 1)).is_err());
    let [(started, _), (stopped, _)] = workdir.race([up.as_str(), "down"]);
    assert_eq!((started, TcpStream::connect(("127.0.0.1", port + 1)).is_ok()), (0, stopped != 0));
}

#[test]
fn a_directory_remembers_the_single_and_port_options_until_up_fresh() {
    let workdir = UserDirectory::new("kept");
    let (_ports, port) = row_of_ports(6);
    let nodes = "[[node]]\nid = 'n1'\n[[node]]\nid = 'n2'\n[[node]]\nid = 'n3'\n[[group]]\nid = 'g1'\nnodes = ['n1', 'n2', 'n3']";
    let config = |name: &str| format!("[cluster]\nname = '{name}'\nbase_port = {}\n[tls]\n{nodes}", port + 3);
    workdir.0.file("cluster.toml", &config("shop"));
    assert_eq!(workdir.up(&format!("--single --port {port}")), [port]);
    workdir.assert_prints("kv put a b");
    for line in ["node stop n1", "node start all", "cluster health", "cluster audit", "cluster config check", "down"] {
        workdir.assert_prints(line);
    }
    assert_eq!(workdir.up(""), [port]);
    assert!(workdir.assert_prints("node list").contains(&format!("127.0.0.1:{}", port + 1)));
    workdir.refuses("up --single", 2, "n1 is already running");
    // A command that would have owned the nodes leaves them running when it is refused.
    workdir.0.file("pay.csv", "1,2,1\n");
    workdir.refuses("run --embedded --data data --run-id a pay.csv", 2, "n1 is already running");
    assert!(workdir.assert_prints("kv get a").contains('b'));

    // Another cluster's configuration is not changed, though it has the same data directory.
    workdir.0.file("remote.toml", &config("remote"));
    workdir.refuses("node stop n4 --config remote.toml", 2, "there is no node n4 in remote.toml\n");

    workdir.assert_prints("down");
    assert_eq!(workdir.up(&format!("--port {}", port + 4)), [port + 4]);
    assert!(workdir.assert_prints("kv get a").contains('b'));
    workdir.assert_prints("down");
    // `--fresh` forgets both options. The HTTP ports of the three nodes count down from below `base_port`.
    assert_eq!(workdir.up("--fresh --yes"), [port + 2, port + 1, port]);
    workdir.assert_prints("down");
    workdir.refuses("up --single", 2, "add --fresh to delete it");
    // As on one host of that cluster.
    std::fs::remove_dir_all(workdir.0.path("data/n3")).unwrap();
    std::fs::rename(workdir.0.path("data/n2"), workdir.0.path("n2")).unwrap();
    workdir.refuses("up --single", 2, "has a cluster of several nodes");
    std::fs::rename(workdir.0.path("n2"), workdir.0.path("data/n2")).unwrap();
    assert_eq!(workdir.up("--single --fresh --yes"), [port + 2]);
    assert!(!workdir.0.0.join("data/n2").exists());
}

#[test]
fn port_moves_every_port_of_every_node_or_changes_nothing() {
    let workdir = UserDirectory::new("moved");
    let (_ports, first) = row_of_ports(14);
    let nodes = "[[node]]\nid = 'n1'\n[[group]]\nid = 'g1'\nnodes = ['n1']";
    workdir.0.file("cluster.toml", &format!("[tls]\n[metrics]\naddress = '127.0.0.1:7103'\n{nodes}"));
    let port = first + 1;
    for (offset, verb) in [(0, "serve HTTP"), (1, "listen"), (3, "serve metrics")] {
        let _holder = TcpListener::bind(("127.0.0.1", port + offset)).unwrap();
        workdir.refuses(&format!("up --port {port}"), 2, &format!("{} is in use, so n1 cannot {verb}", port + offset));
    }
    workdir.refuses("up --port 65535", 2, "cluster.toml with --port 65535: port 7101 would move to 65536");
    assert!(!workdir.0.0.join("data").exists());

    workdir.up(&format!("--port {port}"));
    workdir.assert_prints("up --join n2");
    workdir.assert_prints("down");
    let port = port + 7;
    assert_eq!(workdir.up(&format!("--port {port}")), [port, port - 1]);
    for node in 0..2 {
        assert!(workdir.get(port - node, "/v1/health").starts_with("HTTP/1.1 200"));
        assert!(TcpStream::connect(("127.0.0.1", port + 1 + node)).is_ok());
        assert!(workdir.get(port + 3 + node, "/metrics").contains("drachma_"));
    }
    assert!((first..first + 7).all(|old| TcpListener::bind(("127.0.0.1", old)).is_ok()));
}

#[test]
fn a_cluster_without_tls_says_what_it_lacks_and_how_to_add_it() {
    let workdir = UserDirectory::new("plain");
    let nodes = "[[node]]\nid = 'n1'\n[[group]]\nid = 'g1'\nnodes = ['n1']";
    workdir.0.file("cluster.toml", nodes);
    assert!(workdir.assert_prints("up --detach --port 0").contains("No HTTP API, console or users"));
    workdir.assert_prints("down");

    workdir.0.file("cluster.toml", &format!("[tls]\n{nodes}"));
    workdir.refuses("up --detach", 2, "has no access list");

    // The advice works.
    workdir.0.file("cluster.toml", &format!("[tls]\nmode = 'off'\n{nodes}"));
    for line in ["up --detach", "access apply data/tls/access.toml", "down"] {
        workdir.assert_prints(line);
    }
    workdir.0.file("cluster.toml", &format!("[tls]\n{nodes}"));
    workdir.assert_prints("up --detach");
}

#[test]
fn ledger_1_is_only_shown_if_it_is_in_use() {
    let workdir = UserDirectory::new("unused-ledger");
    workdir.0.file("cluster.toml", "[[node]]\nid = 'n1'\n[[group]]\nid = 'g1'\nnodes = ['n1']");
    let ledgers_in_backup = || {
        let verified: Value = serde_json::from_str(&workdir.assert_prints("backup verify copy --output json")).unwrap();
        verified["ledgers"].as_array().unwrap().iter().map(|sums| sums["ledger"].clone()).collect::<Vec<_>>()
    };
    for line in ["up --detach --port 0", "ledger define EUR --scale 2", "backup copy --create"] {
        workdir.assert_prints(line);
    }
    assert_eq!(ledgers_in_backup(), ["EUR"]);
    let trial_balances = ["ledger trial-balance", "ledger trial-balance --backup copy"];
    for line in trial_balances {
        workdir.refuses(line, 2, "name a ledger with --ledger");
        workdir.refuses(&format!("{line} --ledger 77"), 2, "ledger 77 is not defined");
    }

    for line in ["account create 7", "backup copy"].into_iter().chain(trial_balances) {
        workdir.assert_prints(line);
    }
    assert_eq!(ledgers_in_backup(), ["1", "EUR"]);
}

#[test]
fn the_usual_mistakes_say_what_to_do() {
    let workdir = UserDirectory::new("mistakes");
    let port = workdir.up("--single --port 0")[0];
    workdir.assert_prints("ledger define EUR --number 978 --scale 2");
    workdir.assert_prints("ledger define Points --number 7 --scale 0");

    workdir.assert_prints("access token create shop --role poster --ledgers EUR,840 --names shop");
    workdir.assert_prints("access cert user till --role poster --ledgers Points,EUR --names till");
    let access = || std::fs::read_to_string(workdir.0.path("data/tls/access.last")).unwrap();
    workdir.assert_prints("access cert user metrics --role reader --ledgers none --names metrics");
    workdir.assert_prints("ledger define GBP --scale 2");
    let exported = workdir.assert_prints("access export");
    workdir.0.file("renamed.toml", &exported.replace("Points", "GBP"));
    workdir.refuses("access apply renamed.toml", 2, "has the wrong number");
    workdir.0.file("edited.toml", &exported.replace(r#"["Points", "EUR"]"#, r#"["GBP", "EUR"]"#));
    workdir.assert_prints("access apply edited.toml");
    assert!(workdir.assert_prints("access whoami --identity data/tls/till.pem").contains("GBP,EUR"));
    let before = access();
    assert!(before.contains(r#"ledgers = ["EUR", 840]"#) && before.contains("ledgers = []"), "{before}");

    for command in ["access token create", "access cert user"] {
        workdir.refuses(&format!("{command} other --role reader --ledgers 978"), 2, "`--names all` allows every name");
    }
    let suggestion = "no ledger is named eur; did you mean EUR?";
    workdir.refuses("access token create other --role poster --ledgers eur --names all", 2, suggestion);
    workdir.refuses("pay a b 1.00 --ledger eur --name n", 2, suggestion);
    workdir.refuses("balance a --ledger POINTS", 2, "did you mean Points?");
    workdir.refuses("balance a --ledger USD", 2, "no ledger is named USD; define it first");
    assert!(workdir.get(port, "/v1/ledgers/eur").contains(suggestion));
    workdir.assert_prints("backup copy --create");
    let verified = workdir.assert_prints("backup verify copy");
    assert!(verified.lines().any(|line| line.starts_with("GBP") && line.ends_with("0.00")), "{verified}");
    workdir.refuses("ledger trial-balance --backup copy --ledger eur", 2, "did you mean EUR?");
    workdir.refuses("changes --backup copy --ledger eur", 1, "did you mean EUR?");
    assert!(text(&workdir.0.run(&UserDirectory::words("ledger trial-balance")).stderr).contains("ledger demo only"));

    // With an identity, and without one.
    for workdir in [&workdir, &UserDirectory::new("elsewhere")] {
        workdir.refuses(&format!("status --endpoints 127.0.0.1:{port}"), 2, "this port serves HTTP");
        workdir.refuses(&format!("status --endpoints http://127.0.0.1:{port}"), 2, "this is a URL");
    }
    let response = workdir.get(port + 1, "/v1/whoami");
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let problem: Value = serde_json::from_str(body).unwrap();
    assert!(
        head.starts_with("HTTP/1.1 421") && head.contains(&format!("Content-Length: {}\r\n", body.len())),
        "{head}"
    );
    assert!(problem["code"] == "wrong_cluster" && problem["title"] == "Wrong port", "{problem}");

    // With the cluster down, no token can be created, and the access list stays unchanged.
    workdir.assert_prints("down");
    let words = [
        "access",
        "token",
        "create",
        "other",
        "--role",
        "poster",
        "--ledgers",
        "EUR",
        "--names",
        "all",
        "--timeout",
        "100ms",
    ];
    workdir.0.refused(&words, 3, &["cannot look up the ledger EUR", "needs the running cluster"]);
    assert_eq!(access(), before);
    let words = words.map(|word| if word == "EUR" { "978" } else { word });
    workdir.0.refused(&words, 3, &["cannot reach the cluster's access list"]);
}

#[test]
fn the_page_on_testing_an_application_has_the_rust_code_that_runs_here() {
    let page = include_str!("../../docs/guides/http.md");
    let code = include_str!("application.rs");
    let code = code.split_once("\n\n").unwrap().1.replace("crate::support::BINARY", "\"drachma\"");
    assert!(page.contains(&format!("```rust\n{code}```")), "the page and application.rs differ");
}

#[test]
fn a_configuration_means_the_same_cluster_in_another_working_directory() {
    let home = UserDirectory::new("home");
    let config = home.0.file("cluster.toml", drachma_config::SAMPLE);
    home.up("--single --port 0");
    home.assert_prints("transfer 1 2 7 --id 1");
    let balance = home.assert_prints("balance 2");

    let elsewhere = UserDirectory::new("elsewhere");
    for line in ["node stop n1", "node start n1", "down", "up --detach"] {
        elsewhere.assert_prints(&format!("{line} --config {config}"));
    }
    for file in [config, home.0.path("data/cluster.toml")] {
        assert_eq!(elsewhere.assert_prints(&format!("balance 2 --config {file}")), balance);
    }
    assert!(elsewhere.0.content().is_empty());
}

#[test]
fn a_node_that_keeps_running_is_not_called_stopped() {
    let workdir = UserDirectory::new("unmanaged");
    workdir.up("--single --port 0");
    // Without this file the process is like one that was started by hand.
    let file = workdir.0.path("data/n1.pid");
    let pid = std::fs::read(&file).unwrap();
    let state = std::fs::read(workdir.0.path("data/up.json")).unwrap();
    std::fs::remove_file(&file).unwrap();
    let outputs = ["node stop n1", "node fail n1", "down"].map(|line| workdir.0.run(&UserDirectory::words(line)));
    std::fs::write(file, pid).unwrap();
    std::fs::write(workdir.0.path("data/up.json"), state).unwrap();
    for output in outputs {
        assert!(output.status.code() == Some(1) && text(&output.stderr).contains("still running"), "{output:?}");
    }
}
