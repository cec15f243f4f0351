//! Payments by name on a real cluster: replays, races, forgeries, rights, lists, moves and bundles.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::str::FromStr;

use drachma_client::books::{
    Account, Action, Amounts, Books, Bound, By, Cancellation, Check, Code, Create, Cursor, Date, Error, Found, Hold,
    Kind, LedgerDefinition, Leg, Measure, Page, Paging, Payment, Period, Read, Receipt, ReportRequest, Rule, Write,
};
use drachma_client::{Key, Operation, Outcome, PendingState, Put, Reason, Status, Transaction, TransferId, Value};
use drachma_protocol::message::command::{Command, Content};
use drachma_protocol::model::{Naming, RecordReply};

use crate::support::{Rig, until};

fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

/// Transfers in EUR, such as `alice bob 20.00, alice fees sweep`.
fn pay(text: &str) -> Payment {
    Payment::of(text.split(", ").map(|leg| {
        let words: Vec<_> = leg.split(' ').collect();
        match words[2] {
            "sweep" => Leg::sweep("EUR", words[0], words[1]).unwrap(),
            amount => Leg::parse("EUR", words[0], words[1], amount).unwrap(),
        }
    }))
}

fn hold(text: &str, seconds: u32) -> Payment {
    Payment { hold: Some(Hold::Seconds(seconds)), ..pay(text) }
}

fn amounts(text: &str) -> Amounts {
    if text.is_empty() { Amounts::Full } else { Amounts::Each(text.split(' ').map(parse).collect()) }
}

fn capture(of: &str, text: &str) -> Payment {
    Action::Capture { of: parse(of), amounts: amounts(text) }.into()
}

fn reverse(of: &str, text: &str) -> Payment {
    Action::Reverse { of: parse(of), amounts: amounts(text) }.into()
}

fn texts<T: ToString>(values: impl IntoIterator<Item = T>) -> String {
    values.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join(" ")
}

/// A result as text: the amounts of a commit, or the kind of error and where it points.
fn told(result: &Result<Receipt, Error>) -> String {
    match result {
        Ok(receipt) => texts(receipt.transfers.iter().map(|it| it.amount)),
        Err(Error::Rejected(receipt)) => {
            let Outcome::Rejected(reason) = receipt.outcome else { panic!("{receipt:?}") };
            let account = receipt.culprit.account.as_ref().map(ToString::to_string);
            texts([Some(reason.to_string()), receipt.culprit.field.clone(), account].into_iter().flatten())
        }
        Err(Error::Conflict(existing)) => format!("conflict {}", if existing.is_some() { "shown" } else { "hidden" }),
        Err(Error::Refused(refusal)) => format!("refused {}", refusal.code.name()),
        Err(Error::Unknown(_)) => "unknown".to_owned(),
    }
}

fn code<T: Debug>(result: Result<T, Error>) -> Option<Code> {
    result.unwrap_err().code()
}

/// One user's books, for a test that waits for each call.
struct Desk<'a> {
    rig: &'a Rig,
    books: Books,
}

