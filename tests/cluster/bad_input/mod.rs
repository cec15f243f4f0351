//! Bad input, end to end, with real processes: each input gets the documented error and exit status, changes nothing,
//! and never ends a node.

mod bodies;
mod configuration;
mod directories;
mod frames;
mod keys;
mod logs;
mod pending;
mod strangers;
mod transfers;
