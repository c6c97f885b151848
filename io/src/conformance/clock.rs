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

pub async fn sleeps_end_in_order_of_their_deadlines<I: Io>(env: TestEnv<I>) {
    let (sender, mut ended) = tokio::sync::mpsc::unbounded_channel();
    let start = env.io.now().monotonic;
    for rank in [3_u64, 1, 2] {
        let sleep = env
            .io
            .sleep_until(start.after(Duration::from_millis(rank * 40)));
        let sender = sender.clone();
        env.io.spawn_detached(
            "sleeper",
            Box::pin(async move {
                sleep.await;
                sender.send(rank).unwrap();
            }),
        );
    }
    for rank in 1..=3 {
        assert_eq!(
            env.io.timeout(TIMEOUT, ended.recv()).await,
            Some(Some(rank))
        );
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
