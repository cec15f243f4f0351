//! Opens a connection to a node: TCP, then TLS if the client has an identity, then Hello.

use std::path::{Path, PathBuf};
use std::time::Duration;

use drachma_framing::{ReadError, greet};
use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::Hello;
use drachma_protocol::wire::frame::LIMIT_CLIENT;
use drachma_tls::{Credentials, Purpose};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::connection::{ConnectionError, Greeted, Reader, Writer};

/// Timeout for connecting. A node that takes longer is unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the response to Hello. A node that takes longer is slow, not unreachable.
const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// The same with TLS. Handshakes queue up after a failover, and a client that gives up wastes the node's work.
const TLS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes per read from the socket. `rustls` by itself reads 4 KiB.
const READ: usize = 64 * 1024;

/// How a client introduces itself.
#[derive(Clone)]
pub(crate) struct Dialer {
    pub(crate) hello: Hello,
    /// The identity file; `None` for plain connections.
    pub(crate) identity: Option<PathBuf>,
}

impl Dialer {
    /// Connects to `address`. With TLS, the other side must prove that it is `node`, or any node if that is `None`.
    pub(crate) async fn open(&self, address: &str, node: Option<NodeId>) -> Result<Greeted, ConnectionError> {
        self.connect(address, node).await.map_err(|error| error.at(address))
    }

    async fn connect(&self, address: &str, node: Option<NodeId>) -> Result<Greeted, ConnectionError> {
        let late = |_| ConnectionError::Unreachable("timed out connecting".to_owned());
        let stream =
            timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.map_err(late)?.map_err(ReadError::Io)?;
        // Otherwise a small request would wait for the acknowledgement of the previous one.
        stream.set_nodelay(true).map_err(ReadError::Io)?;
        let greeted = match &self.identity {
            Some(file) => timeout(TLS_TIMEOUT, Box::pin(self.greet_tls(stream, file, node))).await,
            None => {
                let (reader, writer) = stream.into_split();
                timeout(HELLO_TIMEOUT, self.greet(Box::new(reader), Box::new(writer))).await
            }
        };
        greeted.map_err(|_| ConnectionError::Silent("no response to Hello".to_owned()))?
    }

    async fn greet_tls(
        &self,
        stream: TcpStream,
        file: &Path,
        node: Option<NodeId>,
    ) -> Result<Greeted, ConnectionError> {
        let credentials = Credentials::load(file).map_err(|error| ConnectionError::Identity(error.to_string()))?;
        let stream = BufReader::with_capacity(READ, stream);
        let connected = drachma_tls::connect(stream, &credentials, node, Purpose::Client).await;
        let (stream, proof) = connected.map_err(|error| of_handshake(error.into()))?;
        let (reader, writer) = tokio::io::split(stream);
        let greeted = self.greet(Box::new(reader), Box::new(writer)).await?;
        let claimed = greeted.welcome.node;
        if !proof.names.contains(&credentials.domain().node(claimed)) {
            return Err(ConnectionError::Identity(format!("claims to be {claimed}, but has another certificate")));
        }
        Ok(greeted)
    }

    async fn greet(&self, reader: Reader, writer: Writer) -> Result<Greeted, ConnectionError> {
        greet((reader, writer), &self.hello, LIMIT_CLIENT).await.map_err(of_handshake)
    }
}

fn of_handshake(error: ReadError) -> ConnectionError {
    let ReadError::Io(cause) = &error else { return error.into() };
    drachma_tls::explain(cause).map_or_else(|| error.into(), ConnectionError::Identity)
}
