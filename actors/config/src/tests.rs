//! Tests configuration parsing and validation.

use std::time::Duration;

use drachma_actors::leader::PipelineLimits;
use drachma_protocol::ids::{AccountId, GroupId, NodeId};
use drachma_protocol::time::Span;

use super::{Fsync, Settings, shape};

const SMALL: &str = r#"[[node]]
id = "n1"
[[node]]
id = "n2"
[[node]]
id = "n3"
[[group]]
id = "g1"
nodes = ["n1", "n2", "n3"]
[data_set]
accounts = 30
initial_balance = 10
"#;

/// Parses `SMALL`, followed by `more`.
fn small(more: &str) -> Result<Settings, super::SettingsError> {
    Settings::parse(&format!("{SMALL}{more}"), "test.toml")
}

fn at(address: &str) -> super::OwnAddresses {
    super::OwnAddresses { address: Some(address.to_owned()), ..Default::default() }
}

#[test]
fn the_sample_is_three_groups_of_three_with_the_documented_defaults() {
    let sample = Settings::sample();
    assert_eq!(sample.nodes().len(), 9);
    assert_eq!(sample.node_address(NodeId(1)), Some("127.0.0.1:7101"));
    assert_eq!(sample.node_address(NodeId(9)), Some("127.0.0.1:7109"));
    assert_eq!(sample.group(GroupId(2)).unwrap().nodes, [NodeId(4), NodeId(5), NodeId(6)]);
    assert_eq!(sample.groups_of(NodeId(7)), [GroupId(3)]);
    let map = sample.shard_map();
    for account in [1, 9000, 9001, 10_001, 1 << 100] {
        assert!(map.owner_of(AccountId(account)).is_some(), "account {account} can be created");
    }
    assert_eq!((sample.accounts(), sample.initial_balance()), (9000, 10));
    assert!(sample.warnings().is_empty(), "{:?}", sample.warnings());
}

#[test]
fn scenarios_have_accounts_by_range() {
    let settings = Settings::by_range();
    let groups_of = |settings: &Settings| settings.groups().to_vec();
    assert_eq!(groups_of(&settings), groups_of(&Settings::sample()));
    let map = settings.shard_map();
    for (account, group) in [(1, 1), (3000, 1), (3001, 2), (6000, 2), (6001, 3), (9000, 3)] {
        assert_eq!(map.owner_of(AccountId(account)), Some(GroupId(group)), "account {account}");
    }
    assert_eq!(map.owner_of(AccountId(9001)), None);
    assert_eq!((settings.accounts(), settings.initial_balance()), (9000, 10));
    assert!(settings.warnings().is_empty(), "{:?}", settings.warnings());
}

#[test]
fn the_sample_spells_out_the_default_values() {
    let bare = small("").unwrap();
    let sample = Settings::sample();
    assert_eq!(bare.timers().heartbeat, sample.timers().heartbeat);
    assert_eq!(bare.timers().leader_timeout, Span::from_millis(250));
    assert_eq!(bare.timers().deadline, sample.timers().deadline);
    assert_eq!(bare.limits(), sample.limits());
    assert_eq!(bare.log(), sample.log());
    let config = bare.node_config(NodeId(1), "data/n1".into()).unwrap();
    assert_eq!(config.storage.fsync, Fsync::Always);
    assert_eq!(config.storage.segment_bytes, 16 << 20);
    assert_eq!(config.storage.snapshot_every_bytes, 256 << 20);
    assert_eq!(bare.data_dir(), std::path::Path::new("data"));
    assert!(bare.node_config(NodeId(4), "data/n4".into()).is_none());
}

#[test]
fn the_example_clusters_parse_without_warnings() {
    for (file, text, nodes, groups) in [
        ("4x5.toml", include_str!("../../../examples/clusters/4x5.toml"), 20, 4),
        ("1x3.toml", include_str!("../../../examples/clusters/1x3.toml"), 3, 1),
        ("1x1.toml", include_str!("../../../examples/clusters/1x1.toml"), 1, 1),
    ] {
        let settings = Settings::parse(text, file).unwrap();
        assert_eq!((settings.nodes().len(), settings.groups().len()), (nodes, groups), "{file}");
        assert!(settings.warnings().is_empty(), "{file}: {:?}", settings.warnings());
    }
}

