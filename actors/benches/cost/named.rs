//! Named payments as the HTTP API plans them: with a note, between named accounts that keep their balances.

use std::borrow::Cow;

use drachma_payments::{
    AccountRef, Create, DriverRequest, DriverResponse, Ledger, Leg, Payer, Payment, Rule, with_home,
};
use drachma_protocol::ids::GroupId;
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{Transaction, TxnName};
use drachma_protocol::time::Date;
use drachma_protocol::wire::codec::to_vec;

use crate::cluster::Cluster;
use crate::{GROUP, OTHER, command, genesis_of};

pub(crate) const LEDGER: u32 = 978;
/// Payments in a round, no two of which share an account, and in a command.
const PAYMENTS: usize = 256;
const TOGETHER: usize = 128;
/// Payments are planned for a multiple of this many rounds, so that planning cancels out when a run of 8 rounds is
/// subtracted from one of 16.
const PLANNED: usize = 16;

/// The payments of a part.
pub(crate) struct Shape {
    /// With two groups, parties 0 and 1 are in the first, and parties 2 and 3 in the second.
    pub(crate) groups: usize,
    /// The paying and the receiving party of each leg. Party 0 is the home of the name.
    pub(crate) legs: &'static [[usize; 2]],
    /// Whether it has a reference and two entries of metadata.
    pub(crate) is_tagged: bool,
}

/// Groups that commit such payments.
pub(crate) fn pay(rounds: usize, Shape { groups, legs, is_tagged }: Shape) -> usize {
    let genesis = genesis_of(GROUP, groups as u64);
    let mut cluster = Cluster::new(&genesis);
    let map = genesis.map;
    let parties = [0, 1, 2, 3].map(|party| {
        let group = [GROUP, OTHER][party / 2 % groups];
        let names = (0..).map(|number: u32| format!("party-{party}:{number}").parse().expect("it is valid"));
        let names = names.filter(|name: &AccountRef| map.owner_of(name.id(LEDGER)) == Some(group));
        let mut accounts: Vec<_> = names.take(PAYMENTS + 1).collect();
        let bank = accounts.pop().expect("there are enough names");
        open(&mut cluster, group, &bank, &accounts);
        accounts
    });
    let payment = |order: usize| {
        let party = |index: usize| &parties[index][order % PAYMENTS];
        let mut payment = Payment::of(legs.iter().map(|[from, to]| leg(party(*from), party(*to), "0.01")));
        if is_tagged {
            let metadata = [("channel", "web"), ("merchant", "Hotel Aurora")];
            payment.metadata = metadata.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            payment.reference = Some(format!("inv-{order}"));
        }
        plan(&name_at(&format!("order-{order}"), party(0)), &payment)
    };
    let planned: Vec<_> = (0..rounds.next_multiple_of(PLANNED) * PAYMENTS).map(payment).collect();
    for round in planned.chunks(PAYMENTS).take(rounds) {
        commit(&mut cluster, GROUP, groups > 1, round);
    }
    rounds * PAYMENTS
}

/// Creates accounts with the defaults in one group, and pays into each.
pub(crate) fn open(cluster: &mut Cluster, group: GroupId, bank: &AccountRef, accounts: &[AccountRef]) {
    let new = |account: &AccountRef| Create::new("EUR".parse().expect("it is valid"), account.clone());
    let first = Payment { create: vec![Create { rule: Rule::None, ..new(bank) }], ..Payment::default() };
    commit(cluster, group, false, &[plan(&name_at("open", bank), &first)]);
    let deposit = |account: &AccountRef| {
        let payment = Payment { create: vec![new(account)], ..Payment::of([leg(bank, account, "1000000.00")]) };
        plan(&name_at("open", account), &payment)
    };
    for some in accounts.chunks(PAYMENTS) {
        commit(cluster, group, false, &some.iter().map(deposit).collect::<Vec<_>>());
    }
}

pub(crate) fn leg(from: &AccountRef, to: &AccountRef, amount: &str) -> Leg {
    Leg::parse("EUR", &from.to_string(), &to.to_string(), amount).expect("it is valid")
}

/// A name whose home is the group of an account.
fn name_at(name: &str, home: &AccountRef) -> TxnName {
    with_home(&name.parse().expect("it is valid"), LEDGER, home).expect("it is short")
}

/// The transaction of a payment.
pub(crate) fn plan(name: &TxnName, payment: &Payment) -> Transaction {
    let mut payer = Payer::new(name, Cow::Borrowed(payment), Date(0)).expect("it is valid");
    payer.on_answer(Ok(DriverResponse::Ledger(Ledger { name: "EUR".parse().ok(), number: LEDGER, scale: 2 })));
    let DriverRequest::Transact(transaction) = payer.question() else { panic!("a payment only needs its ledger") };
    transaction.clone()
}

fn commit(cluster: &mut Cluster, group: GroupId, is_across: bool, transactions: &[Transaction]) {
    let expected = cluster.committed + send(cluster, group, is_across, transactions);
    cluster.settle();
    assert_eq!(cluster.committed, expected, "every payment commits");
}

/// Queues transactions at their home, and returns the number of requests.
pub(crate) fn send(cluster: &mut Cluster, group: GroupId, is_across: bool, transactions: &[Transaction]) -> usize {
    let (role, kind) = if is_across {
        (RoleKind::Coordinator, CommandKind::TransactionsAcrossAtOnce)
    } else {
        (RoleKind::Leader, CommandKind::TransactionsAtOnce)
    };
    let commands = transactions.chunks(TOGETHER).map(|some| command(kind, some.len() as u32, to_vec(some).into()));
    let requests = commands.len();
    cluster.send(group, role, commands);
    requests
}
