//! Drives the real readers of a history. Each function panics if its reader fails, or differs from the ledgers.

use std::collections::{BTreeMap, BTreeSet};

use drachma_formats::date;
use drachma_ledger::backup::chain::{BackupPart, BackupTip, FIRST_TIMESTAMP, PART_LIMIT, unpack};
use drachma_ledger::backup::{Replay, Verifier};
use drachma_ledger::lsm::MemoryDevice;
use drachma_ledger::recover::{
    Collector, KnownLogMarks, Merge, MergeError, MergeOutput, RecoveryFinding, ReplicaLog, Salvage, SalvageBlock,
};
use drachma_ledger::restore::{GroupBuilder, RestoreTarget, RowSplitter};
use drachma_ledger::{Ledger, LedgerQueryResult};
use drachma_protocol::format::FORMAT;
use drachma_protocol::ids::{ClusterId, GroupId, Slot, TxnId};
use drachma_protocol::message::changes::{ChangesCall, StreamOrigin};
use drachma_protocol::message::client::Response;
use drachma_protocol::message::command::{Capacity, Command};
use drachma_protocol::message::cut::CutRequest;
use drachma_protocol::message::operator::AccountsCall;
use drachma_protocol::model::{
    Account, Change, ChangeContent, ChangeFilter, Grant, List, ListOf, ListedRows, Operation, Reply, StatementEntry,
    Transfer, Transition,
};
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::stream::{ReaderStep, StreamReader, StreamRequest};
use drachma_protocol::time::{Date, DateBasis, Timestamp};
use drachma_protocol::wire::codec::{Nothing, to_vec};
use drachma_workload::hostile;

use super::cluster::{BALLOT, Cluster, Group, empty, voters};

const CLUSTER: ClusterId = ClusterId(1);
/// Windows and pages are small, so that rows with the same id fall on both sides of a boundary.
const WINDOW_BYTES: usize = 8 << 10;
const PAGE_ROWS: u32 = 7;

/// A backup that `backup verify` accepts.
pub(super) struct Backup {
    origin: StreamOrigin,
    /// Each part, with the backup's tip after that part.
    parts: Vec<(BackupPart, BackupTip)>,
}

/// What is left of a group's log.
#[derive(Clone, Copy, Debug)]
pub(super) enum SurvivingLog {
    /// Two replicas, with this number of entries.
    Majority(usize),
    /// One replica with `length` entries, of which it knows the first `chosen` to be chosen.
    One {
        chosen: usize,
        length: usize,
    },
    Nothing,
}

/// Rows in an order that depends only on their contents.
pub(super) fn sorted<'a>(rows: impl Iterator<Item = &'a Change>) -> Vec<&'a Change> {
    let mut rows: Vec<_> = rows.into_iter().collect();
    rows.sort_by_cached_key(|row| (row.at.timestamp, to_vec(*row)));
    rows
}

/// Reads the change stream to its end, or to a cut.
fn stream(cluster: &mut Cluster, cut: Option<Timestamp>) -> Vec<BackupPart> {
    let groups = cluster.ids();
    let mut parts = Vec::new();
    let mut reader = StreamReader::new(&cluster.map.layout, FIRST_TIMESTAMP, ChangeFilter::ALL, WINDOW_BYTES);
    reader.stop_at(cut);
    let mut answer = |(group, question): (GroupId, StreamRequest)| {
        let call = match question {
            StreamRequest::Replica(call) => call,
            // The reader only waits for this answer, and then asks for the watermarks.
            StreamRequest::Leader(CutRequest::Reach(wanted)) => {
                cluster.run(group, Command::Advance(Timestamp(wanted.timestamp.0 - 1)));
                ChangesCall::Watermark(Nothing {})
            }
            StreamRequest::Leader(other) => unreachable!("a reader does not ask {other:?}"),
        };
        let Group { ledger, genesis, .. } = cluster.group(group);
        let answer = ledger.changes(&call, &Grant::UNRESTRICTED, genesis, PAGE_ROWS as usize);
        Some(Response::Changes(answer.expect("a replica answers")))
    };
    let mut step = reader.begin(&groups);
    loop {
        step = match step {
            ReaderStep::Ask(questions) => {
                reader.on_answers(questions.into_iter().map(&mut answer).collect()).expect("the stream continues")
            }
            ReaderStep::Deliver(window) => {
                parts.push(window.into());
                reader.begin(&groups)
            }
            ReaderStep::Wait => return parts,
            ReaderStep::Remap => panic!("a shard has no group"),
        };
    }
}

/// All entries of an account.
fn statement(ledger: &Ledger, account: &Account, dated: DateBasis) -> Vec<StatementEntry> {
    let of = ListOf::Entries((account.id, dated));
    let mut entries = Vec::new();
    let mut list = List { of, newest: false, since: None, until: None, from: None, limit: PAGE_ROWS };
    loop {
        let LedgerQueryResult::Ready(mut found) = ledger.peek(&[Operation::List(list.clone())], &Grant::UNRESTRICTED)
        else {
            panic!("{list:?} has no answer")
        };
        let Some(Reply::Listed(page)) = found.pop().map(|answer| answer.reply) else { panic!("{list:?} has no page") };
        let ListedRows::Entries(rows) = page.rows else { panic!("{list:?} has other rows") };
        entries.extend(rows);
        list.from = page.next;
        if list.from.is_none() {
            return entries;
        }
    }
}

