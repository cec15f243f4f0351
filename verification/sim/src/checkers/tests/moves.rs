//! Tests the checkers with runs in which shards or accounts move.

use drachma_protocol::ids::{MoveId, ShardGeneration, ShardId};
use drachma_protocol::message::moves::{CancelReason, DeparturePhase, Destination};
use drachma_protocol::placement::map::{MovedAccountTally, Ownership};
use drachma_protocol::time::{Moment, Timestamp};

use super::*;
use crate::history::{ListRecord, PageRecord};

const NO_FINDINGS: [&str; 0] = [];
const COMMITTED: DeparturePhase = DeparturePhase::Committed(Moment { date: Date(0), timestamp: Timestamp(0) });

/// The initial map, or that after the first shard has moved to the second group.
fn map(has_moved: bool) -> ShardMap {
    let mut map = swarm().shape.map;
    map.learn(has_moved.then_some(Ownership {
        shard: ShardId(0),
        generation: ShardGeneration(2),
        owner: G2,
        moved_accounts: Default::default(),
    }));
    map
}

impl RunBuilder {
    /// Reports a group's shard map, from before or after the first shard's move, and its phase of that move, if any.
    fn shards(&mut self, group: GroupId, has_moved: bool, phase: Option<DeparturePhase>) -> &mut RunBuilder {
        self.shards_with(group, has_moved, phase, Vec::new())
    }

    /// Like `shards`, and also reports the accounts of the frozen shard.
    fn shards_with(
        &mut self,
        group: GroupId,
        has_moved: bool,
        phase: Option<DeparturePhase>,
        frozen: Vec<Account>,
    ) -> &mut RunBuilder {
        let id = MoveId { shard: ShardId(0), generation: ShardGeneration(1), source: G1, slot: Slot(1), order: 0 };
        let frozen: Vec<_> = frozen.into_iter().map(|account| (id, account)).collect();
        let record = phase.map(|phase| Departure {
            id,
            to: Destination::new(G2),
            size: Default::default(),
            phase,
            generation: ShardGeneration(0),
        });
        let map = map(has_moved);
        self.happens(move |checker| {
            checker.on_shards(&ShardsUpdate {
                group,
                map: &map,
                departures: record.as_slice(),
                frozen: &frozen,
                account_shards: &BTreeMap::new(),
                leader: Ballot::default(),
                at: 50,
            })
        })
    }

    /// Moves the first group's accounts and postings to the second group in the final state.
    fn merged(&mut self) -> &mut RunBuilder {
        for index in 0..3 {
            let empty = ReplicaView {
                totals: Totals { epoch: Epoch(2), ..totals(9) },
                posted: Vec::new(),
                accounts: Vec::new(),
                ..self.replica(G1, index).clone()
            };
            let gone = std::mem::replace(self.replica(G1, index), empty);
            let target = self.replica(G2, index);
            target.accounts.extend(gone.accounts);
            target.posted.extend(gone.posted);
            let sums = &mut target.totals.ledgers[0];
            let more = &gone.totals.ledgers[0];
            sums.debits += more.debits;
            sums.sent += more.sent;
            sums.credits += more.credits;
            sums.received += more.received;
            target.totals.epoch = Epoch(2);
        }
        self.map = Some(map(true));
        self
    }

    /// A transfer from the first group to the second, and then the move.
    fn moved() -> RunBuilder {
        let mut builder = RunBuilder::new();
        builder.across(transfer(1, 1, 6, 3), 10, 20);
        builder.shards(G1, true, Some(COMMITTED)).shards(G2, true, None).merged();
        builder
    }
}

#[test]
fn a_shard_arrives_once_after_its_commit() {
    assert_eq!(RunBuilder::moved().failing_checkers(), NO_FINDINGS);
    assert_eq!(RunBuilder::new().shards(G2, true, None).merged().failing_checkers(), ["moves"], "without a commit");
    assert_eq!(
        RunBuilder::new().shards(G1, true, Some(COMMITTED)).merged().failing_checkers(),
        ["moves"],
        "it never arrives"
    );
    let mut twice = RunBuilder::new();
    twice.shards(G1, false, Some(COMMITTED)).shards(G2, true, None).shards(G1, true, None).merged();
    assert_eq!(twice.failing_checkers(), ["moves"], "the source still has it");
}

