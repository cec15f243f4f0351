//! The mover: moves shards and accounts between groups while both keep serving.
//!
//! ```text
//! operator   source                                                 target
//! order ---> Order logged
//!            Offer -----------------------------------------------> Expect logged
//!            pieces, in rounds -----------------------------------> Import logged, one for each
//!            Drain logged; frozen once nothing is in doubt
//!            the last round, with a seal -------------------------> Import logged: the copy is complete
//!            Commit logged: the shard is gone <-------------------- Progress
//!            End -------------------------------------------------> End logged: the shard is here
//!            Forget logged <--------------------------------------- Ended
//! ```
//!
//! **Copying.** The source's leader reads the shard in rounds ([`MoveExport`](drachma_ledger::MoveExport)), each with
//! what has changed since the one before, until a round is short. Everything enters the target through its log, so its
//! replicas, snapshots and digests need nothing new. A new leader of the source continues the history where the target
//! is, and sends the tables again.
//!
//! **Several moves** of a group share one pass over its history, and its rate. They hand over one at a time, so that
//! writes wait for one shard only.
//!
//! **Handing over** is a two-phase commit that the source decides. While the shard *drains*, it takes only writes that
//! the group can carry out alone and at once; decisions always pass. When nothing in it is in doubt or waits, it is
//! *frozen*: the source's yes vote. The last round ends with a seal, and the target's vote is that its copy matches the
//! seal. Whatever the shard refuses is retried by its sender, and nothing waits for a move, so there is no deadlock. If
//! either step takes too long, the shard is opened again, and the next attempt gets twice the time.
//!
//! **Accounts** move by the same steps, up to 512 at a time, each into a shard of the target, its *host*. Only they
//! drain and freeze. Their history goes in rounds; their rows and holds go once, in the last one.
//! `docs/internals/sharding.md#moving-accounts` has the additional rules.
//!
//! **Disk space.** The target's leader knows the free space of its voters from their responses to heartbeats. It
//! refuses an offer that the fullest disk cannot hold, and a piece once that disk is down to its reserve, because the
//! size of a shard's history is not known in advance. The source then cancels the move.
//!
//! **Format versions.** A stream has the format version of its source, and only a target at that version takes it. So a
//! move waits while the versions differ. Finalizing an upgrade of the source ends its attempts, and its streams begin
//! again.
//!
//! **Closing.** A group that has given everything away ends with the command `Close`, which the mover proposes, too.
//! See `two_phase_commit/closed.rs` for its conditions, and for what the other groups do afterwards.
//!
//! **Accounting periods.** The mover also hosts the group's [`Closer`], which shares no state with the moves.
//!
//! # Why it is safe
//!
//! **One owner.** The source loses the shard by `Commit`, and the target only hears of a commit that is applied.
//! Orders, pauses and cancellations are in the same log, and a shard has one undecided move at a time. So there are
//! never two targets, and a target drops its copy only when the move can no longer commit.
//!
//! **Nothing is lost.** No entry changes a frozen shard: that is checked when commands are applied, not when they
//! arrive. `Commit` only has an effect in the attempt that it names, and a new leader's first entry ends every attempt.
//! Pieces apply in order, and only those of the newest stream. A leader sends nothing after a seal unless the attempt
//! has ended, and begins a stream only when none is in progress. So the copy that the target has called complete is the
//! one that it will serve.
//!
//! **Nothing is doubled.** The outcomes of a shard's ids move with it, and none is undecided when it freezes. A late
//! copy of a request is refused at the source, and finds its outcome at the target.
//!
//! **No wrong answers.** Only the group that has a shard when an entry is applied gives final answers; a copy is
//! invisible. Maps are hints, which the nodes spread, and a wrong one costs a retry.
//!
//! # Why it terminates
//!
//! The source keeps its record until the target has acknowledged the end. While both groups have majorities,
//! nothing stays in doubt for longer than its deadline and a failover, so an attempt with enough time succeeds. Without
//! the target's majority the shard keeps serving, unless the move is committed: then it waits for both groups.

