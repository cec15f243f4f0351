//! Builds the viewer's web page from a trace's rows.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use drachma_report::{Document, Module};
use miniz_oxide::deflate::compress_to_vec_zlib;
use serde_json::json;

const MODULES: [Module; 9] = [
    Module { name: "main.js", source: include_str!("page/main.js") },
    Module { name: "diagram.js", source: include_str!("page/diagram.js") },
    Module { name: "gestures.js", source: include_str!("page/gestures.js") },
    Module { name: "layout.js", source: include_str!("page/layout.js") },
    Module { name: "panel.js", source: include_str!("page/panel.js") },
    Module { name: "text.js", source: include_str!("page/text.js") },
    Module { name: "toolbar.js", source: include_str!("page/toolbar.js") },
    Module { name: "trace.js", source: include_str!("page/trace.js") },
    Module { name: "viewer.js", source: include_str!("page/viewer.js") },
];
/// Compression level of the rows: higher levels take much longer and save little.
const COMPRESSION_LEVEL: u8 = 4;

/// The result of the run that a page shows.
#[derive(Clone, Debug)]
pub struct PageVerdict {
    pub tone: Tone,
    pub headline: String,
    pub detail: String,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Tone {
    Passed,
    Undecided,
    Failed,
}

#[derive(Clone, Debug)]
pub struct Page {
    /// What ran, such as `seed 7`.
    pub subject: String,
    /// The command that repeats the run.
    pub command: String,
    /// The simulated time in microseconds.
    pub length: u64,
    pub verdict: PageVerdict,
    /// The lines of a [`Recording`](crate::Recording).
    pub rows: Vec<String>,
}

impl Page {
    /// The HTML, which works offline.
    pub fn render(&self) -> String {
        let Page { subject, command, length, verdict, rows } = self;
        let tone = match verdict.tone {
            Tone::Passed => "good",
            Tone::Undecided => "warn",
            Tone::Failed => "bad",
        };
        let rows = compress_to_vec_zlib(rows.join("\n").as_bytes(), COMPRESSION_LEVEL);
        let title = format!("Trace of {subject}");
        let data = json!({
            "title": title,
            "command": command,
            "length": length,
            "version": env!("CARGO_PKG_VERSION"),
            "verdict": { "tone": tone, "headline": verdict.headline, "detail": verdict.detail },
            "rows": STANDARD.encode(rows),
        });
        Document { title: &title, style: include_str!("page/page.css"), modules: &MODULES, data: &data }.render()
    }
}
