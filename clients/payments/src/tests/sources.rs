//! Tests transfers whose amounts depend on balances: with several sources, with a limit, and sweeps.

use drachma_protocol::model::{RecordReply, Status};

use super::machines::{CONFLICT, balance, end, ended, euros, found, payer, sending};
use super::*;

/// `promo`, `gift` and `cash` with these cents, and `bank`, which has no rule.
fn wallets(cents: [u128; 3]) -> BTreeMap<AccountId, model::Account> {
    let wallet = |(name, cents)| account(name, Rule::NoOverdraft, cents, 0);
    by_id(["promo", "gift", "cash"].into_iter().zip(cents).map(wallet).chain([account("bank", Rule::None, 0, 0)]))
}

fn split(payment: &Payment, cents: [u128; 3]) -> Transaction {
    sent(&plan("p", payment, None), |inputs| inputs.sources = wallets(cents))
}

fn amounts_of(transaction: &Transaction) -> Vec<u128> {
    receipt(stored(transaction)).transfers.iter().map(|line| line.amount.digits()).collect()
}

fn guards_hold(transaction: &Transaction, cents: [u128; 3]) -> bool {
    let accounts = wallets(cents);
    transaction.guards().iter().all(|guard| guard.holds_for(&accounts[&guard.subject().unwrap().account().unwrap()]))
}

#[test]
fn each_source_gives_what_it_has_in_turn() {
    for (text, expected) in [
        ("promo+gift+cash shop 2.00", &[200, 0, 0][..]),
        ("promo+gift+cash shop 5.00", &[300, 0, 200]),
        ("promo+gift+cash shop 50.00", &[300, 0, 4700]),
        ("promo+bank shop 50.00", &[300, 4700]),
        ("promo+gift+cash shop ..50.00", &[300, 0, 1000]),
        ("promo shop ..2.00", &[200]),
        ("gift shop ..2.00", &[0]),
        ("promo+cash shop sweep", &[300, 1000]),
        // Fixed amounts come first, then exact ones from several sources, then limits, and sweeps last.
        ("promo+cash shop 2.50, promo+cash fees 1.00, promo tip 0.10", &[250, 0, 40, 60, 10]),
        ("cash bank sweep, promo+cash shop 4.00", &[900, 300, 100]),
        ("cash bank ..10.00, promo+cash shop 4.00", &[900, 300, 100]),
    ] {
        assert_eq!(amounts_of(&split(&pay(text), [300, 0, 1000])), expected, "{text}");
    }
}

#[test]
fn the_guards_hold_exactly_if_the_split_is_still_right() {
    let all = || (0..125).map(|number| [number / 25, number / 5 % 5, number % 5]);
    for (text, exact_step) in [
        ("promo+gift+cash a 0.03", Some(2)),
        ("promo+gift+cash a ..0.06", None),
        ("promo+cash a 0.02, gift+promo+cash b ..0.03", Some(1)),
    ] {
        let splits: Vec<_> = all().map(|cents| split(&pay(text), cents)).collect();
        let amounts: Vec<_> = splits.iter().map(amounts_of).collect();
        for (read, transaction) in splits.iter().enumerate() {
            for (now, cents) in all().enumerate() {
                // The last source of an exact amount must also have enough, or no less than was read.
                let cash = all().nth(read).unwrap()[2];
                let is_covered = cents[2] >= cash.min(exact_step.map_or(0, |step| amounts[read][step]));
                let is_right = amounts[read] == amounts[now] && is_covered;
                assert_eq!(guards_hold(transaction, cents), is_right, "{text}: {read}, {now}");
            }
        }
    }
}

#[test]
fn a_steady_income_starves_neither_a_sweep_nor_a_single_source() {
    for text in ["promo shop sweep", "promo+cash shop sweep", "promo shop ..9.00"] {
        let transaction = split(&pay(text), [300, 0, 0]);
        assert!(guards_hold(&transaction, [301, 0, 1]) && !guards_hold(&transaction, [299, 0, 0]), "{text}");
    }
    assert!(split(&pay("gift shop sweep"), [0; 3]).conditions.is_empty());
}

