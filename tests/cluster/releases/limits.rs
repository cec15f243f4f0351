//! The limits that `cluster upgrade finish` brings to a cluster of 0.2.0, and what its clients learn of them.

use drachma_protocol::ids::GroupId;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::CommandKind;
use drachma_protocol::message::hello::Hello;
use drachma_protocol::model::{Operation, Outcome, Pend, Reason, Transaction, TransferResult};
use drachma_protocol::wire::codec::to_vec;
use drachma_protocol::wire::frame::{self, Kind};

use super::{DATA, Release};
use crate::support::{Heard, PATIENCE, Rig, client_hello, hello_frame, raw_command, transfer};

/// The release's cluster, with more settings under `[limits]`.
fn with_limits(limits: &str) -> Rig {
    let scratch = Release::of("0.2.0").unpack(DATA);
    let text = std::fs::read_to_string(scratch.path("cluster.toml")).unwrap();
    scratch.file("cluster.toml", &format!("{text}\n[limits]\n{limits}\n"));
    Rig::resume("release-limits", scratch)
}

#[test]
fn holds_get_their_limit_with_the_raise_and_old_clients_get_the_reason_other() {
    let mut rig = with_limits("holds = 1");
    let run = |rig: &Rig, it: &Transaction| rig.block_on(rig.client.transact(it, Some(PATIENCE))).status;
    let hold =
        |id| Transaction::of_chain(vec![Operation::Pend(Pend { transfer: transfer(id, 1, 2, 1), timeout: None })]);
    for transaction in [hold(0x7701), hold(0x7702)] {
        assert_eq!(run(&rig, &transaction), Outcome::Committed.into());
    }
    rig.says(0, "cluster upgrade finish");
    assert_eq!(run(&rig, &hold(0x7703)), Outcome::Rejected(Reason::HoldsLimit).into());
    rig.until("the warning", || rig.says(0, "status").contains("of [limits] holds (most are in ledger"));

    // The accounts' shard has moved there.
    let leader = rig.leader(2);
    let mut line = rig.line(leader);
    line.say(&hello_frame(&Hello { highest: frame::FIRST, ..client_hello() }));
    assert!(matches!(line.hear(), Heard::Welcome));
    let call = Call::Command(raw_command(CommandKind::Transaction, 1, to_vec(&hold(0x7703))));
    let mut out = Vec::new();
    frame::encode(&mut out, frame::FIRST, Kind::Request, 1, &Request { group: GroupId(2), call });
    line.say(&out);
    let Heard::Answer(_, Response::Transaction(done)) = line.hear() else { panic!("no result") };
    assert_eq!((done.result, done.replayed), (TransferResult::Done(Outcome::Rejected(Reason::Other)), true));
}
