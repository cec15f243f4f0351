//! Determines which group owns which data.

pub mod access;
pub mod account_locations;
pub mod catalog;
pub mod cluster;
pub mod configuration;
pub mod event;
pub mod layout;
pub mod map;
mod participants;
pub mod plan;
pub mod policy;
pub mod routes;
pub mod trust;
pub mod zones;

pub use participants::{Participant, ParticipantShare, Participants};
