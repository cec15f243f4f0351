//! Builds a self-contained web page from a trace's rows.

use std::io::{self, Write};

use miniz_oxide::deflate::compress_to_vec_zlib;
use serde_json::json;

const PAGE: &str = include_str!("page/page.html");
const STYLE: &str = include_str!("page/page.css");
/// In the order of their dependencies.
const SCRIPTS: [&str; 5] = [
    include_str!("page/data.js"),
    include_str!("page/lanes.js"),
    include_str!("page/diagram.js"),
    include_str!("page/panel.js"),
    include_str!("page/main.js"),
];
/// Compression level of the rows: higher levels take much longer and save little.
const COMPRESSION_LEVEL: u8 = 6;

/// The result of the run that a page shows.
#[derive(Clone, Debug, Default)]
pub struct PageVerdict {
    /// The result in a word or two.
    pub name: String,
    pub text: String,
    pub is_bad: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Page {
    pub title: String,
    /// Further information: names and values.
    pub facts: Vec<(&'static str, String)>,
    pub verdict: PageVerdict,
    /// A remark on missing data, if any.
    pub note: Option<String>,
    /// The rows, converted by [`Row::to_line`](crate::Row::to_line).
    pub rows: Vec<String>,
}

impl Page {
    /// Writes the file.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn write(&self, out: &mut impl Write) -> io::Result<()> {
        let Page { title, facts, verdict, note, rows } = self;
        let verdict = (&verdict.name, &verdict.text, verdict.is_bad);
        let head = json!({ "title": title, "facts": facts, "verdict": verdict, "note": note });
        // In a script, `</script>` ends it, and `<!--<script>` hides its end. Without `<` neither can occur.
        let head = head.to_string().replace('<', "\\u003c");
        let rows = base64(&compress_to_vec_zlib(rows.join("\n").as_bytes(), COMPRESSION_LEVEL));
        let mut rest = PAGE;
        while let Some((before, (name, after))) =
            rest.split_once("{{").and_then(|(before, rest)| Some((before, rest.split_once("}}")?)))
        {
            out.write_all(before.as_bytes())?;
            match name {
                "title" => out.write_all(escaped(title).as_bytes())?,
                "style" => out.write_all(STYLE.as_bytes())?,
                "head" => out.write_all(head.as_bytes())?,
                "rows" => out.write_all(&rows)?,
                "script" => SCRIPTS.iter().try_for_each(|script| out.write_all(script.as_bytes()))?,
                name => unreachable!("the page has no place `{name}`"),
            }
            rest = after;
        }
        out.write_all(rest.as_bytes())
    }
}

/// A text escaped for HTML, also within quotes.
pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

/// Base64 with padding.
fn base64(bytes: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = Vec::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let three = [chunk[0], chunk.get(1).copied().unwrap_or(0), chunk.get(2).copied().unwrap_or(0)];
        let bits = u32::from_be_bytes([0, three[0], three[1], three[2]]);
        let digit = |place: usize| DIGITS[(bits >> (18 - 6 * place)) as usize & 63];
        text.extend((0..4).map(|place| if place <= chunk.len() { digit(place) } else { b'=' }));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_written_as_base64() {
        for (bytes, text) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v"), ("foob", "Zm9vYg==")] {
            assert_eq!(base64(bytes.as_bytes()), text.as_bytes());
        }
    }

    #[test]
    fn a_page_has_everything_and_needs_nothing_else() {
        let text = "</script> is no end, <!--<script> no beginning".to_owned();
        let verdict = PageVerdict { name: "limits".to_owned(), text, is_bad: true };
        let page = Page { title: "a < b".to_owned(), verdict, rows: vec!["[1]".to_owned()], ..Page::default() };
        let mut text = Vec::new();
        page.write(&mut text).expect("memory can be written");
        let text = String::from_utf8(text).expect("a text");
        assert!(text.contains("<title>a &lt; b</title>") && text.contains("\\u003c/script> is no end"));
        assert!(text.contains("\\u003c!--\\u003cscript> no beginning") && !text.contains("<!--<script>"));
        assert!(!text.contains("{{") && !text.contains("http"), "no place is left open, and nothing is fetched");
        assert_eq!(text.matches("</script>").count(), 3);
    }
}