#[test]
fn every_bad_input_is_refused_with_file_line_and_column() {
    let at = |row: usize| SMALL.lines().count() + row;
    for (more, line, column, part) in [
        ("[clutser]\n", at(1), 2, "unknown field `clutser`, expected one of `cluster`"),
        ("[timers]\nhartbeat = \"1s\"\n", at(2), 1, "unknown field `hartbeat`, expected one of `heartbeat`"),
        ("[timers]\nheartbeat = 50\n", at(2), 13, "expected a string"),
        ("[timers]\nheartbeat = \"50\"\n", at(2), 13, "a whole number with a unit"),
        ("[timers]\nheartbeat = \"11s\"\n", at(2), 13, "must be 1ms to 10s"),
        ("[timers]\nheartbeat = \"100ms\"\n", at(2), 13, "must be below a third of leader_timeout (250ms)"),
        ("[timers]\nleader_timeout = \"150ms\"\n", at(2), 18, "heartbeat (75ms) must be below a third"),
        ("[timers]\ndeadline = \"0s\"\n", at(2), 12, "must be 1ms to 1h"),
        ("[storage]\nfsync = \"sometimes\"\n", at(2), 9, "`always`, `never` or `interval:10ms`"),
        ("[storage]\nfsync = \"interval:0ms\"\n", at(2), 9, "1ms to 10s"),
        ("[storage]\nsegment_bytes = 1000\n", at(2), 17, "must be 1048576 to 1073741824"),
        ("[storage]\nsegment_bytes = -1\n", at(2), 17, "expected a whole number from 0"),
        ("[storage]\nscrub_every = \"0s\"\n", at(2), 15, "must be 1s to 364d"),
        ("[storage]\nsnapshot_every_bytes = 1000\n", at(2), 24, "must be 1048576 to 1125899906842624"),
        ("[limits]\nsessions = 100000\n", at(2), 1, "`sessions` no longer exists; remove this line"),
        ("[limits]\nwaiting = 0\n", at(2), 11, "must be 1 to 1048576"),
        ("[limits]\nsession_lifetime = \"1h\"\n", at(2), 1, "`session_lifetime` no longer exists"),
        ("[log]\nformat = \"xml\"\n", at(2), 10, "must be `text` or `json`"),
        ("[log]\nlevel = \"a=b=c\"\n", at(2), 9, "error, warn, info"),
        ("[[node]]\nid = \"n4\"\naddress = \"0.0.0.0:1\"\n", at(3), 11, "is a wildcard"),
        ("[metrics]\naddress = \"9100\"\n", at(2), 11, "host:port"),
        ("[metrics]\naddress = \"a:65535\"\n", at(2), 11, "n2 would serve its metrics at port 65536"),
        ("[metrics]\naddress = \"127.0.0.1:7100\"\n", at(2), 11, "n2 would serve its metrics where n1 listens"),
        ("[cluster]\nname = \"a b\"\n", at(2), 8, "1 to 64 letters"),
        ("[cluster]\nbase_port = 0\n", at(2), 13, "must be 1 to 65535"),
        ("[cluster]\nbase_port = 65534\n", 6, 6, "n3 would have port 65536"),
        ("[cluster]\nlisten = \"localhost\"\n", at(2), 10, "an IP address without a port"),
        ("[[node]]\nid = \"n2\"\naddress = \"127.0.0.1:1\"\n", at(2), 6, "n2 is defined twice"),
        (
            "[[node]]\nid = \"n4\"\naddress = \"127.0.0.1:7101\"\n",
            at(3),
            11,
            "n4 has the same address as n1: 127.0.0.1:7101",
        ),
        ("[[node]]\nid = \"n0\"\n", at(2), 6, "numbered from 1"),
        ("[[node]]\nid = \"x4\"\n", at(2), 6, "expected an id such as n1, got `x4`"),
        ("[[node]]\nid = \"n4\"\naddress = \"nowhere\"\n", at(3), 11, "host:port"),
        ("[[node]]\nname = \"n4\"\n", at(2), 1, "unknown field `name`, expected one of `id`, `address`, `zone`"),
        ("[[node]]\naddress = \"h:1\"\n", at(1), 1, "missing field `id`"),
        ("[[group]]\nid = \"g2\"\nnodes = [\"n1\", \"n5\"]\n", at(3), 16, "g2 lists n5, but there is no [[node]]"),
        ("[[group]]\nid = \"g2\"\nnodes = [\"n1\", \"n1\"]\n", at(3), 16, "g2 lists n1 twice"),
        ("[[group]]\nid = \"g2\"\nnodes = []\n", at(3), 9, "must have 1 to 7 nodes"),
        ("[[group]]\nid = \"g1\"\nnodes = [\"n1\"]\n", at(2), 6, "g1 is defined twice"),
        ("[[group]]\nid = \"g0\"\nnodes = [\"n1\"]\n", at(2), 6, "g0 is reserved for the placement service"),
        ("[[group]]\nid = \"g65535\"\nnodes = [\"n1\"]\n", at(2), 6, "numbered from g1 to g65534"),
        ("[placement]\nmode = \"random\"\n", at(2), 8, "must be `range` or `hash`"),
        ("[placement]\nshards = 4097\n", at(2), 10, "must be 1 to 4096"),
        ("[placement]\nmode = \"range\"\nshards = 31\n", at(3), 10, "30 accounts cannot be divided over 31 shards"),
        ("[placement]\nlocality_bits = 128\n", at(2), 17, "must be 0 to 127"),
        ("[placement]\nmode = \"range\"\nlocality_bits = 1\n", at(3), 17, "takes no locality_bits"),
        ("[placement]\nmode = \"hash\"\nranges = []\n", at(3), 10, "takes no ranges"),
        ("[placement]\nshards_file = \"missing.csv\"\n", at(2), 15, "shards_file missing.csv"),
        ("[placement]\nranges = [{ first = 1, last = 30, group = \"g7\" }]\n", at(2), 11, "g7 owns 1 to 30"),
        ("[placement]\nranges = [{ first = 9, last = 3, group = \"g1\" }]\n", at(2), 11, "invalid range"),
        ("this is no toml\n", at(1), 6, ""),
    ] {
        let error = small(more).expect_err(more);
        assert_eq!((error.at, error.origin.as_str()), (Some((line, column)), "test.toml"), "{more}: {error}");
        assert!(error.message.contains(part), "{more}: {error}");
        assert!(error.to_string().starts_with(&format!("test.toml:{line}:{column}: ")), "{error}");
    }
}

