//! Delivery results. The records of a batch share one completion, which avoids a channel per
//! record.

use std::{
    future::Future,
    mem,
    pin::Pin,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use super::record::{RecordMetadata, SendError};
use crate::{sync::lock, types::TopicPartition};

/// The broker's acknowledgement of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Acked {
    /// The first record's offset; -1 if not reported.
    pub(crate) base_offset: i64,
    /// The broker's timestamp if the topic uses `LogAppendTime`, otherwise -1.
    pub(crate) log_append_time: i64,
}

/// The eventual result of a batch.
#[derive(Debug)]
pub(crate) struct Completion {
    state: Mutex<State>,
}

#[derive(Debug)]
enum State {
    Open(Vec<Waker>),
    Done(Result<Acked, SendError>),
    Split(Split),
}

/// The two batches that replaced a split batch.
#[derive(Clone, Debug)]
struct Split {
    /// The index of the first record of the second half.
    at: i64,
    halves: [Arc<Completion>; 2],
}

enum Resolution {
    Done(Result<Acked, SendError>),
    /// The results are in the completions of the halves.
    Split(Split),
}

impl Completion {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State::Open(Vec::new())),
        })
    }

    /// Sets the result. Later calls have no effect.
    pub(crate) fn complete(&self, result: Result<Acked, SendError>) {
        self.end(State::Done(result));
    }

    /// Redirects records before index `at` to the first half, and the rest to the second.
    pub(crate) fn split(&self, at: i64, halves: [Arc<Self>; 2]) {
        self.end(State::Split(Split { at, halves }));
    }

    fn end(&self, end: State) {
        let mut state = lock(&self.state);
        if let State::Open(wakers) = &mut *state {
            let wakers = mem::take(wakers);
            *state = end;
            drop(state);
            wakers.into_iter().for_each(Waker::wake);
        }
    }

    fn poll(&self, cx: &mut Context<'_>) -> Poll<Resolution> {
        match &mut *lock(&self.state) {
            State::Done(result) => Poll::Ready(Resolution::Done(result.clone())),
            State::Split(split) => Poll::Ready(Resolution::Split(split.clone())),
            State::Open(wakers) => {
                if !wakers.iter().any(|w| w.will_wake(cx.waker())) {
                    wakers.push(cx.waker().clone());
                }
                Poll::Pending
            }
        }
    }

    /// Waits until every record of the batch has a result.
    pub(crate) async fn wait(self: &Arc<Self>) {
        // Errors are reported through each record's `Delivery`, not here.
        let _ = self.result().await;
    }

    /// Like [`Completion::wait`]. Fails if any record of the batch has.
    pub(crate) async fn result(self: &Arc<Self>) -> Result<(), SendError> {
        let (mut pending, mut result) = (vec![Arc::clone(self)], Ok(()));
        while let Some(completion) = pending.pop() {
            match std::future::poll_fn(|cx| completion.poll(cx)).await {
                Resolution::Split(split) => pending.extend(split.halves),
                Resolution::Done(done) => result = result.and(done.map(drop)),
            }
        }
        result
    }

    pub(crate) fn has_succeeded(&self) -> bool {
        matches!(*lock(&self.state), State::Done(Ok(_)))
    }
}

/// A future for the result of one record. Dropping it does not cancel the send.
#[derive(Debug)]
#[must_use = "a delivery reports whether the record was acknowledged"]
pub struct Delivery {
    completion: Arc<Completion>,
    index: i64,
    timestamp: i64,
    partition: TopicPartition,
}

impl Delivery {
    pub(crate) fn new(
        completion: Arc<Completion>,
        index: i64,
        timestamp: i64,
        partition: TopicPartition,
    ) -> Self {
        Self {
            completion,
            index,
            timestamp,
            partition,
        }
    }

    /// The partition that the record was queued for.
    #[must_use]
    pub fn partition(&self) -> &TopicPartition {
        &self.partition
    }

    pub(crate) fn batch(&self) -> &Arc<Completion> {
        &self.completion
    }
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, SendError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = loop {
            match self.completion.poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Resolution::Done(result)) => break result,
                Poll::Ready(Resolution::Split(split)) => {
                    let [first, second] = split.halves;
                    if self.index < split.at {
                        self.completion = first;
                    } else {
                        self.index -= split.at;
                        self.completion = second;
                    }
                }
            }
        };
        Poll::Ready(result.map(|acked| RecordMetadata {
            partition: self.partition.clone(),
            offset: if acked.base_offset < 0 {
                -1
            } else {
                acked.base_offset + self.index
            },
            timestamp: if acked.log_append_time < 0 {
                self.timestamp
            } else {
                acked.log_append_time
            },
        }))
    }
}
