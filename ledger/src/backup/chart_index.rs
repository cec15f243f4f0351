//! Finds the line of an account in a chart without trying every pattern.

use drachma_protocol::model::{AccountSelector, CHART_LIMIT};

/// A set of lines, with one bit for each.
type Lines = [u64; CHART_LIMIT.div_ceil(64)];

/// Sorted texts, each with the lines whose text is a prefix of it.
struct Beginnings(Vec<(Vec<u8>, Lines)>);

impl Beginnings {
    /// Takes the text of each line.
    fn new(texts: Vec<Vec<u8>>) -> Beginnings {
        let mut own: Vec<_> = texts.into_iter().zip(0..).collect();
        own.sort();
        let mut all = Beginnings(Vec::new());
        for (text, line) in own {
            let mut lines = all.of(&text);
            lines[line / 64] |= 1 << (line % 64);
            all.0.push((text, lines));
        }
        all
    }

    /// The lines whose text is a prefix of this one.
    fn of(&self, mut text: &[u8]) -> Lines {
        // Every stored prefix of the text is also a prefix of its nearest predecessor.
        while let Some((nearest, lines)) = self.0[..self.0.partition_point(|(other, _)| &other[..] <= text)].last() {
            let common = nearest.iter().zip(text).take_while(|(one, other)| one == other).count();
            if common == nearest.len() {
                return *lines;
            }
            text = &text[..common];
        }
        Lines::default()
    }
}

/// The lines of a chart, by the prefixes and suffixes of their patterns.
pub(super) struct ChartIndex {
    selectors: Vec<AccountSelector>,
    prefixes: Beginnings,
    reversed_suffixes: Beginnings,
}

impl ChartIndex {
    /// Takes at most [`CHART_LIMIT`] lines.
    pub(super) fn new(selectors: &[AccountSelector]) -> ChartIndex {
        let mut prefixes = Vec::new();
        let mut suffixes = Vec::new();
        for selector in selectors {
            let pattern = selector.pattern.as_ref().map(ToString::to_string).unwrap_or_default();
            let (prefix, suffix) = pattern.split_once('*').unwrap_or((&pattern, &pattern));
            prefixes.push(prefix.bytes().collect());
            suffixes.push(suffix.bytes().rev().collect());
        }
        ChartIndex {
            selectors: selectors.to_vec(),
            prefixes: Beginnings::new(prefixes),
            reversed_suffixes: Beginnings::new(suffixes),
        }
    }

    /// The index of the first line that selects an account.
    pub(super) fn line_of(&self, name: Option<&str>, code: u16) -> Option<usize> {
        let text = name.unwrap_or_default().as_bytes();
        let reversed: Vec<u8> = text.iter().rev().copied().collect();
        let words = self.prefixes.of(text).into_iter().zip(self.reversed_suffixes.of(&reversed));
        for (word, (by_prefix, by_suffix)) in words.enumerate() {
            let mut candidates = by_prefix & by_suffix;
            while candidates != 0 {
                let line = 64 * word + candidates.trailing_zeros() as usize;
                if self.selectors[line].selects(name, code) {
                    return Some(line);
                }
                candidates &= candidates - 1;
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::rng::Rng;

    use super::*;

    fn text(rng: &mut Rng, longest: u64) -> String {
        (0..rng.below(longest + 1)).map(|_| ['a', 'b', 'c'][rng.below(3) as usize]).collect()
    }

    #[test]
    fn it_finds_the_same_line_as_trying_every_pattern() {
        let rng = &mut Rng::new(1);
        for count in (0..=CHART_LIMIT).step_by(5) {
            let selector = |_| {
                let star = if rng.below(5) == 0 { "" } else { "*" };
                let pattern = format!("{}{star}{}", text(rng, 4), text(rng, 4)).parse().ok();
                AccountSelector { pattern, code: (rng.below(20) > 0).then(|| rng.below(9) as u16) }
            };
            let selectors: Vec<_> = (0..count).map(selector).collect();
            let index = ChartIndex::new(&selectors);
            for code in (0..9).cycle().take(300) {
                let name = text(rng, 7);
                let name = Some(name.as_str()).filter(|name| !name.is_empty());
                let expected = selectors.iter().position(|selector| selector.selects(name, code));
                assert_eq!(index.line_of(name, code), expected, "{name:?} {code} {selectors:?}");
            }
        }
    }
}
