//! Tests the audit on constructed replica states.

use drachma_protocol::ids::ShardGeneration;
use drachma_protocol::ids::{AccountId, Epoch, GroupId, NodeId, ShardId, Slot, TransferId};
use drachma_protocol::message::operator::{LedgerTotals, Totals};
use drachma_protocol::model::{Account, Outcome, PostedTransfer, Reason, Sides, Transfer};
use drachma_protocol::placement::account_locations::MovedAccountList;
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::{MovedAccountTally, Ownership, ShardMap};
use drachma_protocol::time::Date;

use super::findings::AuditFindings;
use super::placement::Placement;
use super::postings::{Comparison, Difference, OpeningBalances, PostingMatcher, RecomputedTotals};
use super::report::{AuditReport, AuditVerdict, FINDINGS_LIMIT};
use super::totals::{GroupView, ReplicaView, check, is_quiet, sums_differ};

/// The totals of an idle replica whose group has sent these amounts to other groups, and received these from them.
fn totals(sent: u128, received: u128) -> Totals {
    // Sent amounts are debits, received ones credits.
    let debits = 500 + sent;
    let credits = 500 + received;
    let ledger = LedgerTotals { ledger: 1, debits, credits, sent, received, ..LedgerTotals::default() };
    Totals {
        applied: Slot(40),
        digest: 0xd1,
        accounts: 10,
        reserved_moved: 0,
        posted: 6,
        keys: 0,
        key_bytes: 0,
        ids: 7,
        in_doubt: 0,
        coordinated: 0,
        waiting: 0,
        ledgers: vec![ledger],
        epoch: Epoch(1),
    }
}

/// Two groups of three replicas: five units went from g1 to g2.
fn cluster() -> Vec<GroupView> {
    let group = |number: u16, totals: Totals| GroupView {
        group: GroupId(number),
        replicas: (0..3)
            .map(|index| ReplicaView { node: NodeId(3 * (number - 1) + 1 + index), totals: Some(totals.clone()) })
            .collect(),
    };
    vec![group(1, totals(5, 0)), group(2, totals(0, 5))]
}

/// Edits the totals of one replica. Both indexes count from 0.
fn change(groups: &mut [GroupView], group: usize, replica: usize, change: impl Fn(&mut Totals)) {
    change(groups[group].replicas[replica].totals.as_mut().expect("it answered"));
}

fn check_totals(groups: &[GroupView]) -> AuditReport {
    let mut report = AuditReport::default();
    check(groups, true, &mut report);
    report
}

fn posted(id: u128, debit: u128, credit: u128, amount: u128, sides: Sides) -> PostedTransfer {
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    let transfer = Transfer { id: TransferId(id), debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() };
    PostedTransfer { transfer, sides, posted_at: Date(id as u64), transaction: None }
}

fn rows() -> Vec<PostedTransfer> {
    (1..=9).map(|id| posted(id, id, id + 1, 2, Sides::Both)).collect()
}

fn compare_postings(reference: &[PostedTransfer], other: &[PostedTransfer]) -> Vec<Difference> {
    let mut comparison = Comparison::default();
    for row in reference {
        comparison.add_reference(*row);
    }
    for row in other {
        comparison.add_other(*row);
    }
    comparison.differences()
}

fn report_of(differences: Vec<Difference>) -> AuditReport {
    let mut findings = AuditFindings::default();
    findings.add_differences(GroupId(1), NodeId(1), NodeId(2), differences);
    findings.finish()
}

#[test]
fn an_undamaged_cluster_is_clean() {
    let report = check_totals(&cluster());
    assert_eq!(report, AuditReport { replicas: 6, ..AuditReport::default() });
    assert!(is_quiet(&cluster()) && !sums_differ(&cluster()));
}

#[test]
fn a_wrong_digest_at_the_same_position_names_the_replica_that_stands_alone() {
    for replica in 0..3 {
        let mut groups = cluster();
        change(&mut groups, 1, replica, |totals| totals.digest = 0xbad);
        let report = check_totals(&groups);
        assert_eq!((report.verdict, report.findings.len()), (AuditVerdict::Violated, 1));
        assert!(report.findings[0].starts_with(&format!("g2: n{} differs from n", 4 + replica)), "{report:?}");
    }
}