#[test]
fn a_decision_is_final_and_no_copy_differs() {
    let cancelled = |reason| Some(DeparturePhase::Cancelled(reason));
    assert_eq!(RunBuilder::new().shards(G1, false, cancelled(CancelReason::Ordered)).failing_checkers(), NO_FINDINGS);
    assert_eq!(RunBuilder::new().shards(G1, false, cancelled(CancelReason::CopyDiffers)).failing_checkers(), ["moves"]);
    assert_eq!(RunBuilder::moved().shards(G1, true, cancelled(CancelReason::Ordered)).failing_checkers(), ["moves"]);
}

#[test]
fn an_account_of_a_frozen_shard_changes_only_between_attempts() {
    let changed = |attempt| {
        let mut builder = RunBuilder::new();
        builder.shards_with(G1, false, Some(DeparturePhase::Frozen(1)), vec![account(AccountId(1), 0, 10)]);
        builder
            .shards_with(G1, false, Some(DeparturePhase::Frozen(attempt)), vec![account(AccountId(1), 1, 10)])
            .failing_checkers()
    };
    assert_eq!(changed(2), NO_FINDINGS);
    assert_eq!(changed(1), ["moves"]);
}

#[test]
fn a_side_that_a_move_loses_doubles_or_leaves_behind_is_found() {
    let changed = |change: fn(&mut RunBuilder, usize, PostedTransfer)| {
        let mut builder = RunBuilder::moved();
        let debit = builder.replica(G2, 0).posted[1];
        for index in 0..3 {
            change(&mut builder, index, debit);
        }
        builder.failing_checkers()
    };
    assert!(changed(|builder, index, _| builder.replica(G2, index).posted.truncate(1)).contains(&"atomicity"));
    assert!(changed(|builder, index, row| builder.replica(G2, index).posted.push(row)).contains(&"exactly once"));
    assert!(changed(|builder, index, row| builder.replica(G1, index).posted.push(row)).contains(&"ownership"));
}

#[test]
fn the_target_posts_only_the_side_that_the_source_has_not() {
    let posts = |sides| {
        let row =
            |sides| PostedTransfer { transfer: transfer(1, 1, 6, 3), sides, posted_at: Date(0), transaction: None };
        let mut builder = RunBuilder::new();
        builder.across(transfer(1, 1, 6, 3), 10, 20).applied(G1, 1, 0, Vec::new(), vec![row(Sides::Debit)]);
        builder.shards(G1, true, Some(COMMITTED)).shards(G2, true, None).merged();
        builder.applied(G2, 4, 0, Vec::new(), vec![row(sides)]).failing_checkers()
    };
    assert_eq!(posts(Sides::Credit), NO_FINDINGS);
    assert_eq!(posts(Sides::Both), ["ownership"]);
}

#[test]
fn pages_with_a_gap_or_a_repetition_or_without_the_newest_row_are_found() {
    let listed = |newest, pages: &[&[u128]], is_complete: bool| {
        let mut builder = RunBuilder::new();
        for id in 1..=3 {
            builder.within(transfer(id, 1, 2, 1), 10, 20);
        }
        let page = |(number, ids): (usize, &&[u128])| PageRecord {
            invoked: 30,
            rows: ids.iter().map(|id| TxnId::from(&transfer(*id, 1, 2, 1))).collect(),
            next: (!is_complete || number + 1 < pages.len()).then(|| "01".parse().unwrap()),
        };
        let pages = pages.iter().enumerate().map(page).collect();
        builder.history.lists.push(ListRecord { account: AccountId(1), newest, pages });
        builder.failing_checkers()
    };
    assert_eq!(listed(false, &[&[1], &[], &[2, 3]], true), NO_FINDINGS);
    assert_eq!(listed(false, &[&[1], &[2]], false), NO_FINDINGS);
    assert_eq!(listed(true, &[&[3], &[2]], false), NO_FINDINGS);
    assert_eq!(listed(false, &[&[1], &[3]], false), ["lists"]);
    assert_eq!(listed(false, &[&[1, 2], &[2, 3]], true), ["lists"]);
    assert_eq!(listed(false, &[&[1], &[2]], true), ["lists"]);
    assert_eq!(listed(true, &[&[2], &[1]], true), ["lists"]);
    assert_eq!(listed(true, &[&[3], &[2]], true), ["lists"]);
    assert_eq!(listed(true, &[&[4]], false), ["lists"]);
}

