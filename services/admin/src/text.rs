//! Formatting helpers for messages.

use std::fmt::Display;

use drachma_protocol::ids::ShardId;

/// Items separated by commas.
pub fn list(items: impl IntoIterator<Item = impl Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// A number with a regular noun, such as `1 node` or `3 nodes`.
pub fn count(number: impl Display, noun: &str) -> String {
    let number = number.to_string();
    format!("{number} {noun}{}", if number == "1" { "" } else { "s" })
}

/// A size with a binary unit, such as `1.5 MiB`.
pub fn bytes(count: u64) -> String {
    let (unit, shift) =
        [("GiB", 30), ("MiB", 20)].into_iter().find(|(_, shift)| count >> shift > 0).unwrap_or(("KiB", 10));
    format!("{:.1} {unit}", count as f64 / f64::from(1 << shift))
}

/// Formats ascending shards as ranges: `s1,s5-s9`.
pub fn ranges(shards: &[ShardId]) -> String {
    let runs = shards.chunk_by(|one, next| one.0.checked_add(1) == Some(next.0)).map(|run| match run {
        [first, .., last] => format!("{first}-{last}"),
        one => list(one),
    });
    runs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_shards_are_a_range() {
        assert_eq!(ranges(&[0, 2, 3, 4, 7].map(ShardId)), "s0,s2-s4,s7");
    }
}
