//! Tests of files, names, handshakes and records, without a network.

use std::path::Path;
use std::sync::Arc;

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{Key, Permission};
use drachma_protocol::placement::access::ACCESS_LIMIT;
use tokio::io::AsyncReadExt;

use crate::files::{Protection, check};
use crate::{
    Access, AccessRules, AccessText, Authority, ClientStream, Credentials, DENIALS_LIMIT, Denial, Domain, Incoming,
    Principal, Purpose, RecordLayer, Token, VerifiedIdentity,
};

const USER: &str = "[[user]]\nname = 'pay'\nroles = ['poster']\n";

fn access(text: &str) -> Result<Access, String> {
    Access::parse(text, Path::new("access.toml"), &Domain::default()).map_err(|error| error.to_string())
}

type Pipe = tokio::io::DuplexStream;

/// Connects the user `pay` to n1. Returns the user's side, the node's side, and the identity that the node verified.
async fn connected() -> (ClientStream<Pipe>, (Pipe, RecordLayer), VerifiedIdentity) {
    let authority = Authority::generate().unwrap();
    let domain = Domain::default();
    let user = Credentials::parse(&authority.user(&domain, "pay.user.drachma", 1).unwrap()).unwrap();
    let node = Credentials::parse(&authority.node(&domain, NodeId(1), 1).unwrap()).unwrap();
    let (client_pipe, server_pipe) = tokio::io::duplex(1 << 20);
    let accept = async { Incoming::read(server_pipe).await?.accept(&node).await };
    let ((client, _), (server, identity)) =
        tokio::try_join!(crate::connect(client_pipe, &user, Some(NodeId(1)), Purpose::Client), accept).unwrap();
    let (pipe, connection) = server.into_inner();
    (client, (pipe, RecordLayer::new(connection)), identity)
}

#[tokio::test]
async fn a_user_has_all_ledgers_and_no_keys_unless_the_entry_says_otherwise() {
    let (.., identity) = connected().await;
    // Whether the user may post in ledger 3, write `orders/1` and write `stock/1`; `None` if it is not admitted.
    let rights = |more: &str| match access(&format!("{USER}{more}")).unwrap().identify(&identity) {
        Ok(Principal::User(grant)) => {
            let has = |key| grant.has_for_key(Permission::Write, &Key::new(key).unwrap());
            Some([grant.has_in_ledger(Permission::Write, 3), has("orders/1"), has("stock/1")])
        }
        _ => None,
    };
    assert_eq!(rights(""), Some([true, false, false]));
    for number in [3, 4] {
        let named = format!("ledgers = ['EUR']{}", crate::ledger_entry("EUR", number));
        assert_eq!(rights(&named), Some([number == 3, false, false]));
    }
    assert_eq!(rights("ledgers = []\nkeys = ['orders']"), Some([false, true, false]));
    assert_eq!(rights(&format!("keys = 'all'\ntokens = ['sha256:{:064}']", 0)), Some([true; 3]));
    assert_eq!(rights("certificate = 'pay.example.com'"), None, "the other name replaces the usual one");
    assert_eq!(rights(&format!("revoked = ['00:{}']", identity.serial.to_uppercase())), None);
}

#[test]
fn a_mistake_in_access_toml_is_reported_with_its_line() {
    for (more, expected) in [
        ("ledger = [1]", "4: unknown field"),
        ("ledgers = [-1]", "4: "),
        ("ledgers = [1,\n'EUR']", "5: this ledger is not known here"),
        ("[[ledger]]\nname = 'A'\nnumber = 1\n[[ledger]]\nname = 'A'\nnumber = 2", "8: the ledger A has two numbers"),
        ("keys = 'orders'", "4: keys must be"),
        ("keys = ['a/b']", "2: the rights of pay"),
        ("revoked = ['']", "4: expected a hexadecimal"),
        ("tokens = ['secret']", "4: expected the hash"),
        ("certificate = '*.example.com'", "4: expected a DNS name"),
        ("certificate = 'N1.node.drachma'", "4: expected a DNS name"),
        (USER, "5: pay is defined twice"),
        ("[[user]]\nname = 'b'\nroles = ['root']", "6: expected reader"),
        ("[[user]]\nname = 'b'\nroles = []\ncertificate = 'pay.user.drachma'", "5: b has the same certificate"),
        ("[[node]]\nid = 'pay'\nrevoked = []", "5: expected a node"),
    ] {
        let error = access(&format!("{USER}{more}")).unwrap_err();
        assert!(error.starts_with(&format!("access.toml:{expected}")), "{error}");
    }
}

