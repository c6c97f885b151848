//! Connection handling for malformed, slow and pipelining clients, against a broker on loopback.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{future::Future, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla::{Broker, BrokerSettings, StartError, config::BrokerConfig};
use ottla_core::limits::REQUEST_BYTES_PER_CONNECTION_MAX;
use ottla_io::{
    Clock, Io, Net,
    host::HostIo,
    real::{self, RealIo, RealStream},
};
use ottla_node::Node;
use ottla_wire::{
    Encoder, ErrorCode, Message,
    codec::RawTaggedField,
    messages::{
        ApiKey, ApiVersionsRequest, ApiVersionsResponse, CreateTopicsRequest, CreateTopicsResponse,
        FetchRequest, MetadataRequest, MetadataResponse, RequestHeader, ResponseHeader,
        create_topics_request::CreatableTopic,
        fetch_request::{FetchPartition, FetchTopic},
        metadata_response::MetadataResponseTopic,
    },
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct TestBroker {
    pub(super) io: RealIo,
    running: Node,
    pub(super) address: SocketAddr,
}

fn settings(dir: &Path, overrides: &[&str]) -> BrokerSettings {
    let mut all = vec![
        "listeners=PLAINTEXT://127.0.0.1:0".to_owned(),
        format!("log.dirs={}", dir.display()),
    ];
    all.extend(overrides.iter().map(|&text| text.to_owned()));
    BrokerSettings::new(&BrokerConfig::single_node(&all).unwrap())
}

/// Runs `test` against a new broker, and shuts the broker down.
pub(super) fn with_broker<F>(overrides: &[&str], test: impl FnOnce(TestBroker) -> F)
where
    F: Future<Output = TestBroker>,
{
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path(), overrides);
    real::run(|io| async move {
        let running = Node::start(HostIo::new(io.clone()), settings)
            .await
            .unwrap();
        let address = running.addresses()[0];
        let env = test(TestBroker {
            io,
            running,
            address,
        })
        .await;
        env.running.shutdown().await;
    })
    .unwrap();
}

impl TestBroker {
    pub(super) fn broker(&self) -> &Arc<Broker<HostIo>> {
        self.running.broker()
    }

    pub(super) async fn connect(&self) -> RealStream {
        self.io.net().connect(self.address).await.unwrap()
    }

    async fn within<F>(&self, future: F) -> F::Output
    where
        F: Future + Send,
        F::Output: Send,
    {
        self.io
            .timeout(TIMEOUT, future)
            .await
            .expect("done in time")
    }

    /// Asserts that the broker closes the connection without sending more bytes.
    pub(super) async fn closes(&self, stream: &mut RealStream) {
        let mut rest = Vec::new();
        // A reset also counts as a close: the kernel sends one if the broker left bytes unread.
        let _ = self.within(stream.read_to_end(&mut rest)).await;
        assert!(rest.is_empty(), "{rest:?}");
    }

    pub(super) async fn response(&self, stream: &mut RealStream) -> Bytes {
        let len = self.within(stream.read_u32()).await.unwrap();
        let mut frame = vec![0; len as usize];
        self.within(stream.read_exact(&mut frame)).await.unwrap();
        frame.into()
    }

    /// Asserts that the broker responds on a new connection.
    async fn assert_serves(&self) {
        let mut stream = self.connect().await;
        let request = frame(ApiKey::ApiVersions, 4, 1, &api_versions());
        stream.write_all(&request).await.unwrap();
        let (correlation_id, response): (i32, ApiVersionsResponse) =
            decode(ApiKey::ApiVersions, 4, self.response(&mut stream).await);
        assert_eq!((correlation_id, response.error_code), (1, 0));
    }
}

fn api_versions() -> ApiVersionsRequest {
    ApiVersionsRequest {
        client_software_name: "test".into(),
        client_software_version: "1".into(),
        ..Default::default()
    }
}

pub(super) fn frame<M: Message>(
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    body: &M,
) -> Vec<u8> {
    let header = RequestHeader {
        request_api_key: api.code(),
        request_api_version: version,
        correlation_id,
        client_id: Some("test".into()),
        ..Default::default()
    };
    let mut encoder = Encoder::new();
    header
        .encode(&mut encoder, api.request_header_version(version))
        .unwrap();
    body.encode(&mut encoder, version).unwrap();
    let body = encoder.finish().into_bytes();
    let mut frame = u32::try_from(body.len()).unwrap().to_be_bytes().to_vec();
    frame.extend_from_slice(&body);
    frame
}

