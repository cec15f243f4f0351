//! `drachma cluster`: checks and operates the cluster as a whole.

mod audit;
mod config;
mod events;
mod health;
mod placement;
mod rolling_restart;
mod upgrade;
