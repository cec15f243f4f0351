//! `[tls]`: whether connections are encrypted and callers identified.

use std::path::{Path, PathBuf};

use drachma_protocol::ids::NodeId;

use super::address::is_loopback;
use super::{ConfigSource, Settings, SettingsError, TlsConfig, raw};

const ACCESS: &str = "access.toml";

/// Which connections nodes accept.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TlsMode {
    /// Only plain ones, on which any caller may do anything.
    Off,
    /// Plain ones and TLS, while a cluster switches to TLS.
    Both,
    Required,
}

impl TlsMode {
    /// The mode's name in the configuration.
    pub fn name(self) -> &'static str {
        match self {
            TlsMode::Off => "off",
            TlsMode::Both => "both",
            TlsMode::Required => "required",
        }
    }
}

/// The checked table.
#[derive(Clone, Debug)]
pub(super) struct Tls {
    /// `None` if the configuration has no `[tls]`.
    pub(super) mode: Option<TlsMode>,
    pub(super) dir: Option<PathBuf>,
    pub(super) domain: String,
    /// From the command line, in the settings of a single node.
    identity: Option<PathBuf>,
}

pub(super) fn check(source: &ConfigSource<'_>, raw: Option<&raw::Tls>) -> Result<Tls, SettingsError> {
    let mut tls = Tls { mode: raw.map(|_| TlsMode::Required), dir: None, domain: "drachma".to_owned(), identity: None };
    let Some(raw) = raw else { return Ok(tls) };
    if let Some(written) = &raw.mode {
        let word = written.get_ref();
        let mode = [TlsMode::Off, TlsMode::Both, TlsMode::Required].into_iter().find(|mode| mode.name() == word);
        let wrong = || source.error(written.span(), format!("mode must be `required`, `both` or `off`, got `{word}`"));
        tls.mode = Some(mode.ok_or_else(wrong)?);
    }
    if let Some(written) = &raw.domain {
        if !is_domain(written.get_ref()) {
            let message = "domain must be a lower-case DNS name of at most 180 characters, such as ledger.example.com";
            return Err(source.error(written.span(), message));
        }
        tls.domain.clone_from(written.get_ref());
    }
    Ok(Tls { dir: raw.dir.as_ref().map(|dir| dir.get_ref().into()), ..tls })
}

fn is_domain(text: &str) -> bool {
    // The name of a user is a DNS label, too.
    let is_label = |label: &str| label.parse::<drachma_protocol::model::UserName>().is_ok();
    let is_address = text.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    text.len() <= 180 && text.split('.').all(is_label) && !is_address
}

/// Allows plain connections beyond loopback only if the configuration says so.
pub(super) fn check_exposure(source: &ConfigSource<'_>, mut settings: Settings) -> Result<Settings, SettingsError> {
    super::http::check_exposure(source, &settings)?;
    let listening = settings.nodes.iter().map(|node| settings.listen_address(node));
    let metrics = settings.nodes.iter().filter_map(|node| settings.metrics_address(node.id));
    let Some(address) = listening.chain(metrics).find(|address| !is_loopback(address)) else { return Ok(settings) };
    let Some(mode) = settings.tls.mode else {
        return Err(source.file_error(format!(
            "a node would listen on {address} without TLS. Add [tls] with `mode = \"required\"` and run `drachma access cert \
             create`; or write `mode = \"off\"` if only trusted programs reach this network"
        )));
    };
    if mode != TlsMode::Required {
        let why = "anyone who can connect has full access";
        settings.warnings.push(format!("a node listens on {address} with [tls] mode `{}`: {why}", mode.name()));
    }
    Ok(settings)
}

impl Settings {
    /// Which connections the nodes accept.
    pub fn tls_mode(&self) -> TlsMode {
        self.tls.mode.unwrap_or(TlsMode::Off)
    }

    /// The directory with the certificates, if `data` contains the nodes' data directories.
    pub fn tls_dir(&self, data: &Path) -> PathBuf {
        self.tls.dir.clone().unwrap_or_else(|| data.join("tls"))
    }

    /// The suffix of the names in certificates.
    pub fn tls_domain(&self) -> &str {
        &self.tls.domain
    }

    /// The same cluster in another mode.
    #[must_use]
    pub fn with_tls(mut self, mode: TlsMode) -> Settings {
        self.tls.mode = Some(mode);
        self
    }

    /// The same cluster with its certificates in another directory; `None` for the default.
    #[must_use]
    pub fn with_tls_dir(mut self, dir: Option<PathBuf>) -> Settings {
        self.tls.dir = dir;
        self
    }

    /// The settings of a node that was started with this identity file, if any.
    #[must_use]
    pub fn with_node_identity(mut self, file: Option<PathBuf>) -> Settings {
        self.tls.identity = file;
        self
    }

    /// The TLS settings of a node, if `data` contains its data directory. Unless `[tls] dir` is set, an `access.toml`
    /// beside a named identity file counts, so that one mounted secret can hold both.
    pub fn tls_config(&self, node: NodeId, data: &Path) -> Option<TlsConfig> {
        let directory = self.tls_dir(data);
        let beside = self.tls.identity.as_ref().map(|file| file.with_file_name(ACCESS));
        (self.tls_mode() != TlsMode::Off).then(|| TlsConfig {
            allows_plain: self.tls_mode() == TlsMode::Both,
            identity: self.tls.identity.clone().unwrap_or_else(|| directory.join(format!("{node}.pem"))),
            access: beside
                .filter(|file| self.tls.dir.is_none() && file.exists())
                .unwrap_or_else(|| directory.join(ACCESS)),
            domain: self.tls.domain.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use drachma_tls::{Directory, Domain};

    use super::*;

    /// This crate repeats the two file names, because `drachma-tls` would bring an async runtime with it.
    #[test]
    fn a_node_reads_the_files_that_the_tls_directory_writes() {
        let settings = Settings::sample().with_tls(TlsMode::Required);
        let data = Path::new("data");
        let directory = Directory::new(settings.tls_dir(data), Domain::default());
        let config = settings.tls_config(NodeId(2), data).unwrap();
        assert_eq!((config.identity, config.access), (directory.identity(NodeId(2)), directory.access()));
    }
}
