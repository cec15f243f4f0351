//! Named transactions on named accounts.
//!
//! All clients share a few names for each period, and send different contents under them at once. They cancel and look
//! up these names, read their records, and refund or release what may have committed under them. They also define
//! ledgers in contradictory ways, and try to take names and numbers without having them. Some of their other
//! transactions get [a name](maybe_named), too. About half of all names say their home: an account that they use,
//! another one, or one that never exists. The checker [`names`](crate::checkers::names) sees all this on the wire, so
//! it needs no history.

use drachma_protocol::ids::{AccountId, TransferId, TxnId};
use drachma_protocol::message::client::{Call, CancelCall};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::model::{
    AccountName, Balance, BalanceCondition, Condition, Flags, Label, LedgerDefinition, Naming, NewAccount, Operation,
    PlaceHold, Reason, RefundProof, RefundedLeg, ReleaseHold, Subject, Transaction, Transfer, TxnName, reversal_id,
};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::to_vec;

use super::exchange::{Exchange, RequestBody};
use super::{Client, batching};
use crate::draw::{between, pick};
use crate::history::{History, InvalidRequestRecord};

/// The code of these accounts and their transfers; no other has it.
pub const CODE: u16 = 79;
/// The prefixes of all names. A user may be limited to one.
pub const PREFIXES: [&str; 2] = ["a", "b"];
/// How long the same shared names are in use, in microseconds.
const PERIOD: u64 = 2_000_000;

/// The accounts of ledger 1, with their rules. Only conditions keep [`GUARDED`] from being overdrawn.
const ACCOUNTS: [(&str, Flags); 5] = [
    ("bank", Flags::NONE),
    ("shop", Flags::HISTORY),
    ("wallet", Flags::NONE),
    ("customer:alice", Flags::DEBITS_MUST_NOT_EXCEED_CREDITS.with(Flags::HISTORY)),
    ("bob@example.com", Flags::DEBITS_MUST_NOT_EXCEED_CREDITS),
];
const BANK: usize = 0;
const SHOP: usize = 1;
/// The index of the account whose available amount never falls below zero, although it has no rule.
pub const GUARDED: usize = 2;

pub fn accounts() -> [NewAccount; ACCOUNTS.len()] {
    std::array::from_fn(|index| account(index).0)
}

fn account(index: usize) -> (NewAccount, Label) {
    let (name, flags) = ACCOUNTS[index];
    let name: AccountName = name.parse().expect("a valid name");
    (NewAccount { code: CODE, flags, ..NewAccount::new(name.account(1), 1) }, Label::Account { ledger: 1, name })
}

/// What a shared name is used for.
#[derive(Clone, Copy, Debug)]
enum NameUse {
    Payment,
    Hold,
    Cancelled,
}

fn shared_name(kind: NameUse, period: u64) -> TxnName {
    let name = format!("{}:{kind:?}-{period}", PREFIXES[period as usize % PREFIXES.len()]);
    let name: TxnName = name.parse().expect("a valid name");
    // All clients must draw the same home.
    maybe_at_home(&mut Rng::new(name.id().0 as u64), name)
}

fn fresh_name(rng: &mut Rng) -> TxnName {
    let name = name_without_home(rng);
    maybe_at_home(rng, name)
}

fn name_without_home(rng: &mut Rng) -> TxnName {
    format!("{}:{:x}", pick(rng, &PREFIXES), rng.next_u64()).parse().expect("a valid name")
}

/// Gives half of the names a home, mostly one of the accounts that move.
fn maybe_at_home(rng: &mut Rng, name: TxnName) -> TxnName {
    let named = |ledger, account: &str| name.at_named(ledger, &account.parse().expect("a valid name"));
    let at_home = match rng.below(20) {
        0..10 => return name,
        10..16 => named(1, pick(rng, &ACCOUNTS).0),
        16..18 => name.at_raw(AccountId(between(rng, 1, 12).into())),
        18 => named(pick(rng, &[1, 2]), "nobody"),
        _ => name.at_raw(AccountId((1 << 95) + u128::from(rng.below(8)))), // Outside all ranges, if there are any.
    };
    at_home.expect("a valid name")
}

