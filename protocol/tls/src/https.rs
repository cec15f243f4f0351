//! The certificate with which a node serves HTTPS. It is from the CA that callers already trust, not from the
//! cluster's.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use crate::certificate::{Certificate, now};
use crate::credentials::check_dates;

/// The contents of `[http] certificate`: a key, its certificate, and any intermediates, in PEM format.
pub struct HttpsCertificate {
    certificate: Certificate,
    pub(crate) config: Arc<ServerConfig>,
}

impl HttpsCertificate {
    /// Parses the text of the file.
    ///
    /// # Errors
    /// If a part is missing or malformed, or the certificate is not valid now.
    pub fn parse(text: &str) -> Result<HttpsCertificate, String> {
        const PARTS: &str = "the file needs an unencrypted key, its certificate, and then any intermediates";
        let chain = Certificate::all_in(text)?;
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| format!("no private key: {PARTS}"))?;
        check_dates(&chain[0])?;
        let encoded = chain.iter().map(|certificate| certificate.der.clone()).collect();
        let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(encoded, key))
            .map_err(|error| format!("{error}: {PARTS}"))?;
        Ok(HttpsCertificate { certificate: chain[0].clone(), config: Arc::new(config) })
    }

    /// When the certificate expires, in seconds since 1970.
    pub fn expires(&self) -> i64 {
        self.certificate.expires
    }

    /// The seconds left if the certificate is [due](Certificate::renewal_due_at); 0 if it has expired.
    pub fn due(&self) -> Option<u64> {
        (self.certificate.renewal_due_at() <= now()).then(|| u64::try_from(self.expires() - now()).unwrap_or(0))
    }
}
