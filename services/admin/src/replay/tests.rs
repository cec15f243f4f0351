//! Tests the replay of constructed logs.

use super::*;
use bytes::Bytes;
use drachma_config::Settings;
use drachma_protocol::ids::{Ballot, GroupId, NodeId, ReplicaId, ShardGeneration, TransferId};
use drachma_protocol::message::bundle::{BundleDecide, BundleEnd, BundleItem, BundleVote};
use drachma_protocol::message::command::{Cancel, ClientCommand, Decide, FORMAT, LeaderStart, Prepare};
use drachma_protocol::message::step_batch::batch_steps;
use drachma_protocol::model::{Add, Grant, Member, OperationReply, Put, UserRole};
use drachma_protocol::placement::Participants;
use drachma_protocol::time::{Date, LogTime, Span};
use drachma_protocol::wire::codec::to_vec;

use super::suffix::SuffixReplay;

const BALLOT: Ballot = Ballot { round: 1, replica: ReplicaId(1) };
const ATTEMPT: Attempt = Attempt { generation: ShardGeneration(1), home: GroupId(1), ballot: BALLOT, number: 1 };

fn transfer(id: u128, debit: u128, credit: u128, amount: u128) -> Transfer {
    let id = TransferId(id);
    let debit = AccountId(debit);
    let credit = AccountId(credit);
    Transfer { id, debit, credit, amount, ledger: 1, code: 1, ..Transfer::default() }
}

fn participants(transfer: Transfer) -> Participants {
    Action::from(transfer).participants(&Settings::by_range().genesis(GroupId(1)).map)
}

/// The log of a group of the sample cluster, after its first leader's entry. Every account starts with 10.
/// Accounts up to 3000 are in g1, and the next 3000 in g2.
fn log(group: u16) -> LogReplay {
    let mut replay = LogReplay::new(Settings::by_range().genesis(GroupId(group)));
    let member = |n| Member { replica: ReplicaId(n), node: NodeId(n as u16), incarnation: Default::default() };
    let start = LeaderStart {
        ballot: BALLOT,
        members: Some((1..=3).map(member).collect()),
        capacity: drachma_protocol::message::command::Capacity::default(),
    };
    assert_eq!(replay.apply(&entry(EntryContent::LeaderStart(start))).unwrap(), []);
    replay
}

fn command_defaults() -> ClientCommand {
    ClientCommand {
        kind: CommandKind::Transfers,
        deadline: Span::from_millis(2000),
        epoch: drachma_protocol::ids::Epoch(1),
        count: 1,
        body: Bytes::new(),
    }
}

fn batch(transfers: &[Transfer]) -> Command {
    let body = to_vec(&transfers.to_vec()).into();
    Command::client(ClientCommand { count: transfers.len() as u32, body, ..command_defaults() }, Grant::UNRESTRICTED)
}

fn entry(content: EntryContent) -> Vec<u8> {
    to_vec(&Entry { format: FORMAT, time: LogTime(1), date: Date(1), content })
}

/// The records of one entry, with ids shortened to their last digits.
fn record_lines(replay: &mut LogReplay, commands: Vec<Command>) -> Vec<String> {
    let records = replay.apply(&entry(EntryContent::Commands(commands))).unwrap();
    records.iter().map(|record| line(record).replace(&"0".repeat(31), "")).collect()
}

fn line(LogRecord { txn, event, by, .. }: &LogRecord) -> String {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let event = match event {
        RecordEvent::Start => "Start".to_owned(),
        RecordEvent::Update(account, balance) => format!("Update, {account}, {balance}"),
        RecordEvent::Set(key, None) => format!("Update, {}, (none)", text(key.as_bytes())),
        RecordEvent::Set(key, Some(value)) => format!("Update, {}, {}", text(key.as_bytes()), text(value.as_bytes())),
        RecordEvent::Commit => "Commit".to_owned(),
        RecordEvent::Abort(_) => "Abort".to_owned(),
    };
    format!("<{}, {event}>{}", txn.id, by.as_ref().map_or_else(String::new, |user| format!(" by {user}")))
}