mod imports;
mod path;
mod source;
mod stream;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use drachma_ledger::UnfinishedClosing;
use drachma_ledger::output::TxnOutput;
use drachma_protocol::ids::{Ballot, GroupId, MoveId, NodeId, Origin, ShardId};
use drachma_protocol::message::TxnMessage;
use drachma_protocol::message::address::{Address, RoleKind};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::command::Command;
use drachma_protocol::message::members::CloseDone;
use drachma_protocol::message::moves::{
    ACCOUNTS_PER_MOVE_LIMIT, AccountOrder, CopyProgress, CopyState, HistoryCursor, MoveAction, MoveCommand,
    MoveMessage, MoveOrder, MoveOutput, OrderResult, PieceResponse, StreamId,
};
use drachma_protocol::message::operator::{MoveDone, MoveStatus, MovesPage, OperatorAnswer, OperatorCall};
use drachma_protocol::message::placer::InternalAnswer;
use drachma_protocol::model::Grant;
use drachma_protocol::planted::planted;
use drachma_protocol::time::Time;

use crate::closer::Closer;
use crate::role::local::{Follow, Serve};
use crate::role::{Event, LocalMessage, RoleSummary};
use crate::two_phase_commit::role::{Context, GroupRole, RolePhase, ServingRole, ignore};
use crate::two_phase_commit::summarise;
use imports::Imports;
use source::OutgoingMove;
use stream::GroupPace;

/// Maximum number of orders that wait for the log.
const ORDERS_LIMIT: usize = 1024;

/// Rows may be on a disk this many times: in the log, in a snapshot, and in the one that replaces it.
const COPIES_ON_DISK: u64 = 3;

/// The mover of a group, on one node. Active only while its node leads the group.
pub type Mover = GroupRole<ServingMover>;

/// The state of a mover while its node leads. As a target it proposes what is new, and reports the results.
#[derive(Clone, Debug, Default)]
pub struct ServingMover {
    ballot: Ballot,
    format_version: u8,
    /// One for each record in the applied state.
    sources: BTreeMap<MoveId, OutgoingMove>,
    /// The last move of each shard whose record is deleted.
    ended: BTreeMap<ShardId, MoveStatus>,
    /// The operators who wait, by the number of their order.
    orders: BTreeMap<u64, Origin>,
    /// The open shards as last reported to the leader.
    open: Vec<ShardId>,
    proposals: Vec<MoveCommand>,
    imports: Imports,
    closer: Closer,
    /// The bytes that copies may still take on the fullest disk of this group.
    free_space: u64,
    /// The rate limiter that all moves of the group share.
    pace: GroupPace,
    /// When the rate allows the next piece, if one is waiting for that.
    next_piece_at: Option<Time>,
}

fn answer_for_shard(origin: Origin, result: OrderResult, cx: &mut Context<'_>) {
    cx.effects.reply(origin, Response::Operator(OperatorAnswer::Move(MoveDone { result })));
}

fn answer_for_accounts(origin: Origin, result: OrderResult, cx: &mut Context<'_>) {
    cx.effects.reply(origin, Response::Operator(OperatorAnswer::MoveAccounts(MoveDone { result })));
}

/// Tells the source of a stream that a disk has no space for it.
fn report_disk_full(stream: StreamId, cx: &mut Context<'_>) {
    let target = cx.shared.me.group;
    let history = HistoryCursor::default();
    let progress = CopyProgress {
        stream,
        target,
        pieces: 0,
        history,
        state: CopyState::DiskFull,
        refusal: None,
        offered_at: None,
    };
    respond_to_source(stream.id.source, MoveMessage::Progress(progress), cx);
}

/// Sends a response to the probable leader of a move's source, without recording it as a request. Nothing is expected
/// back; if the silence counted against that leader, this group's own next request would go to another node.
fn respond_to_source(source: GroupId, message: MoveMessage, cx: &mut Context<'_>) {
    let probable_leader = cx.shared.leaders.rotate(source, 0);
    cx.send(source, probable_leader, TxnMessage::Move(message));
}

impl ServingMover {
    /// Whether every disk of this group can take this many bytes of rows.
    fn has_space(&self, bytes: u64) -> bool {
        planted!(Bug::FullDiskTakesCopy => true, else bytes.saturating_mul(COPIES_ON_DISK) < self.free_space)
    }

    fn on_order(&mut self, origin: Origin, order: MoveOrder, cx: &mut Context<'_>) {
        if matches!(order.action, MoveAction::Start(to) if !cx.shared.leaders.has(to.target)) {
            return answer_for_shard(origin, OrderResult::NoSuchGroup, cx);
        }
        self.propose_order(origin, |number| MoveCommand::Order((number, order)), cx);
    }

