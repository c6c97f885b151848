//! A pool of connections that send small requests, one at a time.

use std::{
    io,
    net::TcpStream,
    time::{Duration, Instant},
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::broker::request_api_versions;

/// Delay between two requests.
const REQUEST_INTERVAL: Duration = Duration::from_micros(500);

#[derive(Debug)]
pub(super) struct ConnectionPool(Vec<TcpStream>);

impl ConnectionPool {
    /// Opens `count` connections, and sends one request on each.
    pub(super) fn open(address: &str, count: u32) -> io::Result<Self> {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        let raised = Rlimit {
            current: maximum,
            maximum,
        };
        setrlimit(Resource::Nofile, raised)?;
        let connect = |_| {
            let mut stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            request_api_versions(&mut stream)?;
            Ok(stream)
        };
        (0..count).map(connect).collect::<io::Result<_>>().map(Self)
    }

    /// Sends requests round-robin until `done`. Returns the sorted latencies in milliseconds.
    pub(super) fn measure_until(&mut self, done: impl Fn() -> bool) -> io::Result<Vec<f64>> {
        let mut latencies = Vec::new();
        for at in (0..self.0.len()).cycle() {
            if done() {
                break;
            }
            let start_time = Instant::now();
            request_api_versions(&mut self.0[at])?;
            latencies.push(start_time.elapsed().as_secs_f64() * 1e3);
            std::thread::park_timeout(REQUEST_INTERVAL);
        }
        latencies.sort_by(f64::total_cmp);
        Ok(latencies)
    }
}

/// Returns the quantile `part` (0 to 1) of sorted values.
pub(super) fn quantile(sorted: &[f64], part: f64) -> f64 {
    let at = (sorted.len() as f64 * part) as usize;
    let last = sorted.len().saturating_sub(1);
    sorted.get(at.min(last)).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_is_one_of_the_samples() {
        let hundred: Vec<f64> = (1..=100).map(f64::from).collect();
        let found = [0.0, 0.5, 0.99, 1.0].map(|part| quantile(&hundred, part));
        assert_eq!(found, [1.0, 51.0, 100.0, 100.0]);
        assert_eq!(quantile(&[], 0.5), 0.0);
    }
}