#[test]
fn each_transfer_of_a_batch_is_reported_with_new_balances() {
    let mut replay = log(1);
    let commands = vec![batch(&[transfer(1, 5, 6, 4), transfer(2, 5, 6, 7), transfer(3, 5, 6, 6)])];
    let expected = [
        "<1, Start>",
        "<1, Update, 5, 6>",
        "<1, Update, 6, 14>",
        "<1, Commit>",
        "<2, Start>",
        "<2, Abort>",
        "<3, Start>",
        "<3, Update, 5, 0>",
        "<3, Update, 6, 20>",
        "<3, Commit>",
    ];
    assert_eq!(record_lines(&mut replay, commands), expected);
}

#[test]
fn a_retried_transfer_is_reported_once() {
    let mut replay = log(1);
    let once = [transfer(1, 5, 6, 4)];
    assert_eq!(record_lines(&mut replay, vec![batch(&once), batch(&once)]).len(), 4);
    assert_eq!(record_lines(&mut replay, vec![batch(&once)]), Vec::<String>::new());
    let other = [transfer(1, 5, 6, 3)];
    assert_eq!(record_lines(&mut replay, vec![batch(&other)]), Vec::<String>::new(), "a conflict is no record");
}

#[test]
fn each_group_reports_its_own_side_of_a_transaction() {
    let transfer = transfer(1, 5, 3005, 4);
    let txn = TxnId::from(&transfer);
    let participants = participants(transfer);
    let deadline = Span::from_millis(2000);
    let mut coordinator = log(1);
    let begin = Begin {
        txn,
        attempt: ATTEMPT,
        is_ordered: true,
        participants: participants.clone(),
        action: transfer.into(),
        deadline,
        by: Grant::UNRESTRICTED,
    };
    assert_eq!(record_lines(&mut coordinator, vec![Command::Begin(begin)]), ["<1, Start>"]);
    let decide = || {
        vec![Command::Decide(Decide {
            txn,
            attempt: ATTEMPT,
            verdict: Verdict::Commit,
            at: Date(1).into(),
            replies: vec![],
        })]
    };
    assert_eq!(record_lines(&mut coordinator, decide()), ["<1, Update, 5, 6>", "<1, Commit>"]);
    assert_eq!(record_lines(&mut coordinator, decide()), Vec::<String>::new());

    let mut participant = log(2);
    let prepare = Prepare {
        txn,
        attempt: ATTEMPT,
        is_ordered: true,
        participants,
        action: transfer.into(),
        deadline,
        by: Grant::UNRESTRICTED,
    };
    assert_eq!(record_lines(&mut participant, vec![Command::Prepare(prepare)]), ["<1, Start>"]);
    let resolve = || {
        vec![Command::Resolve(Resolve {
            txn,
            attempt: ATTEMPT,
            verdict: Verdict::Commit,
            at: Date(1).into(),
            values: vec![],
        })]
    };
    assert_eq!(record_lines(&mut participant, resolve()), ["<1, Update, 3005, 14>", "<1, Commit>"]);
    assert_eq!(record_lines(&mut participant, resolve()), Vec::<String>::new());
}

#[test]
fn a_waiting_debit_commits_when_its_blocker_aborts() {
    let out = transfer(1, 5, 3005, 8);
    let txn = TxnId::from(&out);
    let participants = participants(out);
    let deadline = Span::from_millis(2000);
    let mut replay = log(1);
    let begin = Begin {
        txn,
        attempt: ATTEMPT,
        is_ordered: true,
        participants,
        action: out.into(),
        deadline,
        by: Grant::UNRESTRICTED,
    };
    assert_eq!(record_lines(&mut replay, vec![Command::Begin(begin)]), ["<1, Start>"]);
    assert_eq!(record_lines(&mut replay, vec![batch(&[transfer(2, 5, 6, 7)])]), ["<2, Start>"]);
    let decide = Decide { txn, attempt: ATTEMPT, verdict: Verdict::Abort, at: Date(1).into(), replies: vec![] };
    let expected = ["<1, Abort>", "<2, Update, 5, 3>", "<2, Update, 6, 17>", "<2, Commit>"];
    assert_eq!(record_lines(&mut replay, vec![Command::Decide(decide)]), expected);
}

