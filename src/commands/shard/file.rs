//! Shard files: lines of `Shard,Cluster,Range` that assign shards to groups.
//!
//! The first column is a label. The second is a group: `g2`, `C2` or `2`. The third is `first-last`: account ids with
//! placement by range, shard numbers with placement by hash. A header and empty lines are ignored. So the
//! configuration's `shards_file` has the same format.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use drachma_config::shards_row;
use drachma_protocol::ids::{GroupId, ShardId};
use drachma_protocol::placement::layout::{AccountRange, Layout};

use crate::cli::output;

#[derive(Debug, Eq, PartialEq)]
pub(super) struct ShardFileError {
    /// From 1; `None` if it concerns the whole file.
    pub(super) line: Option<usize>,
    pub(super) message: String,
}

/// The group of each shard that the file names.
pub(super) fn targets(
    text: &str,
    layout: &Layout,
    groups: &BTreeSet<GroupId>,
) -> Result<BTreeMap<ShardId, GroupId>, ShardFileError> {
    let mut named: BTreeMap<ShardId, (GroupId, usize)> = BTreeMap::new();
    for (number, line) in (1..).zip(text.lines()) {
        let invalid = |message| ShardFileError { line: Some(number), message };
        let Some((range, group)) = shards_row(line).filter(|((first, last), _)| first <= last) else {
            if line.trim().is_empty() || (number == 1 && line.trim().to_ascii_lowercase().starts_with("shard")) {
                continue;
            }
            return Err(invalid(
                "expected `Shard,Cluster,Range` with an ascending range, such as `D1,g2,1-30`".to_owned(),
            ));
        };
        if !groups.contains(&group) {
            return Err(invalid(format!("there is no group {group}; the groups are {}", output::list(groups))));
        }
        for shard in shards(range, layout).map_err(invalid)?.map(|index| ShardId(index as u16)) {
            if let Some((_, other)) = named.insert(shard, (group, number)) {
                return Err(invalid(format!("overlaps line {other}: both contain {shard}")));
            }
        }
    }
    if named.is_empty() {
        return Err(ShardFileError { line: None, message: "the file has no lines such as `D1,g2,1-30`".to_owned() });
    }
    Ok(named.into_iter().map(|(shard, (group, _))| (shard, group)).collect())
}

/// The indexes of the shards in the third column.
fn shards((first, last): (u128, u128), layout: &Layout) -> Result<RangeInclusive<usize>, String> {
    match layout {
        Layout::Range(ranges) => {
            let begin = find_boundary(ranges, first, |range| range.first.0)
                .map_err(|near| misaligned("begins", first, &near))?;
            let end =
                find_boundary(ranges, last, |range| range.last.0).map_err(|near| misaligned("ends", last, &near))?;
            Ok(begin..=end)
        }
        Layout::Hash(_) if last < layout.shards() as u128 => Ok(first as usize..=last as usize),
        Layout::Hash(_) => Err(format!(
            "there is no shard {last}: accounts are placed by hash, so a range has shard numbers from 0 to {}",
            layout.shards() - 1
        )),
    }
}

/// The shard with this boundary, or else the nearest boundaries below and above.
fn find_boundary(
    ranges: &[AccountRange],
    id: u128,
    boundary_of: fn(&AccountRange) -> u128,
) -> Result<usize, Vec<u128>> {
    ranges
        .binary_search_by_key(&id, boundary_of)
        .map_err(|above| ranges.iter().take(above + 1).skip(above.saturating_sub(1)).map(boundary_of).collect())
}

fn misaligned(verb: &str, id: u128, nearest: &[u128]) -> String {
    let nearest: Vec<String> = nearest.iter().map(ToString::to_string).collect();
    format!(
        "a range must cover whole shards, but no shard {verb} at {id}; the nearest {verb} at {}",
        nearest.join(" or ")
    )
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::AccountId;

    use super::*;

    fn by_range() -> Layout {
        let range = |n: u128| AccountRange { first: AccountId(n * 100 + 1), last: AccountId(n * 100 + 100) };
        Layout::Range((0..4).map(range).collect())
    }

    fn read(text: &str, layout: &Layout) -> Result<Vec<(u16, u16)>, ShardFileError> {
        let targets = targets(text, layout, &[1, 2].map(GroupId).into())?;
        Ok(targets.into_iter().map(|(shard, group)| (shard.0, group.0)).collect())
    }

    #[test]
    fn lines_name_whole_shards_by_their_accounts_or_numbers() {
        let text = "Shard, Cluster, Range\n\nD1,C2,1-200\nD2, g1 , \"[301, 400]\"\n";
        assert_eq!(read(text, &by_range()), Ok(vec![(0, 2), (1, 2), (3, 1)]));
        assert_eq!(read("a,2,0-1\nb,g1,7-7", &Layout::hash(8)), Ok(vec![(0, 2), (1, 2), (7, 1)]));
    }

    #[test]
    fn an_invalid_line_is_refused_with_the_valid_values() {
        for (text, layout, line, expected) in [
            ("a,g1,1-250", by_range(), Some(1), "no shard ends at 250; the nearest ends at 200 or 300"),
            ("a,g1,150-200", by_range(), Some(1), "no shard begins at 150; the nearest begins at 101 or 201"),
            ("a,g1,0-100", by_range(), Some(1), "the nearest begins at 1"),
            ("a,g1,1-9000", by_range(), Some(1), "the nearest ends at 400"),
            ("a,g1,1-200\nb,g2,101-300", by_range(), Some(2), "overlaps line 1: both contain s1"),
            ("a,g3,1-100", by_range(), Some(1), "the groups are g1, g2"),
            ("a,g1,200-1", by_range(), Some(1), "an ascending range, such as `D1,g2,1-30`"),
            ("g1,1-100", by_range(), Some(1), "`D1,g2,1-30`"),
            ("a,g1,1-3000", Layout::hash(8), Some(1), "from 0 to 7"),
            ("Shard,Cluster,Range\n", by_range(), None, "`D1,g2,1-30`"),
        ] {
            let error = read(text, &layout).unwrap_err();
            assert!(error.line == line && error.message.ends_with(expected), "{text}: {error:?}");
        }
    }
}
