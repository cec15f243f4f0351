//! The switch for known bugs that can be injected, one at a time, to check that the simulator and the model checker
//! find them. `verification/sim/src/bugs.rs` lists them.
//!
//! Builds with debug assertions, and builds with the feature `planted`, contain all of them, disabled; [`plant`]
//! enables one for the whole process. In all other builds the wrong code is not compiled. A node refuses to start from
//! a build with the feature.
//!
//! Each bug is one expression, at a line that a good team could have got wrong. [`planted!`] has the right expression
//! beside it; longer ones are in a `planted.rs` beside the rule.

use std::sync::atomic::{AtomicU64, Ordering};

/// Whether this build contains the bugs.
pub const AVAILABLE: bool = cfg!(any(feature = "planted", debug_assertions));

/// The [`hash`] of the enabled bug, or 0.
static PLANTED: AtomicU64 = AtomicU64::new(0);

/// Enables the bug with this identifier, such as `HalfIsQuorum`, and no other, in the whole process.
///
/// # Panics
/// If this build contains no bugs, and `bug` is not `None`. Check [`AVAILABLE`] first.
pub fn plant(bug: Option<&str>) {
    assert!(AVAILABLE || bug.is_none(), "this build contains no planted bugs");
    PLANTED.store(bug.map_or(0, hash), Ordering::Relaxed);
}

/// FNV-1a, which the compiler can evaluate, so that a test for a bug compares two numbers.
pub const fn hash(identifier: &str) -> u64 {
    let bytes = identifier.as_bytes();
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    let mut index = 0;
    while index < bytes.len() {
        hash = (hash ^ bytes[index] as u64).wrapping_mul(0x0100_0000_01b3);
        index += 1;
    }
    hash
}

/// Whether the bug with this [`hash`] is enabled.
pub fn is_planted(hash: u64) -> bool {
    PLANTED.load(Ordering::Relaxed) == hash
}

/// Selects the right expression, or the wrong one if its bug is enabled: `planted!(Bug::X => wrong, else right)`.
/// Several bugs can each have a line. `planted!(Bug::X)` is whether the bug is enabled.
#[cfg(any(feature = "planted", debug_assertions))]
#[doc(hidden)]
#[macro_export]
macro_rules! select_planted {
    (Bug::$bug:ident) => {
        $crate::planted::is_planted(const { $crate::planted::hash(stringify!($bug)) })
    };
    ($(Bug::$bug:ident => $wrong:expr,)+ else $right:expr) => {
        $(if $crate::select_planted!(Bug::$bug) { $wrong } else)+ { $right }
    };
}

#[cfg(not(any(feature = "planted", debug_assertions)))]
#[doc(hidden)]
#[macro_export]
macro_rules! select_planted {
    (Bug::$bug:ident) => {
        false
    };
    ($(Bug::$bug:ident => $wrong:expr,)+ else $right:expr) => {{ $right }};
}

#[doc(inline)]
pub use select_planted as planted;
