//! Scripted tests of a group: each file in `scripts/` is a scenario. The first line is its claim, followed by commands;
//! below each command is the complete trace of messages, timers and responses. `UPDATE_GOLDEN=1 cargo test -p
//! drachma-actors` rewrites the traces.
//!
//! - `group N [witness]`: a new group on n1 to nN, the last one perhaps a witness; first line
//! - `bound`: the group is created with its cluster, so its first members are fixed; second line
//! - `create NODE [witness]`: the node starts an empty replica
//! - `members NODE WORD NODE..`: an operator orders a change at the first node: `add`, `witness`, `read-only`,
//!   `remove`, each with nodes; `even`, `cancel`
//! - `version NODE new`, `version NODE old`: the node restarts with a program that knows the test format version, or
//!   does not
//! - `raise NODE LEVEL`, `raised RESULT`: an operator orders a format version; the last response must have this result
//! - `level NODE LEVEL`: the node's applied state must have this format version
//! - `map NODE VERSION [LEVEL]`: the node tells its replica which members its cluster map has; until then the map
//!   limits nothing
//! - `voters NODE`: shows the members that the node has applied
//! - `copies`: shows the old copies of disks that the running nodes report
//! - `forks`: shows the nodes that report a fork or a stop
//! - `claim NODE NODE MORE`: a backup claims, at the first node, the entries that the second has last applied, and so
//!   many more
//! - `dismiss NODE`: an operator dismisses the claims that the node has stored
//! - `wait NODE MS`: sets how long it waits for missing voters after its next start
//! - `space NODE FREE RESERVE`, `lacks NODE`: sets the free bytes of its disk; shows how many its replica lacks
//! - `memory NODE STATE`: its memory is `free`, `low` or `full`
//! - `time MS`: time advances in steps of 5 ms; timers fire, but no messages are delivered
//! - `run MS`: as `time`, but delivers all messages at every step
//! - `pause MS`: time advances while no node runs, so their timers fire late
//! - `deliver [FROM] [TO] [KIND]`: delivers all queued messages, or those that match (`*` for any), once
//! - `drop [FROM] [TO] [KIND]`: drops the queued messages that match
//! - `turn [FROM] [TO] [KIND]`: reverses the order of the queued messages that match
//! - `cut NODE`, `mend NODE`: begins and ends dropping all messages from and to the node
//! - `cut NODE NODE`: the same for one pair of nodes, in both directions
//! - `disk NODE hold`, `disk NODE go`: the disk completes no writes, and resumes
//! - `history NODE hold`, `history NODE go`: pages of the ledger's history cannot be read, and can again
//! - `crash NODE`, `start NODE`: the node loses everything that is not on disk, and all messages from and to it;
//!   restarts
//! - `crash NODE late`: as `crash`, but messages that it has sent are still delivered
//! - `rot NODE`: damages the last synced record on its disk: after a restart its log is possibly truncated
//! - `tear NODE`: tears an unsynced write: its log is possibly truncated, but has lost nothing
//! - `lose NODE SLOT`: its log provably loses its end, from the record that has accepted this slot on
//! - `hole NODE FROM UNTIL`: its disk can no longer read these chosen entries; a running replica is told
//! - `holes`: shows the damage that the running replicas report
//! - `wipe NODE`: formats its disk: empty, with another incarnation
//! - `copy NODE`: copies its disk
//! - `restore NODE`: restores its previous disk, or the copy
//! - `flip NODE`: flips a bit of a balance in its memory
//! - `unsnap NODE`: deletes the snapshots on its disk
//! - `clock NODE SECONDS`: sets the error of its wall clock, negative if it is slow
//! - `link NODE down`, `link NODE up`: the others notice that the connection to it breaks, or returns
//! - `transfer NODE ID [LAST]`: a client sends a transfer of 1 from account 1 to that node; one for each id up to
//!   `LAST`
//! - `read NODE ACCOUNT`: a client reads at that node
//! - `write NODE ID LEVEL`: a client sends a transfer to that node, with a consistency level
//! - `prepare NODE ID [LAST]`, `commit NODE ID [LAST]`: prepares, or commits, a transfer of 1 from another group to
//!   account 1; several in a bundle
//! - `position NODE [everywhere]`: a client requests the position of the group's log
//! - `look NODE ACCOUNT SLOT`, `look NODE ACCOUNT any`: a client reads from that replica: once it has applied so much,
//!   or at once
//! - `move NODE [NODE]`: an operator requests the first node to hand over leadership to the second, or to any other
//! - `replace-disk NODE NODE`: an operator tells the first node that the disk of the second was replaced
//! - `snapshots BYTES`: replicas take a snapshot after this many bytes of entries; second line
//! - `damage`: damages the next piece of a snapshot that is delivered
//! - `quiet`, `loud`: stops and resumes the trace
//! - `state`, `dates`: shows every node; `dates` with its log time, and the error of its ledger's date

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, Epoch, GroupId, NodeId, ReplicaId, ShardGeneration, Slot, TransferId, TxnId,
};
use drachma_protocol::message::address::RoleKind;
use drachma_protocol::message::client::{Call, ReadCall, Response};
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Prepare, Resolve, Verdict};
use drachma_protocol::message::level::{PositionCall, ReplicaReadCall, WriteCall};
use drachma_protocol::message::members::{ClaimsCall, FinalizeUpgradeCall, MembersCall};
use drachma_protocol::message::operator::{LeaderHandoverCall, OperatorAnswer, OperatorCall, ReplaceDiskCall};
use drachma_protocol::model::{Action, Grant, Members, Operation, Transfer};
use drachma_protocol::placement::cluster::GroupFact;
use drachma_protocol::time::{Date, Span};
use drachma_protocol::wire::codec::to_vec;

