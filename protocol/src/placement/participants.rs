//! Determines a transaction's identity and participating groups from the shard map.

use std::fmt;

use smallvec::SmallVec;

use crate::ids::{AccountId, GroupId, ShardId, TxnId};
use crate::model::{Action, Subject, Transaction, TxnName};
use crate::wire::codec::{Decode, DecodeError, Encode, Reader, array_head_len, encode_array_len};

use super::account_locations::AccountLocator;
use super::map::ShardMap;

/// A group that takes part in a transaction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Participant {
    pub group: GroupId,
    /// The shards for which it is responsible, sorted.
    pub shards: SmallVec<ShardId, 8>,
}

/// The groups that take part in an attempt, each with the shards for which it is responsible: first the coordinator,
/// which owns the first account or key, then the others.
///
/// A group carries out an attempt on exactly the shards that are listed for it, whatever it owns by then. Otherwise a
/// shard move could make it skip a part, or repeat that of another group. A list received from another node may be
/// empty or contain duplicates.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct Participants {
    /// Each group, with the end of its shards in `shards`.
    groups: SmallVec<(GroupId, u32), 4>,
    shards: SmallVec<ShardId, 8>,
    /// The moved accounts as the coordinator knew them, sorted, each with its host. All groups derive an account's
    /// shard from this and the layout, so they agree on it even if the account moves.
    relocated: Vec<(AccountId, ShardId)>,
}

/// The part of an attempt that one group carries out.
#[derive(Clone, Copy, Debug)]
pub struct ParticipantShare<'a> {
    pub shards: &'a [ShardId],
    /// The moved accounts of the attempt, in any group.
    pub relocated: &'a [(AccountId, ShardId)],
}

impl AccountLocator for [(AccountId, ShardId)] {
    /// The pairs must be sorted.
    #[inline]
    fn host(&self, account: AccountId) -> Option<ShardId> {
        self.binary_search_by_key(&account, |(account, _)| *account).ok().map(|at| self[at].1)
    }
}

impl Encode for Participants {
    fn encode(&self, out: &mut Vec<u8>) {
        encode_array_len(out, 2);
        encode_array_len(out, self.groups.len());
        for (group, shards) in self.iter() {
            encode_array_len(out, 2);
            group.encode(out);
            shards.encode(out);
        }
        self.relocated.encode(out);
    }

    fn encoded_len(&self) -> usize {
        let groups = self.iter().map(|listed| listed.encoded_len()).sum::<usize>();
        array_head_len(2) + array_head_len(self.groups.len()) + groups + self.relocated.encoded_len()
    }
}

impl Decode for Participants {
    fn decode(reader: &mut Reader<'_>) -> Result<Participants, DecodeError> {
        let mut all = Participants::default();
        reader.array_of(2)?;
        for _ in 0..reader.array_len()? {
            reader.array_of(2)?;
            let group = GroupId::decode(reader)?;
            for _ in 0..reader.array_len()? {
                all.shards.push(ShardId::decode(reader)?);
            }
            all.groups.push((group, all.shards.len() as u32));
        }
        all.relocated = Decode::decode(reader)?;
        Ok(all)
    }
}

impl fmt::Debug for Participants {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).entries(self.relocated.iter().copied()).finish()
    }
}