    fn on_account_order(&mut self, origin: Origin, order: AccountOrder, cx: &mut Context<'_>) {
        let is_new = !self.sources.keys().any(|id| id.is_account_move() && id.order == order.number);
        let refusal = match order.action {
            _ if order.accounts.len() > ACCOUNTS_PER_MOVE_LIMIT => OrderResult::Invalid,
            MoveAction::Start(to) if !cx.shared.leaders.has(to.target) => OrderResult::NoSuchGroup,
            MoveAction::Start(to) if is_new && cx.shared.leaders.unavailable(to.target) => OrderResult::TargetDown,
            _ => return self.propose_order(origin, |number| MoveCommand::OrderAccounts((number, order)), cx),
        };
        answer_for_accounts(origin, refusal, cx);
    }

    /// Proposes the command for an order. The operator gets its result when it is applied.
    fn propose_order(&mut self, origin: Origin, command: impl FnOnce(u64) -> MoveCommand, cx: &mut Context<'_>) {
        if self.orders.len() >= ORDERS_LIMIT {
            return cx.effects.reply(origin, Response::refused(RefusalReason::Overloaded));
        }
        cx.shared.last_number += 1;
        self.orders.insert(cx.shared.last_number, origin);
        self.proposals.push(command(cx.shared.last_number));
    }

    fn page(&self, cx: &Context<'_>) -> MovesPage {
        let mut moves = self.ended.clone();
        let (accounts, shards): (Vec<_>, Vec<_>) = self.sources.iter().partition(|(id, _)| id.is_account_move());
        moves.extend(shards.into_iter().map(|(id, source)| (id.shard, source.status(cx))));
        let accounts = accounts.into_iter().map(|(_, source)| source.account_status(cx)).collect();
        MovesPage {
            moves: moves.into_values().collect(),
            accounts,
            owners: cx.shared.map.moved(),
            stuck_closings: self.closer.stuck(cx.now),
            running_closings: self.closer.running(),
        }
    }

    fn on_move(&mut self, from: Address, message: MoveMessage, cx: &mut Context<'_>) {
        let is_new_leader = cx.shared.leaders.heard(from.group, from.node, cx.now);
        match message {
            // An offer is repeated during the copy, which has used some of the space by then. Its pieces are checked
            // instead.
            MoveMessage::Offer(offer)
                if !self.imports.has_begun(offer.stream.id) && !self.has_space(offer.size.disk_bytes()) =>
            {
                report_disk_full(offer.stream, cx)
            }
            MoveMessage::Piece(piece) if !self.has_space(piece.rows.len() as u64) => report_disk_full(piece.stream, cx),
            // This group is out of memory, so it drops them. The source sends them again.
            MoveMessage::Offer(_) | MoveMessage::Piece(_) if cx.shared.reserve.pressure().is_full() => {}
            MoveMessage::Offer(offer) => self.proposals.push(MoveCommand::Expect(offer)),
            MoveMessage::Piece(piece) => {
                if self.imports.admit(piece.stream, piece.number) {
                    // The next measurement may come after many more pieces.
                    self.free_space = self.free_space.saturating_sub(COPIES_ON_DISK * piece.rows.len() as u64);
                    self.proposals.push(MoveCommand::Import(piece));
                }
            }
            MoveMessage::End(end) => self.proposals.push(MoveCommand::End(end)),
            MoveMessage::Progress(progress) => {
                let source = self.sources.get_mut(&progress.stream.id).filter(|source| source.target() == from.group);
                if let Some(source) = source {
                    source.on_progress(&progress, &mut self.proposals, cx);
                }
            }
            MoveMessage::Ended((id, _)) => {
                let source = self.sources.get_mut(&id).filter(|source| source.target() == from.group);
                if let Some(source) = source {
                    source.on_ended(&mut self.proposals);
                }
            }
        }
        if is_new_leader {
            self.probe_now(|target| target == from.group, cx.now);
        }
    }