impl Desk<'_> {
    fn pay(&self, name: &str, payment: &Payment) -> Result<Receipt, Error> {
        // On a slow machine a request is copied to a second node, and then a denial is not certain.
        let tries = (0..10).map(|_| self.rig.block_on(self.books.pay(&parse(name), payment, None)));
        { tries }.find(|result| !matches!(result, Err(Error::Unknown(_)))).expect("an answer")
    }

    /// Checks the result of a payment, and that a repeat gets the same.
    #[track_caller]
    fn expect(&self, name: &str, payment: &Payment, expected: &str) {
        let first = self.pay(name, payment);
        assert_eq!(told(&first), expected, "{name}");
        let replayed = |receipt| Receipt { replayed: true, ..receipt };
        let again = first
            .map(replayed)
            .map_err(|it| if let Error::Rejected(it) = it { Error::Rejected(Box::new(replayed(*it))) } else { it });
        assert_eq!(self.pay(name, payment), again, "{name} again");
    }

    /// Sends payments at the same time.
    fn race(&self, payments: impl IntoIterator<Item = (String, Payment)>) -> Vec<String> {
        let payments: Vec<_> = payments.into_iter().map(|(name, payment)| (parse(&name), payment)).collect();
        self.rig.block_on(self.books.pay_all(&payments, None)).iter().map(told).collect()
    }

    /// Creates accounts, and pays 100.00 into the first.
    fn open(&self, names: &str) {
        let create = names.split(' ').map(|name| Create::new(parse("EUR"), parse(name))).collect();
        let first = names.split(' ').next().unwrap();
        self.expect(&format!("open-{first}"), &Payment { create, ..pay(&format!("bank {first} 100.00")) }, "100.00");
    }

    fn available(&self, names: &str) -> String {
        let read = |name| self.rig.block_on(self.books.account(&parse("EUR"), &parse(name), None)).unwrap().available;
        texts(names.split(' ').map(read))
    }

    /// All rows of a list, two at a time.
    fn all<T>(&self, page: impl AsyncFn(&Paging) -> Result<Page<T>, Error>) -> Vec<T> {
        let mut paging = Paging { cursor: None, limit: 2 };
        let mut rows = Vec::new();
        loop {
            let page = self.rig.block_on(page(&paging)).unwrap();
            assert!(page.rows.len() <= 2);
            rows.extend(page.rows);
            let Some(next) = page.next else { return rows };
            paging.cursor = Some(parse::<Cursor>(&next.to_string()));
        }
    }
}

#[test]
fn payments_by_name() {
    let users = ["shop --role poster --ledgers 978 --names all", "yen --role poster --ledgers 392 --names all"];
    let rig = Rig::secure("payments_by_name", &users);
    let desk = Desk { rig: &rig, books: Books::new(rig.client.clone()) };
    ledgers_and_accounts(&desk);
    a_name_has_one_outcome(&desk);
    sweeps(&desk);
    holds(&desk);
    reversals(&desk);
    forgeries(&desk);
    rights(&desk);
    lists(&desk);
    moves(&desk);
    let total = rig.block_on(desk.books.trial_balance(&parse("EUR"), None)).unwrap().total;
    let accounts = desk.all(async |paging| desk.books.accounts(&parse("EUR"), None, paging, None).await);
    assert_eq!((&*total.balance.to_string(), total.accounts), ("0.00", accounts.len() as u64));
    assert_eq!(total.debits.units.narrow(), Some(accounts.iter().map(|it| it.raw.debits_posted).sum()));
    reports(&desk, &accounts);
    rig.says(0, "cluster audit");
}

/// Reports and sorted lists agree with the accounts, after all shards have moved.
fn reports(desk @ Desk { rig, books }: &Desk<'_>, accounts: &[Account]) {
    let ledger = parse("EUR");
    let mut expected: Vec<_> = accounts.iter().filter(|it| it.raw.id.is_named()).collect();
    expected.sort_by_key(|it| it.name.to_string());
    let sorted = desk.all(async |paging| books.accounts_by_name(&ledger, None, None, paging, None).await);
    assert_eq!(sorted.iter().collect::<Vec<_>>(), expected);
    let end = desk.pay("after-the-period", &pay("bank till 1.00")).unwrap().at;
    let request = ReportRequest { until: Some(end), ..ReportRequest::new(By::Name(255)) };
    let report = rig.block_on(books.report(&ledger, &request, None)).unwrap();
    let used = expected.iter().filter(|it| it.raw.debits_posted > 0 || it.raw.credits_posted > 0);
    let lines = report.lines.iter().filter(|it| !it.label.contains(' '));
    assert_eq!(
        texts(lines.map(|it| format!("{}={}", it.label, it.figures.closing.unwrap()))),
        texts(used.map(|it| format!("{}={}", it.name, it.balance)))
    );
    assert!(report.complete);
}

