//! `kv list` and `kv watch`.

use std::io::{BufRead, BufReader};
use std::sync::mpsc;

use drachma_client::{Key, Operation, Put, Status, Transaction, Value, new_id};
use drachma_formats::bytes::to_hex;
use drachma_protocol::ids::GroupId;
use drachma_protocol::model::VALUE_LIMIT;
use serde_json::json;

use super::{key_of, rows, stdout_and_stderr, two_groups};
use crate::support::{KillOnDrop, TIMEOUT, TestCluster, configuration};

#[track_caller]
fn listed(cluster: &TestCluster, arguments: &[&str]) -> Vec<String> {
    let rows = rows(cluster, 0, &[&["kv", "list"], arguments].concat());
    assert!(rows.iter().all(|row| row["next"].is_null()), "{rows:?}");
    rows.iter().map(|row| row["key"].as_str().unwrap().to_owned()).collect()
}

fn put_all(cluster: &TestCluster, keys: &[impl AsRef<[u8]>], value: &[u8]) {
    let value = Value::new(value.to_vec()).unwrap();
    for keys in keys.chunks((1_000_000 / value.as_bytes().len()).min(500)) {
        let put = |key: &[u8]| Operation::Put(Put::new(Key::new(key.to_vec()).unwrap(), value.clone()));
        let transaction = Transaction::new(new_id(), Vec::new(), keys.iter().map(|key| put(key.as_ref())).collect());
        assert_eq!(cluster.block_on(cluster.client.transact(&transaction, None)).status, Status::Committed);
    }
}

#[test]
fn any_prefix_and_any_range_is_listed() {
    let cluster = two_groups("prefixes");
    cluster.assert_cli(0, "kv list", "No keys");
    // A ledger's internal keys are not the application's.
    cluster.run_cli(0, "ledger define EUR --number 978 --scale 2 --time-zone Europe/Berlin");
    let all =
        ["/app/a", "/app/b", "/web/c", "config", "config.d", "config/x", "config/y", "user:1", "user:2", "user:3"];
    put_all(&cluster, &all, b"v");
    for (arguments, expected) in [
        (&[][..], &all[..]),
        (&[""], &all),
        (&["user:"], &all[7..]),
        (&["user:", "--to", "user;"], &all[7..]),
        (&["/app/", "--to", "/app0"], &all[..2]),
        (&["config"], &all[3..7]),
        (&["config/"], &all[5..7]),
        (&["config/x"], &all[5..6]),
        (&["/web/", "--to", "user:2"], &all[2..8]),
        (&["--to", "config"], &all[..3]),
    ] {
        assert_eq!(listed(&cluster, arguments), expected, "{arguments:?}");
    }
    assert_eq!(cluster.run_cli(0, "kv scan user:"), cluster.run_cli(0, "kv list user:"));
    let empty = stdout_and_stderr(&cluster, 0, &["kv", "list", "users"]);
    assert_eq!(empty, (String::new(), "No keys begin with users\n".to_owned()));
    cluster.assert_cli(2, "kv list user:*", "try `drachma kv list user:`");
    put_all(&cluster, &["user:*"], b"v");
    assert_eq!(listed(&cluster, &["user:*"]), ["user:*"]);

    for level in ["all", "session", "any"] {
        assert_eq!(listed(&cluster, &["config/", "--level", level]), all[5..7]);
        assert_eq!(listed(&cluster, &["config/x", "--level", level]), all[5..6]);
        cluster.assert_cli(2, &format!("kv list config --level {level}"), "add `--level linearizable`");
    }
}

#[test]
fn a_list_follows_all_pages_of_many_keys_and_of_large_values() {
    let cluster = two_groups("pages");
    let many: Vec<String> = (0..2100).map(|number| format!("many:{number:04}")).collect();
    put_all(&cluster, &many, b"v");
    assert_eq!(listed(&cluster, &["many:"]), many);
    assert_eq!(cluster.run_cli(0, "kv list many:").lines().count(), 1 + many.len(), "one header");
    let limited = rows(&cluster, 0, &["kv", "list", "many:", "--limit", "1500"]);
    let ends: Vec<_> = limited.iter().filter(|row| row["next"].is_string()).collect();
    assert_eq!((limited.len(), ends), (1500, vec![&limited[1499]]));
    assert_eq!(listed(&cluster, &["many:", "--from", limited[1499]["next"].as_str().unwrap()]), many[1500..]);

    let large: Vec<String> = (0..6).map(|number| format!("large/{number}")).collect();
    put_all(&cluster, &large, &[b'v'; VALUE_LIMIT]);
    for level in ["linearizable", "session"] {
        assert_eq!(listed(&cluster, &["large/", "--level", level]), large);
    }
    assert_eq!(cluster.block_on(cluster.client.keys().list("")).unwrap().len(), many.len() + large.len());
}

