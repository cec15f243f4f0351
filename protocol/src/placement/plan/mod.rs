//! Plans the placement of shards, and predicts its effect.

pub mod balance;
pub mod capacity;
