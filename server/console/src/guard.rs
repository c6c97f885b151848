//! Keeps other web sites away from the console: checks of `Host`, `Origin` and `Sec-Fetch-Site`,
//! and the response headers that confine a page.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderValue, header};

use super::error::ApiError;

/// Trusted Types without a policy make the browser reject `innerHTML` and its relatives.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
    img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
    frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

const RESPONSE_HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", CONTENT_SECURITY_POLICY),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) fn add_response_headers(headers: &mut HeaderMap) {
    for (name, value) in RESPONSE_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
}

/// The `Host` values that the console serves. A foreign name means DNS rebinding: another site has
/// pointed its name at this address. The port is not compared, because a tunnel changes it.
#[derive(Debug)]
pub(super) struct HostPolicy {
    is_loopback: bool,
    listen_host: String,
    allowed: Vec<String>,
}

impl HostPolicy {
    pub(super) fn new(bound: IpAddr, listen_host: &str, allowed: Vec<String>) -> Self {
        Self {
            is_loopback: bound.is_loopback(),
            listen_host: listen_host.to_owned(),
            allowed,
        }
    }

    /// Whether other machines can reach the console, directly or through a proxy.
    pub(super) fn is_exposed(&self) -> bool {
        !self.is_loopback || !self.allowed.is_empty()
    }

    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), ApiError> {
        let name = single(headers, "host").and_then(host_name);
        match name.is_some_and(|name| self.accepts(name)) {
            true => Ok(()),
            false => Err(ApiError::forbidden(
                "the Host header does not name this console; see `ottla console --allow-host`",
            )),
        }
    }

    fn accepts(&self, name: &str) -> bool {
        let known = ["localhost", &self.listen_host].into_iter();
        let mut known = known.chain(self.allowed.iter().map(String::as_str));
        // An IP address cannot be rebound.
        let is_own = |ip: IpAddr| ip.is_loopback() || !self.is_loopback;
        known.any(|it| it.eq_ignore_ascii_case(name)) || name.parse().is_ok_and(is_own)
    }
}

/// Validates a value of `--allow-host`.
pub(super) fn parse_host_name(text: &str) -> Result<String, &'static str> {
    let is_valid = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    match !text.is_empty() && text.chars().all(is_valid) {
        true => Ok(text.to_owned()),
        false => Err("expected a host name without scheme or port"),
    }
}

/// The name in `name[:port]` or `[address][:port]`.
fn host_name(host: &str) -> Option<&str> {
    let (name, port) = match host.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => host.split_at(host.find(':').unwrap_or(host.len())),
    };
    (port.is_empty() || port.strip_prefix(':')?.parse::<u16>().is_ok()).then_some(name)
}

/// The value of a header that occurs exactly once.
fn single<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    let first = values.next()?.to_str().ok();
    first.filter(|_| values.next().is_none())
}

/// Accepts an API request only from the console's own page, or from a program that is not a
/// browser. Another port of the same host counts as another site.
pub(super) fn check_same_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    let is_absent_or = |name: &str, is_valid: &dyn Fn(&str) -> bool| {
        !headers.contains_key(name) || single(headers, name).is_some_and(is_valid)
    };
    let is_own_origin = |origin: &str| {
        let authority = origin.strip_prefix("http://");
        let authority = authority.or(origin.strip_prefix("https://"));
        let pair = authority.zip(single(headers, "host"));
        pair.is_some_and(|(authority, host)| authority.eq_ignore_ascii_case(host))
    };
    if !is_absent_or("sec-fetch-site", &|site| site == "same-origin")
        || !is_absent_or("origin", &is_own_origin)
    {
        return Err(ApiError::forbidden("cross-site requests are rejected"));
    }
    // No browser sends this type to another origin without a CORS preflight, which fails here.
    let media_type = single(headers, "content-type").and_then(|it| it.split(';').next());
    match media_type.is_some_and(|it| it.trim().eq_ignore_ascii_case("application/json")) {
        true => Ok(()),
        false => Err(ApiError::forbidden("Content-Type must be application/json")),
    }
}

/// Whether the browser reached the console through a TLS proxy.
pub(super) fn is_https(headers: &HeaderMap) -> bool {
    single(headers, header::ORIGIN.as_str()).is_some_and(|it| it.starts_with("https://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(policy: &HostPolicy, host: &'static str) -> bool {
        let headers = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(host))]);
        policy.check(&headers).is_ok()
    }

    #[test]
    fn loopback_console_accepts_only_loopback_hosts() {
        let policy = HostPolicy::new([127, 0, 0, 1].into(), "127.0.0.1", Vec::new());
        assert!(!policy.is_exposed());
        for host in ["localhost", "LOCALHOST:1", "127.0.0.1:9080", "[::1]:9080"] {
            assert!(accepts(&policy, host), "{host}");
        }
        for host in [
            "",
            "example.com",
            "localhost.example.com",
            "127.0.0.1.example.com:9080",
            "localhost:80@example.com",
            "[::1]example.com",
            "192.0.2.1:9080",
        ] {
            assert!(!accepts(&policy, host), "{host}");
        }
        assert!(policy.check(&HeaderMap::new()).is_err());
    }

    #[test]
    fn wildcard_console_is_exposed_and_accepts_addresses_but_no_foreign_names() {
        let policy = HostPolicy::new([0, 0, 0, 0].into(), "0.0.0.0", Vec::new());
        assert!(policy.is_exposed());
        assert!(accepts(&policy, "192.0.2.1:9080"));
        assert!(!accepts(&policy, "example.com:9080"));
    }

    #[test]
    fn loopback_console_with_a_proxy_name_is_exposed() {
        let allowed = vec!["console.example.com".to_owned()];
        let policy = HostPolicy::new([127, 0, 0, 1].into(), "127.0.0.1", allowed);
        assert!(policy.is_exposed());
        assert!(accepts(&policy, "console.example.com"));
        assert!(!accepts(&policy, "example.com"));
    }
}
