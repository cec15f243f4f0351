//! Mirrored files: small files that a node stores twice, because no other node has their contents.
//!
//! | bytes of a copy | field |
//! |---|---|
//! | its [`MirrorFormat`]'s title | the same in every version |
//! | 4 | CRC32C of the rest, big-endian like all numbers |
//! | 2 | version of the format |
//! | 8 | counter: higher with each replacement |
//! | the rest | the contents |
//!
//! A node replaces one copy after the other, each atomically, and acts only when both are durable. So after a crash
//! either copy will do, and after a lost write the one with the higher counter is right.

use drachma_protocol::placement::cluster::ClusterMap;
use drachma_protocol::wire::checksum;

/// Whether a node with this map should write the files that let it repair damage: the mirrors, and the summary of its
/// log. A new directory has none until the node knows that its cluster is bootstrapped.
pub fn needs_mirrors(map: &ClusterMap) -> bool {
    map.access.is_some() || map.open_groups().any(|fact| !fact.may_bootstrap())
}

#[derive(Clone, Copy, Debug)]
pub struct MirrorFormat {
    /// The magic bytes at the start of each copy.
    pub title: &'static [u8],
    /// The version that this build writes.
    pub version: u16,
    /// The version used in a new directory, where the file has no counter and no mirror. It is read with the counter 0.
    pub single_version: Option<u16>,
}

/// The format of the file with a node's cluster map.
pub const MAP: MirrorFormat = MirrorFormat { title: b"Drachma cluster map\n", version: 2, single_version: Some(1) };

/// The reason why a copy is unusable.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CopyError {
    /// The file is missing or damaged, as the text describes.
    Damaged(&'static str),
    /// The file is intact, but has this unknown version.
    Version(u16),
}

/// The newest intact contents of two copies.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct NewestCopy<'a> {
    /// The replacement counter; 0 for a file that has never had a mirror.
    pub counter: u64,
    pub contents: &'a [u8],
    /// For each copy, whether it must be written again: it is damaged, missing or older.
    pub needs_rewrite: [bool; 2],
    /// Whether the mirror merely lacks the last replacement, as after a crash. That is not a sign of damage.
    pub is_interrupted: bool,
}

impl MirrorFormat {
    /// Encodes a copy. The counter 0 gives the [`single_version`](Self::single_version), if there is one.
    pub fn encode(&self, counter: u64, contents: &[u8]) -> Vec<u8> {
        let body = match self.single_version {
            Some(version) if counter == 0 => [&version.to_be_bytes()[..], contents].concat(),
            _ => [&self.version.to_be_bytes()[..], &counter.to_be_bytes(), contents].concat(),
        };
        [self.title, &checksum(&body).to_be_bytes(), &body].concat()
    }

