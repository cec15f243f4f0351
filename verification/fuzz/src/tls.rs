//! TLS handshakes, records and files.
//!
//! Random bytes never pass a signature, so the input damages genuine messages and files. Keys are random, too: a
//! finding may need several runs to show again.

use std::io::Write;
use std::path::Path;
use std::pin::pin;
use std::sync::LazyLock;
use std::task::{Context, Poll, Waker};

use drachma_protocol::ids::NodeId;
use drachma_tls::{Access, Authority, Credentials, Domain, Incoming, Principal, RecordLayer, VerifiedIdentity};
use rustls::ClientConnection;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::input::FuzzInput;
use crate::{Checked, with_peak_memory};

/// Maximum memory of both sides of a handshake.
const MEMORY: usize = 1024 * 1024;

/// The identity file of n1, which plays both sides.
static FILE: LazyLock<String> = LazyLock::new(|| {
    Authority::generate()
        .and_then(|authority| authority.node(&Domain::default(), NodeId(1), 365))
        .expect("a certificate")
});
static NODE: LazyLock<Credentials> = LazyLock::new(|| Credentials::parse(&FILE).expect("a valid file"));

/// Makes up to three changes.
fn damage(bytes: &mut Vec<u8>, draw: &mut FuzzInput<'_>) {
    for _ in 0..draw.byte() % 4 {
        let at = usize::from(u16::from_le_bytes([draw.byte(), draw.byte()])) % (bytes.len() + 1);
        let kind = draw.byte();
        let value = draw.byte();
        let end = bytes.len().min(at + usize::from(value));
        match kind % 5 {
            0 => {
                if let Some(byte) = bytes.get_mut(at) {
                    *byte ^= value;
                }
            }
            1 => bytes.truncate(at),
            2 => drop(bytes.drain(at..end)),
            3 => bytes.extend_from_within(at..),
            _ => drop(bytes.splice(at..at, (0..value).map(|_| draw.byte()))),
        }
    }
}

fn poll_once<T>(future: impl Future<Output = T>) -> Poll<T> {
    pin!(future).poll(&mut Context::from_waker(Waker::noop()))
}

fn output(client: &mut ClientConnection) -> Vec<u8> {
    let mut bytes = Vec::new();
    while client.write_tls(&mut bytes).is_ok_and(|count| count > 0) {}
    bytes
}

/// A client with the key of n1 and this certificate.
fn client(certificate: Vec<u8>) -> ClientConnection {
    let mut config = rustls::ClientConfig::clone(&NODE.client());
    let key = PrivateKeyDer::from_pem_slice(FILE.as_bytes()).expect("a key");
    let key = config.crypto_provider().key_provider.load_private_key(key).expect("a valid key");
    let own = SingleCertAndKey::from(CertifiedKey::new(vec![certificate.into()], key));
    config.client_auth_cert_resolver = std::sync::Arc::new(own);
    ClientConnection::new(config.into(), "node.drachma".try_into().expect("a name")).expect("a client")
}

fn certificate() -> Vec<u8> {
    CertificateDer::from_pem_slice(FILE.as_bytes()).expect("a certificate").to_vec()
}

/// Runs the node's side of a handshake. Everything that the client sends passes `tamper`.
fn accept(
    client: &mut ClientConnection,
    mut tamper: impl FnMut(&mut Vec<u8>),
) -> Option<(RecordLayer, VerifiedIdentity)> {
    let (mut near, far) = tokio::io::duplex(MEMORY);
    let mut accepting = pin!(async {
        let incoming = Incoming::read(far).await?;
        incoming.purpose();
        incoming.accept(&NODE).await
    });
    for _ in 0..3 {
        let mut sent = output(client);
        let mut received = Vec::new();
        tamper(&mut sent);
        let _ = poll_once(near.write_all(&sent));
        if let Poll::Ready(accepted) = poll_once(&mut accepting) {
            let (stream, proof) = accepted.inspect_err(|error| drop(drachma_tls::explain(error))).ok()?;
            return Some((RecordLayer::new(stream.into_inner().1), proof));
        }
        let _ = poll_once(near.read_to_end(&mut received));
        let mut rest = &received[..];
        while !rest.is_empty() && client.read_tls(&mut rest).is_ok() && client.process_new_packets().is_ok() {}
    }
    None
}

