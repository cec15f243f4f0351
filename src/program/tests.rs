//! Command lines that the grammar accepts or refuses.

use std::time::Duration;

use super::scripts::Deadline;
use super::*;
use crate::cli::parsing::{parse, wants_json};
use drachma_protocol::model::Reason;

/// Parses a line, and checks it as far as that needs no cluster.
fn understand(line: &str) -> Result<(), Failure> {
    Cli::try_parse_from(std::iter::once("drachma").chain(line.split(' ')))?.command.task().map(drop)
}

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn valid_command_lines_parse_and_invalid_ones_are_usage_errors() {
    for line in [
        "up --detach --fresh",
        "up --fresh --yes",
        "up --single --port 0",
        "down",
        "node stop n1",
        "node fail n1,n2",
        "node start all",
        "cluster rolling-restart --binary new/drachma --dry-run",
        "cluster rolling-restart n1 n2,n3 --command restart-{node} --wait 1h --allow-downtime",
        "node start g1 --timeout 5s",
        "backup recover --data a --data b --into new --yes",
        "backup recover collect --data a --data b out",
        "backup recover merge out --backup b --key k --output json",
        "group member replace-disk n1 --discard --timeout 5s",
        "node disk check data/n1",
        "group member list",
        "group member add g1 n4 n5 --dry-run",
        "group member add g1 n4,n5 --read-only",
        "group member add g1 n4 --witness --even --detach",
        "group member remove g1 n2 n3",
        "group member replace n3 n10",
        "group member cancel g1",
        "group list",
        "group add g4 n10 n11 --witness n12 --rate 64MiB --dry-run",
        "group add g4 n10,n11,n12 --empty",
        "group remove g2 --longest-pause 1s",
        "group relocate g2 n7 n8 n9",
        "group claims g2 --dismiss n1,backup --reason forged --yes",
        "group resume g1",
        "node sync n3 --from n5",
        "log g1 --offline data/n1 --from 7 --limit 1",
        "node list",
        "node drain n3 n4 --to n10,n11",
        "node remove n3",
        "node --id n1 --data d",
        "node --id n1 --die-with-parent 7",
        "run a.csv b.csv --embedded --isolate-sets --clients 64 --deadline none --run-id x --expect f --step",
        "status --actors --output json",
        "cluster health --ignore disk_low",
        "cluster health --may-stop n1,n4",
        "leader",
        "leader move g1 n2 --timeout 1s --output json",
        "shard list --moving",
        "shard move s1 s3,s5-s9 g2 --rate 64MiB --longest-pause 100ms --detach",
        "shard pause s1 s2",
        "shard cancel all",
        "shard load shards.csv --dry-run",
        "shard balance --without g3 --rate 500KiB/s",
        "node ping --endpoints 127.0.0.1:1,127.0.0.1:2",
        "txn in-doubt",
        "performance",
        "cluster audit",
        "db",
        "db g1",
        "log n1 --from 5 --limit 10 --follow --txn ff",
        "log committed all",
        "account create 5 6 --code 3 --rule none",
        "account show 5",
        "balance 5 --level QUORUM",
        "balance 5 6",
        "transfer 1 2 3 --id ab --level ryw",
        "pay a b 3.00 --ledger EUR --name h --hold 30s",
        "pay a b --sweep --ledger EUR --name h --hold forever",
        "pay a,b c --up-to 3.00 --ledger EUR --name h",
        "account create 5 --rule always_zero",
        "account close a --ledger EUR",
        "account open a --ledger EUR",
        "ledger define EUR --scale 2",
        "ledger define EUR --number 978 --scale 2",
        "ledger list",
        "ledger trial-balance",
        "ledger trial-balance --ledger EUR",
        "account create a b --ledger EUR --rule no_credit_balance --no-history",
        "account list --ledger EUR --code 2",
        "account statement a --ledger EUR --dates effective --since 2026-11-01",
        "account move a,b g2 --ledger EUR",
        "balance a ~5 --ledger EUR --at yesterday",
        "account holds a --ledger EUR",
        "pay a b 1.00 --ledger EUR --name n --reference r --metadata a=b --effective-at 2020-01-01",
        "txn capture h 1.00 2.00 --name c",
        "txn release h --name r",
        "txn reverse p --full --name q --reference r",
        "txn cancel order-1",
        "txn cancel --name ab",
        "log all --txn order-1",
        "txn run a.csv --ledger EUR --column from=Payer --column ignore=3",
        "changes --from yesterday --follow --ledger EUR --account a --code 3 --keys k/",
        "changes --named --from now --follow --ledger EUR",
        "changes webhook --url https://a.example/b --secret-file s --cursor-file c --ledger EUR --account a --from now",
        "txn show --id ab",
        "txn cancel --id ab --account 1",
        "txn show --id ab --key a/b",
        "kv get a --level quorum --hex",
        "kv put a b --id ab",
        "kv put a -- -b",
        "kv del a --id ab",
        "kv append a b",
        "kv cas a b c --id ab",
        "kv cas a --absent c",
        "kv add a -5 --id ab",
        "kv scan a/b --to a/c --limit 1025",
        "kv list",
        "kv watch a --hex",
        "kv put a - --ttl 5s --if-absent",
        "kv put a -5 --if-revision 7",
        "kv del a --if-revision 7",
        "kv mget a b c",
        "kv mput a b c d --id ab",
        "kv swap a b --id ab",
        "txn run - --run-id ab --clients 8",
        "shell --keep-going --session s --level any --output json",
        "cluster config check --config x.toml",
        "bench run transfer --embedded --html a.html",
        "backup s3://b/p --follow --key k --metrics 127.0.0.1:9200",
        "backup b --create",
        "backup verify b --key k",
        "backup verify b --max-age off",
        "access cert create --dir new",
        "access cert user a --role poster,importer --ledgers 1,2 --names all --keys all --days 30",
        "access token create shop --role poster --ledgers EUR,978 --names shop",
        "access token revoke 0123456789ab",
        "console --port 8080 --no-open",
        "access cert show a.pem",
        "access cert join n10",
        "access cert renew n1 payments --days 30",
        "node --id n1 --address a:1 --listen :: --metrics 0.0.0.0:9100 --http 0.0.0.0:7100",
        "node ping --identity a.pem",
        "bench --help",
        "sim --help",
        "--output json sim check paxos --depth 5",
        "chaos run a.toml --sim --seed 5",
        "sim verify history.edn --timeout 1s",
        "completions bash",
        "man pages",
    ] {
        assert!(understand(line).is_ok(), "{line}: {:?}", understand(line));
    }

    // Each of these is a usage error.
    for line in [
        "",
        "node",
        "node --id x",
        "node stop",
        "transfer 1 2 -3",
        "transfer a b 3",
        "transfer 1 2 3.00 --ledger 978",
        "pay a b 3.00 --ledger EUR --id 5",
        "transfer 1 2",
        "transfer 1 2 3 --expires 5s",
        "up --yes",
        "up --port 65536",
        "up --single --join n2",
        "cluster rolling-restart --binary a --command b",
        "backup recover g1",
        "node ping --timeout 5",
        "frobnicate",
    ]
    .into_iter()
    .chain([
        "txn cancel ab",
        "txn cancel --id ab",
        "txn show",
        "txn show a --id ab",
        "txn show --id ab --account 1 --key a",
        "kv get",
        "kv put a",
        "kv put a b --ttl 10",
        "kv put a b --if-revision 0",
        "kv put a b --if-revision 7 --if-absent",
        "kv add a b",
        "kv mput a",
        "kv swap a",
        "txn",
    ])
    .chain([
        "ledger define 978 --number 978 --scale 2",
        "ledger define EUR --number 978 --scale 39",
        "ledger define EUR",
    ])
    .chain([
        "account create a",
        "account show ~5",
        "account list --code 1",
        "balance a",
        "account holds a/b --ledger EUR",
    ])
    .chain(["txn show order-1 --account 1", "txn run a.csv --ledger 978", "run a.csv --ledger-number 978"])
    .chain([
        "changes --named --keys k",
        "changes webhook --url ftp://a --secret-file s --cursor-file c",
        "changes webhook --url http://a",
    ])
    .chain([
        "group member add g1",
        "group member add g1 n4 --witness --read-only",
        "group member replace n1",
        "group member remove n1",
    ])
    .chain(["group add g4", "group add n1 g4", "group relocate g1", "node drain", "node remove g1"])
    .chain(["shard", "shard move s1", "shard move g2 s1", "shard move s2-s1 g2", "shard move s1 g2 --rate 0"])
    .chain(["shard move s1 g2 --longest-pause 0s", "shard move s1 g2 --rate 5", "shard pause", "shard load"])
    .chain(["kv list a --limit 0", "kv put a b --ttl 0s", "kv cas a", "kv cas a b c d", "kv put a b --id x"])
    {
        assert_eq!(understand(line).expect_err(line).exit, Exit::Usage, "{line}");
    }
}