pub(super) fn decode<M: Message>(api: ApiKey, version: i16, frame: Bytes) -> (i32, M) {
    let mut decoder = ottla_wire::Decoder::new(frame);
    let header =
        ResponseHeader::decode(&mut decoder, api.response_header_version(version)).unwrap();
    let body = M::decode(&mut decoder, version).unwrap();
    decoder.finish().unwrap();
    (header.correlation_id, body)
}

#[test]
fn invalid_frame_closes_only_its_connection() {
    with_broker(&[], |env| async move {
        let invalid: [&[u8]; 7] = [
            b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
            &[0x16, 0x03, 0x01, 0x02, 0x00, 0x01, 0x00],
            &[0xff, 0xff, 0xff, 0xff],
            &[0x7f, 0xff, 0xff, 0xff, 1, 2, 3],
            &[0, 0, 0, 0],
            &[0, 0, 0, 3, 1, 2, 3],
            &[0xde, 0xad, 0xbe, 0xef, 0xde, 0xad, 0xbe, 0xef],
        ];
        for bytes in invalid {
            let mut stream = env.connect().await;
            stream.write_all(bytes).await.unwrap();
            env.closes(&mut stream).await;
        }
        env.assert_serves().await;
        env
    });
}

#[test]
fn partial_frame_then_eof_closes_without_a_response() {
    with_broker(&[], |env| async move {
        let whole = frame(ApiKey::ApiVersions, 4, 1, &api_versions());
        for len in [1, 4, 9, whole.len() - 1] {
            let mut stream = env.connect().await;
            stream.write_all(&whole[..len]).await.unwrap();
            stream.shutdown().await.unwrap();
            env.closes(&mut stream).await;
        }
        env.assert_serves().await;
        env
    });
}

#[test]
fn frame_that_arrives_byte_by_byte_gets_a_response() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        for byte in frame(ApiKey::ApiVersions, 3, 77, &api_versions()) {
            stream.write_all(&[byte]).await.unwrap();
        }
        let (correlation_id, _): (i32, ApiVersionsResponse) =
            decode(ApiKey::ApiVersions, 3, env.response(&mut stream).await);
        assert_eq!(correlation_id, 77);
        env
    });
}

#[test]
fn unsupported_version_gets_a_v0_response_for_api_versions_and_otherwise_a_close() {
    with_broker(&[], |env| async move {
        let mut request = frame(ApiKey::ApiVersions, 4, 5, &api_versions());
        request[6..8].copy_from_slice(&99_i16.to_be_bytes());
        let mut stream = env.connect().await;
        stream.write_all(&request).await.unwrap();
        let (correlation_id, response): (i32, ApiVersionsResponse) =
            decode(ApiKey::ApiVersions, 0, env.response(&mut stream).await);
        assert_eq!(correlation_id, 5);
        assert_eq!(response.error_code, ErrorCode::UnsupportedVersion as i16);
        assert_eq!(response.api_keys.len(), 1);
        // The connection stays open, because the client retries on it.
        stream
            .write_all(&frame(ApiKey::ApiVersions, 0, 6, &api_versions()))
            .await
            .unwrap();
        let (correlation_id, _): (i32, ApiVersionsResponse) =
            decode(ApiKey::ApiVersions, 0, env.response(&mut stream).await);
        assert_eq!(correlation_id, 6);

        for (key, version) in [(3_i16, 99_i16), (-1, 0), (9999, 0), (4, 0)] {
            let mut request = frame(ApiKey::Metadata, 12, 7, &MetadataRequest::default());
            request[4..6].copy_from_slice(&key.to_be_bytes());
            request[6..8].copy_from_slice(&version.to_be_bytes());
            let mut stream = env.connect().await;
            stream.write_all(&request).await.unwrap();
            env.closes(&mut stream).await;
        }
        env.assert_serves().await;
        env
    });
}

#[test]
fn body_with_a_false_array_length_closes_only_its_connection() {
    with_broker(&[], |env| async move {
        // Metadata v1 that declares two billion topics.
        let request = [
            &[0, 0, 0, 14][..],
            &[0, 3, 0, 1, 0, 0, 0, 9, 0xff, 0xff],
            &[0x7f, 0xff, 0xff, 0xff],
        ]
        .concat();
        let mut stream = env.connect().await;
        stream.write_all(&request).await.unwrap();
        env.closes(&mut stream).await;
        env.assert_serves().await;
        env
    });
}

