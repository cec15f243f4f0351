//! Tests every cell of the table in `docs/concepts/ledger.md#how-the-features-combine`.
//!
//! Each cell has accounts of its own, whose names spread them over both groups.

use std::cell::Cell;

use drachma_client::books::{AccountUpdate, Freeze, TransactionFilter};
use drachma_formats::date;

use super::*;
use crate::support::{TIMEOUT, configuration};

/// A column of the table.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Payment,
    Hold,
    Capture,
    Release,
    Reversal,
}

const KINDS: [Kind; 5] = [Kind::Payment, Kind::Hold, Kind::Capture, Kind::Release, Kind::Reversal];

fn day(month_and_day: &str) -> Date {
    Date(date::parse(&format!("2020-{month_and_day}")).unwrap())
}

fn dated(payment: Payment, month_and_day: &str) -> Payment {
    Payment { effective_at: Some(day(month_and_day).into()), ..payment }
}

fn forced(mut payment: Payment) -> Payment {
    payment.force = payment.action != Action::Pay;
    for leg in &mut payment.transfers {
        leg.force = true;
    }
    payment
}

fn freeze(account: &str, frozen: Freeze) -> Payment {
    let update = AccountUpdate { frozen: Some(frozen), ..AccountUpdate::new(parse("EUR"), parse(account)) };
    Payment { update: vec![update], ..Payment::default() }
}

/// A request over 10.00, which is all that its payer has.
struct Case {
    payer: String,
    payee: String,
    request: Payment,
}

struct Table<'a> {
    caller: BlockingBooks<'a>,
    names: Cell<u32>,
}

impl Table<'_> {
    fn new_name(&self) -> String {
        self.names.set(self.names.get() + 1);
        format!("n{}", self.names.get())
    }

    /// Commits a payment, and returns its name.
    fn commit(&self, payment: &Payment) -> String {
        let name = self.new_name();
        self.caller.pay(&name, payment).unwrap();
        name
    }

    /// The first transaction of a case has the payer's name in its metadata.
    fn prepare(&self, kind: Kind) -> Case {
        let payer = self.new_name();
        let payee = self.new_name();
        let tagged = |payment| Payment { metadata: [("case".to_owned(), payer.clone())].into(), ..payment };
        let create = [&payer, &payee].map(|name| Create::new(parse("EUR"), parse(name))).to_vec();
        self.commit(&dated(Payment { create, ..pay(&format!("bank {payee} 10.00")) }, "09-01"));
        let funding = dated(pay(&format!("{payee} {payer} 10.00")), "09-01");
        let paid = self.commit(&if matches!(kind, Kind::Reversal) { tagged(funding) } else { funding });
        let transfer = format!("{payer} {payee} 10.00");
        let held = tagged(hold(&transfer, 3600));
        let request = match kind {
            Kind::Payment => tagged(pay(&transfer)),
            Kind::Hold => held,
            Kind::Capture => capture(&self.commit(&held), ""),
            Kind::Release => Action::Release { of: parse(&self.commit(&held)) }.into(),
            Kind::Reversal => reverse(&paid, ""),
        };
        Case { payer, payee, request }
    }

    /// `ok`, `refused` or the reason of the rejection. A retry must get the same result.
    fn outcome(&self, payment: &Payment) -> String {
        let name = self.new_name();
        let result = self.caller.pay(&name, payment);
        let text = describe(&result);
        assert_eq!(describe(&self.caller.pay(&name, payment)), text);
        if result.is_ok() { "ok".to_owned() } else { text.split(' ').next().unwrap().to_owned() }
    }

    /// The outcomes of all kinds. `arrange` prepares a case further, and returns the request to send.
    fn row(&self, arrange: impl Fn(Case) -> Payment) -> String {
        texts(KINDS.map(|kind| self.outcome(&arrange(self.prepare(kind)))))
    }

    /// Takes the payer's money away, even if it is held, and sets its overdraft limit.
    fn drain(&self, case: Case, limit: &str) -> Payment {
        let unchanged = AccountUpdate::new(parse("EUR"), parse(&case.payer));
        let update = vec![AccountUpdate { overdraft_limit: Some(parse(limit)), ..unchanged }];
        self.commit(&Payment { update, ..forced(pay(&format!("{} bank 10.00", case.payer))) });
        case.request
    }

    /// The number of committed transactions of a case that a search by metadata finds with this filter.
    fn count_found(&self, case: &Case, filter: TransactionFilter) -> usize {
        let filter = TransactionFilter { metadata: [("case".to_owned(), case.payer.clone())].into(), ..filter };
        self.caller.all(async |paging| Ok(self.caller.books.transactions(&filter, paging, None).await?.page)).len()
    }

    /// The amounts that count for an account in October.
    fn october(&self, account: &str) -> String {
        let period =
            Period { since: Some(day("10-01")), until: Some(day("11-01")), effective: Some(true), newest: None };
        let ledger = parse("EUR");
        let account = parse(account);
        let books = &self.caller.books;
        let entries =
            self.caller.all(async |paging| Ok(books.statement(&ledger, &account, period, paging, None).await?.page));
        texts(entries.iter().map(|entry| entry.amount))
    }
}

