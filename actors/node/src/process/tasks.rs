//! The tasks that end when a node stops: its listeners, connections and links.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Stops the node's tasks, and waits for them. Shared by all threads.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tasks {
    /// Tracks the tasks for which the node waits.
    pub(crate) running: TaskTracker,
    /// Cancelled when the node stops.
    pub(crate) stopping: CancellationToken,
}

impl Tasks {
    /// Runs a task on the current thread until the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let stopping = self.stopping.clone();
        self.running.spawn_local(async move { stopping.run_until_cancelled(task).await });
    }
}
