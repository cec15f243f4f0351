//! A large run file, drawn from a seed, gives the results that a sequential model predicts.

use std::collections::{BTreeMap, BTreeSet};

use drachma_protocol::rng::Rng;
use serde_json::{Value, json};

use crate::support::{ScratchDir, drachma, seed, text};

// The cluster of `run --embedded`: three groups of three nodes, whose accounts are divided by range.
const GROUPS: [u64; 3] = [1, 2, 3];
const ACCOUNTS_PER_GROUP: u64 = 3000;
const OPENING_BALANCE: u64 = 10;

fn nodes_of(group: u64) -> [u64; 3] {
    [3 * group - 2, 3 * group - 1, 3 * group]
}

fn group_of(account: u64) -> u64 {
    account.div_ceil(ACCOUNTS_PER_GROUP)
}

/// Writes a run file, and predicts the result of each row.
struct Model {
    rng: Rng,
    file: String,
    expected: Vec<Value>,
    set: u64,
    /// The nodes that are up when the set begins, until its first row has listed them.
    live: Option<Vec<String>>,
    down: BTreeSet<u64>,
    /// The accounts that the set uses. They are few, so that rows depend on each other.
    balances: BTreeMap<u64, u64>,
}

impl Model {
    fn pick(&mut self, items: &[u64]) -> u64 {
        items[self.rng.below(items.len() as u64) as usize]
    }

    /// A random account of the group other than `not`. No account has the number 0, so that excludes none.
    fn account_of(&mut self, group: u64, not: u64) -> u64 {
        self.pick(
            &self
                .balances
                .keys()
                .copied()
                .filter(|account| group_of(*account) == group && *account != not)
                .collect::<Vec<_>>(),
        )
    }

    fn nodes_up(&self, group: u64) -> Vec<u64> {
        nodes_of(group).into_iter().filter(|node| !self.down.contains(node)).collect()
    }

    fn has_majority(&self, group: u64) -> bool {
        self.nodes_up(group).len() >= 2
    }

    /// Begins a set with fresh accounts. Each group may lack one node.
    fn begin_set(&mut self, accounts_per_group: usize) {
        self.set += 1;
        (self.down, self.balances) = Default::default();
        for group in GROUPS {
            while self.balances.len() < group as usize * accounts_per_group {
                self.balances.insert(group * ACCOUNTS_PER_GROUP - self.rng.below(ACCOUNTS_PER_GROUP), OPENING_BALANCE);
            }
            if self.rng.chance(30) {
                let node = self.pick(&nodes_of(group));
                self.down.insert(node);
            }
        }
        self.live =
            Some(GROUPS.iter().flat_map(|group| self.nodes_up(*group)).map(|node| format!("n{node}")).collect());
    }

    fn row(&mut self, row: &str, mut expected: Value) {
        let cell = if row.contains(',') { format!("\"{row}\"") } else { row.to_owned() };
        self.file += &match self.live.take() {
            Some(live) => format!("{},{cell},\"[{}]\"\n", self.set, live.join(", ")),
            None => format!(",{cell},\n"),
        };
        expected["set"] = self.set.into();
        expected["row"] = row.into();
        self.expected.push(expected);
    }

    fn transfer(&mut self, from: u64, to: u64) {
        let is_served = self.has_majority(from) && self.has_majority(to);
        let mut debit = self.account_of(from, 0);
        let mut amount = 1 + self.rng.below(8);
        // A transfer that lacks funds may be rejected even during an outage, so choose one that is covered. The loop
        // ends because the few rows before an outage cannot empty all accounts.
        while !is_served && self.balances[&debit] < amount {
            debit = self.account_of(from, 0);
            amount = 1;
        }
        let credit = self.account_of(to, debit);
        let outcome = if !is_served {
            // The transfer stays open until the set ends, so nothing can be predicted about its accounts.
            self.balances.retain(|account, _| ![debit, credit].contains(account));
            "unavailable"
        } else if self.balances[&debit] < amount {
            "rejected"
        } else {
            *self.balances.get_mut(&debit).unwrap() -= amount;
            *self.balances.get_mut(&credit).unwrap() += amount;
            "committed"
        };
        let gap = if self.rng.chance(5) { "  " } else { " " };
        let expected = json!({"kind": "transfer", "groups": BTreeSet::from([from, to]), "outcome": outcome});
        self.row(&format!("({debit},{gap}{credit}, {amount})"), expected);
    }

