//! Takes the steps on a directory, and judges what nodes report.

use std::fs;

use drachma_protocol::model::UserName;
use rcgen::{CertificateParams, Issuer, KeyPair};

use super::*;
use crate::{Credentials, Domain, HttpsCertificate};

const N1: NodeId = NodeId(1);
const STEPS: [Step; 4] = [Step::Trust, Step::Users, Step::Nodes, Step::Retire];

/// A directory with n1, a node that has joined, an owner for ten years, and a certificate for HTTPS.
struct Site(Directory);

impl Site {
    fn new(name: &str) -> Site {
        let path = std::env::temp_dir().join(format!("drachma-replacement-{name}-{}", std::process::id()));
        let site = Site(Directory::new(path, Domain::default()));
        site.0.create_missing(&[N1], None).unwrap();
        site.0.join(NodeId(2), &["a:1".to_owned()], Some("east")).unwrap();
        site.renew_owner();
        let key = KeyPair::from_pem(&fs::read_to_string(site.0.authority_key()).unwrap()).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&site.text("ca"), key).unwrap();
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["ledger.example".to_owned(), "10.0.0.1".to_owned()]).unwrap();
        let https = key.serialize_pem() + &params.signed_by(&key, &issuer).unwrap().pem();
        files::write(&site.0.identity("https"), &https).unwrap();
        site
    }

    fn renew_owner(&self) {
        let owner: UserName = "owner".parse().unwrap();
        self.0.renew_user(&self.0.read_access().unwrap(), &owner, 3653).unwrap();
    }

    fn text(&self, name: &str) -> String {
        fs::read_to_string(self.0.identity(name)).unwrap()
    }

    fn own(&self, name: &str) -> Certificate {
        Certificate::all_in(&self.text(name)).unwrap().swap_remove(0)
    }

    fn credentials(&self, name: &str) -> Credentials {
        Credentials::parse(&self.text(name)).unwrap()
    }

    fn state(&self) -> Replacement {
        Replacement::load(&self.0).unwrap().unwrap()
    }

    fn take(&self, step: Step) -> StepOutcome {
        let replacement = if step == Step::Trust { Replacement::begin(&self.0).unwrap() } else { self.state() };
        replacement.take(&self.0, step, &BTreeSet::new()).unwrap()
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(self.0.path());
    }
}

fn trusts(one: &Credentials, other: &Credentials) -> bool {
    one.authorities().iter().any(|authority| authority.subject == other.certificate().issuer)
}

#[test]
fn every_certificate_moves_to_the_new_ca_with_its_names_and_dates() {
    let site = Site::new("all");
    let names = ["n1", "n2", "owner", "https"];
    let facts = |name| {
        let own = site.own(name);
        (own.names, own.addresses, own.not_before, own.expires, own.is_for_servers, own.is_for_clients)
    };
    let before = names.map(facts);
    let old_https = HttpsCertificate::parse(&site.text("https")).unwrap();
    for step in STEPS {
        let [node, user] = ["n1", "owner"].map(|name| site.credentials(name));
        assert!(!site.take(step).changed.is_empty() && site.take(step).changed.is_empty(), "{step}");
        // Either side may get its file first.
        let [next_node, next_user] = ["n1", "owner"].map(|name| site.credentials(name));
        for (one, other) in [(&node, &next_user), (&next_node, &user), (&next_node, &next_user), (&node, &next_node)] {
            assert!(trusts(one, other) && trusts(other, one), "{step}");
        }
        assert!(next_node.trusts_https(&HttpsCertificate::parse(&site.text("https")).unwrap()), "{step}");
        assert_eq!(next_node.trusts_https(&old_https), step < Step::Retire);
    }
    assert_eq!(names.map(facts), before);
    let Replacement { old, new, blocks, .. } = site.state();
    assert!(
        names.iter().all(|name| site.own(name).issuer == new.subject && block_of(&site.text(name), &old).is_none())
    );
    assert!(site.text("n2").starts_with("Seeds: a:1\nZone: east\n") && !blocks.contains("PRIVATE KEY"));
    site.credentials("n1").of_node(N1, &Domain::default()).unwrap();

    assert_eq!(site.0.lifetime("owner"), Some(3653));
    site.0.renew_node(N1, 1).unwrap();
    assert!(site.own("n1").issuer == new.subject && site.credentials("n1").authorities().len() == 1);
    site.take(Step::Trust);
    assert_eq!(site.state().old.title, new.title, "a finished replacement makes way for the next");
}

