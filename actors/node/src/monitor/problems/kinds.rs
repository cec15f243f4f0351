//! The kinds of problems, and their causes.
//!
//! A name stands for what the operator must do, so causes that need the same action share it. Each name belongs to one
//! alert in `deploy/prometheus/alerts.yml`, whose section in `docs/operations/runbook.md` explains it.

use drachma_protocol::message::health::Impact;
use drachma_protocol::time::Span;

/// A kind of problem with one of its causes.
#[derive(Debug)]
pub(crate) struct ProblemKind {
    /// Tells the causes of one name apart.
    pub(crate) cause: &'static str,
    /// Its name in reports, logs and metrics.
    pub(crate) name: &'static str,
    pub(crate) impact: Impact,
    /// How long a problem must last before it is logged and exported.
    pub(crate) delay: Span,
    /// Whether it also occurs briefly in a healthy cluster. Then `status`, too, shows it only after the delay.
    pub(crate) is_routine: bool,
    /// Whether it only reports that something is over.
    pub(crate) is_past: bool,
    /// What to do. `GROUP`, `NODE` and `PEER` stand for the ids.
    pub(crate) advice: &'static str,
}

/// Defines the kinds. `logged_after(n)` is shown at once and logged after n seconds; `shown_after(n)` is routine, and
/// also shown only then; `past(n)` reports something that is over.
macro_rules! kinds {
    ($($kind:ident: $name:literal, $impact:ident, $when:ident($seconds:literal), $advice:literal;)+) => {
        $(pub(super) const $kind: ProblemKind = ProblemKind {
            cause: stringify!($kind),
            name: $name,
            impact: Impact::$impact,
            delay: Span::from_millis($seconds * 1_000),
            is_routine: kinds!(@is_routine $when),
            is_past: kinds!(@is_past $when),
            advice: $advice,
        };)+

        #[cfg(test)]
        pub(super) const ALL: &[ProblemKind] = &[$($kind),+];
    };
    (@is_routine shown_after) => { true };
    (@is_routine logged_after) => { false };
    (@is_routine past) => { false };
    (@is_past past) => { true };
    (@is_past $other:ident) => { false };
}