#[test]
fn a_steady_income_only_delays_several_sources_for_a_few_attempts() {
    let attempt = |round| {
        sent(&plan("p", &pay("promo+cash shop 5.00"), None), |inputs| {
            inputs.sources = wallets([300, 0, 1000]);
            inputs.round = round;
        })
    };
    assert!(!guards_hold(&attempt(STRICT_ATTEMPTS - 1), [301, 0, 1000]));
    let late = attempt(STRICT_ATTEMPTS);
    assert!(guards_hold(&late, [301, 0, 1000]) && !guards_hold(&late, [299, 0, 1000]));
}

#[test]
fn a_sweep_reads_again_if_the_funds_it_read_are_gone() {
    let mut loser = payer("s", pay("bob bank sweep"), [euros(), balance(500, Rule::NoOverdraft)]);
    let mut overdrawn = account("bob", Rule::NoOverdraft, 499, 0).unwrap();
    overdrawn.controls.overdraft_limit = 10_000;
    assert!(matches!(sending(&loser).guards(), [guard] if !guard.holds_for(&overdrawn)));
    let absent = DriverResponse::Record(RecordReply::Absent);
    for answer in [CONFLICT, absent, DriverResponse::Paused(7), balance(20, Rule::NoOverdraft)] {
        assert_eq!(loser.on_answer(Ok(answer)), None);
    }
    assert_eq!(end(loser, ended(Outcome::Committed)).unwrap().transfers[0].amount, parse("0.20"));
}

#[test]
fn nothing_is_refused_after_a_lost_race_because_a_delayed_copy_may_commit() {
    let denied = || DriverResponse::Transacted { status: Status::Denied, replayed: false, decision: None };
    let absent = || DriverResponse::Record(RecordReply::Absent);
    let first = || [euros(), balance(500, Rule::NoOverdraft)].into_iter();
    assert_eq!(refusal(end(payer("s", pay("bob bank sweep"), first().chain([denied()])), absent())), "denied ");
    let again = [CONFLICT, absent(), DriverResponse::Paused(7), balance(20, Rule::NoOverdraft), denied()];
    let loser = payer("s", pay("bob bank sweep"), first().chain(again));
    assert_eq!(end(loser, absent()), Err(Error::Unknown(Status::Unknown)));
}

#[test]
fn a_retry_is_replayed_although_its_new_amounts_are_denied() {
    let reading = |cents| payer("s", pay("bob bank sweep"), [euros(), balance(cents, Rule::NoOverdraft)]);
    let mut retry = reading(90_000);
    assert_eq!(retry.on_answer(Err(Error::refused(Code::Denied, "the amount is too large"))), None);
    let replay = end(retry, found(&stored(&sending(&reading(500))))).unwrap();
    assert!(replay.replayed && replay.transfers[0].amount == parse("5.00"));
}

#[test]
fn a_retry_gets_the_first_split_and_compares_the_request() {
    let requests = [
        "promo+cash shop 5.00",
        "promo+cash shop 5.01",
        "cash+promo shop 5.00",
        "promo+cash shop ..5.00",
        "promo+cash shop ..20.00",
        "promo+cash shop ..21.00",
        "promo+cash shop sweep",
        "promo shop sweep, cash shop sweep",
        "promo shop ..5.00, cash shop ..5.00",
        "promo shop 3.00, cash shop 2.00",
    ];
    for first in requests {
        let record = stored(&split(&pay(first), [300, 0, 1000]));
        for retry in requests {
            assert_eq!(plan("p", &pay(retry), None).is_answered_by(&record), retry == first, "{first}; {retry}");
        }
    }
}

#[test]
fn a_forged_digest_passes_off_no_other_sum() {
    for (honest, forged) in [("5.00", "4.99"), ("5.00", "..4.00"), ("..5.00", "5.01")] {
        let [honest, forged] = [honest, forged].map(|amount| pay(&format!("promo+cash shop {amount}")));
        let honest = plan("p", &honest, None);
        let mut record = stored(&split(&forged, [300, 0, 1000]));
        record.note.as_mut().unwrap().digest = honest.request_digest();
        assert!(!honest.is_answered_by(&record));
    }
}