    /// Sends the waiting pieces, oldest first, as far as the group's rate and the window of each target allow.
    fn send_held(&mut self, cx: &mut Context<'_>) {
        let rate = self.sources.values().map(OutgoingMove::rate).max().unwrap_or(0);
        self.next_piece_at = None;
        loop {
            let in_flight = |target| -> u64 {
                self.sources.values().filter(|source| source.target() == target).map(OutgoingMove::in_flight).sum()
            };
            // A copy is *gentle* while it keeps up with the writes. Gentle copies to one target share a small window.
            let held = self.sources.iter().filter_map(|(id, source)| {
                let held = source.held().filter(|piece| {
                    !piece.is_gentle || in_flight(source.target()) < source.path().gentle_window(rate)
                })?;
                Some((held.since, *id, held.bytes))
            });
            let Some((_, id, bytes)) = held.min() else { return };
            let due = self.pace.next(rate);
            if cx.now < due {
                self.next_piece_at = Some(due);
                return;
            }
            self.pace.add(bytes, rate, cx.now);
            if let Some(source) = self.sources.get_mut(&id) {
                source.send_held(cx);
            }
        }
    }

    /// Messages to these targets may be lost: asks them at once.
    fn probe_now(&mut self, is_lost: impl Fn(GroupId) -> bool, now: Time) {
        for source in self.sources.values_mut().filter(|source| is_lost(source.target())) {
            source.probe_now(now);
        }
    }

    /// Tells the leader which shards accept every write. It must know before it gets the command that drains one, or it
    /// could acknowledge a write at level `any` that the frozen shard then drops.
    fn report_open_shards(&mut self, cx: &mut Context<'_>) {
        // Only *plain* shards qualify: those to and from which no account has moved.
        let mut open = cx.shared.map.plain_shards_of(cx.shared.me.group);
        for (id, _) in self.sources.iter().filter(|(_, source)| source.is_handing_over()) {
            open.retain(|shard| *shard != id.shard && !id.is_account_move()); // Accounts may be in any shard.
        }
        if open != self.open {
            self.open.clone_from(&open);
            cx.effects.send_local(RoleKind::Leader, LocalMessage::OpenShards(open));
        }
    }
}

impl ServingRole for ServingMover {
    const ROLE: RoleKind = RoleKind::Mover;
    const IGNORED: Event = Event::MoverIgnored;

    fn begin(serve: Serve, cx: &mut Context<'_>) -> ServingMover {
        let sources = serve.departures.into_iter().map(|record| (record.id, OutgoingMove::new(record, cx.now)));
        ServingMover {
            ballot: serve.ballot,
            format_version: serve.format_version,
            sources: sources.collect(),

            open: serve.map.plain_shards_of(cx.shared.me.group),
            free_space: u64::MAX,
            ..ServingMover::default()
        }
    }

    // Refuses all waiting orders. They may still take effect, and can be repeated.
    fn end(&mut self, follow: &Follow, cx: &mut Context<'_>) {
        let refusals =
            std::mem::take(&mut self.orders).into_values().map(|origin| (origin, Response::Refused(follow.refusal())));
        cx.shared.answers.send(refusals, cx.effects);
    }

    fn on_event(&mut self, event: TxnOutput, cx: &mut Context<'_>) {
        let TxnOutput::Move(event) = event else { return };
        let here = cx.shared.me.group;
        match event {
            MoveOutput::Ordered(number, result) => {
                if let Some(origin) = self.orders.remove(&number) {
                    answer_for_shard(origin, result, cx);
                }
            }
            MoveOutput::AccountsOrdered(number, result) => {
                if let Some(origin) = self.orders.remove(&number) {
                    answer_for_accounts(origin, result, cx);
                }
            }
            MoveOutput::Closed(number, result) => {
                if let Some(origin) = self.orders.remove(&number) {
                    cx.effects.reply(origin, Response::Operator(OperatorAnswer::Close(CloseDone { result })));
                }
            }
            MoveOutput::Upgraded(version) => {
                self.format_version = version;
                for source in self.sources.values_mut() {
                    source.on_upgrade_finalized(version, cx);
                }
            }
            MoveOutput::Changed(record) => {
                let source = self.sources.entry(record.id).or_insert_with(|| OutgoingMove::new(record, cx.now));
                source.on_record(record, cx);
            }
            MoveOutput::Forgotten(id) => {
                if let Some(source) = self.sources.remove(&id)
                    && !id.is_account_move()
                {
                    self.ended.insert(id.shard, source.last_status(cx));
                }
            }
            MoveOutput::Progress(progress) if progress.stream.id.source != here => {
                self.imports.on_progress(progress.stream, progress.pieces);
                respond_to_source(progress.stream.id.source, MoveMessage::Progress(progress), cx);
            }
            MoveOutput::Ended(id) if id.source != here => {
                self.imports.on_ended(id);
                respond_to_source(id.source, MoveMessage::Ended((id, here)), cx);
            }
            MoveOutput::Progress(_) | MoveOutput::Ended(_) => {}
        }
    }

