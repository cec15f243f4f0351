//! Loads the client's TLS identity.

use std::path::{Path, PathBuf};

/// The identity file that `drachma up` creates with the sample configuration.
const OWNER: &str = "data/tls/owner.pem";

/// The identity of a client. With a file, the client uses TLS, and never falls back to a plain connection.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum Identity {
    /// The file named by `DRACHMA_IDENTITY`, else `data/tls/owner.pem` if it exists, else none.
    #[default]
    Discover,
    /// A file from `drachma access cert user`. When it changes, the client moves to new connections within seconds, so
    /// it can be renewed without a restart.
    File(PathBuf),
    /// Plain connections, for a cluster without TLS.
    None,
}

impl Identity {
    /// The file, as an absolute path, because the program may change its directory later.
    pub fn file(&self) -> Option<PathBuf> {
        let file = match self {
            Identity::Discover => match std::env::var_os("DRACHMA_IDENTITY").filter(|value| !value.is_empty()) {
                Some(named) => named.into(),
                None => Path::new(OWNER).exists().then(|| OWNER.into())?,
            },
            Identity::File(file) => file.clone(),
            Identity::None => return None,
        };
        Some(std::path::absolute(&file).unwrap_or(file))
    }
}