#[test]
fn concurrent_payments_and_holds_across_three_groups_travel_in_bundles() {
    const COUNT: u32 = 200;
    let mut rig = Rig::by_range("concurrent_payments_and_holds_across_three_groups_travel_in_bundles");
    let desk = Desk { rig: &rig, books: Books::new(rig.client.clone()) };
    let demo = LedgerDefinition { name: parse("demo"), number: 1, scale: 0 };
    rig.block_on(desk.books.define(&demo, None)).unwrap();
    let legs = |n: u32| {
        let [one, two, three] = [n, 3000 + n, 6000 + n].map(|account| format!("~{account}"));
        Payment::of([Leg::parse("demo", &one, &two, "1").unwrap(), Leg::parse("demo", &two, &three, "2").unwrap()])
    };
    // Every second name has its home with its payer.
    let name = |what, n: u32| if n.is_multiple_of(2) { format!("{what}-{n}") } else { format!("{what}-{n}@~{n}") };
    let held = |n| Payment { hold: Some(Hold::Forever), ..legs(n) };
    let first: Vec<_> = (1..=COUNT).flat_map(|n| [(name("pay", n), legs(n)), (name("hold", n), held(n))]).collect();
    let captures: Vec<_> = (1..=COUNT).map(|n| (name("capture", n), capture(&name("hold", n), ""))).collect();
    for payments in [first.clone(), captures, first] {
        let results = desk.race(payments);
        assert!(results.iter().all(|amounts| amounts == "1 2"), "{results:?}");
    }
    for (first, expected) in [(0, "8"), (3000, "8"), (6000, "14")] {
        for account in (1..=COUNT).map(|n| parse(&format!("~{}", first + n))) {
            let found = rig.block_on(desk.books.account(&parse("demo"), &account, None)).unwrap();
            assert_eq!(found.available.to_string(), expected, "{account}");
        }
    }
    rig.says(0, "cluster audit");
    for group in rig.groups() {
        let leader = rig.await_leader(group, None);
        let mut bundled = BTreeSet::new();
        for entry in rig.entries(leader, group) {
            let Content::Commands(commands) = entry.content else { continue };
            let bundles = commands.iter().filter(|command| matches!(command, Command::TxnBundle(_)));
            bundled.extend(bundles.flat_map(Command::steps).map(|step| step.kind()));
        }
        assert_eq!(bundled.into_iter().collect::<Vec<_>>(), ["Begin", "Decide", "Prepare", "Resolve"], "{group}");
    }
}

fn ledgers_and_accounts(desk @ Desk { rig, books }: &Desk<'_>) {
    let define =
        |name, number, scale| rig.block_on(books.define(&LedgerDefinition { name: parse(name), number, scale }, None));
    assert!(define("EUR", 978, 2).unwrap().is_new && !define("EUR", 978, 2).unwrap().is_new);
    assert!(define("JPY", 392, 0).is_ok() && define("demo", 1, 0).is_ok());
    for (name, number, scale) in [("EUR", 978, 3), ("EUR", 979, 2), ("euro", 978, 2)] {
        assert_eq!(code(define(name, number, scale)), Some(Code::ExistsDifferent));
    }
    assert_eq!(texts(desk.all(async |paging| books.ledgers(paging, None).await)), "EUR JPY demo");
    assert_eq!(
        texts(["978", "5"].map(|it| rig.block_on(Books::new(rig.client.clone()).ledger(&parse(it), None)).unwrap())),
        "EUR 5"
    );

    let bank = Create { rule: Rule::None, code: 7, ..Create::new(parse("EUR"), parse("bank")) };
    assert!(
        rig.block_on(books.create(&bank, None)).unwrap().is_new
            && !rig.block_on(books.create(&bank, None)).unwrap().is_new
    );
    assert_eq!(code(rig.block_on(books.create(&Create { code: 8, ..bank }, None))), Some(Code::ExistsDifferent));
    assert_eq!(code(rig.block_on(books.account(&parse("EUR"), &parse("~1"), None))), Some(Code::NoSuchAccount));
    desk.expect("raw", &Payment::of([Leg::parse("demo", "~1", "~1001", "5").unwrap()]), "5");
    desk.expect("no-ledger", &Payment::of([Leg::parse("USD", "a", "b", "5").unwrap()]), "refused no_such_ledger");

    desk.open("shut");
    let close = |closed| rig.block_on(books.set_closed(&parse("EUR"), &parse("shut"), closed, None));
    assert_eq!(code(close(true)), Some(Code::NotEmpty));
    desk.expect("shut-1", &pay("shut bank sweep"), "100.00");
    desk.expect("shut-2", &hold("bank shut 1.00", 600), "1.00");
    assert_eq!(code(close(true)), Some(Code::NotEmpty));
    desk.expect("shut-3", &Action::Release { of: parse("shut-2") }.into(), "1.00");
    assert!(close(true).unwrap().is_closed());
    desk.expect("shut-4", &pay("bank shut 1.00"), "closed /transfers/0 shut");
    assert!(!close(false).unwrap().is_closed());
}