use super::{EPOCH, Filter, GROUP, TestGroup, genesis};
use crate::golden;
use crate::role::{FreeSpace, Input, MemoryState};

const DEADLINE: Span = Span::from_millis(2000);

/// A command, and what follows it.
struct Words<'a>(Vec<&'a str>);

impl<'a> Words<'a> {
    fn new(line: &'a str) -> Words<'a> {
        Words(line.split_whitespace().collect())
    }

    fn has(&self, index: usize) -> bool {
        index < self.0.len()
    }

    fn is(&self, index: usize, word: &str) -> bool {
        self.0.get(index) == Some(&word)
    }

    /// The argument at `index`; the first one has index 1.
    fn get<T: std::str::FromStr>(&self, index: usize) -> T {
        let word = self.0.get(index).unwrap_or_else(|| panic!("`{}` has no argument {index}", self.0.join(" ")));
        word.parse().unwrap_or_else(|_| panic!("`{}`: `{word}` is not valid", self.0.join(" ")))
    }

    fn node(&self, index: usize) -> NodeId {
        self.get(index)
    }

    /// The ids of `NODE ID [LAST]`.
    fn ids(&self) -> RangeInclusive<u64> {
        self.get(2)..=self.get(self.0.len() - 1)
    }

    /// The messages named by `[FROM] [TO] [KIND]`.
    fn filter(&self) -> Filter<'a> {
        let word = |index: usize| self.0.get(index).copied().filter(|word| *word != "*");
        let node = |index| word(index).map(|_| self.node(index));
        Filter { from: node(1), to: node(2), kind: word(3) }
    }
}

