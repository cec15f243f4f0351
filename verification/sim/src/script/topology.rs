//! The script verbs that add and remove groups, and change their members.
//!
//! A `GroupFact` is a group's record in the cluster map.

use std::collections::BTreeMap;

use drachma_protocol::ids::{GroupId, NodeId, ReplicaId};
use drachma_protocol::message::members::MembersCall;
use drachma_protocol::model::REPLICAS_LIMIT;
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::rng::Rng;

use super::describe::list;
use super::{DirectorView, NodeSelector, Verb};
use crate::draw::{pick, shuffle};
use crate::faults::FaultAction;

/// The number of voters of a new group, and the fewest that a group is left with.
const VOTERS: usize = 3;

/// The groups that a script has added, and the membership changes that it has requested.
pub(super) struct TopologyChanges {
    /// The highest group id so far.
    last_group: GroupId,
    /// The added groups whose removal has not begun.
    added: Vec<GroupId>,
    /// The group whose removal began last.
    removed: Option<GroupId>,
    /// For each group, the membership version on which its last requested change was based. A second request based on
    /// that version would be refused.
    requested_versions: BTreeMap<GroupId, ReplicaId>,
}

impl TopologyChanges {
    /// For a cluster that begins with these groups.
    pub(super) fn new(groups: impl Iterator<Item = GroupId>) -> TopologyChanges {
        TopologyChanges {
            last_group: groups.max().unwrap_or_default(),
            added: Vec::new(),
            removed: None,
            requested_versions: BTreeMap::new(),
        }
    }

    /// The action of a verb, with a description; `None` if it has to wait. `targets` are the nodes that `selector`
    /// selects now.
    pub(super) fn act(
        &mut self,
        verb: Verb,
        selector: &NodeSelector,
        targets: &[NodeId],
        nodes: &[NodeId],
        view: &DirectorView<'_>,
        rng: &mut Rng,
    ) -> Option<(String, FaultAction)> {
        let mut nodes = nodes.to_vec();
        shuffle(rng, &mut nodes);
        // Running nodes come first. The sort is stable, so their order stays random.
        nodes.sort_by_key(|node| !view.running.contains(node));
        let is_open = |group: GroupId| view.groups.iter().any(|fact| fact.group == group);
        match verb {
            Verb::AddGroup => {
                let founders = nodes.get(..VOTERS)?.to_vec();
                self.last_group = GroupId(self.last_group.0.checked_add(1).filter(|id| GroupId(*id) != GroupId::NONE)?);
                self.added.push(self.last_group);
                let text = format!("add group {} on {}", self.last_group, list(&founders));
                Some((text, FaultAction::AddGroup(GroupFact::bootstrap(self.last_group, founders, Vec::new()))))
            }
            Verb::RemoveGroup if self.removed.is_some_and(is_open) => None,
            Verb::RemoveGroup => {
                self.removed = Some(self.added.pop_if(|group| is_open(*group))?);
                self.removed.map(|group| (format!("remove group {group}"), FaultAction::RemoveGroup(group)))
            }
            _ => {
                let is_selected = |fact: &&GroupFact| match selector {
                    NodeSelector::Group(group)
                    | NodeSelector::Leader(Some(group))
                    | NodeSelector::Follower(Some(group)) => fact.group == *group,
                    _ => fact.voters.iter().any(|node| targets.contains(node)),
                };
                let is_settled =
                    |fact: &&GroupFact| !fact.may_bootstrap() && fact.joining.is_empty() && fact.retired.is_empty();
                // A change that was requested for the current version has not taken effect yet.
                let has_no_request =
                    |fact: &&GroupFact| self.requested_versions.get(&fact.group) != Some(&fact.version);
                let groups: Vec<&GroupFact> =
                    view.groups.iter().filter(is_selected).filter(is_settled).filter(has_no_request).collect();
                let fact = (!groups.is_empty()).then(|| pick(rng, &groups))?;
                nodes.retain(|node| !fact.voters.contains(node));
                let change = membership_change(verb, fact, targets, &nodes)?;
                self.requested_versions.insert(fact.group, fact.version);
                Some(change)
            }
        }
    }
}

/// Builds a change of a group's voters that removes `targets` before others, and adds the first of the `candidates`.
fn membership_change(
    verb: Verb,
    fact: &GroupFact,
    targets: &[NodeId],
    candidates: &[NodeId],
) -> Option<(String, FaultAction)> {
    let size = fact.voters.len();
    let (remove, add) = match verb {
        Verb::Replace => (1, 1),
        Verb::Grow if size + 2 <= REPLICAS_LIMIT => (0, 2),
        Verb::Shrink if size >= VOTERS + 2 => (2, 0),
        Verb::Relocate => (size, size),
        _ => return None,
    };
    let mut voters = fact.voters.clone();
    voters.sort_by_key(|node| !targets.contains(node));
    let remove = voters[..remove].to_vec();
    let add = candidates.get(..add)?.to_vec();
    let text = match verb {
        Verb::Grow => format!("add {} to {}", list(&add), fact.group),
        Verb::Shrink => format!("remove {} from {}", list(&remove), fact.group),
        _ => format!("replace {} with {} in {}", list(&remove), list(&add), fact.group),
    };
    let call = MembersCall { after: fact.version, add, remove, even: size.is_multiple_of(2), ..MembersCall::default() };
    Some((text, FaultAction::ChangeMembers(fact.group, call)))
}
