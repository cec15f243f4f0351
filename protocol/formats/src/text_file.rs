//! Reads text files: UTF-8, with or without a byte order mark, with any line ends.
//!
//! Every text file that a user names is read here. The result has no byte order mark, and every line ends with a line
//! feed.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The largest file with data, in bytes: transactions, results, histories.
pub const LIMIT: usize = 1 << 30;
/// The largest other file, in bytes: configurations, shard files, scripts, session tokens.
const SMALL_FILE_LIMIT: usize = 4 << 20;
/// The number of bytes that must be text before the rest of a file is read.
const PROBE_BYTES: usize = 64 * 1024;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// A file that cannot be read or is not valid text.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{file}{}: {message}", at.map_or_else(String::new, |(line, column)| format!(":{line}:{column}")))]
pub struct TextError {
    /// The file's name as it was given.
    pub file: String,
    /// Line and column, in characters, from 1; nothing if the error concerns the whole file.
    pub at: Option<(usize, usize)>,
    /// What is wrong, and what to do.
    pub message: String,
}

/// Reads a text file of at most 4 MiB.
///
/// # Errors
/// If it cannot be read, is larger, or is not UTF-8.
pub fn read(path: &Path) -> Result<String, TextError> {
    read_at_most(path, SMALL_FILE_LIMIT)
}

/// Reads a text file of at most [`LIMIT`] bytes.
///
/// # Errors
/// As [`read`].
pub fn read_large(path: &Path) -> Result<String, TextError> {
    read_at_most(path, LIMIT)
}

/// Reads at most [`LIMIT`] bytes of text from standard input; `name` names it in errors.
///
/// # Errors
/// As [`read`].
pub fn read_input(name: &str) -> Result<String, TextError> {
    read_stream(name, std::io::stdin().lock(), LIMIT)
}

fn read_at_most(path: &Path, limit: usize) -> Result<String, TextError> {
    let name = path.display().to_string();
    let failed = |cause| unreadable(&name, &cause);
    let file = File::open(path).map_err(failed)?;
    if file.metadata().map_err(failed)?.len() > limit as u64 {
        return Err(too_large(&name, limit));
    }
    read_stream(&name, file, limit)
}

fn unreadable(name: &str, cause: &std::io::Error) -> TextError {
    TextError { file: name.to_owned(), at: None, message: cause.to_string() }
}

fn too_large(name: &str, limit: usize) -> TextError {
    let message = format!("the file has more than {} MiB, which is the limit for its kind", limit >> 20);
    TextError { file: name.to_owned(), at: None, message }
}

fn read_stream(name: &str, stream: impl Read, limit: usize) -> Result<String, TextError> {
    let failed = |cause| unreadable(name, &cause);
    // The size of a pipe or device is not known in advance.
    let mut file = stream.take(limit as u64 + 1);
    let mut bytes = Vec::new();
    (&mut file).take(PROBE_BYTES as u64).read_to_end(&mut bytes).map_err(failed)?;
    // An error without a length only means that the probe ends within a character.
    let is_invalid = str::from_utf8(&bytes).is_err_and(|error| error.error_len().is_some());
    if !is_invalid && !is_utf16(&bytes) {
        file.read_to_end(&mut bytes).map_err(failed)?;
    }
    if bytes.len() > limit { Err(too_large(name, limit)) } else { decode(name, bytes) }
}

/// The text of a file's bytes; `file` names it in errors.
///
/// # Errors
/// If it is not UTF-8.
pub fn decode(file: &str, mut bytes: Vec<u8>) -> Result<String, TextError> {
    if is_utf16(&bytes) {
        let message = if bytes.starts_with(&[0, 0]) {
            "expected UTF-8 text, found zero bytes"
        } else {
            "the file is UTF-16, as some Windows programs save text; save it as UTF-8"
        };
        return Err(TextError { file: file.to_owned(), at: None, message: message.to_owned() });
    }
    if bytes.starts_with(BYTE_ORDER_MARK) {
        bytes.drain(..BYTE_ORDER_MARK.len());
    }
    normalize_line_endings(&mut bytes);
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let byte = error.as_bytes()[at];
        let before = String::from_utf8_lossy(&error.as_bytes()[..at]);
        let message = format!("expected UTF-8 text, found the byte 0x{byte:02x}; save the file as UTF-8");
        TextError { file: file.to_owned(), at: Some(position(&before, at)), message }
    })
}

