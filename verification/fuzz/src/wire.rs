//! Frames and messages: decodes bytes.

use drachma_framing::reader::{Assembler, FrameSink};
use drachma_protocol::log::record::WalRecord;
use drachma_protocol::message::client::{Call, Request, Response};
use drachma_protocol::message::command::{Entry, Prepare};
use drachma_protocol::message::hello::{Goodbye, Hello, Welcome};
use drachma_protocol::message::{PaxosMessage, TxnMessage};
use drachma_protocol::model::{NewAccount, Transfer};
use drachma_protocol::wire::codec::{Decode, Encode, from_slice, to_vec};
use drachma_protocol::wire::frame::{Frame, FrameError, FrameKind, GUARDED, HEADER, LIMIT_HELLO};

use crate::input::FuzzInput;
use crate::{Checked, with_peak_memory};

/// Maximum memory per input byte while decoding: an empty byte string takes two bytes on the wire and four words in
/// memory, and a growing array is copied once more.
const MEMORY_PER_BYTE: usize = 128;
/// Memory that a decoder may allocate before reading anything: enough for a few hundred elements.
const PREALLOCATED_MEMORY: usize = 128 * 1024;

fn decode_as<T: Decode>(body: &[u8]) -> Result<(), FrameError> {
    from_slice::<T>(body)?;
    Ok(())
}

/// Handles frames like a connection: keeps them and decodes their bodies.
#[derive(Default)]
struct Sink {
    frames: Vec<(FrameKind, u8, u64, Vec<u8>)>,
}

impl FrameSink for Sink {
    type Stop = FrameError;

    fn limit(&self) -> usize {
        LIMIT_HELLO
    }

    fn on_frame(&mut self, frame: Frame<'_>) -> Result<(), FrameError> {
        match frame.kind {
            FrameKind::Hello => decode_as::<Hello>(frame.body)?,
            FrameKind::Welcome => decode_as::<Welcome>(frame.body)?,
            FrameKind::Goodbye => decode_as::<Goodbye>(frame.body)?,
            FrameKind::Bootstrap => decode_as::<drachma_actors::bootstrap::InitOrder>(frame.body)?,
            FrameKind::Probe | FrameKind::Backlog => decode_as::<drachma_protocol::time::Span>(frame.body)?,
            FrameKind::Request => decode_as::<Request>(frame.body)?,
            FrameKind::Response => decode_as::<Response>(frame.body)?,
            FrameKind::Tunnel => decode_as::<drachma_protocol::ids::NodeId>(frame.body)?,
            FrameKind::Paxos => decode_as::<PaxosMessage>(frame.body)?,
            FrameKind::Txn => decode_as::<TxnMessage>(frame.body)?,
            FrameKind::Cluster
            | FrameKind::Digest
            | FrameKind::Report
            | FrameKind::Announcement
            | FrameKind::News
            | FrameKind::AccessWanted
            | FrameKind::AccessList => {
                drachma_protocol::message::gossip::MapMessage::decode(frame.kind, frame.body)?;
            }
        }
        self.frames.push((frame.kind, frame.version, frame.correlation, frame.body.to_vec()));
        Ok(())
    }
}

/// A stream of bytes, split at arbitrary positions. The resulting frames are complete and do not depend on the
/// positions, and an incomplete frame has no more bytes than have arrived. The first byte decides whether checksums are
/// corrected, so that the code behind them is reached.
pub fn frame(data: &[u8]) -> Checked {
    let mut draw = FuzzInput::new(data);
    let fix_checksums = draw.byte() & 1 == 1;
    let cuts: Vec<usize> = (0..draw.below(16)).map(|_| usize::from(draw.byte())).collect();
    let mut stream = draw.rest().to_vec();
    if fix_checksums {
        set_checksums(&mut stream);
    }
    let mut whole = Sink::default();
    let end = Assembler::default().feed(&stream, &mut whole);

    let mut assembler = Assembler::default();
    let mut sink = Sink::default();
    let mut rest = &stream[..];
    let mut result = Ok(());
    let mut arrived = 0;
    let mut cuts = cuts.into_iter();
    while !rest.is_empty() && result.is_ok() {
        let size = cuts.next().map_or(rest.len(), |cut| cut.clamp(1, rest.len()));
        let (piece, after) = rest.split_at(size);
        result = assembler.feed(piece, &mut sink);
        rest = after;
        arrived += size;
        assert!(assembler.buffered_bytes() <= 2 * arrived + 8, "an unfinished frame holds what has arrived");
    }
    assert_eq!(whole.frames, sink.frames, "frames do not depend on how the stream is cut");
    assert_eq!(end, result, "nor does the error");
    Checked::fully_if(!whole.frames.is_empty())
}