#[test]
fn a_lagging_replica_makes_the_audit_incomplete() {
    let mut groups = cluster();
    change(&mut groups, 0, 2, |totals| {
        totals.applied = Slot(39);
        totals.digest = 0xa9;
    });
    assert!(!is_quiet(&groups));
    let report = check_totals(&groups);
    assert_eq!(report.verdict, AuditVerdict::Incomplete);
    assert_eq!(report.findings, ["g1: the replicas are at different positions: n3 at 39; n1, n2 at 40"]);
}

#[test]
fn a_replica_that_does_not_answer_makes_the_audit_incomplete() {
    let mut groups = cluster();
    groups[1].replicas[0].totals = None;
    assert!(!is_quiet(&groups));
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.replicas, report.conserved), (AuditVerdict::Incomplete, 5, None));
    assert_eq!(report.findings, ["g2: n4 does not respond"]);
}

#[test]
fn a_waiting_transaction_makes_the_audit_incomplete() {
    let mut groups = cluster();
    change(&mut groups, 0, 0, |totals| totals.waiting = 2);
    let report = check_totals(&groups);
    assert_eq!(report.verdict, AuditVerdict::Incomplete);
    assert_eq!(report.findings, ["g1: 2 transactions are waiting to be prepared"]);
}

#[test]
fn conservation_is_unknown_while_a_group_is_down() {
    let mut groups = cluster();
    for replica in &mut groups[1].replicas {
        replica.totals = None;
    }
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.conserved, report.findings.len()), (AuditVerdict::Incomplete, None, 3));
    assert!(!sums_differ(&groups));
}

#[test]
fn money_from_nowhere_in_a_group_is_a_violation() {
    let mut groups = cluster();
    change(&mut groups, 0, 1, |totals| totals.ledgers[0].credits += 1);
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.conserved), (AuditVerdict::Violated, Some(false)));
    assert!(report.findings[0].starts_with("g1: n2 does not conserve ledger 1"), "{report:?}");
}

#[test]
fn money_from_a_reserved_account_is_a_violation_though_debits_equal_credits() {
    let mut groups = cluster();
    change(&mut groups, 0, 1, |totals| totals.reserved_moved = 1);
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.conserved, report.findings.len()), (AuditVerdict::Violated, Some(false), 1));
    assert!(report.findings[0].starts_with("g1: n2 has moved money to or from 1 reserved account"), "{report:?}");
}

#[test]
fn conservation_is_modulo_2_to_the_128() {
    let mut groups = cluster();
    for replica in 0..3 {
        // g1 has sent 4 more than it has received, so its debits exceed its credits by 4 and have wrapped around.
        let sent = u128::MAX - 1;
        let received = u128::MAX - 5;
        let none = LedgerTotals::default();
        let ledger = LedgerTotals { ledger: 2, debits: 3, credits: u128::MAX, sent, received, ..none };
        change(&mut groups, 0, replica, |totals| totals.ledgers.push(ledger));
        let mirror = LedgerTotals { sent: ledger.received, received: ledger.sent, debits: 0, credits: 4, ..ledger };
        change(&mut groups, 1, replica, |totals| totals.ledgers.push(mirror));
    }
    assert_eq!(check_totals(&groups).verdict, AuditVerdict::Clean);
}

#[test]
fn sent_and_received_amounts_must_match_in_an_idle_cluster() {
    let mut groups = cluster();
    for replica in 0..3 {
        let ledger = totals(0, 4).ledgers;
        change(&mut groups, 1, replica, |totals| totals.ledgers.clone_from(&ledger));
    }
    assert!(sums_differ(&groups));
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.conserved), (AuditVerdict::Violated, Some(false)));
    assert_eq!(report.findings, ["ledger 1: 5 were sent between groups, but 4 were received"]);

    // Under load, the groups are read at different moments.
    let mut moving = AuditReport::default();
    check(&groups, false, &mut moving);
    assert_eq!(
        (moving.verdict, moving.conserved),
        (AuditVerdict::Incomplete, None),
        "sums of different moments say nothing"
    );

    // A transaction in doubt may explain the difference.
    for replica in 0..3 {
        change(&mut groups, 1, replica, |totals| totals.in_doubt = 1);
    }
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.conserved), (AuditVerdict::Incomplete, None));
}

