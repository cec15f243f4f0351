//! Tests of the simulator and the models without planted bugs.

mod endings;
mod flips;
mod model;
mod scale;
mod seeds;
