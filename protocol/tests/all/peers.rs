//! Checks that today's code still reads and writes the log entries and the frames between nodes of every release that
//! upgrades in place. A node that is being upgraded must, until the upgrade is finalized.
//!
//! `protocol/tests/peer-vectors.txt` has samples of each kind at the newest format version, and each such release has a
//! copy of it. `UPDATE_GOLDEN=1` rewrites the file, and never the copies.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{GroupId, NodeId, ShardGeneration, ShardId};
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::command::{Command, Entry, EntryContent};
use drachma_protocol::message::gossip::MapMessage;
use drachma_protocol::message::moves::{MoveCommand, MoveMessage};
use drachma_protocol::message::peer::{PeerFrame, PeerMessage};
use drachma_protocol::message::{PaxosMessage, TxnMessage, peer};
use drachma_protocol::model::Members;
use drachma_protocol::placement::access::{AccessList, AccessVersion};
use drachma_protocol::placement::catalog::CatalogCommand;
use drachma_protocol::placement::cluster::{ClusterMap, GroupFact};
use drachma_protocol::placement::map::{MovedAccountTally, Ownership};
use drachma_protocol::wire::codec::{from_slice, to_vec};
use drachma_protocol::wire::frame::{self, FrameKind};
use drachma_protocol::wire::hex::from_hex;

use crate::values;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const FILE: &str = "peer-vectors.txt";
/// Enough arbitrary values that the rarest kind is among them.
const DRAWS: u64 = 4000;
/// Samples of each kind. One alone would leave many optional parts out.
const SAMPLES: usize = 3;

/// The name of a kind, such as `Txn/Move/Offer`, and the bytes of a frame or an entry.
type Sample = (String, Vec<u8>);

fn framed(name: String, message: &PeerMessage) -> Sample {
    let (group, roles) = match message {
        PeerMessage::Paxos(_) => (GroupId(1), [RoleKind::Leader, RoleKind::Replica]),
        _ => (GroupId(2), [RoleKind::Coordinator, RoleKind::Participant]),
    };
    let from = Address { node: NodeId(1), group: GroupId(1), role: roles[0] };
    let mut bytes = Vec::new();
    message.encode_frame(&mut bytes, frame::NEWEST, from, Address { node: NodeId(2), group, role: roles[1] });
    (name, bytes)
}

fn txn_sample(message: TxnMessage) -> Sample {
    let name = match &message {
        TxnMessage::Move(inner) => format!("Txn/Move/{}", inner.kind()),
        other => format!("Txn/{}", other.kind()),
    };
    framed(name, &PeerMessage::Txn(message))
}

/// An entry for each command of this one.
fn entry_samples(Entry { time, date, content, .. }: Entry) -> Vec<Sample> {
    let sample = |name: &str, content: EntryContent| {
        (format!("Entry/{name}"), to_vec(&Entry { format: FORMAT, time, date, content }))
    };
    let alone = |command: Command| {
        let name = match &command {
            Command::Move(inner) => format!("Commands/Move/{}", inner.kind()),
            Command::Catalog(numbered) => format!("Commands/Catalog/{}", numbered.1.kind()),
            other => format!("Commands/{}", other.kind()),
        };
        sample(&name, EntryContent::Commands(vec![command]))
    };
    match content {
        EntryContent::Commands(commands) => commands.into_iter().map(alone).collect(),
        EntryContent::Members(members) => {
            vec![sample("Members", EntryContent::Members(Members { format_version: FORMAT, ..members }))]
        }
        other => vec![sample(other.kind(), other)],
    }
}

/// Arbitrary maps are rarely valid, so this one is made by hand.
fn map_samples() -> [Sample; 8] {
    let nodes = [1, 2, 3].map(NodeId);
    let groups = [
        GroupFact::bootstrap_placement(GroupId(0), nodes.to_vec()),
        GroupFact::bootstrap(GroupId(1), nodes.to_vec(), vec![NodeId(3)]),
    ];
    let mut map = ClusterMap::bootstrap(nodes.map(|node| (node, format!("{node}:7101"))), groups);
    let moved_accounts = MovedAccountTally { count: 6, crossings: 7 };
    map.owners.push(Ownership { shard: ShardId(4), generation: ShardGeneration(5), owner: GroupId(1), moved_accounts });
    let map = Arc::new(map);
    let version = AccessVersion { group: GroupId(0), number: 8 };
    let messages = [
        MapMessage::Digest(u64::MAX),
        MapMessage::Map(map.clone()),
        MapMessage::Report(map.clone()),
        MapMessage::Announcement(map.clone()),
        MapMessage::News(map),
        MapMessage::News(ClusterMap { access: Some(version), ..ClusterMap::default() }.into()),
        MapMessage::AccessWanted(Some(version)),
        MapMessage::AccessList(AccessList { version, text: "# users".to_owned() }.into()),
    ];
    messages.map(|message| {
        let mut bytes = Vec::new();
        message.encode_frame(&mut bytes, frame::NEWEST);
        (format!("{:?}", message.kind()), bytes)
    })
}