#[test]
fn pending_debits_must_equal_pending_credits() {
    let mut groups = cluster();
    for replica in 0..3 {
        change(&mut groups, 0, replica, |totals| totals.ledgers[0].debits_pending = 7);
        change(&mut groups, 1, replica, |totals| totals.ledgers[0].credits_pending = 7);
    }
    assert_eq!(check_totals(&groups).verdict, AuditVerdict::Clean);
    for replica in 0..3 {
        change(&mut groups, 1, replica, |totals| totals.ledgers[0].credits_pending = 3);
    }
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.conserved), (AuditVerdict::Violated, Some(false)));
    assert_eq!(report.findings, ["ledger 1: 7 are pending as debits, but 3 as credits"]);
}

#[test]
fn one_transaction_is_reported_in_the_singular() {
    let mut groups = cluster();
    change(&mut groups, 1, 0, |totals| totals.in_doubt = 1);
    assert!(check_totals(&groups).findings.iter().any(|finding| finding.ends_with(": 1 transaction is in doubt")));
}

#[test]
fn transactions_in_doubt_count_once_per_group_and_make_the_audit_incomplete() {
    let mut groups = cluster();
    for replica in 0..3 {
        change(&mut groups, 1, replica, |totals| totals.in_doubt = 2);
    }
    assert!(!is_quiet(&groups));
    let report = check_totals(&groups);
    assert_eq!((report.verdict, report.in_doubt), (AuditVerdict::Incomplete, 2));
}

#[test]
fn a_transaction_may_post_more_than_one_transfer_under_its_id() {
    let mut groups = cluster();
    for replica in 0..3 {
        change(&mut groups, 0, replica, |totals| totals.posted = totals.ids + 5);
    }
    assert_eq!(check_totals(&groups).verdict, AuditVerdict::Clean);
}

#[test]
fn equal_postings_in_any_order_have_no_difference() {
    let mut other = rows();
    other.reverse();
    assert_eq!(compare_postings(&rows(), &other), []);
}

#[test]
fn a_missing_posting_is_reported_with_its_node() {
    let mut other = rows();
    let lost = other.remove(3);
    assert_eq!(compare_postings(&rows(), &other), [Difference::Missing(lost)]);
    let report = report_of(compare_postings(&rows(), &other));
    assert_eq!((report.verdict, report.missing, report.doubled), (AuditVerdict::Violated, 1, 0));
    let id = "00000000000000000000000000000004";
    assert_eq!(report.findings, [format!("g1: n2 is missing transfer {id} of 2 from 4 to 5, which n1 has posted")]);
}

#[test]
fn a_duplicate_posting_is_reported_with_its_node() {
    let mut other = rows();
    other.insert(6, other[1]);
    assert_eq!(compare_postings(&rows(), &other), [Difference::Extra(rows()[1])]);
    let report = report_of(compare_postings(&rows(), &other));
    assert_eq!((report.verdict, report.missing, report.doubled), (AuditVerdict::Violated, 0, 1));
    let id = "00000000000000000000000000000002";
    assert_eq!(report.findings, [format!("g1: n2 has posted transfer {id} of 2 from 2 to 3 more often than n1")]);
}

#[test]
fn a_changed_amount_is_reported_with_both_versions() {
    let mut other = rows();
    other[4].transfer.amount = 3;
    let report = report_of(compare_postings(&rows(), &other));
    assert_eq!((report.verdict, report.missing, report.doubled), (AuditVerdict::Violated, 0, 0));
    assert!(report.findings[0].contains("of 3 from 5 to 6, but n1"), "{report:?}");
}