#[test]
fn any_account_can_be_created_unless_there_are_ranges() {
    let owner = |more: &str| small(more).unwrap().shard_map().owner_of(AccountId(31));
    assert_eq!(owner(""), Some(GroupId(1)));
    assert_eq!(owner("[placement]\nshards = 2\n"), Some(GroupId(1)));
    assert_eq!(owner("[placement]\nmode = \"range\"\n"), None);
    assert_eq!(owner("[placement]\nranges = [{ first = 1, last = 30, group = \"g1\" }]\n"), None);
}

#[test]
fn the_default_shard_count_does_not_change_which_group_owns_an_account() {
    let settings = |groups: u16, accounts: u64, more: &str| {
        let mut text = format!("[[node]]\nid = \"n1\"\n[data_set]\naccounts = {accounts}\n[placement]\n{more}");
        for group in 1..=groups {
            text += &format!("[[group]]\nid = \"g{group}\"\nnodes = [\"n1\"]\n");
        }
        Settings::parse(&text, "a").unwrap().shard_map()
    };
    for (groups, accounts, hash, range) in [(1, 30, 64, 30), (3, 9000, 64, 66), (3, 10, 64, 9), (64, 64, 64, 64)] {
        assert_eq!(settings(groups, accounts, "").owners.len(), hash);
        let map = settings(groups, accounts, "mode = \"range\"\n");
        assert_eq!(map.owners.len(), range);
        let few = settings(groups, accounts, &format!("mode = \"range\"\nshards = {groups}\n"));
        for account in (1..=u128::from(accounts)).map(AccountId) {
            assert_eq!(map.owner_of(account), few.owner_of(account), "{account} of {accounts} in {groups} groups");
        }
    }
}

#[test]
fn ranges_that_overlap_or_leave_accounts_out_are_refused() {
    let ranges = |text: &str| small(&format!("[placement]\nranges = [{text}]\n")).map(|_| ()).unwrap_err().to_string();
    let overlap = ranges("{ first = 1, last = 20, group = \"g1\" }, { first = 20, last = 30, group = \"g1\" }");
    assert!(overlap.contains("20 to 30 overlaps 1 to 20"), "{overlap}");
    let gap = ranges("{ first = 21, last = 40, group = \"g1\" }, { first = 1, last = 19, group = \"g1\" }");
    assert!(gap.contains("no range contains account 20"), "{gap}");
    let big =
        small(&format!("[placement]\nranges = [{{ first = 1, last = \"{}\", group = \"g1\" }}]\n", u128::MAX - 4096));
    assert_eq!(big.unwrap().shard_map().owner_of(AccountId(1 << 100)), Some(GroupId(1)));
}

#[test]
fn a_configuration_without_nodes_or_groups_is_refused() {
    assert!(Settings::parse("", "a").unwrap_err().to_string().contains("at least one [[node]]"));
    assert!(
        Settings::parse("[[node]]\nid = \"n1\"\n", "a").unwrap_err().to_string().contains("at least one [[group]]")
    );
}

