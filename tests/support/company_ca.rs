//! A company's CA, with a root and an intermediate, which signs whatever a test asks for.

use std::sync::Arc;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};

pub(crate) struct CompanyCa {
    root: String,
    intermediate: CertifiedIssuer<'static, KeyPair>,
}

impl CompanyCa {
    pub(crate) fn new() -> CompanyCa {
        let authority = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(authority("Example Root"), key()).unwrap();
        let intermediate = CertifiedIssuer::signed_by(authority("Example Services"), key(), &root).unwrap();
        CompanyCa { root: root.pem(), intermediate }
    }

    pub(crate) fn root(&self) -> &str {
        &self.root
    }

    /// The text of an identity file for servers and clients with these names.
    pub(crate) fn issue(&self, names: &[&str]) -> String {
        self.issue_with(names, |_| {})
    }

    /// Like `issue`, but `change` may edit the certificate before it is signed.
    pub(crate) fn issue_with(&self, names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> String {
        let mut params = CertificateParams::new(names.iter().map(ToString::to_string).collect::<Vec<_>>()).unwrap();
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.intermediate).unwrap();
        [key.serialize_pem(), certificate.pem(), self.intermediate.pem(), self.root.clone()].concat()
    }
}

/// A client that trusts `authority`, and presents the first key and all certificates of `identity` without any check.
pub(crate) fn unvalidated_client_config(authority: &str, identity: Option<&str>) -> Arc<ClientConfig> {
    let certificates = |text: &str| CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect::<Vec<_>>();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(authority));
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots);
    let Some(identity) = identity else { return Arc::new(builder.with_no_client_auth()) };
    let key = PrivateKeyDer::from_pem_slice(identity.as_bytes()).unwrap();
    let key = builder.crypto_provider().key_provider.load_private_key(key).unwrap();
    let own = SingleCertAndKey::from(CertifiedKey::new(certificates(identity), key));
    Arc::new(builder.with_client_cert_resolver(Arc::new(own)))
}
