//! Conformance cases for tasks and randomness.

use std::{future::pending, time::Duration};

use tokio::sync::oneshot;

use super::{TIMEOUT, TestEnv};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::cases::task::*;
use crate::{Disk, Io, TaskLost};

pub async fn spawned_output_is_joined<I: Io>(env: TestEnv<I>) {
    let task = env.io.spawn("answer", async { 42 });
    assert_eq!(env.io.timeout(TIMEOUT, task).await, Some(Ok(42)));
}

pub async fn a_spawned_task_runs_without_being_awaited<I: Io>(env: TestEnv<I>) {
    let (sender, done) = oneshot::channel();
    let _task = env
        .io
        .spawn("sender", async move { sender.send(7).unwrap() });
    assert_eq!(env.io.timeout(TIMEOUT, done).await, Some(Ok(7)));
}

pub async fn a_dropped_handle_leaves_the_task_running<I: Io>(env: TestEnv<I>) {
    let (sender, done) = oneshot::channel();
    let sleep = env.io.sleep(Duration::from_millis(5));
    drop(env.io.spawn("sender", async move {
        sleep.await;
        sender.send(7).unwrap();
    }));
    assert_eq!(env.io.timeout(TIMEOUT, done).await, Some(Ok(7)));
}

pub async fn an_aborted_task_gives_task_lost<I: Io>(env: TestEnv<I>) {
    let task = env.io.spawn("endless", pending::<()>());
    task.abort();
    assert_eq!(env.io.timeout(TIMEOUT, task).await, Some(Err(TaskLost)));
}

pub async fn an_aborted_task_drops_what_it_holds<I: Io>(env: TestEnv<I>) {
    let (held, dropped) = oneshot::channel::<()>();
    let (sender, started) = oneshot::channel();
    let task = env.io.spawn("holder", async move {
        let _held = held;
        sender.send(()).unwrap();
        pending::<()>().await;
    });
    assert_eq!(env.io.timeout(TIMEOUT, started).await, Some(Ok(())));
    task.abort();
    assert!(matches!(
        env.io.timeout(TIMEOUT, dropped).await,
        Some(Err(_))
    ));
}

pub async fn disk_task_can_read_write_sync_and_sleep<I: Io>(env: TestEnv<I>) {
    let (io, path) = (env.io.clone(), env.folder.join("file"));
    let task = env.io.spawn_disk_task("disk", async move {
        io.disk().replace(&path, "whole".into()).await.unwrap();
        io.sleep(Duration::from_millis(2)).await;
        io.disk().read(&path).await.unwrap()
    });
    let read = env.io.timeout(TIMEOUT, task).await;
    assert_eq!(read.unwrap().unwrap(), "whole");
}

pub async fn tasks_run_concurrently<I: Io>(env: TestEnv<I>) {
    let (to_first, from_second) = oneshot::channel();
    let (to_second, from_first) = oneshot::channel();
    let first = env.io.spawn("first", async move {
        to_second.send(1).unwrap();
        from_second.await.unwrap()
    });
    let second = env.io.spawn("second", async move {
        let got = from_first.await.unwrap();
        to_first.send(got + 1).unwrap();
        got
    });
    assert_eq!(env.io.timeout(TIMEOUT, first).await, Some(Ok(2)));
    assert_eq!(env.io.timeout(TIMEOUT, second).await, Some(Ok(1)));
}

pub async fn random_differs_each_time<I: Io>(env: TestEnv<I>) {
    let (one, other) = (env.io.random_u64(), env.io.random_u64());
    assert_ne!(one, other);
}

pub async fn random_fills_odd_lengths<I: Io>(env: TestEnv<I>) {
    env.io.fill_random(&mut []);
    let mut bytes = [0; 1001];
    env.io.fill_random(&mut bytes);
    // A random byte is zero with probability 1/256, so 12 zeros in a row indicate an unfilled
    // range.
    assert!(
        bytes
            .windows(12)
            .all(|window| window.iter().any(|byte| *byte != 0))
    );
}