#[test]
fn the_limits_hold_and_one_past_them_is_refused() {
    let cluster = |nodes: usize, groups: usize, members: usize| {
        let mut text = "[cluster]\nbase_port = 1000\n[placement]\nmode = \"hash\"\n".to_owned();
        for n in 1..=nodes {
            text += &format!("[[node]]\nid = \"n{n}\"\n");
        }
        let members: Vec<String> = (1..=members).map(|n| format!("\"n{n}\"")).collect();
        for g in 1..=groups {
            text += &format!("[[group]]\nid = \"g{g}\"\nnodes = [{}]\n", members.join(","));
        }
        Settings::parse(&text, "a")
    };
    assert!(cluster(1000, 1, 3).is_ok());
    assert!(cluster(1001, 1, 3).unwrap_err().message.contains("at most 1000"));
    assert!(cluster(7, 1, 7).is_ok());
    assert!(cluster(8, 1, 8).unwrap_err().message.contains("must have 1 to 7 nodes"));
    assert!(cluster(1, 64, 1).is_ok());
    assert!(cluster(1, 65, 1).unwrap_err().message.contains("more than 64 groups"));
    let hash = |shards: u32| small(&format!("[placement]\nmode = \"hash\"\nshards = {shards}\n"));
    assert_eq!(hash(4096).unwrap().shard_map().owners.len(), 4096);
    assert!(hash(4097).is_err());
}

#[test]
fn risky_settings_get_a_warning() {
    let warned = |more: &str, part: &str| {
        let settings = small(more).unwrap();
        assert!(settings.warnings().iter().any(|w| w.contains(part)), "{more}: {:?}", settings.warnings());
    };
    warned("[[group]]\nid = \"g2\"\nnodes = [\"n1\", \"n2\"]\n", "g2 has 2 replicas");
    let spare = small("[[node]]\nid = \"n4\"\n[placement]\nnodes = [\"n1\"]\n").unwrap();
    assert!(spare.warnings().is_empty() && spare.layout_warnings() == ["n4 has no replica of any group"]);
    warned("[tls]\nmode = \"off\"\n[cluster]\nlisten = \"0.0.0.0\"\n", "listens on 0.0.0.0:7101");
    warned("[[node]]\nid = \"n4\"\naddress = \"10.0.0.1:7104\"\n[tls]\nmode = \"both\"\n", "listens on 10.0.0.1:7104");
    assert!(small("[cluster]\nlisten = \"::1\"\n").unwrap().warnings().is_empty());
}

#[test]
fn plain_connections_beyond_loopback_must_be_asked_for() {
    for wide in ["[cluster]\nlisten = \"10.0.0.1\"\n", "[metrics]\naddress = \"0.0.0.0:9100\"\n"] {
        assert!(small(wide).unwrap_err().message.contains("without TLS"));
        let secure = small(&format!("{wide}[tls]\n")).unwrap();
        assert_eq!((secure.tls_mode().name(), secure.warnings().len()), ("required", 0));
        assert!(
            secure
                .clone()
                .for_existing_cluster(
                    secure.cluster_id(),
                    &secure.bootstrap_toml(),
                    secure.cluster_map().clone(),
                    "data/n1"
                )
                .is_ok()
        );
    }
    for wrong in ["mode = \"on\"", "domain = \"*.a\"", "domain = \"10.0.0.1\"", "domain = \"\"", "key = 1"] {
        assert!(small(&format!("[tls]\n{wrong}\n")).unwrap_err().at.is_some(), "{wrong}");
    }
}

#[test]
fn a_wildcard_is_listened_on_and_not_connected_to() {
    let settings = small("[tls]\nmode = \"off\"\n[cluster]\nlisten = \"0.0.0.0\"\n").unwrap();
    assert_eq!(settings.node_address(NodeId(2)), Some("127.0.0.1:7102"));
    assert_eq!(settings.node_config(NodeId(2), "d".into()).unwrap().listen, "0.0.0.0:7102");
    let six = small("[cluster]\nlisten = \"::1\"\n").unwrap();
    assert_eq!(six.node_config(NodeId(2), "d".into()).unwrap().listen, "[::1]:7102");
}