/// The file's text: a line for each sample, with its name and its bytes in hexadecimal.
fn document() -> String {
    let paxos_sample =
        |message: PaxosMessage| framed(format!("Paxos/{}", message.kind()), &PeerMessage::Paxos(message));
    let mut samples = Vec::from(map_samples());
    samples.extend((0..DRAWS).map(values::draw).map(paxos_sample));
    samples.extend((0..DRAWS).map(values::draw).map(txn_sample));
    samples.extend((0..DRAWS).map(values::draw).flat_map(entry_samples));
    let mut kinds: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    for (name, bytes) in samples {
        kinds.entry(name).or_default().push(bytes);
    }
    let mut text = String::new();
    for (name, samples) in &kinds {
        for bytes in samples.iter().take(SAMPLES) {
            let hex: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            text += &format!("{name} {}\n", hex.concat());
        }
    }
    text
}

/// Decodes a sample, and encodes it again.
fn reencode(name: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    if name.starts_with("Entry/") {
        return from_slice::<Entry>(bytes).ok().map(|entry| to_vec(&entry));
    }
    let read = frame::decode(bytes).ok()?;
    let mut out = Vec::new();
    if matches!(read.kind, FrameKind::Paxos | FrameKind::Txn) {
        let PeerFrame { from, to, message } = peer::decode(read, NodeId(1), NodeId(2)).ok()?;
        message.encode_frame(&mut out, read.version, from, to);
    } else {
        frame::encode(&mut out, read.version, read.kind, 0, &MapMessage::decode(read.kind, read.body).ok()?);
    }
    Some(out)
}

/// The names of the samples that today's code cannot read, or would write differently.
fn changed(text: &str) -> Vec<&str> {
    let differs = |(name, hex): &(&str, &str)| {
        let bytes = from_hex(hex).unwrap();
        reencode(name, &bytes).as_ref() != Some(&bytes)
    };
    text.lines().map(|line| line.split_once(' ').unwrap()).filter(differs).map(|(name, _)| name).collect()
}

#[test]
fn the_peer_vectors_have_every_kind_of_message_and_command() {
    let text = document();
    let path = Path::new(ROOT).join("tests").join(FILE);
    let unions: [(&str, &[(&str, u64)]); 7] = [
        ("Paxos", PaxosMessage::KINDS),
        ("Txn", TxnMessage::KINDS),
        ("Txn/Move", MoveMessage::KINDS),
        ("Entry", EntryContent::KINDS),
        ("Entry/Commands", Command::KINDS),
        ("Entry/Commands/Move", MoveCommand::KINDS),
        ("Entry/Commands/Catalog", CatalogCommand::KINDS),
    ];
    let cases = unions.iter().flat_map(|(outer, kinds)| kinds.iter().map(move |(kind, _)| format!("{outer}/{kind}")));
    let peer_frames =
        FrameKind::ALL.into_iter().filter(|kind| *kind >= FrameKind::Paxos).map(|kind| format!("{kind:?}"));
    for name in cases.chain(peer_frames) {
        let is_one = |line: &str| line.strip_prefix(name.as_str()).is_some_and(|rest| rest.starts_with([' ', '/']));
        assert!(text.lines().any(is_one), "no {name} is drawn; define it in protocol/tests/layouts.txt");
    }

    if std::env::var_os("UPDATE_GOLDEN").is_some_and(|value| value == "1") {
        fs::write(&path, &text).unwrap();
    }
    assert!(
        fs::read_to_string(&path).is_ok_and(|stored| stored == text),
        "UPDATE_GOLDEN=1 writes {} anew",
        path.display()
    );
}

#[test]
fn the_peer_vectors_of_this_version_and_of_the_releases_that_have_a_copy_keep_their_bytes() {
    let releases = fs::read_dir(Path::new(ROOT).join("../tests/releases")).unwrap();
    let copies = releases.map(|entry| entry.unwrap().path().join(FILE)).filter(|path| path.exists());
    for text in copies.map(|path| fs::read_to_string(path).unwrap()).chain([document()]) {
        assert_eq!(changed(&text), Vec::<&str>::new(), "nodes that wrote these would not understand this version");
    }
    assert_eq!(changed("Entry/Commands 9401"), ["Entry/Commands"], "the check can fail");
}
