//! A misbehaving client: it sends garbage, partial requests and invalid frame lengths, and churns
//! connections.
//!
//! Its requests have no expected result, but they must not affect other clients. It also sends
//! well-framed requests with invalid batches ([`super::faulty_producer`]).

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use ottla_io::{Clock, Io, Net};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
};

use super::faulty_producer::{FaultyProducer, FaultyProducerPlan};
use crate::{event::Recorder, io::SimIo, net::SimStream, random::SimRandom};

/// The maximum number of idle connections to keep open.
const OPEN_MAX: usize = 20;
/// The maximum size of one write of garbage.
const BYTES_MAX: u64 = 4096;
/// The maximum size of an incomplete frame. It is large enough that the broker must reserve request
/// memory.
const HALF_FRAME_BYTES_MAX: u64 = 100_000;

/// One kind of misbehavior.
#[derive(Clone, Copy)]
enum Misbehavior {
    /// Random bytes.
    Garbage,
    /// An HTTP request.
    Http,
    /// An invalid frame length.
    WrongLength,
    /// A frame that is never completed.
    HalfFrame,
    /// A request header with a random body.
    WrongBody,
    /// Requests whose responses are never read.
    Unread,
    /// A connection that sends nothing.
    Idle,
    /// Connections that close immediately.
    Churn,
    /// A produce request with a faulty batch.
    FaultyBatch,
}

/// Misbehaves randomly until `stop` is set.
pub async fn run(
    io: SimIo,
    recorder: Recorder,
    plan: FaultyProducerPlan,
    mut random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    let first = plan.bootstrap.split(',').next().unwrap_or_default();
    let Ok(address) = first.parse() else {
        return;
    };
    let mut producer = FaultyProducer::new(io.clone(), recorder, plan);
    let mut open: Vec<SimStream> = Vec::new();
    while !*stop.borrow() {
        let kind = random.pick(&[
            Misbehavior::Garbage,
            Misbehavior::Http,
            Misbehavior::WrongLength,
            Misbehavior::HalfFrame,
            Misbehavior::WrongBody,
            Misbehavior::WrongBody,
            Misbehavior::Unread,
            Misbehavior::Idle,
            Misbehavior::Churn,
            Misbehavior::FaultyBatch,
            Misbehavior::FaultyBatch,
        ]);
        let connections = match kind {
            Misbehavior::Churn => 8,
            Misbehavior::FaultyBatch => 0,
            _ => 1,
        };
        if matches!(kind, Misbehavior::FaultyBatch) {
            producer.send_random_case(&mut random).await;
        }
        for _ in 0..connections {
            let Ok(mut stream) = io.net().connect(address).await else {
                continue;
            };
            let bytes = bytes_of(kind, &mut random);
            let writing = stream.write_all(&bytes);
            // The broker may protect itself by not reading, so ignore a timeout.
            let _ = io.timeout(Duration::from_secs(2), writing).await;
            if random.chance(1, 3) && !matches!(kind, Misbehavior::Unread) {
                let mut response = [0; 512];
                let reading = stream.read(&mut response);
                let _ = io.timeout(Duration::from_millis(200), reading).await;
            }
            if !matches!(kind, Misbehavior::Churn) {
                open.push(stream);
            }
        }
        if open.len() > OPEN_MAX || random.chance(1, 40) {
            open.clear();
        }
        io.sleep(random.micros(1_000..=400_000)).await;
    }
}

fn bytes_of(kind: Misbehavior, random: &mut SimRandom) -> BytesMut {
    let mut bytes = BytesMut::new();
    match kind {
        Misbehavior::Garbage => noise(&mut bytes, random, BYTES_MAX),
        Misbehavior::Http => bytes.put_slice(b"GET / HTTP/1.1\r\nHost: broker\r\n\r\n"),
        Misbehavior::WrongLength => bytes.put_i32(random.pick(&[-1, i32::MIN, i32::MAX, 0, 3])),
        Misbehavior::HalfFrame => {
            let len = random.within(20..=1 << 24);
            bytes.put_u32(len as u32);
            noise(&mut bytes, random, (len - 1).min(HALF_FRAME_BYTES_MAX));
        }
        Misbehavior::WrongBody => request(&mut bytes, random),
        Misbehavior::Unread => (0..200).for_each(|_| api_versions(&mut bytes)),
        Misbehavior::Idle | Misbehavior::Churn | Misbehavior::FaultyBatch => {}
    }
    bytes
}

fn noise(bytes: &mut BytesMut, random: &mut SimRandom, max_len: u64) {
    let len = random.within(0..=max_len) as usize;
    let start = bytes.len();
    bytes.resize(start + len, 0);
    random.fill(&mut bytes[start..]);
}

/// Appends a frame with a random API key, version and body.
fn request(bytes: &mut BytesMut, random: &mut SimRandom) {
    let mut body = BytesMut::new();
    noise(&mut body, random, 300);
    bytes.put_u32(10 + body.len() as u32);
    bytes.put_i16(random.within(0..=95) as i16);
    bytes.put_i16(random.within(0..=18) as i16);
    bytes.put_i32(7);
    bytes.put_i16(-1);
    bytes.put_slice(&body);
}

/// Appends a valid ApiVersions v0 request.
fn api_versions(bytes: &mut BytesMut) {
    bytes.put_u32(10);
    bytes.put_i16(18);
    bytes.put_i16(0);
    bytes.put_i32(7);
    bytes.put_i16(-1);
}
