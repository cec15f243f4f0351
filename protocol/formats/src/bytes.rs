//! Keys and values as text or hexadecimal digits.

use drachma_protocol::model::{KEY_LIMIT, Key, VALUE_LIMIT, Value};
use drachma_protocol::wire::hex;

/// Hexadecimal digits, two for each byte.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Reads hexadecimal digits, two for each byte.
///
/// # Errors
/// If the text is not an even number of hexadecimal digits.
pub fn from_hex(text: &str) -> Result<Vec<u8>, String> {
    hex::from_hex(text).ok_or_else(|| "expected an even number of hexadecimal digits, such as 00ff".to_owned())
}

/// The key with these bytes.
///
/// # Errors
/// If it is empty or too long.
pub fn key_of(bytes: impl Into<Vec<u8>>) -> Result<Key, String> {
    let bytes = bytes.into();
    let length = bytes.len();
    Key::new(bytes).ok_or_else(|| format!("a key must have 1 to {KEY_LIMIT} bytes, got {length}"))
}

/// The value with these bytes.
///
/// # Errors
/// If it is too long.
pub fn value_of(bytes: impl Into<Vec<u8>>) -> Result<Value, String> {
    let bytes = bytes.into();
    let length = bytes.len();
    Value::new(bytes).ok_or_else(|| format!("a value can have at most {VALUE_LIMIT} bytes, got {length}"))
}

/// Reads a key of the command line.
///
/// # Errors
/// If it is empty or too long.
pub fn key(text: &str) -> Result<Key, String> {
    key_of(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_digits_go_both_ways() {
        assert_eq!(from_hex(&to_hex(&[0, 10, 255])), Ok(vec![0, 10, 255]));
        assert_eq!(from_hex("FFa0"), Ok(vec![255, 160]));
        assert_eq!(from_hex(""), Ok(vec![]));
        for wrong in ["0", "0x", "ää", "+1"] {
            assert!(from_hex(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn keys_and_values_have_their_limits() {
        assert!(key_of(vec![b'k'; KEY_LIMIT]).is_ok() && value_of(vec![0; VALUE_LIMIT]).is_ok());
        assert!(key_of(vec![b'k'; KEY_LIMIT + 1]).unwrap_err().contains("got 1025"));
        assert!(key("").unwrap_err().contains("1 to 1024 bytes"));
        assert!(value_of(vec![0; VALUE_LIMIT + 1]).unwrap_err().contains("at most 262144 bytes"));
    }
}
