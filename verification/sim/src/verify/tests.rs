//! Tests that one error is found among ten thousand correct operations.

use drachma_protocol::rng::Rng;

use super::*;

/// Lines of a history in which each operation takes effect at some moment between its call and return; clients overlap.
struct HistoryBuilder {
    lines: Vec<String>,
}

/// Registers with small values; each operation takes effect when it returns.
fn registers(seed: u64, count: usize, clients: u64, keys: u64) -> HistoryBuilder {
    let mut rng = Rng::new(seed);
    let mut values: Vec<Option<u64>> = vec![None; keys as usize];
    let mut open: Vec<Option<(u64, u64, u64, u64)>> = vec![None; clients as usize];
    let mut lines = Vec::new();
    let mut called = 0;
    let show = |value: Option<u64>| value.map_or("nil".to_owned(), |value| value.to_string());
    while called < count || open.iter().any(Option::is_some) {
        let client = rng.below(clients) as usize;
        let mut emit = |kind: &str, function: &str, key: u64, value: String| {
            lines.push(format!("{{:process {client}, :type :{kind}, :f :{function}, :value [{key} {value}]}}"));
        };
        match open[client].take() {
            None if called < count => {
                let function = rng.below(3);
                let key = rng.below(keys);
                let new = rng.below(5);
                let old = rng.below(5);
                open[client] = Some((function, key, new, old));
                called += 1;
                match function {
                    0 => emit("invoke", "read", key, "nil".into()),
                    1 => emit("invoke", "write", key, new.to_string()),
                    _ => emit("invoke", "cas", key, format!("[{old} {new}]")),
                }
            }
            None => {}
            Some((function, key, new, old)) => {
                let value = &mut values[key as usize];
                match function {
                    0 => emit("ok", "read", key, show(*value)),
                    1 => {
                        *value = Some(new);
                        emit("ok", "write", key, new.to_string());
                    }
                    _ if *value == Some(old) => {
                        *value = Some(new);
                        emit("ok", "cas", key, format!("[{old} {new}]"));
                    }
                    _ => emit("fail", "cas", key, format!("[{old} {new}]")),
                }
            }
        }
    }
    HistoryBuilder { lines }
}

fn verdict_of(builder: &HistoryBuilder) -> Verdict {
    check(&jepsen::read(&builder.lines.join("\n"), None).expect("a history"), &|| false)
}

#[test]
fn ten_thousand_good_operations_are_good() {
    for (seed, clients, keys) in [(1, 10, 1), (2, 50, 100), (3, 3, 3)] {
        assert_eq!(verdict_of(&registers(seed, 10_000, clients, keys)), Verdict::Good, "seed {seed}");
    }
}

/// A valid history with these events on key 3 inserted after a line. Each event is (process, type, function, value).
fn planted(after_line: usize, events: &[(u64, &str, &str, &str)]) -> HistoryBuilder {
    let mut builder = registers(7, 10_000, 10, 10);
    let lines = events.iter().map(|(process, kind, function, value)| {
        format!("{{:process {process}, :type :{kind}, :f :{function}, :value [3 {value}]}}")
    });
    let after_line = after_line.min(builder.lines.len());
    builder.lines.splice(after_line..after_line, lines.collect::<Vec<_>>());
    builder
}

