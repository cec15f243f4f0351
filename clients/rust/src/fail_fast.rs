//! Ends a call as soon as it needs a group that is down, for callers that have better uses for their time.
//!
//! A call may make many requests, each with its own retries. So none of them reports the group as an error: the first
//! one that needs it stops, and the whole call is dropped.

use std::cell::Cell;
use std::fmt;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use drachma_protocol::ids::GroupId;

use crate::router::Router;

tokio::task_local! {
    /// Exists during [`fail_fast`], and has the group at which a request has stopped.
    static STOPPED_AT: Cell<Option<GroupId>>;
}

/// The error of [`fail_fast`]. The call's outcome is unknown, as after a timeout.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct GroupDown {
    /// The group that the call needs.
    pub group: GroupId,
}

impl fmt::Display for GroupDown {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "group {} has no quorum", self.group)
    }
}

impl std::error::Error for GroupDown {}

/// Runs a call of a client, but drops it instead of sending a request that needs a group that is down.
///
/// A group counts as down if it seems to have no quorum, and no leader has responded for a second. The first call
/// after an outage may still fail; it makes the client look for the new leader.
///
/// # Errors
/// [`GroupDown`]. Earlier requests of the call may have taken effect.
pub async fn fail_fast<F: Future>(call: F) -> Result<F::Output, GroupDown> {
    let mut call = pin!(call);
    let watched = poll_fn(|context| match call.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => match STOPPED_AT.with(Cell::get) {
            Some(group) => Poll::Ready(Err(GroupDown { group })),
            None => Poll::Pending,
        },
    });
    STOPPED_AT.scope(Cell::new(None), watched).await
}

/// Whether the current call runs in [`fail_fast`].
pub(crate) fn is_active() -> bool {
    STOPPED_AT.try_with(|_| ()).is_ok()
}

/// Whether a request that needs these groups must stop. If so, it must not end either: [`fail_fast`] drops its call
/// at the end of this poll.
pub(crate) fn must_stop<'a>(router: &Router, groups: impl IntoIterator<Item = &'a GroupId>) -> bool {
    let stop = |stopped_at: &Cell<Option<GroupId>>| {
        let down = groups.into_iter().copied().find(|group| router.check_down(*group));
        stopped_at.set(stopped_at.get().or(down));
        down.is_some()
    };
    STOPPED_AT.try_with(stop).unwrap_or(false)
}
