//! A client that sends what no correct client sends: paging and status requests, accounts of other groups, bodies that
//! do not match their envelopes. Its responses prove nothing; the test is that no node crashes.

use bytes::Bytes;

use drachma_protocol::ids::{AccountId, NodeId, TransferId, TxnId};
use drachma_protocol::message::client::{Call, CancelCall, ReadCall, Request};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::operator::{AccountsCall, NoArguments, OperatorCall, PageCall};
use drachma_protocol::model::{Flags, NewAccount};
use drachma_protocol::rng::Rng;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::to_vec;

use crate::draw::{exponential, pick};
use crate::history::{CreationRecord, History};
use crate::shape::ClusterShape;

/// The mean time between two requests, in microseconds.
const MEAN_PAUSE: u64 = 200_000;

/// A client whose requests make no sense.
pub struct MalformedClient {
    rng: Rng,
    last_correlation: u64,
    // The accounts that its last request creates.
    accounts: Vec<NewAccount>,
}

impl MalformedClient {
    pub fn new(rng: Rng) -> MalformedClient {
        MalformedClient { rng, last_correlation: 0, accounts: Vec::new() }
    }

    /// The time until its next request, in microseconds.
    pub fn pause(&mut self) -> u64 {
        1 + exponential(&mut self.rng, MEAN_PAUSE)
    }

    /// The node to ask, the correlation id, and the request. The history gets its possible effects, without a response.
    pub fn next_request(&mut self, now: u64, shape: &ClusterShape, history: &mut History) -> (NodeId, u64, Request) {
        self.last_correlation += 1;
        let (group, nodes) = &shape.groups[self.rng.below(shape.groups.len() as u64) as usize];
        let node = pick(&mut self.rng, nodes);
        let call = self.call(shape);
        let accounts = std::mem::take(&mut self.accounts);
        if !accounts.is_empty() {
            history.creations.push(CreationRecord { group: *group, accounts, invoked: now, answers: Vec::new() });
        }
        (node, self.last_correlation, Request { group: *group, call })
    }

    fn call(&mut self, shape: &ClusterShape) -> Call {
        let account = AccountId(u128::from(self.rng.below(shape.accounts * 2)));
        let txn = TxnId { id: TransferId(self.rng.next_u128()), first: account };
        let deadline = Span(self.rng.below(100_000));
        match self.rng.below(10) {
            0 => Call::Read(ReadCall { account, deadline, epoch: shape.map.epoch }),
            1 => Call::Lookup(CancelCall { txn, deadline, name: None }),
            2 => Call::Cancel(CancelCall { txn, deadline, name: None }),
            3 | 4 => Call::Operator(self.operator()),
            5..=7 => {
                // Beyond the accounts that other clients create.
                let id = AccountId(account.0 + 990_000);
                let new = NewAccount { id, ledger: 1, code: 1, flags: Flags::NONE, ..NewAccount::default() };
                self.accounts = vec![new];
                command(shape, CommandKind::CreateAccounts, 1, to_vec(&self.accounts))
            }
            // 0xc1 is the one byte that MessagePack never uses.
            8 => command(shape, CommandKind::TransfersAcross, 7, vec![0xc1]),
            _ => command(shape, CommandKind::Transfers, 7, vec![0xc1]),
        }
    }

    fn operator(&mut self) -> OperatorCall {
        let page = PageCall { from: self.rng.below(100), limit: self.rng.below(100) as u32 };
        match self.rng.below(8) {
            0 => OperatorCall::LeaderStatus(NoArguments {}),
            1 => OperatorCall::ReplicaStatus(NoArguments {}),
            2 => OperatorCall::Posted(page),
            3 => OperatorCall::PostedDigest(page),
            4 => OperatorCall::Log(page),
            5 => OperatorCall::InDoubt(NoArguments {}),
            6 => OperatorCall::Totals(NoArguments {}),
            _ => OperatorCall::Accounts(AccountsCall { from: page.from, limit: 10, changed: false, reserved: true }),
        }
    }
}

fn command(shape: &ClusterShape, kind: CommandKind, count: u32, body: Vec<u8>) -> Call {
    let deadline = Span(1_000_000);
    Call::Command(ClientCommand { kind, deadline, epoch: shape.map.epoch, count, body: Bytes::from(body) })
}
