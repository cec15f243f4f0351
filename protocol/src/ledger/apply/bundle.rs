//! Applies bundles, whose transfers are prepared and resolved together.

use smallvec::SmallVec;

use super::transfer::{AHEAD, OperationError, check_content};
use crate::ids::{AccountId, BundleId, TransferId, TxnId};
use crate::ledger::access::{Access, Barred};
use crate::ledger::admission::Fit;
use crate::ledger::commit::bundles::{
    BundledTransfer, OpenBundle, decode_some, effect, head, is_recorded, transfers_of,
};
use crate::ledger::commit::table::{self, BundleEndRow, BundleRow, TransferRow};
use crate::ledger::history::outcomes::Known;
use crate::ledger::shards::AccountRef;
use crate::ledger::shards::accounts::Lookup;
use crate::ledger::shards::post::Posting;
use crate::ledger::shards::scope::seen;
use crate::ledger::state::LedgerState;
use crate::ledger::users::UserNumber;
use crate::message::command::{Bundle, BundleEnd, Verdict};
use crate::message::output::{Output, TxnOutput};
use crate::message::txn::{BundleVote, Refusal, Refusals};
use crate::model::{Grant, Reason, Transfer};
use crate::planted::{Bug, planted};

/// Transfers that are decoded, prepared or ended in one step.
const STEP: usize = 4;

/// A bundle that is being prepared.
#[derive(Clone)]
pub(super) struct Preparing {
    bundle: Bundle,
    /// The offset of the next transfer in the body, and the number of those not decoded yet.
    at: usize,
    left: usize,
    transfers: Vec<BundledTransfer>,
    /// The accounts of the next transfers, in pairs, up to [`AHEAD`].
    accounts: Vec<[Lookup; 2]>,
    next: usize,
    looked_up: usize,
    refused: Refusals,
    /// The number of transfers that may still be held (hazard L14).
    room: usize,
    /// Whether it may have ended here before (hazard S37).
    is_late: bool,
}

/// A bundle that is being ended.
#[derive(Clone)]
pub(super) struct Ending {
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

impl Preparing {
    /// Begins to prepare a bundle, or repeats the votes.
    pub(super) fn open(state: &mut LedgerState, bundle: Bundle, outputs: &mut Vec<Output>) -> Option<Box<Preparing>> {
        let id = bundle.id;
        // A closed group could not keep its votes. The home answers in its place once it knows.
        if state.moves.is_closed || id.home == id.target || ![id.home, id.target].contains(&state.shards.group()) {
            return None;
        }
        let is_home = is_home(state, id);
        let bundles = &state.commits.bundles;
        let stale = is_home && id.ballot != state.clock.leader;
        let row = table::bundle(stale, bundles.open(id).is_some(), bundles.has_ended(id));
        state.commits.count(row.row());
        match row {
            BundleRow::Stale | BundleRow::Over => return None,
            BundleRow::Repeated => {
                let vote = state.commits.bundles.open(id).expect("a repeated bundle is prepared").vote.clone();
                outputs.push(Output::Txn(TxnOutput::BundleVoted(vote)));
                return None;
            }
            BundleRow::Fresh => {}
        }
        let (at, left) = head(&bundle)?;
        if !is_home && state.commits.bundles.is_full_for(id.home) {
            // Without a vote: nothing would be kept of it, so a copy might get another one. The home will send it again.
            return None;
        }
        let transfers = Vec::with_capacity(left);
        let accounts = Vec::new();
        let refused = Refusals::new();
        let room = state.limits.in_doubt_per_group.saturating_sub(state.commits.bundles.held(id.home, id.target));
        let is_late = planted!(Bug::VotedAfterEnd => false, else state.commits.bundles.is_late(id));
        Some(Box::new(Preparing {
            bundle,
            at,
            left,
            transfers,
            accounts,
            next: 0,
            looked_up: 0,
            refused,
            room,
            is_late,
        }))
    }

