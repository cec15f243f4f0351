//! Plans the placement of shards and accounts, and predicts its effect.

pub mod balance;
pub mod capacity;
pub mod reshard;