#[test]
fn pipelined_requests_get_responses_in_order() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        let mut all = Vec::new();
        for id in 0..500 {
            match id % 2 {
                0 => all.extend(frame(ApiKey::ApiVersions, 4, id, &api_versions())),
                _ => all.extend(frame(ApiKey::Metadata, 12, id, &MetadataRequest::default())),
            }
        }
        stream.write_all(&all).await.unwrap();
        stream.shutdown().await.unwrap();
        for id in 0..500 {
            let response = env.response(&mut stream).await;
            let got = match id % 2 {
                0 => decode::<ApiVersionsResponse>(ApiKey::ApiVersions, 4, response).0,
                _ => decode::<MetadataResponse>(ApiKey::Metadata, 12, response).0,
            };
            assert_eq!(got, id);
        }
        env.closes(&mut stream).await;
        env
    });
}

#[test]
fn client_that_reads_no_responses_gets_backpressure_and_others_are_served() {
    with_broker(&[], |env| async move {
        let mut stream = env.connect().await;
        let many: Vec<u8> = (0..200)
            .flat_map(|id| frame(ApiKey::ApiVersions, 4, id, &api_versions()))
            .collect();
        let mut sent = 0_u64;
        // Send until the request and response buffers are full.
        while env
            .io
            .timeout(Duration::from_millis(500), stream.write_all(&many))
            .await
            .is_some()
        {
            sent += many.len() as u64;
            assert!(sent < 1 << 30, "the broker applies no backpressure");
        }
        let bytes_read = env.running.broker().metrics.connections.bytes_in.get();
        assert!(
            bytes_read < 256 << 20,
            "{bytes_read} bytes were read from a client that reads no responses"
        );
        env.assert_serves().await;
        env
    });
}

