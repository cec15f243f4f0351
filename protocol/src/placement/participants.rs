//! Determines a transaction's identity and participating groups from the shard map.

use std::fmt;

use smallvec::{SmallVec, smallvec};

use crate::ids::{AccountId, GroupId, ShardId, TxnId};
use crate::model::{Action, Subject, Transaction};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, array_head_len, encode_array_len};

use super::map::ShardMap;

/// A group that takes part in a transaction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Participant {
    /// The group.
    pub group: GroupId,
    /// The shards that it answers for, sorted.
    pub shards: SmallVec<[ShardId; 8]>,
}

/// The groups that take part in an attempt, each with the shards that it answers for: first the coordinator, which owns
/// the first account or key, then the others.
///
/// A group carries out an attempt on the shards that are listed for it, and on nothing else, whatever it owns by then
/// (hazards G1, G2). A list received from another node may be empty or contain duplicates.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct Participants {
    /// Each group, with the end of its shards in `shards`.
    groups: SmallVec<[(GroupId, u32); 4]>,
    shards: SmallVec<[ShardId; 8]>,
}

impl Encode for Participants {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, self.groups.len());
        for (group, shards) in self.iter() {
            encode_array_len(out, 2);
            group.encode(out);
            shards.encode(out);
        }
    }

    fn encoded_len(&self) -> usize {
        array_head_len(self.groups.len()) + self.iter().map(|listed| listed.encoded_len()).sum::<usize>()
    }
}

impl Decode for Participants {
    fn decode(reader: &mut Reader<'_>) -> Result<Participants, DecodeError> {
        let mut all = Participants::default();
        for _ in 0..reader.array_len()? {
            reader.array_of(2)?;
            let group = GroupId::decode(reader)?;
            for _ in 0..reader.array_len()? {
                all.shards.push(ShardId::decode(reader)?);
            }
            all.groups.push((group, all.shards.len() as u32));
        }
        Ok(all)
    }
}

impl fmt::Debug for Participants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Participants {
    /// The participants of an action according to the map. Accounts outside all ranges are ignored.
    fn of(action: &impl Sharded, map: &ShardMap) -> Participants {
        let mut all: Vec<Participant> = Vec::with_capacity(2);
        action.each_shard(map, &mut |shard| {
            let group = map.owners[usize::from(shard.0)];
            match all.iter_mut().find(|participant| participant.group == group) {
                None => all.push(Participant { group, shards: smallvec![shard] }),
                Some(Participant { shards, .. }) => {
                    if let Err(place) = shards.binary_search(&shard) {
                        shards.insert(place, shard);
                    }
                }
            }
        });
        all.into()
    }

    /// The groups with their shards.
    fn iter(&self) -> impl Iterator<Item = (GroupId, &[ShardId])> {
        let mut from = 0;
        self.groups.iter().map(move |(group, end)| {
            let shards = &self.shards[from..*end as usize];
            from = *end as usize;
            (*group, shards)
        })
    }

    /// Whether each shard of an action is listed, none for two groups, and that of the transaction's identity for `home`.
    pub fn are_complete(&self, home: GroupId, action: &Action, map: &ShardMap) -> bool {
        let first = map.shard_of(action.txn(map).first);
        if !first.is_some_and(|first| self.shards_of(home).contains(&first)) {
            return false;
        }
        let mut listed = self.shards.clone();
        listed.sort_unstable();
        let mut complete = listed.windows(2).all(|pair| pair[0] != pair[1]);
        action.each_shard(map, &mut |shard| complete &= listed.binary_search(&shard).is_ok());
        complete && self.groups().enumerate().all(|(at, group)| self.groups().take(at).all(|other| other != group))
    }

    /// The shards that a group answers for; none if it does not take part.
    pub fn shards_of(&self, group: GroupId) -> &[ShardId] {
        self.iter().find(|(other, _)| *other == group).map_or(&[], |(_, shards)| shards)
    }