#[test]
fn a_key_belongs_to_the_user_alone_or_to_root_and_a_group() {
    // Whether user 7 accepts a file as a secret, and as a trusted file. Owner 0 is root.
    let allowed = |mode, owner| {
        [Protection::Secret, Protection::Trusted].map(|protection| check(protection, mode, owner, 7).is_ok())
    };
    assert_eq!([allowed(0o600, 7), allowed(0o440, 0)], [[true, true]; 2]);
    assert_eq!([allowed(0o640, 7), allowed(0o644, 0)], [[false, true]; 2]);
    assert_eq!([allowed(0o600, 8), allowed(0o620, 7)], [[false, false]; 2]);
}

#[test]
fn an_identity_file_needs_all_its_parts() {
    let authority = Authority::generate().unwrap();
    let domain = Domain::default();
    let text = authority.node(&domain, NodeId(1), 1).unwrap();
    let of_node = |text: &str| Credentials::parse(text)?.of_node(NodeId(1), &domain);
    assert!(of_node(&text).is_ok() && of_node(&text.replace('\n', "\r\n")).is_ok());
    assert!((0..text.len() - 1).all(|length| of_node(&text[..length]).is_err()));
    assert!(of_node(&(authority.key() + &text)).is_err(), "another key");
    assert!(of_node(&text.replace(authority.certificates(), Authority::generate().unwrap().certificates())).is_err());
}

#[tokio::test]
async fn a_truncated_response_is_no_response() {
    let (mut client, (mut pipe, mut records), _) = connected().await;
    let mut sealed = Vec::new();
    let mut received = Vec::new();
    records.seal(b"committed").unwrap();
    records.send(&mut sealed).unwrap();
    tokio::io::copy(&mut &sealed[..sealed.len() - 1], &mut pipe).await.unwrap();
    drop(pipe);
    assert!(client.read_to_end(&mut received).await.is_err() && received.is_empty());
}

#[tokio::test]
async fn data_arrives_whole_through_a_socket_that_accepts_little() {
    let (client, (_, mut sender), _) = connected().await;
    let mut receiver = RecordLayer::new(client.into_inner().1);
    let data: Vec<u8> = (0..150_000u32).flat_map(u32::to_le_bytes).collect();
    let mut taken = 0;
    let mut received = Vec::new();
    let mut socket = [0; 5_003];
    while taken < data.len() || sender.unsent() > 0 {
        taken += sender.seal(&data[taken..]).unwrap();
        let count = sender.send(&mut &mut socket[..]).unwrap();
        receiver.open(&socket[..count], &mut received).unwrap();
        // At most one incomplete TLS record is buffered: 16 KiB and its overhead.
        assert!(receiver.held() < 17 * 1024);
    }
    assert!(received == data && receiver.held() == 0);
}

