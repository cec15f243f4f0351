//! Known bugs, planted to test the simulator. A bug is planted for the whole process, so these tests are a program of
//! their own, and every simulation here holds a [`PlantedBugGuard`](drachma_sim::planted::PlantedBugGuard).

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod hunt;
mod model;
mod shrinking;
