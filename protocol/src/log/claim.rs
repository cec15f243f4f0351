//! Claims that a group has chosen certain entries. A group whose log lacks them has lost acknowledged writes, and must
//! stop.
//!
//! A true claim is harmless in a healthy group, however late or often it arrives, because every later leader has its
//! entries. The state of a claim only advances, so replicas can merge their claims in any order. Their number and size
//! are bounded.

use std::fmt;
use std::str::FromStr;

use super::lineage::LogMark;
use crate::ids::NodeId;
use crate::time::Date;
use crate::wire::codec::{Nothing, wire_enum, wire_struct};

/// The maximum number of open claims, and also of dismissed ones. One is enough to stop a group, and sources repeat
/// theirs.
const LIMIT: usize = 64;
/// The maximum length of the reason for a dismissal, in bytes.
pub const REASON_LIMIT: usize = 200;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ClaimSource {
    /// A replica on this node, of any group.
    Node(NodeId),
    /// A backup that has a [proof](super::proof), or whose user is an operator.
    Backup(Nothing),
}
wire_enum!(ClaimSource { 1 => Node, 2 => Backup });

impl ClaimSource {
    pub const BACKUP: ClaimSource = ClaimSource::Backup(Nothing {});
}

impl fmt::Display for ClaimSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClaimSource::Node(node) => node.fmt(f),
            ClaimSource::Backup(_) => f.write_str("backup"),
        }
    }
}

impl FromStr for ClaimSource {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ClaimSource, &'static str> {
        match text {
            "backup" => Ok(ClaimSource::BACKUP),
            node => node.parse().map(ClaimSource::Node).map_err(|_| "expected a node such as n3, or `backup`"),
        }
    }
}

/// The record of an operator's decision that a claim shall not stop its group.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Dismissal {
    /// The operator; `None` without TLS.
    pub user: Option<String>,
    /// When it was decided.
    pub date: Date,
    pub reason: String,
}
wire_struct!(Dismissal { user, date, reason });

/// A statement that a group has chosen the entries up to a log mark.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Claim {
    pub source: ClaimSource,
    pub mark: LogMark,
    /// Whether a quorum has shown that the group lacks them. Until then, the replica that has the claim may merely lag.
    pub is_confirmed: bool,
    /// Set once an operator has dismissed it.
    pub dismissal: Option<Dismissal>,
}
wire_struct!(Claim { source, mark, is_confirmed, dismissal });

impl Claim {
    /// A claim that has not been examined yet.
    pub fn new(source: ClaimSource, mark: LogMark) -> Claim {
        Claim { source, mark, is_confirmed: false, dismissal: None }
    }

    fn is_open(&self) -> bool {
        self.dismissal.is_none()
    }

    /// Whether `other` adds nothing to this claim.
    fn implies(&self, other: &Claim) -> bool {
        let is_as_advanced = !self.is_open() || (other.is_open() && (self.is_confirmed || !other.is_confirmed));
        self.source == other.source && self.mark.includes(other.mark) && is_as_advanced
    }
}

/// The claims about one group.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Claims {
    claims: Vec<Claim>,
}
wire_struct!(Claims { claims });

impl Claims {
    /// All claims, in the order of their arrival.
    pub fn all(&self) -> &[Claim] {
        &self.claims
    }

    /// The claims that are not dismissed.
    pub fn open(&self) -> impl Iterator<Item = &Claim> {
        self.claims.iter().filter(|claim| claim.is_open())
    }

    /// The marks of the dismissed claims.
    pub fn dismissed_marks(&self) -> Vec<LogMark> {
        self.claims.iter().filter(|claim| !claim.is_open()).map(|claim| claim.mark).collect()
    }

    /// The sources of the confirmed open claims, each once. The group has stopped if there are any.
    pub fn stopped_by(&self) -> Vec<ClaimSource> {
        let mut sources = Vec::new();
        for claim in self.open() {
            if claim.is_confirmed && !sources.contains(&claim.source) {
                sources.push(claim.source);
            }
        }
        sources
    }

    /// Adds a claim, or advances a known one. Returns whether anything has changed.
    pub fn add(&mut self, claim: Claim) -> bool {
        let is_too_long = claim.dismissal.as_ref().is_some_and(|Dismissal { user, reason, .. }| {
            user.iter().chain([reason]).any(|text| text.len() > REASON_LIMIT)
        });
        if is_too_long || self.claims.iter().any(|known| known.implies(&claim)) {
            return false;
        }

        self.claims.retain(|known| !claim.implies(known));
        // At the limit, a new open claim is dropped, while a dismissal replaces the oldest dismissal.
        if self.claims.iter().filter(|known| known.is_open() == claim.is_open()).count() >= LIMIT {
            if claim.is_open() {
                return false;
            }
            if let Some(oldest) = self.claims.iter().position(|known| !known.is_open()) {
                self.claims.remove(oldest);
            }
        }
        self.claims.push(claim);
        true
    }

    /// Adds the claims of another replica.
    pub fn merge(&mut self, other: &Claims) {
        for claim in other.claims.iter().take(2 * LIMIT) {
            self.add(claim.clone());
        }
    }

    /// Removes the open claims whose entries the group has.
    pub fn remove_satisfied(&mut self, has: impl Fn(LogMark) -> bool) {
        self.claims.retain(|claim| !claim.is_open() || !has(claim.mark));
    }
}

impl FromIterator<Claim> for Claims {
    fn from_iter<I: IntoIterator<Item = Claim>>(all: I) -> Claims {
        let mut claims = Claims::default();
        for claim in all {
            claims.add(claim);
        }
        claims
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Slot;

    fn heard(node: u16, length: u64) -> Claim {
        Claim::new(ClaimSource::Node(NodeId(node)), LogMark { length: Slot(length), ..LogMark::default() })
    }

    fn dismissed(node: u16, length: u64) -> Claim {
        Claim { dismissal: Some(Dismissal { user: None, date: Date(1), reason: String::new() }), ..heard(node, length) }
    }

    #[test]
    fn a_late_copy_undoes_neither_a_confirmation_nor_a_dismissal() {
        let confirmed = Claim { is_confirmed: true, ..heard(1, 9) };
        let mut claims: Claims = [heard(1, 9), confirmed.clone(), heard(1, 9)].into_iter().collect();
        assert_eq!(claims.stopped_by(), [confirmed.source]);
        assert!(claims.add(dismissed(1, 9)));
        assert!(!claims.add(confirmed) && !claims.add(heard(1, 8)));
        claims.remove_satisfied(|_| true);
        assert_eq!(claims.all(), [dismissed(1, 9)]);
    }

    #[test]
    fn a_dismissal_silences_neither_other_sources_nor_further_entries() {
        let claims: Claims = [dismissed(1, 9), heard(2, 9), heard(1, 10)].into_iter().collect();
        assert_eq!(claims.open().count(), 2);
    }

    #[test]
    fn claims_are_bounded_and_each_can_still_be_dismissed() {
        let mut claims: Claims = (0..200).flat_map(|node| [heard(node, 9), dismissed(node, 5)]).collect();
        assert_eq!(claims.all().len(), 2 * LIMIT);
        assert!(claims.add(dismissed(0, 9)));
        assert_eq!(claims.open().count(), LIMIT - 1);
    }
}