#[test]
fn the_sweeps_of_old_backups_are_replayed() {
    let payment = Payment { conditions: vec![Check::Committed(parse("kyc"))], ..pay("bob fees 1.00, bob bank sweep") };
    let reading = |cents| payer("s", payment.clone(), [euros(), balance(cents, Rule::NoOverdraft)]);
    let retry = |record: &VerifiedRecord| {
        let mut payer = reading(900);
        assert_eq!(payer.on_answer(Ok(CONFLICT)), None);
        end(payer, found(record))
    };
    for has_condition in [false, true] {
        let replay = retry(&stored(&old_sweep(sending(&reading(500)), has_condition))).unwrap();
        assert!(replay.replayed && replay.transfers[1].amount == parse("4.00"));
    }
    // Version 0.4.0 has recorded a lost race.
    let old = old_sweep(sending(&reading(500)), true);
    let rejected = |index| decided(&old, Outcome::Rejected(Reason::Condition), Some(RejectionCause::Condition(index)));
    assert_eq!(shown(rejected(2)), "exceeds_credits /transfers/1 bob");
    assert_eq!(shown(rejected(0)), "condition /conditions/0");
    assert_eq!(retry(&rejected(2)), Err(Error::Rejected(Box::new(Receipt { replayed: true, ..receipt(rejected(2)) }))));
}

#[test]
fn captures_and_refunds_know_which_source_gave_what() {
    let held = stored(&split(&hold("promo+gift+cash shop 5.00"), [300, 0, 1000]));
    let captured = made("c", &capture("p", "3.00 0.00 1.00"), Some(&held));
    assert_eq!(
        shown(made("r", &reverse("c", ""), Some(&captured))),
        "Reversed shop promo 3.00, Reversed shop gift 0.00, Reversed shop cash 1.00"
    );
    assert_eq!(shown(made("r", &reverse("c", "0.00 0.00 1.01"), Some(&captured))), "exceeds_reversible /amounts/2");
}

#[test]
fn searches_and_refund_proofs_see_every_source() {
    let record = stored(&split(&pay("promo+cash shop 5.00"), [300, 0, 1000])).record;
    let id = |name| parse::<AccountName>(name).account(978);
    assert_eq!(record.refundable_legs(), [Some((id("promo"), id("shop"), 300)), Some((id("cash"), id("shop"), 200))]);
}

#[test]
fn a_rejection_points_at_the_transfer_of_the_request() {
    let transaction = split(&pay("promo+gift+cash shop 50.00, alice fees 1.00"), [300, 0, 1000]);
    let short = |name| {
        let blame = RejectionCause::Account(parse::<AccountName>(name).account(978));
        shown(decided(&transaction, Outcome::Rejected(Reason::ExceedsCredits), Some(blame)))
    };
    assert_eq!(short("cash"), "exceeds_credits /transfers/0 cash");
    assert_eq!(short("alice"), "exceeds_credits /transfers/1 alice");
    let mistyped = pay("promo+csah shop 1.00");
    let record = stored(&split(&mistyped, [300, 0, 0]));
    assert!(plan("p", &mistyped, None).is_answered_by(&record));
    assert_eq!(shown(record), "no_such_account /transfers/0 csah");
}

