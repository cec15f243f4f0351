//! Tests the checker of serializability with histories that have no serial order, although each read is right by
//! itself.

use drachma_protocol::rng::test_rounds;

use super::serializable::Observation;
use super::*;

/// An operation that ran from `invoked` to `completed` and saw these accounts, each as (id, debits, credits).
fn sees(
    name: &str,
    (invoked, completed): (u64, u64),
    seen: &[(u128, u128, u128)],
    writes: Option<&Transfer>,
) -> Observation {
    let found =
        |(id, debits, credits): &(u128, u128, u128)| (AccountId(*id), Some(account(AccountId(*id), *debits, *credits)));
    let name = name.to_owned();
    let writes = writes.map(TxnId::from);
    Observation { name, invoked, completed, seen: seen.iter().map(found).collect(), writes }
}

/// T moves money from X (6) to A (1), coordinated by g2. A read of X that began before T2 sees T but not
/// T2, which credits X. Another read, of A, sees T3, which was requested after T2 was acknowledged, but not T. Each
/// read is right by itself.
fn crossed_reads(read_of_x: (u128, u128)) -> RunBuilder {
    let t = transfer(1, 6, 1, 3);
    let t2 = transfer(2, 7, 6, 1);
    let t3 = transfer(3, 2, 1, 2);
    let mut builder = RunBuilder::new();
    builder.requested(t, 5, 90, Outcome::Committed);
    // g2 posts T first, so the read excluded T2 and X was (3, 10). g1 posts T3 before T.
    builder.posted(t, Sides::Debit).within(t2, 20, 30).within(t3, 31, 40).posted(t, Sides::Credit);
    builder.read(6, 6, 95, read_of_x.0, read_of_x.1).read(1, 41, 50, 0, 12);
    builder
}

#[test]
fn a_read_that_adds_later_outcomes_to_an_earlier_value_is_found() {
    let builder = crossed_reads((3, 10));
    assert_eq!(builder.failing_checkers(), ["serializable"]);
    let cycle = builder.cycle().unwrap();
    assert_eq!(
        cycle,
        "transfer 6 to 1 of 3 [5, 90] was seen by read of 6 [6, 95] did not see transfer 7 to 6 of 1 [20, 30] \
         ended before the beginning of read of 1 [41, 50] did not see transfer 6 to 1 of 3 [5, 90]"
    );
    assert_eq!(crossed_reads((3, 11)).failing_checkers(), Vec::<&str>::new(), "with T2 in it the read is right");
}

/// T' (1 to 6, coordinated by g1) is decided and acknowledged. T4 credits X (6) after that. The read of X
/// returns T4 without T'.
fn read_around_late_resolve(read_of_x: (u128, u128)) -> RunBuilder {
    let t = transfer(1, 1, 6, 3);
    let t4 = transfer(2, 7, 6, 1);
    let mut builder = RunBuilder::new();
    builder.requested(t, 10, 20, Outcome::Committed).posted(t, Sides::Debit);
    // The resolve of T' comes after T4.
    builder.within(t4, 30, 40).posted(t, Sides::Credit);
    builder.read(6, 5, 50, read_of_x.0, read_of_x.1);
    builder
}

#[test]
fn a_read_that_leaves_out_what_was_prepared_later_is_found() {
    let builder = read_around_late_resolve((0, 11));
    assert_eq!(builder.failing_checkers(), ["serializable"]);
    let cycle = builder.cycle().unwrap();
    assert_eq!(
        cycle,
        "transfer 1 to 6 of 3 [10, 20] ended before the beginning of transfer 7 to 6 of 1 [30, 40] was seen by \
         read of 6 [5, 50] did not see transfer 1 to 6 of 3 [10, 20]"
    );
    assert_eq!(read_around_late_resolve((0, 14)).failing_checkers(), Vec::<&str>::new());
    assert_eq!(read_around_late_resolve((0, 10)).failing_checkers(), Vec::<&str>::new(), "before both is right, too");
}

/// Two operations, each of which checks one account (its condition) and debits the other. Neither saw the
/// other.
#[test]
fn write_skew_is_found() {
    let ta = transfer(1, 6, 7, 5);
    let tb = transfer(2, 1, 2, 5);
    let skew = |seen_by_b: (u128, u128)| {
        let mut builder = RunBuilder::new();
        builder.within(ta, 10, 50).within(tb, 10, 50);
        builder.extra = vec![
            sees("Ta", (10, 50), &[(1, 0, 10)], Some(&ta)),
            sees("Tb", (10, 50), &[(6, seen_by_b.0, seen_by_b.1)], Some(&tb)),
        ];
        builder.cycle()
    };
    let cycle = skew((0, 10)).unwrap();
    assert_eq!(
        cycle,
        "transfer 1 to 2 of 5 [10, 50] did not see transfer 6 to 7 of 5 [10, 50] did not see transfer 1 to 2 of 5 \
         [10, 50]"
    );
    assert_eq!(skew((5, 10)), None, "the second saw the first");
}

