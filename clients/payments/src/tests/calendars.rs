//! Tests payments with plain effective dates.

use drachma_protocol::model::{RecordReply, Status};
use drachma_protocol::time::GivenDate;

use super::machines::{end, euros, found, payer, sending};
use super::*;

const HOUR: u64 = 3_600_000_000;
/// 2025-11-02T00:00:00Z, the day on which summer time ends in Chicago.
const MIDNIGHT: u64 = 1_762_041_600_000_000;

fn plain(payment: Payment, hour: u64) -> Payment {
    Payment { effective_at: Some(GivenDate::Local(Date(MIDNIGHT + hour * HOUR))), ..payment }
}

fn in_utc(payment: Payment, hour: u64) -> Payment {
    Payment { effective_at: Some(Date(MIDNIGHT + hour * HOUR).into()), ..payment }
}

fn chicago() -> DriverResponse {
    DriverResponse::TimeZones(vec!["America/Chicago".to_owned()])
}

#[test]
fn a_plain_date_is_the_same_request_as_its_local_midnight() {
    let local = payer("p", plain(pay("a b 1.00"), 0), [euros(), chicago()]);
    assert_eq!(sending(&local), sending(&payer("p", in_utc(pay("a b 1.00"), 5), [euros()])));
}

#[test]
fn a_plain_date_is_replayed_only_for_its_instant_in_the_zone_of_the_ledger() {
    let retry = |earlier: Payment| {
        let conflict = DriverResponse::Transacted { status: Status::IdConflict(None), replayed: false, decision: None };
        end(payer("p", plain(pay("a b 1.00"), 0), [euros(), chicago(), conflict]), found(&made("p", &earlier, None)))
    };
    assert_eq!(retry(in_utc(pay("a b 1.00"), 5)).unwrap().effective_at, Some(Date(MIDNIGHT + 5 * HOUR)));
    // Midnight in UTC is on the day before in Chicago.
    for other in [in_utc(pay("a b 1.00"), 0), in_utc(pay("a b 1.00"), 1), in_utc(pay("a b 2.00"), 5)] {
        assert!(matches!(retry(other), Err(Error::Conflict(Some(_)))));
    }
}

#[test]
fn an_ambiguous_date_is_refused_and_conflicts_with_any_payment_under_its_name() {
    let mut exchange = pay("a b 1.00");
    exchange.transfers.push(Leg::parse("JPY", "b", "a", "170").unwrap());
    let yen = DriverResponse::Ledger(ledgers(&["JPY"]).0.remove(0));
    let zones = DriverResponse::TimeZones(vec!["Europe/Paris".to_owned(), "Asia/Tokyo".to_owned()]);
    for (payment, hour, answers) in
        [(exchange, 0, vec![euros(), yen, zones]), (pay("a b 1.00"), 1, vec![euros(), chicago()])]
    {
        let start = || payer("p", plain(payment.clone(), hour), answers.clone());
        assert_eq!(refusal(end(start(), DriverResponse::Record(RecordReply::Absent))), "invalid /effective_at");
        let earlier = made("p", &in_utc(payment.clone(), hour), None);
        assert!(matches!(end(start(), found(&earlier)), Err(Error::Conflict(Some(_)))));
    }
}

#[test]
fn a_reversal_on_the_day_of_its_payment_counts_with_it() {
    // In UTC, the next day has begun.
    let paid = made("p", &in_utc(pay("a b 1.00"), 27), None);
    let answers = [found(&paid), euros(), chicago(), DriverResponse::Outcomes(vec![None; 2])];
    let reversal = sending(&payer("r", plain(reverse("p", "1.00"), 0), answers));
    assert_eq!(reversal.transfers().next().unwrap().effective_at, Date(MIDNIGHT + 27 * HOUR));
}
