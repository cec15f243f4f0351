//! Clusters with TLS, their users, and connections with any certificate.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;

use drachma_client::{Client, ClientError};
use drachma_protocol::ids::{DirectoryId, GroupId, NodeId};
use drachma_protocol::message::access::DenyCall;
use drachma_protocol::message::hello::{Caller, Hello};
use drachma_protocol::message::operator::OperatorCall;
use drachma_tls::{Credentials, Token, files};
use rustls::{ClientConfig, ClientConnection};

use super::{RawConnection, TIMEOUT, TestCluster, client_hello, configuration, wait_until};

/// Append this to a configuration to require TLS. The test cluster's client, commands and raw connections then act as
/// `owner`.
pub(crate) const TLS: &str = "[tls]\nmode = \"required\"\n";

impl TestCluster {
    /// As [`TestCluster::small`], with TLS and these users; see [`TestCluster::add_users`].
    pub(crate) fn secure(name: &str, users: &[&str]) -> TestCluster {
        let cluster = TestCluster::start(name, &(configuration(3, &[&[1, 2, 3], &[1, 2, 3]]) + TLS));
        cluster.add_users(users);
        cluster
    }

    /// Adds users, and waits until all nodes know them. Each is given by the arguments of `drachma access cert user`,
    /// such as `payments --role poster --ledgers 1,2 --names all --keys orders`.
    pub(crate) fn add_users(&self, users: &[&str]) {
        for user in users {
            self.run_cli(0, &format!("access cert user {user}"));
        }
    }

    /// The URL of a node's HTTP API, such as `http://127.0.0.1:7100`.
    pub(crate) fn http(&self, node: NodeId) -> String {
        self.local.http_url(node).expect("a cluster with HTTP")
    }

    pub(crate) fn owner_token(&self) -> String {
        if !self.local.tls().owner_token().exists() {
            self.block_on(drachma::cli::users::ensure_owner_token(&self.local)).unwrap();
        }
        self.local.owner_token().unwrap().as_str().to_owned()
    }

    /// Creates tokens, and waits until all nodes know them. Each is given by the arguments of
    /// `drachma access token create`, such as `shop --role poster --ledgers 978 --names shop`.
    pub(crate) fn tokens<const N: usize>(&self, users: [&str; N]) -> [String; N] {
        users.map(|user| self.run_cli(0, &format!("access token create {user}")).lines().next().unwrap().to_owned())
    }

    /// Revokes a token at each node, but not in the list, as the command does while the placement group is down.
    pub(crate) fn revoke_directly(&self, token: &str) {
        let denial = format!("token {}", token.parse::<Token>().unwrap().digest().id());
        for node in self.nodes() {
            self.ask(node, GroupId::NONE.0, OperatorCall::Deny(DenyCall { denial: denial.clone() }));
        }
    }

    /// Exports the access list to a file, and edits it. Returns the command that applies it.
    pub(crate) fn edited_access(&self, edit: impl FnOnce(String) -> String) -> String {
        let file = self.local.tls().path().join("edited.toml");
        let exported = self.cli(&["access", "export", "--timeout", "10s"]);
        assert!(exported.status.success(), "{exported:?}");
        files::write(&file, &edit(super::text(&exported.stdout) + "\n")).unwrap();
        format!("access apply {}", file.display())
    }

    /// Changes the access list, and waits until that is in force on all nodes.
    pub(crate) fn edit_access(&self, edit: impl FnOnce(String) -> String) {
        self.run_cli(0, &self.edited_access(edit));
    }

    /// Changes the identity files of the owner and all nodes, given their names, and waits until they are in force.
    pub(crate) fn edit_identities(&self, edit: impl Fn(&str, String) -> String) {
        let reloads = |node| (node, self.counter(node, "tls_reloads"));
        let before: Vec<(NodeId, u64)> = self.nodes().into_iter().map(reloads).collect();
        for name in self.nodes().iter().map(ToString::to_string).chain(["owner".to_owned()]) {
            let file = self.identity(&name);
            files::write(&file, &edit(&name, std::fs::read_to_string(&file).unwrap())).unwrap();
        }
        for old in before {
            wait_until("the identity is reloaded", || reloads(old.0) > old);
        }
    }

    /// Stops a node gracefully, and starts it again.
    pub(crate) fn restart(&mut self, node: NodeId) {
        self.local.stop(&[node]).unwrap();
        self.local.start(node).unwrap();
        self.runtime.block_on(self.local.wait_ready(node, TIMEOUT)).unwrap();
    }

    /// Everything that a node has logged.
    pub(crate) fn log(&self, node: NodeId) -> String {
        super::read_log(self.local.data(), node)
    }

    /// The Hello of a caller that claims to be this node.
    pub(crate) fn hello_of(&self, node: NodeId) -> Hello {
        let cluster = Some(self.local.settings().cluster_id());
        let directory = Some(DirectoryId(1));
        Hello { cluster, caller: Caller::Peer, node: Some(node), directory, ..client_hello() }
    }

    /// The identity file of a user or node.
    pub(crate) fn identity(&self, name: &str) -> PathBuf {
        self.local.tls().identity(name)
    }

    /// Connects a client with an identity file.
    pub(crate) fn connect_with(&self, identity: &Path) -> Result<Client, ClientError> {
        self.block_on(Client::connect(self.local.client_options(Some(TIMEOUT)).with_identity(identity)))
    }

    pub(crate) fn client_as(&self, user: &str) -> Client {
        self.connect_with(&self.identity(user)).unwrap()
    }

    pub(crate) fn cli_as(&self, user: &str, arguments: &[&str]) -> Output {
        self.cli(&[&["--identity", self.identity(user).to_str().unwrap()], arguments].concat())
    }

    /// A new connection with the certificate of a user or node, before Hello.
    pub(crate) fn raw_connection_as(&self, name: &str, node: NodeId) -> RawConnection {
        RawConnection::open(&self.address(node)).with_tls(Credentials::load(&self.identity(name)).unwrap().client())
    }

    /// A user's connection that has sent Hello.
    pub(crate) fn raw_client_as(&self, user: &str, node: NodeId) -> RawConnection {
        let mut connection = self.raw_connection_as(user, node);
        connection.hello();
        connection
    }
}

/// The client's side of a handshake with any node.
pub(crate) fn client_side(config: Arc<ClientConfig>) -> ClientConnection {
    ClientConnection::new(config, "node.drachma".try_into().unwrap()).unwrap()
}

impl RawConnection {
    /// The same connection with TLS. The handshake happens at its first use.
    pub(crate) fn with_tls(mut self, config: Arc<ClientConfig>) -> RawConnection {
        self.stream.tls = Some(Box::new(client_side(config)));
        self
    }

    /// The state of TLS, to misuse it.
    pub(crate) fn tls(&mut self) -> &mut ClientConnection {
        self.stream.tls.as_mut().expect("a connection with TLS")
    }

    /// Encrypts bytes without sending them.
    pub(crate) fn sealed(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut records = Vec::new();
        self.tls().writer().write_all(bytes).unwrap();
        while self.tls().write_tls(&mut records).unwrap() > 0 {}
        records
    }
}

/// A socket, with or without TLS.
pub(super) struct Stream {
    pub(super) socket: TcpStream,
    pub(super) tls: Option<Box<ClientConnection>>,
}

impl Stream {
    pub(super) fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(tls) = &mut self.tls else { return self.socket.write_all(bytes) };
        let mut stream = rustls::Stream::new(&mut **tls, &mut self.socket);
        stream.write_all(bytes).and_then(|()| stream.flush())
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.socket).read(buffer),
            None => self.socket.read(buffer),
        }
    }
}