/// JSON documents promise RFC 3339 for every date.
fn assert_printable(row: &Change) {
    let expiry = match &row.what {
        ChangeContent::Transition(transition) => match **transition {
            Transition::Hold(hold) => hold.expires_at,
            _ => None,
        },
        _ => None,
    };
    for Date(micros) in
        expiry.into_iter().chain(row.what.transfer_and_sides().map(|(transfer, _)| transfer.effective_at))
    {
        let text = date::show(micros);
        let shape = text.replace(|letter: char| letter.is_ascii_digit(), "0");
        assert_eq!(shape, "0000-00-00T00:00:00.000000Z", "a date is printed as {text}");
    }
}

/// What disaster recovery salvages from each surviving replica of a group, with its blocks.
fn collect(group: &Group, origin: &StreamOrigin, remains: SurvivingLog) -> Vec<(Salvage, Vec<SalvageBlock>)> {
    let (replicas, chosen, length) = match remains {
        SurvivingLog::Majority(length) => (2, length, length),
        SurvivingLog::One { chosen, length } => (1, chosen, length),
        SurvivingLog::Nothing => return Vec::new(),
    };
    let mut collector = Collector::new(empty(&group.genesis), Slot(chosen as u64), None);
    let mut blocks = Vec::new();
    let mut device = MemoryDevice::default();
    let Ok(()) = group.log[..length].iter().try_for_each(|entry| collector.apply(entry.clone(), &mut device));
    let Ok(contents) = collector.finish(|block| {
        blocks.push(block.clone());
        Ok::<(), std::convert::Infallible>(())
    });
    let salvages = voters().into_iter().take(replicas).map(|voter| {
        let replica = Some(ReplicaLog {
            group: group.genesis.group,
            node: voter.node,
            incarnation: voter.incarnation,
            accepted: BALLOT,
            chosen: Slot(chosen as u64),
            length: Slot(length as u64),
            reached: Slot(length as u64),
            maybe_truncated: false,
        });
        (
            Salvage {
                cluster: CLUSTER,
                origin: origin.clone(),
                replica,
                contents: Some(contents.clone()),
                marks: KnownLogMarks::default(),
            },
            blocks.clone(),
        )
    });
    salvages.collect()
}

impl Backup {
    /// Stores and verifies some parts.
    fn store_and_verify(origin: StreamOrigin, parts: Vec<BackupPart>) -> Backup {
        let mut verifier = Verifier::new(&origin);
        let mut tip = BackupTip::EMPTY;
        let mut decided = Vec::new();
        let verify = |part: BackupPart| {
            let part: BackupPart = part.pack().and_then(|bytes| unpack(&bytes, PART_LIMIT)).expect("a part is stored");
            tip.advance(&part, origin.layout.shards()).expect("it continues the backup");
            verifier.apply(&part, &tip, &mut decided).expect("the backup is verified");
            (part, tip.clone())
        };
        let parts = parts.into_iter().map(verify).collect();
        verifier.sums().expect("every ledger balances");
        let mut seen = BTreeSet::new();
        assert_eq!(decided.into_iter().find(|id| !seen.insert(*id)), None, "no id has two outcomes");
        Backup { origin, parts }
    }

    /// Backs a cluster up, and compares the result with its accounts and statements.
    pub(super) fn take(cluster: &mut Cluster) -> Backup {
        let genesis = &cluster.groups[0].genesis;
        let layout = genesis.map.layout.clone();
        let accounts = genesis.accounts;
        let initial_balance = genesis.initial_balance;
        let origin = StreamOrigin { layout, accounts, initial_balance, ancestors: Vec::new() };
        let backup = Backup::store_and_verify(origin, stream(cluster, None));
        for row in backup.rows() {
            assert_printable(row);
        }
        backup.assert_books(cluster);
        backup
    }

    /// All rows but those of keys, which neither a restore nor a recovery keeps.
    pub(super) fn rows(&self) -> impl Iterator<Item = &Change> {
        self.parts.iter().flat_map(|(part, _)| rows(part))
    }

    /// How often each transaction has posted each transfer, by the encoding of the latter.
    fn postings(&self) -> BTreeMap<(TxnId, Vec<u8>), (Transfer, usize)> {
        let mut postings = BTreeMap::new();
        for row in self.rows() {
            let ChangeContent::Posted(posting) = row.what else { continue };
            postings.entry((row.txn, to_vec(&posting.transfer))).or_insert((posting.transfer, 0)).1 += 1;
        }
        postings
    }