/// Makes a stream pass the integrity checks. A frame begins with four bytes of length and four of checksum; its guard
/// byte is the XOR of the length's bytes. This sets the guard and the checksum of every frame.
fn set_checksums(stream: &mut [u8]) {
    let mut at = 0;
    while let Some(head) = stream.get(at..).and_then(<[u8]>::first_chunk::<4>) {
        let length = u32::from_be_bytes(*head) as usize + 8;
        let guard = head.iter().fold(0, |guard, byte| guard ^ byte);
        let Some(one) = stream.get_mut(at..at + length).filter(|one| one.len() >= HEADER) else { return };
        one[GUARDED - 1] = guard;
        let checksum = drachma_protocol::wire::checksum(&one[8..]);
        one[4..8].copy_from_slice(&checksum.to_be_bytes());
        at += length;
    }
}

/// Every wire type: a decoded value has the same bytes when it is encoded again, since each value has only one
/// encoding, apart from the fields that a tolerant message may lack or have in addition. Decoding needs memory in
/// proportion to the bytes.
pub fn message(data: &[u8]) -> Checked {
    const TYPES: [fn(&[u8]) -> Checked; 12] = [
        |bytes| check_round_trip::<Request>(bytes, |request| matches!(request.call, Call::Map(_) | Call::Operator(_))),
        |bytes| {
            check_round_trip::<Response>(bytes, |response| matches!(response, Response::Map(_) | Response::Operator(_)))
        },
        check_canonical::<PaxosMessage>,
        |bytes| {
            check_round_trip::<TxnMessage>(bytes, |message| {
                matches!(message, TxnMessage::Call(_) | TxnMessage::Answer(_))
            })
        },
        check_canonical::<Entry>,
        check_canonical::<WalRecord>,
        |bytes| check_round_trip::<Hello>(bytes, |_| true),
        |bytes| check_round_trip::<Welcome>(bytes, |_| true),
        |bytes| check_round_trip::<Goodbye>(bytes, |_| true),
        check_canonical::<Vec<Transfer>>,
        check_canonical::<Vec<NewAccount>>,
        check_canonical::<Prepare>,
    ];
    let Some((kind, bytes)) = data.split_first() else { return Checked::Partly };
    TYPES[usize::from(*kind) % TYPES.len()](bytes)
}

fn check_canonical<T: Decode + Encode>(bytes: &[u8]) -> Checked {
    check_round_trip::<T>(bytes, |_| false)
}

fn check_round_trip<T: Decode + Encode>(bytes: &[u8], is_tolerant: fn(&T) -> bool) -> Checked {
    let (value, memory) = with_peak_memory(|| from_slice::<T>(bytes));
    assert!(
        memory <= MEMORY_PER_BYTE * bytes.len() + PREALLOCATED_MEMORY,
        "{memory} bytes of memory for {} of input",
        bytes.len()
    );
    let Ok(value) = value else { return Checked::Partly };
    let form = to_vec(&value);
    if is_tolerant(&value) {
        assert_eq!(from_slice::<T>(&form).map(|again| to_vec(&again)), Ok(form), "what is written can be read");
    } else {
        assert_eq!(form, bytes, "a value has one encoding");
    }
    Checked::Fully
}
