//! A configuration means the same files in every working directory.

use std::fs;
use std::path::PathBuf;

use drachma_config::{Settings, TlsMode};
use drachma_protocol::ids::NodeId;

use crate::support::{ScratchDir, configuration};

/// Two directories: one has the configuration, and commands run in the other.
struct Places {
    home: ScratchDir,
    elsewhere: ScratchDir,
    config: String,
}

impl Places {
    fn new(more: &str) -> Places {
        let home = ScratchDir::new("home");
        let config = home.file("cluster.toml", &(configuration(1, &[&[1], &[1]]) + more));
        Places { home, elsewhere: ScratchDir::new("elsewhere"), config }
    }

    fn leave_behind(&self, file: &str) {
        let path = self.elsewhere.0.join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "x").unwrap();
    }

    /// Asserts that a command refuses, names `path` in both places, and creates nothing.
    #[track_caller]
    fn assert_refused(&self, line: &str, path: &str) {
        let before = self.elsewhere.content();
        let words: Vec<&str> = line.split(' ').chain(["--config", &self.config]).collect();
        let [present, former] = [&self.home, &self.elsewhere].map(|place| real(place).join(path).display().to_string());
        self.elsewhere.refused(&words, 2, &[&present, &former]);
        assert_eq!(fs::read_dir(&self.home.0).unwrap().count(), 1, "{line}");
        assert_eq!(self.elsewhere.content(), before, "{line}");
    }
}

fn real(directory: &ScratchDir) -> PathBuf {
    directory.0.canonicalize().unwrap()
}

const RELATIVE: &str = "[tls]\ndir = \"keys\"\n[http]\naddress = \"127.0.0.1:7100\"\ncertificate = \"web.pem\"\n";

#[test]
fn relative_paths_begin_at_the_configuration_also_through_a_link() {
    let Places { home, elsewhere, config } = &Places::new(RELATIVE);
    let link = elsewhere.0.join("link.toml");
    std::os::unix::fs::symlink(config, &link).unwrap();
    for file in [PathBuf::from(config), link] {
        let settings = Settings::load(Some(&file)).unwrap();
        // These are the settings that `--prepare` writes to another directory.
        let copy = elsewhere.0.join("copy.toml");
        fs::write(&copy, settings.clone().for_file(&copy).to_toml()).unwrap();
        for settings in [Settings::load(Some(&copy)).unwrap(), settings.clone().single().unwrap(), settings] {
            assert_eq!(settings.tls_mode(), TlsMode::Required);
            assert_eq!(settings.data_dir(), real(home).join("data"));
            assert_eq!(settings.tls_dir(settings.data_dir()), real(home).join("keys"));
            let node = settings.node_config(NodeId(1), PathBuf::new()).unwrap();
            assert_eq!(node.http.unwrap().certificate, Some(real(home).join("web.pem")));
        }
    }
}

#[test]
fn every_command_refuses_data_that_is_only_in_the_working_directory() {
    let places = Places::new("[tls]\n");
    places.leave_behind("data/n1/identity");
    let lines = [
        "up --detach",
        "up --detach --fresh --yes",
        "down",
        "node --id n1",
        "node start n1",
        "cluster init",
        "cluster config check",
        "access cert create",
        "balance 1",
    ];
    for line in lines {
        places.assert_refused(line, "data");
    }
    places.elsewhere.run_line(0, &format!("cluster config check --config {} --data other", places.config));
}

#[test]
fn certificates_and_standbys_that_are_left_behind_count_too() {
    for (more, file, path) in [
        ("[tls]\n", "data/tls/ca.key", "data"),
        ("[tls]\n", &*format!("data/{}/checkpoint", drachma_node::storage::RestoreDirectory::NAME), "data"),
        (RELATIVE, "keys/ca.key", "keys"),
        (RELATIVE, "web.pem", "web.pem"),
    ] {
        let places = Places::new(more);
        places.leave_behind(file);
        places.assert_refused("access cert create", path);
    }
}

#[test]
fn other_files_in_the_working_directory_are_ignored() {
    let places = Places::new("[tls]\n");
    places.leave_behind("data/sales.csv");
    let create = format!("access cert create --config {}", places.config);
    places.elsewhere.run_line(0, &create);
    assert!(places.home.0.join("data/tls/ca.key").exists());

    // Once the configuration's own place has as much, the other one belongs to another cluster.
    places.leave_behind("data/tls/ca.key");
    places.elsewhere.run_line(0, &format!("cluster config check --config {}", places.config));
}
