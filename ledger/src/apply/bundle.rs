//! Applies bundles, whose transfers are prepared and resolved together.
//!
//! A `Bundle` command votes on each transfer, and reserves the amount for each yes. A `BundleEnd` releases the
//! reservations and posts the transfers that commit. Both run in small steps. `commit/bundles.rs` has the protocol and
//! its invariants.

use drachma_protocol::ids::{AccountId, BundleId, TransferId, TxnId};
use drachma_protocol::message::command::{Bundle, BundleEnd, Verdict};
use drachma_protocol::message::txn::{BundleRefusal, BundleRefusals, BundleVote};
use drachma_protocol::model::{Grant, Reason, Transfer};
use drachma_protocol::planted::planted;
use smallvec::SmallVec;

use super::transfer::{LOOKAHEAD, OperationError, check_content};
use crate::access::{AccessCheck, AccessError};
use crate::admission::Admissibility;
use crate::commit::bundles::{
    BundledTransfer, OpenBundle, decode_header, decode_transfers, effect, is_recorded, transfers_of,
};
use crate::commit::table::{self, BundleEndRow, BundleRow, TransferRow};
use crate::history::outcomes::PriorOutcome;
use crate::output::{ApplyOutput, TxnOutput};
use crate::shards::AccountRef;
use crate::shards::accounts::AccountLookup;
use crate::shards::post::LocalPosting;
use crate::shards::scope::visible_to;
use crate::state::LedgerState;
use crate::users::UserNumber;

/// Transfers that are decoded, prepared or ended in one step.
const TRANSFERS_PER_STEP: usize = 4;

/// A bundle that is being prepared.
#[derive(Clone)]
pub(super) struct BundlePreparation {
    bundle: Bundle,
    /// The offset of the next transfer in the body, and the number of those not decoded yet.
    offset: usize,
    undecoded: usize,
    transfers: Vec<BundledTransfer>,
    /// The accounts of the next transfers, in pairs, up to [`LOOKAHEAD`].
    accounts: Vec<[AccountLookup; 2]>,
    next: usize,
    looked_up: usize,
    refused: BundleRefusals,
    /// How many more transfers may be prepared between these two groups.
    capacity: usize,
    /// Whether the bundle may already have ended here. It then gets no new votes, which could differ from the first
    /// ones.
    may_have_ended: bool,
}

#[derive(Clone)]
pub(super) struct BundleResolution {
    end: BundleEnd,
    open: OpenBundle,
    /// The user of each of the bundle's grants.
    users: SmallVec<[UserNumber; 4]>,
    next: usize,
    looked_up: usize,
    /// The number of refusals passed so far.
    refused: usize,
}

fn is_home(state: &LedgerState, id: BundleId) -> bool {
    id.home == state.shards.group()
}

