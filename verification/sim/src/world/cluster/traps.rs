//! Traps stop a node at an exact point of its work, such as just before a sync. A crash at a random time would rarely
//! hit that point.

use drachma_protocol::ids::NodeId;

use super::nodes::Nodes;
use crate::disk::Crash;
use crate::faults::{LoopCrash, TrapPoint};

/// Crashes or pauses a node when it reaches some point of its work.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Trap {
    pub(crate) node: usize,
    /// It catches the first node that reaches the point, instead of `node`.
    pub(crate) is_for_any_node: bool,
    pub(crate) point: TrapPoint,
    /// How many times the point is passed before the trap fires.
    pub(crate) skip: u32,
    /// How the node crashes. With `None` it is paused instead, after the step that reached the point.
    pub(crate) crash: Option<Crash>,
    /// How long the node stays down or paused, in microseconds.
    pub(crate) duration: u64,
}

/// Holds the trap that is set. A new one replaces it.
#[derive(Default)]
pub(crate) struct Traps {
    pub(crate) armed: Option<Trap>,
    /// The crashes that follow once the trap has fired.
    pub(crate) crash_loop: Vec<LoopCrash>,
    /// The trap that has fired last, with the time.
    pub(crate) fired: Option<(u64, Trap)>,
}

impl Traps {
    /// Sets the trap for a node, or for the first that reaches the point. Without a `crash`, it pauses the node.
    pub(crate) fn set(
        &mut self,
        nodes: &Nodes,
        node: Option<NodeId>,
        point: TrapPoint,
        skip: u32,
        crash: Option<Crash>,
        duration: u64,
    ) {
        let index = node.and_then(|node| nodes.index_of(node));
        let is_for_any_node = index.is_none();
        let node = index.unwrap_or(0);
        self.crash_loop.clear();
        self.armed = Some(Trap { node, is_for_any_node, point, skip, crash, duration });
    }

    /// Whether a node will crash or be paused at some point of its work.
    pub(crate) fn is_set_for(&self, node: usize) -> bool {
        self.armed.is_some_and(|trap| trap.is_for_any_node || trap.node == node)
    }

    /// Whether the trap is set for this point; counts down the times that the point is passed.
    pub(crate) fn is_due_at(&mut self, node: usize, point: TrapPoint) -> bool {
        match &mut self.armed {
            Some(trap) if (trap.is_for_any_node || trap.node == node) && trap.point == point => {
                let is_due = trap.skip == 0;
                trap.node = node;
                trap.skip = trap.skip.saturating_sub(1);
                is_due
            }
            _ => false,
        }
    }

    /// Counts down the effects of a node that will crash in the middle of its work.
    pub(crate) fn is_due_at_effect(&mut self, node: usize) -> bool {
        match &mut self.armed {
            Some(Trap { node: trapped, is_for_any_node: anyone, point: TrapPoint::Effects(left), .. })
                if *anyone || *trapped == node =>
            {
                *left = left.saturating_sub(1);
                *trapped = node;
                *left == 0
            }
            _ => false,
        }
    }
}