#[test]
fn the_shape_covers_exactly_the_immutable_settings() {
    let base = small("").unwrap();
    for allowed in [
        "[cluster]\nbase_port = 8000\n",
        "[tls]\nmode = \"off\"\n[cluster]\nlisten = \"0.0.0.0\"\n",
        "[cluster]\ndata_dir = \"elsewhere\"\n",
        "[timers]\nheartbeat = \"20ms\"\n",
        "[storage]\nfsync = \"never\"\nsegment_bytes = 1048576\nsnapshot_every_bytes = 2097152\nscrub_every = \"90m\"\n",
        "[limits]\naccounts = 7\nkey_bytes = 8\nkey_change_bytes = 9\nkey_change_seconds = 10\n",
        "[log]\nlevel = \"debug\"\n",
        "[metrics]\naddress = \"127.0.0.1:9100\"\n",
        "[placement]\nshards = 64\nlocality_bits = 0\n",
    ] {
        assert_eq!(small(allowed).unwrap().shape(), base.shape(), "{allowed}");
    }
    for changed in [
        "[cluster]\nname = \"other\"\n",
        "[[node]]\nid = \"n4\"\n",
        "[[group]]\nid = \"g2\"\nnodes = [\"n1\"]\n",
        "[placement]\nshards = 2\n",
        "[placement]\nlocality_bits = 1\n",
        "[placement]\nmode = \"range\"\n",
        "[limits]\nwaiting = 5\n",
        "[limits]\nin_doubt_per_group = 5\n",
    ] {
        assert_ne!(small(changed).unwrap().shape(), base.shape(), "{changed}");
    }
    let reordered = "[data_set]\ninitial_balance = 10\naccounts = 30\n[[node]]\nid = \"n3\"\n[[node]]\nid = \"n1\"\n\
        [[node]]\nid = \"n2\"\n[[group]]\nid = \"g1\"\nnodes = [\"n1\", \"n2\", \"n3\"]\n";
    assert_eq!(Settings::parse(reordered, "b").unwrap().shape(), base.shape());
}

#[test]
fn groups_have_their_own_threads_from_four_cores_on_unless_that_is_set() {
    let by_cores = |more: &str| {
        let written = small(more).unwrap().to_toml();
        assert_eq!(written.contains("thread_per_group"), !more.is_empty(), "earlier versions refuse the key");
        let config = Settings::parse(&written, "written").unwrap().node_config(NodeId(1), "data/n1".into()).unwrap();
        [3, 4].map(|cores| config.has_thread_per_group(cores))
    };
    assert_eq!(by_cores(""), [false, true]);
    assert_eq!(by_cores("[limits]\nthread_per_group = true\n"), [true; 2]);
    assert_eq!(by_cores("[limits]\nthread_per_group = false\n"), [false; 2]);
}

#[test]
fn small_tables_are_only_for_tests() {
    let parts = |settings: &Settings| settings.node_config(NodeId(1), "data/n1".into()).unwrap().table_parts;
    assert_eq!(parts(&small("[chaos]\nsmall_tables = false\n").unwrap()), 1024);
    assert!(small("[chaos]\nsmall_tables = true\n").unwrap_err().message.contains("`allowed = true`"));
    let written = small("[chaos]\nallowed = true\nsmall_tables = true\n").unwrap().to_toml();
    assert_eq!(parts(&Settings::parse(&written, "written").unwrap()), 1);
}

#[test]
fn the_switches_for_measurements_need_chaos_and_are_written_only_if_set() {
    let default = PipelineLimits::default();
    for (line, pipeline, link_delay) in [
        ("batching = false", PipelineLimits { entry_commands: 1, ..default }, Span(0)),
        ("pipelining = false", PipelineLimits { window_slots: 1, ..default }, Span(0)),
        ("link_delay = \"5ms\"", default, Span::from_millis(5)),
    ] {
        assert!(small(&format!("[chaos]\n{line}\n")).unwrap_err().message.contains("`allowed = true`"), "{line}");
        let written = small(&format!("[chaos]\nallowed = true\n{line}\n")).unwrap().to_toml();
        assert!(written.contains(&format!("[chaos]\nallowed = true\n{line}\n")), "{written}");
        let config = |settings: Settings| settings.node_config(NodeId(1), "data/n1".into()).unwrap();
        let own = config(Settings::parse(&written, "written").unwrap());
        assert_eq!((own.pipeline, own.link_delay), (pipeline, link_delay));
        let joined = config(Settings::adopted(&written, "written").unwrap());
        assert_eq!((joined.pipeline, joined.link_delay), (default, Span(0)));
    }
    let plain = small("[chaos]\nallowed = true\nbatching = true\npipelining = true\n").unwrap().to_toml();
    assert!(["batching", "pipelining", "link_delay"].iter().all(|key| !plain.contains(key)), "{plain}");
    let too_long = small("[chaos]\nallowed = true\nlink_delay = \"2s\"\n").unwrap_err();
    assert!(too_long.message.ends_with("to 1s, got 2s"), "{too_long}");
}

