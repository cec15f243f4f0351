//! Encrypts and decrypts after the handshake, for a node that does its own reads and writes.
//!
//! `rustls` by itself reads 4 KiB per system call. Here it gets the bytes of one large read from memory.

use std::io::{self, BufRead, Read, Write};

use rustls::Connection;

/// Maximum number of bytes that are encrypted for one write.
pub(crate) const MAX_SEAL_BYTES: usize = 256 * 1024;
/// The size of the read buffer that `rustls` always keeps.
const RUSTLS_BUFFER_BYTES: usize = 4096;

/// The encryption of one connection.
#[derive(Debug)]
pub struct RecordLayer {
    connection: Connection,
    held: usize,
    unsent: usize,
    is_closed: bool,
}

impl RecordLayer {
    /// Takes over a connection whose handshake is complete.
    pub fn new(connection: impl Into<Connection>) -> RecordLayer {
        let mut connection = connection.into();
        connection.set_buffer_limit(None);
        RecordLayer { connection, held: 0, unsent: 0, is_closed: false }
    }

    /// Decrypts received bytes, and appends the contents of all complete records to `plain`. The first call also yields
    /// data that arrived with the handshake.
    ///
    /// # Errors
    /// If a record is forged, damaged, replayed or not allowed. The connection must then be closed.
    pub fn open(&mut self, mut sealed: &[u8], plain: &mut Vec<u8>) -> io::Result<()> {
        let has_grown = self.held + sealed.len() > RUSTLS_BUFFER_BYTES;
        self.drain_plaintext(plain);
        while !sealed.is_empty() && !self.is_closed {
            self.held += self.connection.read_tls(&mut sealed)?;
            self.connection.process_new_packets().map_err(io::Error::other)?;
            self.drain_plaintext(plain);
        }
        if has_grown && self.held == 0 {
            // `rustls` shrinks its buffer before a read, which on an idle connection would never come.
            let _ = self.connection.read_tls(&mut WouldBlockReader);
        }
        Ok(())
    }

    fn drain_plaintext(&mut self, plain: &mut Vec<u8>) {
        let mut reader = self.connection.reader();
        while !self.is_closed {
            let Ok(chunk) = reader.fill_buf() else { return };
            let count = chunk.len();
            plain.extend_from_slice(chunk);
            reader.consume(count);
            self.held = 0;
            self.is_closed = count == 0;
        }
    }

    /// The number of received bytes that have yielded no data yet, less at most 4 KiB.
    pub fn held(&self) -> usize {
        self.held
    }

    /// Whether the other side has announced the end of its data.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Encrypts the beginning of `plain`, unless earlier records are unsent. Returns the number of bytes taken.
    ///
    /// # Errors
    /// If the connection has failed.
    pub fn seal(&mut self, plain: &[u8]) -> io::Result<usize> {
        if self.unsent > 0 {
            return Ok(0);
        }
        self.unsent = self.connection.writer().write(&plain[..plain.len().min(MAX_SEAL_BYTES)])?;
        Ok(self.unsent)
    }

    /// Sends encrypted records with one write. Returns the number of bytes written.
    ///
    /// # Errors
    /// If writing to the socket fails.
    pub fn send(&mut self, socket: &mut dyn Write) -> io::Result<usize> {
        let count = self.connection.write_tls(socket)?;
        if !self.connection.wants_write() {
            self.unsent = 0;
        }
        Ok(count)
    }

    /// The number of bytes that the last [`seal`](RecordLayer::seal) took, or 0 once all of them are sent.
    pub fn unsent(&self) -> usize {
        self.unsent
    }
}

struct WouldBlockReader;

impl Read for WouldBlockReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::WouldBlock.into())
    }
}