/// Sometimes gives a transaction that writes a name of its own.
pub(super) fn maybe_named(client: &mut Client, transaction: Transaction) -> Transaction {
    let is_named = client.options.names > 0 && transaction.writes() && client.rng.chance(30);
    if !is_named {
        return transaction;
    }
    let rng = &mut client.rng;
    let own: Vec<_> = transaction.subjects().filter_map(Subject::account).collect();
    let at_own =
        (!own.is_empty() && rng.chance(40)).then(|| name_without_home(rng).at_raw(pick(rng, &own)).ok()).flatten();
    with_name(at_own.unwrap_or_else(|| fresh_name(rng)), transaction)
}

/// The transaction under a name. It declares ledger 1 if it must declare one.
fn with_name(name: TxnName, transaction: Transaction) -> Transaction {
    let ledgers: Vec<_> = transaction.operations.iter().any(Operation::lacks_ledger).then_some(1).into_iter().collect();
    transaction.named(Naming { ledgers, ..name.into() })
}

/// The name with this identity, from the latest request that had it.
pub(super) fn name_of(exchanges: &[Exchange], txn: TxnId) -> Option<TxnName> {
    let name = |exchange: &Exchange| match &exchange.body {
        RequestBody::Transaction { txn: own, transaction, .. } if *own == txn => transaction.name().cloned(),
        RequestBody::Transactions { transactions, .. } => {
            transactions.iter().find(|(own, _)| *own == txn)?.1.name().cloned()
        }
        RequestBody::Cancel { txn: own, name } if *own == txn => name.clone(),
        _ => None,
    };
    if !txn.first.is_name_home() {
        return None;
    }
    exchanges.iter().rev().find_map(name)
}

pub(super) fn operation(client: &mut Client, now: u64, history: &mut History) {
    let rng = &mut client.rng;
    let period = now / PERIOD;
    let recent = period.saturating_sub(rng.below(3));
    let kind = pick(rng, &[NameUse::Payment, NameUse::Hold, NameUse::Cancelled]);
    let transactions = match rng.below(130) {
        0..35 => {
            let name = if rng.chance(50) {
                fresh_name(rng)
            } else {
                shared_name(pick(rng, &[NameUse::Payment, NameUse::Cancelled]), period)
            };
            let contents: Vec<_> = (0..between(rng, 1, 3)).map(|_| payment(rng, &name)).collect();
            // Sometimes repeat the first one, so that its decision is replayed.
            [&contents[..], &contents[..usize::from(rng.chance(30))]].concat()
        }
        35..47 => vec![hold(rng, shared_name(NameUse::Hold, period))],
        47..53 => vec![release(rng, shared_name(NameUse::Hold, recent))],
        53..65 => (0..between(rng, 1, 2)).map(|_| refund(rng, shared_name(kind, recent))).collect::<Vec<_>>(),
        65..69 => vec![definition(rng)],
        69..76 => {
            let name = shared_name(if rng.chance(25) { kind } else { NameUse::Cancelled }, period);
            return ask(client, now, &name, |txn, name| RequestBody::Cancel { txn, name });
        }
        76..80 => return ask(client, now, &shared_name(kind, recent), |txn, name| RequestBody::Lookup { txn, name }),
        80..92 => {
            // Also long ago, so that its shard or its home has moved since.
            let name = shared_name(kind, if rng.chance(50) { recent } else { rng.below(period + 1) });
            return ask(client, now, &name, |txn, _| RequestBody::Query {
                operations: vec![Operation::Record(txn)],
                confirmed: true,
            });
        }
        92..100 => return try_name_squatting(client, now, &shared_name(kind, period + 1), history),
        // Several at once, so that they share a bundle and compete for money in it.
        _ => (0..between(rng, 1, 4)).map(|_| plain_payment(rng, period)).collect(),
    };
    for transaction in transactions {
        assert_eq!(transaction.validation_error(), None, "clients draw valid transactions");
        batching::send_by_map(client, now, transaction);
    }
}

