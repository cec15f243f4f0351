//! Simulated operators, who administer the cluster while it suffers faults. They do not coordinate with each other.
//!
//! An *order* is an operator's request. A *turn* is a scheduled event at which an operator acts. The *healing* is the
//! moment at which the faults end.

pub(crate) mod creation;
pub(crate) mod disks;
pub(crate) mod joins;
pub(crate) mod leadership;
pub(crate) mod members;
pub(crate) mod moves;
pub(crate) mod submitter;
pub(crate) mod upgrade;

/// The client number of the operators who hand over leaderships and replace disks, counted from the first after the
/// ordinary clients.
const MAINTENANCE_CLIENT: u32 = 1;
/// The client number of the operator who moves shards.
const SHARDS_CLIENT: u32 = 2;
/// The client number of the operator who changes members.
pub(crate) const MEMBERS_CLIENT: u32 = 3;
/// The client number of the operator who submits events to the placement group.
const SUBMITTER_CLIENT: u32 = 4;
