//! Checks the network behavior that a broker can observe.

use std::{io::ErrorKind, net::SocketAddr, time::Duration};

use madsim::runtime::Runtime;
use ottla_io::{Listener, Net, Stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{
    ConnectPolicy, Delay, DelayDistribution, Link, LinkState, Network, SimListener, SimNet,
    SimStream,
};
use crate::{
    clock::SimClock,
    event::{NodeId, Recorder},
    process::Process,
    random::SimRandom,
};

const SERVER: NodeId = NodeId(1);
const CLIENT: NodeId = NodeId(2);

struct Pair {
    network: Network,
    clock: SimClock,
    server: SimNet,
    server_process: Process,
    client: SimNet,
    listener: SimListener,
    address: SocketAddr,
}

fn run<F: Future>(test: impl FnOnce(Pair) -> F) -> F::Output {
    Runtime::new().block_on(async {
        let clock = SimClock::current();
        let recorder = Recorder::new(clock.clone(), false);
        let network = Network::new(SimRandom::new(1, "net"), recorder);
        let ip = network.add_host(SERVER, "server");
        let _ = network.add_host(CLIENT, "client");
        let server_process = Process::new(SERVER, 0);
        let server = network.attach(server_process.clone());
        let client = network.attach(Process::new(CLIENT, 0));
        let address = SocketAddr::new(ip, 9092);
        let listener = server.listen(address).await.unwrap();
        let pair = Pair {
            network,
            clock,
            server,
            server_process,
            client,
            listener,
            address,
        };
        test(pair).await
    })
}

impl Pair {
    async fn connect(&self) -> (SimStream, SimStream) {
        let client = self.client.connect(self.address).await.unwrap();
        let (server, peer) = self.listener.accept().await.unwrap();
        assert_eq!(peer, client.local_addr().unwrap());
        (client, server)
    }

    fn set(&self, from: NodeId, to: NodeId, cut: bool) {
        let state = LinkState {
            cut,
            ..LinkState::default()
        };
        self.network.set_link(Link { from, to }, state);
    }

    /// Returns `None` if the future takes longer than a virtual minute.
    async fn with_timeout<F: Future>(&self, future: F) -> Option<F::Output> {
        let limit = self.clock.sleep(Duration::from_secs(60));
        match futures_util::future::select(std::pin::pin!(future), limit).await {
            futures_util::future::Either::Left((output, _)) => Some(output),
            futures_util::future::Either::Right(_) => None,
        }
    }
}

#[test]
fn bytes_arrive_complete_and_in_order() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        let sent: Vec<u8> = (0..500_000_u32)
            .map(|number| (number % 251) as u8)
            .collect();
        let expected = sent.clone();
        let write = async move {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
            client
        };
        let mut received = Vec::new();
        let (_client, _) =
            futures_util::future::join(write, server.read_to_end(&mut received)).await;
        assert!(received == expected);
    });
}

#[test]
fn receiver_that_stops_reading_blocks_the_sender() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        let all = vec![7; 1024 * 1024];
        assert!(pair.with_timeout(client.write_all(&all)).await.is_none());
        let mut buffer = vec![0; super::pipe::WINDOW_BYTES];
        server.read_exact(&mut buffer).await.unwrap();
        assert!(pair.with_timeout(client.write_all(&[7])).await.is_some());
    });
}

#[test]
fn half_closed_connection_still_works_in_the_other_direction() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0; 8]).await.unwrap(), 0);
        server.write_all(b"answer").await.unwrap();
        let mut answer = [0; 6];
        client.read_exact(&mut answer).await.unwrap();
        assert_eq!(&answer, b"answer");
    });
}

#[test]
fn connect_is_refused_without_listener_and_times_out_across_partition() {
    run(|pair| async move {
        let closed_port = SocketAddr::new(pair.address.ip(), 1);
        let refused = pair.client.connect(closed_port).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        pair.set(SERVER, CLIENT, true);
        let before = pair.clock.now();
        let silent = pair.client.connect(pair.address).await.unwrap_err();
        assert_eq!(silent.kind(), ErrorKind::TimedOut);
        assert!(pair.clock.now() - before > 120_000_000_000);
    });
}

#[test]
fn connect_started_during_partition_succeeds_after_it_heals() {
    run(|pair| async move {
        pair.set(CLIENT, SERVER, true);
        let heal = async {
            pair.clock.sleep(Duration::from_secs(5)).await;
            pair.set(CLIENT, SERVER, false);
        };
        let (connected, ()) =
            futures_util::future::join(pair.client.connect(pair.address), heal).await;
        connected.unwrap();
    });
}