    /// The counter and the contents of a copy.
    ///
    /// # Errors
    /// If it is damaged, or of an unknown version.
    pub fn decode<'a>(&self, bytes: &'a [u8]) -> Result<(u64, &'a [u8]), CopyError> {
        let parts = bytes.strip_prefix(self.title).and_then(<[u8]>::split_first_chunk);
        let (sum, body) = parts.ok_or(CopyError::Damaged("damaged: wrong beginning"))?;
        if u32::from_be_bytes(*sum) != checksum(body) {
            return Err(CopyError::Damaged("damaged: the checksum does not match"));
        }
        let malformed = CopyError::Damaged("malformed");
        let (version, body) = body.split_first_chunk().ok_or(malformed)?;
        match u16::from_be_bytes(*version) {
            version if Some(version) == self.single_version => Ok((0, body)),
            version if version == self.version => {
                let (counter, contents) = body.split_first_chunk().ok_or(malformed)?;
                Ok((u64::from_be_bytes(*counter), contents))
            }
            version => Err(CopyError::Version(version)),
        }
    }

    /// Chooses between two copies, each `None` if it is missing or unreadable. `check` rejects intact contents that do
    /// not belong here, such as another node's.
    ///
    /// # Errors
    /// If either copy is of an unknown version, since it may be the newer one. If both are unusable, the error of the
    /// first is returned.
    pub fn newest<'a>(
        &self,
        copies: [Option<&'a [u8]>; 2],
        check: impl Fn(&[u8]) -> Result<(), &'static str>,
    ) -> Result<NewestCopy<'a>, CopyError> {
        let decoded = copies.map(|copy| {
            let (counter, contents) = self.decode(copy.ok_or(CopyError::Damaged("missing"))?)?;
            check(contents).map(|()| (counter, contents)).map_err(CopyError::Damaged)
        });
        let newest = match decoded {
            [Err(error @ CopyError::Version(_)), _]
            | [_, Err(error @ CopyError::Version(_))]
            | [Err(error), Err(_)] => {
                return Err(error);
            }
            [Ok((first_counter, _)), Ok(mirror @ (mirror_counter, _))] if mirror_counter > first_counter => mirror,
            [Ok(only), _] | [_, Ok(only)] => only,
        };
        let (counter, contents) = newest;
        let needs_rewrite = decoded.map(|copy| counter > 0 && copy != Ok(newest));
        // The mirror is written second, so a crash between the two writes leaves it exactly one behind.
        let [_, mirror] = copies;
        let [_, decoded_mirror] = decoded;
        let mirror_counter = if mirror.is_none() { Some(0) } else { decoded_mirror.ok().map(|(counter, _)| counter) };
        Ok(NewestCopy {
            counter,
            contents,
            needs_rewrite,
            is_interrupted: counter > 0 && mirror_counter == Some(counter - 1),
        })
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::ids::{GroupId, NodeId, ReplicaId};
    use drachma_protocol::placement::cluster::GroupFact;

    use super::*;

    const FORMAT: MirrorFormat = MirrorFormat { title: b"test\n", version: 2, single_version: Some(1) };

    fn newest(first: Option<&[u8]>, mirror: Option<&[u8]>) -> Result<(u64, Vec<u8>, [bool; 2]), CopyError> {
        let check = |contents: &[u8]| if contents == b"foreign" { Err("foreign") } else { Ok(()) };
        FORMAT.newest([first, mirror], check).map(|copy| (copy.counter, copy.contents.to_vec(), copy.needs_rewrite))
    }

    #[test]
    fn the_intact_copy_with_the_higher_counter_wins() {
        let [single, old, new] = [(0, b"zero"), (1, b"old!"), (2, b"new!")].map(|(n, text)| FORMAT.encode(n, text));
        let found = |needs_rewrite| Ok((2, b"new!".to_vec(), needs_rewrite));
        assert_eq!(newest(Some(&new), Some(&new)), found([false, false]));
        assert_eq!(newest(Some(&single), None), Ok((0, b"zero".to_vec(), [false, false])));

        // Only a mirror that is exactly one replacement behind looks like a crash.
        let is_interrupted = |first, mirror| FORMAT.newest([Some(first), mirror], |_| Ok(())).unwrap().is_interrupted;
        assert!(is_interrupted(&new[..], Some(&old[..])) && is_interrupted(&old[..], None));
        assert!(!is_interrupted(&old[..], Some(&new[..])) && !is_interrupted(&new[..], None));

        // A damaged, older, foreign or missing copy loses, in either position.
        let flipped = (0..new.len() * 8).map(|bit| {
            let mut bad = new.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            bad
        });
        let cut = (0..new.len()).map(|length| new[..length].to_vec());
        for bad in flipped.chain(cut).chain([single, old, FORMAT.encode(3, b"foreign")]).map(Some).chain([None]) {
            assert_eq!(newest(bad.as_deref(), Some(&new)), found([true, false]));
            assert_eq!(newest(Some(&new), bad.as_deref()), found([false, true]));
        }

        // Two unusable copies are an error, and so is one of an unknown version.
        assert_eq!(newest(None, Some(b"rubbish")), Err(CopyError::Damaged("missing")));
        let later = MirrorFormat { version: 9, ..FORMAT }.encode(3, b"later");
        assert_eq!(newest(Some(&new), Some(&later)), Err(CopyError::Version(9)));
    }

    #[test]
    fn mirrors_are_needed_once_a_group_is_bootstrapped() {
        let mut map = ClusterMap::bootstrap([], [GroupFact::bootstrap(GroupId(1), vec![NodeId(1)], Vec::new())]);
        assert!(!needs_mirrors(&map));
        // The group has logged its first members.
        map.groups[0].version = ReplicaId(1);
        assert!(needs_mirrors(&map));
    }
}