#[test]
fn accounts_follow_from_the_opening_balances_and_the_postings() {
    let opening = OpeningBalances { accounts: 100, balance: 10 };
    let account = |id: u128, debits: u128, credits: u128| Account {
        id: AccountId(id),
        debits_posted: debits,
        credits_posted: credits,
        ..Account::default()
    };
    let recomputed = || {
        let mut recomputed = RecomputedTotals::default();
        recomputed.add(&posted(1, 1, 2, 4, Sides::Both));
        recomputed.add(&posted(2, 2, 777, 1, Sides::Debit));
        recomputed.add(&posted(3, 888, 200, 6, Sides::Credit));
        recomputed
    };
    let right = [account(1, 4, 10), account(2, 1, 14), account(200, 0, 6)];
    assert_eq!(recomputed().contradictions(opening, &right), Vec::<String>::new());
    let wrong = [account(1, 4, 10), account(2, 1, 15), account(3, 0, 11)];
    let found = recomputed().contradictions(opening, &wrong);
    assert_eq!(found.len(), 3, "{found:?}");
    assert!(found[0].starts_with("account 2: debits 1 and credits 15, but its postings add up to 1 and 14"));
    assert!(found[1].starts_with("account 3: "));
    assert!(found[2].starts_with("account 200: unchanged, but"));
}

/// Matches the debit and credit sides of rows, each given with the number of its group.
fn match_postings(rows: &[(u16, PostedTransfer)]) -> AuditReport {
    let mut matcher = PostingMatcher::default();
    for (group, row) in rows {
        matcher.add(GroupId(*group), *row);
    }
    let mut findings = AuditFindings::default();
    matcher.report(&mut findings);
    findings.finish()
}

#[test]
fn every_debit_side_has_its_credit_side_in_another_group() {
    let debit = posted(1, 1, 5, 2, Sides::Debit);
    let credit = posted(1, 1, 5, 2, Sides::Credit);
    let inside = posted(2, 1, 2, 1, Sides::Both);
    assert_eq!(match_postings(&[(1, debit), (1, inside), (2, credit)]), AuditReport::default());
    let half = match_postings(&[(1, debit), (1, inside)]);
    assert_eq!((half.verdict, half.missing), (AuditVerdict::Violated, 1));
    assert!(half.findings[0].starts_with("g1 has posted the debit side of transfer 0"), "{half:?}");
    let other_amount = posted(1, 1, 5, 3, Sides::Credit);
    assert_eq!(match_postings(&[(1, debit), (2, other_amount)]).verdict, AuditVerdict::Violated);
    assert_eq!(match_postings(&[(1, debit), (2, debit)]).verdict, AuditVerdict::Violated);
}

#[test]
fn one_group_may_have_both_sides_as_two_rows_but_no_side_twice() {
    let [debit, credit, both] = [Sides::Debit, Sides::Credit, Sides::Both].map(|sides| posted(1, 1, 5, 2, sides));
    assert_eq!(match_postings(&[(3, debit), (3, credit)]), AuditReport::default());
    assert_eq!(match_postings(&[(1, both), (3, credit)]).doubled, 1);
    assert_eq!(match_postings(&[(1, both), (3, both)]).doubled, 1);
}

#[test]
fn a_round_counts_only_if_each_shard_is_in_exactly_one_group() {
    // The arguments are the shards that g1 and g2 report as their own.
    let audit = |first: &[u16], second: &[u16], at_one_moment| {
        let map = ShardMap::new(Layout::hash(2), vec![GroupId(1); 2]);
        let own = |shards: &[u16]| {
            Some((shards.iter().flat_map(|shard| map.ownership(ShardId(*shard))).collect(), Vec::new()))
        };
        let placement = Placement::new(&map, vec![(GroupId(1), own(first)), (GroupId(2), own(second))]);
        let mut report = AuditReport::default();
        placement.check(at_one_moment, &mut report);
        (placement.is_consistent(), report.verdict)
    };
    assert_eq!(audit(&[], &[0, 1], true), (true, AuditVerdict::Clean));
    assert_eq!(audit(&[], &[1], true), (false, AuditVerdict::Incomplete));
    assert_eq!(audit(&[0], &[0, 1], false), (false, AuditVerdict::Incomplete));
    assert_eq!(audit(&[0], &[0, 1], true), (false, AuditVerdict::Violated));
}

