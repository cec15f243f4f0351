//! Connections to one node that can send anything, and the frames to send.

use std::io::ErrorKind;
use std::net::TcpStream;

use bytes::BytesMut;
use drachma_framing::{FrameCodec, ReadError, read_blocking};
use drachma_protocol::ids::{Epoch, GroupId};
use drachma_protocol::message::client::{Call, RefusalReason, Request, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::hello::{Caller, ConnectionRefusal, Goodbye, Hello};
use drachma_protocol::message::operator::{NoArguments, OperatorCall};
use drachma_protocol::model::Transfer;
use drachma_protocol::time::Span;
use drachma_protocol::wire::codec::{Encode, to_vec};
use drachma_protocol::wire::frame::{self, FrameKind, LIMIT_CLIENT};

use super::{TIMEOUT, counter, tls};

/// A command with an arbitrary body.
pub(crate) fn raw_command(kind: CommandKind, count: u32, body: Vec<u8>) -> ClientCommand {
    let deadline = Span::from_millis(TIMEOUT.as_millis() as u64);
    ClientCommand { kind, deadline, epoch: Epoch(1), count, body: body.into() }
}

pub(crate) fn batch(kind: CommandKind, transfers: &[Transfer]) -> Call {
    Call::Command(raw_command(kind, transfers.len() as u32, to_vec(&transfers.to_vec())))
}

/// A frame with an arbitrary body under a valid checksum.
pub(crate) fn raw_frame(kind: u16, correlation: u64, body: &[u8]) -> Vec<u8> {
    struct Raw<'a>(&'a [u8]);
    impl Encode for Raw<'_> {
        fn encode(&self, out: &mut Vec<u8>) {
            out.extend_from_slice(self.0);
        }
    }
    let mut out = Vec::new();
    frame::encode(&mut out, frame::NEWEST, FrameKind::Request, correlation, &Raw(body));
    // Bytes 8 and 9 of the header are the frame's kind.
    out[8..10].copy_from_slice(&kind.to_be_bytes());
    update_checksum(&mut out);
    out
}

/// Recomputes the checksum of a frame, which is in bytes 4 to 7 and covers everything after them.
pub(crate) fn update_checksum(frame: &mut [u8]) {
    let checksum = drachma_protocol::wire::checksum(&frame[8..]);
    frame[4..8].copy_from_slice(&checksum.to_be_bytes());
}

#[derive(Debug)]
pub(crate) enum Received {
    Welcome,
    Tunnel,
    Answer(u64, Response),
    Goodbye(Goodbye),
    Closed,
}

/// A connection that can send anything.
pub(crate) struct RawConnection {
    pub(super) stream: tls::Stream,
    received: BytesMut,
}

impl RawConnection {
    pub(crate) fn open(address: &str) -> RawConnection {
        let stream = TcpStream::connect(address).expect("the node listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.set_write_timeout(Some(TIMEOUT)).expect("a timeout");
        stream.set_nodelay(true).expect("no delay");
        RawConnection { stream: tls::Stream { socket: stream, tls: None }, received: BytesMut::new() }
    }

    pub(crate) fn stream(&self) -> &TcpStream {
        &self.stream.socket
    }

    /// Sends bytes; false if the other side has closed the connection.
    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) -> bool {
        self.stream.write_all(bytes).is_ok()
    }

    pub(crate) fn hello(&mut self) {
        self.send_bytes(&hello_frame(&client_hello()));
        let received = self.receive();
        assert!(matches!(received, Received::Welcome), "{received:?}");
    }

    /// Sends a request without waiting for the response.
    pub(crate) fn send_request(&mut self, correlation: u64, group: u16, call: Call) {
        let mut out = Vec::new();
        frame::encode(
            &mut out,
            frame::NEWEST,
            FrameKind::Request,
            correlation,
            &Request { group: GroupId(group), call },
        );
        assert!(self.send_bytes(&out), "the node has closed the connection");
    }

    /// Sends a request and waits for the response.
    #[track_caller]
    pub(crate) fn call(&mut self, group: u16, call: Call) -> Response {
        const CORRELATION: u64 = 77;
        self.send_request(CORRELATION, group, call);
        loop {
            match self.receive() {
                // A late result belongs to an earlier batch, which a busy node has answered in parts.
                Received::Answer(CORRELATION, Response::Late(_)) => {}
                Received::Answer(CORRELATION, response) => return response,
                other => panic!("{other:?}"),
            }
        }
    }

    /// Sends a request that must be refused.
    #[track_caller]
    pub(crate) fn expect_refused(&mut self, group: u16, call: Call) -> RefusalReason {
        match self.call(group, call) {
            Response::Refused(refused) => refused.why,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn counter(&mut self, name: &str) -> u64 {
        match self.call(0, Call::Operator(OperatorCall::NodeStatus(NoArguments {}))) {
            Response::Operator(answer) => counter(answer, name),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn receive(&mut self) -> Received {
        let mut codec = FrameCodec::new(LIMIT_CLIENT);
        let frame = match read_blocking(&mut self.stream, &mut codec, &mut self.received) {
            Ok(frame) => frame,
            Err(ReadError::Io(error)) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                panic!("no answer in {TIMEOUT:?}")
            }
            Err(ReadError::Io(_) | ReadError::Closed) => return Received::Closed,
            Err(error) => panic!("a node sends valid frames: {error}"),
        };
        match frame.kind {
            FrameKind::Welcome => Received::Welcome,
            FrameKind::Backlog => self.receive(),
            FrameKind::Tunnel => Received::Tunnel,
            FrameKind::Response => Received::Answer(frame.correlation, frame.value().expect("a response")),
            FrameKind::Goodbye => Received::Goodbye(frame.value().expect("a goodbye")),
            kind => panic!("a node does not say {kind:?} to a client"),
        }
    }

    /// The refusal after which the node closes the connection.
    #[track_caller]
    pub(crate) fn expect_goodbye(&mut self) -> ConnectionRefusal {
        match self.receive() {
            Received::Goodbye(goodbye) => {
                assert!(!goodbye.text.is_empty(), "a refusal has a readable text");
                assert!(matches!(self.receive(), Received::Closed), "the connection is closed after Goodbye");
                goodbye.refusal
            }
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn client_hello() -> Hello {
    Hello {
        lowest: 1,
        highest: frame::NEWEST,
        cluster: None,
        caller: Caller::Client,
        node: None,
        directory: None,
        process: None,
        token: None,
    }
}

pub(crate) fn hello_frame(hello: &Hello) -> Vec<u8> {
    let mut out = Vec::new();
    frame::encode(&mut out, frame::NEWEST, FrameKind::Hello, 0, hello);
    out
}