#[test]
fn cancelling_an_unused_id_reports_one_abort() {
    let mut replay = log(1);
    let txn = TxnId { id: TransferId(9), first: AccountId(5) };
    assert_eq!(
        record_lines(&mut replay, vec![Command::Cancel(Cancel { txn, by: Grant::UNRESTRICTED, name: None })]),
        ["<9, Abort>"]
    );
    assert_eq!(
        record_lines(&mut replay, vec![Command::Cancel(Cancel { txn, by: Grant::UNRESTRICTED, name: None })]),
        Vec::<String>::new()
    );
}

#[test]
fn an_undecodable_entry_is_refused() {
    assert!(log(1).apply(b"nonsense").unwrap_err().to_string().contains("slot 1 is not a valid entry"));
}

/// The first key with this prefix that belongs to a group.
fn key(group: u16, beginning: &str) -> Key {
    let map = Settings::by_range().genesis(GroupId(group)).map;
    let mut keys = (0..).filter_map(|n| Key::new(format!("{beginning}{n}")));
    keys.find(|key| map.owner_of_key(key) == GroupId(group)).unwrap()
}

fn value(text: &str) -> Value {
    Value::new(text.to_owned()).unwrap()
}

fn put(key: &Key, text: &str) -> Operation {
    Operation::Put(Put::new(key.clone(), value(text)))
}

fn transaction(id: u128, operations: Vec<Operation>) -> Transaction {
    Transaction::new(TransferId(id), Vec::new(), operations)
}

fn transaction_command(transaction: &Transaction) -> Command {
    let kind = CommandKind::Transaction;
    let body = to_vec(transaction).into();
    Command::client(ClientCommand { kind, body, ..command_defaults() }, Grant::UNRESTRICTED)
}

fn batch_command(batch: &[Transaction]) -> Command {
    let kind = CommandKind::TransactionsAtOnce;
    let count = batch.len() as u32;
    let body = to_vec(&batch.to_vec()).into();
    Command::client(ClientCommand { kind, count, body, ..command_defaults() }, Grant::UNRESTRICTED)
}

/// The records of a group, with the key's name shortened.
fn record_lines_for_key(key: &Key, replay: &mut LogReplay, commands: Vec<Command>) -> Vec<String> {
    let name = key.as_bytes().escape_ascii();
    record_lines(replay, commands).into_iter().map(|record| record.replace(&format!(" {name},"), " k,")).collect()
}

#[test]
fn batched_transactions_are_reported_one_by_one() {
    let mut replay = log(1);
    let key = key(1, "a");
    let add = |id| transaction(id, vec![Operation::Add(Add { key: key.clone(), delta: 1 })]);
    let pay = |id, amount| transaction(id, vec![Operation::Transfer(transfer(0, 5, 6, amount))]);
    let command = batch_command(&[add(1), pay(2, 11), pay(3, 10), add(1)]);
    let expected = [
        "<1, Start>",
        "<1, Update, k, 1>",
        "<1, Commit>",
        "<2, Start>",
        "<2, Abort>",
        "<3, Start>",
        "<3, Update, 5, 0>",
        "<3, Update, 6, 20>",
        "<3, Commit>",
    ];
    assert_eq!(record_lines_for_key(&key, &mut replay, vec![command]), expected);
}

#[test]
fn a_local_transaction_reports_each_new_value_and_balance_once() {
    let mut replay = log(1);
    let key = key(1, "a");
    let add = |delta| Operation::Add(Add { key: key.clone(), delta });
    let pay = |amount| Operation::Transfer(transfer(0, 5, 6, amount));
    let first = transaction(1, vec![put(&key, "4"), add(2), pay(3), pay(1)]);
    let expected = ["<1, Start>", "<1, Update, 5, 6>", "<1, Update, 6, 14>", "<1, Update, k, 6>", "<1, Commit>"];
    assert_eq!(record_lines_for_key(&key, &mut replay, vec![transaction_command(&first)]), expected);
    assert_eq!(
        record_lines_for_key(&key, &mut replay, vec![transaction_command(&first)]),
        Vec::<String>::new(),
        "it is reported once"
    );
    let second = transaction(2, vec![Operation::Append(Put::new(key.clone(), value("x")))]);
    assert_eq!(record_lines_for_key(&key, &mut replay, vec![transaction_command(&second)])[1], "<2, Update, k, 6x>");
    let wrong = transaction(3, vec![add(1)]);
    assert_eq!(
        record_lines_for_key(&key, &mut replay, vec![transaction_command(&wrong)]),
        ["<3, Start>", "<3, Abort>"]
    );
    let gone = transaction(4, vec![Operation::Delete(key.clone())]);
    assert_eq!(record_lines_for_key(&key, &mut replay, vec![transaction_command(&gone)])[1], "<4, Update, k, (none)>");
}

