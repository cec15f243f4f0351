//! Decides which commands of clients a group still takes while its nodes lack memory.
//!
//! This safety net is not replicated. So it only keeps commands out of the log, and never gives an id an outcome (hazard D17).
//! Whatever frees memory passes, or a full group would stay full (hazard D18).

use crate::message::client::TransactionItem;
use crate::message::command::{ClientCommand, CommandKind};
use crate::message::output::CommandResult;
use crate::model::{BATCH_LIMIT, Transaction, TransferResult};
use crate::wire::codec::{Decode, Reader, encode_array_len, from_slice};

/// What may be proposed of a command.
pub(super) enum Passing {
    All,
    Nothing,
    /// A part of a batch, which is its body now.
    Part(Thinned),
}

/// The indexes in a client's batch of the transactions that were proposed, and of the others.
#[derive(Clone, Debug, Default)]
pub(super) struct Thinned {
    proposed: Vec<u32>,
    withheld: Vec<u32>,
}

/// Examines a command, and takes the transactions that need memory out of a batch. Client libraries put the releases of one caller in
/// a batch with the new holds of another.
pub(super) fn sift(command: &mut ClientCommand) -> Passing {
    match command.kind {
        // A client that wants to release a hold may need a session first. Their number is limited.
        CommandKind::Register => Passing::All,
        CommandKind::Transaction if from_slice(&command.body).is_ok_and(|it: Transaction| !it.takes_memory()) => {
            Passing::All
        }
        CommandKind::TransactionsAtOnce => thin(command).unwrap_or(Passing::Nothing),
        _ => Passing::Nothing,
    }
}

/// `None` if the batch is malformed, or nothing of it passes.
fn thin(command: &mut ClientCommand) -> Option<Passing> {
    let (body, mut reader) = (&command.body, Reader::new(&command.body));
    let count = reader.array_len().ok().filter(|count| *count == command.count && *count as usize <= BATCH_LIMIT)?;
    let (mut thinned, mut kept) = (Thinned::default(), Vec::new());
    for index in 0..count {
        let start = body.len() - reader.remaining();
        if Transaction::decode(&mut reader).ok()?.takes_memory() {
            thinned.withheld.push(index);
        } else {
            thinned.proposed.push(index);
            kept.extend_from_slice(&body[start..body.len() - reader.remaining()]);
        }
    }
    reader.finish().ok().filter(|()| !thinned.proposed.is_empty())?;
    if thinned.withheld.is_empty() {
        return Some(Passing::All);
    }
    let mut body = Vec::new();
    encode_array_len(&mut body, thinned.proposed.len());
    body.append(&mut kept);
    (command.count, command.body) = (thinned.proposed.len() as u32, body.into());
    Some(Passing::Part(thinned))
}

impl Thinned {
    /// Makes a result of the proposed batch one of the client's, in which the withheld transactions are to be retried.
    pub(super) fn restore(&self, result: &mut CommandResult) {
        match result {
            CommandResult::Late(item) => item.index = self.proposed[item.index as usize],
            CommandResult::Transactions(items) => {
                items.iter_mut().for_each(|item| item.index = self.proposed[item.index as usize]);
                let retry = |index: &u32| TransactionItem { index: *index, done: TransferResult::Retry.into() };
                items.extend(self.withheld.iter().map(retry));
                items.sort_by_key(|item| item.index);
            }
            _ => {}
        }
    }
}