fn transfer(id: u128, debit: usize, credit: usize, amount: u128) -> Transfer {
    let [debit, credit] = [debit, credit].map(|index| account(index).0.id);
    Transfer { id: TransferId(id), debit, credit, amount, ledger: 1, code: CODE, ..Transfer::default() }
}

/// The condition for taking an amount from the guarded account.
fn covers(magnitude: u128) -> Condition {
    let account = account(GUARDED).0.id;
    Condition::AvailableAtLeast(BalanceCondition { account, balance: Balance { negative: false, magnitude } })
}

/// Up to three legs between any accounts, some of which it creates.
fn payment(rng: &mut Rng, name: &TxnName) -> Transaction {
    let mut transaction = Transaction::default();
    let mut used = Vec::new();
    let mut guarded = 0;
    for _ in 0..pick(rng, &[0, 1, 1, 1, 2, 2, 3]) {
        let debit = if rng.chance(25) { BANK } else { rng.below(ACCOUNTS.len() as u64) as usize };
        let credit = (debit + between(rng, 1, ACCOUNTS.len() as u64 - 1) as usize) % ACCOUNTS.len();
        let amount = u128::from(between(rng, 1, 20));
        let effective_at = Date(pick(rng, &[0, 0, 0, 0, 1, 1 << 50]));
        transaction
            .operations
            .push(Operation::Transfer(Transfer { effective_at, ..transfer(0, debit, credit, amount) }));
        guarded += if debit == GUARDED { amount } else { 0 };
        used.extend([debit, credit]);
    }
    if guarded > 0 {
        transaction.conditions.push(covers(guarded));
    }
    if rng.chance(5) {
        transaction.conditions.push(Condition::Never(Reason::NotReversible));
    }
    for (new, label) in (0..ACCOUNTS.len()).filter(|index| used.contains(index) && rng.chance(50)).map(account) {
        transaction.operations.push(Operation::Create(new));
        transaction.labels.push(label);
    }
    // Some notes take several rows.
    let note = vec![rng.next_u64() as u8; pick(rng, &[0, 40, 40, 700])].into();
    transaction.named(Naming {
        name: name.clone(),
        // A second ledger hides the name from the users of the first.
        ledgers: rng.chance(25).then_some(2).into_iter().collect(),
        note,
        refund: None,
        guards: 0,
    })
}

/// A payment with nothing but transfers, as a bundle takes it. Some have a shared name.
fn plain_payment(rng: &mut Rng, period: u64) -> Transaction {
    let name = if rng.chance(15) { shared_name(NameUse::Payment, period) } else { fresh_name(rng) };
    let guarded = account(GUARDED).0.id;
    let mut plain = Transaction { conditions: Vec::new(), labels: Vec::new(), ..payment(rng, &name) };
    plain.operations.retain(|operation| matches!(operation, Operation::Transfer(leg) if leg.debit != guarded));
    plain
}

/// Reserves an amount of the guarded account, under an id that follows from the name.
fn hold(rng: &mut Rng, name: TxnName) -> Transaction {
    let transfer = transfer(name.id().0 ^ 1, GUARDED, SHOP, u128::from(between(rng, 1, 20)));
    let operations = vec![Operation::Hold(PlaceHold { transfer, timeout: None })];
    Transaction::new(TransferId(0), vec![covers(transfer.amount)], operations).named(name)
}

