//! The checks at the end of a test: replicas agree, money is conserved, and every balance is as expected.

use std::collections::BTreeMap;
use std::time::Instant;

use drachma::cli::target::Topology;
use drachma_admin::audit::{self, AuditReport, AuditVerdict, OpeningBalances};
use drachma_admin::{Admin, reshard};
use drachma_client::Status;
use drachma_config::GroupSettings;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, TxnId};
use drachma_protocol::message::operator::{
    AccountsCall, LedgerTotals, NoArguments, OperatorAnswer, OperatorCall, PageCall, Totals,
};
use drachma_protocol::model::{Account, Transfer};

use super::{TIMEOUT, TestCluster, transfer};

/// Everything in a group that bad input must not change. Log position and log time may advance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct GroupState {
    pub(crate) accounts: u64,
    pub(crate) changed: Vec<Account>,
    pub(crate) posted: u64,
    pub(crate) posted_digest: u128,
    pub(crate) ids: u64,
    pub(crate) ledgers: Vec<LedgerTotals>,
}

impl TestCluster {
    /// Gets final outcomes for all transfers, audits all replicas, and compares every account with the sum of the
    /// committed transfers. Any deviation fails the test. The cluster must have nine replicas: three groups of three.
    pub(crate) fn verify(&mut self, sent: &[(Transfer, Status)]) {
        self.start_all();
        self.verify_replicas(sent, 9);
    }

    /// Like `verify`, but starts no node. `replicas` is the number of replicas with state that the audit must find.
    pub(crate) fn verify_replicas(&self, sent: &[(Transfer, Status)], replicas: u64) {
        let mut committed = Vec::new();
        let mut settled = 0;
        for (transfer, status) in sent {
            let status = if status.is_final() { *status } else { self.settle(transfer, &mut settled) };
            if status == Status::Committed {
                committed.push(*transfer);
            }
        }

        let report = self.audit(&committed);
        assert_eq!(report.verdict, AuditVerdict::Clean, "{report:?}");
        assert_eq!(
            (report.in_doubt, report.missing, report.doubled, report.replicas),
            (0, 0, 0, replicas),
            "{report:?}"
        );
        self.compare_balances(&committed);
        let total = sent.len();
        let commits = committed.len();
        println!("{total} transfers: {commits} committed, {settled} settled by a cancel; the audit is clean");
    }

    fn settle(&self, transfer: &Transfer, settled: &mut u64) -> Status {
        *settled += 1;
        let answer = self.block_on(self.client.settle(TxnId::from(transfer), Some(TIMEOUT)));
        assert!(answer.status.is_final(), "{transfer:?} cannot be settled: {answer:?}");
        answer.status
    }

    fn audit(&self, committed: &[Transfer]) -> AuditReport {
        let settings = self.local.settings();
        let opening = OpeningBalances { accounts: settings.accounts(), balance: settings.initial_balance() };
        self.block_on(audit::audit(&self.client, Some(opening), committed.iter().copied(), TIMEOUT))
    }

    /// Compares every replica's accounts with a model that knows nothing of groups.
    fn compare_balances(&self, committed: &[Transfer]) {
        let mut expected: BTreeMap<AccountId, (u128, u128)> = BTreeMap::new();
        let opening = self.local.settings().initial_balance();
        for transfer in committed {
            expected.entry(transfer.debit).or_insert((0, opening)).0 += transfer.amount;
            expected.entry(transfer.credit).or_insert((0, opening)).1 += transfer.amount;
        }
        let map = self.block_on(self.client.current_map(None)).unwrap();
        let locations = self.block_on(reshard::current_placement(&Admin::new(self.client.clone(), TIMEOUT))).unwrap();
        for GroupSettings { id: group, nodes } in Topology::from(&map).groups {
            let is_in_group = |account: &AccountId| locations.group_of(*account) == Some(group);
            let expected: BTreeMap<_, _> =
                expected.iter().filter(|(id, _)| is_in_group(id)).map(|(k, v)| (*k, *v)).collect();
            for node in nodes {
                let found = self.changed_accounts(node, group);
                let found: BTreeMap<_, _> = found.iter().map(|a| (a.id, (a.debits_posted, a.credits_posted))).collect();
                let differences: Vec<_> = expected
                    .keys()
                    .chain(found.keys())
                    .filter(|id| expected.get(id) != found.get(id))
                    .map(|id| (id, expected.get(id), found.get(id)))
                    .collect();
                assert!(differences.is_empty(), "{group} on {node}: account, expected, found: {differences:?}");
            }
        }
    }