    /// The group that decides; `None` if the list is empty.
    pub fn coordinator(&self) -> Option<GroupId> {
        self.groups().next()
    }

    /// The groups that prepare the transaction and receive the decision.
    pub fn others(&self) -> impl Iterator<Item = GroupId> + use<'_> {
        self.groups().skip(1)
    }

    /// All groups, the coordinator first.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = GroupId> + use<'_> {
        self.groups.iter().map(|(group, _)| *group)
    }

    /// Whether a group takes part.
    pub fn contains(&self, group: GroupId) -> bool {
        self.groups().any(|other| other == group)
    }

    /// Whether there are several groups, so that two-phase commit is necessary.
    pub fn are_several(&self) -> bool {
        self.groups.len() > 1
    }
}

impl From<Vec<Participant>> for Participants {
    fn from(all: Vec<Participant>) -> Participants {
        let mut participants = Participants::default();
        for Participant { group, shards } in all {
            participants.shards.extend(shards);
            participants.groups.push((group, participants.shards.len() as u32));
        }
        participants
    }
}

impl Subject<'_> {
    /// The shard of the account or key; `None` for an account outside all ranges.
    fn shard(self, map: &ShardMap) -> Option<ShardId> {
        match self {
            Subject::Account(account) => map.shard_of(account),
            Subject::Key(key) => Some(map.shard_of_key(key)),
        }
    }

    /// The group that owns the account or key; `None` if no group does.
    pub fn owner(self, map: &ShardMap) -> Option<GroupId> {
        self.shard(map).map(|shard| map.owners[usize::from(shard.0)])
    }
}

/// A transaction whose accounts and keys are in shards.
trait Sharded {
    /// Calls `each` with the shard of the transaction's first account or key, and then with those of all others. Shards
    /// may repeat.
    fn each_shard(&self, map: &ShardMap, each: &mut dyn FnMut(ShardId));
}

impl Sharded for Transaction {
    fn each_shard(&self, map: &ShardMap, each: &mut dyn FnMut(ShardId)) {
        map.shard_of(self.txn(map).first).into_iter().for_each(&mut *each);
        self.shards(map).for_each(each);
    }
}

impl Sharded for Action {
    fn each_shard(&self, map: &ShardMap, each: &mut dyn FnMut(ShardId)) {
        let accounts = match self {
            Action::Transfer(transfer) => [transfer.debit, transfer.credit],
            Action::Expire(expire) => [expire.debit, expire.credit],
            Action::Transaction(transaction) => return transaction.each_shard(map, each),
        };
        accounts.into_iter().filter_map(|account| map.shard_of(account)).for_each(each);
    }
}

impl Transaction {
    /// The transaction's identity: its id and first account. If it begins with a key, the reserved account of the key's
    /// shard takes that place.
    pub fn txn(&self, map: &ShardMap) -> TxnId {
        let first = match self.subjects().next() {
            Some(Subject::Account(account)) => account,
            Some(Subject::Key(key)) => ShardMap::reserved(map.shard_of_key(key)),
            None => AccountId(0),
        };
        TxnId { id: self.id, first }
    }

    /// The shards of its accounts and keys; they may repeat.
    pub fn shards<'a>(&'a self, map: &'a ShardMap) -> impl Iterator<Item = ShardId> + use<'a> {
        self.subjects().filter_map(|subject| subject.shard(map))
    }

    /// All participating groups, the coordinator first.
    pub fn participants(&self, map: &ShardMap) -> Participants {
        Participants::of(self, map)
    }
}

impl Action {
    /// The transaction's identity.
    pub fn txn(&self, map: &ShardMap) -> TxnId {
        match self {
            Action::Transfer(transfer) => TxnId::from(&**transfer),
            Action::Transaction(transaction) => transaction.txn(map),
            Action::Expire(expire) => TxnId { id: expire.id, first: expire.debit },
        }
    }

    /// All participating groups, the coordinator first.
    pub fn participants(&self, map: &ShardMap) -> Participants {
        Participants::of(self, map)
    }
}