#[test]
fn each_group_of_a_swap_reports_the_value_from_the_other() {
    let left = key(1, "a");
    let right = key(2, "a");
    let swap = transaction(1, vec![Operation::Swap(Swap { left: left.clone(), right: right.clone() })]);
    let map = Settings::by_range().genesis(GroupId(1)).map;
    let txn = swap.txn(&map);
    let participants = swap.participants(&map);
    let action = Action::from(swap);
    let deadline = Span::from_millis(2000);
    let held = SwappedValues { left: Some(value("l")), right: Some(value("r")) };

    let mut coordinator = log(1);
    record_lines(&mut coordinator, vec![transaction_command(&transaction(8, vec![put(&left, "l")]))]);
    let begin = Begin {
        txn,
        attempt: ATTEMPT,
        is_ordered: true,
        participants: participants.clone(),
        action: action.clone().into(),
        deadline,
        by: Grant::UNRESTRICTED,
    };
    assert_eq!(record_lines(&mut coordinator, vec![Command::Begin(begin)]), ["<1, Start>"]);
    let replies = vec![Reply::Swapped(held.clone())];
    let decide = Decide { txn, attempt: ATTEMPT, verdict: Verdict::Commit, at: Date(1).into(), replies };
    let expected = ["<1, Update, k, r>", "<1, Commit>"];
    assert_eq!(record_lines_for_key(&left, &mut coordinator, vec![Command::Decide(decide)]), expected);

    let mut participant = log(2);
    record_lines(&mut participant, vec![transaction_command(&transaction(9, vec![put(&right, "r")]))]);
    let prepare = Prepare {
        txn,
        attempt: ATTEMPT,
        is_ordered: true,
        participants,
        action: action.into(),
        deadline,
        by: Grant::UNRESTRICTED,
    };
    assert_eq!(record_lines(&mut participant, vec![Command::Prepare(prepare)]), ["<1, Start>"]);
    let values = vec![OperationReply { operation: 0, reply: Reply::Swapped(SwappedValues { right: None, ..held }) }];
    let resolve = Resolve { txn, attempt: ATTEMPT, verdict: Verdict::Commit, at: Date(1).into(), values };
    let expected = ["<1, Update, k, l>", "<1, Commit>"];
    assert_eq!(record_lines_for_key(&right, &mut participant, vec![Command::Resolve(resolve)]), expected);
}