#[test]
fn tokens_are_added_and_removed_without_losing_anything_else_in_the_file() {
    let user = "pay".parse().unwrap();
    let [first, second] = [(); 2].map(|()| Token::generate().unwrap().digest());
    for written in
        [USER.replace("'pay'", "'pay' # ours"), format!("{USER}tokens = [ # none yet\n]\n"), USER.replace('\n', "\r\n")]
    {
        let add = |text: &str, token| access(text).unwrap().with_token(text, &user, token, None).unwrap();
        let both = add(&add(&written, first), second);
        for (gone, kept) in [(first, second), (second, first)] {
            let text = access(&both).unwrap().without_token(&both, gone);
            let left = access(&text).unwrap();
            assert!(left.bearer(gone).is_none() && left.bearer(kept).unwrap().has(Permission::Write), "{text}");
            assert_eq!(text.matches('#').count(), written.matches('#').count());
            assert_eq!(access(&left.without_token(&text, kept)).unwrap().tokens().count(), 0);
        }
    }
    let twice = format!("{USER}tokens = ['{first}']\n{}tokens = ['{first}']", USER.replace("pay", "other"));
    assert!(access(&twice).unwrap_err().contains("listed twice"));
}

#[test]
fn a_token_has_one_form_and_never_shows_in_debug_output() {
    let token = Token::generate().unwrap();
    assert_eq!(token.as_str().parse(), Ok(token.clone()));
    assert!(!format!("{token:?}").contains(&token.as_str()[12..20]));
    let ending_in = |digit: u8| format!("drm_{digit:064}").parse::<Token>().unwrap();
    assert!(token != Token::generate().unwrap() && ending_in(1) != ending_in(2));
    for wrong in ["", "drm_", &token.as_str()[..67], &format!("drm_{}", "é".repeat(32)), &format!("drm_+{:063}", 0)] {
        assert!(wrong.parse::<Token>().is_err(), "{wrong}");
    }
}

#[test]
fn a_file_may_have_a_byte_order_mark() {
    let path = std::env::temp_dir().join(format!("drachma-marked-{}", std::process::id()));
    std::fs::write(&path, "\u{feff}text\n").unwrap();
    let text = crate::files::read(&path, Protection::None);
    std::fs::remove_file(&path).unwrap();
    assert_eq!(text.unwrap(), "text\n");
}

#[test]
fn tenants_that_can_use_up_each_others_names_are_found() {
    let shares = |left: &str, right: &str| {
        access(&format!("{USER}{left}\n{}{right}", USER.replace("pay", "other"))).unwrap().shared_names().is_some()
    };
    assert!(shares("ledgers = [1]", "ledgers = [2]") && shares("ledgers = [1]\nnames = ['a']", "ledgers = [2]"));
    assert!(!shares("ledgers = [1]\nnames = ['a']", "ledgers = [2]\nnames = ['b']"));
    assert!(!shares("ledgers = [1]", "ledgers = [1, 2]") && !shares("ledgers = [1]", ""));
}

fn rules(file: &str) -> AccessRules {
    AccessRules::new(AccessText::parse(file.to_owned(), Path::new("access.toml"), &Domain::default()).unwrap().into())
}

#[tokio::test]
async fn with_a_cluster_list_the_local_file_only_adds_revocations_and_rescue_users() {
    let (.., identity) = connected().await;
    let token = Token::generate().unwrap().digest();
    let user = format!("{USER}tokens = ['{token}']\n");
    let revoked = format!("revoked = ['{}']\n", identity.serial);
    // Whether the certificate and the token are accepted. `file` is the node's access.toml, `list` the cluster's access
    // list.
    let admits = |rules: AccessRules| [rules.identify(&identity).is_ok(), rules.bearer(token).is_some()];
    let with = |file: &str, list: &str| rules(file).with_list(list.to_owned()).unwrap();
    assert_eq!(admits(with("", &user)), [true; 2]);
    assert_eq!(admits(with(&user, "")), [false; 2]);
    assert_eq!(admits(rules(&user)), [false; 2]);
    assert_eq!(admits(with(&format!("{USER}{revoked}"), &user)), [false, true]);

    // A rescue user in the file is admitted by certificate only, and can still be revoked or denied.
    let rescuer = format!("{user}rescue = true");
    assert_eq!(admits(with(&rescuer, "")), [true, false]);
    assert_eq!(admits(rules(&rescuer)), [true, false]);
    assert_eq!(admits(with(&rescuer, &format!("{USER}{revoked}"))), [false; 2]);
    let denials = [format!("token {}", token.id()), format!("certificate {}", identity.serial)];
    let denials = Arc::new(denials.iter().map(|denial| denial.parse().unwrap()).collect());
    assert_eq!(admits(AccessRules { denials, ..with(&rescuer, &user) }), [false; 2]);
}

