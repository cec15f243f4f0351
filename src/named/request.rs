//! Turns written transactions and the rows of run files into requests of the named API.

use std::collections::BTreeMap;

use drachma_client::books::{
    AccountRef, AccountUpdate, Action, Amount, Amounts, Bound, Check, Create, Hold, LedgerRef, Leg, Measure, Payment,
    Quantity, Rule, Write,
};
use drachma_formats::literals::{self, LedgerWord, Word};
use drachma_formats::run_file;
use drachma_formats::transaction::fields::{
    self, AccountBalance, CreateFields, EarlierFields, TransferFields, UpdateFields,
};
use drachma_formats::transaction::{Draft, Step};
use drachma_protocol::model::{Condition, Operation, Transaction, TxnName};

/// The error for an operation that only a raw transaction can have.
pub const ONLY_RAW: &str = "a named transaction cannot read, swap, close or open, and ends holds with `capture` or `release` \
                            instead of `post` or `void`";
const NO_ID: &str = "an id is for raw transfers and transactions; with names, use --name";
const NO_USER_DATA: &str =
    "user data is for raw transfers and accounts; a named transaction has --reference and --metadata";

/// A written transaction with its meaning.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Request {
    /// A raw transaction; its id is 0 if it has none.
    Raw(Transaction),
    /// A named transaction. If it was written without a name, it has a new one.
    Named(TxnName, Box<Payment>),
}

impl Request {
    /// Gives a transaction its meaning.
    ///
    /// # Errors
    /// Every problem that can be found without the cluster.
    pub fn of(draft: &Draft) -> Result<Request, String> {
        if !draft.is_named() {
            return draft.transaction().map(Request::Raw);
        }
        let new =
            || format!("cli:{}", drachma_client::new_id()).parse().expect("letters, digits and a colon are a name");
        Ok(Request::Named(draft.naming.name.clone().unwrap_or_else(new), payment(draft)?.into()))
    }
}

/// A named transaction.
///
/// # Errors
/// If a word is invalid, or a step is only for raw transactions.
pub fn payment(draft: &Draft) -> Result<Payment, String> {
    if draft.id.is_some() {
        return Err(NO_ID.to_owned());
    }
    let (reference, effective_at) = (draft.naming.reference.clone(), draft.naming.effective_at);
    let metadata = metadata(&draft.naming.metadata)?;
    let mut payment = Payment { reference, metadata, effective_at, ..Payment::default() };
    draft.each(|step| add(&mut payment, step, &draft.ledger))?;
    Ok(payment)
}

fn metadata(pairs: &[(String, String)]) -> Result<BTreeMap<String, String>, String> {
    let mut metadata = BTreeMap::new();
    for (key, value) in pairs {
        if metadata.insert(key.clone(), value.clone()).is_some() {
            return Err(format!("the metadata has the key `{key}` twice"));
        }
    }
    Ok(metadata)
}

fn add(payment: &mut Payment, step: &Step, usual: &LedgerWord) -> Result<(), String> {
    match step {
        Step::Condition(Condition::Is(is)) => payment.conditions.push(Check::Is(is.clone())),
        Step::Condition(Condition::IsNot(is)) => payment.conditions.push(Check::IsNot(is.clone())),
        Step::AtLeast(fields) => payment.conditions.push(Check::AtLeast(bound(fields, usual)?)),
        Step::AtMost(fields) => payment.conditions.push(Check::AtMost(bound(fields, usual)?)),
        Step::Committed(name) => payment.conditions.push(Check::Committed(name.clone())),
        Step::Operation(Operation::Put(put)) => payment.writes.push(Write::Put(put.clone())),
        Step::Operation(Operation::Delete(key)) => payment.writes.push(Write::Delete(key.clone())),
        Step::Operation(Operation::Append(put)) => payment.writes.push(Write::Append(put.clone())),
        Step::Operation(Operation::Add(add)) => payment.writes.push(Write::Add(add.clone())),
        Step::Condition(_) | Step::Operation(_) => return Err(ONLY_RAW.to_owned()),
        Step::Transfer(fields) => add_transfer(payment, fields, usual)?,
        Step::Create(fields) => payment.create.extend(creations(fields, usual)?),
        Step::Update(fields) => payment.update.push(update(fields, usual)?),
        Step::Capture(_) | Step::Release(_) | Step::Reverse(_) if payment.action != Action::Pay => {
            return Err("a transaction can capture, release or reverse only one other".to_owned());
        }
        Step::Capture(it) => payment.action = Action::Capture { of: it.of.0.clone(), amounts: amounts(it)? },
        Step::Release(of) => payment.action = Action::Release { of: of.clone() },
        Step::Reverse(it) => payment.action = Action::Reverse { of: it.of.0.clone(), amounts: amounts(it)? },
    }
    Ok(())
}

fn add_transfer(payment: &mut Payment, fields: &TransferFields, usual: &LedgerWord) -> Result<(), String> {
    const SECOND: u64 = 1_000_000;
    if fields.id.is_some() {
        return Err(NO_ID.to_owned());
    }
    if fields.has_user_data() {
        return Err(NO_USER_DATA.to_owned());
    }
    let seconds = |micros: u64| u32::try_from(micros / SECOND).ok().filter(|_| micros.is_multiple_of(SECOND));
    let seconds =
        fields.expires.map(|it| seconds(it.0.0).ok_or("a named hold expires after whole seconds, at most 2^32-1"));
    let hold = seconds.transpose()?.map_or(Hold::Forever, Hold::Seconds);
    let hold = fields.pending.then_some(hold);
    if !payment.transfers.is_empty() && payment.hold != hold {
        return Err("a named transaction holds all its transfers for the same time, or none of them".to_owned());
    }
    payment.hold = hold;
    let leg = leg(fields.ledger(usual), [&fields.debit, &fields.credit], fields.amount.as_ref(), fields.code())?;
    payment.transfers.push(Leg { force: fields.force, ..leg });
    Ok(())
}

