//! Requests that read and change the cluster's [access list](crate::placement::access).

use serde::{Deserialize, Serialize};

use crate::placement::access::AccessVersion;
use crate::wire::tolerant::{strict, tolerant};

tolerant!(AccessCall, AccessPage, SetAccessCall, DenyCall, AccessRefusal);

/// Asks a node which users it admits. Every user may ask.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccessCall {
    /// Whether to return the list's text.
    pub with_text: bool,
    /// Whether to return a [`CertificateReport`].
    #[serde(default)]
    pub with_certificates: bool,
}

/// The response to [`AccessCall`] and [`DenyCall`]. The last five fields are empty for users who may not read the list.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccessPage {
    /// Whether the node knows that the cluster has a list. One that was created without TLS has none.
    pub has_list: bool,
    /// The list that is in force, and on the node's disk.
    #[serde(with = "strict")]
    pub version: Option<AccessVersion>,
    /// The list's text, if it was asked for.
    pub text: String,
    /// The node's own [denials](DenyCall), and the certificates that only its `access.toml` revokes.
    pub denials: Vec<String>,
    /// The users with `rescue = true` in the node's `access.toml`.
    pub rescuers: Vec<String>,
    /// The serial number of the certificate that the node uses.
    #[serde(default)]
    pub serial: String,
    /// The certificates in use, if they were asked for and the node has TLS.
    #[serde(default)]
    pub certificates: Option<Box<CertificateReport>>,
}

/// The CAs on which a node and its users depend. Each CA is given by its subject.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct CertificateReport {
    /// The CAs that the node trusts.
    pub trusted: Vec<String>,
    /// The issuer of the node's certificate.
    pub issuer: String,
    /// The issuer of its certificate for HTTPS; empty if it has none.
    pub https_issuer: String,
    /// For each user since the node's start, the valid certificates of its open connections and of its last one.
    pub users: Vec<CertificateUse>,
}

/// A certificate that a user has presented to a node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct CertificateUse {
    pub user: String,
    pub serial: String,
    pub issuer: String,
    /// The start of its last connection, in microseconds since 1970.
    pub connected: u64,
    /// Whether it has an open connection.
    pub is_open: bool,
}

/// Replaces the list. The response is that of a [`CatalogCall`](super::placer::CatalogCall): `Submitted` with the new
/// number, or `Invalid` if `after` is stale. Or it is an [`AccessRefusal`].
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct SetAccessCall {
    /// The number of the list that it replaces; 0 if the placement group has none.
    pub after: u64,
    /// The new list, in the format of `access.toml`.
    pub text: String,
}

/// Makes one node refuse a token or certificate forever, whatever the list says.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct DenyCall {
    /// `token` and a token's id, or `certificate` and a serial number, with a space between them.
    pub denial: String,
}

/// The response to a [`SetAccessCall`] or [`DenyCall`] that has changed nothing, and would be refused again.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct AccessRefusal {
    /// What is wrong, and what to do.
    pub why: String,
}