#[test]
fn one_way_partition_delays_data_and_eof_until_it_heals() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        pair.set(CLIENT, SERVER, true);
        client.write_all(b"late").await.unwrap();
        drop(client);
        let mut received = Vec::new();
        assert!(
            pair.with_timeout(server.read_to_end(&mut received))
                .await
                .is_none()
        );
        assert!(received.is_empty());
        pair.set(CLIENT, SERVER, false);
        server.read_to_end(&mut received).await.unwrap();
        assert_eq!(received, b"late");
    });
}

#[test]
fn one_way_partition_leaves_the_reverse_direction_open() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        pair.set(CLIENT, SERVER, true);
        server.write_all(b"x").await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), b'x');
    });
}

#[test]
fn write_to_closed_peer_causes_a_reset() {
    run(|pair| async move {
        let (mut client, server) = pair.connect().await;
        drop(server);
        assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
        client.write_all(b"into the void").await.unwrap();
        pair.clock.sleep(Duration::from_secs(1)).await;
        assert!(client.write_all(b"more").await.is_err());
    });
}

#[test]
fn a_reset_is_seen_in_the_middle_of_a_frame() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        client.write_all(b"half a fra").await.unwrap();
        let mut half = [0; 4];
        server.read_exact(&mut half).await.unwrap();
        assert_eq!(pair.network.reset_between(SERVER, CLIENT), 1);
        let error = server.read_exact(&mut [0; 16]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        assert!(client.write_all(b"me").await.is_err());
    });
}

#[test]
fn data_blocked_by_partition_survives_close_but_not_reset() {
    for resets in [false, true] {
        run(|pair| async move {
            let (mut client, mut server) = pair.connect().await;
            pair.set(CLIENT, SERVER, true);
            client.write_all(b"late").await.unwrap();
            if resets {
                client.reset();
            } else {
                drop(client);
            }
            pair.set(CLIENT, SERVER, false);
            let mut received = Vec::new();
            let end = server.read_to_end(&mut received).await;
            assert_eq!(end.is_err(), resets);
            assert_eq!(received.is_empty(), resets);
        });
    }
}

#[test]
fn reset_drops_data_awaiting_retransmission_but_not_data_in_flight() {
    for (cut, kept) in [(0, true), (4, false)] {
        run(|pair| async move {
            let (mut client, mut server) = pair.connect().await;
            pair.set(CLIENT, SERVER, cut > 0);
            client.write_all(b"late").await.unwrap();
            let sender = async {
                pair.clock.sleep(Duration::from_secs(cut)).await;
                pair.set(CLIENT, SERVER, false);
                // Let the server's end notice that the partition has healed.
                pair.clock.sleep(Duration::from_micros(1)).await;
                client.reset();
            };
            let mut received = Vec::new();
            let (end, ()) =
                futures_util::future::join(server.read_to_end(&mut received), sender).await;
            assert!(end.is_err());
            assert_eq!(received, if kept { &b"late"[..] } else { b"" });
        });
    }
}

#[test]
fn a_killed_process_resets_connections_with_unread_bytes_and_frees_its_port() {
    run(|pair| async move {
        let (mut client, server) = pair.connect().await;
        client.write_all(b"unread").await.unwrap();
        pair.clock.sleep(Duration::from_secs(1)).await;
        pair.server_process.end();
        pair.network.process_ended(&pair.server_process);
        let error = client.read(&mut [0; 8]).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
        drop(server);
        let next = pair.network.attach(Process::new(SERVER, 1));
        next.listen(pair.address).await.unwrap();
    });
}

#[test]
fn powered_off_node_is_silent_and_resets_old_connections_on_restart() {
    run(|pair| async move {
        let (mut client, _server) = pair.connect().await;
        pair.server_process.end();
        pair.network.power_lost(SERVER);
        client.write_all(b"are you there?").await.unwrap();
        assert!(pair.with_timeout(client.read(&mut [0; 8])).await.is_none());
        pair.network.power_restored(SERVER);
        let error = pair
            .with_timeout(client.read(&mut [0; 8]))
            .await
            .unwrap()
            .unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    });
}

#[test]
fn a_bound_port_is_in_use_and_a_foreign_address_cannot_be_bound() {
    run(|pair| async move {
        // Capture the whole pair, including the listener.
        let pair = &pair;
        let used = pair.server.listen(pair.address).await.unwrap_err();
        assert_eq!(used.kind(), ErrorKind::AddrInUse);
        let foreign = pair.client.listen(pair.address).await.unwrap_err();
        assert_eq!(foreign.kind(), ErrorKind::AddrNotAvailable);
        let free = SocketAddr::new([0, 0, 0, 0].into(), 0);
        let listener = pair.client.listen(free).await.unwrap();
        assert_ne!(listener.local_addr().unwrap().port(), 0);
        let looped = SocketAddr::new([127, 0, 0, 1].into(), listener.local_addr().unwrap().port());
        pair.client.connect(looped).await.unwrap();
    });
}