#[test]
fn request_waits_while_earlier_requests_fill_the_connections_byte_limit() {
    with_broker(&[], |env| async move {
        let create = |name: &str| CreateTopicsRequest {
            topics: vec![CreatableTopic {
                name: name.into(),
                num_partitions: 1,
                replication_factor: 1,
                ..Default::default()
            }],
            timeout_ms: 20_000,
            ..Default::default()
        };
        let mut stream = env.connect().await;
        let first = frame(ApiKey::CreateTopics, 7, 1, &create("quiet"));
        stream.write_all(&first).await.unwrap();
        env.response(&mut stream).await;
        let fetch = FetchRequest {
            max_wait_ms: 1_000,
            min_bytes: 1,
            max_bytes: 1,
            topics: vec![FetchTopic {
                topic: "quiet".into(),
                partitions: vec![FetchPartition {
                    partition_max_bytes: 1,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            // Padding that brings the request to the connection's limit.
            unknown_tagged_fields: vec![RawTaggedField {
                tag: 99,
                data: vec![1; REQUEST_BYTES_PER_CONNECTION_MAX].into(),
            }],
            session_epoch: -1,
            ..Default::default()
        };
        let mut both = frame(ApiKey::Fetch, 12, 2, &fetch);
        both.extend(frame(ApiKey::CreateTopics, 7, 3, &create("later")));
        stream.write_all(&both).await.unwrap();
        let mut other = env.connect().await;
        let mut polls = 0;
        let mut fetched = Box::pin(stream.read_u32());
        // No byte of the Fetch response is readable while the fetch waits.
        let response_len = loop {
            let request = MetadataRequest {
                topics: None,
                ..Default::default()
            };
            let all = frame(ApiKey::Metadata, 12, 4, &request);
            other.write_all(&all).await.unwrap();
            let response = env.response(&mut other).await;
            let (_, metadata): (i32, MetadataResponse) = decode(ApiKey::Metadata, 12, response);
            let is_later = |topic: &MetadataResponseTopic| topic.name.as_deref() == Some("later");
            let created = metadata.topics.iter().any(is_later);
            let next = env.io.timeout(Duration::from_millis(20), &mut fetched);
            match next.await {
                Some(len) => break len.unwrap(),
                None => assert!(!created, "created while the fetch before it waited"),
            }
            polls += 1;
        };
        drop(fetched);
        assert!(polls > 0, "the fetch did not wait");
        let mut fetched = vec![0; response_len as usize];
        stream.read_exact(&mut fetched).await.unwrap();
        let created = env.response(&mut stream).await;
        let (id, _): (i32, CreateTopicsResponse) = decode(ApiKey::CreateTopics, 7, created);
        assert_eq!(id, 3);
        env
    });
}

#[test]
fn connections_over_max_connections_per_ip_are_closed() {
    with_broker(&["max.connections.per.ip=2"], |env| async move {
        let one = env.connect().await;
        let _other = env.connect().await;
        let mut third = env.connect().await;
        env.closes(&mut third).await;
        drop(one);
        // The connection slot is released once the broker has seen the close.
        let again = async {
            loop {
                let mut stream = env.connect().await;
                let request = frame(ApiKey::ApiVersions, 0, 1, &api_versions());
                if stream.write_all(&request).await.is_ok() && stream.read_u32().await.is_ok() {
                    break;
                }
            }
        };
        env.within(again).await;
        env
    });
}

#[test]
fn connection_over_max_connections_waits_for_a_slot() {
    with_broker(&["max.connections=1"], |env| async move {
        let first = env.connect().await;
        let mut second = env.connect().await;
        second
            .write_all(&frame(ApiKey::ApiVersions, 4, 1, &api_versions()))
            .await
            .unwrap();
        let waiting = env
            .io
            .timeout(Duration::from_millis(200), second.read_u32())
            .await;
        assert!(waiting.is_none());
        drop(first);
        env.response(&mut second).await;
        env
    });
}

#[test]
fn connections_over_the_creation_rate_are_throttled() {
    with_broker(&["max.connection.creation.rate=1"], |env| async move {
        let start = env.io.now().monotonic;
        // The first connection is within the rate, the second uses the next second's quota, and the
        // third must wait.
        for _ in 0..3 {
            env.assert_serves().await;
        }
        let elapsed = env.io.now().monotonic.since(start);
        assert!(elapsed >= Duration::from_secs(1), "{elapsed:?}");
        env
    });
}

#[test]
fn idle_connection_is_closed() {
    with_broker(&["connections.max.idle.ms=200"], |env| async move {
        let mut stream = env.connect().await;
        env.closes(&mut stream).await;
        env
    });
}

#[test]
fn client_that_is_slow_to_read_its_responses_is_not_idle() {
    with_broker(&["connections.max.idle.ms=2000"], |env| async move {
        let mut stream = env.connect().await;
        let request = frame(ApiKey::ApiVersions, 4, 1, &api_versions());
        let (many, mut sent) = (request.repeat(200), 0);
        // The broker reads no more requests once its responses have filled all buffers.
        let pause = Duration::from_secs(3);
        while let Some(written) = env.io.timeout(pause, stream.write_all(&many)).await {
            written.unwrap();
            sent += 1;
        }
        assert!(sent > 0);
        assert_eq!(env.broker().metrics.connections.open.get(), 1);
        env
    });
}

#[test]
fn shutdown_closes_connections_and_releases_the_log_dir() {
    let dir = tempfile::tempdir().unwrap();
    let settings = settings(dir.path(), &[]);
    real::run(|io| async move {
        for _ in 0..2 {
            let running = Node::start(HostIo::new(io.clone()), settings.clone())
                .await
                .unwrap();
            let mut stream = io.net().connect(running.addresses()[0]).await.unwrap();
            stream
                .write_all(&frame(ApiKey::ApiVersions, 4, 1, &api_versions()))
                .await
                .unwrap();
            stream.read_u32().await.unwrap();
            running.shutdown().await;
            let mut rest = Vec::new();
            let _ = stream.read_to_end(&mut rest).await;
        }
    })
    .unwrap();
}

#[test]
fn start_reports_a_port_in_use() {
    with_broker(&[], |env| async move {
        let dir = tempfile::tempdir().unwrap();
        let listeners = format!("listeners=PLAINTEXT://{}", env.address);
        let settings = settings(dir.path(), &[&listeners]);
        let error = Node::start(HostIo::new(env.io.clone()), settings.clone())
            .await
            .err()
            .unwrap();
        assert!(matches!(error, StartError::Listen { .. }));
        let message = error.to_string();
        let expected = format!(
            "listener PLAINTEXT: {} is already in use by another process",
            env.address
        );
        assert_eq!(message, expected);
        // The first attempt released the log directory lock.
        let error = Node::start(HostIo::new(env.io.clone()), settings)
            .await
            .err()
            .unwrap();
        assert!(matches!(error, StartError::Listen { .. }));
        env
    });
}

#[test]
fn start_reports_a_log_dir_that_is_locked_or_of_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    real::run(|io| async move {
        let running = Node::start(HostIo::new(io.clone()), settings(&path, &[]))
            .await
            .unwrap();
        let error = Node::start(HostIo::new(io.clone()), settings(&path, &[]))
            .await
            .err()
            .unwrap();
        let message = error.to_string();
        assert!(
            message.contains("in use by another process") && !message.contains('\n'),
            "{message}"
        );
        running.shutdown().await;

        let other = settings(&path, &["ottla.cluster.id=AAAAAAAAAAAAAAAAAAAAAA"]);
        let message = Node::start(HostIo::new(io.clone()), other)
            .await
            .err()
            .unwrap()
            .to_string();
        assert!(
            message.contains("belongs to cluster") && !message.contains('\n'),
            "{message}"
        );
    })
    .unwrap();
}
