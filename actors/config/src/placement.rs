//! The assignment of shards to groups when a cluster is formatted.

use std::ops::Range;

use drachma_formats::text_file;
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::placement::layout::{AccountRange, HashLayout, LOCALITY_LIMIT, Layout, SHARDS_LIMIT};
use drachma_protocol::placement::map::ShardMap;

use super::check::ConfigSource;
use super::{GroupSettings, SettingsError, raw};

/// The default number of shards. More than there are groups, so that shards can move to groups that are added later.
const SHARDS: usize = 64;

/// A range of accounts and its group.
struct OwnedRange {
    range: AccountRange,
    group: GroupId,
}

/// The layout of the shards, and their first owners.
pub(super) fn map(
    source: &ConfigSource<'_>,
    raw: &raw::Placement,
    groups: &[GroupSettings],
    accounts: u64,
) -> Result<ShardMap, SettingsError> {
    let has_ranges = raw.ranges.is_some() || raw.shards_file.is_some();
    let mode = raw.mode.as_ref().map(|mode| (mode.get_ref().as_str(), mode.span()));
    let (mode, at) = mode.unwrap_or((if has_ranges { "range" } else { "hash" }, 0..0));
    match mode {
        "range" => by_range(source, raw, groups, accounts),
        "hash" => by_hash(source, raw, groups),
        other => Err(source.error(at, format!("mode must be `range` or `hash`, got `{other}`"))),
    }
}

fn by_hash(
    source: &ConfigSource<'_>,
    raw: &raw::Placement,
    groups: &[GroupSettings],
) -> Result<ShardMap, SettingsError> {
    if let Some(ranges) = &raw.ranges {
        return Err(source.error(ranges.span(), "mode `hash` takes no ranges; leave them out, or use mode `range`"));
    }
    if let Some(file) = &raw.shards_file {
        return Err(source.error(file.span(), "mode `hash` takes no shards_file; leave it out, or use mode `range`"));
    }
    let count = shards(source, raw, SHARDS.max(groups.len()))?;
    let locality_bits = source.number("locality_bits", &raw.locality_bits, 0, 0..=LOCALITY_LIMIT.into())? as u8;
    let layout = Layout::Hash(HashLayout { shards: count as u16, locality_bits });
    Ok(ShardMap::new(layout, spread(count, groups)))
}

fn by_range(
    source: &ConfigSource<'_>,
    raw: &raw::Placement,
    groups: &[GroupSettings],
    accounts: u64,
) -> Result<ShardMap, SettingsError> {
    if let Some(bits) = &raw.locality_bits {
        let message = "mode `range` takes no locality_bits: neighbouring accounts are together anyway";
        return Err(source.error(bits.span(), message));
    }
    let mut owned = match (&raw.ranges, &raw.shards_file) {
        (Some(_), Some(file)) => {
            return Err(source.error(file.span(), "give either ranges or shards_file, not both"));
        }
        (Some(ranges), None) => listed_ranges(source, ranges, groups)?,
        (None, Some(file)) => from_file(source, file, groups)?,
        (None, None) => {
            let count = shards(source, raw, even_shards(groups.len(), accounts))?;
            even(source, raw, count, groups, accounts)?
        }
    };
    if let Some(shards) = &raw.shards
        && shards.get_ref().0 != owned.len() as u128
    {
        let message =
            format!("shards is {}, but there are {} ranges: leave shards out", shards.get_ref().0, owned.len());
        return Err(source.error(shards.span(), message));
    }
    owned.sort_by_key(|owned| owned.range.first);
    let missing = first_gap(&owned);
    if missing <= u128::from(accounts) {
        let message = format!("the data set has accounts 1 to {accounts}, but no range contains account {missing}");
        return Err(source.file_error(message));
    }
    let (ranges, owners) = owned.into_iter().map(|owned| (owned.range, owned.group)).unzip();
    Ok(ShardMap::new(Layout::Range(ranges), owners))
}

