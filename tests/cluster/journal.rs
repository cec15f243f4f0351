//! Imports a journal of three years, and compares the balance sheet and the income statement of every month with
//! hledger's, also after moves and a restore. `tests/console/calendars.mjs` compares more time zones and interfaces.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::process::Command;

use drachma_client::books::{
    AccountType, Books, Calendar, Create, Date, Error, GroupBy, LedgerDefinition, Leg, Payment, Receipt, ReportRequest,
    Rule,
};
use drachma_client::new_id;
use drachma_formats::date;
use drachma_protocol::model::{LedgerSetting, Transaction, Value};
use drachma_protocol::rng::Rng;
use serde_json::json;

use crate::support::{TIMEOUT, TestCluster, skip, text};

const MONTHS: usize = 36;
const ENTRIES: usize = 300;

/// The lines of the chart, each with four accounts. hledger knows the types by these names.
const LINES: [(&str, &str); 8] = [
    ("assets:bank", "asset"),
    ("assets:loans", "asset"),
    ("liabilities:customers", "liability"),
    ("liabilities:tax", "liability"),
    ("equity:owners", "equity"),
    ("income:fees", "income"),
    ("expenses:rent", "expense"),
    ("expenses:wages", "expense"),
];

/// The amounts of each line and type, and the earnings, in cents by month: closing amounts for the balance sheet, and
/// changes for the income statement.
type Statements = BTreeMap<String, Vec<i64>>;

struct Entry {
    month: usize,
    at: String,
    /// The debit account, the credit account, and the cents.
    legs: Vec<(String, String, i64)>,
}

fn first_day(month: usize) -> String {
    format!("{}-{:02}-01", 2019 + month / 12, month % 12 + 1)
}

fn chicago() -> Calendar {
    "America/Chicago".parse().unwrap()
}

fn moment(text: &str) -> Date {
    chicago().resolve(date::parse_given(text).unwrap())
}

fn decimal(cents: i64) -> String {
    format!("{}.{:02}", cents / 100, cents % 100)
}

fn cents(decimal: &str) -> i64 {
    decimal.replace('.', "").parse().unwrap()
}

fn accounts() -> Vec<String> {
    LINES.iter().flat_map(|(line, _)| (0..4).map(move |index| format!("{line}:{index}"))).collect()
}

/// In the order of booking. A fifth of the entries are late, and half are at the first or last moment of their month.
fn journal(rng: &mut Rng) -> Vec<Entry> {
    let mut accounts = accounts();
    let mut entries = Vec::new();
    for index in 0..ENTRIES {
        let late = if rng.chance(20) { rng.below(14) as usize } else { 0 };
        let month = (index * MONTHS / ENTRIES).saturating_sub(late);
        let [start, end] = [month, month + 1].map(|month| moment(&first_day(month)).0);
        let at =
            [start, end - 1, start + rng.below(end - start), start + rng.below(end - start)][rng.below(4) as usize];
        rng.shuffle(&mut accounts);
        let pairs = accounts.chunks(2).take(1 + rng.below(3) as usize);
        let legs = pairs.map(|pair| (pair[0].clone(), pair[1].clone(), 1 + rng.below(10_000_000) as i64)).collect();
        let at = if at == start { first_day(month) } else { chicago().show(Date(at)) };
        entries.push(Entry { month, at, legs });
    }
    entries
}

/// The statements by plain arithmetic, so that the test also means something without hledger.
fn expected_statements(journal: &[Entry]) -> Statements {
    let mut all = Statements::new();
    for Entry { month, legs, .. } in journal {
        for (account, debit) in legs.iter().flat_map(|(from, to, cents)| [(from, *cents), (to, -cents)]) {
            let (line, kind) = *LINES.iter().find(|(line, _)| account.starts_with(line)).unwrap();
            let amount = if matches!(kind, "asset" | "expense") { debit } else { -debit };
            let is_change = matches!(kind, "income" | "expense");
            let months = *month..if is_change { month + 1 } else { MONTHS };
            for (name, amount) in [(line, amount), (kind, amount), ("earnings", if is_change { -debit } else { 0 })] {
                let row = all.entry(name.to_owned()).or_insert_with(|| vec![0; MONTHS]);
                for sum in &mut row[months.clone()] {
                    *sum += amount;
                }
            }
        }
    }
    all
}

