//! Tells the program whether it is a release build, for `drachma --version`.

// Only its features matter; Cargo.toml says why.
use syn as _;

fn main() {
    // `release` for that profile and those that inherit from it, otherwise `debug`.
    let profile = std::env::var("PROFILE").expect("cargo sets it");
    println!("cargo::rustc-env=DRACHMA_BUILD={profile}");
    println!("cargo::rerun-if-changed=build.rs");
}