#[test]
fn a_limited_list_says_so_and_continues_from_any_key_also_after_a_move() {
    let cluster = two_groups("cursors");
    let keys: [&[u8]; 6] = [b"p\0", b"p\n", b"p 'b' $x", b"p/1", "p\u{202e}".as_bytes(), b"p\xff"];
    put_all(&cluster, &keys, b"v");
    put_all(&cluster, &["o", "q"], b"v");
    let mut arguments = vec!["kv", "list", "p", "--limit", "1"].into_iter().map(str::to_owned).collect::<Vec<_>>();
    let mut seen = Vec::new();
    loop {
        let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let row = rows(&cluster, 0, &words).remove(0);
        let err = stdout_and_stderr(&cluster, 0, &words).1;
        let key = row["key"].as_str().unwrap();
        seen.push(if row["hex"] == true { key.to_owned() } else { to_hex(key.as_bytes()) });
        let Some(next) = row["next"].as_str() else {
            assert_eq!(err, "");
            break;
        };
        assert_eq!(err, format!("The list is incomplete; continue with --from {next}\n"));
        arguments.splice(5.., ["--from".to_owned(), next.to_owned()]);
        if seen.len() == 2 {
            cluster.run_cli(0, "shard move all g2");
        }
    }
    assert_eq!(seen, keys.map(to_hex));
    assert_eq!(listed(&cluster, &["70ff", "--hex-keys"]), ["70ff"]);
    for cursor in ["p1", "0x", "0x71"] {
        cluster.assert_cli(2, &format!("kv list p --from {cursor}"), "not a cursor of this list");
    }
}

#[test]
fn a_list_fails_while_a_group_is_down_unless_it_needs_only_another() {
    let mut cluster = TestCluster::start("list-outage", &configuration(2, &[&[1], &[2]]));
    let [up, down] = [1, 2].map(|group| format!("{}/a", key_of(&cluster, GroupId(group), "k")));
    put_all(&cluster, &[&up], b"v");
    put_all(&cluster, &[&down], b"v");
    for node in cluster.members(GroupId(2)) {
        cluster.local.kill(node).unwrap();
    }
    let output = cluster.cli(&["kv", "list", "k", "--timeout", "1s"]);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(3), &b""[..]), "{output:?}");
    assert_eq!(listed(&cluster, &[&up]), [up]);
}

#[test]
fn a_watch_prints_the_present_keys_and_then_every_change() {
    let cluster = two_groups("watch");
    let revision = |line: &str| rows(&cluster, 0, &line.split(' ').collect::<Vec<_>>())[0]["revision"].clone();
    revision("kv put cfg:a old");
    let first = revision("kv put cfg:a 1");
    let mut watch = KillOnDrop(cluster.spawn("kv watch cfg: --output json"));
    let (sender, lines) = mpsc::channel();
    let output = BufReader::new(watch.0.stdout.take().unwrap());
    std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
    let next = || serde_json::from_str::<serde_json::Value>(&lines.recv_timeout(TIMEOUT).unwrap()).unwrap();
    assert_eq!(next(), json!({"key": "cfg:a", "value": "1", "revision": first}));

    revision("kv put other 1");
    let second = revision(&format!("kv put cfg:a 2 --if-revision {}", first.as_str().unwrap()));
    assert_eq!(next(), json!({"key": "cfg:a", "value": "2", "revision": second}));
    cluster.run_cli(0, "shard move all g2");
    let deletion = revision("kv del cfg:a");
    assert_eq!(next(), json!({"key": "cfg:a", "deleted": true, "revision": deletion}));
    let short = revision("kv put cfg:b 3 --ttl 50ms");
    let [put, expiry] = [next(), next()];
    assert!(put["revision"] == short && put["expires_at"].is_string(), "{put}");
    assert_eq!(expiry, json!({"key": "cfg:b", "deleted": true, "expired": true, "revision": expiry["revision"]}));
    assert!(expiry["revision"].as_str() > short.as_str());
}