fn hledger_statements(cluster: &TestCluster, journal: &[Entry]) -> Option<Statements> {
    let mut file = String::new();
    for Entry { at, legs, .. } in journal {
        writeln!(file, "\n{}", &at[.."2019-01-01".len()]).unwrap();
        for (from, to, cents) in legs {
            writeln!(file, "  {from}  {0}\n  {to}  -{0}", decimal(*cents)).unwrap();
        }
    }
    let file = cluster.scratch.file("books.journal", &file);
    let mut all = Statements::new();
    for report in ["balancesheetequity", "incomestatement"] {
        let options = "--monthly --depth 2 --begin 2019-01-01 --end 2022-01-01 --output-format csv".split(' ');
        let output = Command::new("hledger").args(["--file", &file, report]).args(options).output().ok()?;
        assert!(output.status.success(), "{output:?}");
        let mut kind = "";
        for row in text(&output.stdout).replace('"', "").lines().skip(2) {
            let (name, amounts) = row.split_once(',').unwrap();
            let amounts = || amounts.split(',').map(cents).collect::<Vec<_>>();
            if let Some((line, of_line)) = LINES.iter().find(|(line, _)| *line == name) {
                kind = of_line;
                all.insert((*line).to_owned(), amounts());
            } else if name.to_lowercase().starts_with("total") {
                all.insert(kind.to_owned(), amounts());
            } else if name == "Net:" && report == "incomestatement" {
                all.insert("earnings".to_owned(), amounts());
            }
        }
    }
    Some(all)
}

fn drachma_statements(cluster: &TestCluster) -> Statements {
    let books = Books::new(cluster.client.clone());
    let ledger = "USD".parse().unwrap();
    assert_eq!(cluster.block_on(books.calendar(&ledger, Some(TIMEOUT))), Ok(chicago()));
    let mut all = Statements::new();
    for month in 0..MONTHS {
        let [since, until] = [month, month + 1].map(|month| Some(moment(&first_day(month))));
        let request = ReportRequest { since, until, ..ReportRequest::new(GroupBy::Chart) };
        let report = cluster.block_on(books.report(&ledger, &request, Some(TIMEOUT))).unwrap();
        let lines = report.lines.iter().map(|line| (line.label.as_str(), line.kind.unwrap(), line.figures));
        let types = report.types.iter().map(|(kind, figures)| (kind.name(), *kind, *figures));
        for (name, kind, figures) in
            lines.chain(types).chain([("earnings", AccountType::Income, report.earnings.unwrap())])
        {
            let is_change = matches!(kind, AccountType::Income | AccountType::Expense);
            let amount = if is_change { figures.change } else { figures.closing.unwrap() };
            all.entry(name.to_owned()).or_default().push(cents(&amount.to_string()));
        }
    }
    all
}

fn import(cluster: &TestCluster, journal: &[Entry]) {
    let books = Books::new(cluster.client.clone());
    let wait = Some(TIMEOUT);
    let usd = LedgerDefinition { name: "USD".parse().unwrap(), number: 840, scale: 2 };
    cluster.block_on(books.define_in_zone(&usd.name, usd.scale, Some(usd.number), Some(&chicago()), wait)).unwrap();
    for name in accounts() {
        let new = Create { rule: Rule::None, ..Create::new(usd.name.clone().into(), name.parse().unwrap()) };
        cluster.block_on(books.create(&new, wait)).unwrap();
    }
    let payment = |(index, Entry { at, legs, .. }): (usize, &Entry)| {
        let legs = legs.iter().map(|(from, to, cents)| Leg::parse("USD", from, to, &decimal(*cents)).unwrap());
        (
            format!("old:{index}").parse().unwrap(),
            Payment { effective_at: Some(date::parse_given(at).unwrap()), ..Payment::of(legs) },
        )
    };
    for batch in journal.iter().enumerate().map(payment).collect::<Vec<_>>().chunks(20) {
        assert!(cluster.block_on(books.pay_all(batch, wait)).iter().all(Result::is_ok));
    }
    let lines = LINES.map(|(line, kind)| json!({"label": line, "type": kind, "match": format!("{line}:*")}));
    cluster.scratch.file("chart.json", &json!({"lines": lines}).to_string());
    cluster.run_cli(0, "ledger chart USD --set chart.json");
}

