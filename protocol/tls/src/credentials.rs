//! An identity file: a key, its certificate, and CAs, in PEM format.
//!
//! The first certificate is the owner's. Of the others, the roots are trusted, and intermediates are sent along. If
//! there is no root, the intermediates are trusted, so that a cluster need not trust a company's whole CA.
//!
//! TLS sessions are never resumed, so every connection proves its certificate against the current files. Resuming
//! would not help when it matters: after a failover clients connect to another node, or to a new process.

use std::error::Error;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use drachma_protocol::ids::NodeId;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, CommonState, RootCertStore, ServerConfig};

use crate::certificate::{Certificate, DAY, now};
use crate::directory::JOIN_DAYS;
use crate::error::FileError;
use crate::files::{self, Protection};
use crate::https::HttpsCertificate;
use crate::names::Domain;
use crate::verifier::ChainLimitVerifier;

/// The contents of an identity file.
pub struct Credentials {
    domain: Domain,
    // The owner's certificate, then the intermediates.
    chain: Vec<Certificate>,
    authorities: Vec<Certificate>,
    configs: Configs,
}

/// The identity that the other side of a connection has proven in the handshake.
#[derive(Clone, Debug)]
pub struct VerifiedIdentity {
    /// The DNS names in its certificate.
    pub names: Vec<String>,
    /// The certificate's serial number.
    pub serial: String,
    /// The subject of the certificate's issuer.
    pub issuer: String,
    /// The start of the certificate's validity, in seconds since 1970.
    pub not_before: i64,
    /// When the certificate expires, in seconds since 1970.
    pub expires: i64,
    /// When its renewal becomes [due](Certificate::renewal_due_at), in seconds since 1970.
    pub due: i64,
    // The trusted CAs that may have signed its chain, so that it can be checked again without cryptography.
    authorities: Vec<u128>,
}

impl VerifiedIdentity {
    /// Whether the certificate is new enough for its node to join a cluster. One day is added, because certificates are
    /// backdated by a day.
    pub fn may_join(&self) -> bool {
        now() - self.not_before <= (i64::from(JOIN_DAYS) + 1) * DAY
    }
}

impl Credentials {
    /// Reads an identity file.
    ///
    /// # Errors
    /// If other users can access it, or as [`Credentials::parse`].
    pub fn load(path: &Path) -> Result<Credentials, FileError> {
        Credentials::parse(&files::read(path, Protection::Secret)?).map_err(|message| FileError::new(path, message))
    }