/// Data directories keep this text, so it must always be read with the same meaning.
#[test]
fn the_bootstrap_record_of_a_cluster_means_the_same_in_every_version() {
    let bootstrap = "[cluster]\nname = \"old\"\n\n[[node]]\nid = \"n1\"\naddress = \"127.0.0.1:7101\"\n\n\
        [[group]]\nid = \"g1\"\nnodes = [\"n1\"]\n\n[[group]]\nid = \"g2\"\nnodes = [\"n1\"]\n\n\
        [placement]\nnodes = [\"n1\"]\nmode = \"hash\"\nshards = 5\nlocality_bits = 3\n\n\
        [data_set]\naccounts = 7\ninitial_balance = \"10\"\n\n\
        [limits]\nwaiting = 1\nin_doubt_per_group = 4\n";
    let settings = Settings::parse(bootstrap, "data/n1").unwrap();
    assert_eq!(settings.bootstrap_toml(), bootstrap);
    assert_eq!(settings.shard_map().owners, [1, 1, 1, 2, 2].map(GroupId));
    assert_eq!(
        settings.shape(),
        "cluster old\nnode n1\nplacement group g0 of n1\ngroup g1 of n1\ngroup g2 of n1\n\
         placement by hash, 5 shards, 3 locality bits\n\
         data set of 7 accounts with 10 each\nlimit waiting 1\nlimit in_doubt_per_group 4\n"
    );
}

#[test]
fn a_changed_shape_is_reported_line_by_line() {
    let was = small("").unwrap().shape();
    let is = small("[limits]\nwaiting = 5\n").unwrap().shape();
    assert_eq!(shape::difference(&was, &is), "  - limit waiting 65536\n  + limit waiting 5\n");
    assert_eq!(shape::difference(&was, &was), "");
}

#[test]
fn settings_survive_being_written_and_read_again() {
    for more in [
        "[tls]\nmode = \"both\"\ndir = \"keys\"\ndomain = \"a.b\"\n",
        "[tls]\n[cluster]\nname = \"x.y\"\nid = \"2a\"\nlisten = \"0.0.0.0\"\ndata_dir = \"a \\\"b\\\"\"\n",
        "[placement]\nmode = \"hash\"\nshards = 7\nlocality_bits = 5\n",
        "[storage]\nfsync = \"interval:10ms\"\n[log]\nlevel = \"debug\"\nformat = \"json\"\n",
        "[timers]\nheartbeat = \"1500us\"\ndeadline = \"90s\"\nstart_wait = \"0s\"\n",
        "[limits]\naccounts = 7\nkey_bytes = 8\nkey_change_bytes = 9\nkey_change_seconds = 10\n",
    ] {
        let settings = small(more).unwrap();
        let again = Settings::parse(&settings.to_toml(), "again").unwrap_or_else(|error| panic!("{more}: {error}"));
        assert_eq!(again.to_toml(), settings.to_toml());
        let bootstrapped = Settings::parse(&settings.bootstrap_toml(), "founding").unwrap();
        assert_eq!(bootstrapped.shape(), settings.shape());
        assert_eq!(again.shape(), settings.shape());
        assert_eq!(again.log(), settings.log());
        let config_of = |s: &Settings| format!("{:?}", s.node_config(NodeId(1), "d".into()));
        assert_eq!(config_of(&again), config_of(&settings));
    }
}

#[test]
fn changing_ports_keeps_the_shape() {
    let base = small("[tls]\nmode = \"off\"\n[cluster]\nlisten = \"0.0.0.0\"\n").unwrap();
    let moved = base.clone().with_ports(vec![(NodeId(2), "127.0.0.1:9999".to_owned())]);
    assert_eq!(moved.node_address(NodeId(2)), Some("127.0.0.1:9999"));
    assert_eq!(moved.node_address(NodeId(1)), Some("127.0.0.1:7101"));
    assert_eq!(moved.node_config(NodeId(2), "d".into()).unwrap().listen, "127.0.0.1:9999");
    assert_eq!(moved.shape(), base.shape());
}

#[test]
fn a_missing_file_is_named() {
    let error = Settings::load(Some(std::path::Path::new("/nowhere/cluster.toml"))).unwrap_err();
    assert!(error.to_string().starts_with("/nowhere/cluster.toml: "), "{error}");
}

#[test]
fn spans_of_timers_are_microseconds() {
    let settings = small("[timers]\nheartbeat = \"1500us\"\n").unwrap();
    assert_eq!(settings.timers().heartbeat, Span(1500));
    assert_eq!(settings.timers().deadline, drachma_formats::units::span(Duration::from_secs(2)));
}

