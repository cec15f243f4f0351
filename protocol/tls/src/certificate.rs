//! The certificate fields that Drachma uses. Nothing here verifies a signature.

use std::net::IpAddr;
use std::time::SystemTime;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;

/// Seconds in a day.
pub const DAY: i64 = 86_400;
/// Warnings begin at most this many seconds before a certificate expires.
const EXPIRY_WARNING_SECS: i64 = 60 * DAY;

/// The time in seconds since 1970.
pub fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs().cast_signed())
}

/// The warning for a certificate that is due for renewal, and has this many seconds left.
pub fn expiry_warning(left: u64) -> String {
    match left.div_ceil(DAY.unsigned_abs()) {
        0 => "has expired".to_owned(),
        1 => "expires within a day".to_owned(),
        days => format!("expires in {days} days"),
    }
}

/// The seconds until a time in seconds since 1970; 0 if it has passed.
pub fn seconds_left(until: i64) -> u64 {
    u64::try_from(until - now()).unwrap_or(0)
}

/// When the renewal of a certificate or token becomes due: in the last quarter of its lifetime, but at most 60 days
/// ahead. Automatic issuers renew when a third or half is left, so a warning means that they have failed.
pub(crate) fn renewal_due_at(start: i64, end: i64) -> i64 {
    end - EXPIRY_WARNING_SECS.min((end - start) / 4)
}

#[derive(Clone, Debug)]
pub struct Certificate {
    /// Its DNS names, in lower case. The common name never counts.
    pub names: Vec<String>,
    /// Its subject, for display.
    pub title: String,
    /// Its issuer's subject, for display.
    pub issuer_title: String,
    /// Its serial number, in hexadecimal without leading zeros.
    pub serial: String,
    /// The start of its validity, in seconds since 1970.
    pub not_before: i64,
    /// The end of its validity, in seconds since 1970.
    pub expires: i64,
    /// Whether it may sign other certificates.
    pub is_authority: bool,
    pub(crate) is_for_servers: bool,
    pub(crate) is_for_clients: bool,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
    pub(crate) public_key: Vec<u8>,
    pub(crate) der: CertificateDer<'static>,
}

impl Certificate {
    /// All certificates in a PEM text, in order.
    ///
    /// # Errors
    /// If there is none, or one is malformed.
    pub fn all_in(text: &str) -> Result<Vec<Certificate>, String> {
        let blocks: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
        // The parser's error may quote the file, which contains a key.
        let blocks = blocks.map_err(|_| "a PEM block is damaged or incomplete")?;
        if blocks.is_empty() {
            return Err("it contains no certificate in PEM format".to_owned());
        }
        blocks.iter().map(Certificate::parse).collect()
    }

    pub(crate) fn parse(der: &CertificateDer<'_>) -> Result<Certificate, String> {
        let malformed = |error: &dyn std::fmt::Display| format!("a certificate is malformed: {error}");
        let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(|error| malformed(&error))?;
        let alternatives = parsed.subject_alternative_name().map_err(|error| malformed(&error))?;
        let names = alternatives.iter().flat_map(|names| &names.value.general_names).filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
            _ => None,
        });
        let addresses = alternatives.iter().flat_map(|names| &names.value.general_names).filter_map(|name| {
            let GeneralName::IPAddress(bytes) = *name else { return None };
            <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
        });
        let usages = parsed.extended_key_usage().ok().flatten();
        Ok(Certificate {
            names: names.collect(),
            addresses: addresses.collect(),
            is_for_servers: usages.as_ref().is_none_or(|usages| usages.value.server_auth),
            is_for_clients: usages.as_ref().is_none_or(|usages| usages.value.client_auth),
            issuer_title: parsed.issuer().to_string(),
            title: parsed.subject().to_string(),
            serial: format!("{:x}", parsed.serial),
            not_before: parsed.validity().not_before.timestamp(),
            expires: parsed.validity().not_after.timestamp(),
            is_authority: parsed.is_ca(),
            subject: parsed.subject().as_raw().to_vec(),
            issuer: parsed.issuer().as_raw().to_vec(),
            public_key: parsed.public_key().raw.to_vec(),
            der: der.clone().into_owned(),
        })
    }

    /// When renewal becomes due, in seconds since 1970: in the last quarter of its lifetime, but at most 60 days ahead.
    pub fn renewal_due_at(&self) -> i64 {
        renewal_due_at(self.not_before, self.expires)
    }

    /// The warning if it is due for renewal. `name` begins the sentence, unless this is the certificate of a CA.
    pub(crate) fn warning(&self, name: &str) -> Option<String> {
        let name =
            if self.is_authority { format!("the certificate of the CA {}", self.title) } else { name.to_owned() };
        (self.renewal_due_at() <= now()).then(|| format!("{name} {}", expiry_warning(seconds_left(self.expires))))
    }

    /// This certificate, its issuer among `others`, and so on up to the root. Of several certificates of one issuer,
    /// the one that lasts longest counts.
    pub fn path<'a>(&'a self, others: impl Iterator<Item = &'a Certificate> + Clone) -> Vec<&'a Certificate> {
        let mut path = vec![self];
        while let Some(last) = path.last().filter(|last| !last.is_root()) {
            // CAs may have signed each other.
            let is_new = |other: &&Certificate| path[1..].iter().all(|known| known.subject != other.subject);
            let issuers = others.clone().filter(|other| other.subject == last.issuer).filter(is_new);
            let Some(issuer) = issuers.max_by_key(|issuer| issuer.expires) else { break };
            path.push(issuer);
        }
        path
    }

    pub(crate) fn is_root(&self) -> bool {
        self.subject == self.issuer
    }

    /// Tells trusted CAs apart. Not a cryptographic hash: it is never computed for a caller's certificate.
    pub(crate) fn key_hash(&self) -> u128 {
        xxhash_rust::xxh3::xxh3_128(&self.public_key)
    }
}
