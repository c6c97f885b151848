//! A blocking client that can send arbitrary bytes.

use std::{
    io::{Read, Write},
    net::{Shutdown, TcpStream},
    time::Duration,
};

use bytes::Bytes;
use ottla_wire::{
    ApiRequest, Decoder, Encoder, Message,
    messages::{ApiKey, RequestHeader, ResponseHeader},
};

/// Longer than any request takes on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A TCP connection to a broker.
pub(crate) struct Raw(TcpStream);

impl Raw {
    pub(crate) fn connect(port: u16) -> Self {
        let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        Self(stream)
    }

    /// Returns whether all bytes were written.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> bool {
        self.0.write_all(bytes).is_ok()
    }

    /// Shuts down the write side.
    pub(crate) fn end(&mut self) {
        let _ = self.0.shutdown(Shutdown::Write);
    }

    /// Waits until the broker closes the connection, and asserts that it sent nothing.
    pub(crate) fn wait_for_close(mut self) {
        let mut rest = Vec::new();
        if let Err(error) = self.0.read_to_end(&mut rest) {
            // The broker's kernel resets the connection if unread bytes remain.
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
        assert!(rest.is_empty(), "{rest:?}");
    }

    /// Sends a request and reads its response.
    pub(crate) fn call<R: ApiRequest>(&mut self, version: i16, request: &R) -> R::Response {
        assert!(self.send(&frame(R::KEY, version, version, request)));
        self.response::<R>(version)
    }

    /// Like [`Self::call`], but returns `None` if the broker has closed the connection.
    pub(crate) fn try_call<R: ApiRequest>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Option<R::Response> {
        let is_open = self.send(&frame(R::KEY, version, version, request))
            && self.0.peek(&mut [0]).is_ok_and(|len| len > 0);
        is_open.then(|| self.response::<R>(version))
    }

    /// Reads only the length prefix of the next response.
    pub(crate) fn read_response_len(&mut self) -> usize {
        let mut len = [0; 4];
        self.0.read_exact(&mut len).unwrap();
        u32::from_be_bytes(len) as usize
    }

    /// Reads and decodes the next response.
    pub(crate) fn response<R: ApiRequest>(&mut self, version: i16) -> R::Response {
        let mut body = vec![0; self.read_response_len()];
        self.0.read_exact(&mut body).unwrap();
        let mut decoder = Decoder::new(Bytes::from(body));
        ResponseHeader::decode(&mut decoder, R::KEY.response_header_version(version)).unwrap();
        let response = R::Response::decode(&mut decoder, version).unwrap();
        decoder.finish().unwrap();
        response
    }
}

/// Encodes a request in version `form`, with a header that declares `version`.
pub(crate) fn frame<M: Message>(api: ApiKey, form: i16, version: i16, body: &M) -> Vec<u8> {
    let header = RequestHeader {
        request_api_key: api.code(),
        request_api_version: version,
        correlation_id: 7,
        client_id: Some("raw".into()),
        ..RequestHeader::default()
    };
    let mut encoder = Encoder::new();
    header
        .encode(&mut encoder, api.request_header_version(form))
        .unwrap();
    body.encode(&mut encoder, form).unwrap();
    let body = encoder.finish().into_bytes();
    let mut frame = u32::try_from(body.len()).unwrap().to_be_bytes().to_vec();
    frame.extend_from_slice(&body);
    frame
}