fn shards(source: &ConfigSource<'_>, raw: &raw::Placement, default: usize) -> Result<usize, SettingsError> {
    let default = default.min(SHARDS_LIMIT) as u128;
    Ok(source.number("shards", &raw.shards, default, 1..=SHARDS_LIMIT as u128)? as usize)
}

/// The default number of shards for accounts in even ranges: a multiple of the number of groups, so that the groups'
/// accounts do not depend on it, and not more than there are accounts.
fn even_shards(groups: usize, accounts: u64) -> usize {
    let most = usize::try_from(accounts).unwrap_or(usize::MAX) / groups * groups;
    SHARDS.next_multiple_of(groups).min(most.max(groups))
}

/// Assigns the first shards to the first group, and so on, as evenly as possible.
pub(super) fn spread(count: usize, groups: &[GroupSettings]) -> Vec<GroupId> {
    (0..count).map(|shard| groups[shard * groups.len() / count].id).collect()
}

fn even(
    source: &ConfigSource<'_>,
    raw: &raw::Placement,
    count: usize,
    groups: &[GroupSettings],
    accounts: u64,
) -> Result<Vec<OwnedRange>, SettingsError> {
    if accounts < count as u64 {
        let at = raw.shards.as_ref().map(toml::Spanned::span);
        let message = format!("{accounts} accounts cannot be divided over {count} shards; give ranges, or mode `hash`");
        return Err(at.map_or_else(|| source.file_error(message.clone()), |at| source.error(at, message.clone())));
    }
    let bound = |shard: usize| u128::from(accounts) * shard as u128 / count as u128;
    let owned = spread(count, groups).into_iter().enumerate().map(|(shard, group)| OwnedRange {
        range: AccountRange { first: AccountId(bound(shard) + 1), last: AccountId(bound(shard + 1)) },
        group,
    });
    Ok(owned.collect())
}

fn listed_ranges(
    source: &ConfigSource<'_>,
    ranges: &toml::Spanned<Vec<toml::Spanned<raw::Range>>>,
    groups: &[GroupSettings],
) -> Result<Vec<OwnedRange>, SettingsError> {
    let count = ranges.get_ref().len();
    if count == 0 || count > SHARDS_LIMIT {
        return Err(source.error(ranges.span(), format!("expected 1 to {SHARDS_LIMIT} ranges, got {count}")));
    }
    let mut owned = Vec::new();
    for range in ranges.get_ref() {
        let group: GroupId = source.id(&range.get_ref().group)?;
        let bounds = (range.get_ref().first.get_ref().0, range.get_ref().last.get_ref().0);
        let error = |message: String| source.error(range.span(), message);
        push(&mut owned, bounds, group, groups).map_err(error)?;
    }
    Ok(owned)
}

/// The first account, from 1, that is in none of the ranges, which are in ascending order.
fn first_gap(owned: &[OwnedRange]) -> u128 {
    let ranges = owned.iter().map(|owned| owned.range);
    ranges.fold(1, |next, range| if range.first.0 == next { range.last.0 + 1 } else { next })
}

/// Adds a range if it is valid, its group exists, and it overlaps with no other.
fn push(
    owned: &mut Vec<OwnedRange>,
    (first, last): (u128, u128),
    group: GroupId,
    groups: &[GroupSettings],
) -> Result<(), String> {
    // The highest ids are the shards' reserved accounts.
    let most = u128::MAX - SHARDS_LIMIT as u128;
    if first == 0 || first > last || last > most {
        return Err(format!("invalid range {first} to {last}: expected 1 <= first <= last <= {most}"));
    }
    if !groups.iter().any(|known| known.id == group) {
        return Err(format!("{group} owns {first} to {last}, but there is no [[group]] with that id"));
    }
    if let Some(other) = owned.iter().find(|other| first <= other.range.last.0 && other.range.first.0 <= last) {
        let range = &other.range;
        return Err(format!("{first} to {last} overlaps {} to {}", range.first, range.last));
    }
    owned.push(OwnedRange { range: AccountRange { first: AccountId(first), last: AccountId(last) }, group });
    Ok(())
}

