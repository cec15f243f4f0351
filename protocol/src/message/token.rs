//! Session tokens: the positions that a session has seen in each group, as text that clients can store.
//!
//! A position says nothing about a shard that the session has used in another group: a lagging replica may still have
//! the shard from before it moved there. So a token also has the groups in which it has seen each shard. If there is
//! another one, a read first gets the current position of its group. A replica that has reached it either has the shard
//! with everything that the session has seen, or says that it has moved.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, GroupId, ShardId, Slot};
use crate::wire::codec::from_slice;
use crate::wire::hex::{from_hex, to_hex};
use crate::wire::tolerant::{strict, tolerant};

/// The prefix of a token's text, with its version.
const HEAD: &str = "drachma-session-1:";
/// The maximum length of a text that is decoded. Enough for more groups than a cluster can have.
const MAX_LENGTH: usize = 1 << 20;

/// The positions that a session has seen in each group of a cluster. They only grow.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SessionToken {
    cluster: ClusterId,
    slots: BTreeMap<GroupId, Slot>,
    shards: BTreeSet<(ShardId, GroupId)>,
}

#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct TokenBody {
    /// The cluster; the token is not valid in others.
    pub cluster: ClusterId,
    /// The groups, in ascending order, each once.
    pub slots: Vec<GroupSlot>,
    /// The shards that the session has used, each with the groups in which it has; in ascending order, each pair once.
    #[serde(default, with = "strict")]
    pub shards: Vec<(ShardId, GroupId)>,
}
tolerant!(TokenBody);

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct GroupSlot {
    pub group: GroupId,
    /// A replica that has applied the log up to here has everything that the session has seen.
    pub slot: Slot,
}

/// The text is not a valid token.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("it is not a session token, which is `{HEAD}` and hexadecimal digits")]
pub struct InvalidSessionToken;

impl SessionToken {
    pub fn new(cluster: ClusterId) -> SessionToken {
        SessionToken { cluster, slots: BTreeMap::new(), shards: BTreeSet::new() }
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The minimum applied length of a replica that may serve this session.
    pub fn slot(&self, group: GroupId) -> Slot {
        self.slots.get(&group).copied().unwrap_or_default()
    }

    /// Records that the session has seen this position.
    pub fn observe(&mut self, group: GroupId, slot: Slot) {
        let known = self.slots.entry(group).or_default();
        *known = slot.max(*known);
    }

    /// Records that the session has written or read a shard in this group. Call it together with
    /// [`SessionToken::observe`].
    pub fn observe_shard(&mut self, shard: ShardId, group: GroupId) {
        self.shards.insert((shard, group));
    }

    /// The other groups in which the session has used a shard.
    fn others(&self, shard: ShardId, group: GroupId) -> impl Iterator<Item = GroupId> + use<'_> {
        let all = self.shards.range((shard, GroupId(0))..=(shard, GroupId(u16::MAX)));
        all.map(|(_, other)| *other).filter(move |other| *other != group)
    }

    /// Whether the session must [see](SessionToken::observe) the current position of `group` before it reads a shard
    /// there.
    pub fn needs_position(&self, shard: ShardId, group: GroupId) -> bool {
        self.others(shard, group).next().is_some()
    }

    /// Records that such a read has found the shard in `group`. `before` is the token from before the position was
    /// requested: what the session has seen elsewhere since then is not covered.
    pub fn confirm_shard(&mut self, shard: ShardId, group: GroupId, before: &SessionToken) {
        for other in before.others(shard, group) {
            if self.slot(other) == before.slot(other) {
                self.shards.remove(&(shard, other));
            }
        }
        self.observe_shard(shard, group);
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slots = self.slots.iter().map(|(group, slot)| GroupSlot { group: *group, slot: *slot }).collect();
        write!(
            f,
            "{HEAD}{}",
            to_hex(&TokenBody { cluster: self.cluster, slots, shards: self.shards.iter().copied().collect() })
        )
    }
}

impl FromStr for SessionToken {
    type Err = InvalidSessionToken;

    fn from_str(text: &str) -> Result<SessionToken, InvalidSessionToken> {
        let digits = text.strip_prefix(HEAD).filter(|digits| digits.len() <= MAX_LENGTH).ok_or(InvalidSessionToken)?;
        let bytes = from_hex(digits).ok_or(InvalidSessionToken)?;
        let body: TokenBody = from_slice(&bytes).map_err(|_| InvalidSessionToken)?;
        if !body.slots.is_sorted_by(|one, next| one.group < next.group)
            || !body.shards.is_sorted_by(|one, next| one < next)
        {
            return Err(InvalidSessionToken);
        }
        let slots = body.slots.into_iter().map(|known| (known.group, known.slot)).collect();
        Ok(SessionToken { cluster: body.cluster, slots, shards: body.shards.into_iter().collect() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> SessionToken {
        let mut token = SessionToken::new(ClusterId(0x1234_5678_9abc_def0_1234_5678_9abc_def0));
        token.observe(GroupId(3), Slot(300));
        token.observe(GroupId(1), Slot(7));
        token
    }

    #[test]
    fn a_token_is_read_back_from_its_text() {
        let text = token().to_string();
        assert_eq!(
            text,
            "drachma-session-1:93c410123456789abcdef0123456789abcdef092920107 9203cd012c 90".replace(' ', "")
        );
        assert_eq!(text.parse(), Ok(token()));
    }

    #[test]
    fn it_only_grows() {
        let mut token = token();
        token.observe(GroupId(3), Slot(299));
        assert_eq!((token.slot(GroupId(3)), token.slot(GroupId(2))), (Slot(300), Slot(0)));
    }

    #[test]
    fn what_is_no_token_is_refused() {
        let good = token().to_string();
        let unsorted = good.replace("920107", "920407");
        let doubled = good.replace("920107", "920307");
        for bad in [
            "",
            "drachma-session-1:",
            "drachma-session-2:9200",
            &good[1..],
            &good[..good.len() - 1],
            &unsorted,
            &doubled,
        ] {
            assert_eq!(bad.parse::<SessionToken>(), Err(InvalidSessionToken), "{bad}");
        }
        assert_eq!(format!("{good}00").parse::<SessionToken>(), Err(InvalidSessionToken));
    }

    #[test]
    fn a_shard_that_was_seen_in_another_group_needs_a_position() {
        let shard = ShardId(5);
        let [g1, g2] = [1, 2].map(GroupId);
        let mut token = SessionToken::new(ClusterId(1));
        token.observe_shard(shard, g1);
        assert!(!token.needs_position(shard, g1) && !token.needs_position(ShardId(6), g2));
        let before: SessionToken = token.to_string().parse().unwrap();
        assert!(before.needs_position(shard, g2));
        let mut meanwhile = token.clone();
        token.confirm_shard(shard, g2, &before);
        assert!(!token.needs_position(shard, g2) && token.needs_position(shard, g1));
        meanwhile.observe(g1, Slot(9)); // The shard has come back, and the session has written there.
        meanwhile.confirm_shard(shard, g2, &before);
        assert!(meanwhile.needs_position(shard, g2));
    }
}
