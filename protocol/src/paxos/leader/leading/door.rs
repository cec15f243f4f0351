//! Keeps [misleading rows](Transaction::misleading) out of a group at format level 1, whose ledger still accepts them.
//!
//! An entry must do what it did in 0.2.0, and a retry must get its stored outcome, which the leader does not know. So it logs a
//! cancel of the id before the request, with the rights of its user. That changes nothing if the id has an outcome, and otherwise
//! rejects the request as `cancelled`. It costs one more decoding of each request, until the level is raised.
//!
//! It also keeps values out of reserved keys, which that level does not protect. So none appears after `cluster upgrade finish` has looked
//! for them (hazard R20).

use crate::format::FIRST;
use crate::ids::TxnId;
use crate::message::command::{Cancel, ClientCommand, Command, CommandKind, Submission};
use crate::model::{Action, BATCH_LIMIT, Grant, Transaction, Transfer};
use crate::placement::map::ShardMap;
use crate::time::Date;
use crate::wire::codec::{Decode, Reader, from_slice};

/// Examines the commands of one group.
pub(super) struct Door<'a> {
    pub(super) map: &'a ShardMap,
    pub(super) today: Date,
}

/// The items of a batch, up to the first malformed one.
fn items<T: Decode>(body: &[u8]) -> impl Iterator<Item = T> {
    let mut reader = Reader::new(body);
    let count = reader.array_len().map_or(0, |count| BATCH_LIMIT.min(count as usize));
    (0..count).map_while(move |_| T::decode(&mut reader).ok())
}

fn of_transfer(transfer: &Transfer, by: &Grant) -> Option<Cancel> {
    transfer.is_too_late().then(|| Cancel { txn: TxnId::from(transfer), by: by.clone(), name: None })
}

impl Door<'_> {
    /// The cancels that must come before a command.
    pub(super) fn cancels(&self, command: &Command) -> Vec<Cancel> {
        match command {
            Command::Client(Submission { command: ClientCommand { kind, body, .. }, by }) => match kind {
                CommandKind::Transfers | CommandKind::TransfersAtOnce => {
                    items(body).filter_map(|it| of_transfer(&it, by)).collect()
                }
                CommandKind::Transaction => Vec::from_iter(from_slice(body).ok().and_then(|it| self.of(&it, by))),
                CommandKind::TransactionsAtOnce => items(body).filter_map(|it| self.of(&it, by)).collect(),
                _ => Vec::new(),
            },
            Command::Begin(begin) => Vec::from_iter(match begin.action.decode() {
                Some(Action::Transfer(transfer)) => of_transfer(&transfer, &begin.by),
                Some(Action::Transaction(transaction)) => self.of(&transaction, &begin.by),
                Some(Action::Expire(_)) | None => None,
            }),
            Command::TxnBundle(bundle) => bundle.clone().steps().flat_map(|step| self.cancels(&step)).collect(),
            // The target refuses them, because the ids are not its own.
            Command::Bundle(bundle) => {
                (0..).zip(items(&bundle.body)).filter_map(|(index, it)| of_transfer(&it, bundle.by.of(index))).collect()
            }
            _ => Vec::new(),
        }
    }

    fn of(&self, transaction: &Transaction, by: &Grant) -> Option<Cancel> {
        // The ledger refuses it as malformed, and its id stays free for a retry after the upgrade.
        if transaction.level() > FIRST {
            return None;
        }
        if !transaction.sets_reserved_key() {
            transaction.misleading(|| transaction.txn(self.map), self.today)?;
        }
        Some(Cancel { txn: transaction.txn(self.map), by: by.clone(), name: transaction.name().cloned() })
    }
}