#[test]
fn a_waiting_transaction_is_reported_after_its_blocker() {
    let mut replay = log(1);
    let here = key(1, "a");
    let there = key(2, "a");
    let across_groups = transaction(1, vec![put(&here, "first"), put(&there, "x")]);
    let map = Settings::by_range().genesis(GroupId(1)).map;
    let txn = across_groups.txn(&map);
    let participants = across_groups.participants(&map);
    let deadline = Span::from_millis(2000);
    let begin = Begin {
        txn,
        attempt: ATTEMPT,
        is_ordered: true,
        participants,
        action: Action::from(across_groups).into(),
        deadline,
        by: Grant::UNRESTRICTED,
    };
    assert_eq!(record_lines(&mut replay, vec![Command::Begin(begin)]), ["<1, Start>"]);

    // Transaction 1 has locked the key, so transaction 2 must wait.
    let early = transaction_command(&transaction(2, vec![put(&here, "second")]));
    assert_eq!(record_lines(&mut replay, vec![early.clone()]), ["<2, Start>"], "it waits");
    assert_eq!(
        record_lines(&mut replay, vec![early]),
        Vec::<String>::new(),
        "and is reported once, however often it is sent"
    );
    let again = batch_command(&[transaction(2, vec![put(&here, "second")])]);
    assert_eq!(record_lines(&mut replay, vec![again]), Vec::<String>::new(), "a request to retry is not an abort");

    // The decision frees the key. Transaction 2 then runs before 3, which arrives in the same entry.
    let replies = vec![Reply::Done(drachma_protocol::wire::codec::Nothing {}); 2];
    let decide =
        Command::Decide(Decide { txn, attempt: ATTEMPT, verdict: Verdict::Commit, at: Date(1).into(), replies });
    let late = transaction_command(&transaction(3, vec![put(&here, "third")]));
    let expected = [
        "<1, Update, k, first>",
        "<1, Commit>",
        "<2, Update, k, second>",
        "<2, Commit>",
        "<3, Start>",
        "<3, Update, k, third>",
        "<3, Commit>",
    ];
    assert_eq!(record_lines_for_key(&here, &mut replay, vec![late, decide]), expected);
}

#[test]
fn a_log_suffix_reports_the_names_of_its_transactions() {
    let name: TxnName = "order-1".parse().unwrap();
    let operations = vec![Operation::Transfer(transfer(0, 1, 2, 5))];
    let transaction = Transaction::new(name.id(), Vec::new(), operations).named(name.clone());
    let body = to_vec(&transaction).into();
    let command = ClientCommand { kind: CommandKind::Transaction, body, ..command_defaults() };
    let commands = vec![Command::client(command, Grant::UNRESTRICTED)];

    let mut suffix = SuffixReplay::new(Settings::by_range().shard_map(), Slot(40));
    let page = suffix.read(&entry(EntryContent::Commands(commands))).unwrap();
    let outcomes = BTreeMap::from([(page.local_txns[0], (Outcome::Committed, None))]);
    let reported: Vec<_> =
        suffix.records(&page, &outcomes).into_iter().map(|record| (record.name, record.event)).collect();
    assert_eq!(reported, [(Some(name.clone()), RecordEvent::Start), (Some(name), RecordEvent::Commit)]);
}

#[test]
fn a_log_suffix_reports_the_outcomes_of_its_transactions() {
    let mut suffix = SuffixReplay::new(Settings::by_range().shard_map(), Slot(40));
    let transfers = [transfer(1, 1, 2, 5), transfer(2, 1, 2, 5), transfer(3, 1, 2, 5)];
    let commands = vec![batch(&transfers), batch(&transfers[..1])];
    let page = suffix.read(&entry(EntryContent::Commands(commands))).unwrap();
    let [one, two, three] = page.local_txns[..] else { panic!("{:?}", page.local_txns) };
    let outcomes = BTreeMap::from(
        [(one, Outcome::Committed), (two, Outcome::Rejected(Reason::ExceedsCredits))]
            .map(|(txn, outcome)| (txn, (outcome, None))),
    );
    let reported: Vec<_> =
        suffix.records(&page, &outcomes).into_iter().map(|record| (record.slot.0, record.txn, record.event)).collect();
    let expected = [
        (40, one, RecordEvent::Start),
        (40, one, RecordEvent::Commit),
        (40, two, RecordEvent::Start),
        (40, two, RecordEvent::Abort(Some(Reason::ExceedsCredits))),
        (40, three, RecordEvent::Start),
    ];
    assert_eq!(reported, expected);
    // An aborted attempt may be followed by another one; an ended transaction may not.
    let decide = |txn, verdict| {
        Command::Decide(Decide { txn, attempt: ATTEMPT, verdict, at: Date(1).into(), replies: Vec::new() })
    };
    for (verdict, count) in [(Verdict::Abort, 1), (Verdict::Commit, 1), (Verdict::Commit, 0)] {
        let page = suffix.read(&entry(EntryContent::Commands(vec![decide(three, verdict)]))).unwrap();
        assert_eq!(suffix.records(&page, &BTreeMap::new()).len(), count, "{verdict:?}");
    }
    assert_eq!(suffix.next_slot(), Slot(44));
    assert!(suffix.read(b"no entry").is_err());
}