impl TestGroup {
    /// Carries out a command of a script.
    pub(crate) fn command(&mut self, line: &str) {
        let words = Words::new(line);
        let steps = || words.get::<u64>(1) / 5;
        match words.0[0] {
            "time" => {
                for _ in 0..steps() {
                    self.tick(false);
                }
            }
            "run" => {
                for _ in 0..steps() {
                    self.tick(true);
                }
            }
            "pause" => self.now = self.now + Span::from_millis(words.get(1)),
            "deliver" if !words.has(1) => self.deliver_all(),
            "deliver" => assert!(self.deliver_some(&words.filter()) > 0, "{line}: no queued message matches"),
            "turn" => self.reverse(&words.filter()),
            "drop" => self.drop_some(&words.filter()),
            "cut" if words.has(2) => drop(self.cut.insert((words.node(1), words.node(2)))),
            "cut" => drop(self.lost.insert(words.node(1))),
            "mend" if words.has(2) => drop(self.cut.remove(&(words.node(1), words.node(2)))),
            "mend" => drop(self.lost.remove(&words.node(1))),
            "disk" => self.hold_disk(words.node(1), words.is(2, "hold")),
            "history" => self.hold_history(words.node(1), words.is(2, "hold")),
            "crash" => self.crash(words.node(1), words.is(2, "late")),
            "start" => self.start(words.node(1)),
            "clock" => self.node(words.node(1)).wrong = words.get(2),
            "rot" => self.node(words.node(1)).disk.doubt = Some(true),
            "tear" => self.node(words.node(1)).disk.doubt = Some(false),
            "lose" => self.node(words.node(1)).disk.lose(Slot(words.get(2))),
            "hole" => self.make_hole(words.node(1), Slot(words.get(2))..Slot(words.get(3))),
            "holes" => self.holes(),
            "wipe" => self.wipe(words.node(1)),
            "copy" => {
                let node = self.node(words.node(1));
                node.replaced = node.disk.copy();
            }
            "restore" => {
                let node = self.node(words.node(1));
                node.disk = std::mem::take(&mut node.replaced);
            }
            "flip" => self.node(words.node(1)).replica.corrupt(),
            "unsnap" => self.node(words.node(1)).disk.snapshots.clear(),
            "link" => self.link(words.node(1), words.is(2, "up")),
            "prepare" => self.propose(words.node(1), words.ids().map(prepare)),
            "commit" => self.propose(words.node(1), words.ids().map(commit)),
            "snapshots" => self.set_snapshots(words.get(1)),
            "create" => self.create(words.node(1), words.is(2, "witness")),
            "members" => {
                let after = self.members(words.node(1)).last;
                self.request(words.node(1), order(after, &words));
            }
            "map" => {
                let fact = GroupFact {
                    version: ReplicaId(words.get(2)),
                    format_version: if words.has(3) { words.get(3) } else { FORMAT },
                    ..GroupFact::bootstrap(GROUP, self.founders.clone(), Vec::new())
                };
                self.step(words.node(1), RoleKind::Replica, Input::Groups(vec![fact]));
            }
            "version" => {
                self.crash(words.node(1), false);
                self.node(words.node(1)).disk.is_upgraded = words.is(2, "new");
                self.start(words.node(1));
            }
            "level" => {
                assert_eq!(self.node(words.node(1)).replica.ledger().format_version(), words.get::<u8>(2), "{line}")
            }
            "raised" => {
                let Some(Response::Operator(OperatorAnswer::FinalizeUpgrade(done))) = self.answers.pop() else {
                    panic!("{line}: no such response")
                };
                assert_eq!(format!("{:?}", done.result), words.0[1]);
            }
            "voters" => self.say(&format!("  {}", self.members(words.node(1)))),
            "space" => self.set_space(words.node(1), FreeSpace { free: words.get(2), reserve: words.get(3) }),
            "memory" => self.set_memory(words.node(1), words.0[2]),
            "lacks" => self.say(&format!("  {} bytes", self.nodes[&words.node(1)].replica.status().lacks_space)),
            "forks" => self.forks(),
            "copies" => self.copies(),
            "claim" => self.claim(words.node(1), words.node(2), words.get(3)),
            "dismiss" => self.dismiss(words.node(1)),
            "wait" => self.node(words.node(1)).disk.start_wait = words.get(2),
            "damage" => self.damage = true,
            "quiet" => self.quiet = true,
            "loud" => self.quiet = false,
            "state" => self.state(false),
            "dates" => self.state(true),
            _ => self.request(words.node(1), call(&words)),
        }
    }
}

