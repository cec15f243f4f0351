//! Payments by name on a real cluster: replays, races, forgeries, rights, lists, moves and bundles.

mod combinations;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::str::FromStr;

use drachma_client::books::{
    Account, Action, Amounts, Books, Bound, Cancellation, Check, Code, Create, Cursor, Date, DateBasis, Error, GroupBy,
    Hold, LedgerDefinition, Leg, Measure, Page, Paging, Payment, Period, REVERSALS_LIMIT, Read, ReadValue, Receipt,
    ReceiptKind, ReportRequest, Rule, Write,
};
use drachma_client::{Key, Operation, Outcome, PendingState, Put, Reason, Status, Transaction, TransferId, Value};
use drachma_protocol::message::command::{Command, EntryContent};
use drachma_protocol::model::{
    AccountName, FIRST_PROTECTED_SLOT, Naming, PlaceHold, RecordReply, ReleaseHold, Transfer, TxnName, reversal_id,
};

use crate::support::{TestCluster, wait_until};

fn parse<T: FromStr<Err: Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

/// Transfers in EUR, such as `alice bob 20.00, alice fees sweep, promo+cash shop 5.00`.
fn pay(text: &str) -> Payment {
    Payment::of(text.split(", ").map(|leg| {
        let words: Vec<_> = leg.split(' ').collect();
        let mut sources = words[0].split('+');
        let from = sources.next().unwrap();
        let leg = match words[2] {
            "sweep" => Leg::sweep("EUR", from, words[1]),
            amount => Leg::parse("EUR", from, words[1], amount),
        };
        sources.try_fold(leg.unwrap(), Leg::then_from).unwrap()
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
    values.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(" ")
}

/// A result as text: the amounts of a commit, or the kind of error and where it points.
fn describe(result: &Result<Receipt, Error>) -> String {
    match result {
        Ok(receipt) => texts(receipt.transfers.iter().map(|transfer| transfer.amount)),
        Err(Error::Rejected(receipt)) => {
            let Outcome::Rejected(reason) = receipt.outcome else { panic!("{receipt:?}") };
            let account = receipt.culprit.account.as_ref().map(ToString::to_string);
            texts([Some(reason.to_string()), receipt.culprit.field.clone(), account].into_iter().flatten())
        }
        Err(Error::Conflict(existing)) => format!("conflict {}", if existing.is_some() { "shown" } else { "hidden" }),
        Err(Error::Refused(refusal)) => format!("refused {}", refusal.code.name()),
        Err(Error::Unknown(_) | Error::Contended(_)) => "unknown".to_owned(),
    }
}

fn code<T: Debug>(result: Result<T, Error>) -> Option<Code> {
    result.unwrap_err().code()
}

/// One user's books, for a test that waits for each call.
struct BlockingBooks<'a> {
    cluster: &'a TestCluster,
    books: Books,
}

impl BlockingBooks<'_> {
    fn pay(&self, name: &str, payment: &Payment) -> Result<Receipt, Error> {
        // On a slow machine a request is copied to a second node, and then a denial is not certain.
        let mut tries = (0..10).map(|_| self.cluster.block_on(self.books.pay(&parse(name), payment, None)));
        tries.find(|result| !matches!(result, Err(Error::Unknown(_) | Error::Contended(_)))).expect("an answer")
    }

    /// Checks the result of a payment, and that a repeat gets the same.
    #[track_caller]
    fn expect(&self, name: &str, payment: &Payment, expected: &str) {
        let first = self.pay(name, payment);
        assert_eq!(describe(&first), expected, "{name}");
        let replayed = |receipt| Receipt { replayed: true, ..receipt };
        let again = first.map(replayed).map_err(|error| match error {
            Error::Rejected(rejection) => Error::Rejected(Box::new(replayed(*rejection))),
            other => other,
        });
        assert_eq!(self.pay(name, payment), again, "{name} again");
    }

    /// Sends payments at the same time.
    fn race(&self, payments: impl IntoIterator<Item = (String, Payment)>) -> Vec<String> {
        let payments: Vec<_> = payments.into_iter().map(|(name, payment)| (parse(&name), payment)).collect();
        self.cluster.block_on(self.books.pay_all(&payments, None)).iter().map(describe).collect()
    }

    /// Creates accounts, and pays 100.00 into the first.
    fn open(&self, names: &str) {
        let create = names.split(' ').map(|name| Create::new(parse("EUR"), parse(name))).collect();
        let first = names.split(' ').next().unwrap();
        self.expect(&format!("open-{first}"), &Payment { create, ..pay(&format!("bank {first} 100.00")) }, "100.00");
    }

    fn available(&self, names: &str) -> String {
        let read =
            |name| self.cluster.block_on(self.books.account(&parse("EUR"), &parse(name), None)).unwrap().available;
        texts(names.split(' ').map(read))
    }

    /// All rows of a list, two at a time.
    fn all<T>(&self, page: impl AsyncFn(&Paging) -> Result<Page<T>, Error>) -> Vec<T> {
        let mut paging = Paging { cursor: None, limit: 2 };
        let mut rows = Vec::new();
        loop {
            let page = self.cluster.block_on(page(&paging)).unwrap();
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
    let cluster = TestCluster::secure("payments_by_name", &users);
    let caller = BlockingBooks { cluster: &cluster, books: Books::new(cluster.client.clone()) };
    ledgers_and_accounts(&caller);
    a_name_has_one_outcome(&caller);
    sweeps(&caller);
    holds(&caller);
    reversals(&caller);
    forgeries(&caller);
    rights(&caller);
    lists(&caller);
    moves(&caller);
    let total = cluster.block_on(caller.books.trial_balance(&parse("EUR"), None)).unwrap().total;
    let accounts = caller.all(async |paging| caller.books.accounts(&parse("EUR"), None, paging, None).await);
    assert_eq!((&*total.balance.to_string(), total.accounts), ("0.00", accounts.len() as u64));
    assert_eq!(total.debits.units.to_u128(), Some(accounts.iter().map(|account| account.raw.debits_posted).sum()));
    reports(&caller, &accounts);
    cluster.run_cli(0, "cluster audit");
}

#[test]
fn concurrent_payments_from_several_sources_and_concurrent_sweeps_are_never_rejected() {
    let cluster = TestCluster::secure("several_sources", &["till --role pay --names all"]);
    let caller = BlockingBooks { cluster: &cluster, books: Books::new(cluster.client.clone()) };
    cluster.run_cli(0, "ledger define EUR --number 978 --scale 2");
    cluster.run_cli(0, "account create bank --ledger EUR --rule none");
    caller.open("cash promo shop");
    cluster.run_cli(0, "account move promo g1 --ledger EUR");
    cluster.run_cli(0, "account move cash g2 --ledger EUR");
    caller.expect("gift", &pay("bank promo 10.50"), "10.50");
    // The number of payments with each result. On a busy machine, some may need another call.
    let race = |prefix: &str, text: &str| {
        let names = || (0..50).map(|index| format!("{prefix}-{index}"));
        caller.race(names().map(|name| (name, pay(text))));
        let mut counts = std::collections::BTreeMap::new();
        for name in names() {
            *counts.entry(describe(&caller.pay(&name, &pay(text)))).or_insert(0) += 1;
        }
        counts.iter().map(|(result, count)| format!("{count} of {result}")).collect::<Vec<_>>()
    };
    assert_eq!(race("order", "promo+cash shop 1.00"), ["39 of 0.00 1.00", "1 of 0.50 0.50", "10 of 1.00 0.00"]);
    assert_eq!(race("payout", "shop bank sweep"), ["49 of 0.00", "1 of 50.00"]);

    caller.expect("too-much", &pay("promo+cash shop 60.51"), "exceeds_credits /transfers/0 cash");
    caller.expect("twice", &pay("cash+cash shop 1.00"), "refused invalid");
    caller.expect("other-ledger", &pay("cash+~1 shop 1.00"), "refused invalid");
    let till = BlockingBooks { cluster: &cluster, books: Books::new(cluster.client_as("till")) };
    till.expect("on-credit", &pay("cash+bank shop 1.00"), "refused denied");
    cluster.assert_cli(0, "pay promo,cash shop --up-to 99.00 --ledger EUR --name rest", "60.50");
    assert_eq!(caller.available("promo cash shop"), "0.00 0.00 60.50");
}

/// Reports and sorted lists agree with the accounts, after all shards have moved.
fn reports(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>, accounts: &[Account]) {
    let ledger = parse("EUR");
    let mut expected: Vec<_> = accounts.iter().filter(|account| account.raw.id.is_named()).collect();
    expected.sort_by_key(|account| account.name.to_string());
    let sorted = caller.all(async |paging| books.accounts_by_name(&ledger, None, None, paging, None).await);
    assert_eq!(sorted.iter().collect::<Vec<_>>(), expected);
    let end = caller.pay("after-the-period", &pay("bank till 1.00")).unwrap().at;
    let request =
        ReportRequest { until: Some(end), dates: DateBasis::Posted, ..ReportRequest::new(GroupBy::Name(255)) };
    let report = cluster.block_on(books.report(&ledger, &request, None)).unwrap();
    let used = expected.iter().filter(|account| account.raw.debits_posted > 0 || account.raw.credits_posted > 0);
    let lines = report.lines.iter().filter(|line| !line.label.contains(' '));
    assert_eq!(
        texts(lines.map(|line| format!("{}={}", line.label, line.figures.closing.unwrap()))),
        texts(used.map(|account| format!("{}={}", account.name, account.balance)))
    );
    assert!(report.complete);
}

#[test]
fn concurrent_payments_and_holds_across_three_groups_travel_in_bundles() {
    const COUNT: u32 = 200;
    let mut cluster = TestCluster::by_range("concurrent_payments_and_holds_across_three_groups_travel_in_bundles");
    let caller = BlockingBooks { cluster: &cluster, books: Books::new(cluster.client.clone()) };
    let demo = LedgerDefinition { name: parse("demo"), number: 1, scale: 0 };
    cluster.block_on(caller.books.define(&demo, None)).unwrap();
    let legs = |n: u32| {
        let [one, two, three] = [n, 3000 + n, 6000 + n].map(|account| format!("~{account}"));
        Payment::of([Leg::parse("demo", &one, &two, "1").unwrap(), Leg::parse("demo", &two, &three, "2").unwrap()])
    };
    // Every second name has its home with its payer.
    let name = |what, n: u32| if n.is_multiple_of(2) { format!("{what}-{n}") } else { format!("{what}-{n}@~{n}") };
    let held = |n| Payment { hold: Some(Hold::Forever), ..legs(n) };
    let first: Vec<_> = (1..=COUNT).flat_map(|n| [(name("pay", n), legs(n)), (name("hold", n), held(n))]).collect();
    let captures: Vec<_> = (1..=COUNT).map(|n| (name("capture", n), capture(&name("hold", n), ""))).collect();
    // The last round repeats the first, and must move no money.
    for payments in [first.clone(), captures, first] {
        let results = caller.race(payments);
        assert!(results.iter().all(|amounts| amounts == "1 2"), "{results:?}");
    }
    // Each account began with 10. The payment and the capture each change the three balances by -1, -1 and +2.
    for (first, expected) in [(0, "8"), (3000, "8"), (6000, "14")] {
        for account in (1..=COUNT).map(|n| parse(&format!("~{}", first + n))) {
            let found = cluster.block_on(caller.books.account(&parse("demo"), &account, None)).unwrap();
            assert_eq!(found.available.to_string(), expected, "{account}");
        }
    }

    // Every group's log has each step of two-phase commit in some bundle.
    cluster.run_cli(0, "cluster audit");
    for group in cluster.groups() {
        let leader = cluster.await_leader(group, None);
        let mut bundled = BTreeSet::new();
        for entry in cluster.entries(leader, group) {
            let EntryContent::Commands(commands) = entry.content else { continue };
            let bundles = commands.iter().filter(|command| matches!(command, Command::StepBatch(_)));
            bundled.extend(bundles.flat_map(Command::steps).map(|step| step.kind()));
        }
        assert_eq!(bundled.into_iter().collect::<Vec<_>>(), ["Begin", "Decide", "Prepare", "Resolve"], "{group}");
    }
}

fn ledgers_and_accounts(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>) {
    let define = |name, number, scale| {
        cluster.block_on(books.define(&LedgerDefinition { name: parse(name), number, scale }, None))
    };
    assert!(define("EUR", 978, 2).unwrap().is_new && !define("EUR", 978, 2).unwrap().is_new);
    assert!(define("JPY", 392, 0).is_ok() && define("demo", 1, 0).is_ok());
    for (name, number, scale) in [("EUR", 978, 3), ("EUR", 979, 2), ("euro", 978, 2)] {
        assert_eq!(code(define(name, number, scale)), Some(Code::ExistsDifferent));
    }
    assert_eq!(texts(caller.all(async |paging| books.ledgers(paging, None).await)), "EUR JPY demo");
    assert_eq!(
        texts(
            ["978", "5"]
                .map(|name| cluster.block_on(Books::new(cluster.client.clone()).ledger(&parse(name), None)).unwrap())
        ),
        "EUR 5"
    );

    let bank = Create { rule: Rule::None, code: 7, ..Create::new(parse("EUR"), parse("bank")) };
    assert!(
        cluster.block_on(books.create(&bank, None)).unwrap().is_new
            && !cluster.block_on(books.create(&bank, None)).unwrap().is_new
    );
    assert_eq!(code(cluster.block_on(books.create(&Create { code: 8, ..bank }, None))), Some(Code::ExistsDifferent));
    assert_eq!(code(cluster.block_on(books.account(&parse("EUR"), &parse("~1"), None))), Some(Code::NoSuchAccount));
    caller.expect("raw", &Payment::of([Leg::parse("demo", "~1", "~1001", "5").unwrap()]), "5");
    caller.expect("no-ledger", &Payment::of([Leg::parse("USD", "a", "b", "5").unwrap()]), "refused no_such_ledger");

    caller.open("shut");
    let close = |closed| cluster.block_on(books.set_closed(&parse("EUR"), &parse("shut"), closed, None));
    assert_eq!(code(close(true)), Some(Code::NotEmpty));
    caller.expect("shut-1", &pay("shut bank sweep"), "100.00");
    caller.expect("shut-2", &hold("bank shut 1.00", 600), "1.00");
    assert_eq!(code(close(true)), Some(Code::NotEmpty));
    caller.expect("shut-3", &Action::Release { of: parse("shut-2") }.into(), "1.00");
    assert!(close(true).unwrap().is_closed());
    caller.expect("shut-4", &pay("bank shut 1.00"), "closed /transfers/0 shut");
    assert!(!close(false).unwrap().is_closed());
}

/// Reused, raced, rejected and cancelled names.
fn a_name_has_one_outcome(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>) {
    caller.open("alice bob fees");
    assert!(!caller.pay("order", &pay("alice bob 20.00, bob fees 0.20")).unwrap().replayed);
    caller.expect("order", &pay("alice bob 20.0, bob fees 0.2"), "20.00 0.20");
    caller.expect("order", &pay("bob fees 0.20, alice bob 20.00"), "conflict shown");
    caller.expect("order", &reverse("order", ""), "conflict shown");
    caller.expect("nothing", &pay("alice bob 0.00"), "0.00");
    caller.expect("typo", &pay("alice bob 1.00, alice bobb 1.00"), "no_such_account /transfers/1 bobb");
    caller.expect("early", &pay("alice bob 1.00, fees bob 1.00"), "exceeds_credits /transfers/1 fees");
    caller.expect("top-up", &pay("bank fees 1.00"), "1.00");
    caller.expect("early", &pay("alice bob 1.00, fees bob 1.00"), "exceeds_credits /transfers/1 fees");

    let cancel = |name| cluster.block_on(books.cancel(&parse(name), None)).unwrap();
    let never = Cancellation::Never;
    assert_eq!(
        ["order", "early", "late"].map(cancel),
        [Cancellation::AlreadyCommitted, never(Reason::ExceedsCredits), never(Reason::Cancelled)]
    );
    caller.expect("late", &pay("alice bob 1.00"), "cancelled");
    assert_eq!(cluster.block_on(books.get(&parse("late"), None)).unwrap().receipt.kind, ReceiptKind::Other);
    assert_eq!(code(cluster.block_on(books.get(&parse("never-sent"), None))), Some(Code::NoSuchTransaction));

    // Conditions.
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
        writes: vec![Write::Put(Put::new(key.clone(), value.clone()))],
        ..pay("alice bob 1.00")
    };
    caller.expect("if-1", &guarded(at_least("EUR", "alice", "80.01")), "condition /conditions/1");
    caller.expect("if-2", &guarded(at_least("EUR", "~1", "0.01")), "refused invalid");
    caller.expect("if-3", &guarded(at_least("EUR", "alice", "80.00")), "1.00");
    let reads =
        [Read::Account(parse("EUR"), parse("nobody")), Read::Key(key), Read::Account(parse("EUR"), parse("alice"))];
    let found = cluster.block_on(books.read(&reads, None)).unwrap();
    assert!(matches!(
        &found[..],
        [ReadValue::Account(None), ReadValue::Value(Some(_)), ReadValue::Account(Some(alice))]
            if alice.balance == parse("79.00")
    ));

    // Of four different payments that race for one name, exactly one commits.
    for round in 0..5 {
        let bodies = ["alice bob 0.01", "bob fees 0.02", "bank alice 0.03", "fees bank 0.04"];
        let results = caller.race(bodies.map(|body| (format!("race-{round}"), pay(body))));
        assert_eq!(results.iter().filter(|result| *result == "conflict hidden").count(), 3, "{results:?}");
        assert!(results.iter().any(|result| result.starts_with("0.0")), "{results:?}");
    }
    assert_eq!(caller.race([0, 1].map(|_| ("twice".to_owned(), pay("bank fees 0.05")))), ["0.05", "0.05"]);
}

/// A repeated sweep is a replay, and only an account with a balance rule can be swept.
fn sweeps(caller: &BlockingBooks<'_>) {
    caller.open("seller till");
    caller.expect("reserve", &hold("seller till 30.00", 600), "30.00");
    caller.expect("payout", &pay("seller till 1.00, seller bank sweep"), "1.00 69.00");
    caller.expect("more", &pay("bank seller 10.00"), "10.00");
    caller.expect("payout", &pay("seller till 1.00, seller bank sweep"), "1.00 69.00");
    let results = caller.race((0..6).map(|index| (format!("sweep-{index}"), pay("seller till sweep"))));
    assert_eq!(results.iter().filter(|result| *result == "10.00").count(), 1, "{results:?}");
    assert_eq!(caller.available("seller till"), "0.00 11.00");
    caller.expect("unlimited", &pay("bank till sweep"), "refused invalid_amount");
    caller.expect("unknown", &pay("sellr till sweep"), "no_such_account /transfers/0 sellr");
}

/// A capture covers all legs of a hold, and only posted transfers can be reversed.
fn holds(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>) {
    caller.open("guest hotel tax");
    caller.expect("brief", &hold("guest hotel 1.00", 1), "1.00");
    caller.expect("auth", &hold("guest hotel 50.00, guest tax 5.00", 600), "50.00 5.00");
    let get = |name| cluster.block_on(books.get(&parse(name), None)).unwrap();
    wait_until("the hold expires", || get("brief").hold.unwrap().state == PendingState::Expired);
    caller.expect("too-late", &capture("brief", ""), "pending_expired /amounts/0");
    let open = caller.all(async |paging| books.holds(&parse("EUR"), &parse("guest"), paging, None).await);
    assert_eq!(
        texts(open.iter().map(|hold| format!("{}/{}", hold.transaction.as_ref().unwrap(), hold.transfer.to))),
        "auth/hotel auth/tax"
    );

    caller.expect("undo-hold", &reverse("auth", ""), "not_reversible");
    caller.expect("too-much", &capture("auth", "50.00 5.01"), "exceeds_pending_amount /amounts/1");
    caller.expect("no-hold", &capture("order", ""), "not_a_hold");
    caller.expect("no-record", &capture("never-sent", ""), "refused no_such_transaction");
    let night = Payment { action: capture("auth", "20.00 0.00").action, ..hold("guest hotel 30.00", 600) };
    caller.expect("night-1", &night, "20.00 0.00 30.00");
    let details = get("auth");
    let state = details.hold.unwrap();
    assert_eq!((state.state, state.ended_by), (PendingState::Posted, Some(parse("night-1"))));
    assert_eq!(texts(details.captured.into_iter().flatten()), "20.00 0.00");
    let results = caller.race((0..4).map(|index| (format!("night-2-{index}"), capture("night-1", "25.00"))));
    assert_eq!(results.iter().filter(|result| result.starts_with("pending_already_posted")).count(), 3, "{results:?}");
    caller.expect("undo-night", &reverse("night-1", ""), "20.00 0.00");
    assert_eq!(caller.available("guest hotel tax"), "75.00 25.00 0.00");
}

/// Racing or repeated refunds never exceed their payment.
fn reversals(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>) {
    caller.open("buyer escrow vendor");
    caller.expect("through", &pay("buyer escrow 10.00, escrow vendor 10.00"), "10.00 10.00");
    caller.expect("through-back", &reverse("through", ""), "10.00 10.00");
    caller.expect("through-again", &reverse("through", ""), "exceeds_reversible");

    caller.expect("sale", &pay("buyer vendor 20.00"), "20.00");
    caller.expect("spent", &pay("vendor bank sweep"), "20.00");
    caller.expect("refund-broke", &reverse("sale", "3.00"), "exceeds_credits /amounts/0 vendor");
    caller.expect("refill", &pay("bank vendor 500.00"), "500.00");
    // Each reversal of a payment takes the next of a series of ids, called slots. The rejected reversal reveals the
    // first, and a raw client cancels it. Later reversals must skip it.
    let slot = record(caller, "refund-broke").operations[0].1.own_id().unwrap();
    assert_eq!(cluster.block_on(cluster.client.settle(slot, None)).status, Status::Rejected(Reason::Cancelled));
    let refunds = || caller.race((0..10).map(|index| (format!("refund-{index}"), reverse("sale", "3.00"))));
    let results = refunds();
    let count = |text: &str| results.iter().filter(|result| *result == text).count();
    assert_eq!((count("3.00"), count("exceeds_reversible /amounts/0")), (6, 4), "{results:?}");
    assert_eq!(refunds(), results);
    caller.expect("refund-rest", &reverse("sale", ""), "2.00");
    let details = cluster.block_on(books.get(&parse("sale"), None)).unwrap();
    assert_eq!((details.reversed, details.reversals.len()), (vec![Some(parse("20.00"))], 7));
    assert_eq!((caller.available("buyer"), details.by), ("100.00".to_owned(), Some(parse("owner"))));

    // Before a payment exists, its payee fills its slots: a release, a transfer, and more rejections than reversals.
    let [vendor, buyer] = ["vendor", "buyer"].map(|name| parse::<AccountName>(name).account(978));
    let in_slot = |slot, amount| {
        let id = reversal_id(&parse("disputed"), 0, slot);
        Transfer { id, debit: vendor, credit: buyer, amount, ledger: 978, code: 1, ..Transfer::default() }
    };
    let held = Transfer { id: TransferId(8), ..in_slot(0, 1) };
    let release = ReleaseHold { id: in_slot(0, 1).id, pending: held.id, debit: vendor, credit: buyer };
    let naming = Naming { ledgers: vec![978], ..parse::<TxnName>("release").into() };
    for transaction in [
        Transaction::of_chain(vec![Operation::Hold(PlaceHold { transfer: held, timeout: None })]),
        Transaction::new(TransferId(0), Vec::new(), vec![Operation::Release(release)]).named(naming),
        Transaction::new(TransferId(9), Vec::new(), vec![Operation::Transfer(in_slot(1, 100))]),
    ] {
        assert_eq!(cluster.block_on(cluster.client.transact(&transaction, None)).status, Status::Committed);
    }
    let too_large: Vec<_> = (2..REVERSALS_LIMIT + 2).map(|slot| in_slot(slot, 1 << 40)).collect();
    let results = cluster.block_on(cluster.client.transfers(&too_large, None));
    assert!(results.iter().all(|result| result.status == Status::Rejected(Reason::ExceedsCredits)));
    let protected = [in_slot(FIRST_PROTECTED_SLOT, 1)];
    assert_eq!(cluster.block_on(cluster.client.transfers(&protected, None))[0].status, Status::Denied);
    caller.expect("disputed", &pay("buyer vendor 9.00"), "9.00");
    let reversed = || {
        let details = cluster.block_on(books.get(&parse("disputed"), None)).unwrap();
        texts(details.reversed.into_iter().flatten()) + " " + &texts(details.reversals)
    };
    assert_eq!(reversed(), "0.00 ");
    caller.expect("chargeback", &Payment { force: true, ..reverse("disputed", "") }, "9.00");
    assert_eq!(reversed(), "9.00 chargeback");
}

fn record(caller: &BlockingBooks<'_>, name: &str) -> drachma_protocol::model::Record {
    match caller
        .cluster
        .block_on(caller.cluster.client.records(&[caller.books.txn(&parse(name))], None))
        .unwrap()
        .remove(0)
    {
        RecordReply::Found(record, _) => *record,
        other => panic!("{other:?}"),
    }
}

/// A forgery copies the note of a genuine payment, but moves less money. It must not pass for that payment.
fn forgeries(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>) {
    caller.expect("genuine", &pay("bank bob 50.00"), "50.00");
    let genuine = record(caller, "genuine");
    let Operation::Transfer(mut transfer) = genuine.operations[0].1 else { panic!("{genuine:?}") };
    transfer.amount = 1;
    let naming = Naming { name: parse("forged"), ledgers: Vec::new(), note: genuine.note, refund: None, guards: 0 };
    let forged = Transaction::new(TransferId(0), Vec::new(), vec![Operation::Transfer(transfer)]).named(naming);
    assert_eq!(cluster.block_on(cluster.client.transact(&forged, None)).status, Status::Committed);
    caller.expect("forged", &pay("bank bob 50.00"), "conflict shown");
    caller.expect("forged-back", &reverse("forged", ""), "not_reversible");
    assert_eq!(describe(&cluster.block_on(books.get(&parse("forged"), None)).map(|record| record.receipt)), "0.01");
}

/// A user who is limited to some ledgers is denied missing accounts, and records of other ledgers.
fn rights(BlockingBooks { cluster, .. }: &BlockingBooks<'_>) {
    let [shop, yen] = ["shop", "yen"].map(|user| BlockingBooks { cluster, books: Books::new(cluster.client_as(user)) });
    shop.expect("order", &pay("alice bob 20.00, bob fees 0.20"), "20.00 0.20");
    let error = shop.pay("shop-1", &pay("alicee bob 1.00")).unwrap_err();
    assert!(error.code() == Some(Code::Denied) && error.to_string().contains("does not exist"), "{error}");
    shop.expect("shop-1", &Payment { effective_at: Some(Date(1).into()), ..pay("alice bob 1.00") }, "refused denied");
    shop.expect("shop-1", &pay("alice bob 1.00"), "1.00");
    yen.expect("order", &Payment::of([Leg::parse("JPY", "a", "b", "0").unwrap()]), "conflict hidden");
    yen.expect("yen-1", &reverse("order", ""), "refused no_such_transaction");
    yen.expect("yen-1", &pay("alice bob 1.00"), "refused denied");
    assert_eq!(texts(yen.all(async |paging| yen.books.ledgers(paging, None).await)), "JPY");
}

fn lists(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>) {
    caller.open("payer a b c");
    let with_reference = |payment| Payment { reference: Some("inv-88".to_owned()), ..payment };
    let since = caller.pay("inv-1", &with_reference(pay("payer a 1.00, payer a 1.00, a b 2.00, b c 2.00"))).unwrap().at;
    caller.expect("inv-2", &with_reference(hold("payer b 5.00, payer c 5.00", 600)), "5.00 5.00");
    caller.expect("inv-3", &capture("inv-2", "0.00 4.00"), "0.00 4.00");
    let end = caller.pay("old", &Payment { effective_at: Some(Date(1000).into()), ..pay("payer c 10.00") }).unwrap().at;
    let found =
        caller.all(async |paging| books.search(paging.cursor.is_none().then_some("inv-88"), paging, None).await);
    assert_eq!(
        (texts(found.iter().map(|record| &record.name).collect::<BTreeSet<_>>()), found.len()),
        ("inv-1 inv-2 inv-3".to_owned(), 3)
    );

    let ledger = parse("EUR");
    let payer = parse("payer");
    let statement = |period: Period| {
        let first = cluster.block_on(books.statement(&ledger, &payer, period, &Paging::default(), None)).unwrap();
        let paged = caller.all(async |paging| {
            let period = if paging.cursor.is_none() { period } else { Period::default() };
            Ok(books.statement(&ledger, &payer, period, paging, None).await?.page)
        });
        assert_eq!(paged, first.page.rows);
        let entries = paged
            .iter()
            .map(|entry| format!("{}/{}/{}", entry.transaction.as_ref().unwrap(), entry.other, entry.balance));
        (format!("{} [{}] {}", first.opening, texts(entries), first.closing), first.complete)
    };
    let period = Period { since: Some(since), until: Some(end), ..Period::default() };
    assert_eq!(statement(period).0, "100.00 [inv-1/a/99.00 inv-1/a/98.00 inv-3/c/94.00] 94.00");
    wait_until("the period is complete", || statement(period).1);
    assert_eq!(
        statement(Period { newest: Some(true), ..period }).0,
        "100.00 [inv-3/c/94.00 inv-1/a/98.00 inv-1/a/99.00] 94.00"
    );
    // A period that ends between two pages: the first may lack entries.
    let now = caller.pay("now", &pay("payer a 0.00")).unwrap().at;
    let ending = Period { until: Some(Date(now.0 + 300_000)), newest: Some(true), ..Period::default() };
    let page = |cursor| cluster.block_on(books.statement(&ledger, &payer, ending, &Paging { cursor, limit: 1 }, None));
    let first = page(None).unwrap();
    wait_until("the period is complete", || page(None).unwrap().complete);
    assert_eq!(page(first.page.next).unwrap().complete, first.complete);
    let imported = Period { until: Some(Date(2000)), effective: Some(true), ..Period::default() };
    assert_eq!(statement(imported), ("0.00 [old/c/-10.00] -10.00".to_owned(), false));
    assert_eq!(
        statement(Period { until: Some(end), newest: Some(true), ..imported }).0.split(' ').nth(1),
        Some("[inv-3/c/84.00")
    );
    for (dates, balance) in [(DateBasis::Posted, "94.00"), (DateBasis::Effective, "84.00")] {
        let past = cluster.block_on(books.account_at(&ledger, &payer, end, dates, None)).unwrap();
        assert_eq!(past.balance, parse(balance));
    }
    let banks = caller.all(async |paging| books.accounts(&ledger, Some(7), paging, None).await);
    assert_eq!(texts(banks.iter().map(|account| &account.name)), "bank");
}

/// Records, slots and holds move with their shards; a cursor over all groups does not.
fn moves(caller @ BlockingBooks { cluster, books }: &BlockingBooks<'_>) {
    let accounts = |cursor| cluster.block_on(books.accounts(&parse("EUR"), None, &Paging { cursor, limit: 1 }, None));
    let cursor = accounts(None).unwrap().next;
    let before = cluster.block_on(books.get(&parse("sale"), None)).unwrap();
    // Swap the shards of g1 and g2.
    for (shard, owner) in cluster.client.map().map.owners.iter().enumerate() {
        cluster.run_cli(0, &format!("shard move s{shard} g{}", 3 - owner.0));
    }
    assert_eq!(code(accounts(cursor)), Some(Code::CursorExpired));
    let after = cluster.block_on(books.get(&parse("sale"), None)).unwrap();
    assert_eq!((after.receipt, after.reversed, after.reversals), (before.receipt, before.reversed, before.reversals));
    caller.expect("refund-moved", &reverse("sale", "0.01"), "exceeds_reversible /amounts/0");
    caller.expect("payout", &pay("seller till 1.00, seller bank sweep"), "1.00 69.00");
    caller.expect("reserve-end", &capture("reserve", ""), "30.00");
    caller.expect("auth-again", &capture("auth", ""), "pending_already_posted /amounts/0");
    assert_eq!(caller.all(async |paging| books.search(Some("inv-88"), paging, None).await).len(), 3);
}
