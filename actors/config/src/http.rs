//! `[http]`: where nodes serve the HTTP API and the console.

use std::path::PathBuf;

use drachma_protocol::ids::NodeId;

use super::address::{bindable, is_loopback, split};
use super::{ConfigSource, Settings, SettingsError, TlsMode, raw};

/// The threads share each token's client and its locks, so further ones gain little.
const MAX_DEFAULT_THREADS: u64 = 8;
/// The allocator keeps free memory for each thread, so a small node gets only one for this many bytes of its budget.
const MEMORY_PER_THREAD: u64 = 256 << 20;

#[derive(Clone, Debug)]
pub struct HttpConfig {
    /// The address on which it listens, as `host:port`.
    pub address: String,
    /// The file with the key and certificate for HTTPS; `None` for plain HTTP.
    pub certificate: Option<PathBuf>,
    /// Whether only programs on this machine are meant to call it. Other host names are then refused, against DNS
    /// rebinding.
    pub is_local: bool,
    /// The number of threads, if it is configured.
    threads: Option<usize>,
}

impl HttpConfig {
    /// The number of threads on a node with this number of cores, and this budget of memory in bytes.
    pub fn threads(&self, cores: usize, memory: u64) -> usize {
        let affordable = (memory / MEMORY_PER_THREAD).min(MAX_DEFAULT_THREADS) as usize;
        self.threads.unwrap_or((cores / 2).min(affordable).max(1))
    }
}

/// The checked table.
#[derive(Clone, Debug, Default)]
pub(super) struct Http {
    /// See `port_offset` for nodes that share a host.
    pub(super) address: Option<String>,
    pub(super) certificate: Option<PathBuf>,
    /// Whether plain HTTP is allowed beyond loopback.
    pub(super) is_tls_off: bool,
    pub(super) threads: Option<usize>,
}

pub(super) fn check(source: &ConfigSource<'_>, raw: &raw::Http, settings: Settings) -> Result<Settings, SettingsError> {
    if let Some(tls) = &raw.tls {
        if tls.get_ref() != "off" {
            return Err(source.error(tls.span(), "tls can only be `off`; for HTTPS, set `certificate` instead"));
        } else if raw.certificate.is_some() {
            return Err(source.error(tls.span(), "set either `certificate` or `tls = \"off\"`, not both"));
        }
    }
    let certificate = raw.certificate.as_ref().map(|file| file.get_ref().into());
    let threads = Some(source.number("threads", &raw.threads, 0, 1..=64)? as usize).filter(|threads| *threads > 0);
    let mut http = Http { address: None, certificate, is_tls_off: raw.tls.is_some(), threads };
    let Some(written) = &raw.address else { return Ok(Settings { http, ..settings }) };
    let wrong = |message: String| source.error(written.span(), message);
    let address = bindable(written.get_ref()).map_err(wrong)?;
    let (_, first) = split(&address);
    http.address = Some(address);
    let settings = Settings { http, ..settings };
    for node in &settings.nodes {
        let Some(own) = settings.http_address(node.id) else {
            return Err(wrong(format!("{} would have no port: nodes on one host count down from {first}", node.id)));
        };
        if let Some(other) = settings.node_listening_at(&own) {
            return Err(wrong(format!("{} would serve HTTP at {own}, where {other} already listens", node.id)));
        }
    }
    Ok(settings)
}

/// Requires users, and allows plain HTTP beyond loopback only if the configuration says so.
pub(super) fn check_exposure(source: &ConfigSource<'_>, settings: &Settings) -> Result<(), SettingsError> {
    let Http { certificate, is_tls_off, .. } = &settings.http;
    for address in settings.nodes.iter().filter_map(|node| settings.http_address(node.id)) {
        if settings.tls_mode() == TlsMode::Off {
            return Err(source.file_error(
                "the HTTP API needs users: add [tls] with `mode = \"required\"`, and run `drachma access cert \
                 create`",
            ));
        }
        if !is_loopback(&address) && certificate.is_none() && !is_tls_off {
            return Err(source.file_error(format!(
                "a node would receive tokens on {address} without encryption. Set `certificate` in [http]; or write `tls = \
                 \"off\"` there if a proxy or a trusted network protects this port"
            )));
        }
    }
    Ok(())
}

impl Settings {
    /// The address on which a node serves HTTP, if it is configured. Nodes that share a host count down, away from
    /// their main ports: if n1 has 7100, n2 has 7099.
    pub fn http_address(&self, node: NodeId) -> Option<String> {
        let configured = || {
            let (host, port) = self.http.address.as_ref()?.rsplit_once(':')?;
            let port = port.parse::<u16>().ok()?.checked_sub(self.port_offset(node)).filter(|port| *port > 0)?;
            Some(format!("{host}:{port}"))
        };
        self.own.http.clone().or_else(configured)
    }

    /// Whether nodes serve HTTPS instead of plain HTTP.
    pub fn has_https(&self) -> bool {
        self.http.certificate.is_some()
    }

    /// The number of threads for HTTP, if it is configured.
    pub fn http_threads(&self) -> Option<usize> {
        self.http.threads
    }