/// Reused, raced, rejected and cancelled names (hazards H4 to H7, and H24).
fn a_name_has_one_outcome(desk @ Desk { rig, books }: &Desk<'_>) {
    desk.open("alice bob fees");
    assert!(!desk.pay("order", &pay("alice bob 20.00, bob fees 0.20")).unwrap().replayed);
    desk.expect("order", &pay("alice bob 20.0, bob fees 0.2"), "20.00 0.20");
    desk.expect("order", &pay("bob fees 0.20, alice bob 20.00"), "conflict shown");
    desk.expect("order", &reverse("order", ""), "conflict shown");
    desk.expect("nothing", &pay("alice bob 0.00"), "0.00");
    desk.expect("typo", &pay("alice bob 1.00, alice bobb 1.00"), "no_such_account /transfers/1 bobb");
    desk.expect("early", &pay("alice bob 1.00, fees bob 1.00"), "exceeds_credits /transfers/1 fees");
    desk.expect("top-up", &pay("bank fees 1.00"), "1.00");
    desk.expect("early", &pay("alice bob 1.00, fees bob 1.00"), "exceeds_credits /transfers/1 fees");

    let cancel = |name| rig.block_on(books.cancel(&parse(name), None)).unwrap();
    let never = Cancellation::Never;
    assert_eq!(
        ["order", "early", "late"].map(cancel),
        [Cancellation::AlreadyCommitted, never(Reason::ExceedsCredits), never(Reason::Cancelled)]
    );
    desk.expect("late", &pay("alice bob 1.00"), "cancelled");
    assert_eq!(rig.block_on(books.get(&parse("late"), None)).unwrap().receipt.kind, Kind::Other);
    assert_eq!(code(rig.block_on(books.get(&parse("never-sent"), None))), Some(Code::NoSuchTransaction));

    let key = Key::new("order/7").unwrap();
    let value = Value::from(1);
    let at_least = |ledger, account, amount| {
        Check::AtLeast(Bound {
            ledger: parse(ledger),
            account: parse(account),
            measure: Measure::Available,
            amount: parse(amount),
        })
    };
    let guarded = |check| Payment {
        conditions: vec![Check::Committed(parse("order")), check],
        writes: vec![Write::Put(Put { key: key.clone(), value: value.clone() })],
        ..pay("alice bob 1.00")
    };
    desk.expect("if-1", &guarded(at_least("EUR", "alice", "80.01")), "condition /conditions/1");
    desk.expect("if-2", &guarded(at_least("EUR", "~1", "0.01")), "refused invalid");
    desk.expect("if-3", &guarded(at_least("EUR", "alice", "80.00")), "1.00");
    let reads =
        [Read::Account(parse("EUR"), parse("nobody")), Read::Key(key), Read::Account(parse("EUR"), parse("alice"))];
    let found = rig.block_on(books.read(&reads, None)).unwrap();
    assert!(
        matches!(&found[..], [Found::Account(None), Found::Value(Some(_)), Found::Account(Some(it))] if it.balance == parse("79.00"))
    );

    for round in 0..5 {
        let bodies = ["alice bob 0.01", "bob fees 0.02", "bank alice 0.03", "fees bank 0.04"];
        let results = desk.race(bodies.map(|body| (format!("race-{round}"), pay(body))));
        assert_eq!(results.iter().filter(|it| *it == "conflict hidden").count(), 3, "{results:?}");
        assert!(results.iter().any(|it| it.starts_with("0.0")), "{results:?}");
    }
    assert_eq!(desk.race([0, 1].map(|_| ("twice".to_owned(), pay("bank fees 0.05")))), ["0.05", "0.05"]);
}

