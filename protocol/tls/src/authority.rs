//! A cluster's own certificate authority.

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
        let title = format!("Drachma CA {:016x}", xxhash_rust::xxh3::xxh3_64(key.der_bytes()));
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

    fn issue(&self, domain: &Domain, mut params: CertificateParams, usages: Vec<Usage>) -> Result<String, Error> {
        let key = new_key()?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &self.issuer)?;
        Ok(format!("Domain: {domain}\n{}{}{}", key.serialize_pem(), certificate.pem(), self.certificates))
    }
}

/// P-256 is the fastest curve that all TLS libraries support.
fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn params(title: &str, names: Vec<String>, days: u16) -> Result<CertificateParams, Error> {
    let in_days =
        |days: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs((now() + days * DAY).max(0) as u64);
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, title);
    // Valid since yesterday, for machines whose clocks are behind.
    params.not_before = in_days(-1);
    params.not_after = in_days(days.into());
    Ok(params)
}
