//! Handling of SIGTERM and SIGINT.

use std::{
    io,
    time::{Duration, Instant},
};

use tokio::{
    runtime::Handle,
    signal::unix::{Signal, SignalKind, signal},
    sync::watch,
};

/// Signals within this time of the first count as the same shutdown request. One request can cause
/// several signals: coreutils' `timeout` signals both the process and its group, and a wrapper may
/// forward a Ctrl-C that the process also receives directly.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(1);

/// Handles SIGTERM and SIGINT for the lifetime of the process. The first signal requests a clean
/// shutdown, which [`Termination::requested`] reports. A second signal exits immediately with the
/// shell's status for that signal (143 or 130). Signals within one second of the first are ignored
/// as duplicates.
#[derive(Clone, Debug)]
pub struct Termination {
    requested: watch::Receiver<bool>,
}

impl Termination {
    /// Installs the handlers before returning. After that, no signal is lost, and the first signal
    /// does not kill the process.
    pub(super) fn new(runtime: &Handle) -> io::Result<Self> {
        let entered = runtime.enter();
        let signals = Signals::new()?;
        drop(entered);
        let (sender, requested) = watch::channel(false);
        runtime.spawn(async move {
            let last = signals
                .wait_for_forced_exit(&sender, DUPLICATE_WINDOW)
                .await;
            std::process::exit(128 + last.as_raw_value());
        });
        Ok(Self { requested })
    }

    /// Completes once the first signal has arrived, even if it arrived before this call.
    pub async fn requested(&mut self) {
        // The sender is dropped only when the runtime shuts down, which also ends this task.
        let _ = self.requested.wait_for(|requested| *requested).await;
    }
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Reports the first signal on `sender`. Then returns the first signal that arrives after
    /// `duplicate_window`, which forces the process to exit.
    async fn wait_for_forced_exit(
        mut self,
        sender: &watch::Sender<bool>,
        duplicate_window: Duration,
    ) -> SignalKind {
        self.next().await;
        let first = Instant::now();
        sender.send_replace(true);
        loop {
            let signal = self.next().await;
            if first.elapsed() >= duplicate_window {
                return signal;
            }
        }
    }

    async fn next(&mut self) -> SignalKind {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;
    use rustix::process::{Signal, getpid, kill_process};
    use tokio::sync::Mutex;

    use super::*;

    /// Serializes the tests, because a signal reaches every test in the process.
    static SERIAL: Mutex<()> = Mutex::const_new(());

    #[tokio::test]
    async fn signal_before_the_first_wait_is_not_lost() {
        let _serial = SERIAL.lock().await;
        let mut termination = Termination::new(&Handle::current()).unwrap();
        // This signal kills the test process unless the handlers are installed.
        kill_process(getpid(), Signal::TERM).unwrap();
        termination.requested().await;
    }

    #[tokio::test]
    async fn second_signal_forces_an_exit_only_after_the_duplicate_window() {
        let _serial = SERIAL.lock().await;
        let [mut long, mut short] = [(); 2].map(|()| watch::channel(false));
        let listen = |sender, window| Signals::new().unwrap().wait_for_forced_exit(sender, window);
        let mut long_window = pin!(listen(&long.0, Duration::MAX));
        let mut no_window = pin!(listen(&short.0, Duration::ZERO));
        kill_process(getpid(), Signal::TERM).unwrap();
        // Another test's runtime may deliver the signal, to one listener after the other.
        for (exit, requested) in [
            (&mut long_window, &mut long.1),
            (&mut no_window, &mut short.1),
        ] {
            tokio::select! {
                biased;
                _ = exit => panic!("the first signal has forced an exit"),
                first = requested.wait_for(|it| *it) => assert!(first.is_ok()),
            }
        }
        kill_process(getpid(), Signal::INT).unwrap();
        assert_eq!(no_window.await, SignalKind::interrupt());
        assert!(poll!(long_window).is_pending());
    }
}