    /// Parses the text of an identity file.
    ///
    /// # Errors
    /// If a part is missing or malformed, or the certificate is not valid now.
    pub fn parse(text: &str) -> Result<Credentials, String> {
        const PARTS: &str = "an identity file has an unencrypted key, its certificate, and then the CA's certificate";
        let mut chain = Certificate::all_in(text)?;
        let key = PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| format!("no private key: {PARTS}"))?;
        let (roots, intermediates): (Vec<_>, Vec<_>) = chain.drain(1..).partition(Certificate::is_root);
        let authorities = if roots.is_empty() { intermediates.clone() } else { roots };
        if authorities.is_empty() || !authorities.iter().chain(&intermediates).all(|other| other.is_authority) {
            return Err(format!("expected only CAs after the first certificate, and at least one: {PARTS}"));
        }
        check_dates(&chain[0])?;
        chain.extend(intermediates);
        let configs = Configs::new(key, &chain, &authorities).map_err(|error| format!("{error}: {PARTS}"))?;
        let of_node = || chain[0].names.iter().find_map(|name| name.strip_prefix("node."));
        let domain = text.lines().find_map(|line| line.strip_prefix("Domain:")).or_else(of_node);
        let domain = domain.map_or_else(Domain::default, |domain| Domain::new(domain.trim()));
        Ok(Credentials { domain, chain, authorities, configs })
    }

    /// Checks that other nodes and clients will accept these credentials as those of `node` in `domain`.
    ///
    /// # Errors
    /// What the certificate lacks.
    pub fn of_node(self, node: NodeId, domain: &Domain) -> Result<Credentials, String> {
        let own = self.certificate();
        let name = domain.node(node);
        let any = domain.any_node();
        let nodes = own.names.iter().filter_map(|name| domain.node_of(name));
        if !nodes.eq([node]) || !own.names.contains(&any) {
            return Err(format!("the certificate needs the DNS names {name} and {any}, but has {:?}", own.names));
        }
        let others: Vec<_> = self.chain[1..].iter().map(|other| other.der.clone()).collect();
        let name = ServerName::try_from(name).map_err(|error| error.to_string())?;
        let as_server = self.configs.server_verifier.verify_server_cert(&own.der, &others, &name, &[], UnixTime::now());
        let as_client = self.configs.client_verifier.verify_client_cert(&own.der, &others, UnixTime::now());
        as_server.and(as_client).map_err(|error| {
            format!("the certificate must be from a CA in this file, for server and client authentication ({error})")
        })?;
        Ok(Credentials { domain: domain.clone(), ..self })
    }

    /// The domain of the cluster's nodes: from the file's line `Domain:`, or a node's own name, or the default.
    pub fn domain(&self) -> &Domain {
        &self.domain
    }

    pub fn certificate(&self) -> &Certificate {
        &self.chain[0]
    }

    /// The certificates in use: the owner's, and the CAs above it. Other CAs in the file are only trusted.
    fn in_use(&self) -> impl Iterator<Item = &Certificate> {
        self.chain[0].path(self.chain[1..].iter().chain(&self.authorities)).into_iter()
    }

    /// When the first certificate in use expires, in seconds since 1970.
    pub fn expires(&self) -> i64 {
        self.in_use().map(|certificate| certificate.expires).min().unwrap_or(0)
    }

    /// The seconds left of the most urgent certificate in use that is [due](Certificate::renewal_due_at), if any; 0 if
    /// it has expired.
    pub fn due(&self) -> Option<u64> {
        let now = now();
        self.in_use()
            .filter(|certificate| certificate.renewal_due_at() <= now)
            .map(|certificate| u64::try_from(certificate.expires - now).unwrap_or(0))
            .min()
    }

    /// A warning for each certificate in use that is due.
    pub fn warnings(&self) -> Vec<String> {
        self.in_use().filter_map(|certificate| certificate.warning("its certificate")).collect()
    }

    /// The CAs that it trusts.
    pub fn authorities(&self) -> &[Certificate] {
        &self.authorities
    }

    /// Whether one of these CAs has issued a certificate for HTTPS. Its names and dates do not matter.
    pub fn trusts_https(&self, https: &HttpsCertificate) -> bool {
        let own = https.certificate();
        let others: Vec<_> = https.chain[1..].iter().map(|other| other.der.clone()).collect();
        let name = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let time = UnixTime::since_unix_epoch(Duration::from_secs(now().min(own.expires).max(0) as u64));
        matches!(
            self.configs.server_verifier.verify_server_cert(&own.der, &others, &name, &[], time),
            // The name is checked last.
            Ok(_)
                | Err(rustls::Error::InvalidCertificate(
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
                ))
        )
    }

    /// Checks that a node can change over from `old` to these credentials while its peers still have files like `old`.
    ///
    /// # Errors
    /// If one does not trust the other's CA.
    pub fn check_replaces(&self, old: &Credentials) -> Result<(), String> {
        if old.expires() < now() || (self.trusts(old) && old.trusts(self)) {
            return Ok(());
        }
        Err("it changes the CA in one step, which could cut this node off from its peers. If they already use the new \
             CA, restart this node. Otherwise put the previous file back, and follow \"Replacing the CA\" in \
             docs/operations/security.md"
            .to_owned())
    }

    fn trusts(&self, other: &Credentials) -> bool {
        other.in_use().any(|issuer| self.authorities.iter().any(|trusted| trusted.public_key == issuer.public_key))
    }

    /// The configuration for connecting.
    pub fn client(&self) -> Arc<ClientConfig> {
        self.configs.client.clone()
    }

    /// The configuration for accepting connections.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.configs.server.clone()
    }

    /// The result of a handshake with one of these configurations; `None` unless it is complete.
    pub fn proof(&self, connection: &CommonState) -> Option<VerifiedIdentity> {
        if connection.is_handshaking() {
            return None;
        }
        let chain = connection.peer_certificates()?;
        let mut chain = chain.iter().map(Certificate::parse).collect::<Result<Vec<_>, _>>().ok()?.into_iter();
        let own = chain.next()?;
        let due = own.renewal_due_at();
        let Certificate { names, serial, not_before, expires, issuer, issuer_title, .. } = own;
        let issuers: Vec<_> =
            chain.filter(|other| !other.is_root()).map(|other| other.issuer).chain([issuer]).collect();
        let signers = self.authorities.iter().filter(|authority| issuers.contains(&authority.subject));
        Some(VerifiedIdentity {
            names,
            serial,
            issuer: issuer_title,
            not_before,
            expires,
            due,
            authorities: signers.map(Certificate::key_hash).collect(),
        })
    }

    /// Whether the CA behind an identity is still trusted. The identity may have been verified with an earlier version
    /// of the file.
    pub fn still_trusts(&self, identity: &VerifiedIdentity) -> bool {
        let is_trusted = |hash: &u128| self.authorities.iter().any(|authority| authority.key_hash() == *hash);
        !identity.authorities.is_empty() && identity.authorities.iter().all(is_trusted)
    }
}

pub(crate) fn check_dates(certificate: &Certificate) -> Result<(), &'static str> {
    match now() {
        now if now > certificate.expires => {
            Err("the certificate has expired: get a new one; see `drachma access cert --help`")
        }
        now if now < certificate.not_before => Err("the certificate is not valid yet: check this machine's clock"),
        _ => Ok(()),
    }
}

/// The credentials in the form that `rustls` needs.
struct Configs {
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
    client_verifier: Arc<ChainLimitVerifier>,
    server_verifier: Arc<WebPkiServerVerifier>,
}

impl Configs {
    fn new(
        key: PrivateKeyDer<'static>,
        chain: &[Certificate],
        authorities: &[Certificate],
    ) -> Result<Configs, Box<dyn Error>> {
        // Explicit, because a program that uses the client library may have another default, or none.
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let chain = chain.iter().map(|certificate| certificate.der.clone()).collect();
        let own = Arc::new(SingleCertAndKey::from(CertifiedKey::from_der(chain, key, &provider)?));
        let mut roots = RootCertStore::empty();
        authorities.iter().try_for_each(|authority| roots.add(authority.der.clone()))?;
        let roots = Arc::new(roots);

        let server_verifier = WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_webpki_verifier(server_verifier.clone())
            .with_client_cert_resolver(own.clone());
        client.resumption = Resumption::disabled();

        let client_verifier = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).build()?;
        let client_verifier = Arc::new(ChainLimitVerifier(client_verifier));
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(client_verifier.clone())
            .with_cert_resolver(own);
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Configs { client: Arc::new(client), server: Arc::new(server), client_verifier, server_verifier })
    }
}
