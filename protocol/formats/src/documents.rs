//! JSON from files: one document, several one after the other, or a list of them, over any number of lines.

use serde::de::DeserializeOwned;

use crate::text_file::position;

#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{line}:{column}: {message}")]
pub struct DocumentError {
    /// The line number, from 1.
    pub line: usize,
    /// The column in bytes, from 1.
    pub column: usize,
    /// What is wrong, and what is allowed.
    pub message: String,
}

/// Reads every document of a text; none if it is blank.
///
/// # Errors
/// At the first document that is not JSON, or not a `T`.
pub fn documents<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, DocumentError> {
    if text.trim_start().starts_with('[') {
        return serde_json::from_str(text).map_err(|error| document_error(&error, (1, 1)));
    }
    let mut found = Vec::new();
    let mut stream = serde_json::Deserializer::from_str(text).into_iter();
    loop {
        let rest = &text[stream.byte_offset()..];
        let start = text.len() - rest.trim_start().len();
        match stream.next() {
            None => return Ok(found),
            Some(Ok(document)) => found.push(document),
            Some(Err(error)) => return Err(document_error(&error, position(text, start))),
        }
    }
}

/// `start` is the position of the document, used for errors that concern the whole of it.
fn document_error(error: &serde_json::Error, start: (usize, usize)) -> DocumentError {
    let text = error.to_string();
    let (line, column) = if error.line() == 0 { start } else { (error.line(), error.column().max(1)) };
    let message = text.strip_suffix(&format!(" at line {} column {}", error.line(), error.column()));
    DocumentError { line, column, message: message.unwrap_or(&text).to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Row {
        a: u8,
    }

    fn read(text: &str) -> Result<Vec<u8>, String> {
        documents::<Row>(text).map(|rows| rows.iter().map(|row| row.a).collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn documents_may_be_concatenated_multiline_or_in_an_array() {
        for text in [
            "{\"a\":1}\n{\"a\":2}",
            "\n{\"a\":1}\n\n{\"a\":2}\n",
            "{\n  \"a\": 1\n}\n{\n  \"a\": 2\n}\n",
            "{\"a\":1}{\"a\":2}",
            "[\n  {\"a\": 1},\n  {\n\"a\": 2}\n]\n",
        ] {
            assert_eq!(read(text), Ok(vec![1, 2]), "{text}");
        }
        assert_eq!((read(""), read(" \n"), read("[]")), (Ok(vec![]), Ok(vec![]), Ok(vec![])));
    }

    #[test]
    fn an_invalid_document_is_reported_with_its_position() {
        for (text, place) in [
            ("{\"a\":1}\n{\"a\":}", "2:6: expected value"),
            ("{\"a\":1}\n{\n\"b\":1}", "3:"),
            ("[{\"a\":1},\n{\"a\":-1}]", "2:"),
            ("{\"a\":1}\n]", "2:1: "),
            ("{\"a\":1", "1:6: EOF"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(place), "{text}: {error}");
        }
    }
}
