//! Combines the replies in the votes of several groups.

use drachma_protocol::ids::ShardId;
use drachma_protocol::model::{Action, Operation, OperationReply, Reply};
use drachma_protocol::placement::map::ShardMap;

/// Adds a group's replies to those of others. For a swap between groups, each one only knows its own side; `left`
/// determines whether that is the left one.
pub fn add_group_replies(known: &mut Vec<OperationReply>, answers: Vec<OperationReply>, left: impl Fn(u32) -> bool) {
    for new in answers {
        let Some(before) = known.iter_mut().find(|before| before.operation == new.operation) else {
            known.push(new);
            continue;
        };
        if let (Reply::Swapped(before), Reply::Swapped(side)) = (&mut before.reply, new.reply) {
            if left(new.operation) {
                before.left = side.left;
            } else {
                before.right = side.right;
            }
        }
    }
}

/// Whether the left key of a swap is in one of these shards.
pub fn owns_left_key(action: &Action, operation: u32, shards: &[ShardId], map: &ShardMap) -> bool {
    match action.transaction().and_then(|transaction| transaction.operations.get(operation as usize)) {
        Some(Operation::Swap(swap)) => shards.contains(&map.shard_of_key(&swap.left)),
        _ => false,
    }
}
