//! Files written by users: `cluster.toml`, files of transactions, and plans.

use drachma_config::Settings;
use drachma_formats::plan_file::{self, Column, PlanFile};
use drachma_formats::run_file::{PaymentFile, PaymentOptions, Scenario};
use drachma_formats::text_file;
use drachma_ledger::Ledger;
use drachma_protocol::ids::NodeId;

use crate::{Checked, with_peak_memory};

/// Maximum number of initial accounts here: enough to check that a ledger can be created.
const FEW_ACCOUNTS: u64 = 1000;

/// The settings. An error has a position in the text or names what is missing. An accepted configuration is usable, and
/// means the same after it is written out and read again.
pub fn cluster_toml(data: &[u8]) -> Checked {
    let Ok(text) = text_file::decode("fuzz", data.to_vec()) else { return Checked::Partly };
    match Settings::parse(&text, "fuzz") {
        Err(error) => {
            // A missing value has no position.
            if let Some((line, column)) = error.at {
                check_position(&text, line, column);
            }
            assert!(!error.message.is_empty(), "an error has a text");
            Checked::Partly
        }
        Ok(settings) => {
            let written = settings.to_toml();
            let again = Settings::parse(&written, "fuzz").expect("the written configuration is valid");
            assert_eq!(again.shape(), settings.shape(), "the written configuration has the same shape");
            assert_eq!((again.known_id(), again.shape()), (settings.known_id(), settings.shape()), "the same cluster");
            for group in settings.groups() {
                if settings.accounts() <= FEW_ACCOUNTS {
                    Ledger::new(7, &settings.genesis(group.id));
                }
            }
            for node in settings.nodes() {
                assert!(settings.node_config(node.id, "data".into()).is_some(), "every node can be started");
            }
            Checked::Fully
        }
    }
}

/// Files of transactions. An error has a position in the file, all rows of an accepted file can be read, and reading
/// needs memory in proportion to the file.
pub fn run_file(data: &[u8]) -> Checked {
    let mut scenario = Scenario::new(1, 1);
    let Ok(text) = text_file::decode("fuzz.csv", data.to_vec()) else { return Checked::Partly };
    check_payment_file(&text);
    let copy = text.clone();
    let (result, memory) = with_peak_memory(|| scenario.add("fuzz.csv", copy));
    assert!(memory <= 64 * data.len() + 64 * 1024, "{memory} bytes of memory for a file of {}", data.len());
    if let Err(error) = result {
        assert!(!error.expected.is_empty() && !error.found.is_empty(), "an error has a text");
        check_position(&text, error.line, error.column);
        return Checked::Partly;
    }
    for index in 0..scenario.len() {
        let row = scenario.row(index);
        assert_eq!(row.index, index, "rows are numbered");
        assert!(text.contains(row.text), "a row's text is in the file");
    }
    let rows: usize = scenario.sets().iter().map(|set| set.rows.len()).sum();
    assert_eq!(rows, scenario.len(), "every row belongs to one set");
    if let Err(error) = scenario.check_nodes(&[NodeId(1), NodeId(2), NodeId(3)]) {
        check_position(&text, error.line, error.column);
    }
    Checked::fully_if(rows > 0)
}

/// The same text as a file of payments, whose rows must also be on increasing lines.
fn check_payment_file(text: &str) {
    let options = PaymentOptions { ledger: "EUR".parse().ok(), ..PaymentOptions::default() };
    let (result, memory) = with_peak_memory(|| {
        let file = PaymentFile::new("fuzz.csv", text.to_owned(), &options)?;
        file.rows().try_fold(0, |previous, row| {
            row.map(|row| row.line).inspect(|line| assert!(*line > previous, "each row begins on its own line"))
        })
    });
    assert!(memory <= 64 * text.len() + 64 * 1024, "{memory} bytes of memory for a file of {}", text.len());
    match result {
        Ok(last_line) => check_position(text, last_line.max(1), 1),
        Err(error) => check_position(text, error.line, error.column),
    }
}

/// Plans. An error has a position in the file, an accepted plan means the same after it is written out and read again,
/// and reading needs memory in proportion to the file.
pub fn plan_file(data: &[u8]) -> Checked {
    let Ok(text) = text_file::decode("plan.txt", data.to_vec()) else { return Checked::Partly };
    let copy = text.clone();
    let (result, memory) = with_peak_memory(|| PlanFile::parse("plan.txt", copy));
    assert!(memory <= 64 * data.len() + 64 * 1024, "{memory} bytes of memory for a file of {}", data.len());
    let checked = Checked::fully_if(result.is_ok());
    let error = match result {
        Err(error) => Some(error),
        Ok(file) => {
            let written = plan_file::write("", &file.moves().iter().map(|planned| (*planned, 1)).collect::<Vec<_>>());
            let again = PlanFile::parse("plan.txt", written).expect("the written plan is valid");
            assert_eq!(again.moves(), file.moves(), "the written plan has the same moves");
            file.moves().len().checked_sub(1).map(|last| file.error(last, Column::Host, String::new()))
        }
    };
    if let Some(error) = error {
        let (line, column) = error.at.expect("an error has a position");
        check_position(&text, line, column);
    }
    checked
}

/// Checks that a position is in the text, or immediately after one of its lines.
fn check_position(text: &str, line: usize, column: usize) {
    assert!(line >= 1 && column >= 1, "lines and columns count from 1");
    let found = text.split('\n').nth(line - 1);
    let length = found.expect("the line exists").chars().count();
    assert!(column <= length + 1, "column {column} of a line of {length} characters");
}
