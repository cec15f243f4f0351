//! The trace viewer in a real browser: the event that shows a planted bug is in view.
//!
//! Needs `chromedriver` and `chromium` (Debian: `apt-get install chromium-driver`); the test is skipped without them.

use std::fs::File;
use std::path::{Path, PathBuf};

use drachma_sim::bugs::Bug;
use drachma_sim::plan::Plan;
use drachma_sim::planted::PlantedBugGuard;
use drachma_sim::roles::REAL;
use drachma_sim::trace::TraceRetention;
use serde_json::{Value, json};

use crate::browser::Browser;
use crate::skip::skip;

/// Runs a seed with a bug planted and writes its trace page. Returns the page's path and the failing checker's name.
fn page_of(bug: Bug, seed: u64) -> (PathBuf, String) {
    let plan = Plan::of(seed);
    let planting = PlantedBugGuard::new(Some(bug));
    let mut run = REAL.run_plan(&plan, TraceRetention::rows(64 << 20), u64::MAX);
    drop(planting);
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{}.html", bug.name()));
    let mut file = File::create(&path).expect("a file");
    run.page(&plan).write(&mut file).expect("a page");
    let violation = run.verdict.violation().expect("the seed shows the bug");
    (path, violation.checker.to_owned())
}

#[test]
fn the_trace_viewer_opens_at_the_violation_and_can_step_and_filter() {
    let Some(mut browser) = Browser::start() else {
        return skip("there is no chromedriver (Debian: apt-get install chromium-driver)");
    };
    let (path, checker) = page_of(Bug::AcceptedBeforeSync, 0);
    browser.open(&path);
    // The failed check is named, marked, selected and in view, and so is the event that caused it.
    let seen = browser.run(
        "return opened.then((v) => ({
            verdict: document.getElementById('verdict').innerText, selected: v.diagram.selected === v.trace.violated,
            marked: v.trace.sort(v.trace.violated), inView: v.diagram.isInView(v.trace.violated),
            before: v.diagram.isInView(v.culprit()), event: document.getElementById('event').innerText,
            state: document.getElementById('state').innerText,
        }))",
    );
    assert_eq!([&seen["selected"], &seen["inView"], &seen["before"]], [&json!(true); 3], "{seen}");
    assert_eq!(seen["marked"], "violated");
    for place in ["verdict", "event"] {
        assert!(seen[place].as_str().is_some_and(|text| text.contains(&checker)), "{checker}: {seen}");
    }
    assert!(seen["state"].as_str().is_some_and(|text| text.contains("promised")), "a replica's state: {seen}");

    // Keys step through the events one by one, forwards and backwards, and follow a message.
    let key = |browser: &mut Browser, key: &str| -> Value {
        browser.run(&format!(
            "return opened.then((v) => {{
                window.dispatchEvent(new KeyboardEvent('keydown', {{ key: '{key}' }}));
                const {{ order, selected }} = v.diagram;
                return {{ at: order.indexOf(selected), of: order.length, inView: v.diagram.isInView(selected),
                    name: v.trace.name(selected), event: document.getElementById('event').innerText }};
            }})"
        ))
    };
    let first = key(&mut browser, "e");
    for (name, by) in [("ArrowLeft", -1), ("ArrowLeft", -2), ("ArrowRight", -1), ("ArrowRight", 0)] {
        let now = key(&mut browser, name);
        assert_eq!(now["at"].as_i64(), first["at"].as_i64().map(|at| at + by), "{name}: {now}");
        let event = now["event"].as_str().unwrap_or_default();
        assert!(now["inView"] == true && event.starts_with(now["name"].as_str().unwrap_or("?")), "{now}");
    }

    // A click on a group's chip hides its events, and another click shows them again.
    let toggled = "return opened.then((v) => {
        const inGroup = () => Array.from(v.diagram.order)
            .filter((row) => v.trace.places[v.trace.place[row]].group === 'g1' && row < v.culprit()).length;
        const counts = [inGroup()];
        for (let click = 0; click < 2; click++) {
            document.querySelector('#groups [data-name=g1]').click();
            counts.push(inGroup());
        }
        return counts;
    })";
    let counts: Vec<u64> = serde_json::from_value(browser.run(toggled)).expect("three numbers");
    assert!(counts[0] > 0 && counts[1] == 0 && counts[2] == counts[0], "{counts:?}");

    // Filtering by a transaction leaves only its own events, in all columns.
    let alone = browser.run(
        "return opened.then((v) => {
            const [txn, rows] = [...v.trace.txns].toSorted((a, b) => b[1].length - a[1].length)[0];
            v.onlyTxn(txn);
            const others = [v.trace.violated, v.culprit()];
            const shown = Array.from(v.diagram.order).filter((row) => !others.includes(row));
            return { shown: shown.length, about: shown.every((row) => v.trace.about(row).txns.includes(txn)) };
        })",
    );
    assert!(alone["shown"].as_u64() > Some(0) && alone["about"] == true, "{alone}");
    assert_eq!(browser.errors(), Vec::<String>::new());
}
