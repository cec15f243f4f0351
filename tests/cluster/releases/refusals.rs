//! Data that no longer fits is refused with the way out, and stays as it is, so that its own release can still use it.

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::hello::ConnectionRefusal;

use super::vectors::first_hello;
use super::{BACKUPS, DATA, Release};
use crate::support::{Received, TestCluster, configuration};

/// Every command that opens one of the release's data directories refuses it.
pub(super) fn check_data(release: &Release) {
    let scratch = release.unpack(DATA);
    let before = scratch.content();
    for line in [
        "node --id n1",
        "up --detach --port 0",
        "node disk check data/n1",
        "log all --offline data/n1",
        "backup recover collect --data data/n1 salvage --yes",
        "backup recover --data data --into recovered --yes",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        scratch.refused(&words, 2, &["The data is unchanged", "`drachma backup`", "`drachma backup restore`"]);
        assert!(scratch.content() == before, "`{line}` has changed a file");
    }
}

#[test]
fn a_client_of_0_4_0_is_told_to_upgrade() {
    let cluster = TestCluster::start("old_client", &configuration(1, &[&[1], &[1]]));
    let mut connection = cluster.raw_connection(NodeId(1));
    connection.send_bytes(&first_hello(&Release::of("0.4.0")));
    let Received::Goodbye(goodbye) = connection.receive() else { panic!("the client is not refused") };
    assert!(
        goodbye.refusal == ConnectionRefusal::Version && goodbye.text.contains("upgrade the caller"),
        "{goodbye:?}"
    );
}

#[test]
fn a_backup_of_0_3_0_is_refused_with_the_advice_to_restore_it_with_0_4_0() {
    let scratch = Release::old_backup("refused").unpack(BACKUPS);
    let before = scratch.content();
    for line in [
        "backup verify backup",
        "backup restore backup --prepare new.toml",
        "backup restore backup --into standby --standby",
        "changes --backup backup",
        "ledger export books --backup backup",
        "access export --backup backup",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        scratch.refused(&words, 2, &["written by Drachma 0.3.0 or earlier", "Restore it with 0.4.0"]);
        assert!(scratch.content() == before, "`{line}` has changed a file");
    }
}