    fn read(&mut self, group: u64) {
        let account = self.account_of(group, 0);
        let value = self.has_majority(group).then(|| self.balances[&account]);
        let outcome = if value.is_some() { "ok" } else { "unavailable" };
        let level = if self.rng.chance(30) { ", quorum" } else { "" };
        let expected = json!({"kind": "balance", "groups": [group], "outcome": outcome, "value": value});
        self.row(&format!("({account}{level})"), expected);
    }

    fn fail_one_of(&mut self, group: u64) {
        let node = self.pick(&self.nodes_up(group));
        self.down.insert(node);
        self.row(&format!("F(n{node})"), json!({"kind": "fail"}));
    }

    /// Stops a node of a group that has all three, or else starts the missing one.
    fn fail_or_recover(&mut self, group: u64) {
        let Some(node) = nodes_of(group).into_iter().find(|node| self.down.contains(node)) else {
            return self.fail_one_of(group);
        };
        self.down.remove(&node);
        self.row(&format!("R(n{node})"), json!({"kind": "recover"}));
    }

    /// Adds random rows for the groups that have a majority. No fault among them takes a majority away.
    fn traffic(&mut self, rows: u64, percent_of_faults: u64) {
        let groups: Vec<_> = GROUPS.into_iter().filter(|group| self.has_majority(*group)).collect();
        for _ in 0..rows {
            let group = self.pick(&groups);
            let other = self.pick(&groups);
            match self.rng.below(100) {
                draw if draw < percent_of_faults => self.fail_or_recover(group),
                80.. => self.read(group),
                _ => self.transfer(group, other),
            }
        }
    }

    /// Takes a group's majority for the rest of the set, and sends it one row of each kind. Each waits for the whole
    /// deadline.
    fn outage(&mut self) {
        let lost = self.pick(&GROUPS);
        while self.has_majority(lost) {
            self.fail_one_of(lost);
        }
        let other = lost % 3 + 1;
        let to = self.pick(&[lost, other]);
        self.transfer(other, lost);
        self.transfer(lost, to);
        self.read(lost);
    }
}

/// Ten sets with about 400 rows: nine short ones with many faults, two of them with an outage, and a long one.
fn draw(seed: u64) -> Model {
    let mut model = Model {
        rng: Rng::new(seed),
        file: "Set Number,Transactions,Live Nodes\n".to_owned(),
        expected: Vec::new(),
        set: 0,
        live: None,
        down: BTreeSet::new(),
        balances: BTreeMap::new(),
    };
    for set in 1..=9 {
        model.begin_set(4);
        model.traffic(5, 20);
        if set % 4 == 0 {
            model.outage();
        }
        model.traffic(5, 20);
    }
    model.begin_set(10);
    model.traffic(300, 1);
    model
}

#[test]
#[ignore = "slow: ./check.sh slow-tests"]
fn a_drawn_run_of_ten_sets_gives_what_a_sequential_model_predicts() {
    let model = draw(seed("large_run"));
    for outcome in ["committed", "rejected", "ok", "unavailable"] {
        assert!(model.expected.iter().any(|row| row["outcome"] == outcome), "no row is {outcome}");
    }
    let scratch = ScratchDir::new("large-run");
    let file = scratch.file("run.csv", &model.file);
    let expected = scratch.file("expected.json", &Value::from(model.expected).to_string());
    // The deadline allows for an election on a busy machine.
    let output = drachma(&["run", "--embedded", "--isolate-sets", "--deadline", "5s", "--expect", &expected, &file]);
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}
