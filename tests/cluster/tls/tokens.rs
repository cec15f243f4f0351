//! Bearer tokens between nodes, the HTTP server's connections, HTTPS, and what `up` and `console` set up.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use drachma::local::ports;
use drachma_client::{Client, Options, Status};
use drachma_protocol::ids::NodeId;
use drachma_tls::files;

use super::commands::UserDirectory;
use super::{N1, assert_refused, one_node};
use crate::support::company_ca::{CompanyCa, unvalidated_client_config};
use crate::support::{
    Detached, ScratchDir, TIMEOUT, TestCluster, command, configuration, skip, text, transfer, wait_until,
};

/// The response to a request with these headers.
pub(super) fn get(mut stream: impl Read + Write, path: &str, headers: &str) -> String {
    let mut response = String::new();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\r\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// The same for a `POST` of JSON.
fn post(address: &str, path: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let mut response = String::new();
    let usual = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json\r\n";
    write!(stream, "POST {path} HTTP/1.1\r\n{usual}{headers}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

pub(super) fn bearer(token: &str) -> String {
    format!("Authorization: Bearer {}\r\n", token.trim())
}

#[test]
fn a_token_gives_a_node_its_users_rights_and_no_others_until_it_is_revoked() {
    // The HTTP API must not act with the rights of its node's certificate.
    let cluster = TestCluster::with_http("tokens", &configuration(1, &[&[1], &[1]]));
    let [shop, reports] = cluster.tokens(["shop --role poster --ledgers 1 --names all", "reports --role reader"]);
    let connect = |identity: &str, token: &str| {
        let options = cluster.local.client_options(Some(TIMEOUT)).with_identity(cluster.identity(identity));
        cluster.block_on(Client::connect(Options { token: Some(token.parse().unwrap()), ..options }))
    };
    let pay = |client: &Client, id| cluster.block_on(client.transfer(transfer(id, 1, 1001, 1), None)).status;
    assert_eq!(pay(&cluster.client_as("n1"), 1), Status::Denied, "a node has no right to post");
    assert_eq!(pay(&connect("n1", &reports).unwrap(), 1), Status::Denied);
    let as_shop = connect("n1", &shop).unwrap();
    assert_eq!(pay(&as_shop, 1), Status::Committed);
    assert_eq!(
        cluster.block_on(as_shop.grant(TIMEOUT)).unwrap().roles().len(),
        1,
        "not the node's role as an operator"
    );
    cluster.assert_cli(0, "log committed g1", "shop");
    assert_refused(connect("owner", &shop), "only a node");
    assert_refused(connect("n1", &format!("drm_{:064}", 7)), "is not in the access list of n1");

    let listed = cluster.run_cli(0, "access token list");
    let id = listed.lines().find_map(|line| line.strip_prefix("shop")?.split_whitespace().next()).unwrap();
    cluster.assert_cli(0, &format!("access token revoke {id}"), "shop");
    assert_eq!(pay(&as_shop, 2), Status::Unavailable);
    cluster.assert_cli(2, &format!("access token revoke {shop}"), "no such token");
    cluster.assert_cli(2, "access token create nobody", "there is no user nobody");
    let log = cluster.log(N1);
    assert!(log.contains(&format!("token {id}")) && log.contains("name=\"reports\"") && !log.contains("drm_"), "{log}");

    // With this as its certificate, the command cannot reach the list, and must not edit a file instead.
    let unusable = cluster.local.tls().access();
    cluster.assert_cli(
        2,
        &format!("access token revoke {reports} --identity {}", unusable.display()),
        "cannot reach the cluster's access list",
    );
}

#[test]
fn slow_headers_lose_their_connection_and_delay_no_other_request() {
    // Slow headers must not hold all connections.
    let cluster = TestCluster::with_http("slow-headers", &(configuration(1, &[&[1], &[1]]) + "[http]\nthreads = 3\n"));
    let connect = || TcpStream::connect(cluster.http(NodeId(1)).trim_start_matches("http://")).unwrap();
    let mut slow: Vec<TcpStream> = (0..100).map(|_| connect()).collect();
    for connection in slow.iter_mut().skip(1) {
        connection.write_all(b"GET /v1/health HTTP/1.1\r\nHost: local").unwrap();
    }
    assert!(get(connect(), "/v1/whoami", &bearer(&cluster.owner_token())).contains(r#""user":"owner""#));
    assert!(get(connect(), "/v1/health", &format!("X: {}\r\n", "a".repeat(300_000))).starts_with("HTTP/1.1 431"));
    for stream in &mut slow {
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        assert_eq!(stream.read(&mut [0; 16]).unwrap(), 0);
    }
    assert_eq!(cluster.counter(N1, "http_connections_closed"), 100);
    let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.pid(N1))).unwrap();
    let names = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    assert_eq!(names.filter(|name| name == "http\n").count(), 3);
}

#[test]
fn beyond_loopback_a_node_serves_https_with_a_certificate_that_can_be_replaced() {
    let home =
        UserDirectory::new("https", &(one_node() + "[http]\naddress = \"0.0.0.0:PORT\"\ncertificate = \"web.pem\"\n"));
    let file = home.scratch.0.join("web.pem");
    let [old, new] = [(); 2].map(|()| CompanyCa::new());
    files::write(&file, "").unwrap();
    home.assert_refused("up --detach", "web.pem");
    files::write(&file, &old.issue(&["localhost"])).unwrap();
    assert!(home.run("up --detach").contains("curl https://127.0.0.1:"));
    let plain = || TcpStream::connect(("127.0.0.1", home.ports.ports[0])).unwrap();
    let secure = |company: &CompanyCa| {
        let connection = rustls::ClientConnection::new(
            unvalidated_client_config(company.root(), None),
            "localhost".try_into().unwrap(),
        );
        let mut stream = rustls::StreamOwned::new(connection.unwrap(), plain());
        stream.flush().map(|()| stream)
    };
    let token = bearer(&std::fs::read_to_string(home.tls("owner.token")).unwrap());
    assert!(get(secure(&old).unwrap(), "/v1/whoami", &token).starts_with("HTTP/1.1 200"));
    assert!(get(plain(), "/v1/whoami", &token).ends_with("use https://\n"));
    assert!(secure(&new).is_err());
    files::write(&file, &new.issue(&["localhost"])).unwrap();
    wait_until("the certificate is reloaded", || secure(&new).is_ok());
}

#[test]
fn up_prints_a_payment_that_works_and_console_needs_no_http_port() {
    let scratch = ScratchDir::new("up http");
    let taken = ports::reserve(15, drachma::id::random().unwrap() as u64).unwrap();
    let Some(port) = taken.ports.windows(4).find(|four| four[3] == four[0] + 3).map(|four| four[2]) else {
        panic!("no four ports in a row")
    };
    let nodes = "[[node]]\nid = 'n1'\n[[node]]\nid = 'n2'\n[[group]]\nid = 'g1'\nnodes = ['n1']\n";
    let rest = "[tls]\n[timers]\ndeadline = '20s'\n[data_set]\naccounts = 2\ninitial_balance = 10\n";
    scratch.file("cluster.toml", &format!("[cluster]\nname = 'sample'\nbase_port = {port}\n{nodes}{rest}"));
    let _down = Detached(scratch.0.clone());
    let output = text(&scratch.run(&["up", "--detach"]).stdout);
    assert!(output.contains(&format!("HTTP API and console: http://127.0.0.1:{} ", port - 1)), "{output}");
    let curl = &output[output.find("curl").unwrap()..output.find("`drachma down`").unwrap()];
    let paid = Command::new("sh").args(["-c", curl]).current_dir(&scratch.0).output().unwrap();
    if paid.status.code() == Some(127) {
        skip("there is no curl for the payment");
    } else {
        assert!(text(&paid.stdout).contains(r#""outcome":"committed""#), "{paid:?}");
        assert_eq!(text(&scratch.run(&["balance", "alice", "--ledger", "demo"]).stdout), "5\n");
    }
    // n2 has the port below, also after a restart.
    assert!(
        scratch.run(&["node", "stop", "n2"]).status.success() && scratch.run(&["node", "start", "n2"]).status.success()
    );
    assert!(get(TcpStream::connect(("127.0.0.1", port - 2)).unwrap(), "/v1/health", "").starts_with("HTTP/1.1 200"));

    let mut console = command(&scratch.0, &["console", "--no-open"]).stdout(Stdio::piped()).spawn().unwrap();
    let url = BufReader::new(console.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let (address, code) = url.trim_start_matches("http://").split_once("/#code=").unwrap();
    let [page, api] = ["/", "/v1/whoami"].map(|path| get(TcpStream::connect(address).unwrap(), path, ""));
    let session = post(address, "/v1/session", "", &format!(r#"{{"code":"{code}"}}"#));
    let token = bearer(session.split('"').find(|word| word.starts_with("drm_")).unwrap_or_default());
    let user = get(TcpStream::connect(address).unwrap(), "/v1/whoami", &token);
    let write = post(address, "/v1/transactions/order-1/cancel", &token, "{}");
    console.kill().and_then(|()| console.wait()).unwrap();
    assert!(page.starts_with("HTTP/1.1 200") && api.starts_with("HTTP/1.1 401"), "{page}\n{api}");
    // The owner may cancel, but not through the console.
    assert!(user.contains(r#""user":"owner""#), "{session}\n{user}");
    assert!(write.starts_with("HTTP/1.1 403") && write.contains("read-only"), "{write}");
}