/// The operations of the counterexample, which must concern key 3.
fn part(builder: &HistoryBuilder) -> Vec<String> {
    match verdict_of(builder) {
        Verdict::Bad { about, part, .. } => {
            assert_eq!(about, "key 3");
            part.into_iter().map(|operation| operation.what).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_stale_read_is_found() {
    let builder = planted(
        9_000,
        &[
            (90, "invoke", "write", "77"),
            (90, "ok", "write", "77"),
            (90, "invoke", "write", "78"),
            (90, "ok", "write", "78"),
            (91, "invoke", "read", "nil"),
            (91, "ok", "read", "77"),
        ],
    );
    assert_eq!(part(&builder), [":write 3 78", ":read 3 77"]);
}

#[test]
fn a_lost_update_is_found() {
    let builder = planted(
        9_000,
        &[
            (90, "invoke", "write", "77"),
            (90, "ok", "write", "77"),
            (90, "invoke", "cas", "[77 78]"),
            (91, "invoke", "cas", "[77 79]"),
            (90, "ok", "cas", "[77 78]"),
            (91, "ok", "cas", "[77 79]"),
        ],
    );
    assert_eq!(part(&builder), [":cas 3 [77 78]", ":cas 3 [77 79]"], "nobody has written 77 in between");
}

#[test]
fn a_write_that_comes_back_is_found() {
    let builder = planted(
        9_000,
        &[
            (90, "invoke", "write", "77"),
            (90, "ok", "write", "77"),
            (91, "invoke", "write", "78"),
            (91, "ok", "write", "78"),
            (92, "invoke", "read", "nil"),
            (92, "ok", "read", "78"),
            (93, "invoke", "read", "nil"),
            (93, "ok", "read", "77"),
        ],
    );
    assert_eq!(part(&builder), [":read 3 78", ":read 3 77"], "nobody has written 77 in between");
}

#[test]
fn a_read_of_what_failed_is_found() {
    let builder = planted(
        9_000,
        &[
            (90, "invoke", "write", "77"),
            (91, "invoke", "read", "nil"),
            (91, "ok", "read", "77"),
            (90, "fail", "write", "77"),
        ],
    );
    let part = part(&builder);
    assert!(part.len() <= 2 && part.contains(&":read 3 77".to_owned()), "{part:?}");
}

#[test]
fn an_unknown_write_explains_what_is_read_and_nothing_else() {
    let builder = planted(
        usize::MAX,
        &[
            (90, "invoke", "write", "77"),
            (90, "info", "write", "77"),
            (91, "invoke", "read", "nil"),
            (91, "ok", "read", "77"),
        ],
    );
    assert_eq!(verdict_of(&builder), Verdict::Good);
    let builder = planted(usize::MAX, &[(91, "invoke", "read", "nil"), (91, "ok", "read", "77")]);
    assert!(part(&builder).contains(&":read 3 77".to_owned()));
}

#[test]
fn a_store_is_checked_key_by_key() {
    let line = |process: u64, kind: &str, function: &str, key: &str, value: &str| {
        format!("{{:process {process}, :type :{kind}, :f :{function}, :key \"{key}\", :value {value}}}")
    };
    let good = [
        line(0, "invoke", "append", "a", "\"x\""),
        line(1, "invoke", "append", "a", "\"y\""),
        line(0, "ok", "append", "a", "\"x\""),
        line(2, "invoke", "get", "a", "nil"),
        line(2, "ok", "get", "a", "\"yx\""),
        line(1, "ok", "append", "a", "\"y\""),
        line(2, "invoke", "get", "b", "nil"),
        line(2, "ok", "get", "b", "\"\""),
    ];
    let mut builder = HistoryBuilder { lines: good.to_vec() };
    assert_eq!(verdict_of(&builder), Verdict::Good);
    builder.lines.extend([line(2, "invoke", "get", "a", "nil"), line(2, "ok", "get", "a", "\"xy\"")]);
    assert!(matches!(verdict_of(&builder), Verdict::Bad { about, .. } if about == "key a"));
}

#[test]
fn a_check_that_times_out_is_undecided() {
    let builder = registers(1, 20_000, 10, 1);
    let registers = jepsen::read(&builder.lines.join("\n"), None).expect("a history");
    assert_eq!(check(&registers, &|| true), Verdict::Undecided { keys: vec!["key 0".into()] });
}

/// A key-value store as in the histories of Porcupine: half of the operations append, a tenth put, the others get. Each
/// takes effect at its own moment between call and return. The first append from operation `lost` on is acknowledged
/// and lost.
fn store(seed: u64, count: usize, clients: u64, keys: u64, lost: usize) -> HistoryBuilder {
    struct Open {
        function: &'static str,
        key: usize,
        value: String,
        has_taken_effect: bool,
    }
    let mut rng = Rng::new(seed);
    let mut lost = Some(lost);
    let mut values: Vec<String> = vec![String::new(); keys as usize];
    let mut open: Vec<Option<Open>> = (0..clients).map(|_| None).collect();
    let mut lines = Vec::new();
    let mut called = 0;
    while called < count || open.iter().any(Option::is_some) {
        let client = rng.below(clients) as usize;
        let mut emit = |kind: &str, pending: &Open, value: &str| {
            let Open { function, key, .. } = pending;
            lines.push(format!("{{:process {client}, :type :{kind}, :f :{function}, :key \"{key}\", :value {value}}}"));
        };
        match &mut open[client] {
            None if called < count => {
                let function = ["append", "append", "append", "append", "append", "put", "get", "get", "get", "get"];
                let function = function[rng.below(10) as usize];
                let key = rng.below(keys) as usize;
                let is_lost = function == "append" && lost.take_if(|lost| called >= *lost).is_some();
                let value = format!("x {client} {called} y");
                let pending = Open { function, key, value, has_taken_effect: is_lost };
                emit(
                    "invoke",
                    &pending,
                    &if function == "get" { "nil".to_owned() } else { format!("{:?}", pending.value) },
                );
                open[client] = Some(pending);
                called += 1;
            }
            None => {}
            Some(pending) if !pending.has_taken_effect => {
                pending.has_taken_effect = true;
                match pending.function {
                    "get" => pending.value.clone_from(&values[pending.key]),
                    "put" => values[pending.key].clone_from(&pending.value),
                    _ => values[pending.key] += &pending.value,
                }
            }
            Some(pending) => {
                emit("ok", pending, &format!("{:?}", pending.value));
                open[client] = None;
            }
        }
    }
    HistoryBuilder { lines }
}

#[test]
fn fifty_clients_of_a_store_are_checked_at_once() {
    for seed in 0..4 {
        assert_eq!(verdict_of(&store(seed, 2_024, 50, 10, usize::MAX)), Verdict::Good, "seed {seed}");
    }
    // A put immediately after the append hides the loss.
    let bad = (0..8).filter(|seed| match verdict_of(&store(*seed, 2_024, 50, 10, 1_000)) {
        Verdict::Good => false,
        Verdict::Bad { part, .. } => {
            assert!(part.len() <= 4, "{part:?}");
            true
        }
        other => panic!("seed {seed}: {other:?}"),
    });
    assert!(bad.count() >= 4);
}

/// The verdict on a history as text. `bad: 1 3` names the lines on which the counterexample's operations are invoked.
fn verdict(text: &str, initial: Option<&str>) -> String {
    match jepsen::read(text, initial) {
        Err(bad) => format!("refused, line {}: {}", bad.line, bad.message),
        Ok(registers) => match check(&registers, &|| false) {
            Verdict::Good => "good".to_owned(),
            Verdict::Bad { part, .. } => {
                let part: Vec<String> = part.iter().map(|operation| operation.call.to_string()).collect();
                format!("bad: {}", part.join(" "))
            }
            Verdict::Undecided { keys } => format!("undecided: {keys:?}"),
            Verdict::Unclear(what) => format!("unclear: {what}"),
            Verdict::NothingRead => "nothing read".to_owned(),
        },
    }
}

/// A sequential history. Each operation is given as `function | argument | type | result`, and becomes two lines.
fn one_by_one(lines: &[&str]) -> String {
    let mut text = String::new();
    for (process, line) in lines.iter().enumerate() {
        let columns: Vec<&str> = line.split('|').map(str::trim).collect();
        let function = columns[0];
        let argument = columns[1];
        let kind = columns[2];
        let result = columns[3];
        text += &format!("{process}\t:invoke\t:{function}\t{argument}\n{process}\t:{kind}\t:{function}\t{result}\n");
    }
    text
}

#[track_caller]
fn expect(lines: &[&str], expected: &str) {
    let found = verdict(&one_by_one(lines), None);
    assert!(found.starts_with(expected), "{lines:?}: {found}");
}

#[test]
fn a_write_takes_its_value_from_its_invocation() {
    for result in ["3", "true", "nil", ":ok", ""] {
        let write = format!("write | 3 | ok | {result}");
        expect(&[&write, "read | nil | ok | 3"], "good");
        expect(&[&write, "read | nil | ok | nil"], "bad: 1 3");
    }
    expect(&["write | 3 | ok | 4"], "refused, line 2: the :write of `3` returned `4`: which was written?");
    expect(&["cas | [1 2] | ok | false"], "refused, line 2: a :cas that returned false");
    expect(&["write | 1 | ok | 1", "cas | [1 2] | ok | true", "read | nil | ok | 2"], "good");
    expect(&["write | 1 | ok | 1", "cas | [1 2] | ok | true", "read | nil | ok | 1"], "bad: 3 5");
    expect(&["cas | 3 | ok | 3"], "refused, line 1: `3` is no pair of an old and a new value");
}

#[test]
fn the_value_of_an_operation_that_failed_may_be_its_error() {
    let before = "write | 1 | ok | 1";
    for result in [":timed-out", "3", "nil", "[:error 17]"] {
        let fails = format!("write | 3 | fail | {result}");
        let unknown = format!("write | 3 | info | {result}");
        expect(&[before, &fails, "read | nil | fail | :timed-out", "read | nil | ok | 1"], "good");
        expect(&[before, &fails, "read | nil | ok | 3"], "bad: 1 5");
        expect(&[before, &unknown, "read | nil | ok | 1", "read | nil | ok | 3"], "good");
        expect(&[before, &unknown, "read | nil | ok | 3", "read | nil | ok | 1"], "bad: 5 7");
    }
}

#[test]
fn the_value_of_a_failed_write_may_be_the_initial_one() {
    let fails = "write | 3 | fail | :full";
    let reads = "read | nil | ok | 3";
    let unclear = "unclear: bad if the register held `nil` before the first operation, and good if it held `3`, which \
                   is also the value of a failed write";
    expect(&[fails, reads], unclear);
    expect(&["cas | [1 3] | fail | nil", "cas | [3 4] | ok | true", "read | nil | ok | 4"], unclear);
    expect(&["append | 3 | fail | nil", "read | nil | ok | [3]"], "unclear: ");
    let text = one_by_one(&[fails, reads]);
    assert_eq!(verdict(&text, Some("3")), "good");
    assert_eq!(verdict(&text, Some("nil")), "bad: 3");

    // Here the history shows that the initial value is another one, or is gone.
    expect(&["read | nil | ok | nil", fails, reads], "bad: ");
    expect(&[fails, "read | nil | ok | nil", reads], "bad: ");
    expect(&[fails, reads, "read | nil | ok | nil"], "bad: ");
    expect(&[fails, reads, "write | 4 | ok | 4", reads], "bad: ");
    // The doubt about one key does not hide the stale read of another.
    let doubtful = ["write | [1 3] | fail | nil", "read | [1 nil] | ok | [1 3]"];
    let stale = ["write | [2 5] | ok | true", "write | [2 6] | ok | true", "read | [2 nil] | ok | [2 5]"];
    expect(&[&doubtful[..], &stale[..]].concat(), "bad: 7 9");
}

#[test]
fn another_initial_value_gets_as_long_a_search_as_the_usual_one() {
    let mut lines = vec!["write | 3 | fail | :full", "read | nil | ok | 3"];
    // Each write takes one step of the search.
    lines.extend(std::iter::repeat_n("write | 4 | ok | 4", FIRST_ROUND as usize + 1));
    let found = verdict(&one_by_one(&lines), None);
    assert!(found.starts_with("unclear: "), "{found}");
}

#[test]
fn an_initial_value_is_inferred_only_if_it_is_unambiguous() {
    expect(&["read | nil | ok | 0", "cas | [0 2] | ok | [0 2]"], "good");
    expect(&["read | nil | ok | 0", "write | 2 | ok | 2", "read | nil | ok | 0"], "bad: 3 5");
    // The first read overlaps with a write.
    let text = "0 :invoke :write 3\n1 :invoke :read nil\n1 :ok :read 0\n0 :ok :write 3\n";
    let unclear = "unclear: bad if the register held `nil` before the first operation, and good if it held `0`";
    assert!(verdict(text, None).starts_with(unclear), "{}", verdict(text, None));
    assert_eq!((verdict(text, Some("0")), verdict(text, Some("any"))), ("good".into(), "good".into()));
    assert_eq!(verdict(text, Some("nil")), "bad: 2");
    assert_eq!(
        verdict(text, Some("1 2")),
        "refused, line 1: --initial: `1 2` is not one value: expected one like `0`, or `any`"
    );
    let keys = "0 :invoke :read [1 nil]\n0 :ok :read [1 0]\n0 :invoke :read [2 nil]\n0 :ok :read [2 5]\n";
    assert!(verdict(keys, None).starts_with("unclear: before its first write key 1 held `0` (line 1), and key 2 `5`"));
    assert_eq!(verdict(keys, Some("any")), "good");
}

#[test]
fn keyed_registers_are_told_from_registers_of_pairs() {
    expect(&["write | [7 1] | ok | true", "read | [7 nil] | ok | [7 1]", "read | [8 nil] | ok | [8 nil]"], "good");
    expect(&["write | [7 1] | ok | [7 1]", "read | [7 nil] | ok | [7 nil]"], "bad: 1 3");
    expect(&["cas | [7 [nil 2]] | ok | true", "read | [7 nil] | ok | [7 2]"], "good");
    expect(&["read | [7 nil] | ok | [8 1]"], "refused, line 2: returns from key 8, and line 1 has called for key 7");
    expect(&["read | [7 nil] | ok | 1"], "refused, line 2: `1` is no pair of a key and a value");
    expect(&["write | [7 1] | ok | nil", "read | nil | ok | [7 1]"], "refused, line 1: every value is a pair");
    expect(&["write | [7 1] | ok | nil", "write | 3 | ok | nil", "read | nil | ok | 3"], "good");
}

#[test]
fn lists_that_are_appended_to_are_understood() {
    expect(&["append | 1 | ok | 1", "append | 12 | ok | true", "read | nil | ok | [1 12]"], "good");
    expect(&["append | 1 | ok | 1", "append | 12 | ok | true", "read | nil | ok | [1]"], "bad: 3 5");
    expect(&["append | 1 | ok | 1", "append | 12 | ok | true", "read | nil | ok | [11 2]"], "bad: ");
    expect(&["append | [x 1] | ok | nil", "read | [x nil] | ok | [x [1]]", "read | [y nil] | ok | [y nil]"], "good");
    expect(&["append | 1 | ok | 1", "read | nil | ok | [1]", "read | nil | ok | \"1\""], "refused, line 6: a text and");
    expect(&["append | 1 | ok | 1", "read | nil | ok | 1"], "refused, line 4: `1` is no list, and other values are");
}

#[test]
fn transactions_of_elle_are_strictly_serializable_or_not() {
    let txn = |argument: &str, result: &str| format!("txn | {argument} | ok | {result}");
    let writes = txn("[[:append 1 1] [:append 2 1]]", "[[:append 1 1] [:append 2 1]]");
    let reads = |x: &str, y: &str| txn("[[:r 1 nil] [:r 2 nil]]", &format!("[[:r 1 {x}] [:r 2 {y}]]"));
    expect(&[&writes, &reads("[1]", "[1]")], "good");
    expect(&[&reads("nil", "[]"), &writes, &reads("[1]", "[1]")], "good");
    expect(&[&writes, &reads("[1]", "nil")], "bad: 1 3");
    expect(&[&txn("[[:w 1 5] [:r 1 nil]]", "[[:w 1 5] [:r 1 5]]"), &txn("[[:r 1 nil]]", "[[:r 1 5]]")], "good");
    expect(&[&txn("[[:w 1 5]]", "[[:w 1 5]]"), &txn("[[:r 1 nil]]", "[[:r 1 nil]]")], "bad: 1 3");
    // Each key on its own is possible: one read saw half of a transaction that ran at the same time.
    let half = "0 :invoke :txn [[:w 1 5] [:w 2 5]]\n1 :invoke :txn [[:r 1 nil] [:r 2 nil]]\n\
                1 :ok :txn [[:r 1 5] [:r 2 nil]]\n0 :ok :txn [[:w 1 5] [:w 2 5]]\n";
    assert_eq!(verdict(half, None), "bad: 2");
    assert_eq!(verdict(&half.replace("[:r 2 nil]]\n0", "[:r 2 5]]\n0"), None), "good");
    expect(&[&txn("[[:w 1 5]]", "[[:w 1 6]]")], "refused, line 2: the :w of `5` returned `6`");
    expect(&[&txn("[[:w 1 5]]", "nil")], "refused, line 2: the transaction returned other steps");
    expect(&[&txn("[[:inc 1 5]]", "[[:inc 1 5]]")], "refused, line 1: :inc is no step of a transaction");
    expect(&[&txn("[[:w 1 5] [:append 2 5]]", "nil")], "refused, line 1: a register and a list");
}

#[test]
fn transfers_and_reads_of_all_accounts_are_checked_together() {
    let transfer = "transfer | {:from 0, :to 1, :amount 5} | ok | {:from 0, :to 1, :amount 5}";
    let read = |balances: &str| format!("read | nil | ok | {balances}");
    expect(&[&read("{0 10, 1 10}"), transfer, &read("{0 5, 1 15}")], "good");
    expect(&[&read("[10 10]"), transfer, &read("[5 15]")], "good");
    expect(&[&read("{0 10, 1 10}"), transfer, &read("{0 10, 1 10}")], "bad: 1 3 5");
    expect(&[&read("{0 10, 1 10}"), transfer, &read("{0 5, 1 10}")], "bad: ");
    expect(
        &[&read("{0 10, 1 10}"), &transfer.replace("ok", "info"), &read("{0 10, 1 10}"), &read("{0 5, 1 15}")],
        "good",
    );
    expect(&[&read("{0 10, 1 10}"), &transfer.replace("ok", "fail"), &read("{0 5, 1 15}")], "bad: ");
    let text = one_by_one(&[transfer, &read("{0 5, 1 15}")]);
    assert_eq!((verdict(&text, Some("10")), verdict(&text, Some("15"))), ("good".into(), "bad: 3".into()));
    expect(&["transfer | [0 1 5] | ok | nil"], "refused, line 1: `[0 1 5]` is no transfer");
    expect(&[transfer, &read("nil")], "refused, line 4: the :ok of a :read needs the balances of all accounts");
}

#[test]
fn ambiguous_and_malformed_histories_are_refused() {
    expect(&["write | 3 | ok | 3", "read | nil | ok | \"3\""], "refused, line 4: `\"3\"` here, and `3` on line 1");
    expect(&["enqueue | 3 | ok | 3"], "refused, line 1: :enqueue is not understood: expected :read, :write and :cas");
    expect(&["write | 3 | ok | 3", "txn | [] | ok | []"], "refused, line 1: :write does not go together with :txn");
    expect(&["read | 2 | ok | 3"], "refused, line 2: the :read was called with a value and returned another one");
    let ends = "{:process 0, :type :invoke, :f :read}\n{:process 0, :type :ok, :f :read}";
    assert!(verdict(ends, None).starts_with("refused, line 2: the :ok of a :read needs its :value"));
}

#[test]
fn a_history_without_a_successful_read_is_not_good() {
    expect(&["write | 3 | ok | 3"], "nothing read");
    expect(&["write | 3 | ok | 3", "read | nil | fail | nil", "cas | [3 4] | info | nil"], "nothing read");
    assert_eq!(verdict("{:process :nemesis, :type :info, :f :kill, :value nil}", None), "nothing read");
}
