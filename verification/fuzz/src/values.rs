//! Generates protocol values that often collide: few ids, few ballots, small numbers, and sometimes an
//! extreme one.

use OperatorCall::{InDoubt, Moves, Shards, Totals};
use bytes::Bytes;
use drachma_ledger::{Genesis, LedgerLimits};
use drachma_protocol::ids::{
    AccountId, Attempt, Ballot, BundleId, Epoch, GroupId, Incarnation, NodeId, ReplicaId, ShardGeneration, ShardId,
    Slot, TransferId, TxnId,
};
use drachma_protocol::message::bundle::{
    Bundle, BundleCommit, BundleDecide, BundleEnd, BundleEnded, BundleGrants, BundleItem, BundleRefusal, BundleVote,
};
use drachma_protocol::message::changes::{ChangesCall, KeysRequest, RecordsRequest, RowsRequest};
use drachma_protocol::message::client::{Call, CancelCall, LeaderCall, MapCall, PingCall, QueryCall, ReadCall};
use drachma_protocol::message::command::{
    Begin, Cancel, ClientCommand, Command, CommandKind, Decide, Entry, EntryContent, FORMAT, Forget, LeaderStart,
    Prepare, ReadCommand, Resolve, Verdict,
};
use drachma_protocol::message::cut::{CheckRequest, CompletenessRequest, CutCall, CutRequest, TrialBalanceRequest};
use drachma_protocol::message::level::{Level, PositionCall, ReplicaReadCall, WriteCall};
use drachma_protocol::message::operator::{
    AccountsCall, LeaderHandoverCall, NoArguments, OperatorCall, OutcomesCall, PageCall, ReplaceDiskCall,
};
use drachma_protocol::message::report::{
    BeyondPass, PostingsPass, ReportCall, ReportPageRequest, ReportPass, SortedPass,
};
use drachma_protocol::message::step_batch::{StepBatch, StepBatchReply, batch_steps};
use drachma_protocol::message::txn::{Inquire, Probe, ProbeReply, Redirect, Resolved, TxnMessage, Vote, VoteKind};
use drachma_protocol::model::{
    AccountSelector, Action, ChangeFilter, Flags, Grant, GroupBy, Grouping, ListCursor, NewAccount, Operation,
    PeriodFence, Reason, RecordFilter, Tag, Transaction, Transfer, TxnName, UserRole,
};
use drachma_protocol::placement::layout::{AccountRange, Layout};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::placement::{Participant, Participants};
use drachma_protocol::time::{Date, DateBasis, LogTime, Moment, Span};
use drachma_protocol::wire::codec::{Encode, Nothing, encode_array_len, from_slice, to_vec};

use crate::input::FuzzInput;

/// The group whose roles are tested.
pub(crate) const OWN_GROUP: GroupId = GroupId(1);
/// Initial accounts per group; there are three groups.
const ACCOUNTS: u64 = 4;

/// Three groups, each with a range of accounts.
pub(crate) fn shard_map() -> ShardMap {
    let range = |n: u64| AccountRange {
        first: AccountId(u128::from(n * ACCOUNTS + 1)),
        last: AccountId(u128::from((n + 1) * ACCOUNTS)),
    };
    let owners = vec![OWN_GROUP, GroupId(2), GroupId(3)];
    ShardMap::new(Layout::Range((0..3).map(range).collect()), owners)
}

/// The initial state of the group, with limits so low that they are reached.
pub(crate) fn genesis() -> Genesis {
    let limits = LedgerLimits { waiting: 6, in_doubt_per_group: 4 };
    // The last id of the last range remains to be created.
    Genesis {
        group: OWN_GROUP,
        map: shard_map(),
        accounts: 3 * ACCOUNTS - 1,
        initial_balance: 20,
        limits,
        ancestors: Vec::new(),
    }
}

/// The incarnation of a node's replica, which never changes here.
pub(crate) fn incarnation(node: NodeId) -> Incarnation {
    Incarnation(0xd0 + u128::from(node.0))
}

