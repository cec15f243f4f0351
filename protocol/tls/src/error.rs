//! File and handshake errors, with their remedies.

use std::path::Path;
use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{place}: {message}")]
pub struct FileError {
    /// The file, with the line if there is one: `access.toml:3`.
    pub place: String,
    pub message: String,
}

impl FileError {
    pub fn new(path: &Path, message: impl fmt::Display) -> FileError {
        FileError { place: path.display().to_string(), message: message.to_string() }
    }
}

fn cause(error: &io::Error) -> Option<&Error> {
    error.get_ref()?.downcast_ref()
}

/// Whether a handshake failed because the other side responded without TLS.
pub fn is_plain(error: &io::Error) -> bool {
    matches!(cause(error), Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)))
}

/// Explains to the caller why a handshake failed. `None` if the cause is the network, so that a retry may succeed.
pub fn explain(error: &io::Error) -> Option<String> {
    if is_plain(error) {
        return Some("the node does not use TLS: connect without an identity, or enable [tls] on the node".to_owned());
    }
    Some(match cause(error)? {
        Error::AlertReceived(alert) => format!("the node refused this certificate: {}", of_alert(*alert)),
        Error::InvalidCertificate(error) => format!("the node's certificate is not trusted: {}", of_certificate(error)),
        other => format!("the TLS handshake failed: {other}"),
    })
}

/// Whether a handshake failed because one side does not accept the other's certificate.
pub fn is_about_certificate(error: &io::Error) -> bool {
    use AlertDescription::{BadCertificate, CertificateExpired, DecryptError, UnknownCA, UnsupportedCertificate};
    matches!(
        cause(error),
        Some(
            Error::InvalidCertificate(_)
                | Error::AlertReceived(
                    BadCertificate | CertificateExpired | DecryptError | UnknownCA | UnsupportedCertificate
                )
        )
    )
}

fn of_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA => "it is not from a CA that the node trusts".to_owned(),
        AlertDescription::CertificateExpired => "it has expired or is not valid yet, by the node's clock".to_owned(),
        AlertDescription::UnsupportedCertificate => "it must allow client authentication".to_owned(),
        other => format!("TLS alert {other:?}"),
    }
}

fn of_certificate(error: &CertificateError) -> String {
    match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "it is not from a CA in the identity file, so one side has an outdated file or that of another cluster"
                .to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "it has expired".to_owned(),
        CertificateError::NotValidForName => "it lacks the node's exact name; wildcards do not count".to_owned(),
        CertificateError::NotValidForNameContext { .. } => {
            format!("{error}. Check the node's address, and the line `Domain:` in the identity file")
        }
        other => other.to_string(),
    }
}
