//! Property tests of the codec: every value can be decoded from its encoding, and everything that decodes has exactly
//! that encoding, apart from the fields that a tolerant message may lack or have in addition.

use drachma_protocol::ids::{Ballot, ReplicaId};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{ClientCommand, Command, CommandKind, Entry, EntryContent, FORMAT};
use drachma_protocol::message::hello::{Goodbye, Hello, Welcome};
use drachma_protocol::message::paxos::{Accept, PaxosMessage};
use drachma_protocol::message::txn::TxnMessage;
use drachma_protocol::model::{Account, BATCH_LIMIT, Grant, NewAccount, Transfer};
use drachma_protocol::wire::codec::{Decode, DecodeError, Encode, from_slice, to_vec};
use drachma_protocol::wire::frame::{self, FrameError, FrameKind, LIMIT_CLIENT, LIMIT_PEER};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::values;

/// A type that is received from outside.
trait WireMessage: Decode + Encode {
    /// Whether other bytes than its own encoding may decode to this value.
    fn is_tolerant(&self) -> bool {
        false
    }
}

macro_rules! outside {
    ($($name:ty $(: $pattern:pat)?),+ $(,)?) => {$(
        impl WireMessage for $name {
            $(fn is_tolerant(&self) -> bool {
                matches!(self, $pattern)
            })?
        }
    )+};
}
outside! {
    Request: Request { call: Call::Map(_) | Call::Operator(_), .. },
    Response: Response::Map(_) | Response::Operator(_),
    Hello: _, Welcome: _, Goodbye: _,
    TxnMessage: TxnMessage::Call(_) | TxnMessage::Answer(_),
    Entry, PaxosMessage, WalRecord, Vec<Transfer>, Vec<NewAccount>,
}

/// Decodes `bytes` as a `T`, which must either fail, or return a value with exactly this encoding, unless it is
/// tolerant.
fn reads_soundly<T: WireMessage>(bytes: &[u8]) -> Result<bool, TestCaseError> {
    let Ok(value) = from_slice::<T>(bytes) else { return Ok(false) };
    let form = to_vec(&value);
    prop_assert_eq!(value.encoded_len(), form.len(), "the counted size");
    if value.is_tolerant() {
        prop_assert_eq!(from_slice::<T>(&form).map(|again| to_vec(&again)), Ok(form), "what is written can be read");
    } else {
        prop_assert_eq!(form, bytes, "a second form of one value");
    }
    Ok(true)
}

/// The same for every type that is received from outside.
fn all_read_soundly(bytes: &[u8]) -> Result<(), TestCaseError> {
    reads_soundly::<Request>(bytes)?;
    reads_soundly::<Response>(bytes)?;
    reads_soundly::<Entry>(bytes)?;
    reads_soundly::<TxnMessage>(bytes)?;
    reads_soundly::<PaxosMessage>(bytes)?;
    reads_soundly::<Hello>(bytes)?;
    reads_soundly::<Welcome>(bytes)?;
    reads_soundly::<Goodbye>(bytes)?;
    reads_soundly::<WalRecord>(bytes)?;
    reads_soundly::<Vec<Transfer>>(bytes)?;
    reads_soundly::<Vec<NewAccount>>(bytes)?;
    Ok(())
}

/// A change of some bytes.
#[derive(Clone, Debug)]
enum Mutation {
    Set(Index, u8),
    Remove(Index),
    Insert(Index, u8),
    Cut(Index),
}