#[test]
fn a_bad_source_is_refused_even_if_it_would_give_nothing() {
    let by_number = format!("promo+~{} shop 1.00", parse::<AccountName>("promo").account(978).0);
    let too_many = format!("{} shop 1.00", (0..=LEGS_LIMIT).map(|n| n.to_string()).collect::<Vec<_>>().join("+"));
    for (text, expected) in [
        ("promo+cash+promo shop 1.00", "invalid /transfers/0/from/2"),
        (&by_number, "invalid /transfers/0/from/1"),
        ("promo+shop shop 1.00", "invalid /transfers/0/from/1"),
        ("promo+~7 shop 1.00", "invalid /transfers/0/from/1"),
        ("promo+bank+cash shop 1.00", "invalid /transfers/0/from/1"),
        ("promo+bank shop ..1.00", "invalid /transfers/0/from/1"),
        ("bank shop ..1.00", "invalid /transfers/0/from"),
        ("promo shop ..1", "invalid_amount /transfers/0/up_to"),
        ("promo+cash a sweep, cash b sweep", "invalid_amount /transfers/1/amount"),
        (&too_many, "invalid /transfers"),
    ] {
        let result = try_plan("p", &pay(text), None).and_then(|plan| {
            let mut sources = wallets([300, 0, 1000]);
            sources.extend(by_id([Some(model::Account { id: AccountId(7), ledger: 392, ..Default::default() })]));
            plan.transaction(&PlanInputs { sources, ..plan.initial_inputs() })
        });
        assert_eq!(refusal(result), expected, "{text}");
    }
    // The engine checks the right to debit the account of each guard.
    let unused = split(&pay("promo+bank shop 1.00"), [300, 0, 0]);
    let bank = parse::<AccountName>("bank").account(978);
    assert!(unused.guards().iter().any(|guard| guard.subject().unwrap().account() == Some(bank)));
}

#[test]
fn a_source_that_the_payment_creates_must_still_be_empty() {
    let payment = Payment { create: vec![Create::new(parse("EUR"), parse("gift"))], ..pay("gift+cash shop 1.00") };
    let cash = by_id([account("cash", Rule::NoOverdraft, 1000, 0)]);
    let transaction = sent(&plan("p", &payment, None), |inputs| inputs.sources = cash);
    assert_eq!(amounts_of(&transaction), [0, 100]);
    assert!(guards_hold(&transaction, [0, 0, 1000]) && !guards_hold(&transaction, [0, 1, 1000]));
}

#[test]
fn money_that_moves_between_the_sources_leaves_no_rejection() {
    // Each source as its credits and debits.
    let read = |promo: [u128; 2], cash: [u128; 2]| {
        let source = |name, [credits, debits_posted]: [u128; 2]| {
            account(name, Rule::NoOverdraft, credits, 0).map(|account| model::Account { debits_posted, ..account })
        };
        DriverResponse::Accounts(vec![source("promo", promo), source("cash", cash)])
    };
    let reading = |reads: &[DriverResponse]| {
        payer("p", pay("promo+cash shop 5.00"), [euros()].into_iter().chain(reads.iter().cloned()))
    };

    // The 5.00 go from cash to promo between its two reads, and do so again during the next two.
    let missed = read([0, 0], [500, 500]);
    assert!(matches!(reading(std::slice::from_ref(&missed)).question(), DriverRequest::Accounts(_)));
    assert_eq!(reading(&[missed.clone(), read([500, 500], [1000, 1000])]).question(), DriverRequest::Pause);
    assert_eq!(amounts_of(&sending(&reading(&[missed.clone(), read([500, 0], [500, 500])]))), [500, 0]);
    // If they were seen and then leave, a guard fails.
    assert!(!guards_hold(&sending(&reading(&[read([0, 0], [500, 0])])), [0, 0, 0]));
    // Sources that really are short get their rejection, also with a small income.
    assert_eq!(amounts_of(&sending(&reading(&[missed, read([0, 0], [510, 500])]))), [0, 500]);
    assert_eq!(amounts_of(&sending(&reading(&[read([100, 0], [100, 0])]))), [100, 400]);
}

#[test]
fn force_applies_to_every_source() {
    let mut payment = pay("promo+cash shop 50.00, alice fees 1.00");
    payment.transfers[0].force = true;
    let lines = receipt(stored(&split(&payment, [300, 0, 0]))).transfers;
    let forced: Vec<_> = lines.iter().map(|line| (line.amount.digits(), line.forced)).collect();
    assert_eq!(forced, [(300, true), (4700, true), (100, false)]);
}
