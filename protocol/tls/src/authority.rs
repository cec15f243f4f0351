//! A cluster's own certificate authority.

use std::ops::Range;
use std::time::Duration;

use drachma_protocol::ids::NodeId;
use rcgen::ExtendedKeyUsagePurpose::{self as Usage, ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
};

use crate::certificate::{Certificate, DAY, now};
use crate::names::Domain;

/// Validity of a CA in days: 20 years.
const CA_DAYS: u16 = 7305;
/// The start of the common name of every CA that Drachma creates.
pub(crate) const CA_NAME: &str = "Drachma CA";

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificates: String,
}

impl Authority {
    /// Creates a CA.
    ///
    /// # Errors
    /// If no key can be generated.
    pub fn generate() -> Result<Authority, Error> {
        let key = new_key()?;
        // A unique name tells the old CA from the new one during a rotation.
        let title = format!("{CA_NAME} {:016x}", xxhash_rust::xxh3::xxh3_64(key.der_bytes()));
        let mut params = params(&title, Vec::new(), CA_DAYS)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificates = params.self_signed(&key)?.pem();
        Ok(Authority { issuer: Issuer::new(params, key), certificates })
    }

    /// An existing CA. `certificates` has its own, and any others that new identity files must contain.
    pub(crate) fn parse(key: &str, certificates: String) -> Result<Authority, String> {
        let key = KeyPair::from_pem(key).map_err(|_| "ca.key is not an unencrypted private key in PEM format")?;
        if certificates.contains("PRIVATE KEY") {
            return Err("it contains a private key, which every identity file would get: remove that".to_owned());
        }
        let all = Certificate::all_in(&certificates)?;
        let own = all.iter().find(|certificate| certificate.public_key == key.subject_public_key_info());
        let own = own.ok_or("no certificate in it belongs to ca.key")?;
        let issuer = Issuer::from_ca_cert_der(&own.der, key).map_err(|error| error.to_string())?;
        Ok(Authority { issuer, certificates })
    }

    pub(crate) fn key(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    pub(crate) fn has_key_of(&self, certificate: &Certificate) -> bool {
        certificate.public_key == self.issuer.key().subject_public_key_info()
    }

    /// The contents of `ca.pem`.
    pub fn certificates(&self) -> &str {
        &self.certificates
    }

    /// The text of a new identity file for a node.
    ///
    /// # Errors
    /// If the domain is invalid, or no key can be generated.
    pub fn node(&self, domain: &Domain, node: NodeId, days: u16) -> Result<String, Error> {
        let params = params(&node.to_string(), vec![domain.node(node), domain.any_node()], days)?;
        self.issue(domain, params, vec![ServerAuth, ClientAuth])
    }

    /// The text of a new identity file for the user with this DNS name. It is not valid for a server.
    ///
    /// # Errors
    /// If the name is invalid, or no key can be generated.
    pub fn user(&self, domain: &Domain, name: &str, days: u16) -> Result<String, Error> {
        let title = name.split('.').next().unwrap_or(name);
        self.issue(domain, params(title, vec![name.to_owned()], days)?, vec![ClientAuth])
    }

    /// A new key, and a certificate with the names and dates of `old`. New dates would change its lifetime, or reopen
    /// the time within which a node must join.
    pub(crate) fn reissue(&self, old: &Certificate) -> Result<String, Error> {
        let names: Vec<String> =
            old.names.iter().cloned().chain(old.addresses.iter().map(ToString::to_string)).collect();
        let title = old.title.split(", ").find_map(|part| part.strip_prefix("CN=")).unwrap_or("drachma");
        let params = dated_params(title, names, old.not_before..old.expires)?;
        let usages = [(old.is_for_servers, ServerAuth), (old.is_for_clients, ClientAuth)];
        self.sign(params, usages.into_iter().filter_map(|(is_allowed, usage)| is_allowed.then_some(usage)).collect())
    }

    fn issue(&self, domain: &Domain, params: CertificateParams, usages: Vec<Usage>) -> Result<String, Error> {
        Ok(format!("Domain: {domain}\n{}{}", self.sign(params, usages)?, self.certificates))
    }

    fn sign(&self, mut params: CertificateParams, usages: Vec<Usage>) -> Result<String, Error> {
        let key = new_key()?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(key.serialize_pem() + &certificate.pem())
    }
}

/// P-256 is the fastest curve that all TLS libraries support.
fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn params(title: &str, names: Vec<String>, days: u16) -> Result<CertificateParams, Error> {
    // Valid since yesterday, for machines whose clocks are behind.
    let now = now();
    dated_params(title, names, now - DAY..now + i64::from(days) * DAY)
}

/// `validity` is in seconds since 1970.
fn dated_params(title: &str, names: Vec<String>, validity: Range<i64>) -> Result<CertificateParams, Error> {
    let date = |seconds: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds.max(0) as u64);
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, title);
    params.not_before = date(validity.start);
    params.not_after = date(validity.end);
    Ok(params)
}
