//! Tests of the simulator and the models without planted bugs.

mod endings;
mod flips;
mod model;
mod rollbacks;
mod scale;
mod seeds;