impl Participants {
    /// The participants of an action according to the map. Accounts outside all ranges are ignored.
    fn of<'a>(
        subjects: impl Iterator<Item = Subject<'a>>,
        map: &ShardMap,
        hosts: &impl AccountLocator,
    ) -> Participants {
        let mut all = Vec::<Participant>::with_capacity(2);
        let mut relocated = Vec::new();
        for subject in subjects {
            let Some(shard) = subject.shard(map, hosts) else { continue };
            relocated.extend(subject.anchor().and_then(|account| Some((account, hosts.host(account)?))));
            let group = map.owners[usize::from(shard.0)];
            match all.iter_mut().find(|participant| participant.group == group) {
                None => all.push(Participant { group, shards: SmallVec::from([shard]) }),
                Some(Participant { shards, .. }) => {
                    if let Err(place) = shards.binary_search(&shard) {
                        shards.insert(place, shard);
                    }
                }
            }
        }
        relocated.sort_unstable();
        relocated.dedup();
        Participants { relocated, ..all.into() }
    }

    #[inline]
    fn iter(&self) -> impl Iterator<Item = (GroupId, &[ShardId])> {
        let mut from = 0;
        self.groups.iter().map(move |(group, end)| {
            let shards = &self.shards[from..*end as usize];
            from = *end as usize;
            (*group, shards)
        })
    }

    /// Whether each shard of an action is listed, none for two groups, and that of the transaction's identity for
    /// `home`.
    pub fn are_complete(&self, home: GroupId, action: &Action, map: &ShardMap) -> bool {
        let hosts = &self.relocated[..];
        let first = hosts.shard_of(map, action.txn(map).first);
        if !first.is_some_and(|first| self.shards_of(home).contains(&first)) {
            return false;
        }
        let mut listed = self.shards.clone();
        listed.sort_unstable();
        let mut complete = listed.windows(2).all(|pair| pair[0] != pair[1]);
        let shards = action.subjects().filter_map(|subject| subject.shard(map, hosts));
        for shard in shards {
            complete &= listed.binary_search(&shard).is_ok();
        }
        complete && self.groups().enumerate().all(|(at, group)| self.groups().take(at).all(|other| other != group))
    }

    /// The shards that a group answers for; none if it does not take part.
    #[inline]
    pub fn shards_of(&self, group: GroupId) -> &[ShardId] {
        self.iter().find(|(other, _)| *other == group).map_or(&[], |(_, shards)| shards)
    }

    /// The part that a group carries out.
    #[inline]
    pub fn share(&self, group: GroupId) -> ParticipantShare<'_> {
        ParticipantShare { shards: self.shards_of(group), relocated: &self.relocated }
    }

    /// The group that decides; `None` if the list is empty.
    #[inline]
    pub fn coordinator(&self) -> Option<GroupId> {
        self.groups().next()
    }

    /// The groups that prepare the transaction and receive the decision.
    #[inline]
    pub fn others(&self) -> impl Iterator<Item = GroupId> + use<'_> {
        self.groups().skip(1)
    }

    /// All groups, the coordinator first.
    #[inline]
    pub fn groups(&self) -> impl ExactSizeIterator<Item = GroupId> + use<'_> {
        self.groups.iter().map(|(group, _)| *group)
    }

    /// Whether a group has accounts or keys of the action. A group that only has names locks nothing.
    pub fn has_data_in(&self, group: GroupId, action: &Action, map: &ShardMap) -> bool {
        let shards = self.shards_of(group);
        let data = action.subjects().filter(|subject| !matches!(subject, Subject::Name(_)));
        data.filter_map(|subject| subject.shard(map, &self.relocated[..])).any(|shard| shards.contains(&shard))
    }

    /// Whether a group takes part.
    pub fn contains(&self, group: GroupId) -> bool {
        self.groups().any(|other| other == group)
    }

    /// Whether there are several groups, so that two-phase commit is necessary.
    pub fn is_cross_group(&self) -> bool {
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
    pub fn account(self) -> Option<AccountId> {
        if let Subject::Account(account) = self { Some(account) } else { None }
    }

    /// The account that it moves with, if any: the account itself, or the explicit home of a name. That account's host
    /// decides where it is.
    pub fn anchor(self) -> Option<AccountId> {
        match self {
            Subject::Account(account) => Some(account.anchor()),
            Subject::Key(_) => None,
            Subject::Name(name) => name.home(),
        }
    }

    /// The present shard of the account, key or name; `None` for an account outside all ranges.
    fn shard(self, map: &ShardMap, hosts: &(impl AccountLocator + ?Sized)) -> Option<ShardId> {
        match self {
            Subject::Account(account) => hosts.shard_of(map, account),
            Subject::Key(key) => Some(map.shard_of_key(key)),
            Subject::Name(name) => hosts.shard_of(map, map.layout.home_of(name)),
        }
    }

    /// The group that owns the key, or the account's birth shard; `None` if no group does.
    pub fn owner(self, map: &ShardMap) -> Option<GroupId> {
        self.owner_with(map, &())
    }

    /// As [`Subject::owner`], with moved accounts in their hosts.
    pub fn owner_with(self, map: &ShardMap, hosts: &impl AccountLocator) -> Option<GroupId> {
        self.shard(map, hosts).map(|shard| map.owner(shard))
    }
}