fn shape(groups: usize) -> String {
    let groups: String = (1..=groups).map(|n| format!("[[group]]\nid = 'g{n}'\nnodes = ['n1']\n")).collect();
    format!("[cluster]\nname = 'journal'\n[[node]]\nid = 'n1'\n{groups}[placement]\nshards = 24\n")
}

/// The commands that replay the stream agree with the cluster's report, and know effective dates.
fn check_commands(cluster: &TestCluster, journal: &[Entry]) {
    for words in ["", " --by name --line assets:bank", " --depth 1 --no-balances --output json"] {
        let line = format!("ledger report --ledger USD --since 2020-02-01 --until 2020-03-01{words}");
        // Progress and the remark on the open period may follow, on standard error.
        let live = cluster.run_cli(0, &line);
        let saved = cluster.run_cli(0, &format!("{line} --backup saved"));
        let figures = live.split_once("These figures are not final").map_or(live.as_str(), |(figures, _)| figures);
        assert!(saved.starts_with(figures), "{live}{saved}");
    }
    let label = "Frais\u{a0}bancaires";
    let chart = json!({"lines": [{"label": label, "type": "expense", "match": "*"}]});
    cluster.scratch.file("french.json", &chart.to_string());
    cluster.assert_cli(0, "ledger report --ledger USD --as jsonl --backup saved --chart french.json", label);
    let legs = || journal.iter().filter(|entry| entry.month < 12).flat_map(|entry| &entry.legs);
    let total = format!(",{0},{0},0.00\n", decimal(legs().map(|(_, _, cents)| *cents).sum()));
    for (index, source) in ["", " --backup saved"].into_iter().enumerate() {
        let line = format!("ledger trial-balance --ledger USD --at 2020-01-01 --as csv{source}");
        cluster.assert_cli(0, &format!("{line} --dates posted"), "imported later");
        cluster.assert_cli(0, &line, &total);
        let line = format!("ledger export year-{index} --at 2020-01-01 --dates effective --output json{source}");
        cluster.assert_cli(0, &line, &format!("\"transfers\":{},", legs().count()));
    }
}

/// A ledger as version 0.3.0 defined it gets its zone once. Clients that knew it before follow, and no retry pays
/// again.
fn check_late_time_zone(cluster: &TestCluster) {
    let books = Books::new(cluster.client.clone());
    let old = LedgerDefinition { name: "AUD".parse().unwrap(), number: 36, scale: 2 };
    cluster.block_on(cluster.client.transact(&Transaction::define(new_id(), old), Some(TIMEOUT)));
    cluster.run_cli(0, "account create a b --ledger AUD --rule none");
    let effective_at = date::parse_given("2020-02-01").ok();
    let payment = Payment { effective_at, ..Payment::of([Leg::parse("AUD", "a", "b", "1.00").unwrap()]) };
    let pay = |name: &str| cluster.block_on(books.pay(&name.parse().unwrap(), &payment, Some(TIMEOUT)));
    cluster.assert_cli(2, "ledger define AUD --scale 2 --time-zone Australia/Sydney", "from UTC to Australia/Sydney");
    let first = pay("before").unwrap();
    cluster.scratch.file("old.csv", "from,to,amount,effective_at\na,b,20.00,2020-02-01\n");
    let import = "txn run old.csv --ledger AUD --run-id old/rows";
    cluster.run_cli(0, import);
    for _ in 0..2 {
        cluster.run_cli(0, "ledger define AUD --scale 2 --time-zone Australia/Sydney --yes");
    }
    // The row keeps its name, but its date now means another instant.
    cluster.assert_cli(6, import, "conflict");
    let Err(Error::Conflict(Some(stored))) = pay("before") else { panic!("another instant is replayed") };
    assert_eq!(*stored, Receipt { replayed: true, ..first });
    assert_eq!(pay("after").unwrap().effective_at, Some(moment("2020-02-01T00:00+11:00")));
    cluster.assert_cli(0, "balance b --ledger AUD", "22.00");

    cluster.assert_cli(1, "ledger define AUD --scale 2 --time-zone Asia/Kolkata", "Australia/Sydney");
    cluster.run_cli(0, "ledger define EUR --scale 2");
    cluster.assert_cli(1, "ledger define EUR --scale 2 --time-zone Europe/Paris", "UTC");
    for line in ["txn list --since", "changes --from", "ledger export mixed --at"] {
        cluster.assert_cli(2, &format!("{line} 2020-02-01"), "ambiguous");
    }
}

