//! Recognizes Kafka's requests and responses in the bytes of a connection.
//!
//! Bytes that are not Kafka's protocol yield arbitrary frames or none, which affects only their own
//! connection.

use std::collections::VecDeque;

use bytes::Bytes;
use ottla_wire::messages::ApiKey;

use crate::{probes::Exchange, scenario::ProtocolEvent};

/// The length prefix, followed by a request's API key, version and correlation id, or by a
/// response's correlation id.
const HEAD_BYTES: [usize; 2] = [12, 8];

/// The APIs whose frames are kept for the ground truth.
const CAPTURED_APIS: [ApiKey; 5] = [
    ApiKey::Vote,
    ApiKey::SyncGroup,
    ApiKey::ConsumerGroupHeartbeat,
    ApiKey::ShareGroupHeartbeat,
    ApiKey::StreamsGroupHeartbeat,
];
const CAPTURED_BYTES_MAX: usize = 1 << 16;

/// Requests with acks=0 get no response, so the list of unanswered ones needs a bound.
const UNANSWERED_MAX: usize = 256;

/// What a write has revealed.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// The head of a frame. The receiver cannot have the whole frame yet.
    Start(ProtocolEvent),
    /// A whole frame of one of [`CAPTURED_APIS`], without its length.
    Captured(Exchange, Bytes),
}

#[derive(Default)]
struct Direction {
    /// The current frame's head, and its body if it is captured.
    bytes: Vec<u8>,
    /// The bytes after the head that are still to come.
    remaining: usize,
    captured: Option<Exchange>,
}

/// The framing state of both directions. End 0 sends requests.
#[derive(Default)]
pub(super) struct Frames {
    directions: [Direction; 2],
    unanswered: VecDeque<Exchange>,
}

impl Frames {
    /// Consumes the bytes that `end` has written.
    pub(super) fn scan(&mut self, end: usize, mut bytes: &[u8], mut found: impl FnMut(Found)) {
        while !bytes.is_empty() {
            let direction = &mut self.directions[end];
            let missing = HEAD_BYTES[end].saturating_sub(direction.bytes.len());
            let wanted = if missing > 0 {
                missing
            } else {
                direction.remaining
            };
            let taken;
            (taken, bytes) = bytes.split_at(wanted.min(bytes.len()));
            if missing > 0 || direction.captured.is_some() {
                direction.bytes.extend_from_slice(taken);
            }
            if missing == 0 {
                direction.remaining -= taken.len();
            } else if taken.len() < missing {
                return;
            } else if let Some(event) = self.on_head(end) {
                found(Found::Start(event));
            }
            let direction = &mut self.directions[end];
            if direction.remaining == 0 {
                if let Some(exchange) = direction.captured.take() {
                    found(Found::Captured(
                        exchange,
                        Bytes::copy_from_slice(&direction.bytes[4..]),
                    ));
                }
                direction.bytes.clear();
            }
        }
    }

    fn on_head(&mut self, end: usize) -> Option<ProtocolEvent> {
        let direction = &mut self.directions[end];
        let head = &direction.bytes;
        let word =
            |at: usize| i32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let length = usize::try_from(word(0)).unwrap_or(usize::MAX);
        direction.remaining = length.saturating_sub(HEAD_BYTES[end] - 4);
        let (exchange, event) = if end == 0 {
            let api = ApiKey::try_from((word(4) >> 16) as i16).ok()?;
            let (version, correlation_id) = (word(4) as i16, word(8));
            let exchange = Exchange {
                api,
                version,
                correlation_id,
            };
            if self.unanswered.len() == UNANSWERED_MAX {
                self.unanswered.pop_front();
            }
            self.unanswered.push_back(exchange);
            (exchange, ProtocolEvent::Request(api))
        } else {
            let at = self
                .unanswered
                .iter()
                .position(|it| it.correlation_id == word(4))?;
            let exchange = self.unanswered.drain(..=at).next_back()?;
            (exchange, ProtocolEvent::Response(exchange.api))
        };
        let is_captured = CAPTURED_APIS.contains(&exchange.api) && length <= CAPTURED_BYTES_MAX;
        direction.captured = is_captured.then_some(exchange);
        Some(event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(body: &[u8]) -> Vec<u8> {
        [&(body.len() as i32).to_be_bytes(), body].concat()
    }

    #[test]
    fn messages_are_found_however_the_bytes_are_split() {
        // A Produce without a response, a BeginQuorumEpoch, and a SyncGroup.
        let requests = [
            [0, 0, 0, 9, 0, 0, 0, 1, 7],
            [0, 53, 0, 1, 0, 0, 0, 2, 7],
            [0, 14, 0, 5, 0, 0, 0, 3, 7],
        ];
        let responses = [frame(&[0, 0, 0, 2]), frame(&[0, 0, 0, 3, 9, 9])].concat();
        let sync = Exchange {
            api: ApiKey::SyncGroup,
            version: 5,
            correlation_id: 3,
        };
        for chunk in [1, 5, 13, 100] {
            let (mut frames, mut found) = (Frames::default(), Vec::new());
            for (end, bytes) in [
                (0, requests.map(|it| frame(&it)).concat()),
                (1, responses.clone()),
            ] {
                bytes
                    .chunks(chunk)
                    .for_each(|bytes| frames.scan(end, bytes, |it| found.push(it)));
            }
            let expected = [
                Found::Start(ProtocolEvent::Request(ApiKey::Produce)),
                Found::Start(ProtocolEvent::Request(ApiKey::BeginQuorumEpoch)),
                Found::Start(ProtocolEvent::Request(ApiKey::SyncGroup)),
                Found::Captured(sync, requests[2].to_vec().into()),
                Found::Start(ProtocolEvent::Response(ApiKey::BeginQuorumEpoch)),
                Found::Start(ProtocolEvent::Response(ApiKey::SyncGroup)),
                Found::Captured(sync, vec![0, 0, 0, 3, 9, 9].into()),
            ];
            assert_eq!(found, expected, "{chunk}");
        }
    }
}