    /// Performs the next step of preparing a bundle; returns `None` after the last.
    pub(super) fn go_on(
        mut self: Box<Preparing>,
        state: &mut LedgerState,
        outputs: &mut Vec<Output>,
    ) -> Option<Box<Preparing>> {
        if self.left > 0 {
            let count = self.left.min(STEP);
            // Another group may send anything. Its bundle is not prepared then.
            decode_some(&self.bundle.body, &mut self.at, count, &mut self.transfers).ok()?;
            self.left -= count;
            if self.left > 0 || self.transfers.len() > STEP {
                return Some(self);
            }
        }
        if self.next == 0 && self.at != self.bundle.body.len() {
            return None;
        }
        let is_home = is_home(state, self.bundle.id);
        if self.next == self.looked_up {
            state.history.forget_pages();
            let ahead = &self.transfers[self.next..self.transfers.len().min(self.next + AHEAD)];
            self.looked_up += ahead.len();
            self.accounts.clear();
            Preparing::look_up(state, ahead, is_home, &mut self.accounts);
            if state.history.lacks_pages() {
                return Some(self);
            }
        }
        for _ in 0..STEP.min(self.transfers.len() - self.next) {
            let it = &mut self.transfers[self.next];
            let at = self.next % AHEAD;
            let by = self.bundle.by.of(self.next as u32);
            let account = self.accounts[at / 2][at % 2];
            let vote = Preparing::vote(state, self.bundle.id, it, by, account, self.room > 0, self.is_late);
            it.in_progress = is_home && vote.map_or_else(is_recorded, |_| true);
            if it.in_progress {
                state.commits.bundles.begin(TxnId::from(&it.transfer));
            }
            match vote {
                Ok(held) => {
                    it.place = Some(held);
                    self.room = self.room - 1;
                }
                Err(refusal) => self.refused.push((self.next as u32, refusal)),
            }
            self.next += 1;
        }
        if self.next < self.transfers.len() {
            return Some(self);
        }
        let Preparing { bundle, transfers, refused, .. } = *self;
        let vote = BundleVote { id: bundle.id, at: state.clock.fresh(), refused };
        outputs.push(Output::Txn(TxnOutput::BundleVoted(vote.clone())));
        planted!(Bug::VotesForgotten => if !is_home && vote.refused.len() == transfers.len() { return None }, else {});
        state.commits.bundles.insert(OpenBundle { bundle, vote, transfers });
        None
    }

    /// Looks up this group's accounts of several transfers, in pairs. Also makes memory fetch what is known of the ids.
    fn look_up(state: &mut LedgerState, transfers: &[BundledTransfer], is_home: bool, found: &mut Vec<[Lookup; 2]>) {
        let txns: SmallVec<[TxnId; AHEAD]> = transfers.iter().map(|it| TxnId::from(&it.transfer)).collect();
        state.history.fetch(&txns);
        let own = |it: &BundledTransfer| if is_home { it.transfer.debit } else { it.transfer.credit };
        let pair = |pair: &[BundledTransfer]| [own(&pair[0]), own(&pair[pair.len() - 1])];
        let accounts: SmallVec<[[AccountId; 2]; AHEAD]> = transfers.chunks(2).map(pair).collect();
        state.shards.lookup_all(&accounts, found);
    }

    /// Votes on a transfer of a bundle. With a yes vote, holds what it needs at this group's account.
    fn vote(
        state: &mut LedgerState,
        id: BundleId,
        BundledTransfer { transfer, .. }: &BundledTransfer,
        by: &Grant,
        account: Lookup,
        has_room: bool,
        is_late: bool,
    ) -> Result<AccountRef, Refusal> {
        let txn = TxnId::from(transfer);
        let is_home = is_home(state, id);
        // An id of another group is in progress once, says that group. But an attempt may not have heard of its end yet.
        let rival = if is_home { state.is_under_way(txn) } else { state.commits.held(txn).is_some() };
        let known = state.history.known_transfer(transfer);
        let mut place = None;
        let account = seen(&state.shards, Some(by), if is_home { transfer.debit } else { transfer.credit }, account);
        let accounts = if is_home { [account, Lookup::Remote] } else { [Lookup::Remote, account] };
        let row = match Access::part(state, by).transfer(transfer, accounts) {
            Err(Barred::Denied) => TransferRow::Denied,
            Err(Barred::Undecided | Barred::Elsewhere) => TransferRow::Later,
            Ok(()) if is_late => table::transfer(known, rival, || TransferRow::Later),
            Ok(()) => table::transfer(known, rival, || match Preparing::hold(state, id, transfer, account, has_room) {
                Ok(held) => {
                    place = Some(held);
                    TransferRow::Yes
                }
                Err(row) => row,
            }),
        };
        state.commits.count(row.row());
        if let Some(refusal) = row.refusal() {
            return Err(refusal);
        }
        Ok(place.expect("a yes vote holds something"))
    }