#[tokio::test]
async fn a_change_must_leave_its_caller_an_admin() {
    let (.., identity) = connected().await;
    let token = Token::generate().unwrap().digest();
    let admin = USER.replace("poster", "admin");
    let other = USER.replace("poster", "admin").replace("pay", "other");
    let with_token = format!("{admin}tokens = ['{token}']\n");
    let current = rules("").with_list(with_token.clone()).unwrap();
    let mut http_server = identity.clone();
    http_server.names = vec!["n1.node.drachma".to_owned()];
    let padded = |bytes: usize| format!("{admin}{}", "#".repeat(bytes - admin.len()));
    for (list, caller, expected) in [
        (padded(ACCESS_LIMIT), (&identity, None), ""),
        (with_token.clone(), (&http_server, Some(token)), ""),
        (padded(ACCESS_LIMIT + 1), (&identity, None), "the limit"),
        (format!("{USER}{other}"), (&identity, None), "your own"),
        (format!("{admin}revoked = ['{}']", identity.serial), (&identity, None), "your own"),
        (admin.clone(), (&http_server, Some(token)), "your own"),
        (admin.clone(), (&http_server, None), "needs the role admin"),
        (USER.to_owned(), (&identity, None), "needs a user with the role admin"),
        (format!("{admin}rescue = true"), (&identity, None), "belongs in a node's access.toml"),
        (format!("{admin}ledger = 1"), (&identity, None), "the access list:4: unknown field"),
    ] {
        let why = current.check_list(&list, caller).err().unwrap_or_default();
        assert!(why.contains(expected) && why.is_empty() == expected.is_empty(), "`{expected}`: {why}");
    }

    // At the limit, an existing denial can be repeated but no new one added.
    let denial = |number: usize| Denial::Token(format!("{number:012}"));
    let full = AccessRules { denials: Arc::new((0..DENIALS_LIMIT).map(denial).collect()), ..current.clone() };
    assert_eq!(
        [0, DENIALS_LIMIT].map(|number| full.check_denial(&denial(number), (&identity, None)).is_ok()),
        [true, false]
    );
    // The caller cannot deny its own token.
    assert!(current.check_denial(&Denial::Token(token.id()), (&http_server, Some(token))).is_err());
}

#[tokio::test]
async fn a_certificate_is_revoked_under_its_user_or_node() {
    let (.., identity) = connected().await;
    for (owner, more) in [("pay", ""), ("pay", "revoked = ['1']"), ("n3", "[[node]]\nid = 'n3'\nrevoked = []")] {
        let mut text = AccessText::clone(&rules(&format!("{USER}{more}")).file);
        text.revoke_certificate(&owner.parse().unwrap(), &identity.serial.parse().unwrap()).unwrap();
        assert!(text.access().identify(&identity).unwrap_err().contains("revoked"), "{}", text.text());
    }
}

#[tokio::test]
async fn a_nodes_own_revocations_can_be_written_into_a_list() {
    let (.., identity) = connected().await;
    let [denied, kept] = [(); 2].map(|()| Token::generate().unwrap().digest());
    let file = format!("[[revoked]]\nserial = '{}'", identity.serial);
    let mut node = rules(&file).with_list(format!("{USER}tokens = ['{denied}', '{kept}']")).unwrap();
    node.denials = Arc::new([Denial::Token(denied.id())].into());
    let mut list = AccessText::clone(node.list.as_ref().unwrap());
    for newly_revoked in [2, 0] {
        assert_eq!(list.revoke_denied(&node.own_revocations()).unwrap(), newly_revoked);
    }
    assert!(list.access().identify(&identity).unwrap_err().contains("revoked"));
    assert_eq!([denied, kept].map(|token| list.access().bearer(token).is_some()), [false, true]);
}