/// A handshake with a damaged certificate or damaged messages. Only the genuine certificate is accepted, and it always
/// is if nothing was damaged.
pub fn handshake(data: &[u8]) -> Checked {
    let mut draw = FuzzInput::new(data);
    let mut presented = certificate();
    damage(&mut presented, &mut draw);
    let is_genuine = presented == certificate();
    let mut client = client(presented);
    let mut is_intact = is_genuine;
    let tamper = |sent: &mut Vec<u8>| {
        let before = sent.clone();
        damage(sent, &mut draw);
        is_intact &= *sent == before;
    };
    let (accepted, memory) = with_peak_memory(|| accept(&mut client, tamper));
    assert!(memory < MEMORY, "{memory} bytes for a handshake");
    let Some((_, proof)) = accepted else {
        assert!(!is_intact, "a genuine caller is refused");
        return Checked::Partly;
    };
    let access = Access::parse("", Path::new(""), NODE.domain()).expect("no users");
    assert!(is_genuine && NODE.still_trusts(&proof) && access.identify(&proof) == Ok(Principal::Node(NodeId(1))));
    Checked::Fully
}

/// Records and key updates, damaged and split anywhere. The result is a prefix of what was sent, and all of it if
/// nothing was damaged.
pub fn records(data: &[u8]) -> Checked {
    let mut draw = FuzzInput::new(data);
    let mut client = client(certificate());
    let (mut records, _) = accept(&mut client, |_| {}).expect("a genuine caller");

    // Encrypt some data, with key updates in between.
    let mut sent = Vec::new();
    let mut sealed = Vec::new();
    for _ in 0..draw.byte() % 8 {
        if draw.byte() % 4 == 1 {
            client.refresh_traffic_keys().expect("an open connection");
        }
        let piece: Vec<u8> =
            (sent.len()..).take(usize::from(draw.byte()).pow(2) / 2).map(|n| (n % 251) as u8).collect();
        client.writer().write_all(&piece).expect("room in the buffer");
        sent.extend(piece);
        sealed.extend(output(&mut client));
    }
    let closes = draw.byte() & 1 == 1;
    if closes {
        client.send_close_notify();
        sealed.extend(output(&mut client));
    }

    // Damage the stream, and decrypt it in pieces.
    let mut arriving = sealed.clone();
    let mut received = Vec::new();
    damage(&mut arriving, &mut draw);
    let size = usize::from(!draw.byte()).pow(2) + 1;
    let opened = arriving.chunks(size).try_for_each(|piece| records.open(piece, &mut received));
    assert!(sent.starts_with(&received), "only data that was sent is received");
    assert!(records.held() <= 32 * 1024, "at most one record is held");
    assert!(arriving != sealed || (opened.is_ok() && received == sent && records.is_closed() == closes));
    Checked::fully_if(!received.is_empty())
}

/// The input as `access.toml`, and as damage to an identity file.
pub fn tls_files(data: &[u8]) -> Checked {
    if let Err(error) = Access::parse(&String::from_utf8_lossy(data), Path::new("access.toml"), NODE.domain()) {
        assert!(error.place.starts_with("access.toml:"), "an error has its line");
    }
    let mut file = FILE.clone().into_bytes();
    damage(&mut file, &mut FuzzInput::new(data));
    let parsed = Credentials::parse(&String::from_utf8_lossy(&file));
    let Ok(credentials) = parsed.and_then(|parsed| parsed.of_node(NodeId(1), NODE.domain())) else {
        return Checked::Partly;
    };
    assert_eq!(credentials.certificate().serial, NODE.certificate().serial);
    Checked::Fully
}