#[test]
fn peer_detects_half_open_connection_only_when_it_sends() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        server.write_all(b"some bytes").await.unwrap();
        assert_eq!(pair.network.sever(SERVER), 1);
        // The local process sees a reset. The peer notices nothing and can still send.
        let own = server.read(&mut [0; 8]).await.unwrap_err();
        assert_eq!(own.kind(), ErrorKind::ConnectionReset);
        assert!(pair.with_timeout(client.read(&mut [0; 16])).await.is_none());
        client.write_all(b"are you there?").await.unwrap();
        let result = pair.with_timeout(client.read(&mut [0; 8])).await.unwrap();
        assert_eq!(result.unwrap_err().kind(), ErrorKind::ConnectionReset);
        pair.connect().await;
    });
}

#[test]
fn dropping_a_severed_end_does_not_notify_the_peer() {
    run(|pair| async move {
        let (mut client, server) = pair.connect().await;
        pair.network.sever(SERVER);
        drop(server);
        assert!(pair.with_timeout(client.read(&mut [0; 8])).await.is_none());
    });
}

#[test]
fn firewall_blocks_only_new_connections() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        let link = Link {
            from: CLIENT,
            to: SERVER,
        };
        for (connects, expected) in [
            (ConnectPolicy::Refused, ErrorKind::ConnectionRefused),
            (ConnectPolicy::Dropped, ErrorKind::TimedOut),
        ] {
            let state = LinkState {
                connects,
                ..LinkState::default()
            };
            pair.network.set_link(link, state);
            let error = pair.client.connect(pair.address).await.unwrap_err();
            assert_eq!(error.kind(), expected);
            client.write_all(b"x").await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), b'x');
        }
        pair.network.set_link(link, LinkState::default());
        pair.client.connect(pair.address).await.unwrap();
    });
}

#[test]
fn bandwidth_limit_is_shared_by_connections_and_causes_backpressure() {
    run(|pair| async move {
        let limited = LinkState {
            bytes_per_second: Some(10_000),
            ..LinkState::default()
        };
        let (mut one, mut one_server) = pair.connect().await;
        let (mut two, mut two_server) = pair.connect().await;
        let link = Link {
            from: CLIENT,
            to: SERVER,
        };
        pair.network.set_link(link, limited);
        let start_time = pair.clock.now();
        one.write_all(&[1; 20_000]).await.unwrap();
        two.write_all(&[2; 20_000]).await.unwrap();
        let mut first = [0; 1];
        one_server.read_exact(&mut first).await.unwrap();
        assert!(
            pair.clock.now() - start_time < 1_000_000_000,
            "data must arrive gradually"
        );
        one_server.read_exact(&mut [0; 19_999]).await.unwrap();
        two_server.read_exact(&mut [0; 20_000]).await.unwrap();
        let took = Duration::from_nanos(pair.clock.now() - start_time);
        assert!((4..5).contains(&took.as_secs()), "{took:?}");
        // Data that the link has not carried yet counts against the window.
        let more = vec![3; super::pipe::WINDOW_BYTES + 1];
        let limit = pair.clock.sleep(Duration::from_millis(100));
        let write = std::pin::pin!(one.write_all(&more));
        let first = futures_util::future::select(write, limit).await;
        assert!(matches!(first, futures_util::future::Either::Right(_)));
    });
}

#[test]
fn a_slow_link_delays_every_message_in_its_direction_only() {
    run(|pair| async move {
        let (mut client, mut server) = pair.connect().await;
        let delay = Delay {
            mean_micros: 2_000_000,
            spread: DelayDistribution::Constant,
        };
        let slow = LinkState {
            delay,
            ..LinkState::default()
        };
        let link = Link {
            from: SERVER,
            to: CLIENT,
        };
        pair.network.set_link(link, slow);
        let start_time = pair.clock.now();
        client.write_all(b"q").await.unwrap();
        server.read_u8().await.unwrap();
        assert!(pair.clock.now() - start_time < 1_000_000_000);
        server.write_all(b"a").await.unwrap();
        client.read_u8().await.unwrap();
        assert!(pair.clock.now() - start_time >= 2_000_000_000);
    });
}