#[test]
fn a_restriction_that_a_role_overrides_is_refused() {
    let bounds = ["ledgers = [2]", "ledgers = []", "names = ['shop']", "keys = ['shop']", "max_amount = 5"];
    // Each role overrides the first `refused` of these restrictions.
    for (role, refused) in [("admin", 5), ("operator", 4), ("backup", 4), ("forcer", 0)] {
        for (index, bound) in bounds.into_iter().enumerate() {
            let admin = USER.replace("poster", "admin");
            let list = format!("{admin}[[user]]\nname = 'shop'\nroles = ['manager', '{role}']\n{bound}");
            let why = rules(&list).file.check_as_list().err().map(|error| error.message);
            assert_eq!(why.is_some(), index < refused, "{list}");
            assert!(why.is_none_or(|why| why.contains(&format!("cannot restrict shop, because the role {role}"))));
        }
    }
}

#[test]
fn no_step_of_replacing_the_ca_can_be_skipped() {
    let [old, new] = [(); 2].map(|()| Authority::generate().unwrap());
    // Each step is the issuer of the node's certificate and the CA that the node trusts in addition.
    let steps = [(&old, ""), (&old, new.certificates()), (&new, old.certificates()), (&new, "")];
    let files = steps.map(|(issuer, trusted)| {
        Credentials::parse(&(issuer.node(&Domain::default(), NodeId(1), 1).unwrap() + trusted)).unwrap()
    });
    for (from, present) in files.iter().enumerate() {
        for (to, next) in files.iter().enumerate() {
            assert_eq!(next.check_replaces(present).is_ok(), from.abs_diff(to) <= 1, "{from} to {to}");
        }
    }
}

#[test]
fn a_token_is_refused_from_its_expiry_on_and_can_still_be_revoked() {
    let user = "pay".parse().unwrap();
    let [past, future] = [(); 2].map(|()| Token::generate().unwrap().digest());
    let mut text = USER.to_owned();
    for (token, time) in [(past, "2020-01-01T00:00:00Z"), (future, "2999-01-01T00:00:00+02:00")] {
        text = access(&text).unwrap().with_token(&text, &user, token, Some(time.parse().unwrap())).unwrap();
    }
    let list = access(&text).unwrap();
    assert!(list.bearer(past).is_none() && list.bearer(future).is_some());
    assert_eq!(list.expired_tokens(), [past]);
    for token in [past, future] {
        assert_eq!(access(&list.without_token(&text, token)).unwrap().tokens().count(), 1);
    }
    // A mistake must not make a token last forever.
    assert!(access(&text.replace("expires", "expire")).is_err() && access(&text.replace(":00Z", ":00")).is_err());
}

#[test]
fn a_token_is_due_in_the_last_quarter_of_its_life_until_its_successor_has_taken_over() {
    let [old, new] = [(); 2].map(|()| Token::generate().unwrap().digest());
    let day = |days: i64| jiff::Timestamp::from_second(crate::now() + days * crate::DAY).unwrap();
    let due = |created: i64, expires: i64, others: &str, in_use: &[crate::TokenHash]| {
        let entry = format!("{{ hash = '{old}', expires = '{}', created = '{}' }}", day(expires), day(created));
        access(&format!("{USER}tokens = [{entry}, {others}]")).unwrap().due_tokens(in_use).len()
    };
    assert_eq!([due(0, 1, "", &[]), due(-60, 30, "", &[]), due(-70, 20, "", &[]), due(-91, -1, "", &[])], [0, 0, 1, 0]);
    let successor = format!("'{new}'");
    assert_eq!([due(-70, 20, &successor, &[]), due(-70, 20, &successor, &[old])], [0, 1]);
}
