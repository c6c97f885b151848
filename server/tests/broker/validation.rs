//! Batch validation over a connection: error codes, record errors and the order of appends.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use bytes::Bytes;
use ottla_client::admin::{Admin, NewTopic};
use ottla_core::batch::BATCH_DECOMPRESSED_BYTES_MAX;
use ottla_io::Clock;
use ottla_wire::{
    ErrorCode,
    codec::varint,
    messages::{
        ApiKey, ListOffsetsResponse, ProduceResponse, produce_response::PartitionProduceResponse,
    },
    records::{BatchBuilder, Compression, compression::compress},
};
use tokio::io::AsyncWriteExt;

use super::{
    connections::{TestBroker, decode, frame, with_broker},
    records::{list_offsets_request, plain, produce_request_for},
};

/// Creates a topic, and sends each batch in a request of its own before it reads any response.
async fn pipeline(
    env: &TestBroker,
    topic: NewTopic,
    batches: &[Bytes],
) -> Vec<PartitionProduceResponse> {
    let admin = Admin::new(env.io.clone(), [env.address.to_string()]).unwrap();
    admin.create_topic(topic).await.unwrap();
    admin.close().await;
    let request = |batch: &Bytes| {
        frame(
            ApiKey::Produce,
            9,
            1,
            &produce_request_for("t", batch.clone()),
        )
    };
    let requests: Vec<u8> = batches.iter().flat_map(request).collect();
    let mut stream = env.connect().await;
    stream.write_all(&requests).await.unwrap();
    let mut responses = Vec::new();
    for _ in batches {
        let response = env.response(&mut stream).await;
        let (_, mut response): (_, ProduceResponse) = decode(ApiKey::Produce, 9, response);
        responses.push(response.responses[0].partition_responses.remove(0));
    }
    responses
}

fn builder(timestamps: &[i64]) -> BatchBuilder {
    let mut batch = BatchBuilder::new();
    for timestamp in timestamps {
        batch.push(*timestamp, None, Some(b"value")).unwrap();
    }
    batch
}

/// A zstd batch of one record whose value is `mebibytes` of zeros.
fn zeros(mebibytes: usize) -> Bytes {
    let number = |value: usize| {
        let (bytes, len) = varint::encode_u64(varint::zigzag(value as i64));
        bytes[..len].to_vec()
    };
    let value_len = mebibytes << 20;
    // Attributes, timestamp delta, offset delta and a null key.
    let fields = [&[0, 0, 0, 1], &number(value_len)[..]].concat();
    let head = [number(fields.len() + value_len + 1), fields].concat();
    let frame = |bytes: &[u8]| compress(Compression::Zstd, None, bytes).unwrap();
    let value = frame(&vec![0; 1 << 20]).repeat(mebibytes);
    let payload = [frame(&head), value, frame(&[0])].concat();
    let batch = builder(&[0]).build_with(Compression::Zstd, |_| Ok::<_, ()>(payload));
    batch.unwrap()
}

#[test]
fn small_batches_do_not_overtake_large_ones_on_one_connection() {
    with_broker(&[], |env| async move {
        let batches = [zeros(40), plain(), zeros(2), plain(), zeros(1), plain()];
        let responses = pipeline(&env, NewTopic::new("t", 1, 1), &batches).await;
        let offsets: Vec<i64> = responses.iter().map(|one| one.base_offset).collect();
        assert_eq!(offsets, [0, 1, 2, 3, 4, 5]);
        env
    });
}

#[test]
fn batch_beyond_the_decompressed_limit_is_too_large_and_the_error_names_the_limit() {
    with_broker(&[], |env| async move {
        let batches = [zeros(BATCH_DECOMPRESSED_BYTES_MAX >> 20), plain()];
        let responses = pipeline(&env, NewTopic::new("t", 1, 1), &batches).await;
        assert_eq!(responses[0].error_code, ErrorCode::MessageTooLarge as i16);
        let message = responses[0].error_message.as_deref().unwrap();
        assert!(message.contains("268435456"), "{message}");
        assert_eq!(responses[1].base_offset, 0);
        env
    });
}

#[test]
fn truncated_batch_is_rejected_in_every_codec_and_takes_no_offset() {
    with_broker(&[], |env| async move {
        let [_, codecs @ ..] = Compression::ALL;
        let truncated = codecs.map(|codec| {
            let half = |records: &[u8]| {
                compress(codec, None, records).map(|whole| whole[..whole.len() / 2].to_vec())
            };
            builder(&[0; 3]).build_with(codec, half).unwrap()
        });
        let batches = [&truncated[..], &[plain()]].concat();
        let mut responses = pipeline(&env, NewTopic::new("t", 1, 1), &batches).await;
        assert_eq!(responses.pop().unwrap().base_offset, 0);
        for response in responses {
            assert_eq!(response.error_code, ErrorCode::InvalidRecord as i16);
        }
        env
    });
}

#[test]
fn timestamp_limits_apply_to_every_record_in_every_codec() {
    with_broker(&[], |env| async move {
        let (now, day) = (env.io.now().wall.0, 86_400_000);
        let topic = NewTopic::new("t", 1, 1).config("message.timestamp.before.max.ms", "3600000");
        let batches = Compression::ALL.map(|codec| {
            let batch = builder(&[now, now - day, now, -2]);
            batch.build_compressed(codec, None).unwrap()
        });
        for response in pipeline(&env, topic, &batches).await {
            assert_eq!(response.error_code, ErrorCode::InvalidTimestamp as i16);
            let named = response.record_errors.iter().map(|error| error.batch_index);
            assert_eq!(named.collect::<Vec<_>>(), [1, 3]);
        }
        env
    });
}

#[test]
fn lookup_by_time_finds_the_record_after_a_large_one() {
    with_broker(&[], |env| async move {
        let mut batch = BatchBuilder::new();
        batch.push(1000, None, Some(&vec![0; 2 << 20])).unwrap();
        batch.push(2000, None, None).unwrap();
        let batch = batch.build_compressed(Compression::Zstd, None).unwrap();
        pipeline(&env, NewTopic::new("t", 1, 1), &[batch]).await;
        let mut stream = env.connect().await;
        let request = frame(ApiKey::ListOffsets, 7, 2, &list_offsets_request("t", 1500));
        stream.write_all(&request).await.unwrap();
        let response = env.response(&mut stream).await;
        let (_, response): (_, ListOffsetsResponse) = decode(ApiKey::ListOffsets, 7, response);
        let found = &response.topics[0].partitions[0];
        assert_eq!((found.offset, found.timestamp), (1, 2000));
        env
    });
}