#[test]
fn no_omission_or_option_changes_what_a_payment_means() {
    for (line, advice) in [
        ("pay a b 1.00 --ledger EUR", "--name"),
        ("pay 1 2 100 --name n", "--ledger"),
        ("pay a b --ledger EUR --name n", "AMOUNT"),
        ("pay a b all --ledger EUR --name n", "--sweep"),
        ("pay a b 1.00 --sweep --ledger EUR --name n", "cannot be used with"),
        ("pay a b 1.00 --up-to 2.00 --ledger EUR --name n", "cannot be used with"),
        ("pay a, b 1.00 --ledger EUR --name n", "invalid value 'a,'"),
        ("pay ~1 ~2 100 --ledger 978 --name n", "the ledger's name"),
        ("pay a b 1.00 --ledger EUR --name n --id 5", "--id"),
        ("pay a b 1.00 --ledger EUR --name n --level any", "--level"),
        ("pay a b 1.00 --ledger EUR --hold --name n", "DURATION"),
        ("pay a b 1.00 --ledger EUR --name n --hold 0s", "whole seconds"),
        ("pay a b 1.00 --ledger EUR --name n --hold 1500ms", "whole seconds"),
        ("pay a b 1.00 --ledger EUR --name n --hold 50000d", "whole seconds"),
        ("pay a b 1.00 --ledger EUR --name n --metadata k=1 --metadata k=2", "twice"),
        ("transfer 1 2 1.00", "drachma pay"),
        ("transfer a b 1", "drachma pay"),
        ("txn capture h --name n", "--full"),
        ("txn reverse p --name n", "--full"),
        ("txn reverse p 1.00 --full --name n", "either"),
        ("txn reverse p 1.00", "--name"),
        ("txn release h", "--name"),
        ("account create 5 --ledger 978", "the ledger's name"),
        ("account update ~5 --ledger 978 --overdraft-limit 500 --name n", "the ledger's name"),
    ] {
        let failure = understand(line).expect_err(line);
        assert!(failure.exit == Exit::Usage && failure.message.contains(advice), "{line}: {failure}");
    }
}

