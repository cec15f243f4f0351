//! A transaction as it is written, before its words have a meaning.

use clap::Args;
use drachma_types::ids::TransferId;
use drachma_types::model::{Condition, KeyIs, Operation, SCAN_LIMIT, Scan, Transaction, TxnName};
use drachma_types::time::Date;

use super::fields::{
    AccountBalance, CreateFields, EarlierFields, NO_ID, OneKey, TransferFields, UpdateFields, WrittenCondition,
    WrittenOperation, or, pair,
};
use crate::literals::{LedgerWord, name_argument, read};

/// A transaction as it is written. A raw one becomes a [`Transaction`] here; a [named](Draft::is_named) one is for the
/// client's named API.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// The id of a raw transaction.
    pub id: Option<TransferId>,
    /// Its name, and what is stored with it.
    pub naming: NameFields,
    /// The ledger of the steps that have none.
    pub ledger: LedgerWord,
    /// Its conditions and operations.
    pub steps: Vec<Step>,
}

/// A transaction's name, and what is stored with it.
#[derive(Args, Clone, Debug, Default)]
pub struct NameFields {
    /// The transaction's name, such as order-4711, or with its home account order-4711@978:alice. It is unique in the cluster: a
    /// retry under the same name never pays twice
    /// [default: a new name, if the ledger has a name]
    #[arg(long, value_parser = name_argument, allow_hyphen_values = true)]
    pub name: Option<TxnName>,
    /// Your own text to search by, such as an invoice number
    #[arg(long, value_name = "TEXT")]
    pub reference: Option<String>,
    /// Your own data, which can never be erased; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    pub metadata: Vec<(String, String)>,
    /// The date for which the transfers count, such as 2026-11-01; needs the role importer. Not for holds, captures and releases
    /// [default: the date of posting]
    #[arg(long, value_name = "DATE", value_parser = read::<Date>)]
    pub effective_at: Option<Date>,
}

impl NameFields {
    /// Whether none of them is given.
    pub fn is_empty(&self) -> bool {
        !self.needs_name() && self.effective_at.is_none()
    }

    /// Replaces the fields that `other` has.
    pub fn replace(&mut self, other: &NameFields) {
        self.name = other.name.clone().or(self.name.take());
        self.reference = other.reference.clone().or(self.reference.take());
        self.effective_at = other.effective_at.or(self.effective_at);
        if !other.metadata.is_empty() {
            self.metadata.clone_from(&other.metadata);
        }
    }

    fn needs_name(&self) -> bool {
        self.name.is_some() || self.reference.is_some() || !self.metadata.is_empty()
    }
}

/// A condition or an operation.
#[derive(Clone, Debug)]
pub enum Step {
    /// A condition on a key.
    Condition(Condition),
    /// Condition: an account's amount is at least this.
    AtLeast(AccountBalance),
    /// Condition: an account's amount is at most this.
    AtMost(AccountBalance),
    /// Condition: the transaction with this name has committed.
    Committed(TxnName),
    /// An operation on a key, or one that only a raw transaction can have.
    Operation(Operation),
    /// A transfer, or a pending one.
    Transfer(Box<TransferFields>),
    /// Creates accounts.
    Create(Box<CreateFields>),
    /// Changes the terms or the metadata of an account.
    Update(Box<UpdateFields>),
    /// Captures a named hold.
    Capture(EarlierFields),
    /// Releases a named hold.
    Release(TxnName),
    /// Reverses a named payment.
    Reverse(EarlierFields),
}

impl Step {
    fn is_condition(&self) -> bool {
        matches!(self, Step::Condition(_) | Step::AtLeast(_) | Step::AtMost(_) | Step::Committed(_))
    }
}

impl TryFrom<WrittenCondition> for Step {
    type Error = String;

    fn try_from(written: WrittenCondition) -> Result<Step, String> {
        Ok(Step::Condition(match written {
            WrittenCondition::Is(is) => Condition::Is(is.condition()?),
            WrittenCondition::IsNot(is) => Condition::IsNot(is.condition()?),
            WrittenCondition::Absent(OneKey { key }) => Condition::Is(KeyIs { key: key.0, value: None }),
            WrittenCondition::Exists(OneKey { key }) => Condition::IsNot(KeyIs { key: key.0, value: None }),
            WrittenCondition::AtLeast(fields) => return Ok(Step::AtLeast(fields)),
            WrittenCondition::AtMost(fields) => return Ok(Step::AtMost(fields)),
            WrittenCondition::Committed(name) => return Ok(Step::Committed(name.of.0)),
        }))
    }
}