impl TestGroup {
    fn set_space(&mut self, node: NodeId, space: FreeSpace) {
        self.step(node, RoleKind::Replica, Input::Space(space));
    }

    fn set_memory(&mut self, node: NodeId, state: &str) {
        let memory = MemoryState { is_low: state != "free", is_full: state == "full", free: 0, backlog: u64::MAX };
        self.step(node, RoleKind::Replica, Input::Memory(memory));
        self.step(node, RoleKind::Leader, Input::Memory(memory));
    }

    fn make_hole(&mut self, node: NodeId, slots: Range<Slot>) {
        let disk = &mut self.node(node).disk;
        disk.holes.push(slots);
        let damage = disk.damage();
        self.step(node, RoleKind::Replica, Input::LogDamaged(damage));
    }

    fn holes(&mut self) {
        let running = self.nodes.iter().filter(|(_, node)| node.up);
        let all = running.flat_map(|(id, node)| node.replica.damage().holes.into_iter().map(move |hole| (*id, hole)));
        for (node, hole) in all.collect::<Vec<_>>() {
            self.say(&format!("  {node}: {hole}{}", if hole.is_lost { ", lost" } else { "" }));
        }
    }

    fn copies(&mut self) {
        let running = self.nodes.iter().filter(|(_, node)| node.up);
        let all: Vec<_> = running.map(|(id, node)| (*id, node.leader.status().old_copies)).collect();
        for (node, copies) in all {
            for copy in copies {
                self.say(&format!("  {node}: {copy} runs on an old copy"));
            }
        }
    }

    fn forks(&mut self) {
        let running = self.nodes.iter().filter(|(_, node)| node.up);
        let all: Vec<_> =
            running.map(|(id, node)| (*id, node.leader.status().forked, node.replica.status().claims)).collect();
        for (node, forked, claims) in all {
            if !forked.is_empty() {
                self.say(&format!("  {node}: other entries on {forked:?}"));
            }
            for source in claims.stopped_by() {
                self.say(&format!("  {node}: stopped by {source}"));
            }
        }
    }

    fn claim(&mut self, node: NodeId, seen: NodeId, more: usize) {
        let ledger = self.nodes[&seen].replica.ledger();
        let call =
            ClaimsCall { of_backup: ledger.lineage().mark(ledger.applied().plus(more)), ..ClaimsCall::default() };
        self.submit(node, RoleKind::Replica, Call::Operator(OperatorCall::Claims(call)));
    }

    fn dismiss(&mut self, node: NodeId) {
        let call = ClaimsCall { dismiss: *self.nodes[&node].replica.status().claims, ..ClaimsCall::default() };
        self.submit(node, RoleKind::Replica, Call::Operator(OperatorCall::Claims(call)));
    }

    fn members(&self, node: NodeId) -> Members {
        *self.nodes[&node].leader.status().members.unwrap_or_default()
    }
}

/// The order in a command `members`.
fn order(after: ReplicaId, words: &Words<'_>) -> Call {
    let nodes = |name: &str| {
        words.0.iter().skip_while(|word| **word != name).skip(1).map_while(|word| word.parse().ok()).collect()
    };
    let add = nodes("add");
    let add_witnesses = nodes("witness");
    let add_read_only = nodes("read-only");
    let remove = nodes("remove");
    let even = words.0.contains(&"even");
    let cancel = words.0.contains(&"cancel");
    Call::Operator(OperatorCall::ChangeMembers(MembersCall {
        after,
        add,
        add_witnesses,
        add_read_only,
        remove,
        even,
        cancel,
    }))
}

