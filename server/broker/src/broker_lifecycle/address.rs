//! Checks that a broker's advertised address leads to this process, and not to the machine that it
//! was copied from.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use ottla_core::metadata::Endpoint;
use ottla_io::{Io, Net, Stream};

/// Each registration attempt repeats a check that failed.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Whether `advertised` is an address of the listener that is `bound`. False if that is unknown, as
/// behind a NAT.
pub(super) async fn is_own<I: Io>(io: &I, advertised: &Endpoint, bound: SocketAddr) -> bool {
    let host = advertised.host.as_str();
    let check = async {
        let resolved = io.net().resolve(host, advertised.port).await;
        for address in resolved.unwrap_or_default() {
            let ip = address.ip();
            // A machine may resolve its own name to loopback, and so would its copy.
            let is_alias =
                ip.is_loopback() && host != "localhost" && host.parse::<IpAddr>().is_err();
            if is_alias || address.port() != bound.port() {
                continue;
            }
            if ip == bound.ip() || bound.ip().is_unspecified() && is_local(io, address).await {
                return true;
            }
        }
        false
    };
    io.timeout(TIMEOUT, check).await.unwrap_or(false)
}

/// A connection to one of this machine's addresses has that address at both ends.
async fn is_local<I: Io>(io: &I, address: SocketAddr) -> bool {
    address.ip().is_loopback() || {
        let local = io
            .net()
            .connect(address)
            .await
            .and_then(|it| it.local_addr());
        local.is_ok_and(|local| local.ip() == address.ip())
    }
}

#[cfg(test)]
mod tests {
    use ottla_io::real;

    use super::*;

    #[test]
    fn a_copy_that_advertises_the_address_of_its_original_does_not_own_it() {
        for (host, bound, expected) in [
            ("127.0.0.2", "127.0.0.2:9092", true),
            ("127.0.0.2", "0.0.0.0:9092", true),
            ("localhost", "127.0.0.1:9092", true),
            ("127.0.0.2", "127.0.0.3:9092", false),
            ("127.0.0.2", "0.0.0.0:9093", false),
        ] {
            let advertised = Endpoint {
                listener: "PLAINTEXT".into(),
                host: host.into(),
                port: 9092,
                security_protocol: 0,
            };
            let check = |io| async move { is_own(&io, &advertised, bound.parse().unwrap()).await };
            assert_eq!(real::run(check).unwrap(), expected, "{host}, {bound}");
        }
    }
}