fn from_file(
    source: &ConfigSource<'_>,
    file: &toml::Spanned<String>,
    groups: &[GroupSettings],
) -> Result<Vec<OwnedRange>, SettingsError> {
    let path = crate::base_directory(source.origin.as_ref()).join(file.get_ref());
    let text = text_file::read(&path).map_err(|error| source.error(file.span(), format!("shards_file {error}")))?;
    shards_file(&text, &path.display().to_string(), groups)
}

/// Reads lines of `Shard, Cluster, Range`, such as `D1,C1,1-3000`, with or without a header.
fn shards_file(text: &str, origin: &str, groups: &[GroupSettings]) -> Result<Vec<OwnedRange>, SettingsError> {
    let mut owned = Vec::new();
    let mut offset = 0;
    let source = ConfigSource { text, origin };
    for (index, line) in text.split_inclusive('\n').enumerate() {
        let at: Range<usize> = offset..offset + line.len();
        offset = at.end;
        let line = line.trim();
        if line.is_empty() || (index == 0 && line.to_ascii_lowercase().starts_with("shard")) {
            continue;
        }
        let (bounds, group) = shards_row(line).ok_or_else(|| {
            source.error(
                at.clone(),
                "expected `Shard,Cluster,Range`, such as `D1,C1,1-3000` (group g1 may be `C1` or `1`)",
            )
        })?;
        push(&mut owned, bounds, group, groups).map_err(|message| source.error(at, message))?;
    }
    match owned.len() {
        1..=SHARDS_LIMIT => Ok(owned),
        count => Err(source.file_error(format!("expected 1 to {SHARDS_LIMIT} shards, got {count}"))),
    }
}

/// Reads the first and last id of the range, and the group, in a line of a shard file.
pub fn shards_row(line: &str) -> Option<((u128, u128), GroupId)> {
    let mut cells = line.splitn(3, ',').map(str::trim);
    let _shard = cells.next()?;
    let group = cells.next()?;
    let range = cells.next()?;
    let group = group.trim_matches('"').trim_start_matches(['g', 'G', 'c', 'C']).parse().ok().map(GroupId)?;
    let inner = range.trim_matches(['"', '[', ']', '(', ')', ' ']);
    let (first, last) = ["..", "-", ":", ","].into_iter().find_map(|separator| inner.split_once(separator))?;
    Some(((first.trim().parse().ok()?, last.trim().parse().ok()?), group))
}

#[cfg(test)]
mod tests {
    use super::*;
    use drachma_protocol::ids::NodeId;

    fn groups() -> Vec<GroupSettings> {
        (1..=2).map(|id| GroupSettings { id: GroupId(id), nodes: vec![NodeId(id)] }).collect()
    }

    #[test]
    fn a_shards_file_is_read_in_all_its_forms() {
        for text in [
            "Shard,Cluster,Range\nD1,C1,1-10\nD2,C2,11-20\n",
            "D1, g1, \"[1, 10]\"\nD2, g2, \"[11, 20]\"",
            "D1,1,1..10\n\nD2,2,11:20\n",
        ] {
            let owned = shards_file(text, "shards.csv", &groups()).unwrap();
            let found: Vec<(u128, u128, u16)> =
                owned.iter().map(|o| (o.range.first.0, o.range.last.0, o.group.0)).collect();
            assert_eq!(found, [(1, 10, 1), (11, 20, 2)], "{text}");
        }
    }

    #[test]
    fn a_bad_shards_file_is_refused_with_its_line() {
        for (text, line, part) in [
            ("D1,C1,1-10\nD2,C2\n", 2, "expected `Shard,Cluster,Range`"),
            ("D1,C1,1-10\nD2,C2,10-20\n", 2, "overlaps 1 to 10"),
            ("D1,C3,1-10\n", 1, "g3 owns"),
            ("Shard,Cluster,Range\nD1,C1,9-3\n", 2, "invalid range"),
        ] {
            let error = shards_file(text, "shards.csv", &groups()).map(|_| ()).unwrap_err();
            assert_eq!(error.at, Some((line, 1)), "{text}");
            assert!(error.message.contains(part), "{error}");
        }
        assert!(shards_file("", "shards.csv", &groups()).is_err());
    }
}