/// Detects UTF-16 by its byte order mark, or by a zero among the first two bytes, which no valid text file has.
fn is_utf16(bytes: &[u8]) -> bool {
    bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") || bytes.iter().take(2).any(|byte| *byte == 0)
}

/// Converts each CR LF and each lone CR to a line feed.
fn normalize_line_endings(bytes: &mut Vec<u8>) {
    let Some(first) = bytes.iter().position(|byte| *byte == b'\r') else { return };
    let mut end = first;
    for at in first..bytes.len() {
        let byte = bytes[at];
        if byte == b'\r' && bytes.get(at + 1) == Some(&b'\n') {
            continue;
        }
        bytes[end] = if byte == b'\r' { b'\n' } else { byte };
        end += 1;
    }
    bytes.truncate(end);
}

/// Line and column, in characters, from 1, of a byte of `text`.
pub fn position(text: &str, at: usize) -> (usize, usize) {
    let before = &text[..text.floor_char_boundary(at)];
    let line_start = before.rfind('\n').map_or(0, |newline| newline + 1);
    (before.matches('\n').count() + 1, before[line_start..].chars().count() + 1)
}

/// A part of the input for an error message: shortened, and in one line.
pub(crate) fn excerpt(found: &str) -> String {
    const SHOWN: usize = 40;
    let trimmed = found.trim();
    if trimmed.is_empty() {
        return "nothing".to_owned();
    }
    let short: String = trimmed.chars().take(SHOWN).flat_map(char::escape_debug).collect();
    if trimmed.chars().nth(SHOWN).is_some() { format!("`{short}...`") } else { format!("`{short}`") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(bytes: &[u8]) -> Result<String, String> {
        decode("f.txt", bytes.to_vec()).map_err(|error| error.to_string())
    }

    #[test]
    fn byte_order_marks_and_line_endings_are_normalized() {
        for bytes in [&b"a\nb\n\nc"[..], b"a\r\nb\r\n\r\nc", b"a\rb\r\rc", b"\xef\xbb\xbfa\nb\r\n\rc"] {
            assert_eq!(text(bytes).as_deref(), Ok("a\nb\n\nc"), "{bytes:?}");
        }
        assert_eq!(text(b"").as_deref(), Ok(""));
        assert_eq!(text(b"\r").as_deref(), Ok("\n"));
        assert_eq!(text(b"x").as_deref(), Ok("x"));
    }

    #[test]
    fn other_encodings_are_refused_by_name() {
        let utf16 = "f.txt: the file is UTF-16, as some Windows programs save text; save it as UTF-8";
        for bytes in [&b"\xff\xfea\0"[..], b"\xfe\xff\0a", b"a\0,\0", b"\0a\0,"] {
            assert_eq!(text(bytes).unwrap_err(), utf16, "{bytes:?}");
        }
        let latin1 = "f.txt:2:3: expected UTF-8 text, found the byte 0xe4; save the file as UTF-8";
        assert_eq!(text("ä\r\nbö".as_bytes()).as_deref(), Ok("ä\nbö"));
        assert_eq!(text(b"a\r\n1,\xe4").unwrap_err(), latin1);
    }

    #[test]
    fn the_error_for_a_missing_file_has_its_path() {
        let error = read(Path::new("/no/such/file.csv")).unwrap_err();
        assert!(error.to_string().starts_with("/no/such/file.csv: No such file"), "{error}");
    }
}