#[test]
fn an_account_that_is_in_two_groups_or_arrives_without_a_move_or_at_a_low_generation_is_found() {
    let account = account(AccountId(1), 0, 10);
    let id = MoveId { shard: ShardId::NONE, source: G1, ..MoveId::default() };
    let report_shards = |checker: &mut account_moves::AccountMoves,
                         (group, shard, generation),
                         phase: Option<DeparturePhase>,
                         is_here: bool| {
        let mut map = map(false);
        let shard = ShardId(shard);
        let moved_accounts = MovedAccountTally { count: 0, crossings: (generation > 1).into() };
        map.learn([Ownership { shard, generation: ShardGeneration(generation), owner: group, moved_accounts }]);
        let record = phase.map(|phase| Departure {
            id,
            to: Destination::new(G2),
            size: Default::default(),
            phase,
            generation: ShardGeneration(0),
        });
        let frozen: Vec<_> = (phase == Some(DeparturePhase::Frozen(1))).then_some((id, account)).into_iter().collect();
        let named = &[(account.id, is_here.then_some(shard))].into();
        let leader = Ballot::default();
        checker.on_shards(&ShardsUpdate {
            group,
            map: &map,
            departures: record.as_slice(),
            frozen: &frozen,
            account_shards: named,
            leader,
            at: 50,
        })
    };
    let moved = |phase, has_left: bool, generation| {
        let mut checker = account_moves::AccountMoves::default();
        checker.on_begin(&swarm());
        report_shards(&mut checker, (G1, 0, 2), Some(DeparturePhase::Frozen(1)), true)?;
        report_shards(&mut checker, (G1, 0, 3), phase, !has_left)?;
        report_shards(&mut checker, (G2, 1, generation), None, true)
    };
    assert_eq!(moved(Some(COMMITTED), true, 4), Ok(()));
    assert!(moved(Some(COMMITTED), false, 4).unwrap_err().contains("and in"));
    assert!(moved(None, true, 4).unwrap_err().contains("without a committed move"));
    assert!(moved(Some(COMMITTED), true, 2).unwrap_err().contains("has had"));
}

#[test]
fn an_opening_balance_moves_only_with_its_account() {
    let is_conserved = |hosts: &[(AccountId, ShardId)], carried: u128| {
        let mut builder = RunBuilder::new();
        for index in 0..3 {
            let totals = &mut builder.replica(G1, index).totals;
            totals.epoch = Epoch(2);
            totals.ledgers[0].debits = carried;
            totals.ledgers[0].sent = carried;
            let totals = &mut builder.replica(G2, index).totals;
            totals.epoch = Epoch(2);
            totals.ledgers[0].credits = carried;
            totals.ledgers[0].received = carried;
        }
        let mut end = builder.end();
        end.account_shards = hosts.iter().copied().collect();
        conservation::Conservation.at_end(&end).is_ok()
    };
    let moved_account = [(AccountId(1), ShardId(1))];
    assert_eq!(
        [
            is_conserved(&moved_account, 10),
            is_conserved(&moved_account, 0),
            is_conserved(&moved_account, 20),
            is_conserved(&[], 10)
        ],
        [true, false, false, false]
    );
}