    fn hold(
        state: &mut LedgerState,
        id: BundleId,
        transfer: &Transfer,
        account: Lookup,
        has_room: bool,
    ) -> Result<AccountRef, TransferRow> {
        // Before all rejections, which only the group of the id may record.
        let is_home = is_home(state, id);
        let own = if is_home { transfer.debit } else { transfer.credit };
        if account == Lookup::Remote {
            return Err(TransferRow::Moved);
        }
        if state.shards.closing_at([own]).is_some() {
            return Err(TransferRow::Later);
        }
        if transfer.id == TransferId(0) {
            return Err(TransferRow::No(Reason::ZeroId));
        }
        if let Err(OperationError::Never(rejection)) = check_content(state, transfer) {
            return Err(TransferRow::No(rejection.reason));
        }
        let Lookup::Local(place) = account else {
            return Err(match state.missing(own) {
                OperationError::Never(rejection) => TransferRow::No(rejection.reason),
                OperationError::Moved | OperationError::Busy => TransferRow::Later,
            });
        };
        if state.shards.row(place).ledger != transfer.ledger {
            return Err(TransferRow::No(Reason::LedgerMismatch));
        }
        if !has_room {
            return Err(TransferRow::Later);
        }
        let effect = effect(id, is_home, transfer, place);
        match state.admission.hold_alone(&mut state.shards, &effect, state.clock.applied) {
            Fit::Now => Ok(place),
            Fit::Later => Err(TransferRow::Later),
            Fit::Never(reason) => Err(TransferRow::No(reason)),
        }
    }
}

impl Ending {
    /// Begins to end a bundle, or acknowledges an end that was applied before.
    pub(super) fn open(state: &mut LedgerState, end: BundleEnd, outputs: &mut Vec<Output>) -> Option<Box<Ending>> {
        let id = end.id;
        let is_home = is_home(state, id);
        let open = state.commits.bundles.open(id);
        // Without a moment nothing commits, because the home does not know the bundle: it never tells itself that.
        let fits = |open: &OpenBundle| open.fits(&end) && (!is_home || end.at.is_some());
        let row = table::bundle_end(is_home, open.map(fits), || Ending::is_posted(state, &end));
        state.commits.count(row.row());
        match row {
            BundleEndRow::Second | BundleEndRow::Unknown | BundleEndRow::Contradiction => None,
            BundleEndRow::Acknowledge => {
                outputs.push(Output::Txn(TxnOutput::BundleEnded(end)));
                None
            }
            BundleEndRow::End => {
                let open = state.commits.bundles.remove(id).expect("the bundle was just looked up");
                let users = open.bundle.by.all().iter().map(|grant| state.users.number(grant.user())).collect();
                Some(Box::new(Ending { end, open, users, next: 0, looked_up: 0, refused: 0 }))
            }
        }
    }

    /// Whether everything that a bundle commits is posted here. If the end does not say what that is, it must be nothing.
    fn is_posted(state: &LedgerState, end: &BundleEnd) -> bool {
        if end.at.is_none() || end.refused.len() == end.count as usize {
            return true;
        }
        let bundle = Bundle { id: end.id, count: end.count, body: end.body.clone(), ..Bundle::default() };
        let Some(transfers) = transfers_of(&bundle) else { return false };
        let is_refused = |index: u32| end.refused.iter().any(|(refused, _)| *refused == index);
        let mut commits = (0..).zip(&transfers).filter(|(index, _)| !is_refused(*index));
        commits.all(|(_, it)| state.history.known_transfer(&it.transfer) == Known::Committed)
    }