impl TxnName {
    /// The identity of the transaction with this name: its id, and [its home](super::layout::Layout::home_of).
    pub fn txn(&self, map: &ShardMap) -> TxnId {
        TxnId { id: self.id(), first: map.layout.home_of(self) }
    }
}

impl Transaction {
    /// The transaction's identity: [that of its name](TxnName::txn), or else its id and first account. If it begins
    /// with a key, or with a condition on a name, the reserved account of that shard takes the account's place.
    pub fn txn(&self, map: &ShardMap) -> TxnId {
        let first = match self.subjects().next() {
            Some(Subject::Account(account)) => account,
            Some(Subject::Key(key)) => ShardMap::reserved(map.shard_of_key(key)),
            Some(Subject::Name(name)) if self.naming.is_some() => return name.txn(map),
            // The client chooses the id, so under the home of names it could use up the id of a name.
            Some(Subject::Name(name)) => ShardMap::reserved(map.layout.shard_of_name(name)),
            None => AccountId(0),
        };
        TxnId { id: self.id, first }
    }

    /// The shards of its keys, and the birth shards of its accounts; they may repeat.
    pub fn shards<'a>(&'a self, map: &'a ShardMap) -> impl Iterator<Item = ShardId> + use<'a> {
        self.shards_with(map, &())
    }

    /// As [`Transaction::shards`], with moved accounts in their hosts.
    pub fn shards_with<'a, H: AccountLocator>(
        &'a self,
        map: &'a ShardMap,
        hosts: &'a H,
    ) -> impl Iterator<Item = ShardId> + use<'a, H> {
        self.subjects().filter_map(|subject| subject.shard(map, hosts))
    }

    /// All participating groups if no account has moved, the coordinator first.
    pub fn participants(&self, map: &ShardMap) -> Participants {
        self.participants_with(map, &())
    }

    /// As [`Transaction::participants`], with moved accounts in their hosts.
    pub fn participants_with(&self, map: &ShardMap, hosts: &impl AccountLocator) -> Participants {
        Participants::of(self.subjects(), map, hosts)
    }
}

impl Action {
    pub fn txn(&self, map: &ShardMap) -> TxnId {
        match self {
            Action::Transfer(transfer) => TxnId::from(&**transfer),
            Action::Transaction(transaction) => transaction.txn(map),
            Action::Expire(expire) => TxnId { id: expire.id, first: expire.debit },
        }
    }

    /// All accounts and keys that it uses; the first one gives it its identity.
    pub fn subjects(&self) -> impl Iterator<Item = Subject<'_>> {
        let pair = match self {
            Action::Transfer(transfer) => Some([transfer.debit, transfer.credit]),
            Action::Expire(expire) => Some([expire.debit, expire.credit]),
            Action::Transaction(_) => None,
        };
        let others = self.transaction().into_iter().flat_map(Transaction::subjects);
        pair.into_iter().flatten().map(Subject::Account).chain(others)
    }

    /// All participating groups if no account has moved, the coordinator first.
    pub fn participants(&self, map: &ShardMap) -> Participants {
        self.participants_with(map, &())
    }

    /// As [`Action::participants`], with moved accounts in their hosts.
    pub fn participants_with(&self, map: &ShardMap, hosts: &impl AccountLocator) -> Participants {
        Participants::of(self.subjects(), map, hosts)
    }
}
