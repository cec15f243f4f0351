//! Reduces a text to what all its spellings in upper and lower case share, so that they get one [tag](super::Tag).
//!
//! Unicode's tables change between builds, and tags are replicated state. So this uses only fixed ranges, and **must
//! never change its result**. It may equate too much, because the reader compares the texts themselves.

/// The text with the plain letters of the large alphabets in lower case, and without any other letter that has a case
/// or an accent: `Müller` becomes `mller`.
pub(super) fn search_key(text: &str) -> String {
    let is_accent = |character: &char| ('\u{300}'..='\u{36f}').contains(character);
    let mut key = String::with_capacity(text.len());
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        // Turkish pairs `İ` with `i`, so this dot is no accent.
        if matches!(character, 'I' | 'i' | 'İ' | 'ı') {
            characters.next_if_eq(&'\u{307}');
        }
        if characters.peek().is_some_and(is_accent) {
            continue;
        }
        let code = u32::from(character);
        match character {
            'ß' | 'ẞ' => key.push_str("ss"),
            'İ' | 'ı' => key.push('i'),
            'ς' => key.push('σ'),
            'և' => key.push_str("եւ"),
            'ﬀ'..='ﬄ' => key.push_str(["ff", "fi", "fl", "ffi", "ffl"][code as usize - 0xfb00]),
            // The signs for micro, kelvin and ohm, and variants of theta and iota.
            '\u{b5}' => key.push('μ'),
            '\u{212a}' => key.push('k'),
            '\u{2126}' => key.push('ω'),
            '\u{3f4}' => key.push('θ'),
            '\u{1fbe}' => key.push('ι'),
            // These can also be written as `и` with an accent.
            'Й' | 'й' => {}
            'A'..='Z' | 'Α'..='Ω' | 'А'..='Я' | 'Ａ'..='Ｚ' => key.extend(char::from_u32(code + 0x20)),
            'Ա'..='Ֆ' => key.extend(char::from_u32(code + 0x30)),
            // Georgian capitals.
            '\u{1c90}'..='\u{1cbf}' => key.extend(char::from_u32(code - 0xbc0)),
            'α'..='ω' | 'а'..='я' => key.push(character),
            _ if may_have_case(code) => {}
            _ => key.push(character),
        }
    }
    key
}

/// Whether a code point is in one of the remaining blocks with upper and lower case.
fn may_have_case(code: u32) -> bool {
    matches!(
        code,
        0xc0..=0x52f
            | 0x10a0..=0x10cf
            | 0x13a0..=0x13ff
            | 0x1c80..=0x1c8f
            | 0x1d00..=0x1fff
            | 0x2100..=0x218f
            | 0x24b6..=0x24e9
            | 0x2c00..=0x2d2f
            | 0xa640..=0xa7ff
            | 0xab30..=0xabbf
            | 0x1_0400..=0x1_0d8f
            | 0x1_18a0..=0x1_18ff
            | 0x1_6e40..=0x1_6edf
            | 0x1_e900..=0x1_e95f
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_never_change() {
        for (text, key) in [
            ("Müller", "mller"),
            ("MU\u{308}LLER", "mller"),
            ("Straße 7", "strasse 7"),
            ("İzmir", "izmir"),
            ("Толстой", "толсто"),
            ("Οδός", "οδσ"),
            ("Երևան", "երեւան"),
            ("東京 €", "東京 €"),
        ] {
            assert_eq!(search_key(text), key);
        }
    }
}