#[test]
fn payments_holds_captures_releases_and_reversals_combine_with_every_feature() {
    let cluster = TestCluster::start("combinations", &configuration(1, &[&[1], &[1]]));
    cluster.run_cli(0, "ledger define EUR --number 978 --scale 2");
    cluster.run_cli(0, "account create bank --ledger EUR --rule none");
    let caller = BlockingBooks { cluster: &cluster, books: Books::new(cluster.client.clone()) };
    let table = Table { caller, names: Cell::new(0) };
    overdrafts(&table);
    freezes(&table);
    metadata(&table);
    effective_dates(&table);
    chargebacks(&table);
    closings(&table);
    cluster.run_cli(0, "cluster audit");
    let url = cluster.scratch.path("backup");
    cluster.run_cli(0, &format!("backup {url} --create"));
    cluster.assert_cli(0, &format!("backup verify {url} --output json"), "\"late_transactions\":0");
}

fn overdrafts(table: &Table<'_>) {
    assert_eq!(table.row(|case| table.drain(case, "10.00")), "ok ok ok ok ok");
    assert_eq!(table.row(|case| table.drain(case, "9.99")), "exceeds_credits exceeds_credits ok ok exceeds_credits");
    assert_eq!(table.row(|case| forced(table.drain(case, "0.00"))), "ok refused ok refused ok");
}

fn freezes(table: &Table<'_>) {
    let payer = |case: Case, frozen| {
        table.commit(&freeze(&case.payer, frozen));
        case.request
    };
    let payee = |case: Case, frozen| {
        table.commit(&freeze(&case.payee, frozen));
        case.request
    };
    assert_eq!(table.row(|case| payer(case, Freeze::Debits)), "frozen frozen ok ok frozen");
    assert_eq!(table.row(|case| payee(case, Freeze::Debits)), "ok ok ok ok ok");
    assert_eq!(table.row(|case| payer(case, Freeze::All)), "frozen frozen frozen ok frozen");
    assert_eq!(table.row(|case| payee(case, Freeze::All)), "frozen frozen frozen ok frozen");
    assert_eq!(table.row(|case| forced(payer(case, Freeze::All))), "ok refused ok refused ok");
    assert_eq!(table.row(|case| forced(payee(case, Freeze::All))), "frozen refused frozen refused frozen");
}

fn metadata(table: &Table<'_>) {
    let found = KINDS.map(|kind| {
        let mut case = table.prepare(kind);
        case.request.metadata.insert("clerk".to_owned(), "7".to_owned());
        table.commit(&case.request);
        table.count_found(&case, TransactionFilter::default())
    });
    assert_eq!(found, [1, 1, 2, 2, 2]);
}

