//! Determines which group owns which data.

pub mod cluster;
pub mod guests;
pub mod keeper;
pub mod layout;
pub mod map;
mod participants;
pub mod plan;
pub mod routes;
pub mod trust;
pub mod zones;

pub use participants::{Participant, Participants, Share};
