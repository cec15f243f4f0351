//! The status of a group on this node, from which its problems, metrics and readiness are derived.

use drachma_protocol::message::load::Measurement;
use drachma_protocol::message::operator::{
    AccountMoveStatus, InDoubtPage, LeaderPhase, LeaderStatus, MoveStatus, ReplicaStatus, ShardStatus, StuckClosing,
};
use drachma_protocol::message::placer::{EventsPage, PlacementPage};
use drachma_protocol::time::Span;

/// Maximum number of entries by which a ready replica may lag behind its leader. Under load, some entries are always in
/// transit.
pub(crate) const MAX_READY_LAG: u64 = 1_000;

/// The status of a group's roles; `None` for those that did not respond in time.
#[derive(Debug, Default)]
pub(crate) struct GroupView {
    pub(crate) leader: Option<LeaderStatus>,
    pub(crate) replica: Option<ReplicaStatus>,
    pub(crate) in_doubt: Option<InDoubtPage>,
    pub(crate) shards: Vec<ShardStatus>,
    /// Its shard moves, if this node leads.
    pub(crate) moves: Vec<MoveStatus>,
    /// Its moves of accounts, if this node leads.
    pub(crate) account_moves: Vec<AccountMoveStatus>,
    /// The closings that it cannot finish, if this node leads.
    pub(crate) stuck_closings: Vec<StuckClosing>,
    /// Only on the leader, in a poll for a load report.
    pub(crate) load: Option<Measurement>,
    /// This and `events` exist only on the placement group's leader.
    pub(crate) placement: Option<Box<PlacementPage>>,
    pub(crate) events: Option<EventsPage>,
}

/// Whether a replica leads its group, or follows a leader.
pub(crate) fn has_leader(leader: &LeaderStatus) -> bool {
    leader.phase == LeaderPhase::Serving || (leader.phase == LeaderPhase::Following && leader.leader.is_some())
}

/// The age of the oldest transaction in doubt. If the leader's date is known, it is more accurate than the one of the
/// last entry, which may be old.
pub(crate) fn oldest_in_doubt(view: &GroupView) -> Span {
    let Some(page) = &view.in_doubt else { return Span(0) };
    let clocks = view.leader.as_ref().and_then(|leader| leader.clocks.as_ref());
    let now = clocks.map_or(page.date, |clocks| clocks.date.max(page.date));
    page.rows.iter().map(|row| now.since(row.since)).max().unwrap_or_default()
}
