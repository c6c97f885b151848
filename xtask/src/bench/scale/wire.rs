//! Requests in the protocol's flexible versions, and a pipeline that sends many from one thread.

use std::io;

use super::steps::Outcome;
use crate::bench::protocol::{Connection, Fields};

/// The connections of a [`Pipeline`], and the requests in flight on each.
const CONNECTIONS: usize = 8;
const IN_FLIGHT: usize = 64;

/// A request under construction.
pub(super) struct Request(Vec<u8>);

impl Request {
    pub(super) fn new(api_key: u8, version: u8) -> Self {
        // The length, correlation id 0, a null client id and no tagged fields.
        Self(vec![
            0, 0, 0, 0, 0, api_key, 0, version, 0, 0, 0, 0, 0xff, 0xff, 0,
        ])
    }

    pub(super) fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(super) fn int32(self, number: i32) -> Self {
        self.raw(&number.to_be_bytes())
    }

    /// The length of a compact array, string or byte string.
    pub(super) fn count(mut self, count: usize) -> Self {
        let mut left = count + 1;
        while left > 0x7f {
            self.0.push(left as u8 | 0x80);
            left >>= 7;
        }
        self.raw(&[left as u8])
    }

    /// A compact string or byte string.
    pub(super) fn bytes(self, bytes: impl AsRef<[u8]>) -> Self {
        self.count(bytes.as_ref().len()).raw(bytes.as_ref())
    }

    pub(super) fn null(self) -> Self {
        self.raw(&[0])
    }

    /// Ends a structure, which has no tagged fields.
    pub(super) fn end_struct(self) -> Self {
        self.raw(&[0])
    }

    pub(super) fn frame(self) -> Vec<u8> {
        let mut frame = self.end_struct().0;
        let len = frame.len() as u32 - 4;
        frame[..4].copy_from_slice(&len.to_be_bytes());
        frame
    }
}

impl<'a> Fields<'a> {
    fn unsigned_varint(&mut self) -> io::Result<usize> {
        let mut number = 0;
        for shift in (0..35).step_by(7) {
            let byte = self.take(1)?[0];
            number |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(io::Error::other("invalid varint"))
    }

    /// The length of a compact array, string or byte string. Null is empty.
    pub(super) fn count(&mut self) -> io::Result<usize> {
        Ok(self.unsigned_varint()?.saturating_sub(1))
    }

    /// A compact string or byte string.
    pub(super) fn bytes(&mut self) -> io::Result<&'a [u8]> {
        let len = self.count()?;
        self.take(len)
    }

    /// Skips the tagged fields that end a structure.
    pub(super) fn end_struct(&mut self) -> io::Result<()> {
        for _ in 0..self.unsigned_varint()? {
            self.unsigned_varint()?;
            let len = self.unsigned_varint()?;
            self.take(len)?;
        }
        Ok(())
    }

    /// Skips the rest of a flexible response header, and the throttle time.
    pub(super) fn skip_header(&mut self) -> io::Result<()> {
        self.end_struct()?;
        self.take(4).map(drop)
    }

    /// Like [`Fields::skip_header`], and fails if an error code follows.
    pub(super) fn expect_success(&mut self) -> io::Result<()> {
        self.skip_header()?;
        self.error_code()
    }
}

/// Opens a connection that is not bound to a topic.
pub(super) fn connect(address: &str) -> io::Result<Connection> {
    Connection::open(address, "")
}

/// Sends a request and reads its response.
pub(super) fn call<'a>(connection: &'a mut Connection, request: &[u8]) -> io::Result<Fields<'a>> {
    connection.send(request)?;
    connection.receive()
}

/// A few connections to one broker. It is unusable after an error, because responses stay unread.
pub(super) struct Pipeline(Vec<Connection>);

impl Pipeline {
    pub(super) fn open(address: &str) -> io::Result<Self> {
        let connections = (0..CONNECTIONS).map(|_| connect(address));
        connections.collect::<io::Result<_>>().map(Self)
    }

    /// Sends all requests. `read` gets each one's index and response, in order.
    pub(super) fn exchange(
        &mut self,
        requests: &[impl std::borrow::Borrow<[u8]>],
        mut read: impl FnMut(usize, Fields<'_>) -> Outcome,
    ) -> Outcome {
        let mut index = 0;
        for wave in requests.chunks(CONNECTIONS * IN_FLIGHT) {
            for (connection, requests) in self.0.iter_mut().zip(wave.chunks(IN_FLIGHT)) {
                connection.send(&requests.concat())?;
            }
            for at in 0..wave.len() {
                read(index, self.0[at / IN_FLIGHT].receive()?)?;
                index += 1;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_strings_are_read_as_written() {
        let long = [7; 300];
        let frame = Request::new(3, 9).bytes("ab").null().bytes(long).frame();
        let mut fields = Fields(&frame);
        assert_eq!(fields.number(4).unwrap() as usize, frame.len() - 4);
        fields.take(11).unwrap();
        assert!(fields.0.starts_with(&[3, b'a', b'b', 0, 0xad, 0x02]));
        for expected in [&b"ab"[..], &[], &long] {
            assert_eq!(fields.bytes().unwrap(), expected);
        }
        assert_eq!(fields.0, [0]);
    }

    #[test]
    fn error_code_is_found_after_tagged_fields() {
        let response = |code| [1, 5, 2, 9, 9, 0, 0, 0, 0, 0, code];
        assert!(Fields(&response(0)).expect_success().is_ok());
        assert!(Fields(&response(14)).expect_success().is_err());
    }
}
