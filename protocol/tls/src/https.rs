//! The certificate with which a node serves HTTPS. It is from a CA that callers trust, which need not be the
//! cluster's.

use std::sync::Arc;

use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;

use crate::authority::CA_NAME;
use crate::certificate::Certificate;
use crate::credentials::check_dates;

/// The contents of `[http] certificate`: a key, its certificate, and any intermediates, in PEM format.
pub struct HttpsCertificate {
    pub(crate) chain: Vec<Certificate>,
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
        Ok(HttpsCertificate { chain, config: Arc::new(config) })
    }

    pub fn certificate(&self) -> &Certificate {
        &self.chain[0]
    }

    /// Whether it names a CA that Drachma has created as its issuer.
    pub fn is_from_a_cluster(&self) -> bool {
        self.certificate().issuer_title.contains(CA_NAME)
    }

    /// A warning for the certificate, and for each CA above it in the file, if it is due for renewal.
    pub fn warnings(&self) -> Vec<String> {
        let path = self.certificate().path(self.chain[1..].iter());
        path.into_iter().filter_map(|certificate| certificate.warning("its HTTPS certificate")).collect()
    }
}
