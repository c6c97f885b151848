//! Runs the conformance suite on both kinds of `HostIo`, and tests the faults of a sandbox.

#![expect(clippy::unwrap_used, reason = "a test fails if its setup fails")]

mod loopback;

use std::{
    io::{self, ErrorKind},
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::FutureExt;
use ottla_io::{
    Clock, Disk, File, Io, Listener, Net, OpenMode, Spawn,
    conformance::{self, TestEnv},
    host::{HostIo, MemoryDisk, Process, Router, Sandbox},
    real,
};
use tokio::{io::AsyncReadExt, sync::mpsc};

/// Sends this preamble, or refuses every connection.
struct Preamble(Option<&'static [u8]>);

impl Router for Preamble {
    fn preamble(&self, _: SocketAddr) -> io::Result<Vec<u8>> {
        Ok(self.0.ok_or(ErrorKind::ConnectionRefused)?.to_vec())
    }
}

fn sandbox(preamble: Option<&'static [u8]>) -> Sandbox {
    Sandbox::new(MemoryDisk::new(1 << 30), Preamble(preamble))
}

fn conform(backend: impl Fn(real::RealIo) -> HostIo) {
    for (name, case) in conformance::cases::<HostIo>() {
        eprintln!("{name}");
        let dir = tempfile::tempdir().unwrap();
        let (backend, folder) = (&backend, dir.path().to_owned());
        real::run(|io| async move {
            let io = backend(io);
            io.disk().create_dir_all(&folder).await.unwrap();
            let (peer, address) = (io.clone(), loopback::unique_address());
            case(TestEnv {
                io,
                peer,
                folder,
                address,
            })
            .await;
        })
        .unwrap();
    }
}

#[test]
fn production_backend_conforms() {
    conform(HostIo::new);
}

#[test]
fn sandboxed_backend_conforms() {
    conform(|io| HostIo::sandboxed(io, sandbox(Some(b""))));
}

async fn write(disk: &MemoryDisk, at: u64, text: &'static str) -> io::Result<impl File + use<>> {
    let file = disk.open(Path::new("/file"), OpenMode::Create).await?;
    file.write_at(at, vec![Bytes::from(text)]).await?;
    Ok(file)
}

#[tokio::test]
async fn power_loss_removes_what_no_completed_sync_covers() {
    let disk = MemoryDisk::new(100);
    let file = write(&disk, 0, "synced").await.unwrap();
    file.sync_data().await.unwrap();
    write(&disk, 6, ", during").await.unwrap();
    disk.set_sync_time(Duration::MAX);
    let mut stalled = Box::pin(file.sync_data());
    assert!((&mut stalled).now_or_never().is_none());
    assert!((&mut stalled).now_or_never().is_none());
    write(&disk, 14, ", lost").await.unwrap();
    disk.set_sync_time(Duration::ZERO);
    stalled.await.unwrap();
    assert_eq!(disk.lose_power(), 6);
    assert_eq!(file.read_at(0, 100).await.unwrap(), "synced, during");
    assert_eq!(disk.free_space(Path::new("/")).await.unwrap(), 86);
}

#[tokio::test]
async fn full_disk_rejects_growth_until_space_is_freed() {
    let disk = MemoryDisk::new(8);
    write(&disk, 0, "12345").await.unwrap();
    let is_full = async |at, text| {
        let written = write(&disk, at, text).await;
        written.is_err_and(|error| error.kind() == ErrorKind::StorageFull)
    };
    assert!(is_full(5, "6789").await);
    disk.limit_free_space(Some(0));
    assert!(is_full(5, "6").await && !is_full(0, "abcde").await);
    disk.limit_free_space(None);
    assert!(!is_full(5, "678").await);
    disk.remove_file(Path::new("/file")).await.unwrap();
    assert!(!is_full(0, "12345678").await);
}

#[test]
fn sandbox_routes_connections_and_offsets_the_wall_clock() {
    real::run(|real| async move {
        let listener = real.net().listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let address = listener.local_addr().unwrap();
        let refusing = HostIo::sandboxed(real.clone(), sandbox(None));
        let refused = refusing.net().connect(address).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        let sandbox = sandbox(Some(b"node"));
        let io = HostIo::sandboxed(real.clone(), sandbox.clone());
        drop(io.net().connect(address).await.unwrap());
        let (mut accepted, mut received) = (listener.accept().await.unwrap().0, String::new());
        accepted.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "node");
        sandbox.set_clock_offset(i64::MAX);
        assert_eq!(io.now().wall.0, i64::MAX);
    })
    .unwrap();
}

#[tokio::test]
async fn kill_drops_every_task_of_a_paused_process() {
    let (held, (started, mut has_started)) = (Arc::new(()), mpsc::unbounded_channel());
    let in_task = Arc::clone(&held);
    let process = Process::spawn("node", |io| async move {
        let io = HostIo::sandboxed(io, sandbox(None));
        let task = io.spawn_disk_task("task", async move {
            let _held = in_task;
            started.send(()).unwrap();
            std::future::pending::<()>().await;
        });
        task.await.unwrap();
    });
    let process = process.unwrap();
    has_started.recv().await.unwrap();
    process.set_paused(true);
    assert!(!process.has_exited());
    process.kill();
    process.exited().await;
    assert!(process.has_exited());
    assert_eq!(Arc::strong_count(&held), 1);
}

#[tokio::test]
async fn paused_process_handles_nothing_until_it_resumes() {
    let (requests, mut queued) = mpsc::unbounded_channel();
    let (responses, mut received) = mpsc::unbounded_channel();
    let (start, may_start) = std::sync::mpsc::channel();
    let process = Process::spawn("node", move |_| {
        // A pause takes effect at a suspension point, so it must come before the first poll.
        may_start.recv().unwrap();
        async move { responses.send(queued.recv().await).unwrap() }
    });
    let process = process.unwrap();
    process.set_paused(true);
    requests.send("request").unwrap();
    start.send(()).unwrap();
    let early = tokio::time::timeout(Duration::from_millis(50), received.recv()).await;
    assert!(early.is_err());
    process.set_paused(false);
    assert_eq!(received.recv().await, Some(Some("request")));
    process.exited().await;
}