impl WrittenOperation {
    /// The step, unless a value is invalid.
    pub(super) fn step(self) -> Result<Step, String> {
        Ok(Step::Operation(match self {
            WrittenOperation::Put(put) => Operation::Put(put.put()?),
            WrittenOperation::Delete(OneKey { key }) => Operation::Delete(key.0),
            WrittenOperation::Append(put) => Operation::Append(put.put()?),
            WrittenOperation::Add(add) => Operation::Add(add.add()),
            WrittenOperation::Swap(swap) => Operation::Swap(swap.swap()),
            WrittenOperation::Get(OneKey { key }) => Operation::Get(key.0),
            WrittenOperation::Scan { from, to, limit } => {
                Operation::Scan(Scan { from: from.0, to: to.map(|to| to.0), limit: or(limit, SCAN_LIMIT) })
            }
            WrittenOperation::Read(account) => Operation::Read(account.0),
            WrittenOperation::Post(fields) => Operation::Post(fields.post(NO_ID)),
            WrittenOperation::Void(fields) => Operation::Void(fields.void(NO_ID)),
            WrittenOperation::Close(account) => Operation::Close(account.0),
            WrittenOperation::Open(account) => Operation::Open(account.0),
            WrittenOperation::Transfer(fields) | WrittenOperation::Pend(fields) => {
                return Ok(Step::Transfer(fields.into()));
            }
            WrittenOperation::Create(fields) => return Ok(Step::Create(fields.into())),
            WrittenOperation::Update(fields) => return Ok(Step::Update(fields.into())),
            WrittenOperation::Capture(fields) => return Ok(Step::Capture(fields)),
            WrittenOperation::Release(name) => return Ok(Step::Release(name.of.0)),
            WrittenOperation::Reverse(fields) => return Ok(Step::Reverse(fields)),
        }))
    }
}

impl Draft {
    /// Whether it is a named transaction: it has a name, or something that only such a transaction can have.
    pub fn is_named(&self) -> bool {
        let is_named = |step: &Step| {
            let ledger = match step {
                Step::Condition(_) | Step::Operation(_) | Step::Committed(_) => return false,
                Step::Capture(_) | Step::Release(_) | Step::Reverse(_) | Step::Update(_) => return true,
                Step::Transfer(fields) if fields.force => return true,
                Step::AtLeast(fields) | Step::AtMost(fields) => fields.ledger(&self.ledger),
                Step::Transfer(fields) => fields.ledger(&self.ledger),
                Step::Create(fields) => fields.ledger(&self.ledger),
            };
            ledger.name().is_some()
        };
        self.naming.needs_name() || self.ledger.name().is_some() || self.steps.iter().any(is_named)
    }

    /// Calls `add` with each step.
    ///
    /// # Errors
    /// The first one of `add`, with the step's number if there are several.
    pub fn each(&self, mut add: impl FnMut(&Step) -> Result<(), String>) -> Result<(), String> {
        self.steps.iter().enumerate().try_for_each(|(index, step)| {
            add(step).map_err(|error| {
                let kind = if step.is_condition() { "condition" } else { "operation" };
                let before = self.steps[..index].iter().filter(|it| it.is_condition() == step.is_condition()).count();
                if self.steps.len() == 1 { error } else { format!("{kind} {}: {error}", before + 1) }
            })
        })
    }

    /// The conditions and operations of a raw transaction, which are not checked against each other. Its id is 0 if it has none.
    ///
    /// # Errors
    /// If a word is invalid, or a step needs a named transaction.
    pub fn unchecked(&self) -> Result<Transaction, String> {
        let (mut conditions, mut operations) = (Vec::new(), Vec::new());
        self.each(|step| {
            match step {
                Step::Condition(condition) => conditions.push(condition.clone()),
                Step::AtLeast(fields) => conditions.push(fields.condition(true)?),
                Step::AtMost(fields) => conditions.push(fields.condition(false)?),
                Step::Committed(name) => conditions.push(Condition::Committed(name.clone())),
                Step::Operation(operation) => operations.push(operation.clone()),
                Step::Transfer(fields) => operations.push(fields.operation(&self.ledger, self.naming.effective_at)?),
                Step::Create(fields) => {
                    operations.extend(fields.accounts(&self.ledger)?.into_iter().map(Operation::Create))
                }
                Step::Capture(_) | Step::Release(_) | Step::Reverse(_) | Step::Update(_) => {
                    return Err(NEEDS_NAME.to_owned());
                }
            }
            Ok(())
        })?;
        Ok(Transaction::new(self.id.unwrap_or(NO_ID), conditions, operations))
    }

    /// The raw transaction; its id is 0 if it has none.
    ///
    /// # Errors
    /// Every problem that can be found without the cluster.
    pub fn transaction(&self) -> Result<Transaction, String> {
        if self.is_named() {
            return Err(NEEDS_NAME.to_owned());
        }
        if self.naming.effective_at.is_some() && !self.steps.iter().any(|step| matches!(step, Step::Transfer(_))) {
            return Err("an effective date needs a transfer".to_owned());
        }
        let transaction = self.unchecked()?;
        super::fault(&transaction).map_or(Ok(transaction), Err)
    }
}

const NEEDS_NAME: &str = "this is a named transaction, not a raw one";
