//! Decides which pieces of a [`Restore`] are sent to the new cluster, and when its shards begin to serve.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::restore::Restore;
use crate::ids::ShardId;
use crate::message::moves::{CopyProgress, CopyState, MoveMessage, MovePiece};
use crate::planted::{Bug, planted};

/// A message for the group that gets the shard. Repeat it until it is answered; those of a shard take effect in order.
pub type ShardMessage = (ShardId, MoveMessage);

/// Why a restore cannot continue.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum RestoreBlocker {
    /// An earlier run has copied other rows into this shard.
    OtherRows(ShardId),
    /// This copy cannot be completed.
    Copy(Box<CopyProgress>),
}

/// The progress of one restore run on the shards that do not serve yet.
///
/// The run sends the [offers](RestoreProgress::offers), the [missing pieces](RestoreProgress::missing_pieces), the
/// [repeated seals](RestoreProgress::repeat_seals) and the [ends](RestoreProgress::ends). Each step begins once the
/// previous one is fully answered.
#[derive(Debug, Default)]
pub struct RestoreProgress {
    copies: BTreeMap<ShardId, CopyProgress>,
    /// The last piece of each shard, without its rows.
    sealed: Vec<MovePiece>,
}

impl RestoreProgress {
    /// Offers every shard. The answers show what an earlier run has copied.
    pub fn offers(shards: usize) -> Vec<ShardMessage> {
        (0..shards as u16).map(ShardId).map(|shard| (shard, MoveMessage::Offer(Restore::offer(shard)))).collect()
    }

    /// Whether the cluster waits for no shard.
    pub fn is_empty(&self) -> bool {
        self.copies.is_empty()
    }

    /// Records a group's answer.
    ///
    /// # Errors
    /// If the copy differs from its seal, a disk is full, or the group has another format version.
    pub fn on_progress(&mut self, shard: ShardId, progress: Option<CopyProgress>) -> Result<(), RestoreBlocker> {
        match progress {
            None => drop(self.copies.remove(&shard)),
            Some(copy) if matches!(copy.state, CopyState::Differs | CopyState::DiskFull | CopyState::LevelsDiffer) => {
                return Err(RestoreBlocker::Copy(Box::new(copy)));
            }
            Some(copy) if self.copies.get(&shard).is_some_and(|known| known.pieces > copy.pieces) => {}
            Some(copy) => drop(self.copies.insert(shard, copy)),
        }
        Ok(())
    }

    /// Takes the finished pieces, and returns those that the cluster lacks.
    ///
    /// # Errors
    /// If an earlier run has sent different pieces.
    pub fn missing_pieces(&mut self, restore: &mut Restore) -> Result<Vec<ShardMessage>, RestoreBlocker> {
        let mut messages = Vec::new();
        for piece in restore.pieces() {
            let shard = piece.stream.id.shard;
            let is_last = piece.seal.is_some();
            let Some(copy) = self.copies.get(&shard) else { continue };
            if is_last {
                self.sealed.push(MovePiece { rows: Bytes::new(), ..piece.clone() });
            }
            if piece.number >= copy.pieces {
                messages.push((shard, MoveMessage::Piece(piece)));
            } else if piece.number + 1 == copy.pieces && piece.history != copy.history {
                return Err(RestoreBlocker::OtherRows(shard));
            }
            if planted!(Bug::ServedBeforeAllCopies => is_last, else false) {
                messages.push((shard, MoveMessage::End(restore.end(shard))));
            }
        }
        Ok(messages)
    }

    /// Repeats the seals of the copies that are not complete: the obstacle that an earlier run has met may be gone.
    ///
    /// # Errors
    /// If a copy has other rows than this run has made.
    pub fn repeat_seals(&mut self) -> Result<Vec<ShardMessage>, RestoreBlocker> {
        let mut again = Vec::new();
        for last in std::mem::take(&mut self.sealed) {
            let shard = last.stream.id.shard;
            match self.copies.get(&shard) {
                Some(copy) if copy.history != last.history => return Err(RestoreBlocker::OtherRows(shard)),
                Some(copy) if copy.state != CopyState::Complete => {
                    again.push((shard, MoveMessage::Piece(MovePiece { number: copy.pieces, ..last })));
                }
                _ => {}
            }
        }
        Ok(again)
    }

    /// Makes the shards serve. None does before all copies are complete, so a restore that fails has shown nothing to
    /// any client.
    ///
    /// # Errors
    /// If a copy is not complete.
    pub fn ends(&self, restore: &Restore) -> Result<Vec<ShardMessage>, RestoreBlocker> {
        match self.copies.values().find(|copy| copy.state != CopyState::Complete) {
            Some(copy) => Err(RestoreBlocker::Copy(Box::new(*copy))),
            None => Ok(self.copies.keys().map(|shard| (*shard, MoveMessage::End(restore.end(*shard)))).collect()),
        }
    }
}