    /// Performs the next step of ending a bundle; returns `None` after the last.
    pub(super) fn go_on(
        mut self: Box<Ending>,
        state: &mut LedgerState,
        outputs: &mut Vec<Output>,
    ) -> Option<Box<Ending>> {
        if self.next == self.looked_up {
            let ahead = &self.open.transfers[self.next..self.open.transfers.len().min(self.next + AHEAD)];
            let txns: SmallVec<[TxnId; AHEAD]> = ahead.iter().map(|it| TxnId::from(&it.transfer)).collect();
            let places: SmallVec<[AccountRef; AHEAD]> = ahead.iter().filter_map(|it| it.place).collect();
            state.admission.fetch(&state.shards, &places);
            state.history.posted().fetch_room(&txns);
            self.looked_up += ahead.len();
            state.history.forget_pages();
            // Only a rejection looks up its id again.
            let refused = self.end.refused[self.refused..].iter().map(|(index, _)| *index as usize - self.next);
            for txn in refused.map_while(|at| txns.get(at)) {
                state.history.prefetch(*txn);
            }
            if state.history.lacks_pages() {
                return Some(self);
            }
        }
        for _ in 0..STEP.min(self.open.transfers.len() - self.next) {
            let refused = self.end.refused.get(self.refused).filter(|(index, _)| *index as usize == self.next);
            let verdict = refused.map_or(Verdict::Commit, |(_, verdict)| *verdict);
            self.refused += usize::from(refused.is_some());
            let by = self.users.get(self.open.bundle.by.place(self.next as u32)).copied().unwrap_or(UserNumber::NONE);
            Ending::end_one(state, &self.end, &self.open.transfers[self.next], verdict, by);
            self.next += 1;
        }
        if self.next < self.open.transfers.len() {
            return Some(self);
        }
        let Ending { end, open, .. } = *self;
        let end = BundleEnd { body: open.bundle.body, ..end };
        if is_home(state, end.id) {
            state.commits.bundles.keep_end(end.clone());
        } else {
            state.commits.bundles.note_end(end.id);
        }
        outputs.push(Output::Txn(TxnOutput::BundleEnded(end)));
        None
    }

    fn end_one(state: &mut LedgerState, end: &BundleEnd, it: &BundledTransfer, verdict: Verdict, by: UserNumber) {
        let is_home = is_home(state, end.id);
        let transfer = &it.transfer;
        let txn = TxnId::from(&it.transfer);
        let verdict = if end.at.is_none() { Verdict::Abort } else { verdict };
        if let Some(place) = it.place {
            let effect = effect(end.id, is_home, transfer, place);
            state.admission.release_alone(&mut state.shards, &effect, state.clock.applied);
        }
        if it.in_progress {
            state.commits.bundles.end(txn);
        }
        // A conflict is no outcome: the id may have committed with other content, whose decision is still to come.
        if !verdict.is_final() {
            return;
        }
        // An outcome ends what is held under its id: an attempt whose home has ended it, which is not known here yet.
        if planted!(Bug::OutcomeLeavesHeld => false, else !is_home && state.commits.held(txn).is_some()) {
            state.let_go(txn);
        }
        let stamp = state.clock.stamp_decided(end.at.unwrap_or_default(), by, txn);
        match verdict {
            Verdict::Commit => {
                // Without a place, it had committed here before: this was a late copy of the bundle.
                let Some(place) = it.place else { return };
                let places = if is_home { (Some(place), None) } else { (None, Some(place)) };
                let posting = Posting::new(*transfer, it.checksum, places).expect("one account is here");
                // Even if the outcome has come first, with the debit account, which may leave again (hazards G3, G7).
                state.post_all(&[posting.named()], stamp, None);
            }
            Verdict::Reject(rejection) if !is_home => {
                state.history.pin(txn, Some(transfer.digest()), Some(rejection), None, stamp);
            }
            Verdict::Reject(rejection) => {
                if state.view().outcome(txn).is_none() {
                    state.record(txn, Some(transfer.digest()), Some(rejection), stamp);
                }
            }
            Verdict::Abort => {}
        }
    }
}
