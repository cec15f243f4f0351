//! Tests forced captures and reversals, and the metadata that they inherit.

use drachma_protocol::model::RecordReply;

use super::machines::{end, euros, found, payer};
use super::*;

fn forced(payment: Payment) -> Payment {
    Payment { force: true, ..payment }
}

fn with_metadata(payment: Payment, pairs: &[(&str, &str)]) -> Payment {
    Payment { metadata: pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(), ..payment }
}

#[test]
fn chargebacks_and_refunds_share_one_cap() {
    let paid = made("p", &pay("alice bob 10.00"), None);
    let refund = reverse("p", "6.00");
    let chargeback = forced(refund.clone());
    for (first, second) in [(&refund, &chargeback), (&chargeback, &refund), (&chargeback, &chargeback)] {
        let earlier = sent(&plan("first", first, Some(&paid)), |_| {});
        let later = sent(&plan("second", second, Some(&paid)), |inputs| see(inputs, &earlier));
        assert_eq!(shown(stored(&later)), "exceeds_reversible /amounts/0");
    }
    assert!(!plan("r", &chargeback, Some(&paid)).is_answered_by(&made("r", &refund, Some(&paid))));
}

#[test]
fn force_covers_only_the_accounts_that_pay_and_hides_no_other_transfer() {
    let paid = made("p", &pay("alice bob 10.00, alice carol 5.00"), None);
    let chargeback = |legs| forced(Payment { action: reverse("p", "10.00 0.00").action, ..pay(legs) });
    let lines = receipt(made("r", &chargeback("carol fees 1.00"), Some(&paid))).transfers;
    assert_eq!(lines.iter().map(|line| line.forced).collect::<Vec<_>>(), [true, false, false]);
    assert_eq!(refusal(try_plan("r", &chargeback("bob fees 1.00"), Some(&paid))), "invalid /transfers/0/force");
    assert_eq!(refusal(try_plan("r", &forced(pay("bob fees 1.00")), None)), "invalid /force");
}

#[test]
fn metadata_passes_from_a_hold_to_the_refund_of_its_capture() {
    let held = made("h", &with_metadata(hold("a b 1.00"), &[("stay", "30"), ("step", "hold")]), None);
    let captured = made("c", &with_metadata(capture("h", ""), &[("step", "capture")]), Some(&held));
    let refund = receipt(made("r", &reverse("c", ""), Some(&captured)));
    assert_eq!(json!(refund.metadata), json!({ "stay": "30", "step": "capture" }));
}

#[test]
fn too_much_inherited_metadata_is_refused_unless_the_name_has_an_outcome() {
    let large = "x".repeat(METADATA_LIMIT - 1);
    let held = made("h", &with_metadata(hold("a b 1.00"), &[("k", &large)]), None);
    assert!(plan("c", &capture("h", ""), Some(&held)).metadata_refusal().is_none());
    let request = with_metadata(capture("h", ""), &[("l", "")]);
    let start = || payer("c", request.clone(), [found(&held), euros()]);
    assert_eq!(refusal(end(start(), DriverResponse::Record(RecordReply::Absent))), "invalid /metadata");

    // As version 0.3.0 has recorded it: with nothing inherited.
    let old = made("c", &request, Some(&made("h", &hold("a b 1.00"), None)));
    assert!(end(start(), found(&old)).unwrap().replayed);
}
