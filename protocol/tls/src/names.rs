//! The names in certificates. They are never looked up in DNS, so nodes can move and keep their certificates.

use std::fmt;

use drachma_protocol::ids::NodeId;
use drachma_protocol::model::UserName;

/// The suffix of all names of a cluster: `drachma` in `n1.node.drachma` and `payments.user.drachma`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Domain(String);

impl Domain {
    pub fn new(name: &str) -> Domain {
        Domain(name.to_ascii_lowercase())
    }

    pub fn node(&self, node: NodeId) -> String {
        format!("{node}.node.{self}")
    }

    /// The name that all nodes share, for callers that know only an address.
    pub fn any_node(&self) -> String {
        format!("node.{self}")
    }

    pub fn user(&self, user: &UserName) -> String {
        format!("{user}.user.{self}")
    }

    pub(crate) fn node_of(&self, name: &str) -> Option<NodeId> {
        name.strip_suffix(&self.0)?.strip_suffix(".node.")?.parse().ok()
    }
}

impl Default for Domain {
    fn default() -> Domain {
        Domain::new("drachma")
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
