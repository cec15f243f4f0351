//! Identities, certificates and encrypted connections: TLS 1.3 with a certificate on both sides.
//!
//! A node or user is identified by one exact DNS name in its certificate ([`Domain`]), and keeps its key, its
//! certificate and the CAs that it trusts in one file ([`Credentials`]). A handshake yields a [`VerifiedIdentity`] of
//! the other side's names. [`Access`], the contents of an access list, turns that into a [`Principal`]: a node, or a
//! user with rights. Over HTTP, a [`Token`] identifies a user. [`AccessRules`] combine the list with a node's own
//! exceptions. [`Directory`] creates all these files, and a [`Replacement`] moves them to a new CA.
//!
//! TLS and X.509 themselves are left to `rustls`, `rcgen` and `x509-parser`. `docs/operations/security.md` has the
//! threat model.

mod access;
mod authority;
mod certificate;
mod credentials;
mod directory;
mod error;
pub mod files;
mod https;
mod names;
mod records;
mod replacement;
mod rules;
mod stream;
mod text;
mod token;
mod verifier;

#[cfg(test)]
mod tests;

pub use access::{Access, AllowedKeys, MaxAmount, NewUser, Principal, Serial, ledger_entry, named_ledgers};
pub use authority::Authority;
pub use certificate::{Certificate, DAY, expiry_warning, now, seconds_left};
pub use credentials::{Credentials, VerifiedIdentity};
pub use directory::{Directory, JOIN_DAYS, MAX_DAYS, NODE_DAYS, USER_DAYS};
pub use error::{FileError, explain, is_about_certificate, is_plain};
pub use https::HttpsCertificate;
pub use names::Domain;
pub use records::RecordLayer;
pub use replacement::{NodeReports, Replacement, Step, StepOutcome};
pub use rules::{AccessRules, CallerCredentials, DENIALS_LIMIT, Denial, LIST};
pub use stream::{ClientStream, FIRST_BYTE, Incoming, PEER_PROTOCOL, Purpose, ServerStream, connect, linger};
pub use text::AccessText;
pub use token::{Expiry, Token, TokenHash, TokenRefusal};