#[test]
fn a_group_of_two_may_have_a_witness() {
    let group = |text: &str| Settings::parse(&SMALL.replace("nodes = [\"n1\", \"n2\", \"n3\"]", text), "test.toml");
    let settings = group("nodes = [\"n1\", \"n3\"]\nwitness = \"n2\"").unwrap();
    let fact = &settings.cluster_map().groups[1];
    assert_eq!((&fact.founders[..], &fact.witnesses[..]), (&[1, 3, 2].map(NodeId)[..], &[NodeId(2)][..]));
    assert!(settings.warnings().is_empty() && settings.shape().contains("group g1 of n1 n3 and the witness n2"));
    assert_eq!(Settings::parse(&settings.to_toml(), "again").unwrap().cluster_map(), settings.cluster_map());
    for (text, error) in [
        ("nodes = [\"n1\"]\nwitness = \"n2\"", "must have 2 to 6 other nodes"),
        ("nodes = [\"n1\", \"n2\"]\nwitness = \"n2\"", "lists n2 twice"),
        ("nodes = [\"n1\", \"n2\"]\nwitness = \"n4\"", "no [[node]] with that id"),
    ] {
        assert!(group(text).unwrap_err().message.contains(error), "{text}");
    }
}

#[test]
fn the_map_supplies_nodes_and_groups_and_an_export_describes_them() {
    use drachma_protocol::ids::{DirectoryId, ReplicaId};
    use drachma_protocol::placement::cluster::ClusterOrder;
    let first = small("").unwrap();
    let mut map = first.cluster_map().clone();
    for fact in &mut map.groups {
        fact.version = ReplicaId(9);
        fact.voters = [1, 2, 10].map(NodeId).into();
    }
    map.order(ClusterOrder::RemoveNode(NodeId(3)));
    map.order(ClusterOrder::Join((NodeId(10), "127.0.0.1:7103".to_owned(), DirectoryId(1))));
    let join = |settings: Settings| {
        settings.for_existing_cluster(first.cluster_id(), &first.bootstrap_toml(), map.clone(), "data").unwrap()
    };
    let joined = join(first.clone());
    assert_eq!((joined.node_address(NodeId(3)), joined.node_address(NodeId(10))), (None, Some("127.0.0.1:7103")));
    assert_eq!((joined.groups_of(NodeId(10)), joined.bootstrap_toml()), (vec![GroupId(1)], first.bootstrap_toml()));
    assert_eq!(joined.warnings(), [""; 0]);

    let exported = join(Settings::parse(&joined.export(), "exported").unwrap());
    assert_eq!((exported.nodes(), exported.shape()), (joined.nodes(), first.shape()));
    assert_eq!(exported.warnings(), [""; 0]);
    assert!(Settings::adopted(&exported.to_toml(), "a node").unwrap().listed_address(NodeId(1)).is_none());
    let exposed = joined.of_node(NodeId(10), &at("10.0.0.1:7000")).unwrap_err();
    assert!(exposed.message.contains("without TLS"), "{exposed}");
}

#[test]
fn an_export_has_read_only_members_and_a_configuration_says_which_are_missing() {
    let first = small("[[node]]\nid = \"n4\"\n").unwrap();
    let mut map = first.cluster_map().clone();
    map.groups[1].read_only.push(NodeId(4));
    let join = |settings: &Settings, map| {
        settings.clone().for_existing_cluster(first.cluster_id(), &first.bootstrap_toml(), map, "d").unwrap()
    };
    let text = join(&first, map.clone()).export();
    assert!(text.contains("read_only = [\"n4\"]"), "{text}");
    let exported = Settings::parse(&text, "exported").unwrap();
    assert_eq!((exported.warnings().len(), exported.cluster_map()), (0, first.cluster_map()));
    assert_eq!(join(&exported, map).warnings(), [""; 0]);
    assert!(join(&exported, first.cluster_map().clone()).warnings()[0].contains("group member add g1 n4 --read-only"));
    assert!(Settings::parse(&text.replace("[\"n4\"]", "[\"n1\"]"), "a").unwrap_err().message.contains("n1 twice"));
}

#[test]
fn metrics_have_one_port_on_every_host_unless_nodes_share_one() {
    let port_of_n5 = |n4: &str, n5: &str| {
        let nodes = format!("[[node]]\nid = 'n4'\naddress = '{n4}'\n[[node]]\nid = 'n5'\naddress = '{n5}'\n");
        small(&format!("{nodes}[tls]\n[metrics]\naddress = '0.0.0.0:9100'\n"))
            .unwrap()
            .metrics_address(NodeId(5))
            .unwrap()
    };
    assert_eq!(port_of_n5("a:7101", "b:7101"), "0.0.0.0:9100");
    assert_eq!(port_of_n5("a:7101", "a:7102"), "0.0.0.0:9104");
    assert_eq!(port_of_n5("a:7101", "[::1]:7101"), "0.0.0.0:9104");
}