#[test]
fn an_audit_counts_only_if_it_has_seen_both_ends_of_an_account_move() {
    let map = ShardMap::new(Layout::hash(2), vec![GroupId(1), GroupId(2)]);
    let account = (1..).map(AccountId).find(|account| map.shard_of(*account) == Some(ShardId(0))).unwrap();
    let audit = |has_left: bool, has_arrived: bool| {
        let listed = |shard: u16, has_changed: bool, moved_accounts: MovedAccountTally| {
            let before = map.ownership(ShardId(shard)).unwrap();
            let of = if has_changed {
                Ownership { generation: ShardGeneration(2 + u64::from(shard)), moved_accounts, ..before }
            } else {
                before
            };
            let list = MovedAccountList { of, accounts: vec![account; of.moved_accounts.count as usize].into() };
            (of.owner, Some((vec![of], vec![list])))
        };
        // The two ends of a move add opposite numbers to `crossings`, so the sum is zero only if both or neither are
        // seen.
        let source = listed(0, has_left, MovedAccountTally { count: 0, crossings: 77 });
        let target = listed(1, has_arrived, MovedAccountTally { count: 1, crossings: 77_u64.wrapping_neg() });
        let placement = Placement::new(&map, vec![source, target]);
        let mut report = AuditReport::default();
        placement.check(true, &mut report);
        (placement.is_consistent(), report.verdict, placement.groups_of(account).to_vec())
    };
    assert_eq!(audit(false, false), (true, AuditVerdict::Clean, vec![GroupId(1)]));
    assert_eq!(audit(true, true), (true, AuditVerdict::Clean, vec![GroupId(2)]));
    // In neither group, and in both.
    assert_eq!(audit(true, false), (false, AuditVerdict::Incomplete, Vec::new()));
    assert_eq!(audit(false, true), (false, AuditVerdict::Incomplete, Vec::new()));
}

#[test]
fn the_move_of_a_shard_leaves_the_accounts_of_other_shards_unaffected() {
    let map = ShardMap::new(Layout::hash(2), vec![GroupId(1); 2]);
    let [stayed, moved] = [0, 1].map(|shard| map.ownership(ShardId(shard)).unwrap());
    let moved = Ownership { generation: ShardGeneration(2), owner: GroupId(2), ..moved };
    let listed = [stayed, moved].map(|of| (of.owner, Some((vec![of], Vec::new()))));
    let placement = Placement::new(&map, listed.into());
    for account in (1..=20).map(AccountId) {
        assert_eq!(placement.has_never_moved(account), map.shard_of(account) == Some(ShardId(0)));
    }
}

#[test]
fn a_duplicate_on_all_replicas_is_found_by_matching_sides() {
    let debit = posted(1, 1, 5, 2, Sides::Debit);
    let credit = posted(1, 1, 5, 2, Sides::Credit);
    let report = match_postings(&[(1, debit), (2, credit), (2, credit)]);
    assert_eq!((report.verdict, report.doubled, report.missing), (AuditVerdict::Violated, 1, 0));
    // The same id under a different debit account is a different transfer.
    let other = posted(1, 2, 3, 2, Sides::Both);
    assert_eq!(match_postings(&[(1, debit), (1, other), (2, credit)]).verdict, AuditVerdict::Clean);
}

