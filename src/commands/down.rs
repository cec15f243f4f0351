//! `drachma down`: stops the nodes that `up` has started.

use std::path::{Path, PathBuf};

use drachma_config::{Settings, base_directory};

use crate::cli::context::refuse_former_places;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::cli::startup::require_stopped;
use crate::local::{DirectoryLock, LocalCluster};

/// Stops every node started by `up`, whatever the current configuration is.
///
/// # Errors
/// Exit status 3 if there is none, 1 if a node that was started in another way is still running.
pub(crate) fn down(globals: &Globals) -> Outcome {
    let data = started_in(globals)?;
    let _lock = DirectoryLock::wait(&data)?;
    let mut cluster = LocalCluster::started_in(data)?;
    if globals.data.is_none()
        && let Some(Ok(named)) = globals.config.as_deref().map(|file| Settings::load(Some(file)))
        && named.name() != cluster.settings().name()
    {
        let data = cluster.data().display();
        let reason = format!("{data} has cluster `{}`, not `{}`", cluster.settings().name(), named.name());
        return Err(Failure::usage(reason).hint(format!("`drachma down --data {data}` stops it anyway")));
    }
    let running = cluster.running();
    cluster.stop_all()?;
    let rows: Vec<Vec<Cell>> = running.iter().map(|node| vec![Cell::text(node), Cell::text("stopped")]).collect();
    output::print(globals.output, &["node", "state"], &rows)?;
    let unmanaged = cluster.unmanaged();
    require_stopped(&cluster, &unmanaged)?;
    Ok(Exit::Done)
}

/// The data directory, even if the rest of the configuration is invalid.
fn started_in(globals: &Globals) -> Result<PathBuf, Failure> {
    if let Some(data) = &globals.data {
        return Ok(data.clone());
    }
    let error = match Settings::load(globals.config.as_deref()) {
        Ok(settings) => return refuse_former_places(&settings, globals).map(|()| settings.data_dir().to_owned()),
        Err(error) => error,
    };
    let text = drachma_formats::text_file::read(Path::new(&error.origin)).unwrap_or_default();
    let named = text.parse::<toml::Table>().ok().and_then(|table| {
        let directory = table.get("cluster")?.get("data_dir")?.as_str()?;
        Some(base_directory(Path::new(&error.origin)).join(directory))
    });
    named.ok_or_else(|| Failure::from(error).hint("`drachma down --data DIR` needs no configuration"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_with_the_settings_of_another_version_is_left_to_that_version() {
        let scratch = tempfile::tempdir().unwrap();
        std::fs::write(scratch.path().join("up.json"), r#"{"version":"0.4.0","config":"","nodes":[]}"#).unwrap();
        std::fs::write(scratch.path().join("cluster.toml"), "[limits]\nsessions = 1\n").unwrap();
        let Err(error) = LocalCluster::started_in(scratch.path().to_owned()) else { panic!("the settings are read") };
        assert!(error.to_string().contains("started by Drachma 0.4.0"), "{error}");
    }

    #[test]
    fn the_data_directory_is_found_though_the_configuration_cannot_be_used() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("cluster.toml");
        let found = |text: &str| {
            std::fs::write(&path, text).unwrap();
            started_in(&Globals { config: Some(path.clone()), ..Globals::default() })
        };
        let beside = scratch.path().canonicalize().unwrap().join("here");
        assert_eq!(found("[cluster]\ndata_dir = \"here\"\nnmae = 1\n[[node]]\nid = 5\n").unwrap(), beside);
        let failure = found("[cluster\n").unwrap_err();
        assert!(failure.hint.is_some_and(|hint| hint.contains("--data")));
    }
}
