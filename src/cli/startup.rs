//! Starts a local cluster and waits until it serves, and names the nodes that it cannot stop.

use std::pin::pin;
use std::time::{Duration, Instant};

use drachma_client::{Client, ClientError};
use drachma_protocol::ids::{GroupId, NodeId};

use super::exit::Failure;
use super::watch::StatusLine;
use super::{output, rights};
use crate::local::{LocalCluster, data};

/// The longest time for the nodes to recover their logs and for the groups to elect leaders.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest time for a leader to read the clocks of its group.
const FIRST_DATE_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often a wait for the nodes checks that they still run.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Starts all nodes, and waits until they are ready and every group has a leader.
pub(crate) async fn bring_up(cluster: &mut LocalCluster, timeout: Duration) -> Result<(), Failure> {
    let line = format!("the nodes are starting; {} show the time left", cluster.data().join("*.log").display());
    StatusLine::new(10).follow(Box::pin(start_and_wait(cluster, timeout)), async || (None, line.clone())).await
}

async fn start_and_wait(cluster: &mut LocalCluster, timeout: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + timeout;
    let remaining = || deadline.saturating_duration_since(Instant::now());
    let groups: Vec<GroupId> = cluster.settings().groups().iter().map(|group| group.id).collect();
    cluster.start_all()?;
    cluster.wait_all_ready(&cluster.local_nodes(), remaining()).await?;
    require_operator(cluster, remaining()).await?;
    for &group in &groups {
        while !cluster.wait_leaders(&[group], remaining().min(EXIT_CHECK_INTERVAL)).await {
            cluster.require_no_fatal_exit()?;
            if remaining().is_zero() {
                let logs = cluster.data().join("*.log");
                let message = format!("{group} has elected no leader in time; see {}", logs.display());
                return Err(Failure::unavailable(message));
            }
        }
    }
    if !cluster.wait_placement(None, remaining()).await {
        output::remark(
            "warning: the placement group has no leader; requests are not affected. See `drachma cluster health`",
        );
    }
    // The nodes keep running, because they begin to write as soon as the clocks are corrected.
    if let Ok(client) = Client::connect(cluster.client_options(Some(FIRST_DATE_TIMEOUT))).await {
        for warning in date_warnings(&client, &groups).await {
            output::remark(warning);
        }
    }
    Ok(())
}

/// A warning for each of these groups that has never had an agreed date.
pub(crate) async fn date_warnings(client: &Client, groups: &[GroupId]) -> Vec<String> {
    let survey = ClockSurvey::take(client, groups, FIRST_DATE_TIMEOUT).await;
    survey.without_date.iter().map(|line| format!("warning: {line}; synchronise them with NTP")).collect()
}

/// The clocks of some groups, as their leaders see them.
#[derive(Default)]
pub(crate) struct ClockSurvey {
    /// A line for each group that refuses writes, because it has never had an agreed date.
    pub(crate) without_date: Vec<String>,
    /// A line for each other group with a wrong clock.
    pub(crate) wrong: Vec<String>,
    pub(crate) leaderless: Vec<GroupId>,
}

impl ClockSurvey {
    /// Asks the leaders. A group without a date gets a moment, because its leader may not have read all clocks yet.
    pub(crate) async fn take(client: &Client, groups: &[GroupId], timeout: Duration) -> ClockSurvey {
        let deadline = Instant::now() + timeout.min(FIRST_DATE_TIMEOUT) + client.network_allowance();
        let mut survey = ClockSurvey::default();
        for &group in groups {
            let mut leader = client.leader(group, timeout).await;
            while Instant::now() < deadline && leader.as_ref().is_none_or(|(_, status)| status.lack_of_date().is_some())
            {
                tokio::time::sleep(POLL_INTERVAL).await;
                leader = client.leader(group, timeout).await;
            }
            let Some((_, status)) = leader else {
                survey.leaderless.push(group);
                continue;
            };
            if let Some(reason) = status.lack_of_date() {
                survey.without_date.push(format!("{group} {reason}"));
            } else if let Some(fault) = status.clocks.and_then(|clocks| clocks.fault()) {
                survey.wrong.push(format!("{group}: {fault}"));
            }
        }
        survey
    }
}

/// Fails if the nodes accept no client, or the identity may not watch them. Either would otherwise look like a group
/// without a leader.
pub(crate) async fn require_operator(cluster: &mut LocalCluster, timeout: Duration) -> Result<(), Failure> {
    if cluster.lacks_access_list() {
        return Err(Failure::usage(
            "the cluster was created without TLS, so it has no access list, and admits no users",
        )
        .hint(
            "start it with `mode = \"off\"` under [tls], and follow \
                 docs/operations/security.md#migrating-from-plain-connections",
        ));
    }
    let mut connecting = pin!(Client::connect(cluster.client_options(Some(timeout))));
    let connected = loop {
        match tokio::time::timeout(EXIT_CHECK_INTERVAL, &mut connecting).await {
            Ok(connected) => break connected,
            Err(_) => cluster.require_no_fatal_exit()?,
        }
    };
    match connected {
        Ok(client) => rights::require_operator_of(&client, timeout).await,
        Err(error @ ClientError::Identity(_)) => Err(Failure::usage(error)
            .hint("`drachma access cert user owner` renews owner.pem; --identity names another file")),
        Err(error @ ClientError::Unreachable(_)) => Err(Failure::unavailable(error).hint("see the nodes' logs")),
        Err(ClientError::Waiting(_) | ClientError::Protocol(_)) => Ok(()),
    }
}

/// Fails if there are [unmanaged](LocalCluster::unmanaged) nodes among those that should have stopped.
pub(crate) fn require_stopped(cluster: &LocalCluster, unmanaged: &[NodeId]) -> Result<(), Failure> {
    let Some(first) = unmanaged.first() else { return Ok(()) };
    let lock = data::lock_file(cluster.data(), *first);
    Err(Failure::failed(format!("still running, but not as a process of `drachma up`: {}", output::list(unmanaged)))
        .hint(format!(
            "stop each where it was started, or with SIGTERM; {} has the process id of {first}",
            lock.display()
        )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::block_on;
    use crate::local::temporary_directory;
    use crate::local::tests::scripted;

    #[test]
    fn a_node_that_ends_is_reported_without_waiting_for_the_others() {
        // Either only n2 ends, while the others are never ready; or all end after they were ready.
        for start in ["[ $3 = n2 ] || exec sleep 1000", "echo ready $3"] {
            let scratch = temporary_directory().unwrap();
            let mut cluster = scripted(&scratch, &format!("{start}; echo disk full >&2"));
            cluster.format_all().unwrap();
            let failure = block_on(bring_up(&mut cluster, READY_TIMEOUT)).unwrap_err();
            assert!(failure.message.ends_with("did not start: disk full"), "{failure}");
        }
    }
}