#[test]
fn an_acknowledged_transfer_must_be_committed_everywhere_and_counts_once() {
    let batch: Vec<Transfer> = rows().iter().map(|row| row.transfer).collect();
    let mut findings = AuditFindings::default();
    let committed = |place| (place, Some(Outcome::Committed));
    findings.check_outcomes(GroupId(1), NodeId(1), &batch, [committed(0), committed(1)].into_iter());
    assert_eq!(findings.report.verdict, AuditVerdict::Clean);
    for node in [2, 3] {
        let found = [(0, None), committed(1), (2, Some(Outcome::Rejected(Reason::Cancelled)))];
        findings.check_outcomes(GroupId(1), NodeId(node), &batch, found.into_iter());
    }
    let report = findings.finish();
    assert_eq!((report.verdict, report.missing, report.findings.len()), (AuditVerdict::Violated, 2, 4));
    assert!(report.findings[0].starts_with("g1: n2 does not know transfer 0"), "{report:?}");
    assert!(report.findings[1].starts_with("g1: n2 says `cancelled` of transfer 0"), "{report:?}");
}

#[test]
fn audits_are_summed_and_the_worst_verdict_stays() {
    let mut sum = AuditReport { acknowledged: 3, replicas: 9, ..AuditReport::default() };
    let mut violated = AuditReport { missing: 1, conserved: Some(false), ..AuditReport::default() };
    violated.violated("x".to_owned());
    sum.merge(violated);
    sum.merge(AuditReport {
        acknowledged: 4,
        replicas: 9,
        verdict: AuditVerdict::Incomplete,
        ..AuditReport::default()
    });
    let expected = AuditReport {
        verdict: AuditVerdict::Violated,
        conserved: Some(false),
        acknowledged: 7,
        missing: 1,
        replicas: 18,
        findings: vec!["x".to_owned()],
        ..AuditReport::default()
    };
    assert_eq!(sum, expected);
}

#[test]
fn findings_are_bounded() {
    let mut report = AuditReport::default();
    for number in 0..3 * FINDINGS_LIMIT {
        report.violated(number.to_string());
    }
    assert_eq!(report.findings.len(), FINDINGS_LIMIT + 1);
}

#[test]
fn the_report_has_the_fields_of_the_summary() {
    let text = serde_json::to_string(&AuditReport::default()).expect("JSON");
    let fields = r#"{"verdict":"clean","conserved":true,"acknowledged":0,"missing":0,"doubled":0,"in_doubt":0,"#;
    assert_eq!(text, format!("{fields}\"replicas\":0,\"findings\":[]}}"));
}

#[test]
fn a_client_may_use_a_derived_id_once() {
    // A client can compute the id that a transaction derives for a transfer, and give it to a transfer of its own.
    let txn = drachma_protocol::ids::TxnId { id: TransferId(7), first: AccountId(1) };
    let alone = |amount, sides| posted(txn.posting_id(0).0, 1, 5, amount, sides);
    let within = |amount, sides| PostedTransfer { transaction: Some(txn), ..alone(amount, sides) };
    let across = |rows: &[PostedTransfer]| {
        let side = |group, sides| rows.iter().map(move |row| (group, PostedTransfer { sides, ..*row }));
        match_postings(&side(1, Sides::Debit).chain(side(2, Sides::Credit).rev()).collect::<Vec<_>>())
    };
    let derived = within(1, Sides::Both);
    let namesake = within(2, Sides::Both);
    let separate = alone(2, Sides::Both);
    for rows in [[derived, separate], [separate, derived], [derived, namesake], [derived, derived]] {
        assert_eq!((match_postings(&rows.map(|row| (1, row))), across(&rows)), Default::default(), "{rows:?}");
    }

    // These are true duplicates: a third use, a transaction posted at two dates, and an id that is not derived.
    let again = PostedTransfer { posted_at: Date(0), ..derived };
    let own = PostedTransfer { transaction: Some(txn), ..rows()[0] };
    for rows in [&[derived, namesake, separate][..], &[derived, separate, separate], &[derived, again], &[own, own]] {
        assert_eq!(across(rows).doubled, 1, "{rows:?}");
    }

    // Each use of the id needs both its sides.
    let half = [within(1, Sides::Debit), within(1, Sides::Debit), within(1, Sides::Credit)];
    assert_eq!(match_postings(&half.map(|row| (1, row))).missing, 1);
}
