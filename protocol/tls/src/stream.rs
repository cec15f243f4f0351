//! Handshakes on asynchronous streams. Callers set the timeouts.

use std::io;

use drachma_protocol::ids::NodeId;

use rustls::CertificateError;
use rustls::pki_types::ServerName;
use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
pub use tokio_rustls::client::TlsStream as ClientStream;
pub use tokio_rustls::server::TlsStream as ServerStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake, TlsConnector};

use crate::credentials::{Credentials, VerifiedIdentity};
use crate::https::HttpsCertificate;
use crate::records::MAX_SEAL_BYTES;

/// The first byte of a TLS connection. That of a plain Hello is 0.
pub const FIRST_BYTE: u8 = 22;
/// The ALPN name with which a node asks not to wait behind clients. It proves nothing.
pub const PEER_PROTOCOL: &[u8] = b"drachma-peer";
/// Maximum number of bytes discarded after a refusal.
const LINGER_BYTES: u64 = 128 * 1024;

/// Why a connection is opened.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Purpose {
    /// For the messages of a node.
    Peer,
    /// For requests.
    Client,
}

fn invalid(error: CertificateError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, rustls::Error::InvalidCertificate(error))
}

/// Performs the handshake with `node`, or with any node of the cluster.
///
/// # Errors
/// If the other side is not that node; see [`explain`](crate::explain). If the node refuses these credentials, the
/// first read fails instead.
pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    credentials: &Credentials,
    node: Option<NodeId>,
    purpose: Purpose,
) -> io::Result<(ClientStream<S>, VerifiedIdentity)> {
    let domain = credentials.domain();
    let name = node.map_or_else(|| domain.any_node(), |node| domain.node(node));
    let server = ServerName::try_from(name.clone()).map_err(|_| invalid(CertificateError::NotValidForName))?;
    let protocols = if purpose == Purpose::Peer { vec![PEER_PROTOCOL.to_vec()] } else { Vec::new() };
    let mut stream = TlsConnector::from(credentials.client()).with_alpn(protocols).connect(server, stream).await?;
    stream.get_mut().1.set_buffer_limit(Some(MAX_SEAL_BYTES));
    // Require the exact name, because `rustls` also accepts wildcards.
    let identity = credentials.proof(stream.get_ref().1).filter(|identity| identity.names.contains(&name));
    Ok((stream, identity.ok_or_else(|| invalid(CertificateError::NotValidForName))?))
}

/// A caller whose first message has arrived, and has cost no cryptography yet.
pub struct Incoming<S>(StartHandshake<S>);

impl<S: AsyncRead + AsyncWrite + Unpin> Incoming<S> {
    /// Waits for the caller's first message.
    ///
    /// # Errors
    /// If it is malformed, or the connection ends.
    pub async fn read(stream: S) -> io::Result<Incoming<S>> {
        LazyConfigAcceptor::new(Acceptor::default(), stream).await.map(Incoming)
    }

    /// The purpose that the caller claims.
    pub fn purpose(&self) -> Purpose {
        let is_peer = self.0.client_hello().alpn().is_some_and(|mut names| names.any(|name| name == PEER_PROTOCOL));
        if is_peer { Purpose::Peer } else { Purpose::Client }
    }

    /// Completes the handshake.
    ///
    /// # Errors
    /// If the caller has no valid certificate of a trusted CA, or the connection ends.
    pub async fn accept(self, credentials: &Credentials) -> io::Result<(ServerStream<S>, VerifiedIdentity)> {
        let stream = self.0.into_stream(credentials.server()).await?;
        let identity = credentials.proof(stream.get_ref().1).ok_or_else(|| invalid(CertificateError::BadEncoding))?;
        Ok((stream, identity))
    }

    /// Completes the handshake without asking for a certificate.
    ///
    /// # Errors
    /// If the caller refuses this certificate, or the connection ends.
    pub async fn accept_https(self, https: &HttpsCertificate) -> io::Result<ServerStream<S>> {
        self.0.into_stream(https.config.clone()).await
    }
}

/// Waits until a refused caller disconnects. Closing a connection with unread input resets it, and loses the reason.
pub async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    // An error means that the caller is gone.
    let _ = stream.shutdown().await;
    let _ = tokio::io::copy(&mut stream.take(LINGER_BYTES), &mut tokio::io::sink()).await;
}