    /// A warning if `[http]` has settings that have no effect. `gets_address` is whether a node has one, or may still
    /// get one.
    pub fn unused_http(&self, gets_address: bool) -> Option<String> {
        let Http { certificate, is_tls_off, threads, .. } = &self.http;
        let is_set = certificate.is_some() || *is_tls_off || threads.is_some();
        let advice = if self.tls_mode() == TlsMode::Off {
            "the HTTP API needs users; add [tls] with `mode = \"required\"`"
        } else if gets_address {
            return None;
        } else {
            "this node has no address for HTTP; set `address` there, or pass --http"
        };
        is_set.then(|| format!("[http] has no effect, because {advice}"))
    }

    /// The node that has its main port or its metrics at an address.
    pub fn node_listening_at(&self, address: &str) -> Option<NodeId> {
        let is_same = |other: &str| {
            let (host, port) = split(address);
            let (their_host, their_port) = split(other);
            port == their_port
                && (host == their_host || ["0.0.0.0", "::"].iter().any(|any| [host, their_host].contains(any)))
        };
        let uses = |node: &&super::NodeSettings| {
            is_same(&node.address) || self.metrics_address(node.id).is_some_and(|metrics| is_same(&metrics))
        };
        self.nodes.iter().find(uses).map(|node| node.id)
    }

    pub(super) fn http_config(&self, node: NodeId) -> Option<HttpConfig> {
        let address = self.http_address(node)?;
        let certificate = self.http.certificate.clone();
        let is_local = is_loopback(&address) && certificate.is_none() && !self.http.is_tls_off;
        Some(HttpConfig { address, certificate, is_local, threads: self.http.threads })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(table: &str) -> Result<Settings, String> {
        let nodes = "[[node]]\nid = 'n1'\n[[node]]\nid = 'n2'\n[[group]]\nid = 'g1'\nnodes = ['n1']\n";
        Settings::parse(&format!("{nodes}{table}"), "test").map_err(|error| error.message)
    }

    #[test]
    fn nodes_on_one_host_count_down_and_the_table_survives_being_written() {
        let written = with("[tls]\n[http]\naddress = '0.0.0.0:7100'\ncertificate = 'web.pem'").unwrap().to_toml();
        let config = Settings::parse(&written, "test").unwrap().http_config(NodeId(2)).unwrap();
        assert_eq!(
            (&*config.address, config.certificate, config.is_local),
            ("0.0.0.0:7099", Some("web.pem".into()), false)
        );
        let is_local = |more: &str| {
            with(&format!("[tls]\n[http]\naddress = 'localhost:80'\n{more}"))
                .unwrap()
                .http_config(NodeId(1))
                .unwrap()
                .is_local
        };
        assert!(is_local("") && !is_local("tls = 'off'"));
    }

    #[test]
    fn the_threads_are_half_of_the_cores_as_far_as_memory_allows_unless_they_are_set() {
        let threads = |more: &str, (cores, mebibytes): (usize, u64)| {
            let written = with(&format!("[tls]\n[http]\naddress = 'localhost:80'\n{more}")).unwrap().to_toml();
            assert_eq!(written.contains("threads"), !more.is_empty());
            Settings::parse(&written, "test").unwrap().http_config(NodeId(1)).unwrap().threads(cores, mebibytes << 20)
        };
        let machines = [(1, 4096), (3, 4096), (8, 4096), (64, 4096), (8, 512), (8, 64)];
        assert_eq!(machines.map(|machine| threads("", machine)), [1, 1, 4, 8, 2, 1]);
        assert_eq!(threads("threads = 3", (2, 64)), 3);
    }

    #[test]
    fn settings_without_an_effect_get_a_warning() {
        let warning = |table: &str, gets_address| with(table).unwrap().unused_http(gets_address).unwrap_or_default();
        for setting in ["threads = 2", "tls = 'off'", "certificate = 'web.pem'"] {
            assert!(warning(&format!("[http]\n{setting}"), true).contains("add [tls]"));
            assert!(warning(&format!("[tls]\n[http]\n{setting}"), false).contains("set `address`"));
            assert_eq!(warning(&format!("[tls]\n[http]\n{setting}"), true), "");
        }
        assert_eq!(warning("[http]", false), "");
    }

    #[test]
    fn an_unsafe_or_impossible_address_is_refused() {
        for (table, why) in [
            ("[http]\naddress = '127.0.0.1:7100'", "needs users"),
            ("[tls]\n[http]\naddress = '0.0.0.0:7100'", "without encryption"),
            ("[tls]\n[http]\naddress = '127.0.0.1:7103'", "n2 would serve HTTP at 127.0.0.1:7102, where n2"),
            ("[tls]\n[http]\naddress = '127.0.0.1:1'", "n2 would have no port"),
            ("[tls]\n[http]\naddress = '7100'", "expected host:port"),
            ("[tls]\n[http]\nthreads = 0", "threads must be 1 to 64"),
            ("[tls]\n[http]\ntls = 'on'", "can only be `off`"),
            ("[tls]\n[http]\ntls = 'off'\ncertificate = 'a'", "not both"),
        ] {
            assert!(with(table).is_err_and(|message| message.contains(why)), "{table}: {:?}", with(table).err());
        }
    }
}