    /// The accounts of a replica that have changed.
    fn changed_accounts(&self, node: NodeId, group: GroupId) -> Vec<Account> {
        let mut found = Vec::new();
        let mut from = Some(0);
        while let Some(position) = from {
            let call = AccountsCall { from: position, limit: 1000, changed: true, reserved: false };
            match self.ask(node, group.0, OperatorCall::Accounts(call)) {
                OperatorAnswer::Accounts(page) => {
                    found.extend(page.accounts);
                    from = page.next;
                }
                other => panic!("{node}: {other:?}"),
            }
        }
        found
    }

    pub(crate) fn totals(&self, node: NodeId, group: GroupId) -> Totals {
        match self.ask(node, group.0, OperatorCall::Totals(NoArguments {})) {
            OperatorAnswer::Totals(totals) => totals,
            other => panic!("{other:?}"),
        }
    }

    /// The state of every group, once no transaction is in progress and all its replicas agree.
    pub(crate) fn quiescent_state(&self) -> BTreeMap<GroupId, GroupState> {
        let groups = self.local.settings().groups().to_vec();
        let end = Instant::now() + TIMEOUT;
        loop {
            let views: Vec<(GroupId, Vec<(NodeId, Totals)>)> = groups
                .iter()
                .map(|group| {
                    let nodes = group.nodes.iter();
                    (group.id, nodes.map(|node| (*node, self.totals(*node, group.id))).collect())
                })
                .collect();
            let is_idle = |(_, totals): &(NodeId, Totals)| totals.in_doubt + totals.coordinated + totals.waiting == 0;
            let is_caught_up =
                |view: &[(NodeId, Totals)]| view.iter().all(|(_, totals)| totals.applied == view[0].1.applied);
            if views.iter().all(|(_, view)| is_caught_up(view) && view.iter().all(is_idle)) {
                for (group, view) in &views {
                    for (node, totals) in view {
                        assert_eq!(totals, &view[0].1, "{group}: {node} differs from {}", view[0].0);
                    }
                }
                let node = |view: &[(NodeId, Totals)]| view[0].0;
                return views
                    .iter()
                    .map(|(group, view)| (*group, self.state(node(view), *group, &view[0].1)))
                    .collect();
            }
            assert!(Instant::now() < end, "the groups do not come to rest: {views:?}");
        }
    }

    fn state(&self, node: NodeId, group: GroupId, totals: &Totals) -> GroupState {
        let call = AccountsCall { from: 0, limit: u32::MAX, changed: true, reserved: true };
        let OperatorAnswer::Accounts(page) = self.ask(node, group.0, OperatorCall::Accounts(call)) else {
            panic!("another answer");
        };
        let call = PageCall { from: 0, limit: u32::MAX };
        let OperatorAnswer::PostedDigest(posted) = self.ask(node, group.0, OperatorCall::PostedDigest(call)) else {
            panic!("another answer");
        };
        GroupState {
            accounts: totals.accounts,
            changed: page.accounts,
            posted: totals.posted,
            posted_digest: posted.digest,
            ids: totals.ids,
            ledgers: totals.ledgers.clone(),
        }
    }

    /// Asserts that transfers within both groups and between them commit. Their ids are derived from `seed`.
    #[track_caller]
    pub(crate) fn assert_serves(&self, seed: u128) {
        for (n, (debit, credit)) in [(900, 901), (1900, 1901), (902, 1902), (1903, 903)].into_iter().enumerate() {
            // There and back, so that it can be repeated.
            for (m, (debit, credit)) in [(debit, credit), (credit, debit)].into_iter().enumerate() {
                let id = seed << 64 | (2 * n + m) as u128;
                let answer = self.block_on(self.client.transfer(transfer(id, debit, credit, 1), Some(TIMEOUT)));
                assert_eq!(answer.status, Status::Committed, "{debit} to {credit}: {answer:?}");
            }
        }
    }

    /// Every node is still the same process, the cluster serves requests, the replicas agree and money is conserved.
    #[track_caller]
    pub(crate) fn assert_unharmed(&mut self) {
        assert_eq!(self.local.running(), self.nodes(), "every node runs");
        assert_eq!(self.pids(), self.processes, "no node was restarted");
        self.assert_serves(0xbad << 20 | u128::from(std::process::id()));
        let states = self.quiescent_state();
        let mut sums: BTreeMap<u32, (u128, u128)> = BTreeMap::new();
        for ledger in states.values().flat_map(|state| &state.ledgers) {
            assert_eq!(
                ledger.debits.wrapping_sub(ledger.credits),
                ledger.sent.wrapping_sub(ledger.received),
                "{ledger:?}"
            );
            let sum = sums.entry(ledger.ledger).or_default();
            *sum = (sum.0.wrapping_add(ledger.debits), sum.1.wrapping_add(ledger.credits));
        }
        assert!(sums.values().all(|(debits, credits)| debits == credits), "{sums:?}");
    }
}
