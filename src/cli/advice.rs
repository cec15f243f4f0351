//! The hints that several commands give, and the exit statuses for the errors of `drachma_admin` and the named API.

use std::collections::BTreeSet;

use drachma_admin::{Error, ErrorKind};
use drachma_client::Status;
use drachma_client::books::{self, Code};
use drachma_protocol::ids::{AccountId, GroupId};
use drachma_protocol::message::members::MembersResult;
use drachma_protocol::message::operator::{LeaderHandoverResult, ReplaceDiskResult};

use super::exit::Failure;
use super::{output, tables};

/// The hint after a denial.
pub(crate) const RIGHTS_HINT: &str = "`drachma access whoami` shows your rights; they are set in the access list";

/// Why a write has no final answer. `awaited` is the account or key for which it has waited, if that is known.
pub(crate) fn no_answer(awaited: Option<&str>) -> String {
    match awaited {
        Some(subject) => format!("Other transactions kept {subject} busy until the deadline; see `drachma status`."),
        None => "No final answer; `drachma status` may show why.".to_owned(),
    }
}

impl From<books::Error> for Failure {
    fn from(error: books::Error) -> Failure {
        let refusal = match error {
            books::Error::Refused(refusal) => refusal,
            books::Error::Unknown(status) => {
                let message = format!("{}: a group has not responded in time", status.name());
                return Failure::unavailable(message).hint("`drachma status` shows why; repeating the command is safe");
            }
            books::Error::Contended(_) => return Failure::unavailable(error.to_string()),
            books::Error::Rejected(_) | books::Error::Conflict(_) => return Failure::failed(error),
        };
        let part = refusal.field.as_deref().and_then(tables::describe_pointer);
        let message = part.map_or_else(String::new, |part| part + ": ") + &refusal.detail;
        match refusal.code {
            Code::Invalid | Code::InvalidAmount => Failure::usage(message),
            Code::NoSuchLedger => Failure::usage(message)
                .hint("`drachma ledger list` shows the ledgers; `drachma ledger define` adds one"),
            Code::NoSuchChart => Failure::usage(message).hint("`drachma ledger chart LEDGER --set FILE` sets a chart"),
            Code::Denied => Failure::failed(format!("denied: {message}")).hint(RIGHTS_HINT),
            Code::CursorExpired => Failure::unavailable(message),
            _ => Failure::failed(message),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let message = message(&error);
        let failure = match error.kind() {
            ErrorKind::Invalid => Failure::usage(message),
            ErrorKind::Refused => Failure::failed(message),
            ErrorKind::Unavailable => Failure::unavailable(message),
        };
        Failure { hint: hint(&error), ..failure }
    }
}

/// Converts the error of a request to a group's leader whose retries are exhausted.
pub(crate) fn failure_after_retries(error: Error) -> Failure {
    match error {
        Error::NoLeader(_) => {
            Failure::unavailable(format!("{error}; `drachma status` shows its replicas")).hint(RUNBOOK)
        }
        Error::Client(_) => Failure::unavailable(format!("{error}; `drachma leader` shows the leaders")),
        error => error.into(),
    }
}

/// The error's message. For some errors it includes the advice, instead of a separate hint.
fn message(error: &Error) -> String {
    let advice = match error {
        Error::NoGroupLeft => return "--without leaves no group for the shards".to_owned(),
        Error::DiskNeeded { .. } => ". First bring back the other replicas; `drachma status` shows them",
        Error::DiskNotAdmitted { node, result: ReplaceDiskResult::Down, .. } => {
            &format!(". On its machine, start `drachma node --id {node}` with an empty directory; then try again")
        }
        Error::DiskNotAdmitted { result: ReplaceDiskResult::NoQuorum, .. } => "; `drachma status` shows them",
        Error::DiskNotAdmitted { result: ReplaceDiskResult::Busy, .. } => {
            "; try again when `drachma group member list` shows no change"
        }
        Error::HandoverFailed { result, .. } => match result {
            LeaderHandoverResult::Down => ". `drachma status` shows its state",
            LeaderHandoverResult::Lagging => ". Try again when `drachma status` shows that it has caught up",
            LeaderHandoverResult::NotTaken | LeaderHandoverResult::Busy => ". Try again",
            LeaderHandoverResult::Moved | LeaderHandoverResult::Already | LeaderHandoverResult::NotMember => "",
        },
        Error::LeaderNotServing { .. } => "; `drachma leader` shows when it does",
        _ => "",
    };
    format!("{error}{advice}")
}

fn hint(error: &Error) -> Option<String> {
    let hint = match error {
        Error::NoLeader(_) => &format!("`drachma status` shows which nodes are down; {RUNBOOK}"),
        Error::DiskNeeded { .. } => RUNBOOK,
        Error::NoSuchNode(_) => {
            "`drachma node list` shows the nodes; a new one must join first, see `drachma node --help`"
        }
        Error::NodeRemoved(_) => "its machine can join again under a new id, with an empty data directory",
        Error::MoveUnconfirmed { .. }
        | Error::MembersUnconfirmed(..)
        | Error::NodeRemovalUnconfirmed(_)
        | Error::PlacementUnconfirmed(_) => "it may still take effect; repeating the command is safe",

        Error::AlreadyMoving { shard, .. } => {
            &format!("wait for that move, or end it with `drachma shard cancel {shard}`")
        }
        Error::NotMoving(_) => "`drachma shard list --moving` shows the moves; to undo one, move the shard back",

        Error::SuccessorIsMember { old, .. } => {
            &format!("choose another node; `drachma node drain {old}` chooses for you")
        }
        Error::NoSuccessor { .. } => {
            "it must be up, upgraded, and not in that group; let a new node join, or shrink the group with `drachma group member remove`"
        }
        Error::OtherRole { wanted, .. } => {
            &format!("to give it the role {wanted}, remove it from the group and add it again")
        }
        Error::NodeFull(_) => "choose another node",
        Error::NewMemberSilent(_) => "start it, or choose another node; `drachma node list` shows which are up",
        Error::MembersRefused { group, result, .. } => &members_hint(*group, *result),
        Error::NodeInUse { node, .. } => {
            &format!("first run `drachma node drain {node}`, or `drachma group member replace {node} NEW`")
        }

        Error::NeedsDowntime { .. } => "give it three voters with `drachma group member add`, or add --allow-downtime",
        Error::NodeNeeded { .. } => {
            "it was left as it is. `drachma cluster health` says what to repair first; without a quorum, start or restart nodes by hand"
        }
        Error::NotRestarted(_) => "check that the command restarts this node; --dry-run prints it",
        Error::NotBack { .. } => {
            "stop no other node. See its log, and remove the cause or put the previous program back; if it only needs more \
             time, raise --wait"
        }

        Error::GroupIdReserved { free, .. } | Error::GroupIdUsed { free, .. } => &other_id(*free),
        Error::GroupExists { free, .. } => {
            &format!("{}; `drachma group relocate` moves a group to other nodes", other_id(*free))
        }
        Error::NoMajority { .. } => {
            "a majority must be up; `drachma node list` shows them. Repeating the command is safe"
        }
        Error::OnlyGroup(_) => "`drachma group relocate` moves it to other nodes",
        Error::GroupStarting(_) => "repeat the command once it has one",

        Error::PlacementDown(_) => {
            "requests are not affected. Start its nodes; `drachma status` names those that are down. To change groups, \
             members or shards without it, add --direct. If it is lost for good, run `drachma cluster placement reset`"
        }
        Error::PlacementWithoutDate { .. } => {
            "synchronise the clocks of its nodes with NTP. To replace one of them before that, add --direct"
        }
        Error::NoPlacementGroup => {
            "`drachma cluster placement reset` creates one; until then, add --direct to make a change"
        }
        Error::NotAdmin => RIGHTS_HINT,
        Error::AccessListsDiffer(_) => {
            "a node can claim any number, so read the list first: `drachma access export --from NODE > FILE`. Then name that file \
             in `drachma cluster placement reset --access FILE`, or in `drachma access apply FILE`"
        }
        Error::PlacementReplaced(_) => "repeat the command to finish the plan",
        Error::PlacementAlive { group, .. } => {
            &format!("`drachma group relocate {group} NODES` moves it to other nodes")
        }
        Error::NoSuchEvent(_) => "`drachma cluster events` lists them; only the newest 1,000 are kept",
        Error::TooManyEvents => "wait for one of them, or cancel one; `drachma cluster events` lists them",
        Error::StepSkipped(_) => "remove the cause, and repeat the command; it plans only the remaining steps",
        Error::PanickedAgain { .. } => "see its log. Start it with a corrected build, and repeat the command",
        Error::ResumeUnconfirmed { .. } => "repeat the command when all nodes are up",
        Error::Quarantined { .. } => "`drachma log GROUP --offline DIR --from SLOT` shows them without applying them",
        Error::NewerEntry { .. } => "run the command with the version of the nodes",
        Error::NotUpgraded { .. } => {
            "restart them with the new version; `drachma cluster upgrade status` lists the versions"
        }
        Error::UpgradeNeedsNode(_) => {
            "start it with the new version, or replace and remove it; then repeat the command"
        }
        Error::FinalizeBusy(_) => "repeat the command when `drachma group member list` shows no change",
        Error::NoSnapshotSinceUpgrade { .. } => "repeat the command; `drachma status` shows whether that replica lags",
        Error::MovesLost { .. } => {
            "put its newer data directories back, or run `drachma backup recover`; if the stop has only interrupted \
             these moves, add --during-move"
        }
        Error::VotersSilent(_) => "start a majority of the group's voters, and repeat the command",
        _ => return None,
    };
    Some(hint.to_owned())
}

fn members_hint(group: GroupId, result: MembersResult) -> String {
    let hint = match result {
        MembersResult::Outdated => {
            "`drachma group member list` shows its members; repeat the command if you still want it"
        }
        MembersResult::Busy => &format!("wait for that change, or end it with `drachma group member cancel {group}`"),
        MembersResult::TooMany => "name fewer nodes",
        MembersResult::Even => {
            "name one node more or less, or allow it with --even; to exchange a node of an existing group, use \
             `drachma group member replace`"
        }
        MembersResult::NoState => {
            "it needs at least one, and may have one witness; `drachma group remove` ends a group"
        }
        MembersResult::NoQuorum => "start them, or remove those that are down instead; `drachma status` shows them",
        MembersResult::HasHole => {
            "wait for the repair, which `drachma status` shows, or use `drachma group member replace`"
        }
        MembersResult::Ordered | MembersResult::AlreadyMember | MembersResult::NotMember | MembersResult::Invalid => {
            "`drachma group member list` shows its members"
        }
    };
    hint.to_owned()
}

fn other_id(free: Option<GroupId>) -> String {
    format!("choose another id{}", free.map_or_else(String::new, |free| format!(", such as {free}")))
}

/// The failure of a read without a response.
pub(crate) fn read_failure(ids: &[AccountId], status: Status) -> Failure {
    let named = match ids {
        [id] => format!("account {id}"),
        ids => format!("one of the accounts {}", output::list(ids)),
    };
    match status {
        Status::Denied => super::rights::denied(format!("read {named}")),
        Status::Unavailable => {
            Failure::unavailable(format!("unavailable: the group of {named} has no majority of running nodes"))
                .hint("`drachma status` shows which nodes are down")
        }
        _ => Failure::unavailable(format!("timed out reading {named}")).hint("a longer --timeout may help"),
    }
}

pub(crate) fn no_account(id: AccountId) -> Failure {
    Failure::failed(format!("account {id} does not exist"))
}

/// The hint for a group that does not serve.
pub(crate) const RUNBOOK: &str =
    "if a majority of its disks is permanently lost, or an entry cannot be applied, follow docs/operations/recover.md";

/// The hint for a date that finds nothing, because the history was imported later.
pub(crate) const IMPORTED_LATER: &str = "hint: nothing was posted then, but transfers that were imported later have such effective dates; --dates effective counts them";

/// Prints each piece of advice once, on standard error.
pub(crate) fn print_hints<'a>(advice: impl Iterator<Item = &'a str>) {
    let mut seen = BTreeSet::new();
    for hint in advice {
        if seen.insert(hint) {
            output::remark(format!("hint: {}", output::printable(hint)));
        }
    }
}

/// The hint for a cluster in which a node knows a newer format version than one of the groups uses.
pub(crate) fn unfinished_upgrade(version: u8) -> String {
    format!(
        "hint: the upgrade to format version {version} is unfinished; once all nodes have the new version, run `drachma cluster upgrade finish`"
    )
}
