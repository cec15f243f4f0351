//! Commands in a separate executable next to this one: `bench`, and the tools that search for bugs.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use super::exit::{Failure, Outcome};

/// Replaces this process by the executable of this name.
///
/// # Errors
/// Exit status 2 if it is not built, or cannot be run.
pub(crate) fn exec_program(name: &str, arguments: impl IntoIterator<Item = OsString>) -> Outcome {
    let path = std::env::current_exe()?.with_file_name(name);
    // `exec` returns only if it fails.
    let error = Command::new(&path).args(arguments).exec();
    if error.kind() != ErrorKind::NotFound {
        return Err(Failure::usage(format!("{}: {error}", path.display())));
    }
    // Cargo names the directory after the profile, and another profile would put the tool elsewhere.
    let hint = match path.parent().and_then(Path::file_name).and_then(|name| name.to_str()) {
        Some("release") => "build it with `cargo build --release --workspace`",
        Some("debug") => "build it with `cargo build --workspace`",
        _ => {
            "build it with `cargo build --release --workspace` in Drachma's sources, and copy it there from target/release"
        }
    };
    Err(Failure::usage(format!("this command needs {}, which does not exist", path.display())).hint(hint))
}
