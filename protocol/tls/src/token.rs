//! Bearer tokens for the HTTP API. `access.toml` has only their hashes.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::hint::black_box;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use sha2::{Digest, Sha256};

use crate::error::FileError;
use crate::files::{self, Protection};

const PREFIX: &str = "drm_";
const HASH_PREFIX: &str = "sha256:";
/// The number of hexadecimal digits in a token, and in its hash.
const DIGITS: usize = 64;

/// A user's secret: `drm_` and 64 random hexadecimal digits. `Debug` shows only its [id](TokenHash::id).
#[derive(Clone, Eq)]
pub struct Token(Arc<str>);

/// Takes the same time wherever two tokens differ, because servers compare a caller's guess with the tokens in use.
impl PartialEq for Token {
    fn eq(&self, other: &Token) -> bool {
        black_box(self.0.bytes().zip(other.0.bytes()).fold(0, |bits, (own, its)| bits | (own ^ its))) == 0
    }
}

impl Hash for Token {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl Token {
    /// A new token; `None` if the system has no random numbers.
    pub fn generate() -> Option<Token> {
        let mut bytes = [0; DIGITS / 2];
        rustls::crypto::aws_lc_rs::default_provider().secure_random.fill(&mut bytes).ok()?;
        Some(Token(format!("{PREFIX}{}", hex(&bytes)).into()))
    }

    /// Reads a file that contains a token.
    ///
    /// # Errors
    /// If other users can access it, or it contains something else.
    pub fn load(path: &Path) -> Result<Token, FileError> {
        files::read(path, Protection::Secret)?
            .trim()
            .parse()
            .map_err(|form| FileError::new(path, format!("expected {form}")))
    }

    /// The secret itself.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The SHA-256 of its text. A token is random, so it needs neither salt nor a slow hash.
    pub fn digest(&self) -> TokenHash {
        TokenHash(Sha256::digest(self.0.as_bytes()).into())
    }
}

impl FromStr for Token {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Token, &'static str> {
        let is_token = text.strip_prefix(PREFIX).and_then(from_hex).is_some();
        is_token
            .then(|| Token(text.into()))
            .ok_or("a token from `drachma access token create`: drm_ and 64 hexadecimal digits")
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({})", self.digest().id())
    }
}

/// The time from which a token is refused. As text: RFC 3339, such as `2027-03-01T00:00:00Z`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Expiry(Timestamp);

impl Expiry {
    /// The end of a lifetime that begins now, in whole seconds; `None` if that is beyond the year 9999.
    pub fn after(lifetime: Duration) -> Option<Expiry> {
        Timestamp::from_second(crate::now().checked_add_unsigned(lifetime.as_secs())?).ok().map(Expiry)
    }

    /// In seconds since 1970.
    pub fn seconds(self) -> i64 {
        self.0.as_second()
    }

    /// Whether this machine's clock has reached it.
    pub fn has_passed(self) -> bool {
        crate::now() >= self.0.as_second()
    }
}

impl FromStr for Expiry {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Expiry, &'static str> {
        text.parse().map(Expiry).or(Err(r#"a time with an offset, such as "2027-03-01T00:00:00Z""#))
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Why a node gives a token no rights.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TokenRefusal {
    /// No user has it, or it was revoked.
    Unknown,
    /// Its time has ended.
    Expired(Expiry),
    /// The node waits for the access list, so another node may know the token.
    NotReady,
}

/// The hash of a [`Token`]. As text: `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct TokenHash([u8; DIGITS / 2]);

impl TokenHash {
    /// The first 12 digits, which name the token in lists and logs.
    pub fn id(&self) -> String {
        hex(&self.0[..6])
    }
}

impl FromStr for TokenHash {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TokenHash, &'static str> {
        let bytes = text.strip_prefix(HASH_PREFIX).and_then(from_hex);
        bytes.map(TokenHash).ok_or("the hash of a token: `sha256:` and 64 hexadecimal digits")
    }
}

impl fmt::Display for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{HASH_PREFIX}{}", hex(&self.0))
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

fn from_hex(digits: &str) -> Option<[u8; DIGITS / 2]> {
    let digits: &[u8; DIGITS] = digits.as_bytes().try_into().ok()?;
    let mut bytes = [0; DIGITS / 2];
    for (byte, [high, low]) in bytes.iter_mut().zip(digits.as_chunks().0) {
        *byte = (char::from(*high).to_digit(16)? << 4 | char::from(*low).to_digit(16)?) as u8;
    }
    Some(bytes)
}
