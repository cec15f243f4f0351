//! Writes the trace of a simulated run to a file, for `drachma sim` and `drachma chaos run --sim`.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Component, Path, PathBuf};

use drachma_sim::trace::TraceRetention;
use drachma_sim::world::RunOutcome;
use drachma_trace::Page;

use drachma::cli::exit::Failure;
use drachma::cli::output;

/// The default of `--trace-limit`, in bytes.
const DEFAULT_LIMIT: usize = 64 << 20;

/// The help of `--trace-limit`.
pub(crate) const LIMIT_HELP: &str = "Maximum trace size before compression, such as `500KiB`. A longer trace keeps its \
                                     end, and a web page also the events around faults [default: 64MiB]";

/// Parses a size such as `64MiB` or `1000`.
///
/// # Errors
/// The allowed values.
pub(crate) fn parse_size(text: &str) -> Result<usize, String> {
    let units = [("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("", 1)];
    let parsed = units.iter().find_map(|(unit, factor)| {
        let number: usize = text.strip_suffix(unit)?.parse().ok()?;
        number.checked_mul(*factor)
    });
    parsed.ok_or_else(|| "expected a size such as 1000, 500KiB, 64MiB or 1GiB".to_owned())
}

#[derive(Clone, Debug)]
pub(crate) struct TraceFile {
    pub(crate) path: PathBuf,
    limit: usize,
}

impl TraceFile {
    /// `limit` is in bytes before compression.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub(crate) fn new(path: PathBuf, limit: Option<usize>) -> Result<TraceFile, Failure> {
        output::check_writable(&path)?;
        Ok(TraceFile { path, limit: limit.unwrap_or(DEFAULT_LIMIT) })
    }

    pub(crate) fn is_page(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "html")
    }

    /// What the run must keep for this file.
    pub(crate) fn retention(&self) -> TraceRetention {
        if self.is_page() { TraceRetention::rows(self.limit) } else { TraceRetention::bytes(self.limit) }
    }

    /// Writes the trace of a run that `command` repeats, and says on standard error where it is. Calls `page` if the
    /// file is a web page.
    ///
    /// # Errors
    /// If writing fails.
    pub(crate) fn write(
        &self,
        run: &mut RunOutcome,
        command: &str,
        page: impl FnOnce(&mut RunOutcome) -> Page,
    ) -> Result<(), Failure> {
        let path = self.path.display();
        let written =
            if self.is_page() { fs::write(&self.path, page(run).render()) } else { self.write_text(run, command) };
        written.map_err(|error| output::cannot_write(&self.path, &error))?;
        match run.dropped_lines {
            0 => eprintln!("Wrote the trace to {path}"),
            omitted => eprintln!("Wrote the trace to {path}, without {omitted} events that exceeded --trace-limit"),
        }
        Ok(())
    }

    fn write_text(&self, run: &RunOutcome, command: &str) -> io::Result<()> {
        let mut out = BufWriter::new(File::create(&self.path)?);
        if run.dropped_lines > 0 {
            writeln!(out, "# the first {} events were omitted, because of --trace-limit", run.dropped_lines)?;
        }
        writeln!(out, "# {command}: {} events, trace {:016x}", run.events, run.hash)?;
        for line in &run.lines {
            writeln!(out, "{line}")?;
        }
        writeln!(out, "# {}", run.verdict)?;
        out.flush()
    }

    /// The URL of this file, relative to the page at `from`; `None` if one of their directories does not exist.
    pub(crate) fn url_from(&self, from: &Path) -> Option<String> {
        let from = resolved(from)?;
        let to = resolved(&self.path)?;
        let directory = from.parent()?;
        let shared = directory.components().zip(to.components()).take_while(|(ours, theirs)| ours == theirs).count();
        let up = directory.components().skip(shared).map(|_| "..".to_owned());
        let down = to.components().skip(shared).map(percent_encoded);
        Some(up.chain(down).collect::<Vec<_>>().join("/"))
    }

    /// Whether `other` names the same file.
    pub(crate) fn is_at(&self, other: &Path) -> bool {
        resolved(&self.path) == resolved(other)
    }
}

/// The absolute path of a file that need not exist yet.
fn resolved(file: &Path) -> Option<PathBuf> {
    let directory = std::path::absolute(file).ok()?.parent()?.canonicalize().ok()?;
    Some(directory.join(file.file_name()?))
}

fn percent_encoded(component: Component<'_>) -> String {
    let encode = |byte: &u8| {
        let is_plain = byte.is_ascii_alphanumeric() || b"-._~".contains(byte);
        if is_plain { char::from(*byte).to_string() } else { format!("%{byte:02X}") }
    };
    component.as_os_str().as_encoded_bytes().iter().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_of_a_trace_is_relative_to_its_report_and_encoded() {
        let scratch = tempfile::tempdir().unwrap();
        fs::create_dir(scratch.path().join("out")).unwrap();
        for (report, trace, url) in [
            ("r.html", "r.trace.html", "r.trace.html"),
            ("r.html", "out/a #1:.html", "out/a%20%231%3A.html"),
            ("out/r.html", "out/../t.html", "../t.html"),
        ] {
            let trace = TraceFile::new(scratch.path().join(trace), None).unwrap();
            assert_eq!(trace.url_from(&scratch.path().join(report)).as_deref(), Some(url));
        }
    }
}