/// A repeated sweep is a replay, and only an account with a balance rule can be swept (hazards H10 and H22).
fn sweeps(desk: &Desk<'_>) {
    desk.open("seller till");
    desk.expect("reserve", &hold("seller till 30.00", 600), "30.00");
    desk.expect("payout", &pay("seller till 1.00, seller bank sweep"), "1.00 69.00");
    desk.expect("more", &pay("bank seller 10.00"), "10.00");
    desk.expect("payout", &pay("seller till 1.00, seller bank sweep"), "1.00 69.00");
    let results = desk.race((0..6).map(|index| (format!("sweep-{index}"), pay("seller till sweep"))));
    assert_eq!(results.iter().filter(|it| *it == "10.00").count(), 1, "{results:?}");
    assert_eq!(desk.available("seller till"), "0.00 11.00");
    desk.expect("unlimited", &pay("bank till sweep"), "refused invalid_amount");
    desk.expect("unknown", &pay("sellr till sweep"), "no_such_account /transfers/0 sellr");
}

/// A capture covers all legs of a hold, and only posted transfers can be reversed (hazards H11 and H23).
fn holds(desk @ Desk { rig, books }: &Desk<'_>) {
    desk.open("guest hotel tax");
    desk.expect("brief", &hold("guest hotel 1.00", 1), "1.00");
    desk.expect("auth", &hold("guest hotel 50.00, guest tax 5.00", 600), "50.00 5.00");
    let get = |name| rig.block_on(books.get(&parse(name), None)).unwrap();
    until("the hold expires", || get("brief").hold.unwrap().state == PendingState::Expired);
    desk.expect("too-late", &capture("brief", ""), "pending_expired /amounts/0");
    let open = desk.all(async |paging| books.holds(&parse("EUR"), &parse("guest"), paging, None).await);
    assert_eq!(
        texts(open.iter().map(|it| format!("{}/{}", it.transaction.as_ref().unwrap(), it.transfer.to))),
        "auth/hotel auth/tax"
    );

    desk.expect("undo-hold", &reverse("auth", ""), "not_reversible");
    desk.expect("too-much", &capture("auth", "50.00 5.01"), "exceeds_pending_amount /amounts/1");
    desk.expect("no-hold", &capture("order", ""), "not_a_hold");
    desk.expect("no-record", &capture("never-sent", ""), "refused no_such_transaction");
    let night = Payment { action: capture("auth", "20.00 0.00").action, ..hold("guest hotel 30.00", 600) };
    desk.expect("night-1", &night, "20.00 0.00 30.00");
    let details = get("auth");
    let state = details.hold.unwrap();
    assert_eq!((state.state, state.ended_by), (PendingState::Posted, Some(parse("night-1"))));
    assert_eq!(texts(details.captured.into_iter().flatten()), "20.00 0.00");
    let results = desk.race((0..4).map(|index| (format!("night-2-{index}"), capture("night-1", "25.00"))));
    assert_eq!(results.iter().filter(|it| it.starts_with("pending_already_posted")).count(), 3, "{results:?}");
    desk.expect("undo-night", &reverse("night-1", ""), "20.00 0.00");
    assert_eq!(desk.available("guest hotel tax"), "75.00 25.00 0.00");
}

