//! Common generated keys (UUIDs, base64, ...) are valid transaction names as they are, and ledgers get their numbers
//! automatically.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use drachma_client::books::{Books, Create};
use drachma_protocol::rng::Rng;
use serde_json::json;

use super::api::{count, leg, one};
use super::start;

/// One key of each common form.
fn generated_keys(rng: &mut Rng) -> Vec<String> {
    const HEX: &str = "0123456789abcdef";
    const BASE62: &str = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let bytes = rng.next_u128().to_be_bytes();
    let mut draw = |alphabet: &str, length: usize| -> String {
        (0..length).map(|_| char::from(alphabet.as_bytes()[rng.below(alphabet.len() as u64) as usize])).collect()
    };
    let uuid = [8, 4, 4, 4, 12].map(|length| draw(HEX, length)).join("-");
    let mut keys = vec![
        format!("{{{}}}", uuid.to_uppercase()),
        format!("({uuid})"),
        format!("urn:uuid:{uuid}"),
        uuid,
        draw(HEX, 32),
        draw(HEX, 128),
        draw("0123456789ABCDEFGHJKMNPQRSTVWXYZ", 26),
        draw(BASE62, 27),
        format!("~{}", draw(BASE62, 20)),
        format!("pi_{}", draw(BASE62, 24)),
    ];
    // These bytes put the signs of base64 first, where paths and command lines are most likely to misread them.
    for start in [[0xfb, 0xef, 0xff], [0xfb, 0xff, 0xfe], [0xff, 0xff, 0xbe]] {
        keys.extend([STANDARD, URL_SAFE].map(|engine| engine.encode([&start[..], &bytes].concat())));
    }
    keys
}

fn percent_encoded(name: &str) -> String {
    name.bytes().map(|byte| format!("%{byte:02X}")).collect::<Vec<_>>().concat()
}

#[test]
fn generated_keys_name_transactions() {
    let (cluster, api) = start("http-generated-keys", &[1]);
    api.open(&[("alice", "0.00")]);
    let mut rng = Rng::new(1);
    let [holds, captures, refunds, unused] = std::array::from_fn(|_| generated_keys(&mut rng));
    let body = json!({"transfers": [leg("bank", "alice", "3.00")], "hold": {"seconds": 600}});
    for (((hold, capture), refund), unused) in holds.iter().zip(&captures).zip(&refunds).zip(&unused) {
        let first = api.pay(hold, &body).assert_status(201).has(json!({"id": hold}));
        api.pay(&format!("\"{hold}\""), &body).assert_replays(&first);
        api.get(first.header("location")).assert_status(200).has(json!({"id": hold}));
        cluster.assert_cli(0, &format!("pay bank alice 3.00 --ledger EUR --hold 600s --name {hold}"), "replayed");

        let captured = api.follow(capture, &format!("{}/capture", percent_encoded(hold)), json!({"full": true}));
        captured.assert_status(201).has(json!({"captures": hold}));
        cluster.run_cli(0, &format!("txn reverse {capture} 2.00 --name {refund}"));
        cluster.assert_cli(0, &format!("txn show {refund}"), capture);
        cluster.run_cli(0, &format!("txn cancel --name {unused}"));
        api.pay(unused, &one("bank", "alice", "1.00")).assert_problem(402, "cancelled");

        // One row a page, so that the name passes through a cursor.
        let rows = api.list("/v1/transactions", &format!("text={}", percent_encoded(hold)), 1);
        let found: Vec<&str> = rows.iter().map(|row| row["id"].as_str().unwrap()).collect();
        assert_eq!(found, [capture, hold]);
    }
    assert_eq!(api.balance("alice"), format!("{}.00", holds.len()));
    cluster.run_cli(0, "cluster audit");
}

#[test]
fn a_ledger_needs_no_number() {
    let (cluster, api) = start("http-ledger-numbers", &[1]);
    let define = |name: &str, scale: usize| api.put(&format!("/v1/ledgers/{name}"), json!({"scale": scale}));

    define("EUR", 2).assert_status(200).has(json!({"number": 978}));
    define("EUR", 3).assert_problem(409, "exists_different").assert_contains("scale 2");
    define("WIDE", 39).assert_status(400);

    let replies = api.race(8, |_, index| define("USD", index % 2));
    let winner = api.get("/v1/ledgers/USD").assert_status(200).json;
    assert_eq!(count(&replies, 409), 4, "{replies:?}");
    assert!(replies.iter().all(|reply| reply.status == 409 || reply.json == winner), "{replies:?}");
    let replies = api.race(8, |_, index| define(&format!("L{index}"), 2).assert_status(201));
    assert_eq!(replies.iter().map(|reply| reply.json["number"].as_u64()).collect::<BTreeSet<_>>().len(), 8);

    // CHF would get this number. Another ledger has it, and the next two have accounts.
    let preferred = 1_669_932_824;
    api.put("/v1/ledgers/OTHER", json!({"number": preferred, "scale": 2})).assert_status(201);
    let books = Books::new(cluster.client.clone());
    for (ledger, account) in [(preferred + 1, "~100001"), (preferred + 2, "stray")] {
        let create = Create::new(ledger.to_string().parse().unwrap(), account.parse().unwrap());
        cluster.block_on(books.create(&create, None)).unwrap();
    }
    cluster.assert_cli(0, "ledger define CHF --scale 2", "created");
    cluster.assert_cli(0, "ledger define CHF --scale 2", "exists");
    define("CHF", 2).assert_status(200).has(json!({"number": preferred + 3}));

    let [token] = cluster.tokens(["swiss --role manager --ledgers CHF --names swiss"]);
    let swiss = api.as_user(&token);
    swiss.put("/v1/ledgers/CHF", json!({"scale": 2})).assert_status(200);
    swiss.put("/v1/ledgers/CHF/accounts/alice", json!({})).assert_status(201);
    for ledger in ["EUR", "USD", "NEW"] {
        swiss.put(&format!("/v1/ledgers/{ledger}"), json!({"scale": 2})).assert_problem(403, "denied");
    }
}