impl FuzzInput<'_> {
    pub(crate) fn span(&mut self) -> Span {
        match self.byte() {
            0 => Span(0),
            255 => Span(self.number()),
            byte => Span::from_millis(u64::from(byte) * 4),
        }
    }

    pub(crate) fn group(&mut self) -> GroupId {
        GroupId(self.pick(&[1, 2, 3, 1, 2, 3, 0, 9]))
    }

    /// Usually the participants of this action.
    fn participants(&mut self, action: &Action) -> Participants {
        if !self.once_in(8) {
            return action.participants(&shard_map());
        }
        let participant = |values: &mut Self| Participant {
            group: values.group(),
            shards: (0..values.below(4)).map(|_| ShardId(u16::from(values.below(5)))).collect(),
        };
        (0..self.below(5)).map(|_| participant(self)).collect::<Vec<_>>().into()
    }

    pub(crate) fn ballot(&mut self) -> Ballot {
        Ballot { round: self.number(), replica: ReplicaId(u32::from(self.below(5))) }
    }

    pub(crate) fn attempt(&mut self) -> Attempt {
        Attempt { generation: ShardGeneration(1), home: self.group(), ballot: self.ballot(), number: self.number() }
    }

    /// One of few transfers: the same id usually has the same content.
    pub(crate) fn transfer(&mut self) -> Transfer {
        let seed = self.byte();
        let mut transfer = Transfer {
            id: TransferId(u128::from(seed % 8)),
            debit: AccountId(u128::from(seed / 8 % 13)),
            credit: AccountId(u128::from(self.below(13))),
            amount: u128::from(self.below(30)),
            ledger: 1,
            code: 1,
            ..Transfer::default()
        };
        if self.once_in(8) {
            transfer.debit = AccountId(self.wide());
            transfer.amount = self.wide();
            transfer.effective_at.0 = u64::from(seed % 2);
            transfer.ledger = u32::from(self.below(3));
            transfer.user_data_64 = self.number();
        }
        transfer
    }

    pub(crate) fn txn(&mut self) -> TxnId {
        TxnId::from(&self.transfer())
    }

    fn cancel_call(&mut self) -> CancelCall {
        let (txn, name) = self.id_or_name();
        CancelCall { txn, deadline: self.span(), name }
    }

    pub(crate) fn verdict(&mut self) -> Verdict {
        match self.below(4) {
            0 | 1 => Verdict::Commit,
            2 => Verdict::Abort,
            _ => Verdict::Reject(self.rejection()),
        }
    }

    pub(crate) fn reason(&mut self) -> Reason {
        self.pick(Reason::ALL).0
    }

    /// An encoded array, with the count that its envelope claims, which is sometimes wrong.
    fn array<T: Encode>(&mut self, item: fn(&mut Self) -> T) -> (u32, Bytes) {
        let count = if self.once_in(8) { self.below(64) } else { self.below(4) };
        let mut body = Vec::new();
        encode_array_len(&mut body, usize::from(count));
        for _ in 0..count {
            item(self).encode(&mut body);
        }
        let claimed = if self.once_in(16) { self.number() as u32 } else { u32::from(count) };
        (claimed, body.into())
    }

    /// A possible command of a client: an envelope with any body.
    pub(crate) fn client_command(&mut self) -> ClientCommand {
        let kind = self.pick(&[
            CommandKind::Transfers,
            CommandKind::TransfersAtOnce,
            CommandKind::TransfersAcross,
            CommandKind::CreateAccounts,
            CommandKind::Transaction,
            CommandKind::Transaction,
            CommandKind::TransactionAcross,
            CommandKind::TransactionsAtOnce,
            CommandKind::TransfersAcrossAtOnce,
            CommandKind::TransactionsAcrossAtOnce,
        ]);
        let (count, mut body) = match kind {
            CommandKind::Transfers
            | CommandKind::TransfersAtOnce
            | CommandKind::TransfersAcross
            | CommandKind::TransfersAcrossAtOnce => self.array(FuzzInput::transfer),
            CommandKind::CreateAccounts => self.array(FuzzInput::new_account),
            CommandKind::TransactionsAtOnce | CommandKind::TransactionsAcrossAtOnce => {
                self.array(FuzzInput::raw_transaction)
            }
            CommandKind::Transaction | CommandKind::TransactionAcross => (1, to_vec(&self.raw_transaction()).into()),
        };
        if self.once_in(16) {
            body = self.bytes();
        }
        let deadline = self.span();
        ClientCommand { kind, deadline, epoch: Epoch(self.number()), count, body }
    }

    pub(crate) fn new_account(&mut self) -> NewAccount {
        let flags = [
            Flags::NONE,
            Flags::DEBITS_MUST_NOT_EXCEED_CREDITS,
            Flags::CREDITS_MUST_NOT_EXCEED_DEBITS,
            Flags::CLOSED,
            Flags::HISTORY,
        ];
        let flags = self.pick(&flags).with(self.pick(&flags));
        NewAccount {
            id: AccountId(self.wide()),
            ledger: u32::from(self.below(3)),
            code: 1,
            flags,
            user_data_32: u32::from(self.below(2)),
            ..NewAccount::default()
        }
    }

    fn bookmark(&mut self) -> ListCursor {
        ListCursor::new(&to_vec(&(Epoch(self.below(3).into()), self.history()))).expect("it is short")
    }

    pub(crate) fn fence(&mut self) -> PeriodFence {
        PeriodFence { ledger: self.below(3).into(), before: self.moment().date }
    }

    fn cut_question(&mut self) -> CutRequest {
        let at = self.moment();
        match self.below(6) {
            0 => CutRequest::Now(Nothing {}),
            1 => CutRequest::Sums(TrialBalanceRequest {
                ledger: self.below(3).into(),
                cut: at.timestamp,
                bookmark: self.bookmark(),
            }),
            2 => CutRequest::Complete(CompletenessRequest { account: self.txn().first, until: at.date }),
            3 => CutRequest::Reach(at),
            5 => CutRequest::Fence(self.fence()),
            _ => CutRequest::Check(CheckRequest { cut: at.timestamp, bookmark: self.bookmark() }),
        }
    }

    fn changes_call(&mut self) -> ChangesCall {
        let since = self.moment().timestamp;
        let until = self.moment().timestamp;
        match self.below(7) {
            0 => ChangesCall::Origin(Nothing {}),
            1 => ChangesCall::Watermark(Nothing {}),
            2 => ChangesCall::Keys(KeysRequest { shard: ShardId(self.below(9).into()), from: None, watermark: since }),
            6 => {
                let tags = (0..self.below(3)).map(|_| Tag::of_account(self.txn().first)).collect();
                let ledger = self.once_in(3).then(|| self.below(3).into());
                let filter = RecordFilter { ledger, tags, ..RecordFilter::default() };
                let position = if self.once_in(2) { None } else { ListCursor::new(&self.bytes()) };
                let epoch = Epoch(self.below(3).into());
                let limit = self.below(3).into();
                ChangesCall::Records(RecordsRequest { epoch, since, until, filter, limit, position })
            }
            _ => {
                let account = self.once_in(3).then(|| self.txn().first);
                let ledger = self.once_in(3).then(|| self.below(3).into());
                let filter = ChangeFilter { account, ledger, ..ChangeFilter::ALL };
                let position = match self.below(3) {
                    0 => None,
                    1 => Some(self.bookmark()),
                    _ => ListCursor::new(&self.bytes()),
                };
                let epoch = Epoch(self.below(3).into());
                let needs_all_rights = self.once_in(3);
                ChangesCall::Rows(RowsRequest { epoch, since, until, filter, position, needs_all_rights })
            }
        }
    }

    fn report_call(&mut self) -> ReportCall {
        let ledger = self.below(3).into();
        let at = self.moment();
        let by = self.pick(&[GroupBy::Chart, GroupBy::Code, GroupBy::Name(1)]);
        let grouping = Grouping { by, pattern: None, chart: Vec::new(), only: self.once_in(3).then_some(1) };
        let pass = match self.below(5) {
            0 => return ReportCall::Names(ledger),
            1 => ReportPass::Accounts(grouping),
            2 => {
                let readings = (0..self.below(3)).map(|_| (self.number(), self.number())).collect();
                ReportPass::Beyond(BeyondPass { grouping, readings })
            }
            3 => {
                let dated = self.pick(&[DateBasis::Posted, DateBasis::Effective]);
                let until = self.once_in(2).then(|| Date(self.number()));
                ReportPass::Postings(PostingsPass {
                    grouping,
                    dated,
                    since: at.date,
                    until,
                    with_later: self.once_in(2),
                    code: self.once_in(3).then_some(1),
                })
            }
            _ => {
                let selector = AccountSelector::default();
                let limit = self.number() as u32;
                ReportPass::Sorted(SortedPass { selector, after: None, before: None, limit })
            }
        };
        let cut = at.timestamp;
        let bookmark = self.bookmark();
        let from = self.number();
        ReportCall::Page(Box::new(ReportPageRequest { ledger, cut, bookmark, pass, from }))
    }

    /// Any request of a client.
    pub(crate) fn call(&mut self) -> Call {
        let nothing = NoArguments {};
        match self.below(27) {
            26 if self.once_in(2) => Call::Changes(self.changes_call()),
            26 if self.once_in(2) => Call::Report(self.report_call()),
            26 => Call::Cut(CutCall { question: self.cut_question(), deadline: self.span() }),
            23 => {
                let level = self.pick(&[Level::Linearizable, Level::All, Level::Session, Level::Any]);
                Call::Write(WriteCall { level, command: self.client_command() })
            }
            24 => {
                let everywhere = self.once_in(2);
                let deadline = self.span();
                Call::Position(PositionCall { everywhere, deadline, epoch: Epoch(self.number()) })
            }
            25 => {
                let operations = (0..self.below(5)).map(|_| self.operation()).collect();
                let after = Slot(self.number());
                let settled = self.once_in(2);
                let deadline = self.span();
                let epoch = Epoch(self.number());
                Call::ReplicaRead(ReplicaReadCall { operations, after, settled, deadline, epoch })
            }
            21 | 22 => {
                let operations = (0..self.below(5)).map(|_| self.operation()).collect();
                let confirmed = self.once_in(2);
                let deadline = self.span();
                Call::Query(QueryCall { operations, confirmed, deadline, epoch: Epoch(self.number()) })
            }
            0..=7 => Call::Command(self.client_command()),
            8 | 9 => {
                let account = AccountId(u128::from(self.below(14)));
                let deadline = self.span();
                Call::Read(ReadCall { account, deadline, epoch: Epoch(self.number()) })
            }
            10 => Call::Cancel(self.cancel_call()),
            11 => Call::Lookup(self.cancel_call()),
            12 if self.once_in(2) => Call::Ping(PingCall { request: self.number() }),
            12 if self.once_in(2) => Call::Leader(LeaderCall { silent: NodeId(u16::from(self.below(4))) }),
            12 => Call::Map(MapCall { epoch: Epoch(self.number()), accounts: self.few_accounts() }),
            13 => Call::Operator(OperatorCall::Accounts(AccountsCall {
                from: self.number(),
                limit: self.number() as u32,
                changed: self.once_in(2),
                reserved: self.once_in(2),
            })),
            14 => Call::Operator(OperatorCall::Posted(self.page())),
            15 => Call::Operator(OperatorCall::PostedDigest(self.page())),
            16 => Call::Operator(OperatorCall::Log(self.page())),
            17 => {
                let ids = (0..self.below(4)).map(|_| self.txn()).collect();
                Call::Operator(OperatorCall::Outcomes(OutcomesCall { ids }))
            }
            18 => {
                let target = self.once_in(2).then(|| NodeId(u16::from(self.below(24))));
                let node = NodeId(u16::from(self.below(24)));
                let replace_disk = OperatorCall::ReplaceDisk(ReplaceDiskCall { node });
                Call::Operator(if self.once_in(3) {
                    replace_disk
                } else {
                    OperatorCall::LeaderHandover(LeaderHandoverCall { target })
                })
            }
            19 => Call::Operator(self.pick(&[OperatorCall::LeaderStatus, OperatorCall::ReplicaStatus])(nothing)),
            _ if self.once_in(2) => Call::Operator(self.move_call()),
            _ => Call::Operator(self.pick(&[InDoubt, Totals, Shards, Moves, OperatorCall::Measure])(nothing)),
        }
    }

    fn page(&mut self) -> PageCall {
        PageCall { from: self.number(), limit: self.number() as u32 }
    }

    /// A `Prepare` as any node may send it.
    pub(crate) fn prepare(&mut self) -> Prepare {
        let (txn, action) = self.action();
        Prepare {
            txn,
            attempt: self.attempt(),
            is_ordered: self.below(2) == 0,
            participants: self.participants(&action),
            action: action.into(),
            deadline: self.span(),
            by: self.grant(),
        }
    }

    /// A message between groups. `known` are attempts mentioned in earlier messages.
    pub(crate) fn txn_message(&mut self, known: &[(TxnId, Attempt)]) -> TxnMessage {
        let mut txn = self.txn();
        let mut attempt = self.attempt();
        if let Some(one) = known.get(usize::from(self.byte()) % known.len().max(1))
            && !self.once_in(8)
        {
            (txn, attempt) = *one;
        }
        let group = self.group();
        match self.below(18) {
            16 => TxnMessage::StepBatch(self.step_batch(attempt, known)),
            17 => {
                let [yes, resolved, waiting] = [(); 3]
                    .map(|()| known.iter().chain([&(txn, attempt)]).filter(|_| self.once_in(4)).copied().collect());
                let at = self.moment();
                TxnMessage::StepBatchReply(StepBatchReply { group, at, yes, resolved, waiting })
            }
            0 => TxnMessage::Prepare(self.prepare()),
            1 => {
                // Another copy of a known message, or another attempt.
                let prepare = self.prepare();
                TxnMessage::Prepare(Prepare { attempt, ..prepare })
            }
            2 | 3 => {
                let rejection = self.rejection();
                let vote = self.pick(&[
                    VoteKind::Yes,
                    VoteKind::Yes,
                    VoteKind::No(rejection),
                    VoteKind::Blocked,
                    VoteKind::InProgress,
                    VoteKind::TimedOut(1),
                    VoteKind::Expired,
                    VoteKind::AlreadyCommitted,
                    VoteKind::Moved,
                    VoteKind::Denied,
                ]);
                TxnMessage::Vote(Vote { txn, attempt, group, vote, at: self.moment(), values: self.answers() })
            }
            4 => TxnMessage::Resolve(Resolve {
                txn,
                attempt,
                verdict: self.verdict(),
                at: self.moment(),
                values: self.answers(),
            }),
            5 => TxnMessage::Resolved(Resolved { txn, attempt, group }),
            6 => TxnMessage::Inquire(Inquire { txn, attempt, group }),
            7 => {
                let bundles = vec![self.bundle_id()];
                TxnMessage::Probe(Probe { group, undecided: vec![(txn, attempt)], decided: known.to_vec(), bundles })
            }
            8 => {
                let bundles = vec![self.bundle_id()];
                TxnMessage::ProbeReply(ProbeReply { group, missing: vec![(txn, attempt)], bundles })
            }
            9 => TxnMessage::Bundle(self.bundle()),
            10 => {
                let id = self.bundle_id();
                TxnMessage::BundleVote(self.bundle_vote(id))
            }
            11 => TxnMessage::BundleEnd(self.bundle_end()),
            14 | 15 => self.move_message(),
            12 => TxnMessage::BundleEnded(BundleEnded { id: self.bundle_id() }),
            _ => {
                let leader = self.once_in(2).then(|| NodeId(u16::from(self.below(24))));
                TxnMessage::Redirect(Redirect { group, leader, no_quorum: self.once_in(2) })
            }
        }
    }

    /// Usually no user, otherwise one of two, with any rights.
    pub(crate) fn grant(&mut self) -> Grant {
        if self.below(4) < 3 {
            return Grant::UNRESTRICTED;
        }
        let user = self.pick(&["a", "b"]).parse().expect("a name");
        let role = self.pick(&UserRole::DATA_ROLES);
        let ledgers = self.pick(&[None, Some(1), Some(2)]);
        let keys = self.pick(&[None, Some("a"), Some("")]);
        Grant::new(user, &[role], ledgers.map(|one| vec![one]), keys.map(|one| vec![one.to_owned()]))
            .and_then(|grant| grant.with_names(keys.map(|_| vec!["a".to_owned()])))
            .expect("few bounds")
            .with_max_amount(ledgers.filter(|ledger| *ledger == 1).map(|_| 5))
    }

    /// Grants for any transfers, in any order.
    fn bundle_grants(&mut self) -> BundleGrants {
        let mut by = BundleGrants::default();
        for _ in 0..self.below(4) {
            by.set(self.below(4).into(), &self.grant());
        }
        by
    }

    /// One of a few bundle ids, so that messages and commands often refer to the same bundle.
    fn bundle_id(&mut self) -> BundleId {
        let one = self.group();
        let other = self.group();
        let (home, target) = if self.once_in(2) { (OWN_GROUP, other) } else { (one, OWN_GROUP) };
        BundleId { home, target, ballot: self.ballot(), number: u64::from(self.below(4)) }
    }

    /// A raw transfer or a plain payment; sometimes an action that must not be in a bundle.
    fn bundled_action(&mut self) -> Action {
        if self.once_in(8)
            && let Some(action) = self.prepare().action.decode()
        {
            return action;
        }
        if self.once_in(2) {
            return self.transfer().into();
        }
        let name: TxnName = format!("payment-{}@~{}", self.below(4), 1 + self.below(13)).parse().expect("a valid name");
        let legs = (0..=self.below(3)).map(|_| Operation::Transfer(Transfer { id: TransferId(0), ..self.transfer() }));
        Transaction::new(name.id(), Vec::new(), legs.collect()).named(name).into()
    }

    /// The group of each side of an action: usually this group for its accounts, and `other` for the rest.
    fn side_groups(&mut self, action: &Action, other: GroupId) -> Vec<GroupId> {
        let map = shard_map();
        let accounts = action.transfers().flat_map(|transfer| [transfer.debit, transfer.credit]);
        let is_own = |account| map.owner_of(account) == Some(OWN_GROUP);
        accounts.map(|account| if is_own(account) != self.once_in(16) { OWN_GROUP } else { other }).collect()
    }

    fn bundle(&mut self) -> Bundle {
        let id = self.bundle_id();
        let items = self.below(4);
        let mut body = Vec::new();
        for _ in 0..items {
            let action = self.bundled_action();
            let groups = self.side_groups(&action, id.home);
            BundleItem::of(action.txn(&shard_map()), &action, &groups, id.target).encode(&mut body);
        }
        if self.once_in(8) {
            body.pop();
        }
        let count = if self.once_in(8) { self.byte() } else { items };
        Bundle { id, count: count.into(), body: body.into(), by: self.bundle_grants() }
    }

    fn bundle_vote(&mut self, id: BundleId) -> BundleVote {
        let refusals = [BundleRefusal::Later, BundleRefusal::Moved, BundleRefusal::No(Reason::ExceedsCredits.into())];
        let refused = (0..self.below(3)).map(|_| (u32::from(self.below(4)), self.pick(&refusals))).collect();
        BundleVote { id, count: self.below(5).into(), at: self.moment(), refused }
    }

    fn bundle_decide(&mut self, leader: Ballot) -> BundleDecide {
        let ballot = if self.once_in(8) { self.ballot() } else { leader };
        let id = BundleId { home: OWN_GROUP, ballot, ..self.bundle_id() };
        let mut groups = Vec::new();
        let mut body = Vec::new();
        for _ in 0..self.below(4) {
            let action = self.bundled_action();
            groups.extend(self.side_groups(&action, id.target));
            action.encode(&mut body);
        }
        if self.once_in(8) {
            body.pop();
        }
        let votes = (0..self.below(3)).map(|_| self.bundle_vote(id)).collect();
        let sequence = self.byte().into();
        BundleDecide { ballot, number: id.number, sequence, groups, votes, by: self.bundle_grants(), body: body.into() }
    }

    /// New prepares like `attempt`, and commits of these and of `known` attempts. Sometimes damaged, or for another
    /// group.
    fn step_batch(&mut self, attempt: Attempt, known: &[(TxnId, Attempt)]) -> StepBatch {
        let mut steps = Vec::new();
        let mut known = known.to_vec();
        known.retain(|(_, other)| other.home == attempt.home);
        for number in 0..2 + u64::from(self.below(3)) {
            let prepare = self.prepare();
            let attempt = Attempt { number, ..attempt };
            known.push((prepare.txn, attempt));
            steps.push(Command::Prepare(Prepare { attempt, ..prepare }));
            if self.once_in(2) {
                let (txn, attempt) = self.pick(&known);
                let verdict = Verdict::Commit;
                steps.push(Command::Resolve(Resolve { txn, attempt, verdict, at: self.moment(), values: Vec::new() }));
            }
        }
        // The steps at the home are encoded in the same way.
        let mut bundle = match batch_steps(steps, GroupId::NONE).pop() {
            Some(Command::StepBatch(batch)) => batch,
            _ => StepBatch { home: attempt.home, body: self.bytes(), by: self.bundle_grants(), ..StepBatch::default() },
        };
        bundle.target = if self.once_in(8) { self.group() } else { OWN_GROUP };
        if self.once_in(8) {
            bundle.body.truncate(self.byte().into());
        }
        bundle
    }

    pub(crate) fn moment(&mut self) -> Moment {
        Moment::with_lead(Date(self.number()), self.number())
    }

    fn bundle_end(&mut self) -> BundleEnd {
        let mut commits = Vec::new();
        for _ in 0..self.below(3) {
            let position = self.below(4).into();
            commits.push(BundleCommit { position, date_offset: self.span(), timestamp_offset: self.number() });
        }
        BundleEnd { id: self.bundle_id(), base: self.moment(), commits }
    }

    /// A command that a leader of this group may write to the log.
    pub(crate) fn command(&mut self, leader: Ballot) -> Command {
        match self.below(16) {
            0..=4 => Command::client(self.client_command(), self.grant()),
            5 => {
                let Prepare { txn, is_ordered, participants, action, deadline, .. } = self.prepare();
                let attempt = self.own_attempt(leader);
                Command::Begin(Begin { txn, attempt, is_ordered, participants, action, deadline, by: self.grant() })
            }
            6 => {
                let attempt = self.own_attempt(leader);
                let verdict = self.verdict();
                let replies = self.replies();
                Command::Decide(Decide { txn: self.txn(), attempt, verdict, at: self.moment(), replies })
            }
            7 | 8 => Command::Prepare(self.prepare()),
            9 => {
                let verdict = self.verdict();
                let values = self.answers();
                Command::Resolve(Resolve {
                    txn: self.txn(),
                    attempt: self.attempt(),
                    verdict,
                    at: self.moment(),
                    values,
                })
            }
            10 => match self.below(3) {
                0 => {
                    let attempt = self.own_attempt(leader);
                    Command::Forget(Forget { ended: vec![(self.txn(), attempt)], bundles: vec![self.bundle_id()] })
                }
                1 => {
                    let (txn, name) = self.id_or_name();
                    Command::Cancel(Cancel { txn, by: self.grant(), name })
                }
                _ => {
                    let account = AccountId(u128::from(self.below(14)));
                    Command::Read(ReadCommand { account, deadline: self.span() })
                }
            },
            11 if self.once_in(2) => {
                let attempt = if self.once_in(2) { self.own_attempt(leader) } else { self.attempt() };
                Command::StepBatch(self.step_batch(attempt, &[]))
            }
            11 => Command::Bundle(self.bundle()),
            12 if self.once_in(2) => Command::BundleDecide(self.bundle_decide(leader)),
            12 => Command::BundleEnd(self.bundle_end()),
            13 if self.once_in(8) => Command::Advance(self.moment().timestamp),
            13 if self.once_in(8) => Command::Fence(self.fence()),
            13 if self.once_in(2) => Command::Catalog(Box::new((self.number(), crate::placement::command(self)))),
            _ => Command::Move(self.move_command()),
        }
    }

    /// An attempt that a leader of this group may have begun.
    fn own_attempt(&mut self, leader: Ballot) -> Attempt {
        Attempt {
            generation: ShardGeneration(1),
            home: OWN_GROUP,
            ballot: self.near(leader),
            number: u64::from(self.below(4)),
        }
    }

    fn near(&mut self, ballot: Ballot) -> Ballot {
        if self.once_in(8) { self.ballot() } else { ballot }
    }

    /// A complete entry with any log time and wall clock.
    pub(crate) fn entry(&mut self, leader: Ballot) -> Entry {
        let content = if self.once_in(6) {
            EntryContent::LeaderStart(LeaderStart {
                ballot: leader,
                members: None,
                capacity: drachma_protocol::message::command::Capacity::default(),
            })
        } else {
            EntryContent::Commands((0..self.below(5)).map(|_| self.command(leader)).collect())
        };
        let time = LogTime(if self.once_in(16) { self.number() } else { u64::from(self.byte()) * 2000 });
        Entry { format: FORMAT, time, date: Date(self.number()), content }
    }

    /// The bytes of a batch of commands, or invalid bytes. No first entries of leaders, because an invented one would
    /// claim that an election was won.
    pub(crate) fn entry_bytes(&mut self, leader: Ballot) -> Bytes {
        if self.once_in(16) {
            return self.bytes();
        }
        let commands = (0..self.below(5)).map(|_| self.command(leader)).collect();
        let time = LogTime(u64::from(self.byte()) * 2000);
        let date = Date(u64::from(self.byte()) * 2000);
        to_vec(&Entry { format: FORMAT, time, date, content: EntryContent::Commands(commands) }).into()
    }
}

/// Encodes and decodes a value. Everything sent is well-formed, so the value must be the same.
pub(crate) fn over_the_wire<T: Encode + drachma_protocol::wire::codec::Decode>(value: &impl Encode) -> T {
    from_slice(&to_vec(value)).expect("what is sent can be read")
}