impl BundlePreparation {
    /// Begins to prepare a bundle, or repeats the votes.
    pub(super) fn open(
        state: &mut LedgerState,
        bundle: Bundle,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundlePreparation>> {
        let id = bundle.id;
        // A closed group is about to be deleted, so it could not keep its votes. The home answers for it once it learns
        // of the closing.
        if state.moves.is_closed || id.home == id.target || ![id.home, id.target].contains(&state.shards.group()) {
            return None;
        }

        let is_home = is_home(state, id);
        let bundles = &state.commits.bundles;
        let stale = planted!(Bug::LateBundlePrepared => false, else is_home && id.ballot != state.clock.leader);
        let row = table::bundle(stale, bundles.open(id).is_some(), bundles.has_ended(id));
        state.commits.count_row(row.row());
        match row {
            BundleRow::Stale | BundleRow::Over => return None,
            BundleRow::Repeated => {
                let vote = state.commits.bundles.open(id).expect("a repeated bundle is prepared").vote.clone();
                outputs.push(ApplyOutput::Txn(TxnOutput::BundleVoted(vote)));
                return None;
            }
            BundleRow::Fresh => {}
        }

        let (offset, undecoded) = decode_header(&bundle)?;
        if !is_home && state.commits.bundles.is_full_for(id.home) {
            // Do not vote: the vote would not be stored, so a duplicate might get a different one. The home will send
            // the bundle again.
            return None;
        }
        let transfers = Vec::with_capacity(undecoded);
        let accounts = Vec::new();
        let refused = BundleRefusals::new();
        let capacity = state.limits.in_doubt_per_group.saturating_sub(state.commits.bundles.held(id.home, id.target));
        let may_have_ended = planted!(Bug::VotedAfterEnd => false, else state.commits.bundles.may_have_ended(id));
        Some(Box::new(BundlePreparation {
            bundle,
            offset,
            undecoded,
            transfers,
            accounts,
            next: 0,
            looked_up: 0,
            refused,
            capacity,
            may_have_ended,
        }))
    }

    /// Performs the next step of preparing a bundle; returns `None` after the last.
    pub(super) fn step(
        mut self: Box<BundlePreparation>,
        state: &mut LedgerState,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundlePreparation>> {
        if self.undecoded > 0 {
            let count = self.undecoded.min(TRANSFERS_PER_STEP);
            // Decode everything before voting, so that a malformed bundle can be dropped without any effect.
            decode_transfers(&self.bundle.body, &mut self.offset, count, &mut self.transfers).ok()?;
            self.undecoded -= count;
            if self.undecoded > 0 || self.transfers.len() > TRANSFERS_PER_STEP {
                return Some(self);
            }
        }
        if self.next == 0 && self.offset != self.bundle.body.len() {
            return None;
        }

        // Look up the next few transfers together, and pause if that needs pages from disk.
        let is_home = is_home(state, self.bundle.id);
        if self.next == self.looked_up {
            state.history.unpin_pages();
            let ahead = &self.transfers[self.next..self.transfers.len().min(self.next + LOOKAHEAD)];
            self.looked_up += ahead.len();
            self.accounts.clear();
            BundlePreparation::look_up(state, ahead, is_home, &mut self.accounts);
            if state.history.lacks_pages() {
                return Some(self);
            }
        }

        for _ in 0..TRANSFERS_PER_STEP.min(self.transfers.len() - self.next) {
            let bundled = &mut self.transfers[self.next];
            let at = self.next % LOOKAHEAD;
            let by = self.bundle.by.of(self.next as u32);
            let account = self.accounts[at / 2][at % 2];
            let vote = BundlePreparation::vote(
                state,
                self.bundle.id,
                bundled,
                by,
                account,
                self.capacity > 0,
                self.may_have_ended,
            );
            bundled.in_progress = is_home && vote.map_or_else(is_recorded, |_| true);
            if bundled.in_progress {
                state.commits.bundles.begin(TxnId::from(&bundled.transfer));
            }
            match vote {
                Ok(held) => {
                    bundled.place = Some(held);
                    self.capacity -= 1;
                }
                Err(refusal) => self.refused.push((self.next as u32, refusal)),
            }
            self.next += 1;
        }
        if self.next < self.transfers.len() {
            return Some(self);
        }

        // Store the votes even if all are refusals, so that a duplicate of the bundle gets the same ones.
        let BundlePreparation { bundle, transfers, refused, .. } = *self;
        debug_assert_eq!(
            transfers.iter().filter(|bundled| bundled.place.is_none()).count(),
            refused.len(),
            "each transfer is either reserved or refused"
        );
        let vote = BundleVote { id: bundle.id, at: state.clock.tick(), refused };
        outputs.push(ApplyOutput::Txn(TxnOutput::BundleVoted(vote.clone())));
        planted!(Bug::VotesForgotten => if !is_home && vote.refused.len() == transfers.len() { return None }, else {});
        state.commits.bundles.insert(OpenBundle { bundle, vote, transfers });
        None
    }

    /// Looks up this group's accounts of several transfers, in pairs, and prefetches the outcomes of their ids.
    fn look_up(
        state: &mut LedgerState,
        transfers: &[BundledTransfer],
        is_home: bool,
        found: &mut Vec<[AccountLookup; 2]>,
    ) {
        let txns: SmallVec<[TxnId; LOOKAHEAD]> =
            transfers.iter().map(|bundled| TxnId::from(&bundled.transfer)).collect();
        state.history.prefetch_all(&txns);
        let own = |bundled: &BundledTransfer| if is_home { bundled.transfer.debit } else { bundled.transfer.credit };
        let pair = |pair: &[BundledTransfer]| [own(&pair[0]), own(&pair[pair.len() - 1])];
        let accounts: SmallVec<[[AccountId; 2]; LOOKAHEAD]> = transfers.chunks(2).map(pair).collect();
        state.shards.lookup_all(&accounts, found);
    }

    /// Votes on a transfer of a bundle. With a yes vote, holds what it needs at this group's account.
    fn vote(
        state: &mut LedgerState,
        id: BundleId,
        BundledTransfer { transfer, .. }: &BundledTransfer,
        by: &Grant,
        account: AccountLookup,
        has_capacity: bool,
        may_have_ended: bool,
    ) -> Result<AccountRef, BundleRefusal> {
        let txn = TxnId::from(transfer);
        let is_home = is_home(state, id);
        // The home guarantees that only one operation is in progress per id. But the target may still hold an earlier
        // attempt whose decision has not arrived.
        let has_rival = if is_home { state.is_in_progress(txn) } else { state.commits.held(txn).is_some() };
        let known = state.history.prior_transfer_outcome(transfer);
        let mut place = None;
        let account =
            visible_to(&state.shards, Some(by), if is_home { transfer.debit } else { transfer.credit }, account);
        let accounts = if is_home { [account, AccountLookup::Remote] } else { [AccountLookup::Remote, account] };
        let row = match AccessCheck::cross_group(state, by).transfer(transfer, accounts) {
            Err(AccessError::Denied) => TransferRow::Denied,
            Err(AccessError::Undecided | AccessError::Elsewhere) => TransferRow::Later,
            Ok(()) if may_have_ended => table::transfer(known, has_rival, || TransferRow::Later),
            Ok(()) => table::transfer(known, has_rival, || {
                match BundlePreparation::hold(state, id, transfer, account, has_capacity) {
                    Ok(held) => {
                        place = Some(held);
                        TransferRow::Yes
                    }
                    Err(row) => row,
                }
            }),
        };
        state.commits.count_row(row.row());
        if let Some(refusal) = row.refusal() {
            return Err(refusal);
        }
        Ok(place.expect("a yes vote holds something"))
    }

    /// Checks this group's side of a transfer, and reserves the amount. Fails with the vote if that is not yes.
    fn hold(
        state: &mut LedgerState,
        id: BundleId,
        transfer: &Transfer,
        account: AccountLookup,
        has_capacity: bool,
    ) -> Result<AccountRef, TransferRow> {
        let is_home = is_home(state, id);
        let own = if is_home { transfer.debit } else { transfer.credit };

        // Check ownership first, because only the group that owns an id may record its rejection.
        if account == AccountLookup::Remote {
            return Err(TransferRow::Moved);
        }
        if state.shards.account_restriction([own]).is_some() {
            return Err(TransferRow::Later);
        }

        if transfer.id == TransferId(0) {
            return Err(TransferRow::No(Reason::ZeroId));
        }
        if let Err(OperationError::Rejected(rejection)) = check_content(state, transfer) {
            return Err(TransferRow::No(rejection.reason));
        }
        let AccountLookup::Local(place) = account else {
            return Err(match state.missing_account_error(own) {
                OperationError::Rejected(rejection) => TransferRow::No(rejection.reason),
                OperationError::Moved | OperationError::Busy => TransferRow::Later,
            });
        };
        if state.shards.row(place).ledger != transfer.ledger {
            return Err(TransferRow::No(Reason::LedgerMismatch));
        }

        if !has_capacity {
            return Err(TransferRow::Later);
        }
        let effect = effect(id, is_home, transfer, place);
        match state.admission.hold_bundled(&mut state.shards, &effect, state.clock.applied) {
            Admissibility::Now => Ok(place),
            Admissibility::Later => Err(TransferRow::Later),
            Admissibility::Never(reason) => Err(TransferRow::No(reason)),
        }
    }
}

impl BundleResolution {
    /// Begins to end a bundle, or acknowledges an end that was applied before.
    pub(super) fn open(
        state: &mut LedgerState,
        end: BundleEnd,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundleResolution>> {
        let id = end.id;
        let is_home = is_home(state, id);
        let open = state.commits.bundles.open(id);
        // An end without a moment aborts a bundle that its home does not know. Only a target can receive such an end.
        let fits = |open: &OpenBundle| open.agrees_with(&end) && (!is_home || end.at.is_some());
        let row = table::bundle_end(is_home, open.map(fits), || BundleResolution::is_posted(state, &end));
        state.commits.count_row(row.row());
        match row {
            BundleEndRow::Second | BundleEndRow::Unknown | BundleEndRow::Contradiction => None,
            BundleEndRow::Acknowledge => {
                outputs.push(ApplyOutput::Txn(TxnOutput::BundleEnded(end)));
                None
            }
            BundleEndRow::End => {
                let open = state.commits.bundles.remove(id).expect("the bundle was just looked up");
                let users = open.bundle.by.all().iter().map(|grant| state.users.number(grant.user())).collect();
                Some(Box::new(BundleResolution { end, open, users, next: 0, looked_up: 0, refused: 0 }))
            }
        }
    }

    /// Whether every transfer that an end commits is posted here. An end without the bundle's body passes only if it
    /// commits nothing.
    fn is_posted(state: &LedgerState, end: &BundleEnd) -> bool {
        if end.at.is_none() || end.refused.len() == end.count as usize {
            return true;
        }
        let bundle = Bundle { id: end.id, count: end.count, body: end.body.clone(), ..Bundle::default() };
        let Some(transfers) = transfers_of(&bundle) else { return false };
        let is_refused = |index: u32| end.refused.iter().any(|(refused, _)| *refused == index);
        let mut commits = (0..).zip(&transfers).filter(|(index, _)| !is_refused(*index));
        commits.all(|(_, bundled)| state.history.prior_transfer_outcome(&bundled.transfer) == PriorOutcome::Committed)
    }

    /// Performs the next step of ending a bundle; returns `None` after the last.
    pub(super) fn step(
        mut self: Box<BundleResolution>,
        state: &mut LedgerState,
        outputs: &mut Vec<ApplyOutput>,
    ) -> Option<Box<BundleResolution>> {
        // Prefetch for the next few transfers, and pause if that needs pages from disk.
        if self.next == self.looked_up {
            let ahead = &self.open.transfers[self.next..self.open.transfers.len().min(self.next + LOOKAHEAD)];
            let txns: SmallVec<[TxnId; LOOKAHEAD]> =
                ahead.iter().map(|bundled| TxnId::from(&bundled.transfer)).collect();
            let places: SmallVec<[AccountRef; LOOKAHEAD]> = ahead.iter().filter_map(|bundled| bundled.place).collect();
            state.admission.prefetch(&state.shards, &places);
            state.history.posted().warm_for_insert(&txns);
            self.looked_up += ahead.len();
            state.history.unpin_pages();
            // Only a rejection looks up its id again.
            let refused = self.end.refused[self.refused..].iter().map(|(index, _)| *index as usize - self.next);
            for txn in refused.map_while(|at| txns.get(at)) {
                state.history.prefetch(*txn);
            }
            if state.history.lacks_pages() {
                return Some(self);
            }
        }

        for _ in 0..TRANSFERS_PER_STEP.min(self.open.transfers.len() - self.next) {
            let refused = self.end.refused.get(self.refused).filter(|(index, _)| *index as usize == self.next);
            let verdict = refused.map_or(Verdict::Commit, |(_, verdict)| *verdict);
            self.refused += usize::from(refused.is_some());
            let by =
                self.users.get(self.open.bundle.by.grant_index(self.next as u32)).copied().unwrap_or(UserNumber::NONE);
            BundleResolution::end_one(state, &self.end, &self.open.transfers[self.next], verdict, by);
            self.next += 1;
        }
        if self.next < self.open.transfers.len() {
            return Some(self);
        }
        // `agrees_with` has checked that the indexes of the refusals ascend and lie within the bundle.
        assert_eq!(self.refused, self.end.refused.len(), "every refusal was applied to its transfer");

        // The home keeps the end until the target acknowledges it. The target keeps only the id, to recognise late
        // duplicates.
        let BundleResolution { end, open, .. } = *self;
        let end = BundleEnd { body: open.bundle.body, ..end };
        if is_home(state, end.id) {
            state.commits.bundles.keep_end(end.clone());
        } else {
            state.commits.bundles.record_end(end.id);
        }
        outputs.push(ApplyOutput::Txn(TxnOutput::BundleEnded(end)));
        None
    }

    /// Releases the reservation of one transfer, and applies its verdict.
    fn end_one(state: &mut LedgerState, end: &BundleEnd, bundled: &BundledTransfer, verdict: Verdict, by: UserNumber) {
        let is_home = is_home(state, end.id);
        let transfer = &bundled.transfer;
        let txn = TxnId::from(&bundled.transfer);
        let verdict = if end.at.is_none() { Verdict::Abort } else { verdict };
        if let Some(place) = bundled.place {
            let effect = effect(end.id, is_home, transfer, place);
            state.admission.release_bundled(&mut state.shards, &effect, state.clock.applied);
        }
        if bundled.in_progress {
            state.commits.bundles.end(txn);
        }

        // A conflict is no outcome: the id may have committed with other content, whose decision is still to come.
        if !verdict.is_final() {
            return;
        }
        // The target may still hold an earlier attempt under this id. Its home must have ended it, or it would not have
        // bundled the id. Release it before the id gets its outcome.
        if planted!(Bug::OutcomeLeavesHeld => false, else !is_home && state.commits.held(txn).is_some()) {
            state.release_attempt(txn);
        }

        let stamp = state.clock.stamp_decided(end.at.unwrap_or_default(), by, txn);
        match verdict {
            Verdict::Commit => {
                // Without a reservation, the transfer had committed here before, and this bundle was a duplicate.
                let Some(place) = bundled.place else { return };
                let places = if is_home { (Some(place), None) } else { (None, Some(place)) };
                let posting = LocalPosting::new(*transfer, bundled.checksum, places).expect("one account is here");
                // Post even if the id has an outcome by now. That can have arrived with the debit account, and does not
                // mean that this side was posted.
                state.post_all(&[posting.with_outcome()], stamp, None);
            }
            Verdict::Reject(rejection) if !is_home => {
                state.history.pin(txn, Some(transfer.digest()), Some(rejection), None, stamp);
            }
            Verdict::Reject(rejection) => {
                if state.view().outcome(txn).is_none() {
                    state.record_outcome(txn, Some(transfer.digest()), Some(rejection), stamp);
                }
            }
            Verdict::Abort => {}
        }
    }
}