#[test]
fn the_steps_of_a_batch_are_reported_one_by_one_with_their_users() {
    let attempt = ATTEMPT;
    let deadline = Span::from_millis(2000);
    let verdict = Verdict::Commit;
    let at = Date(1).into();
    for (group, account_offset, balance) in [(1, 0, 6), (2, 3000, 14)] {
        let mut prepares = Vec::new();
        let mut commits = Vec::new();
        for (id, user) in [(1, "ann"), (2, "ben")] {
            let transfer = transfer(id, id, 3000 + id, 4);
            let txn = TxnId::from(&transfer);
            let participants = participants(transfer);
            let action = transfer.into();
            let by = Grant::new(user.parse().unwrap(), &[UserRole::Poster], None, None).unwrap();
            if group == 1 {
                prepares.push(Command::Begin(Begin {
                    txn,
                    attempt,
                    is_ordered: true,
                    participants,
                    action,
                    deadline,
                    by,
                }));
                commits.push(Command::Decide(Decide { txn, attempt, verdict, at, replies: Vec::new() }));
            } else {
                prepares.push(Command::Prepare(Prepare {
                    txn,
                    attempt,
                    is_ordered: true,
                    participants,
                    action,
                    deadline,
                    by,
                }));
                commits.push(Command::Resolve(Resolve { txn, attempt, verdict, at, values: Vec::new() }));
            }
        }
        let [prepares, commits] = [prepares, commits].map(|steps| batch_steps(steps, GroupId(group)));
        assert_eq!((prepares.len(), commits.len()), (1, 1));
        let mut replay = log(group);
        assert_eq!(record_lines(&mut replay, prepares.clone()), ["<1, Start> by ann", "<2, Start> by ben"]);
        let ended = |id| [format!("<{id}, Update, {}, {balance}>", account_offset + id), format!("<{id}, Commit>")];
        assert_eq!(record_lines(&mut replay, commits.clone()), [1, 2].map(ended).concat());

        let mut suffix = SuffixReplay::new(Settings::by_range().shard_map(), Slot(40));
        let page = suffix.read(&entry(EntryContent::Commands([prepares, commits].concat()))).unwrap();
        let events: Vec<_> = suffix.records(&page, &BTreeMap::new()).into_iter().map(|record| record.event).collect();
        assert_eq!(events, [RecordEvent::Start, RecordEvent::Start, RecordEvent::Commit, RecordEvent::Commit]);
    }
}

#[test]
fn a_bundled_transfer_is_reported_once_although_its_retry_shares_the_bundle() {
    let groups = [GroupId(1), GroupId(2)];
    let id = BundleId { home: groups[0], target: groups[1], ballot: BALLOT, number: 1 };
    let sent = transfer(1, 5, 3005, 4);
    let action = Action::from(sent);
    let decide = BundleDecide {
        ballot: BALLOT,
        number: 1,
        sequence: 1,
        groups: groups.repeat(2),
        votes: vec![BundleVote { id, count: 2, at: Date(1).into(), refused: Vec::new() }],
        body: to_vec(&action).repeat(2).into(),
        ..BundleDecide::default()
    };
    let at_home = record_lines(&mut log(1), vec![Command::BundleDecide(decide)]);
    assert_eq!(at_home, ["<1, Start>", "<1, Update, 5, 6>", "<1, Commit>"]);

    let mut target = log(2);
    let body = to_vec(&BundleItem::of(TxnId::from(&sent), &action, &groups, id.target)).repeat(2).into();
    let bundle = Bundle { id, count: 2, body, ..Bundle::default() };
    assert_eq!(record_lines(&mut target, vec![Command::Bundle(bundle)]), Vec::<String>::new());
    let mut end = BundleEnd::abort(id);
    end.commit(0, Date(1).into());
    let at_target = record_lines(&mut target, vec![Command::BundleEnd(end.clone()), Command::BundleEnd(end)]);
    assert_eq!(at_target, ["<1, Start>", "<1, Update, 3005, 14>", "<1, Commit>"]);
}