#[test]
fn a_step_that_has_lost_any_of_its_writes_can_be_repeated() {
    let files = ["ca.replacement", "ca.pem", "ca.key", "https.pem", "n1.pem", "n2.pem", "owner.pem"];
    // The state is written last, and the others in this order.
    for written in 1..=files.len() {
        let site = Site::new(&format!("interrupted-{written}"));
        Replacement::begin(&site.0).unwrap();
        let new = site.state().new;
        for step in STEPS {
            let lost = files[..1].iter().chain(&files[written..]).map(|file| site.0.path().join(file));
            let before: Vec<_> = lost.map(|path| (fs::read_to_string(&path).unwrap(), path)).collect();
            site.take(step);
            for (text, path) in before {
                files::write(&path, &text).unwrap();
            }
            site.take(step);
        }
        site.renew_owner();
        for name in ["n1", "n2", "owner"] {
            let credentials = site.credentials(name);
            assert!(credentials.certificate().issuer == new.subject && credentials.authorities().len() == 1, "{name}");
        }
        assert_eq!(site.own("https").issuer, new.subject);
    }
}

#[test]
fn a_renewal_between_steps_uses_the_ca_that_the_other_side_trusts() {
    let site = Site::new("renewal");
    for (step, expected) in STEPS.into_iter().zip([[false, false], [true, false], [true, true], [true, true]]) {
        site.take(step);
        site.renew_owner();
        site.0.renew_node(N1, 1).unwrap();
        assert_eq!(["owner", "n1"].map(|name| site.own(name).issuer == site.state().new.subject), expected, "{step}");
    }
}

#[test]
fn a_revoked_certificate_is_not_reissued() {
    let site = Site::new("revoked");
    let stolen = site.own("owner").serial;
    site.take(Step::Trust);
    for step in &STEPS[1..] {
        let outcome = site.state().take(&site.0, *step, &[stolen.clone()].into()).unwrap();
        assert_eq!(outcome.skipped, [site.0.owner()]);
    }
    site.take(Step::Retire);
    assert_eq!(site.own("owner").serial, stolen);
}

#[test]
fn a_step_waits_for_everything_that_it_would_cut_off() {
    let site = Site::new("obstacles");
    site.take(Step::Trust);
    let replacement = site.state();
    let [old, new] = [&replacement.old.title, &replacement.new.title];
    let done = CertificateReport { trusted: vec![new.clone()], issuer: new.clone(), ..CertificateReport::default() };
    let first_refused = |second: Option<CertificateReport>, users: Vec<CertificateUse>| {
        let reports = [(N1, Some(CertificateReport { users, ..done.clone() })), (NodeId(2), second)].into();
        Step::ALL.into_iter().find(|step| !replacement.obstacles(*step, &reports).is_empty())
    };
    let of_node = |report| first_refused(Some(report), Vec::new());
    assert_eq!(of_node(done.clone()), None);
    assert_eq!(first_refused(None, Vec::new()), Some(Step::Users));
    assert_eq!(of_node(CertificateReport { trusted: vec![old.clone()], ..done.clone() }), Some(Step::Users));
    assert_eq!(of_node(CertificateReport { issuer: old.clone(), ..done.clone() }), Some(Step::Retire));
    assert_eq!(of_node(CertificateReport { https_issuer: old.clone(), ..done.clone() }), Some(Step::Retire));
    let both = vec![old.clone(), new.clone()];
    assert_eq!(of_node(CertificateReport { trusted: both, ..done.clone() }), Some(Step::Verify));

    let used = |issuer: &String, connected, is_open| {
        vec![CertificateUse {
            user: "shop".to_owned(),
            serial: "1".to_owned(),
            issuer: issuer.clone(),
            connected,
            is_open,
        }]
    };
    let renewed = || Some(CertificateReport { users: used(new, 5, false), ..done.clone() });
    assert_eq!(first_refused(Some(done.clone()), used(old, 4, false)), Some(Step::Nodes));
    assert_eq!(first_refused(renewed(), used(old, 4, false)), None, "it has changed over at another node");
    assert_eq!(first_refused(renewed(), used(old, 4, true)), Some(Step::Nodes), "a second client has the old file");
    assert_eq!(first_refused(renewed(), used(old, 6, false)), Some(Step::Nodes));
}
