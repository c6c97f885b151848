//! Conformance cases for clocks and timeouts.

use std::{
    future::{Future, pending, poll_fn, ready},
    pin::pin,
    task::Poll,
    time::Duration,
};

use ottla_core::time::Instant;

use super::{TIMEOUT, TestEnv};
use crate::Io;
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::cases::clock::*;

pub async fn monotonic_never_goes_back<I: Io>(env: TestEnv<I>) {
    let mut last = env.io.now().monotonic;
    for _ in 0..1000 {
        let now = env.io.now().monotonic;
        assert!(now >= last);
        last = now;
    }
}

pub async fn wall_is_after_the_year_2000<I: Io>(env: TestEnv<I>) {
    assert!(env.io.now().wall.0 > 946_684_800_000);
}

pub async fn sleep_until_the_past_is_ready<I: Io>(env: TestEnv<I>) {
    let now = env.io.now().monotonic;
    for deadline in [Instant(0), now] {
        let mut sleep = pin!(env.io.sleep_until(deadline));
        poll_fn(|cx| {
            assert!(sleep.as_mut().poll(cx).is_ready());
            Poll::Ready(())
        })
        .await;
    }
}

pub async fn sleep_lasts_at_least_its_duration<I: Io>(env: TestEnv<I>) {
    for duration in [Duration::from_micros(300), Duration::from_millis(15)] {
        let before = env.io.now().monotonic;
        env.io.sleep(duration).await;
        assert!(env.io.now().monotonic.since(before) >= duration);
    }
}

/// Sleeps that end during one stall of the process may report in any order. This case therefore
/// requires that none ends early, and that none waits for a later one that started before it.
pub async fn sleeps_end_in_order_of_their_deadlines<I: Io>(env: TestEnv<I>) {
    let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel();
    let start = env.io.now().monotonic;
    let mut last = pin!(env.io.sleep_until(start.after(TIMEOUT * 2)));
    let polled = poll_fn(|cx| Poll::Ready(last.as_mut().poll(cx))).await;
    assert!(polled.is_pending());
    for rank in [3_u64, 1, 2] {
        let deadline = start.after(Duration::from_millis(rank * 40));
        let (io, sender) = (env.io.clone(), sender.clone());
        env.io.spawn_detached(
            "sleeper",
            Box::pin(async move {
                io.sleep_until(deadline).await;
                sender.send((deadline, io.now().monotonic)).unwrap();
            }),
        );
    }
    for _ in 0..3 {
        let received = env.io.timeout(TIMEOUT, ended.recv()).await;
        let (deadline, ended_at) = received.flatten().unwrap();
        assert!(ended_at >= deadline);
    }
}

pub async fn timeout_prefers_the_ready_future<I: Io>(env: TestEnv<I>) {
    assert_eq!(env.io.timeout(Duration::ZERO, ready(7)).await, Some(7));
}

pub async fn timeout_expires_on_a_pending_future<I: Io>(env: TestEnv<I>) {
    let before = env.io.now().monotonic;
    let duration = Duration::from_millis(20);
    assert_eq!(env.io.timeout(duration, pending::<()>()).await, None);
    assert!(env.io.now().monotonic.since(before) >= duration);
}

pub async fn timeout_returns_an_output_that_is_ready_in_time<I: Io>(env: TestEnv<I>) {
    let slow = env.io.sleep(Duration::from_millis(5));
    assert_eq!(env.io.timeout(TIMEOUT, slow).await, Some(()));
}
