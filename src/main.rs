//! `drachma`: the node and the command line.

use std::process::ExitCode;

// Compared with the system's allocator, nodes need 6 % less CPU time, the simulator 10 %.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    drachma::main()
}
