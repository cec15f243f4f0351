//! The global options, which every command accepts.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use drachma_formats::units;

use super::output::Format;

/// The options of every command.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Global options")]
pub struct Globals {
    /// The cluster's configuration [default: ./cluster.toml, else the built-in sample]
    #[arg(long, global = true, env = "DRACHMA_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Node addresses, `host:port`, comma-separated [default: from the configuration]
    #[arg(long, global = true, env = "DRACHMA_ENDPOINTS", value_name = "LIST", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Your key and certificate, from `drachma access cert user` [default: owner.pem in the configuration's TLS
    /// directory]
    #[arg(long, global = true, env = "DRACHMA_IDENTITY", value_name = "FILE")]
    pub identity: Option<PathBuf>,
    /// Directory that contains the nodes' data directories [default: from the configuration]
    #[arg(long, global = true, value_name = "DIR", value_parser = super::files::local())]
    pub data: Option<PathBuf>,
    /// How long to wait for a response, such as `500ms` or `2s` [default: the configuration's deadline]
    #[arg(long, global = true, value_name = "DURATION", value_parser = units::parse)]
    pub timeout: Option<Duration>,
    /// Output format: `table` for people, `json` for programs (one object a line)
    #[arg(long, global = true, value_name = "FORMAT", value_enum, default_value_t, hide_possible_values = true)]
    pub output: Format,
}

impl Globals {
    pub(crate) fn arguments(&self) -> Vec<OsString> {
        let mut arguments: Vec<OsString> = Vec::new();
        let mut add = |option: &str, value: OsString| arguments.extend([option.into(), value]);
        if let Some(config) = &self.config {
            add("--config", config.into());
        }
        if !self.endpoints.is_empty() {
            add("--endpoints", self.endpoints.join(",").into());
        }
        if let Some(identity) = &self.identity {
            add("--identity", identity.into());
        }
        if let Some(data) = &self.data {
            add("--data", data.into());
        }
        if let Some(timeout) = &self.timeout {
            add("--timeout", units::show(*timeout).into());
        }
        add("--output", if self.output == Format::Json { "json" } else { "table" }.into());
        arguments
    }
}
