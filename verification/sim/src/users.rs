//! Users, and rights that change. Each client is a user. Each node gets a new access list at its own time, so rights
//! differ between a request and its retry, and between one leader and the next.

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::{DEFAULT_MAX_AMOUNT, Grant, Permission, UserName, UserRole};
use drachma_protocol::rng::Rng;

use crate::client::key_ranges::KeyRanges;
use crate::client::names::PREFIXES;
use crate::draw::pick;
use crate::shape::ClusterShape;

/// Percentage of the versions of the file in which a user has fewer than all rights.
const RESTRICTED: u64 = 15;

/// Users with single permissions.
const COMPOSED: [&[UserRole]; 5] = {
    use Permission::{Authors, Backdate, Books, Control, Force, Open, Pay, Refund};
    use UserRole::Only;
    [
        &[Only(Pay)],
        &[Only(Refund), Only(Authors)],
        &[Only(Refund), Only(Force), Only(Backdate)],
        &[Only(Pay), Only(Refund), Only(Open)],
        &[Only(Control), Only(Books)],
    ]
};

/// A user's entry in a file. Checkers use it instead of the [`Grant`], whose logic they test.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Rights {
    pub user: UserName,
    pub roles: &'static [UserRole],
    /// Its only ledger; `None` for all.
    pub ledger: Option<u32>,
    /// Its parts of keys; `None` for all.
    pub keys: Option<Vec<String>>,
    /// Its only prefix of names; `None` for all.
    pub names: Option<&'static str>,
    /// The most that one of its transfers may move or hold; `None` for any amount.
    pub max_amount: Option<u128>,
}

impl Rights {
    /// Every right, for a client.
    pub fn all(client: u32) -> Rights {
        let user = format!("c{client}").parse().expect("a valid name");
        Rights { user, roles: &UserRole::DATA_ROLES, ledger: None, keys: None, names: None, max_amount: None }
    }

    /// Those of the admin, who only changes the access list.
    pub fn admin(client: u32) -> Rights {
        Rights { roles: &[UserRole::Admin], ..Rights::all(client) }
    }

    /// Those of a reader of one ledger and one prefix of names.
    pub fn tenant(client: u32) -> Rights {
        Rights { roles: &[UserRole::Reader], ledger: Some(1), names: Some(PREFIXES[0]), ..Rights::all(client) }
    }

    pub fn are_all(&self) -> bool {
        self.roles == UserRole::DATA_ROLES
    }

    /// The only ledger that the user may read, if there is such a bound. Operators read everything.
    pub fn only_readable_ledger(&self) -> Option<u32> {
        self.ledger.filter(|_| !self.roles.contains(&UserRole::Operator))
    }

    /// The only parts of keys that the user may read, if there is such a bound.
    pub fn only_readable_parts(&self) -> Option<&Vec<String>> {
        self.keys.as_ref().filter(|_| !self.roles.contains(&UserRole::Operator))
    }

    /// The rights of a client on a node at the time `now`. The file changes every `period`; both are in microseconds.
    pub fn at(seed: u64, period: u64, client: u32, node: NodeId, now: u64, shape: &ClusterShape) -> Rights {
        use UserRole::{Forcer, Importer, Manager, Operator, Poster, Reader};
        let lag = Rng::new(seed ^ u64::from(node.0)).below(3 * period);
        let mut rng = Rng::new(seed ^ (u64::from(client) << 48) ^ ((now + lag) / period) << 16);
        if !rng.chance(RESTRICTED) {
            return Rights::all(client);
        }
        let roles = pick::<&[UserRole]>(
            &mut rng,
            &[&[Reader], &[Operator], &[Poster], &[Poster, Operator], &[Manager], &[Manager], &[Importer]],
        );
        let ledger = pick(&mut rng, &[None, Some(1), Some(2), Some(2)]);
        let keys = rng
            .chance(50)
            .then(|| KeyRanges::of(shape).parts.into_iter().map(|(_, part)| part).filter(|_| rng.chance(60)).collect());
        let names = rng.chance(50).then(|| pick(&mut rng, &PREFIXES));
        let max_amount = pick(&mut rng, &[None, None, Some(DEFAULT_MAX_AMOUNT), Some(2), Some(20)]);
        let roles = if roles == [Poster] && rng.chance(50) { &[Forcer] } else { roles };
        if rng.chance(25) {
            return Rights { roles: pick(&mut rng, &COMPOSED), keys, ..Rights::all(client) };
        }
        Rights { roles, ledger, keys, names, max_amount, ..Rights::all(client) }
    }

    /// The grant that a node makes of the entry.
    pub fn grant(&self) -> Grant {
        let ledgers = self.ledger.map(|ledger| vec![ledger]);
        Grant::new(self.user.clone(), self.roles, ledgers, self.keys.clone())
            .and_then(|grant| grant.with_names(self.names.map(|prefix| vec![prefix.to_owned()])))
            .expect("the bounds are few and short")
            .with_max_amount(self.max_amount)
    }
}
