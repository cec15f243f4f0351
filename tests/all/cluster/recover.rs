//! `drachma recover` on real processes. `examples/recover.sh` covers several groups under load.

use std::path::Path;
use std::time::Duration;

use drachma::local::{LocalCluster, LocalOptions, data};
use drachma_client::{ChangeCursor, ChangeFilter, ChangesError, Client, CursorError};
use drachma_config::Settings;
use drachma_protocol::ids::NodeId;

use super::quarantine::poison;
use crate::rig::{BINARY, PATIENCE, Rig, configuration, content};

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The last line of the report in a directory.
fn summary(directory: &Path) -> serde_json::Value {
    let report = std::fs::read_to_string(directory.join("report.jsonl")).unwrap();
    serde_json::from_str(report.lines().last().unwrap()).unwrap()
}

#[test]
fn b17_one_command_recovers_a_group_from_one_disk_and_the_dead_do_not_return() {
    let mut rig = Rig::start("recover_one", &configuration(3, &[&[1, 2, 3]]).replace("\"g2\"", "\"g1\""));
    let (kept, lost) = ("transfer 1 2 3 --id a1", "transfer 1 2 4 --id a2");
    let (old_id, recover) = (rig.cluster.settings().cluster_id(), "recover --data data/n3 --into new");
    let cursor = |rig: &Rig| ChangeCursor::before(old_id, rig.block_on(rig.client.cut(None, Some(PATIENCE))).unwrap());
    rig.says(0, kept);
    // A follower only learns with the next entry that this one is chosen.
    let early = cursor(&rig);
    rig.says(0, "put greeting hello");
    rig.settled();
    rig.expect(2, &format!("{recover} --yes"), "stop all nodes");
    rig.cluster.stop(&NODES[2..]).unwrap();
    rig.says(0, lost);
    let late = cursor(&rig);
    rig.cluster.kill_all(&NODES[..2]).unwrap();
    NODES[..2].iter().for_each(|node| data::wipe(rig.cluster.data(), *node).unwrap());

    let (survivor, new) = (data::directory(rig.cluster.data(), NODES[2]), rig.scratch.0.join("new"));
    let files = || Vec::from_iter(content(&survivor).into_iter().filter(|(path, _)| !path.ends_with("lock")));
    let before = files();
    rig.expect(2, recover, "--yes");
    assert!(files() == before && !new.exists(), "a refusal changes nothing");

    rig.says(0, "recover collect --data data new --yes");
    assert!(files().into_iter().filter(|(path, _)| !path.ends_with("collected")).eq(before));
    for start in ["node --id n3", "up --detach"] {
        let words = Vec::from_iter(["--config", "data/cluster.toml"].into_iter().chain(start.split(' ')));
        rig.scratch.refused(&words, 2, &["must not start again", "docs/guides/recover.md"]);
    }
    rig.expect(2, "recover merge new", "NOT COLLECTED: n1, n2");
    let whole = std::fs::read(new.join("n3.salvage")).unwrap();
    let (rest, length) = whole.split_last_chunk().unwrap();
    let head = rest.len() - u64::from_be_bytes(*length) as usize;
    // A merge does not need every block, so the first case damages all of them.
    for places in [0..head, head + 20..head + 21, rest.len()..rest.len() + 1] {
        let mut bytes = whole.clone();
        places.step_by(32).for_each(|place| bytes[place] ^= 1);
        std::fs::write(new.join("n3.salvage"), bytes).unwrap();
        rig.expect(1, "recover merge new --yes", "n3.salvage is ");
    }
    assert!(!new.join("backup").exists());

    // It starts again over the remains of these runs, and of a restore that was killed.
    std::fs::create_dir_all(new.join("data.unfinished/n1/log")).unwrap();
    std::fs::copy(new.join("n3.salvage"), new.join("n1.salvage")).unwrap();
    rig.expect(2, &format!("{recover} --yes"), "may be outdated");
    std::fs::remove_file(new.join("n1.salvage")).unwrap();
    rig.expect(0, &format!("{recover} --yes"), "majority lost");
    assert!(summary(&new)["resend_from_us"].is_u64());
    let done = content(&new);
    rig.expect(0, &format!("{recover} --yes"), "the result of the earlier run");
    rig.expect(2, "recover merge new --yes", "an earlier merge");
    rig.expect(2, &format!("{recover} --yes --suspense 1=5"), "other data or options");
    std::fs::rename(new.join("data"), new.join("moved")).unwrap();
    rig.says(0, &format!("{recover} --yes"));
    std::fs::rename(new.join("moved"), new.join("data")).expect("no second cluster is founded");
    assert!(content(&new) == done, "nothing is overwritten");

    let settings = Settings::load(Some(&new.join("cluster.toml"))).unwrap();
    let options = LocalOptions { executable: Some(BINARY.into()), free_ports: false, owned: true };
    let cluster = LocalCluster::create(settings.clone(), settings.data_dir().to_owned(), options).unwrap();
    // The old one reserves the ports, which the new one has, too.
    let old = std::mem::replace(&mut rig.cluster, cluster);
    rig.cluster.join().unwrap();
    rig.start_all();
    rig.client = rig.connect(0, Some(PATIENCE));
    assert!(rig.block_on(Client::connect(old.client_options(Some(Duration::from_millis(500))))).is_err());
    assert_eq!(rig.says(0, "balance 2"), "13\n");
    rig.expect(0, "get greeting", "hello");
    for line in [kept, lost, lost, "audit"] {
        rig.says(0, line);
    }
    assert_eq!(rig.says(0, "balance 2"), "17\n");
    let open = |cursor| rig.block_on(rig.client.changes(cursor, ChangeFilter::ALL, None));
    assert!(open(early).is_ok());
    assert!(matches!(open(late), Err(ChangesError::Cursor(CursorError::Diverged(_)))));
}

#[test]
fn b18_a_recovery_keeps_everything_before_an_entry_that_panics() {
    let mut rig = Rig::start("recover_entry", &configuration(1, &[&[1], &[1]]));
    rig.says(0, "transfer 1 2 3 --id a1");
    rig.says(0, "backup earlier");
    rig.says(0, "transfer 1 1001 4 --id a2");
    rig.settled();
    rig.cluster.stop(&NODES[..1]).unwrap();
    let slot = poison(&rig);

    rig.expect(0, "recover collect --data data/n1 out --yes", &format!("slot {slot} of g1 on n1 cannot be applied"));
    rig.says(0, "recover merge out --backup earlier --yes");
    let groups = &summary(&rig.scratch.0.join("out"))["groups"];
    assert!(groups[0]["stopped_at"] == slot.0 && groups[1]["state"] == "healthy", "{groups}");
    let changes = rig.says(0, "changes --backup out/backup --output json");
    assert!([0xa1, 0xa2].iter().all(|id| changes.contains(&format!("{id:032x}"))), "{changes}");
}