/// Racing or repeated refunds never exceed their payment (hazards H8, H9 and H26).
fn reversals(desk @ Desk { rig, books }: &Desk<'_>) {
    desk.open("buyer escrow vendor");
    desk.expect("through", &pay("buyer escrow 10.00, escrow vendor 10.00"), "10.00 10.00");
    desk.expect("through-back", &reverse("through", ""), "10.00 10.00");
    desk.expect("through-again", &reverse("through", ""), "exceeds_reversible");

    desk.expect("sale", &pay("buyer vendor 20.00"), "20.00");
    desk.expect("spent", &pay("vendor bank sweep"), "20.00");
    desk.expect("refund-broke", &reverse("sale", "3.00"), "exceeds_credits /amounts/0 vendor");
    desk.expect("refill", &pay("bank vendor 500.00"), "500.00");
    // The rejected reversal shows the id of the first slot. A raw client cancels that.
    let slot = record(desk, "refund-broke").operations[0].1.named().unwrap();
    assert_eq!(rig.block_on(rig.client.settle(slot, None)).status, Status::Rejected(Reason::Cancelled));
    let refunds = || desk.race((0..10).map(|index| (format!("refund-{index}"), reverse("sale", "3.00"))));
    let results = refunds();
    let count = |text: &str| results.iter().filter(|it| *it == text).count();
    assert_eq!((count("3.00"), count("exceeds_reversible /amounts/0")), (6, 4), "{results:?}");
    assert_eq!(refunds(), results);
    desk.expect("refund-rest", &reverse("sale", ""), "2.00");
    let details = rig.block_on(books.get(&parse("sale"), None)).unwrap();
    assert_eq!((details.reversed, details.reversals.len()), (vec![Some(parse("20.00"))], 7));
    assert_eq!((desk.available("buyer"), details.by), ("100.00".to_owned(), Some(parse("owner"))));
}

fn record(desk: &Desk<'_>, name: &str) -> drachma_protocol::model::Record {
    match desk.rig.block_on(desk.rig.client.records(&[desk.books.txn(&parse(name))], None)).unwrap().remove(0) {
        RecordReply::Found(record, _) => *record,
        other => panic!("{other:?}"),
    }
}

/// Hazard H28: a transaction with the note of another request, and less money.
fn forgeries(desk @ Desk { rig, books }: &Desk<'_>) {
    desk.expect("genuine", &pay("bank bob 50.00"), "50.00");
    let genuine = record(desk, "genuine");
    let Operation::Transfer(mut transfer) = genuine.operations[0].1 else { panic!("{genuine:?}") };
    transfer.amount = 1;
    let naming = Naming { name: parse("forged"), ledgers: Vec::new(), note: genuine.note };
    let forged = Transaction::new(TransferId(0), Vec::new(), vec![Operation::Transfer(transfer)]).named(naming);
    assert_eq!(rig.block_on(rig.client.transact(&forged, None)).status, Status::Committed);
    desk.expect("forged", &pay("bank bob 50.00"), "conflict shown");
    desk.expect("forged-back", &reverse("forged", ""), "not_reversible");
    assert_eq!(told(&rig.block_on(books.get(&parse("forged"), None)).map(|it| it.receipt)), "0.01");
}

/// A user who is limited to some ledgers is denied missing accounts (hazard H29), and records of other ledgers.
fn rights(Desk { rig, .. }: &Desk<'_>) {
    let [shop, yen] = ["shop", "yen"].map(|user| Desk { rig, books: Books::new(rig.client_as(user)) });
    shop.expect("order", &pay("alice bob 20.00, bob fees 0.20"), "20.00 0.20");
    let error = shop.pay("shop-1", &pay("alicee bob 1.00")).unwrap_err();
    assert!(error.code() == Some(Code::Denied) && error.to_string().contains("does not exist"), "{error}");
    shop.expect("shop-1", &Payment { effective_at: Some(Date(1)), ..pay("alice bob 1.00") }, "refused denied");
    shop.expect("shop-1", &pay("alice bob 1.00"), "1.00");
    yen.expect("order", &Payment::of([Leg::parse("JPY", "a", "b", "0").unwrap()]), "conflict hidden");
    yen.expect("yen-1", &reverse("order", ""), "refused no_such_transaction");
    yen.expect("yen-1", &pay("alice bob 1.00"), "refused denied");
    assert_eq!(texts(yen.all(async |paging| yen.books.ledgers(paging, None).await)), "JPY");
}

