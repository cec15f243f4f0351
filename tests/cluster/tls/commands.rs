//! `drachma access cert`, the files that `up` and nodes use, and metrics.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::{PermissionsExt, symlink};

use drachma::local::ports::{self, Ports};
use drachma_tls::{Credentials, files};

use super::one_node;
use crate::support::company_ca::CompanyCa;
use crate::support::tls::{TLS, client_side};
use crate::support::{ScratchDir, command, configuration, content, wait_until};

/// A user's directory with a `cluster.toml` on free ports. Dropping it stops the cluster.
pub(super) struct UserDirectory {
    pub(super) scratch: ScratchDir,
    pub(super) ports: Ports,
}

impl UserDirectory {
    /// `PORT` in the configuration is one more free port.
    pub(super) fn new(name: &str, text: &str) -> UserDirectory {
        let scratch = ScratchDir::new(name);
        let ports = ports::reserve(4, drachma::id::random().unwrap() as u64).unwrap();
        let mut text =
            text.replace("PORT", &ports.ports[0].to_string()).replace("[timers]", "[timers]\ndeadline = '20s'");
        for (node, port) in (1..=3).zip(&ports.ports[1..]) {
            let id = format!("id = \"n{node}\"\n");
            text = text.replace(&id, &format!("{id}address = \"127.0.0.1:{port}\"\n"));
        }
        scratch.file("cluster.toml", &text);
        UserDirectory { scratch, ports }
    }

    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let output = self.scratch.run(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub(super) fn assert_refused(&self, line: &str, why: &str) {
        self.scratch.refused(&line.split(' ').collect::<Vec<_>>(), 2, &[why]);
    }

    pub(super) fn tls(&self, file: &str) -> std::path::PathBuf {
        self.scratch.0.join("data/tls").join(file)
    }
}

impl Drop for UserDirectory {
    fn drop(&mut self) {
        self.scratch.run(&["down"]);
    }
}

#[test]
fn up_creates_private_files_that_commands_find_and_fresh_keeps() {
    let home = UserDirectory::new("tls-up", &one_node());
    home.run("up --detach");
    let created = content(&home.tls(""));
    assert_eq!(created.len(), 7);
    assert!(created.keys().all(|file| file.metadata().unwrap().permissions().mode() & 0o777 == 0o600));
    assert_eq!(home.run("balance 1"), "10\n");
    let elsewhere = ScratchDir::new("tls-elsewhere");
    let endpoint = format!("127.0.0.1:{}", home.ports.ports[1]);
    let ping = ["node", "ping", "--endpoints", &endpoint, "--timeout", "20s"];
    elsewhere.refused(&ping, 2, &["requires TLS", "--identity"]);
    assert!(
        command(&elsewhere.0, &ping).env("DRACHMA_IDENTITY", home.tls("owner.pem")).output().unwrap().status.success()
    );
    home.run("down");
    home.run("up --detach --fresh --yes");
    home.run("down");
    assert!(content(&home.tls("")) == created);
    for (file, mode, why) in [("access.toml", 0o666, "can change it"), ("n1.pem", 0o640, "can read it")] {
        fs::set_permissions(home.tls(file), Permissions::from_mode(mode)).unwrap();
        home.assert_refused("node --id n1", &format!("{file}: other users {why}: run `chmod 600`"));
    }
}

#[test]
fn cert_creates_users_and_join_files_only_where_the_key_is() {
    let home = UserDirectory::new("tls-cert", &one_node());
    home.assert_refused("access cert user a --role reader", "drachma access cert create");
    home.run("access cert create");
    home.run("access cert user payments --role poster --ledgers 1,2 --names all --keys orders");
    let access = fs::read_to_string(home.tls("access.toml")).unwrap();
    let rights = format!("ledgers = [1, 2]\nmax_amount = \"{}\"\nkeys = [\"orders\"]\n", 1u128 << 88);
    assert!(access.ends_with(&format!("name = \"payments\"\nroles = [\"poster\"]\n{rights}")), "{access}");
    home.run("access cert join n10");
    assert!(fs::read_to_string(home.tls("n10.pem")).unwrap().starts_with("Seeds: 127.0.0.1:"));
    let shown = home.run("access cert show");
    assert!(shown.contains("n10.node.drachma") && shown.contains("payments.user.drachma"), "{shown}");

    let before = content(&home.tls(""));
    home.run("access cert create");
    home.assert_refused("access cert user payments --role manager", "already exists");
    home.assert_refused("access cert user n1 --role reader", "other than `ca` and those of nodes");
    home.assert_refused("access cert user unknown", "add --role");
    home.assert_refused("access cert join n1", "already exists");
    assert!(content(&home.tls("")) == before);

    home.run("access cert renew payments n10 --days 59");
    assert!(content(&home.tls("")) != before && home.run("access cert show").contains("payments.user.drachma"));
    assert!(fs::read_to_string(home.tls("n10.pem")).unwrap().starts_with("Seeds: 127.0.0.1:"));
    for file in &["ca.key", "n1.pem"] {
        fs::remove_file(home.tls(file)).unwrap();
    }
    home.assert_refused("access cert create", "n1.pem: cannot create it without");
}

#[test]
fn a_companys_certificates_work_behind_links_and_without_its_key() {
    let text = configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + TLS + "domain = \"ledger.example.com\"\n";
    let home = UserDirectory::new("tls-company", &text);
    let company = CompanyCa::new();
    // The layout of a Kubernetes secret volume.
    fs::create_dir_all(home.tls("..1")).unwrap();
    symlink("..1", home.tls("..data")).unwrap();
    let mount = |file: &str, text: &str| {
        files::write(&home.tls("..1").join(file), text).unwrap();
        symlink(format!("..data/{file}"), home.tls(file)).unwrap();
    };
    let node = |id: &str| company.issue(&[&format!("{id}.node.ledger.example.com"), "node.ledger.example.com"]);
    mount("n1.pem", &node("n1"));
    mount("n2.pem", &node("n2"));
    // This one trusts only the intermediate.
    mount("n3.pem", &node("n3").replace(company.root(), ""));
    mount("pay.pem", &format!("Domain: ledger.example.com\n{}", company.issue(&["pay.prod.example.com"])));
    mount(
        "access.toml",
        "[[user]]\nname = 'pay'\nroles = ['poster', 'operator', 'admin']\ncertificate = 'pay.prod.example.com'\n",
    );
    let run = |line: &str| home.run(&format!("{line} --identity data/tls/pay.pem"));
    run("up --detach");
    run("node stop n1");
    assert!(run("transfer 1 1001 5").contains("committed"));

    // A node that has lost its disk asks the others with its own certificate.
    fs::remove_dir_all(home.scratch.0.join("data/n1")).unwrap();
    run("group member replace-disk n1");
}

fn get(mut stream: impl Read + Write, path: &str) -> String {
    let mut response = String::new();
    stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn metrics_beyond_loopback_need_a_user_whom_silent_callers_do_not_displace() {
    let home = UserDirectory::new("tls-metrics", &(one_node() + "[metrics]\naddress = \"0.0.0.0:PORT\"\n"));
    home.run("up --detach");
    let plain = || TcpStream::connect(("127.0.0.1", home.ports.ports[0])).unwrap();
    let owner = Credentials::load(&home.tls("owner.pem")).unwrap();
    let secure = || rustls::StreamOwned::new(client_side(owner.client()), plain());
    let mut scraper = secure();
    scraper.flush().unwrap();
    let _silent: Vec<TcpStream> = (0..40).map(|_| plain()).collect();
    assert!(get(plain(), "/metrics").starts_with("HTTP/1.1 403"));
    assert!(get(plain(), "/health").starts_with("HTTP/1.1 200"));
    assert!(get(scraper, "/metrics").contains("\ndrachma_certificate_expires_seconds 315"));
    home.run("access cert user keys --role admin");
    home.run("access cert revoke owner --identity data/tls/keys.pem");
    wait_until("the revoked user is refused", || get(secure(), "/metrics").starts_with("HTTP/1.1 403"));
}