/// Longer forms of a number, length or byte string that may begin with `byte`.
fn longer_forms(byte: u8) -> Vec<Vec<u8>> {
    let padded = |head: &[u8], zeros: usize, last: u8| [head, &vec![0; zeros], &[last]].concat();
    match byte {
        0x00..=0x7f => vec![
            padded(&[0xcc], 0, byte),
            padded(&[0xcd], 1, byte),
            padded(&[0xce], 3, byte),
            padded(&[0xcf], 7, byte),
            padded(&[0xc4, 16], 15, byte),
        ],
        0x90..=0x9f => vec![padded(&[0xdc], 1, byte & 15), padded(&[0xdd], 3, byte & 15)],
        0xa0..=0xbf => vec![padded(&[0xd9], 0, byte & 31), padded(&[0xda], 1, byte & 31)],
        // The length follows.
        0xc4 => vec![vec![0xc5, 0], vec![0xc6, 0, 0, 0]],
        0xcc => vec![vec![0xcd, 0]],
        0xcd => vec![vec![0xce, 0, 0]],
        0xce => vec![vec![0xcf, 0, 0, 0, 0], [&[0xc4, 16][..], &[0; 12]].concat()],
        0xcf => vec![[&[0xc4, 16][..], &[0; 8]].concat()],
        _ => Vec::new(),
    }
}

/// Checks that longer forms of every number and length in a value are refused.
fn has_one_form<T: WireMessage>(bytes: &[u8]) -> Result<(), TestCaseError> {
    for at in 0..bytes.len() {
        for form in longer_forms(bytes[at]) {
            reads_soundly::<T>(&[&bytes[..at], &form, &bytes[at + 1..]].concat())?;
        }
    }
    Ok(())
}

fn change() -> impl Strategy<Value = Mutation> {
    prop_oneof![
        (any::<Index>(), interesting()).prop_map(|(at, byte)| Mutation::Set(at, byte)),
        any::<Index>().prop_map(Mutation::Remove),
        (any::<Index>(), interesting()).prop_map(|(at, byte)| Mutation::Insert(at, byte)),
        any::<Index>().prop_map(Mutation::Cut),
    ]
}

/// Random bytes, many of which are meaningful in MessagePack.
fn interesting() -> impl Strategy<Value = u8> {
    prop_oneof![any::<u8>(), 0x90u8..=0x9f, 0xc0u8..=0xdf, 0u8..16]
}

fn changed(mut bytes: Vec<u8>, changes: &[Mutation]) -> Vec<u8> {
    for change in changes {
        match change {
            Mutation::Insert(at, byte) => bytes.insert(at.index(bytes.len() + 1), *byte),
            _ if bytes.is_empty() => {}
            Mutation::Set(at, byte) => {
                let at = at.index(bytes.len());
                bytes[at] = *byte;
            }
            Mutation::Remove(at) => drop(bytes.remove(at.index(bytes.len()))),
            Mutation::Cut(at) => bytes.truncate(at.index(bytes.len())),
        }
    }
    bytes
}