fn lists(desk @ Desk { rig, books }: &Desk<'_>) {
    desk.open("payer a b c");
    let with = |payment| Payment { reference: Some("inv-88".to_owned()), ..payment };
    let since = desk.pay("inv-1", &with(pay("payer a 1.00, payer a 1.00, a b 2.00, b c 2.00"))).unwrap().at;
    desk.expect("inv-2", &with(hold("payer b 5.00, payer c 5.00", 600)), "5.00 5.00");
    desk.expect("inv-3", &capture("inv-2", "0.00 4.00"), "0.00 4.00");
    let end = desk.pay("old", &Payment { effective_at: Some(Date(1000)), ..pay("payer c 10.00") }).unwrap().at;
    let found = desk.all(async |paging| books.search(paging.cursor.is_none().then_some("inv-88"), paging, None).await);
    assert_eq!(
        (texts(found.iter().map(|it| &it.name).collect::<BTreeSet<_>>()), found.len()),
        ("inv-1 inv-2 inv-3".to_owned(), 3)
    );

    let ledger = parse("EUR");
    let payer = parse("payer");
    let statement = |period: Period| {
        let first = rig.block_on(books.statement(&ledger, &payer, period, &Paging::default(), None)).unwrap();
        let paged = desk.all(async |paging| {
            let period = if paging.cursor.is_none() { period } else { Period::default() };
            Ok(books.statement(&ledger, &payer, period, paging, None).await?.page)
        });
        assert_eq!(paged, first.page.rows);
        let entries =
            paged.iter().map(|it| format!("{}/{}/{}", it.transaction.as_ref().unwrap(), it.other, it.balance));
        (format!("{} [{}] {}", first.opening, texts(entries), first.closing), first.complete)
    };
    let period = Period { since: Some(since), until: Some(end), ..Period::default() };
    assert_eq!(statement(period).0, "100.00 [inv-1/a/99.00 inv-1/a/98.00 inv-3/c/94.00] 94.00");
    until("the period is complete", || statement(period).1);
    assert_eq!(
        statement(Period { newest: Some(true), ..period }).0,
        "100.00 [inv-3/c/94.00 inv-1/a/98.00 inv-1/a/99.00] 94.00"
    );
    // A period that ends between two pages: the first may lack entries.
    let now = desk.pay("now", &pay("payer a 0.00")).unwrap().at;
    let ending = Period { until: Some(Date(now.0 + 300_000)), newest: Some(true), ..Period::default() };
    let page = |cursor| rig.block_on(books.statement(&ledger, &payer, ending, &Paging { cursor, limit: 1 }, None));
    let first = page(None).unwrap();
    until("the period is complete", || page(None).unwrap().complete);
    assert_eq!(page(first.page.next).unwrap().complete, first.complete);
    let imported = Period { until: Some(Date(2000)), effective: Some(true), ..Period::default() };
    assert_eq!(statement(imported), ("0.00 [old/c/-10.00] -10.00".to_owned(), false));
    assert_eq!(rig.block_on(books.account_at(&ledger, &payer, end, None)).unwrap().balance, parse("94.00"));
    let banks = desk.all(async |paging| books.accounts(&ledger, Some(7), paging, None).await);
    assert_eq!(texts(banks.iter().map(|it| &it.name)), "bank");
}

/// Records, slots and holds move with their shards; a cursor over all groups does not.
fn moves(desk @ Desk { rig, books }: &Desk<'_>) {
    let accounts = |cursor| rig.block_on(books.accounts(&parse("EUR"), None, &Paging { cursor, limit: 1 }, None));
    let cursor = accounts(None).unwrap().next;
    let before = rig.block_on(books.get(&parse("sale"), None)).unwrap();
    for (shard, owner) in rig.client.map().map.owners.iter().enumerate() {
        rig.says(0, &format!("shard move s{shard} g{}", 3 - owner.0));
    }
    assert_eq!(code(accounts(cursor)), Some(Code::CursorExpired));
    let after = rig.block_on(books.get(&parse("sale"), None)).unwrap();
    assert_eq!((after.receipt, after.reversed, after.reversals), (before.receipt, before.reversed, before.reversals));
    desk.expect("refund-moved", &reverse("sale", "0.01"), "exceeds_reversible /amounts/0");
    desk.expect("payout", &pay("seller till 1.00, seller bank sweep"), "1.00 69.00");
    desk.expect("reserve-end", &capture("reserve", ""), "30.00");
    desk.expect("auth-again", &capture("auth", ""), "pending_already_posted /amounts/0");
    assert_eq!(desk.all(async |paging| books.search(Some("inv-88"), paging, None).await).len(), 3);
}
