//! The options of `up` that change the configuration. The data directory keeps them, so that later commands find the
//! cluster.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use drachma_config::{Settings, SettingsError};
use serde::{Deserialize, Serialize};

use super::{LocalError, state};

/// `--single` and `--port`.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub struct ConfigOverrides {
    /// All groups are on the first node.
    pub single: bool,
    /// The first HTTP port; all others keep their distance from it.
    pub port: Option<u16>,
}

#[derive(Deserialize, Serialize)]
struct OptionsFile {
    /// The cluster's name. The configuration of a remote cluster may have the same `data_dir`, and must stay as it is.
    cluster: String,
    /// It may even have the same name, but then it is another file with other addresses.
    #[serde(default)]
    origin: String,
    #[serde(default)]
    endpoints: Vec<String>,
    #[serde(flatten)]
    variant: ConfigOverrides,
}

fn file(data: &Path) -> PathBuf {
    data.join("options.json")
}

fn origin(settings: &Settings) -> String {
    std::fs::canonicalize(settings.origin()).map_or(settings.origin().to_owned(), |path| path.display().to_string())
}

impl ConfigOverrides {
    /// The options that `data` keeps for the cluster of these settings.
    ///
    /// # Errors
    /// If their file is damaged.
    pub fn load(settings: &Settings, data: &Path) -> Result<ConfigOverrides, LocalError> {
        // A user who may not read the directory reaches the cluster as configured.
        let Ok(bytes) = std::fs::read(file(data)) else { return Ok(ConfigOverrides::default()) };
        let stored: OptionsFile = serde_json::from_slice(&bytes).map_err(|error| {
            let advice = "remove it, and repeat the options of `drachma up`";
            LocalError::Data(format!("{} is damaged ({error}); {advice}", file(data).display()))
        })?;
        let is_same = stored.origin == origin(settings) || stored.endpoints == settings.endpoints();
        Ok(if stored.cluster == settings.name() && is_same { stored.variant } else { ConfigOverrides::default() })
    }

    /// Replaces the options that `data` keeps. `settings` are as written, without any options.
    ///
    /// # Errors
    /// If a file operation fails.
    pub fn save(self, settings: &Settings, data: &Path) -> Result<(), LocalError> {
        let path = file(data);
        if self != ConfigOverrides::default() {
            let text = serde_json::to_string(&OptionsFile {
                cluster: settings.name().to_owned(),
                origin: origin(settings),
                endpoints: settings.endpoints(),
                variant: self,
            });
            return state::write(&path, &text.map_err(|error| LocalError::State(error.to_string()))?);
        }
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(LocalError::io(format!("cannot delete {}", path.display()), error))
            }
            _ => Ok(()),
        }
    }

    /// The settings with these options. Applying them twice changes nothing more.
    ///
    /// # Errors
    /// See [`Settings::single`] and [`Settings::at_port`].
    pub fn apply(self, settings: Settings) -> Result<Settings, SettingsError> {
        let settings = if self.single { settings.single()? } else { settings };
        match self.port {
            Some(port) => settings.at_port(port),
            None => Ok(settings),
        }
    }
}