    /// Replays it; `each` sees every transaction with the books after it.
    fn replay(&self, mut each: impl FnMut(&[Change], &Replay)) -> Replay {
        let mut books = Replay::new(&self.origin);
        for (part, tip) in &self.parts {
            for rows in part.transactions_below(FIRST_TIMESTAMP, tip.end.next()).unwrap_or_default() {
                books.apply(rows).expect("it was verified");
                each(rows, &books);
            }
            part.apply_keys_and_checks(tip, &mut books).expect("it was verified");
        }
        books
    }

    /// Asserts that the cluster's posted totals and statements match the postings of this backup.
    fn assert_books(&self, cluster: &Cluster) {
        let books = self.replay(|_, _| {});
        let postings = self.postings();
        for Group { ledger, .. } in &cluster.groups {
            let call = AccountsCall { from: 0, limit: 1000, changed: false, reserved: false };
            for account in
                ledger.view().accounts_page(&call).accounts.iter().filter(|account| account.ledger == hostile::LEDGER)
            {
                let totals = |account: &Account| (account.debits_posted, account.credits_posted);
                assert_eq!(
                    books.account(account.id).map(totals),
                    Some(totals(account)),
                    "the rows lead to {account:?}"
                );
                let own =
                    postings.values().filter(|(transfer, _)| [transfer.debit, transfer.credit].contains(&account.id));
                let count: usize = own.map(|(_, count)| count).sum();
                if count == 0 {
                    continue;
                }
                for dated in [DateBasis::Posted, DateBasis::Effective] {
                    let entries = statement(ledger, account, dated);
                    let last = entries.last().map(|entry| (entry.debits_posted, entry.credits_posted));
                    assert_eq!((entries.len(), last), (count, Some(totals(account))), "the statement of {account:?}");
                }
            }
        }
    }

    /// Restores it into a new cluster, which must then have the same rows and books.
    pub(super) fn restore(&self, map: &ShardMap) {
        let cut = self.parts.last().map_or(FIRST_TIMESTAMP, |(_, tip)| tip.end);
        let mut cluster = Cluster::bootstrap(map, FORMAT, vec![(CLUSTER, cut)], |genesis| {
            let target = RestoreTarget { backup: 1, map: map.clone(), groups: vec![genesis.group], parts: 16 };
            let mut splitter = RowSplitter::new(&target);
            let books = self.replay(|rows, books| splitter.add(rows, books));
            let mut builder = GroupBuilder::new(&target, genesis.group, 1);
            for rows in splitter.take() {
                builder.add(&mut MemoryDevice::default(), rows).expect("a group takes its history");
            }
            builder.into_ledger(genesis, Capacity::default(), &books).expect("a group takes its tables")
        });
        cluster.date = self.rows().map(|row| row.at.date).fold(cluster.date, Date::max);
        let parts = stream(&mut cluster, Some(cut));
        assert_eq!(sorted(parts.iter().flat_map(rows)), sorted(self.rows()), "a restore keeps all rows");
        self.assert_books(&cluster);
    }

    /// Recovers the cluster of which this is the whole backup. The result invents no posting, has each transaction
    /// whole or not at all, and lists those that it leaves out.
    pub(super) fn recover(&self, cluster: &Cluster, remains: &[SurvivingLog]) -> Backup {
        let disks =
            cluster.groups.iter().zip(remains).flat_map(|(group, remaining)| collect(group, &self.origin, *remaining));
        let (salvages, blocks): (Vec<_>, Vec<_>) = disks.unzip();
        let merge = Merge::new(&salvages, &[]).expect("a replica has survived");
        let origin = merge.origin();
        let mut parts = Vec::new();
        let mut left_out = Vec::new();
        let read = |salvage: usize, number: u64| Ok::<_, MergeError>(blocks[salvage][number as usize].clone());
        let merged = merge.run(read, |merged| {
            match merged {
                MergeOutput::Part(part) => parts.push(part),
                MergeOutput::Finding(RecoveryFinding::LeftOut(finding)) => left_out.push(finding.txn),
                MergeOutput::Finding(_) => {}
            }
            Ok(())
        });
        assert_eq!(merged.err(), None, "a recovery from {remains:?}");
        let recovered = Backup::store_and_verify(origin, parts);
        let kept: Vec<TxnId> = recovered.rows().filter(|row| row.what.hold().is_none()).map(|row| row.txn).collect();
        let mut expected = self.postings();
        expected.retain(|(txn, _), _| kept.contains(txn));
        assert_eq!(recovered.postings(), expected, "{remains:?} keeps whole transactions");
        for block in blocks.iter().flatten() {
            let SalvageBlock::Rows(rows) = block else { continue };
            for row in rows.iter().map(|row| &row.change).filter(|row| matches!(row.what, ChangeContent::Posted(_))) {
                assert!(kept.contains(&row.txn) || left_out.contains(&row.txn), "{remains:?} hides {row:?}");
            }
        }
        recovered
    }
}

fn rows(part: &BackupPart) -> impl Iterator<Item = &Change> {
    let rows = if let BackupPart::Changes(batch) = part { &batch.rows[..] } else { &[] };
    rows.iter().filter(|row| !matches!(row.what, ChangeContent::Key(_)))
}