    fn on_pulled(&mut self, response: PieceResponse, cx: &mut Context<'_>) {
        if let Some(source) = self.sources.get_mut(&response.piece.stream.id) {
            source.on_pulled(response, cx);
        }
    }

    fn on_free_space(&mut self, free_space: u64) {
        self.free_space = free_space;
    }

    fn on_closings(&mut self, requests: Vec<UnfinishedClosing>, cx: &mut Context<'_>) {
        self.closer.on_requests(requests, cx.now, &mut cx.shared.rng);
    }

    fn on_answer(&mut self, from: Address, answer: &InternalAnswer, cx: &mut Context<'_>) {
        self.closer.on_answer(from, answer, cx.now, &mut cx.shared.rng);
    }

    fn on_message(&mut self, from: Address, message: TxnMessage, cx: &mut Context<'_>) {
        match message {
            TxnMessage::Move(message) => self.on_move(from, message, cx),
            TxnMessage::Redirect(redirect) => {
                if cx.shared.leaders.redirected(from.node, &redirect, cx.now) {
                    self.probe_now(|target| target == redirect.group, cx.now);
                }
            }
            _ => ignore::<ServingMover>("a message for another role", cx),
        }
    }

    fn on_request(
        phase: &mut RolePhase<ServingMover>,
        origin: Origin,
        request: Request,
        _by: Grant,
        cx: &mut Context<'_>,
    ) {
        let response = match (phase, request.call) {
            _ if request.group != cx.shared.me.group => Response::refused(RefusalReason::WrongNode),
            (RolePhase::Following(follow), _) => Response::Refused(follow.refusal()),
            (RolePhase::Serving(serving), Call::Operator(OperatorCall::Move(call))) => {
                return serving.on_order(origin, call.order, cx);
            }
            (RolePhase::Serving(serving), Call::Operator(OperatorCall::MoveAccounts(call))) => {
                return serving.on_account_order(origin, call.order, cx);
            }
            (RolePhase::Serving(serving), Call::Operator(OperatorCall::Close(_))) => {
                return serving.propose_order(origin, MoveCommand::Close, cx);
            }
            (RolePhase::Serving(serving), Call::Operator(OperatorCall::Moves(_))) => {
                Response::Operator(OperatorAnswer::Moves(serving.page(cx)))
            }
            _ => Response::refused(RefusalReason::Malformed),
        };
        cx.effects.reply(origin, response);
    }

    fn on_link_lost(&mut self, node: NodeId, cx: &mut Context<'_>) {
        self.probe_now(|target| cx.shared.leaders.has_asked(target, node), cx.now);
    }

    fn on_timer(&mut self, cx: &mut Context<'_>) {
        self.closer.run(cx.shared.me, cx.now, &mut cx.shared.rng, cx.effects);
        self.send_held(cx);
        let mut may_hand_over = !self.sources.values().any(OutgoingMove::is_handing_over);
        for source in self.sources.values_mut() {
            source.advance(self.ballot, self.format_version, may_hand_over, &mut self.proposals, cx);
            may_hand_over &= !source.is_handing_over();
        }
    }

    fn on_turn(&mut self, cx: &mut Context<'_>) {
        self.report_open_shards(cx);
        if !self.proposals.is_empty() {
            let proposals = self.proposals.drain(..).map(Command::Move).collect();
            cx.effects.send_local(RoleKind::Leader, LocalMessage::Propose(proposals));
        }
    }

    fn deadline(&self) -> Option<Time> {
        let moves = self.sources.values().filter_map(OutgoingMove::deadline);
        moves.chain(self.next_piece_at).chain(self.closer.deadline()).min()
    }

    fn summary(&self) -> RoleSummary {
        vec![("moves", summarise(self.sources.len(), self.sources.values().map(OutgoingMove::summary)))]
    }

    fn check(&self) {
        assert!(self.orders.len() <= ORDERS_LIMIT, "the number of waiting orders is limited");
    }
}