fn release(rng: &mut Rng, of: TxnName) -> Transaction {
    let Transfer { id: pending, debit, credit, .. } = transfer(of.id().0 ^ 1, GUARDED, SHOP, 0);
    let operations = vec![Operation::Release(ReleaseHold { id: TransferId(0), pending, debit, credit })];
    with_name(fresh_name(rng), Transaction::new(TransferId(0), vec![Condition::Committed(of)], operations))
}

/// Pays only if a name has committed, and at most once for each leg. Its proof is forged: the name has no such leg.
fn refund(rng: &mut Rng, of: TxnName) -> Transaction {
    // Refunds of leg 0 race for one id. The others find theirs free, so only the proof stops a user who may not pay.
    let leg = if rng.chance(40) { 0 } else { rng.next_u64() as u32 };
    let operations = vec![Operation::Transfer(transfer(reversal_id(&of, leg, 0).0, SHOP, GUARDED, 1))];
    let legs = vec![RefundedLeg { operation: 0, leg, paid: 1, slot: 0, earlier: Vec::new() }];
    let refund = Some(Box::new(RefundProof { of: of.clone(), legs }));
    let naming = Naming { refund, ..fresh_name(rng).into() };
    Transaction::new(TransferId(0), vec![Condition::Committed(of)], operations).named(naming)
}

/// One of several definitions that exclude each other.
fn definition(rng: &mut Rng) -> Transaction {
    let name = pick(rng, &["EUR", "USD"]).parse().expect("a valid name");
    let definition = LedgerDefinition { name, number: pick(rng, &[840, 978]), scale: pick(rng, &[0, 2]) };
    Transaction::define(TransferId(rng.next_u128()), definition)
}

/// Sends a request about a name.
fn ask(client: &mut Client, now: u64, name: &TxnName, body: impl FnOnce(TxnId, Option<TxnName>) -> RequestBody) {
    let txn = name.txn(&client.shape.map);
    client.send_standalone(now, client.group_of(txn.first), body(txn, Some(name.clone())));
}

/// Tries to use up a name without having it, or to take the number of a named account in another ledger.
fn try_name_squatting(client: &mut Client, now: u64, name: &TxnName, history: &mut History) {
    let txn = name.txn(&client.shape.map);
    let mut transfers = Vec::new();
    let (defect, owner, call) = match client.rng.below(4) {
        0 => {
            let deadline = Span(client.options.deadline);
            let name = client.rng.chance(50).then(|| fresh_name(&mut client.rng));
            ("a cancel without its name", txn.first, Call::Cancel(CancelCall { txn, deadline, name }))
        }
        1 => {
            let kind = pick(&mut client.rng, &[CommandKind::Transfers, CommandKind::TransfersAcross]);
            transfers.push(Transfer { debit: txn.first, ..transfer(txn.id.0, BANK, SHOP, 1) });
            ("a transfer under a name", txn.first, client.command(kind, 1, to_vec(&transfers)))
        }
        2 => {
            let raw = Transaction::new(txn.id, Vec::new(), vec![Operation::Close(txn.first)]);
            let kind = pick(&mut client.rng, &[CommandKind::Transaction, CommandKind::TransactionAcross]);
            ("a transaction under a name", txn.first, client.command(kind, 1, to_vec(&raw)))
        }
        _ => {
            let (new, label) = account(client.rng.below(ACCOUNTS.len() as u64) as usize);
            let operations = vec![Operation::Create(NewAccount { ledger: 2, ..new })];
            let mut taking = Transaction::new(TransferId(client.rng.next_u128()), Vec::new(), operations);
            if client.rng.chance(50) {
                taking.labels.push(label);
            }
            ("a named account in another ledger", new.id, client.command(CommandKind::Transaction, 1, to_vec(&taking)))
        }
    };
    let record = history.invalid_requests.len();
    history.invalid_requests.push(InvalidRequestRecord {
        defect,
        transfers,
        accounts: Vec::new(),
        answers: Vec::new(),
    });
    client.send_standalone(now, client.group_of(owner), RequestBody::Invalid { call, record });
}