fn effective_dates(table: &Table<'_>) {
    assert_eq!(table.row(|case| dated(case.request, "08-31")), "ok refused ok refused refused");
    for kind in [Kind::Payment, Kind::Capture, Kind::Reversal] {
        let case = table.prepare(kind);
        table.commit(&dated(case.request.clone(), "10-31"));
        assert_eq!([table.october(&case.payer), table.october(&case.payee)], ["-10.00", "10.00"], "{kind:?}");
        let since = Some(day("10-01"));
        let until = Some(day("11-01"));
        let october = TransactionFilter { since, until, effective: true, ..TransactionFilter::default() };
        assert_eq!(table.count_found(&case, october), 1, "{kind:?}");
    }
    let Case { payer, payee, request } = table.prepare(Kind::Release);
    table.commit(&dated(Payment { action: request.action, ..pay(&format!("{payer} {payee} 1.00")) }, "10-31"));
    assert_eq!(table.october(&payee), "1.00", "the fee of a release");
}

fn chargebacks(table: &Table<'_>) {
    let caller = &table.caller;
    caller.open("buyer seller fees");
    let sale = table.commit(&pay("buyer seller 40.00, seller fees 2.00"));
    table.commit(&reverse(&sale, "10.00 0.50"));
    table.commit(&pay("seller bank sweep"));
    table.commit(&freeze("seller", Freeze::All));
    table.commit(&freeze("buyer", Freeze::All));
    caller.expect("too-much", &forced(reverse(&sale, "30.01 0.00")), "exceeds_reversible /amounts/0");
    let chargeback = forced(Payment { action: reverse(&sale, "").action, ..pay("buyer bank 30.00") });
    caller.expect("chargeback", &chargeback, "30.00 1.50 30.00");
    caller.expect("refund", &reverse(&sale, "0.01 0.00"), "exceeds_reversible /amounts/0");
    assert_eq!(caller.available("buyer seller fees"), "70.00 -28.50 0.00");

    let case = table.prepare(Kind::Capture);
    let held = case.request.action.of().unwrap();
    table.commit(&freeze(&case.payer, Freeze::All));
    caller.cluster.run_cli(0, &format!("txn capture {held} --full --force --effective-at 2020-10-30 --name cleared"));
    table.commit(&freeze(&case.payer, Freeze::No));
    table.commit(&freeze(&case.payee, Freeze::All));
    caller.cluster.run_cli(0, "txn reverse cleared 4.00 --force --effective-at 2020-10-31 --name disputed");
    assert_eq!(table.october(&case.payer), "-10.00 4.00");
}

fn closings(table: &Table<'_>) {
    let undated = KINDS.map(|kind| table.prepare(kind));
    let late = KINDS.map(|kind| table.prepare(kind));
    let Case { payer, payee, request } = table.prepare(Kind::Capture);
    let action = Action::Capture { of: request.action.of().unwrap().clone(), amounts: amounts("4.00") };
    let first_part = dated(Payment { action, ..hold(&format!("{payer} {payee} 6.00"), 3600) }, "10-31");
    let rest = table.commit(&first_part);

    let BlockingBooks { cluster, books } = &table.caller;
    cluster.block_on(books.close_period(&parse("EUR"), day("11-01"), Some(TIMEOUT))).unwrap();

    let row = |cases: &[Case], vary: fn(Payment) -> Payment| {
        texts(cases.iter().map(|case| table.outcome(&vary(case.request.clone()))))
    };
    let closed = "period_closed refused period_closed refused period_closed";
    assert_eq!(row(&undated, |request| request), "ok ok ok ok ok");
    assert_eq!(row(&late, |request| dated(request, "10-31")), closed);
    assert_eq!(row(&late, |request| forced(dated(request, "10-31"))), closed);
    assert_eq!(row(&late, |request| dated(request, "11-01")), "ok refused ok refused ok");
    for case in undated.iter().chain(&late) {
        assert_eq!(table.october(&case.payee), "");
    }

    // The hold that a dated capture has placed does not belong to that capture's period.
    assert!(table.caller.pay(&rest, &first_part).unwrap().replayed);
    table.commit(&capture(&rest, ""));
    assert_eq!(table.october(&payee), "4.00");
}
