//! `drachma verify` from a user's point of view.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::process::Command;

#[test]
fn a_history_is_judged_and_one_that_cannot_be_is_told_apart() {
    let scratch = tempfile::tempdir().unwrap();
    let drachma = |arguments: &str| {
        let program = env!("CARGO_BIN_EXE_drachma-verification");
        Command::new(program).args(arguments.split_whitespace()).current_dir(&scratch).output().unwrap()
    };
    let refused = |arguments: &str, part: &str| {
        let output = drachma(arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{arguments}: {said}");
        assert!(said.contains(part), "{arguments}: {said}");
    };
    let event = |process: u64, kind: &str, function: &str, value: &str| {
        format!("{{:process {process}, :type :{kind}, :f :{function}, :value {value}}}\n")
    };
    let mut good = String::new();
    for value in 0..1_000 {
        for (kind, function) in [("invoke", "write"), ("ok", "write"), ("invoke", "read"), ("ok", "read")] {
            good += &event(0, kind, function, &value.to_string());
        }
    }
    let judge = |text: &str, arguments: &str| {
        std::fs::write(scratch.path().join("history.edn"), text).unwrap();
        let output = drachma(&format!("verify history.edn {arguments}"));
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    assert_eq!(judge(&good, ""), (Some(0), "2000 operations on 1 keys\nlinearizable\n".to_owned()));
    let windows = format!("\u{feff}{}", good.replace('\n', "\r\n"));
    assert_eq!(judge(&windows, "").0, Some(0));
    let stale = good.clone() + &event(1, "invoke", "read", "nil") + &event(1, "ok", "read", "7");
    let (status, said) = judge(&stale, "");
    assert_eq!(status, Some(1));
    assert!(
        said.contains("not linearizable: no order explains these operations")
            && said.contains("lines 4001 to 4002, process 1: :read 7"),
        "{said}"
    );
    let (status, said) = judge(&stale, "--output json");
    let said: serde_json::Value = serde_json::from_str(&said).unwrap();
    assert_eq!((status, &said["verdict"]), (Some(1), &"not_linearizable".into()));
    assert_eq!(said["part"][1]["return_line"], 4002);
    assert_eq!(said["sources"][0]["operation"], ":write 7", "{said}");
    // 24 transfers at once: it takes longer than a millisecond to find that no subset of them explains the last read.
    let transfers = |kind: &str| -> String {
        let transfer = |n: u64| format!("{{:from {}, :to {}, :amount {}}}", 1 + n % 2, 2 - n % 2, 2 << n);
        (0..24).map(|n| event(n, kind, "transfer", &transfer(n))).collect()
    };
    let read = |value: &str| event(99, "invoke", "read", "nil") + &event(99, "ok", "read", value);
    let wild = read("{1 0, 2 0}") + &transfers("invoke") + &read("{1 -3, 2 3}") + &transfers("ok");
    assert_eq!(judge(&wild, "--timeout 1ms").0, Some(3));
    let zero = event(0, "invoke", "write", "3") + &read("0") + &event(0, "ok", "write", "3");
    assert_eq!((judge(&zero, "--initial 0").0, judge(&zero, "--initial nil").0), (Some(0), Some(1)));
    refused("verify history.edn", "history.edn: bad if the register held `nil` before the first operation");
    let nemesis = read("nil") + "{:process :nemesis, :type :info, :f :kill, :value nil}";
    assert!(judge(&nemesis, "").1.contains("not checked: 1 events of the nemesis\n"));
    std::fs::write(scratch.path().join("history.edn"), event(0, "ok", "read", "7")).unwrap();
    refused("verify history.edn", "history.edn:1: process 0 returns from what it has not called");
    refused("verify missing.edn", "missing.edn: No such file");
}