/// Midnight in UTC is in another month than the plain date, so the corrected row is not the one that was paid.
fn check_corrected_date(cluster: &TestCluster) {
    cluster.run_cli(0, "ledger define CAD --scale 0 --time-zone America/Toronto");
    cluster.run_cli(0, "account create a b --ledger CAD --rule none");
    for (date, status, result) in [("2021-03-01T00:00:00Z", 0, "1 committed"), ("2021-03-01", 6, "conflict")] {
        cluster.scratch.file("march.csv", &format!("from,to,amount,effective_at\na,b,50,{date}\n"));
        cluster.assert_cli(status, "txn run march.csv --ledger CAD --run-id march", result);
        cluster.run_cli(status, &format!("pay a b 1 --ledger CAD --name rent --effective-at {date}"));
    }
    cluster.assert_cli(0, "balance b --ledger CAD", "51");
}

/// A raw client can store any name as a zone. Only plain dates then fail.
fn check_unknown_time_zone(cluster: &TestCluster) {
    let definition = LedgerDefinition { name: "MARS".parse().unwrap(), number: 4, scale: 0 };
    let zone = Value::new(b"Mars/Gale".to_vec()).unwrap();
    let mut transaction = Transaction::define(new_id(), definition);
    transaction.operations.extend(LedgerSetting::TimeZone.operations(4, zone));
    cluster.block_on(cluster.client.transact(&transaction, Some(TIMEOUT)));
    cluster.assert_cli(2, "ledger report --ledger MARS --by code --until 2020-02-01", "Mars/Gale");
    cluster.assert_cli(0, "ledger report --ledger MARS --by code --until 2020-02-01T00:00Z", "in UTC");
}

#[test]
fn every_month_of_an_imported_journal_has_the_statements_of_hledger() {
    let mut cluster = TestCluster::start("journal", &shape(3));
    let journal = journal(&mut cluster.rng);
    let expected = expected_statements(&journal);
    match hledger_statements(&cluster, &journal) {
        Some(found) => assert_eq!(found, expected, "hledger"),
        None => skip("there is no hledger"),
    }
    import(&cluster, &journal);
    assert_eq!(drachma_statements(&cluster), expected);

    for line in
        ["account move assets:bank:0 income:fees:1 g3 --ledger USD", "shard move s0-s11 g2", "backup saved --create"]
    {
        cluster.run_cli(0, line);
    }
    assert_eq!(drachma_statements(&cluster), expected, "after moves");
    check_commands(&cluster, &journal);

    let saved = cluster.scratch.path("saved");
    let shape = cluster.scratch.file("shape.toml", &shape(2));
    let output = cluster.scratch.run(&["--config", &shape, "backup", "restore", &saved, "--prepare", "new.toml"]);
    assert!(output.status.success(), "{output:?}");
    let prepared = std::fs::read_to_string(cluster.scratch.path("new.toml")).unwrap();
    let restored = TestCluster::restored("journal_restored", &prepared, &saved);
    assert_eq!(drachma_statements(&restored), expected, "after a restore");
    check_late_time_zone(&restored);
    check_corrected_date(&restored);
    check_unknown_time_zone(&restored);
}
