//! Limits the length of a caller's certificate chain before `rustls` verifies it.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

/// Maximum number of certificates after the caller's own. The search for a path tries their permutations, and any
/// stranger can start one.
const CHAIN_LIMIT: usize = 6;
/// Maximum size of a chain in bytes. A connection keeps it in memory.
const CHAIN_BYTES: usize = 16 * 1024;

/// Refuses long chains, and leaves everything else to another verifier.
#[derive(Debug)]
pub(crate) struct ChainLimitVerifier(pub(crate) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for ChainLimitVerifier {
    // A caller has only one certificate to choose from, and strangers need not learn the CAs' names.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let bytes = own.len() + others.iter().map(|other| other.len()).sum::<usize>();
        if others.len() > CHAIN_LIMIT || bytes > CHAIN_BYTES {
            return Err(Error::General("the chain has more than 7 certificates or 16 KiB".to_owned()));
        }
        self.0.verify_client_cert(own, others, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