/// A read of A (1) and X (6) sees T3, but not T2, which was acknowledged before T3 was requested.
#[test]
fn a_fractured_read_is_found() {
    let t2 = transfer(1, 1, 2, 4);
    let t3 = transfer(2, 7, 6, 4);
    let fractured = |a: (u128, u128), x: (u128, u128)| {
        let mut builder = RunBuilder::new();
        builder.within(t2, 20, 30).within(t3, 40, 50);
        builder.extra = vec![sees("both", (10, 60), &[(1, a.0, a.1), (6, x.0, x.1)], None)];
        assert_eq!(builder.failing_checkers(), Vec::<&str>::new());
        builder.cycle()
    };
    let cycle = fractured((0, 10), (0, 14)).unwrap();
    assert_eq!(
        cycle,
        "transfer 1 to 2 of 4 [20, 30] ended before the beginning of transfer 7 to 6 of 4 [40, 50] was seen by both \
         did not see transfer 1 to 2 of 4 [20, 30]"
    );
    assert_eq!(fractured((4, 10), (0, 14)), None);
    assert_eq!(fractured((4, 10), (0, 10)), None);
    assert_eq!(fractured((0, 10), (0, 10)), None);
}

/// Two reads of both accounts that see two unrelated transfers in different orders.
#[test]
fn a_long_fork_is_found() {
    let ta = transfer(1, 1, 2, 4);
    let tx = transfer(2, 6, 7, 4);
    let fork = |second: [(u128, u128, u128); 2]| {
        let mut builder = RunBuilder::new();
        builder.within(ta, 10, 90).within(tx, 10, 90);
        builder.extra =
            vec![sees("one", (20, 80), &[(1, 4, 10), (6, 0, 10)], None), sees("two", (20, 80), &second, None)];
        builder.cycle()
    };
    assert!(fork([(1, 0, 10), (6, 4, 10)]).is_some());
    assert!(fork([(1, 4, 10), (6, 4, 10)]).is_none());
}

/// The transfer is posted but never answered. A read that saw it ended before the start of a read that did not.
#[test]
fn an_unanswered_posted_transfer_is_part_of_the_serial_order() {
    let t = transfer(1, 1, 6, 3);
    let builder = |second: u64| {
        let mut builder = RunBuilder::new();
        builder.history.invoke(10, t);
        builder.posted(t, Sides::Debit).posted(t, Sides::Credit);
        builder.read(1, 20, 30, 3, 10).read(6, second, 60, 0, 10);
        builder
    };
    assert_eq!(builder(40).failing_checkers(), ["serializable"]);
    assert_eq!(builder(25).failing_checkers(), Vec::<&str>::new());
}

/// The rejected transfer can only have come before the credit, a read saw the credit, and the rejected transfer began
/// later.
#[test]
fn a_rejection_must_precede_the_credit_that_would_have_prevented_it() {
    let credit = transfer(1, 6, 1, 9);
    let overdraft = transfer(2, 1, 2, 15);
    let builder = |read_ends: u64| {
        let mut builder = RunBuilder::new();
        builder.across(credit, 10, 90);
        // The read that saw the credit ended before the rejected transfer was requested.
        builder.read(1, 20, read_ends, 0, 19).rejected(overdraft, 40, 50, Reason::ExceedsCredits);
        builder
    };
    assert_eq!(builder(30).failing_checkers(), ["serializable"]);
    assert!(builder(30).cycle().unwrap().contains("rejected"));
    assert_eq!(builder(45).failing_checkers(), Vec::<&str>::new());
}

#[test]
fn a_cycle_among_ten_thousand_operations_is_found() {
    let mut builder = RunBuilder::new();
    builder.swarm.shape.initial_balance = 1_000_000;
    for view in builder.groups.values_mut().flatten() {
        for account in &mut view.accounts {
            account.credits_posted = 1_000_000;
        }
    }
    let mut debits = 0;
    for n in 0..u128::from(test_rounds(10_000)) {
        let at = n as u64 * 10;
        let t = transfer(n + 1, 1, 6, 1);
        if n % 2 == 0 {
            builder.across(t, at, at + 25);
            debits += 1;
        } else {
            builder.read(1, at, at + 35, debits, 1_000_000);
        }
    }
    assert_eq!(builder.cycle(), None);
    assert_eq!(builder.failing_checkers(), Vec::<&str>::new());
    // The last read misses one transfer that was acknowledged long ago, which creates a cycle.
    builder.read(1, 200_000, 200_001, 1, 1_000_000);
    assert!(builder.cycle().is_some());
}
