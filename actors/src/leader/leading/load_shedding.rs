//! Load shedding: decides which client commands a group still accepts while its nodes lack memory or disk space.
//!
//! The decision depends on measurements, which differ between replicas. So it only keeps commands out of the log, and
//! never gives an id an outcome. Commands that free memory are admitted, or a full group would stay full, but only
//! within their user's share of the [reserve](crate::role::reserve).

use drachma_ledger::output::CommandResult;
use drachma_protocol::message::client::TransactionItem;
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::model::{BATCH_LIMIT, Transaction, TransferResult};
use drachma_protocol::wire::codec::{Decode, Reader, encode_array_len, from_slice};

/// How much of a command may be proposed.
pub(super) enum AdmittedPart {
    All,
    Nothing,
    /// Only part of a batch. The command's body has been reduced to that part.
    Part(PartialBatch),
}

/// The indexes in a client's batch of the transactions that were proposed, and of the others.
#[derive(Clone, Debug, Default)]
pub(super) struct PartialBatch {
    proposed: Vec<u32>,
    withheld: Vec<u32>,
}

/// Decides how much of a command is admitted. A batch is filtered rather than refused, because client libraries put the
/// releases of one caller in a batch with the new holds of another.
pub(super) fn admit(command: &mut ClientCommand, mut admits: impl FnMut(&Transaction) -> bool) -> AdmittedPart {
    match command.kind {
        CommandKind::Transaction if from_slice(&command.body).is_ok_and(|transaction| admits(&transaction)) => {
            AdmittedPart::All
        }
        CommandKind::TransactionsAtOnce => filter_batch(command, admits).unwrap_or(AdmittedPart::Nothing),
        _ => AdmittedPart::Nothing,
    }
}

/// Removes the refused transactions from a batch. Returns `None` if the batch is malformed, or nothing is left.
fn filter_batch(command: &mut ClientCommand, mut admits: impl FnMut(&Transaction) -> bool) -> Option<AdmittedPart> {
    let body = &command.body;
    let mut reader = Reader::new(&command.body);
    let count = reader.array_len().ok().filter(|count| *count == command.count && *count as usize <= BATCH_LIMIT)?;
    let mut partial = PartialBatch::default();
    let mut kept = Vec::new();
    for index in 0..count {
        let start = body.len() - reader.remaining();
        if admits(&Transaction::decode(&mut reader).ok()?) {
            partial.proposed.push(index);
            kept.extend_from_slice(&body[start..body.len() - reader.remaining()]);
        } else {
            partial.withheld.push(index);
        }
    }
    reader.finish().ok()?;
    if partial.proposed.is_empty() {
        return None;
    }
    if partial.withheld.is_empty() {
        return Some(AdmittedPart::All);
    }

    let mut body = Vec::new();
    encode_array_len(&mut body, partial.proposed.len());
    body.append(&mut kept);
    command.count = partial.proposed.len() as u32;
    command.body = body.into();
    Some(AdmittedPart::Part(partial))
}

impl PartialBatch {
    /// Maps a result back to the indexes of the client's original batch, and marks the withheld transactions for a
    /// retry.
    pub(super) fn restore(&self, result: &mut CommandResult) {
        match result {
            CommandResult::Late(item) => item.index = self.proposed[item.index as usize],
            CommandResult::Transactions(items) => {
                for item in items.iter_mut() {
                    item.index = self.proposed[item.index as usize];
                }
                let retry = |index: &u32| TransactionItem { index: *index, done: TransferResult::Retry.into() };
                items.extend(self.withheld.iter().map(retry));
                items.sort_by_key(|item| item.index);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{AccountId, Epoch, TransferId};
    use drachma_protocol::message::memory::Pressure;
    use drachma_protocol::model::{CaptureHold, Key, Operation, Outcome, PlaceHold, Put, Transfer, Value};
    use drachma_protocol::time::Span;
    use drachma_protocol::wire::codec::to_vec;

    use super::*;

    #[test]
    fn captures_and_deletions_pass_even_in_a_batch_with_new_holds() {
        let key = Key::new("a").unwrap();
        let debit = AccountId(1);
        let credit = AccountId(2);
        let transfer = Transfer { id: TransferId(2), debit, credit, amount: 1, ..Transfer::default() };
        let hold = Operation::Hold(PlaceHold { transfer, timeout: None });
        let id = TransferId(3);
        let pending = TransferId(4);
        let capture =
            Operation::Capture(Box::new(CaptureHold { id, pending, debit, credit, ..CaptureHold::default() }));
        let put = Operation::Put(Put::new(key.clone(), Value::new("b").unwrap()));
        let delete = Operation::Delete(key);
        let batch = [vec![&hold], vec![&capture, &delete], vec![&capture, &put], vec![&delete], vec![&capture, &hold]];
        let batch = batch
            .map(|operations| Transaction::new(TransferId(1), Vec::new(), operations.into_iter().cloned().collect()));
        let kind = CommandKind::TransactionsAtOnce;
        let body = to_vec(&batch.to_vec()).into();
        let mut command = ClientCommand { kind, deadline: Span(1), epoch: Epoch(1), count: 5, body };

        let admits = |transaction: &Transaction| !Pressure::Full.refuses(transaction);

        // A batch with a wrong count is refused. Of a valid one, only transactions 1 and 3 pass.
        assert!(matches!(admit(&mut ClientCommand { count: 4, ..command.clone() }, admits), AdmittedPart::Nothing));
        let AdmittedPart::Part(partial) = admit(&mut command, admits) else { panic!("a part passes") };
        assert_eq!((command.count, from_slice(&command.body)), (2, Ok(vec![batch[1].clone(), batch[3].clone()])));
        assert!(matches!(admit(&mut command, admits), AdmittedPart::All));

        // Results for index 1 of the reduced batch belong to index 3 of the client's.
        let item = |index, result: TransferResult| TransactionItem { index, done: result.into() };
        let retry = TransferResult::Retry;
        let committed = TransferResult::Done(Outcome::Committed);
        let mut results = [
            CommandResult::Transactions(vec![item(1, TransferResult::Waiting)]),
            CommandResult::Late(item(1, committed)),
        ];
        for result in &mut results {
            partial.restore(result);
        }
        let first = vec![item(0, retry), item(2, retry), item(3, TransferResult::Waiting), item(4, retry)];
        assert_eq!(results, [CommandResult::Transactions(first), CommandResult::Late(item(3, committed))]);
    }

    #[test]
    fn an_exhausted_disk_takes_a_freeze_but_no_deletion() {
        let update = drachma_protocol::model::Update {
            frozen: Some(drachma_protocol::model::Freeze::All),
            ..Default::default()
        };
        let freeze = Operation::Update(update);
        let delete = Operation::Delete(Key::new("a").unwrap());
        let payment = Operation::Transfer(Transfer::default());
        let refusals = |operations: Vec<Operation>| {
            let transaction = Transaction::new(TransferId(1), Vec::new(), operations);
            [Pressure::None, Pressure::Full, Pressure::Exhausted].map(|pressure| pressure.refuses(&transaction))
        };
        assert_eq!(refusals(vec![freeze.clone()]), [false, false, false]);
        assert_eq!(refusals(vec![delete]), [false, false, true]);
        assert_eq!(refusals(vec![freeze, payment]), [false, true, true]);
    }
}