#[test]
fn every_reason_is_documented() {
    for (reason, _) in Reason::ALL {
        let is_there = include_str!("../../docs/reference/errors.md").contains(&format!("`{reason}`"));
        assert!(is_there, "docs/reference/errors.md does not mention `{reason}`");
    }
}

#[test]
fn a_command_of_redis_suggests_the_one_with_the_same_meaning() {
    let error = |line: &str| {
        parse::<Cli>(["drachma"].into_iter().chain(line.split(' ')).map(OsString::from)).unwrap_err().to_string()
    };
    assert!(error("kv decr n").contains("exists: 'add'"));
    assert!(error("kv SET a 1").contains("exists: 'put'"));
    assert!(!error("account set a").contains("'put'"));
}

#[test]
fn json_output_is_detected_in_an_invalid_command_line() {
    let wants = |line: &str| wants_json(line.split(' ').map(OsString::from));
    assert!(wants("balance x --output json") && wants("--output=json frobnicate"));
    assert!(!wants("balance x") && !wants("kv put a -- --output json") && !wants("--output table json"));
}

#[test]
fn a_deadline_is_a_duration_or_none() {
    assert_eq!("none".parse(), Ok(Deadline(None)));
    assert_eq!("2s".parse(), Ok(Deadline(Some(Duration::from_secs(2)))));
    assert!("2".parse::<Deadline>().is_err());
}