kinds! {
    NO_LEADER: "no_leader", Replica, shown_after(3), "start the nodes of GROUP that are down, and check the network between them";
    NO_QUORUM: "no_leader", Replica, logged_after(3), "start the nodes of GROUP that are down, and check the network between them; if their disks are lost, follow docs/operations/recover.md";
    REPEATED_ELECTIONS: "repeated_elections", Warning, logged_after(0), "give the nodes of GROUP more CPU time, or raise `leader_timeout`";
    PLACEMENT_DOWN: "placement_down", Warning, shown_after(10), "start the nodes of the placement group; if they are lost for good, run `drachma cluster placement reset`";
    WRITING_STOPPED: "data_at_risk", Group, logged_after(0), "delete and replace nothing yet; follow docs/operations/runbook.md#replicas-that-differ";
    WRITES_LOST: "data_at_risk", Group, logged_after(0), "delete nothing; start the nodes of GROUP on their newest disks, or run `drachma backup recover`, with --backup if you have one; see docs/operations/runbook.md#lost-writes";
    LOG_FORKED: "data_at_risk", Warning, logged_after(0), "delete and replace nothing yet; follow docs/operations/runbook.md#lost-writes";
    NOT_ADMITTED: "not_voting", Replica, logged_after(2), "if its disk was replaced or restored, run `drachma group member replace-disk NODE`";
    LOG_TAIL_LOST: "data_at_risk", Replica, logged_after(5), "delete and replace nothing yet; start all nodes of GROUP, so that NODE can catch up; then check its disk";
    OLD_DISK: "not_voting", Warning, logged_after(0), "delete nothing yet; if GROUP has a leader, run `drachma group member replace-disk PEER`; otherwise start its nodes on their newest disks, or follow docs/operations/recover.md";
    OLD_DISKS_RESUMED: "data_at_risk", Warning, logged_after(0), "pause new requests, and resend every request since the date of the copies; this warning ends after a day, or when NODE restarts";
    QUARANTINED: "quarantined", Replica, logged_after(0), "install a corrected build, then run `drachma group resume GROUP`; `drachma log GROUP --offline DIR` shows the entry; without such a build, follow docs/operations/recover.md";
    LEVEL_UNKNOWN: "not_voting", Replica, logged_after(0), "restart NODE with the version of the other nodes; its data is intact";
    GROUP_HANGS: "node_slow", Replica, shown_after(5), "check the CPU, memory and disk of NODE; restart it if this lasts";
    MEMBER_DOWN: "node_down", Warning, shown_after(3), "start PEER; if it is lost for good, run `drachma group member replace PEER NEW`";
    MEMBER_LAGS: "node_slow", Warning, shown_after(10), "check the disk and network of PEER, and stop no other node of GROUP meanwhile";
    IN_DOUBT: "in_doubt", Warning, logged_after(0), "`drachma txn in-doubt` names the group that decides: restore its majority, or the links to it";
    MOVE_STUCK: "change_stuck", Warning, shown_after(30), "`drachma shard list --moving` says what it waits for";
    CLOSING_STUCK: "change_stuck", Warning, shown_after(15), "restore the group that it waits for, or the links to it; the closing then finishes by itself";
    EVENT_STUCK: "change_stuck", Warning, logged_after(0), "start the node that it waits for, or run `drachma cluster events cancel ID`";
    NODE_DEAD: "node_down", Warning, logged_after(0), "start PEER, provide a spare with `drachma node mark NEW --spare`, or run `drachma group member replace PEER NEW`";
    ZONE_MAJORITY: "zone_majority", Warning, logged_after(0), "move a replica of GROUP to another zone with `drachma group member replace OLD NEW`";
    NEAR_LIMIT: "near_limit", Warning, logged_after(0), "raise the limit on all nodes, or move shards to other groups";
    MEMORY_LOW: "memory_low", Warning, logged_after(0), "give NODE more memory, or move shards to groups on other nodes";
    MEMORY_FULL: "memory_full", Warning, logged_after(0), "restart NODE with more memory; or end holds, delete keys, or move shards to groups on other nodes";
    WRONG_CLOCK: "wrong_clock", Warning, logged_after(5), "synchronise the clocks with NTP";
    NO_DATE: "wrong_clock", Group, logged_after(2), "synchronise the clocks of GROUP with NTP; it then accepts writes by itself";
    LINK_DOWN: "link_down", Warning, shown_after(3), "start PEER if it is down; otherwise check its address, name resolution, its certificate and the network";
    SLOW_LINK: "slow_link", Warning, logged_after(0), "check the network and the CPU time of the node that has the most slow links";
    SLOW_DISK: "slow_disk", Warning, logged_after(0), "check the disk of NODE for throttling and other writers; if it stays slow, run `drachma group member replace NODE NEW`";
    DISK_STALLED: "node_slow", Replica, logged_after(0), "check the disk of NODE; if it does not recover, run `drachma group member replace NODE NEW`";
    DISK_DAMAGED: "disk_damaged", Warning, logged_after(0), "start all peers of NODE, which repairs itself from them; delete nothing. Its log says if another program changed the files; otherwise read the kernel's log";
    DISK_DAMAGED_STOPS: "disk_damaged", Replica, logged_after(0), "start all peers of NODE, which repairs itself from them; delete nothing. Its log says if another program changed the files; otherwise read the kernel's log";
    DISK_REPAIRED: "disk_damaged", Warning, past(0), "the log of NODE says if another program changed its files; otherwise read the kernel's log and the disk's counters; this warning ends a day after the last repair";
    DATA_LOST: "data_at_risk", Warning, logged_after(0), "keep all disks of GROUP as they are, and follow docs/operations/runbook.md#damage-without-a-good-copy";
    DATA_LOST_STOPS: "data_at_risk", Group, logged_after(0), "keep all disks of GROUP as they are, and follow docs/operations/runbook.md#damage-without-a-good-copy";
    DISK_FAILING: "disk_failing", Warning, logged_after(0), "keep NODE running; provide a spare with `drachma node mark NEW --spare`, or run `drachma group member replace NODE NEW`";
    DISK_LOW: "disk_low", Warning, logged_after(0), "add disk space to NODE before its groups refuse writes";
    DISK_FULL: "disk_full", Warning, logged_after(0), "add disk space to NODE, or move shards to groups on other nodes; delete nothing in its data directory";
    CERTIFICATE_DUE: "certificate_due", Warning, logged_after(0), "renew what is due, with `drachma access cert renew`, `access cert replace-ca`, `access token create` or your CA, and install it; nothing needs a restart";
    NO_ROOM_FOR_COPY: "disk_low", Replica, logged_after(0), "add disk space to NODE, or give its place in GROUP to another node";
    CERTIFICATE_EXPIRED: "certificate_refused", Replica, logged_after(0),
        "replace the expired file of NODE; it needs no restart";
    CERTIFICATE_REVOKED: "certificate_refused", Replica, logged_after(0), "if you still trust NODE, replace its identity file, from `drachma access cert renew NODE` or your CA; otherwise run `drachma group member replace NODE NEW`";
    CERTIFICATE_REFUSED: "certificate_refused", Warning, shown_after(3), "run `drachma access cert show FILE` on the identity files of NODE and PEER, and replace the wrong one";
    HTTPS_UNTRUSTED: "certificate_refused", Warning, logged_after(0), "give NODE an HTTPS certificate from the cluster's current CA; if you have moved HTTPS to an outside CA on purpose, restart NODE";
    RELOAD_FAILED: "reload_failed", Warning, logged_after(0), "correct the file that the log of NODE names, before you restart NODE";
    ACCESS_STALE: "config_stale", Warning, shown_after(2), "let NODE reach the placement group; if that is lost, run `drachma cluster placement reset`; if it has no list, run `drachma access apply`";
    ACCESS_RESCUE: "access_rescue", Warning, logged_after(0), "once an admin of the access list can connect, remove `rescue = true` from the access.toml of NODE";
    LOG_LINES_LOST: "node_warning", Warning, logged_after(0), "check the program or file that takes the standard error of NODE";
    DUPLICATE_ID: "duplicate_id", Warning, logged_after(0), "the log of NODE names the id; follow docs/operations/runbook.md#duplicate_id";
    MAP_UNVERIFIED: "config_stale", Warning, logged_after(0), "if `drachma group member list` agrees with PEER, run `drachma node sync NODE --from PEER`; otherwise revoke the certificate of PEER";
    EMPTY_LEADER_ZONE: "node_warning", Warning, shown_after(10), "correct it with `drachma cluster placement set leader_zones=ZONES`";
    REPLICA_KEPT: "node_warning", Warning, logged_after(0), "read docs/operations/runbook.md#check-a-node before you delete the directory that the log of NODE names";
    ERASURE_STALLED: "erasure_stalled", Warning, shown_after(10), "resolve the other problems of NODE, and follow docs/operations/runbook.md#stuck";
    UNREADABLE_CHANGE: "unreadable_change", Warning, logged_after(0), "run `drachma cluster audit`, and follow docs/operations/runbook.md#unreadable_change";
    OVERSIZED_MESSAGE: "node_warning", Warning, logged_after(0), "report this bug, with the log of NODE";
}