/// Checks that a value can be decoded, and that all small changes of its bytes are refused or decode to a value with
/// those bytes.
fn round_trips<T: WireMessage + PartialEq + std::fmt::Debug>(
    value: &T,
    changes: &[Mutation],
) -> Result<(), TestCaseError> {
    let bytes = to_vec(value);
    prop_assert_eq!(value.encoded_len(), bytes.len(), "the counted size");
    let read = from_slice::<T>(&bytes);
    prop_assert_eq!(read.as_ref(), Ok(value));
    let mut longer = bytes.clone();
    longer.push(0);
    prop_assert_eq!(from_slice::<T>(&longer), Err(DecodeError::Trailing));
    for cut in 0..bytes.len() {
        prop_assert!(from_slice::<T>(&bytes[..cut]).is_err(), "cut at {}", cut);
    }
    has_one_form::<T>(&bytes)?;
    reads_soundly::<T>(&changed(bytes, changes))?;
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn requests_come_back(value in values::of::<Request>(), changes in vec(change(), 1..4)) {
        round_trips(&value, &changes)?;
    }

    #[test]
    fn responses_come_back(value in values::of::<Response>(), changes in vec(change(), 1..4)) {
        round_trips(&value, &changes)?;
    }

    #[test]
    fn entries_come_back(value in values::of::<Entry>(), changes in vec(change(), 1..4)) {
        round_trips(&value, &changes)?;
    }

    #[test]
    fn transaction_messages_come_back(value in values::of::<TxnMessage>(), changes in vec(change(), 1..4)) {
        round_trips(&value, &changes)?;
    }

    #[test]
    fn paxos_messages_come_back(value in values::of::<PaxosMessage>(), changes in vec(change(), 1..4)) {
        // The values cannot be compared, but their bytes can.
        let bytes = to_vec(&value);
        prop_assert!(reads_soundly::<PaxosMessage>(&bytes)?);
        for cut in 0..bytes.len() {
            prop_assert!(from_slice::<PaxosMessage>(&bytes[..cut]).is_err());
        }
        has_one_form::<PaxosMessage>(&bytes)?;
        reads_soundly::<PaxosMessage>(&changed(bytes, &changes))?;
    }

    #[test]
    fn the_beginning_of_a_connection_comes_back(
        hello in values::of::<Hello>(),
        welcome in values::of::<Welcome>(),
        goodbye in values::of::<Goodbye>(),
        changes in vec(change(), 1..4),
    ) {
        round_trips(&hello, &changes)?;
        round_trips(&welcome, &changes)?;
        round_trips(&goodbye, &changes)?;
    }

    #[test]
    fn any_bytes_are_refused_or_the_one_form_of_a_value(bytes in vec(any::<u8>(), 0..200)) {
        all_read_soundly(&bytes)?;
    }

    #[test]
    fn any_bytes_that_look_like_messages_are_refused_or_the_one_form_of_a_value(bytes in vec(interesting(), 0..60)) {
        all_read_soundly(&bytes)?;
    }

    #[test]
    fn any_bytes_as_a_frame_are_refused_or_whole(bytes in vec(any::<u8>(), 0..100), limit in 0usize..200) {
        if let Ok(Some(length)) = frame::length(&bytes, limit) {
            prop_assert!((frame::HEADER..=limit).contains(&length));
        }
        if let Ok(frame) = frame::decode(&bytes) {
            prop_assert_eq!(frame.body.len() + frame::HEADER, bytes.len());
        }
    }

    #[test]
    fn a_frame_in_pieces_is_told_once_its_length_and_the_guard_are_there(
        value in values::of::<Request>(),
        correlation in any::<u64>(),
    ) {
        let mut bytes = Vec::new();
        frame::encode(&mut bytes, frame::NEWEST, FrameKind::Request, correlation, &value);
        for cut in 0..bytes.len() {
            let length = frame::length(&bytes[..cut], LIMIT_CLIENT);
            prop_assert_eq!(length, Ok((cut >= frame::GUARDED).then_some(bytes.len())));
            prop_assert!(frame::decode(&bytes[..cut]).is_err());
        }
        let frame = frame::decode(&bytes).unwrap();
        prop_assert_eq!((frame.kind, frame.correlation), (FrameKind::Request, correlation));
        prop_assert_eq!(from_slice::<Request>(frame.body), Ok(value));
    }
}

#[test]
fn an_announced_length_takes_no_memory() {
    // Arrays, byte strings and texts of 2^32 - 1 elements without contents: 400 GiB of accounts if the length were
    // trusted.
    for head in [&[0xdd, 0xff, 0xff, 0xff, 0xff][..], &[0xc6, 0xff, 0xff, 0xff, 0xff], &[0xdb, 0xff, 0xff, 0xff, 0xff]]
    {
        assert!(from_slice::<Vec<Transfer>>(head).is_err());
        assert!(from_slice::<Vec<Account>>(head).is_err());
        assert!(from_slice::<bytes::Bytes>(head).is_err());
        assert!(from_slice::<String>(head).is_err());
    }
    assert_eq!(from_slice::<Vec<Transfer>>(&[0xdd, 0xff, 0xff, 0xff, 0xff]), Err(DecodeError::Truncated));
}