#[test]
fn a_node_that_takes_the_address_of_another_still_has_valid_settings_for_joiners() {
    let moved = small("").unwrap().of_node(NodeId(1), &at("127.0.0.1:7102")).unwrap();
    let config = moved.node_config(NodeId(1), "d".into()).unwrap();
    assert_eq!(config.listen, "127.0.0.1:7102");
    assert!(Settings::adopted(&config.settings, "n1").is_ok() && Settings::parse(&config.bootstrap, "n1").is_ok());
}

/// The sample, with these zones for n1, n2 and so on.
fn zoned(zones: &str) -> String {
    (1..).zip(zones.chars()).fold(super::SAMPLE.to_owned(), |text, (node, zone)| {
        text.replace(&format!("id = \"n{node}\"\n"), &format!("id = \"n{node}\"\nzone = \"{zone}\"\n"))
    })
}

fn placement_nodes(settings: &Settings) -> Vec<u16> {
    settings.cluster_map().placement_group().unwrap().voters.iter().map(|node| node.0).collect()
}

#[test]
fn the_placement_group_is_bootstrapped_by_zones_and_stays_where_it_was_bootstrapped() {
    let plain = Settings::sample();
    let spread = Settings::parse(&zoned("abcabcabc"), "a").unwrap();
    assert_eq!([&plain, &spread].map(placement_nodes), [[3, 6, 9], [3, 5, 7]]);
    assert_eq!((spread.groups().len(), spread.warnings().len()), (3, 0));
    assert_ne!(plain.shape(), spread.shape(), "nodes that disagree on its founders refuse each other");

    let later = spread
        .for_existing_cluster(plain.cluster_id(), &plain.bootstrap_toml(), plain.cluster_map().clone(), "d")
        .unwrap();
    assert_eq!((later.bootstrap_toml(), later.warnings().len()), (plain.bootstrap_toml(), 0));
    assert_eq!(later.node_config(NodeId(2), "d".into()).unwrap().zone.as_deref(), Some("b"));

    assert_eq!(placement_nodes(&small("[placement]\nnodes = [\"n2\"]\n").unwrap()), [2]);
    assert!(small("[placement]\nnodes = [\"n4\"]\n").unwrap_err().message.contains("g0 lists n4, but"));
}

#[test]
fn zones_are_checked_and_exported() {
    let crowded = Settings::parse(&zoned("aababcabc"), "a").unwrap();
    assert!(matches!(
        &crowded.layout_warnings()[..],
        [one] if one.starts_with("g1 has a majority of its voters in zone `a`")
    ));
    assert_eq!(Settings::parse(&crowded.export(), "again").unwrap().cluster_map(), crowded.cluster_map());
    let error = Settings::parse(&zoned("a b"), "a").unwrap_err();
    assert!(error.at.is_some() && error.message.starts_with("a zone must have 1 to 64"), "{error}");
}

#[test]
fn the_preferred_zones_are_checked_and_reach_the_node() {
    let with = |zones: &str| {
        Settings::parse(
            &zoned("abcabcabc").replace("shards = 64", &format!("shards = 64\nleader_zones = {zones}")),
            "a",
        )
    };
    let settings = Settings::parse(&with("['b', 'x']").unwrap().to_toml(), "again").unwrap();
    assert_eq!(settings.node_config(NodeId(1), "d".into()).unwrap().leader_zones.unwrap(), ["b", "x"]);
    assert_eq!(settings.layout_warnings(), ["leader_zones names `x`, but no node is in that zone"]);
    assert_eq!(settings.bootstrap_toml(), with("[]").unwrap().bootstrap_toml(), "they may change later");
    assert!(with("['a b']").unwrap_err().message.starts_with("a zone must have"));
    assert!(with(&format!("{:?}", ["a"; 17])).unwrap_err().message.contains("at most 16"));
}

#[test]
fn fewer_than_eight_shards_for_each_group_get_a_warning() {
    let with = |shards| Settings::parse(&super::SAMPLE.replace("shards = 64", &format!("shards = {shards}")), "a");
    assert_eq!([3, 23, 24].map(|shards| with(shards).unwrap().layout_warnings().len()), [0, 1, 0]);
}

#[test]
fn a_log_filter_ignores_spans_and_empty_items() {
    let filter = |level| crate::LogSettings::filter(level).unwrap();
    assert_eq!(filter("info,[span{a=1}]=debug, audit=,"), filter("info,audit=trace"));
}
