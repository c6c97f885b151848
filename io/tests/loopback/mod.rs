//! Loopback addresses for conformance cases that run concurrently.

use std::{
    net::{IpAddr, Ipv4Addr},
    sync::atomic::{AtomicU16, Ordering},
};

/// An address that no other case uses, so that a port that a case closes stays free. Outgoing
/// connections cannot take the port either, because their source address is 127.0.0.1.
pub(crate) fn unique_address() -> IpAddr {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    // Only Linux assigns all of 127.0.0.0/8 to the loopback interface.
    if !cfg!(target_os = "linux") {
        return Ipv4Addr::LOCALHOST.into();
    }
    let [high, low] = NEXT.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    Ipv4Addr::new(127, 1, high, low).into()
}
