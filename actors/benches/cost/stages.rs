//! What an ordinary payment costs in the stages that one thread per group must run, and in the logs.
//!
//! An ordinary payment has a UUID as its name, a reference, metadata, and one transfer between two random customers.
//! It touches the groups of its name, its payer and its payee. Each figure is the sum over the leaders of all groups,
//! in the median round. Times are wall-clock times, so they need an idle core.

use std::collections::{BTreeMap, BTreeSet};

use drachma_ledger::Genesis;
use drachma_payments::{AccountRef, Payment};
use drachma_protocol::ids::GroupId;
use drachma_protocol::model::{Transaction, TxnName};
use drachma_protocol::placement::layout::Layout;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span};

use crate::cluster::{Cluster, Work};
use crate::named::{self, LEDGER};
use crate::{ACCOUNTS, genesis};

pub(crate) const ROUNDS: usize = 15;
/// Payments in a round, over all groups.
const PAYMENTS: usize = 4096;
const SHARDS: u16 = 64;
/// A date in 2027, so that dates have their usual size in the log.
const TODAY: Date = Date(1_800_000_000_000_000);
/// The time after a round, in which the targets log the ends that they have held back.
const PAUSE: Span = Span::from_millis(5);

/// A row of the table.
#[derive(Clone, Copy)]
struct Workload {
    groups: u16,
    /// The number of groups that each payment touches; `None` leaves it to chance.
    touched: Option<usize>,
}

const WORKLOADS: [Workload; 6] = [
    Workload { groups: 3, touched: Some(1) },
    Workload { groups: 3, touched: Some(2) },
    Workload { groups: 3, touched: Some(3) },
    Workload { groups: 1, touched: None },
    Workload { groups: 3, touched: None },
    Workload { groups: 8, touched: None },
];

/// Payments in the same lane share requests.
#[derive(Eq, Ord, PartialEq, PartialOrd)]
struct Lane {
    home: GroupId,
    is_across: bool,
}

/// Generates the payments of a workload.
struct PaymentSource {
    rng: Rng,
    map: ShardMap,
    customers: Vec<AccountRef>,
    touched: Option<usize>,
}

impl PaymentSource {
    fn owner(&self, account: &AccountRef) -> GroupId {
        self.map.owner_of(account.id(LEDGER)).expect("every account has a shard")
    }

    /// Creates the customers' accounts, and pays into each.
    fn open_accounts(&self, cluster: &mut Cluster) {
        let mut by_group: BTreeMap<GroupId, Vec<AccountRef>> = BTreeMap::new();
        for customer in &self.customers {
            by_group.entry(self.owner(customer)).or_default().push(customer.clone());
        }
        for (group, accounts) in by_group {
            let mut banks = (0..u64::MAX).map(|number| account("bank", number));
            let bank = banks.find(|bank| self.owner(bank) == group).expect("every group owns accounts");
            named::open(cluster, group, &bank, &accounts);
        }
    }

    fn uuid(&mut self) -> TxnName {
        let digits = format!("{:032x}", self.rng.next_u128());
        let parts = [&digits[..8], &digits[8..12], &digits[12..16], &digits[16..20], &digits[20..]];
        parts.join("-").parse().expect("it is valid")
    }

    fn payment(&mut self, payer: usize, payee: usize) -> Payment {
        let mut payment = Payment::of([named::leg(&self.customers[payer], &self.customers[payee], "1.00")]);
        payment.reference = Some(format!("INV-{}", self.rng.below(1 << 31)));
        payment.metadata.insert("order".to_owned(), self.rng.below(1 << 31).to_string());
        payment.metadata.insert("merchant".to_owned(), format!("shop-{payee}"));
        payment.metadata.insert("channel".to_owned(), "web".to_owned());
        payment
    }

    fn round(&mut self) -> BTreeMap<Lane, Vec<Transaction>> {
        let mut lanes: BTreeMap<Lane, Vec<Transaction>> = BTreeMap::new();
        let mut planned = 0;
        while planned < PAYMENTS {
            let name = self.uuid();
            let payer = self.rng.below(ACCOUNTS) as usize;
            let payee = self.rng.below(ACCOUNTS) as usize;
            let home = self.map.owner(self.map.layout.shard_of_name(&name));
            let groups = BTreeSet::from([home, self.owner(&self.customers[payer]), self.owner(&self.customers[payee])]);
            if payer == payee || self.touched.is_some_and(|touched| touched != groups.len()) {
                continue;
            }
            let transaction = named::plan(&name, &self.payment(payer, payee));
            lanes.entry(Lane { home, is_across: groups.len() > 1 }).or_default().push(transaction);
            planned += 1;
        }
        lanes
    }
}

fn account(kind: &str, number: u64) -> AccountRef {
    format!("{kind}:{number}").parse().expect("it is valid")
}

/// Commits the payments of a workload, and returns the work of each round.
fn run(Workload { groups, touched }: Workload, rounds: usize) -> Vec<Work> {
    let owners = (0..SHARDS).map(|shard| GroupId(shard % groups + 1)).collect();
    let map = ShardMap::new(Layout::hash(SHARDS), owners);
    let mut cluster = Cluster::new(&Genesis { map: map.clone(), accounts: 0, ..genesis() });
    cluster.set_date(TODAY);
    let customers = (0..ACCOUNTS).map(|number| account("customer", number)).collect();
    let mut source = PaymentSource { rng: Rng::new(1), map, customers, touched };
    source.open_accounts(&mut cluster);

    let mut works = Vec::new();
    for _ in 0..rounds {
        let mut expected = cluster.committed;
        for (lane, transactions) in source.round() {
            expected += named::send(&mut cluster, lane.home, lane.is_across, &transactions);
        }
        works.push(cluster.measure(|cluster| {
            cluster.settle();
            cluster.advance(PAUSE);
        }));
        assert_eq!(cluster.committed, expected, "every payment commits");
    }
    works
}

/// A figure of the median round, per payment.
fn median(works: &[Work], figure: fn(&Work) -> f64) -> f64 {
    let mut figures: Vec<f64> = works.iter().map(figure).collect();
    figures.sort_by(f64::total_cmp);
    figures[figures.len() / 2] / PAYMENTS as f64
}

/// Runs all workloads, and prints a row for each.
pub(crate) fn print(rounds: usize) {
    println!("groups  touched  group threads, µs  coordinators and participants, µs  log commands  log bytes");
    for workload in WORKLOADS {
        let works = run(workload, rounds);
        let groups = workload.groups;
        let touched = workload.touched.map_or("random".to_owned(), |touched| touched.to_string());
        let group_time = median(&works, |work| work.group_time.as_secs_f64() * 1e6);
        let commit_time = median(&works, |work| work.commit_time.as_secs_f64() * 1e6);
        let commands = median(&works, |work| work.log_commands as f64);
        let bytes = median(&works, |work| work.log_bytes as f64);
        println!("{groups:6}  {touched:>7}  {group_time:17.2}  {commit_time:33.2}  {commands:12.3}  {bytes:9.0}");
    }
}