/// The client's request of a command.
fn call(words: &Words<'_>) -> Call {
    let deadline = DEADLINE;
    let epoch = Epoch(1);
    let account = || AccountId(words.get(2));
    match words.0[0] {
        "transfer" => Call::Command(commands(words.ids())),
        "write" => Call::Write(WriteCall { level: words.get(3), command: commands(words.get(2)..=words.get(2)) }),
        "position" => Call::Position(PositionCall { everywhere: words.is(2, "everywhere"), deadline, epoch }),
        "look" => {
            let settled = !words.is(3, "any");
            let after = Slot(if settled { words.get(3) } else { 0 });
            let operations = vec![Operation::Read(account())];
            Call::ReplicaRead(ReplicaReadCall { operations, after, settled, deadline, epoch })
        }
        "read" => Call::Read(ReadCall { account: account(), deadline, epoch }),
        "move" => {
            let target = words.has(2).then(|| words.node(2));
            Call::Operator(OperatorCall::LeaderHandover(LeaderHandoverCall { target }))
        }
        "replace-disk" => Call::Operator(OperatorCall::ReplaceDisk(ReplaceDiskCall { node: words.node(2) })),
        "raise" => Call::Operator(OperatorCall::FinalizeUpgrade(FinalizeUpgradeCall { format_version: words.get(2) })),
        other => panic!("unknown command {other}"),
    }
}

/// A transfer of 1 from account 1 to account 2 for each of these ids.
pub(crate) fn commands(ids: RangeInclusive<u64>) -> ClientCommand {
    let debit = AccountId(1);
    let credit = AccountId(2);
    let transfer = |id: u64| {
        let id = TransferId(id.into());
        Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() }
    };
    let transfers: Vec<Transfer> = ids.map(transfer).collect();
    ClientCommand {
        kind: CommandKind::Transfers,
        deadline: DEADLINE,
        epoch: Epoch(1),
        count: transfers.len() as u32,
        body: Bytes::from(to_vec(&transfers)),
    }
}

/// The only attempt of a transfer of 1 from an account of another group.
fn attempt(id: u64) -> (Transfer, Attempt) {
    let id = TransferId(id.into());
    let debit = AccountId(101);
    let credit = AccountId(1);
    let transfer = Transfer { id, debit, credit, amount: 1, ledger: 1, code: 1, ..Transfer::default() };
    let ballot = Ballot { round: 1, replica: ReplicaId(1) };
    (transfer, Attempt { generation: ShardGeneration(1), home: GroupId(2), ballot, number: 1 })
}

fn prepare(id: u64) -> Command {
    let (transfer, attempt) = attempt(id);
    Command::Prepare(Prepare {
        txn: TxnId::from(&transfer),
        attempt,
        is_ordered: false,
        participants: Action::from(transfer).participants(&genesis().map),
        action: transfer.into(),
        deadline: DEADLINE,
        by: Grant::UNRESTRICTED,
    })
}

fn commit(id: u64) -> Command {
    let (transfer, attempt) = attempt(id);
    let txn = TxnId::from(&transfer);
    let verdict = Verdict::Commit;
    let at = Date(EPOCH).into();
    Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() })
}

fn play(name: &str) {
    let mut group = TestGroup::new(0);
    golden::script(&format!("paxos/scripts/{name}.txt"), |_, line| {
        let words = Words::new(line);
        if words.is(0, "group") {
            group = TestGroup::with_witnesses(words.get(1), words.is(2, "witness").into());
        } else if words.is(0, "bound") {
            group.bind();
        } else {
            group.command(line);
        }
        if !name.starts_with("a_fork_") {
            group.check_agreement();
        }
        std::mem::take(&mut group.trace)
    });
}

#[test]
fn scripts() {
    let mut names = golden::names("paxos/scripts");
    names.retain(|name| std::panic::catch_unwind(|| play(name)).is_err());
    assert!(names.is_empty(), "these scripts differ: {names:?}");
}