/// The accounts to create.
///
/// # Errors
/// If one is invalid, or has a field that only raw accounts have.
pub fn creations(fields: &CreateFields, usual: &LedgerWord) -> Result<Vec<Create>, String> {
    if fields.has_user_data() {
        return Err(NO_USER_DATA.to_owned());
    }
    if fields.closed {
        return Err("only raw accounts can be created closed; use `account close` afterwards".to_owned());
    }
    let (ledger, code, history) = (fields.ledger(usual), fields.code(), fields.has_history(usual));
    let rule = Rule::of(fields.rule.flags());
    let create =
        |word| Ok(Create { ledger: self::ledger(ledger), account: account(ledger, word)?, rule, code, history });
    fields.accounts.iter().map(create).collect()
}

/// The change to an account.
///
/// # Errors
/// If a word is invalid, or it changes nothing.
pub fn update(fields: &UpdateFields, usual: &LedgerWord) -> Result<AccountUpdate, String> {
    if fields.frozen.is_none() && fields.overdraft_limit.is_none() && fields.pairs.is_empty() {
        return Err("an update needs --frozen, --overdraft-limit or --metadata".to_owned());
    }
    let ledger = fields.ledger(usual);
    let limit = |word: &Word| match ledger {
        LedgerWord::Name(_) => word.named::<Amount>(),
        LedgerWord::Number(_) => word.raw::<literals::Amount>().map(|units| Amount::of(units.0, 0)),
    };
    Ok(AccountUpdate {
        ledger: self::ledger(ledger),
        account: account(ledger, &fields.account)?,
        frozen: fields.frozen.map(|frozen| frozen.0),
        overdraft_limit: fields.overdraft_limit.as_ref().map(limit).transpose()?,
        metadata: metadata(&fields.pairs)?,
    })
}

/// The payment in a row of a run file.
///
/// # Errors
/// If an account or an amount is invalid.
pub fn row(row: &run_file::Payment) -> Result<Payment, String> {
    let transfer = |[from, to, amount]: &[Word; 3]| match leg(&row.ledger, [from, to], Some(amount), row.code)? {
        // With several rows in flight, it would depend on their order.
        Leg { amount: Quantity::Sweep, .. } => Err("an amount in a file cannot be `all`".to_owned()),
        leg => Ok(leg),
    };
    let transfers = row.transfers.iter().map(transfer).collect::<Result<_, _>>()?;
    let (reference, metadata, effective_at) = (row.reference.clone(), row.metadata.clone(), row.effective_at);
    Ok(Payment { transfers, reference, metadata, effective_at, ..Payment::default() })
}

/// A ledger.
pub fn ledger(ledger: &LedgerWord) -> LedgerRef {
    match ledger {
        LedgerWord::Number(number) => LedgerRef::Number(*number),
        LedgerWord::Name(name) => LedgerRef::Name(name.clone()),
    }
}

/// An account of a ledger.
///
/// # Errors
/// If the word is not valid in that ledger.
pub fn account(ledger: &LedgerWord, word: &Word) -> Result<AccountRef, String> {
    if ledger.name().is_some() { word.named() } else { word.raw().map(AccountRef::Raw) }
}

/// Without an amount, it is a sweep.
fn leg(ledger: &LedgerWord, [from, to]: [&Word; 2], amount: Option<&Word>, code: u16) -> Result<Leg, String> {
    let (from, to) = (account(ledger, from)?, account(ledger, to)?);
    let amount = match (ledger, amount) {
        (LedgerWord::Name(_), Some(amount)) if amount.named::<String>()? != "all" => amount.named::<Amount>()?.into(),
        (LedgerWord::Name(_), _) => Quantity::Sweep,
        (LedgerWord::Number(_), Some(amount)) => Amount::of(amount.raw::<literals::Amount>()?.0, 0).into(),
        (LedgerWord::Number(_), None) => return Err(fields::SWEEP_NEEDS_NAME.to_owned()),
    };
    Ok(Leg { ledger: self::ledger(ledger), from, to, amount, code, force: false })
}

fn bound(fields: &AccountBalance, usual: &LedgerWord) -> Result<Bound, String> {
    let ledger = fields.ledger(usual);
    let amount =
        if ledger.name().is_some() { fields.balance.named()? } else { Amount::signed(fields.balance.raw()?, 0) };
    let measure = match fields.of {
        fields::Measure::Balance => Measure::Balance,
        fields::Measure::Available => Measure::Available,
        fields::Measure::Held => Measure::Held,
    };
    Ok(Bound { ledger: self::ledger(ledger), account: account(ledger, &fields.account)?, measure, amount })
}

fn amounts(fields: &EarlierFields) -> Result<Amounts, String> {
    match (&fields.amounts, fields.full) {
        (Some(amounts), None | Some(false)) => {
            amounts.iter().map(Word::named).collect::<Result<_, _>>().map(Amounts::Each)
        }
        (None, None | Some(true)) => Ok(Amounts::Full),
        _ => Err("a capture or a reversal has either `amounts`, or `full = true`".to_owned()),
    }
}