#[test]
fn the_longest_batch_fits_a_clients_frame_and_a_clients_frame_fits_an_accept() {
    let most = u128::MAX;
    let transfer = Transfer {
        id: drachma_protocol::ids::TransferId(most),
        debit: drachma_protocol::ids::AccountId(most),
        credit: drachma_protocol::ids::AccountId(most),
        amount: most,
        ledger: u32::MAX,
        code: u16::MAX,
        user_data_128: most,
        user_data_64: u64::MAX,
        user_data_32: u32::MAX,
        ..Transfer::default()
    };
    let batch = request(to_vec(&vec![transfer; BATCH_LIMIT]));
    let mut bytes = Vec::new();
    frame::encode(&mut bytes, frame::NEWEST, FrameKind::Request, u64::MAX, &batch);
    assert!(bytes.len() <= LIMIT_CLIENT, "{} bytes", bytes.len());

    // The largest request, wrapped in an entry and an accept, must fit a peer's frame.
    let spare = request(Vec::new());
    let mut overhead = Vec::new();
    frame::encode(&mut overhead, frame::NEWEST, FrameKind::Request, u64::MAX, &spare);
    let largest = request(vec![0; LIMIT_CLIENT - overhead.len() - 3]);
    let mut bytes = Vec::new();
    frame::encode(&mut bytes, frame::NEWEST, FrameKind::Request, u64::MAX, &largest);
    assert_eq!(bytes.len(), LIMIT_CLIENT);
    let Call::Command(command) = largest.call else { unreachable!("made above") };
    let time = drachma_protocol::time::LogTime(u64::MAX);
    let content = EntryContent::Commands(vec![Command::client(command, Grant::UNRESTRICTED)]);
    let entry = to_vec(&Entry { format: FORMAT, time, date: drachma_protocol::time::Date(u64::MAX), content });
    let slot = drachma_protocol::ids::Slot(u64::MAX);
    let ballot = Ballot { round: u64::MAX, replica: ReplicaId(u32::MAX) };
    let accept = PaxosMessage::Accept(Accept { ballot, slot, chosen: slot, entry: entry.into() });
    let mut bytes = Vec::new();
    frame::encode(&mut bytes, frame::NEWEST, FrameKind::Paxos, u64::MAX, &accept);
    assert!(bytes.len() <= LIMIT_PEER, "{} bytes", bytes.len());
    assert_eq!(frame::length(&bytes, LIMIT_PEER), Ok(Some(bytes.len())));
    let announced = bytes.len();
    assert_eq!(frame::length(&bytes, announced - 1), Err(FrameError::TooLarge { announced, limit: announced - 1 }));
}

fn request(body: Vec<u8>) -> Request {
    let command = ClientCommand {
        kind: CommandKind::Transfers,
        deadline: drachma_protocol::time::Span(u64::MAX),
        epoch: drachma_protocol::ids::Epoch(u64::MAX),
        count: u32::MAX,
        body: body.into(),
    };
    Request { group: drachma_protocol::ids::GroupId(u16::MAX), call: Call::Command(command) }
}

#[test]
fn sizes_are_counted_exactly_where_the_encoding_changes_its_form() {
    for len in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        let values: [&dyn Encode; 3] = [&vec![true; len], &"x".repeat(len), &bytes::Bytes::from(vec![0; len])];
        for value in &values {
            assert_eq!(value.encoded_len(), to_vec(value).len(), "{len}");
        }
    }
    for number in (0..128).flat_map(|bit| [(1u128 << bit) - 1, 1 << bit]) {
        assert_eq!(number.encoded_len(), to_vec(&number).len(), "{number}");
    }
}

#[test]
fn an_array_of_tiny_elements_is_refused_before_it_takes_many_times_its_size() {
    use drachma_protocol::model::Operation;
    let count = 1_000_000u32;
    let bytes = [&[0xdd][..], &count.to_be_bytes(), &[0x92, 9, 1].repeat(count as usize)].concat();
    assert!(matches!(from_slice::<Vec<Operation>>(&bytes), Err(DecodeError::TooMany(_))));
}
