//! The kinds of problems. Each has an alert in `deploy/prometheus/alerts.yml` and a section in
//! `docs/operations/runbook.md`.

use drachma_protocol::message::health::Impact;
use drachma_protocol::time::Span;

/// A kind of problem. Kinds that differ only in their impact share a name.
#[derive(Debug)]
pub(crate) struct ProblemKind {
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
    NO_QUORUM: "no_quorum", Replica, logged_after(3), "start the nodes of GROUP that are down, and check the network between them; if their disks are lost, follow docs/operations/recover.md";
    REPEATED_ELECTIONS: "repeated_elections", Warning, logged_after(0), "if GROUP has no leader, start all its nodes; if it has one, give them more CPU time or raise `leader_timeout`";
    PLACEMENT_DOWN: "placement_down", Warning, shown_after(10), "start the nodes of the placement group; if they are lost for good, run `drachma cluster placement reset`";
    WRITING_STOPPED: "writing_stopped", Group, logged_after(0), "delete and replace nothing yet; follow `writing_stopped` in docs/operations/runbook.md";
    WRITES_LOST: "writes_lost", Group, logged_after(0), "delete nothing; start the nodes of GROUP on their newest disks, or run `drachma backup recover`, with --backup if you have one; see `writes_lost` in docs/operations/runbook.md";
    LOG_FORKED: "log_forked", Warning, logged_after(0), "delete and replace nothing yet; follow `log_forked` in docs/operations/runbook.md";
    NOT_ADMITTED: "not_admitted", Replica, logged_after(2), "if its disk was replaced or restored, run `drachma group member replace-disk NODE`";
    OLD_DISK: "not_admitted", Warning, logged_after(0), "delete nothing yet; if GROUP has a leader, run `drachma group member replace-disk PEER`; otherwise start its nodes on their newest disks, or follow docs/operations/recover.md";
    OLD_DISKS_RESUMED: "log_forked", Warning, logged_after(0), "stop the clients, and resend every request since the date of the copies; this warning ends after a day, or when NODE restarts";
    LOG_TAIL_LOST: "log_tail_lost", Replica, logged_after(5), "start all nodes of GROUP, so that NODE can catch up; then check its disk";
    QUARANTINED: "quarantined", Replica, logged_after(0), "install a corrected build, then run `drachma group resume GROUP`; `drachma log GROUP --offline DIR` shows the entry; without such a build, follow docs/operations/recover.md";
    LEVEL_UNKNOWN: "level_unknown", Replica, logged_after(0), "restart NODE with the version of the other nodes; its data is intact";
    GROUP_HANGS: "group_hangs", Replica, shown_after(5), "check the CPU, memory and disk of NODE; restart it if this lasts";
    MEMBER_DOWN: "member_down", Warning, shown_after(3), "start PEER; if it is lost for good, run `drachma group member replace PEER NEW`";
    MEMBER_LAGS: "member_lags", Warning, shown_after(10), "check the disk and network of PEER, and stop no other node of GROUP meanwhile";
    IN_DOUBT: "in_doubt", Warning, logged_after(0), "`drachma txn in-doubt` names the group that decides: restore its majority, or the links to it";
    MOVE_STUCK: "move_stuck", Warning, shown_after(30), "`drachma shard list --moving` says what it waits for";
    CLOSING_STUCK: "closing_stuck", Warning, shown_after(15), "restore the group that it waits for, or the links to it; the closing then finishes by itself";
    EVENT_STUCK: "event_stuck", Warning, logged_after(0), "start the node that it waits for, or run `drachma cluster events cancel ID`";
    NODE_DEAD: "node_dead", Warning, logged_after(0), "start the dead node, provide a spare with `drachma node mark NEW --spare`, or run `drachma group member replace OLD NEW`";
    ZONE_MAJORITY: "zone_majority", Warning, logged_after(0), "move a replica of GROUP to another zone with `drachma group member replace OLD NEW`";
    NEAR_LIMIT: "near_limit", Warning, logged_after(0), "raise the limit on all nodes, or move shards to other groups";
    MEMORY_LOW: "memory_low", Warning, logged_after(0), "give NODE more memory, or move shards to groups on other nodes";
    MEMORY_FULL: "memory_full", Warning, logged_after(0), "restart NODE with more memory; or end holds, delete keys, or move shards to groups on other nodes";
    WRONG_CLOCK: "wrong_clock", Warning, logged_after(5), "synchronise the clocks with NTP";
    NO_DATE: "wrong_clock", Group, logged_after(2), "synchronise the clocks of GROUP with NTP; it then accepts writes by itself";
    LINK_DOWN: "link_down", Warning, shown_after(3), "start PEER if it is down; otherwise check its address, name resolution, its certificate and the network";
    DISK_STALLED: "disk_stalled", Replica, logged_after(0), "check the disk of NODE; if it does not recover, run `drachma group member replace NODE NEW`";
    DISK_DAMAGED: "disk_damaged", Warning, logged_after(0), "start all peers of NODE, which repairs itself from them; delete nothing. Its log says if another program changed the files; otherwise read the kernel's log";
    DISK_DAMAGED_STOPS: "disk_damaged", Replica, logged_after(0), "start all peers of NODE, which repairs itself from them; delete nothing. Its log says if another program changed the files; otherwise read the kernel's log";
    DISK_REPAIRED: "disk_damaged", Warning, past(0), "the log of NODE says if another program changed its files; otherwise read the kernel's log and the disk's counters; this warning ends a day after the last repair";
    DATA_LOST: "data_lost", Warning, logged_after(0), "keep all disks of GROUP as they are, and follow `data_lost` in docs/operations/runbook.md";
    DATA_LOST_STOPS: "data_lost", Group, logged_after(0), "keep all disks of GROUP as they are, and follow `data_lost` in docs/operations/runbook.md";
    DISK_FAILING: "disk_failing", Warning, logged_after(0), "keep NODE running; provide a spare with `drachma node mark NEW --spare`, or run `drachma group member replace NODE NEW`";
    DISK_LOW: "disk_low", Warning, logged_after(0), "add disk space to NODE before its groups refuse writes";
    DISK_FULL: "disk_full", Warning, logged_after(0), "add disk space to NODE, or move shards to groups on other nodes; delete nothing in its data directory";
    CERTIFICATE_DUE: "certificate_due", Warning, logged_after(0), "renew what is due, with `drachma access cert renew`, `access cert replace-ca`, `access token create` or your CA, and install it; nothing needs a restart";
    NO_ROOM_FOR_COPY: "no_room_for_copy", Replica, logged_after(0), "add disk space to NODE, or give its place in GROUP to another node";
    CERTIFICATE_EXPIRED: "certificate_expired", Replica, logged_after(0),
        "replace the expired file of NODE; it needs no restart";
    CERTIFICATE_REVOKED: "certificate_revoked", Replica, logged_after(0), "if you still trust NODE, replace its identity file, from `drachma access cert renew NODE` or your CA; otherwise run `drachma group member replace NODE NEW`";
    CERTIFICATE_REFUSED: "certificate_refused", Warning, shown_after(3), "run `drachma access cert show FILE` on the identity files of NODE and PEER, and replace the wrong one";
    HTTPS_UNTRUSTED: "certificate_refused", Warning, logged_after(0), "give NODE an HTTPS certificate from the cluster's present CA; if you have moved HTTPS to an outside CA on purpose, restart NODE";
    RELOAD_FAILED: "reload_failed", Warning, logged_after(0), "correct the file that the log of NODE names, before you restart NODE";
    ACCESS_STALE: "access_stale", Warning, shown_after(2), "let NODE reach the placement group; if that is lost, run `drachma cluster placement reset`; if it has no list, run `drachma access apply`";
    ACCESS_RESCUE: "access_rescue", Warning, logged_after(0), "once an admin of the access list can connect, remove `rescue = true` from the access.toml of NODE";
    LOG_LINES_LOST: "log_lines_lost", Warning, logged_after(0), "check the program or file that takes the standard error of NODE";
    DUPLICATE_ID: "duplicate_id", Warning, logged_after(0), "the log of NODE names the id; follow `duplicate_id` in docs/operations/runbook.md";
    MAP_UNVERIFIED: "map_unverified", Warning, logged_after(0), "if `drachma group member list` agrees with PEER, run `drachma node sync NODE --from PEER`; otherwise revoke the certificate of PEER";
    REPLICA_KEPT: "replica_kept", Warning, logged_after(0), "delete the directory that the log of NODE names once `drachma cluster audit` passes";
    ERASURE_STALLED: "erasure_stalled", Warning, shown_after(10), "resolve the other problems of NODE, and follow `erasure_stalled` in docs/operations/runbook.md";
    UNREADABLE_CHANGE: "unreadable_change", Warning, logged_after(0), "run `drachma cluster audit`, and follow `unreadable_change` in docs/operations/runbook.md";
    OVERSIZED_MESSAGE: "oversized_message", Warning, logged_after(0), "report this bug, with the log of NODE";
}
