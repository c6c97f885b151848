//! Measures what authorization and TLS cost a release build.
//!
//! callgrind counts the instructions of the whole broker while it serves produce requests, without
//! an authorizer and with one. Memory is the growth of the broker's anonymous resident pages.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::Path,
    process::{Command, Stdio},
};

use super::{Counts, Unit, install};
use crate::{
    broker::{self, Broker},
    paths::InteropPaths,
    process::{self, Failure, cargo, root},
};

const TOPIC: &str = "counted";
/// Timers and idle threads add instructions to a round, so the cheapest round counts.
const ROUNDS: usize = 20;
const REQUESTS: usize = 100;
const ACLS: usize = 10_000;
const CONNECTIONS: usize = 500;

/// The share of a produce request's instructions that authorization may add.
const AUTHORIZATION_SHARE_MAX: f64 = 0.05;
const IDLE_TLS_BYTES_MAX: f64 = 65_536.0;

const AUTHORIZER: [&str; 2] = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found=true",
];

/// Opens connections, completes a request on each, and keeps them until its input ends.
const IDLE_CLIENTS: &str = r"
import socket, ssl, sys
context = ssl.create_default_context(cafile=sys.argv[1])
context.verify_flags &= ~ssl.VERIFY_X509_STRICT
connections = []
for _ in range(2):
    for _ in range(int(sys.argv[3])):
        plain = socket.create_connection(('127.0.0.1', int(sys.argv[2])))
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connections.append(context.wrap_socket(plain, server_hostname='localhost'))
        request = bytes.fromhex('001200000000000fffff') + bytes(100_000)
        connections[-1].sendall(len(request).to_bytes(4, 'big') + request)
        connections[-1].recv(4096)
    print(flush=True)
    sys.stdin.readline()
";

pub(super) fn count() -> Result<Counts, Failure> {
    install(&[("valgrind", "valgrind"), ("python3", "python3")])?;
    process::run(cargo().args(["build", "--quiet", "--release"]))?;
    let paths = InteropPaths::new()?;
    let (open, authorized) = (instructions(&paths, false)?, instructions(&paths, true)?);
    let (share, idle) = (authorized / open - 1.0, idle_tls_bytes(&paths)?);
    if share > AUTHORIZATION_SHARE_MAX || idle > IDLE_TLS_BYTES_MAX {
        return Err(Failure::Found(format!(
            "authorization raises a produce request from {open:.0} to {authorized:.0} instructions \
             (limit: 5 %); an idle TLS connection takes {idle:.0} bytes (limit: 64 KiB)"
        )));
    }
    let counts = [
        (
            "produce request, no authorizer",
            Unit::BrokerInstructions,
            open,
        ),
        (
            "produce request, 10,000 ACLs",
            Unit::BrokerInstructions,
            authorized,
        ),
        ("idle TLS connection", Unit::ResidentBytes, idle),
    ];
    Ok(counts
        .into_iter()
        .map(|(what, unit, count)| ((what.to_owned(), unit), count))
        .collect())
}

fn failed(error: io::Error) -> Failure {
    Failure::Found(format!("the broker cannot be measured: {error}"))
}

fn instructions(paths: &InteropPaths, has_authorizer: bool) -> Result<f64, Failure> {
    let profile = paths.installed().join("callgrind.out");
    // On one processor the broker has one worker thread, which never looks for work to steal.
    let wrapper = [
        "taskset".to_owned(),
        "--cpu-list".to_owned(),
        first_processor()?,
        "valgrind".to_owned(),
        "--tool=callgrind".to_owned(),
        "--instr-atstart=no".to_owned(),
        format!("--callgrind-out-file={}", profile.display()),
    ];
    let settings = AUTHORIZER.iter().filter(|_| has_authorizer);
    let broker = Broker::start_with(
        paths,
        &wrapper,
        "PLAINTEXT",
        settings.map(|it| (*it).to_owned()).collect(),
    )?;
    let tool = |words: &str| {
        let mut tool = broker::program();
        tool.args(words.split(' '))
            .args(["--bootstrap-server", &broker.address]);
        process::run(tool.stdout(Stdio::null()))
    };
    tool(&format!("topic create {TOPIC} --partitions 1"))?;
    if has_authorizer {
        // One prefix protects the topic. The others share its first letters.
        for part in 0..10 {
            let names = (part * ACLS / 10..(part + 1) * ACLS / 10).map(|n| match n {
                0 => "--topic count".to_owned(),
                n => format!("--topic count{n}"),
            });
            let names = names.collect::<Vec<_>>().join(" ");
            tool(&format!(
                "acl create --allow-principal ANONYMOUS --operation Write --resource-pattern-type prefixed {names}"
            ))?;
        }
    }
    let mut stream = TcpStream::connect(&broker.address).map_err(failed)?;
    stream.set_nodelay(true).map_err(failed)?;
    let control = |words: &[&str]| {
        let mut vgdb = Command::new("vgdb");
        process::output(
            vgdb.arg(format!("--pid={}", broker.pid()))
                .args(words)
                .stdin(Stdio::null()),
        )
    };
    control(&["instrumentation", "on"])?;
    for _ in 0..ROUNDS {
        control(&["zero"])?;
        produce(&mut stream, REQUESTS).map_err(failed)?;
        control(&["dump"])?;
    }
    broker.stop().map_err(Failure::Found)?;
    (1..=ROUNDS).try_fold(f64::MAX, |least, round| {
        let total = field(&profile.with_extension(format!("out.{round}")), "totals:")?;
        Ok(least.min(total / REQUESTS as f64))
    })
}

/// The lowest processor that this process may use.
fn first_processor() -> Result<String, Failure> {
    let status = fs::read_to_string("/proc/self/status").map_err(failed)?;
    let list = status
        .lines()
        .find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let first = list.and_then(|list| list.trim().split([',', '-']).next());
    Ok(first.unwrap_or("0").to_owned())
}

/// The number after `name` in a file.
fn field(file: &Path, name: &str) -> Result<f64, Failure> {
    let text = fs::read_to_string(file).map_err(failed)?;
    let rest = text.lines().find_map(|line| line.strip_prefix(name));
    let number = rest.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    number.ok_or_else(|| Failure::Found(format!("{} lacks {name}", file.display())))
}

/// Sends one record of 100 bytes at a time, with `acks=1`.
fn produce(stream: &mut TcpStream, requests: usize) -> io::Result<()> {
    let request = produce_request();
    for _ in 0..requests {
        stream.write_all(&request)?;
        let mut response = [0; 44 + TOPIC.len()];
        stream.read_exact(&mut response)?;
        if response[22 + TOPIC.len()..][..2] != [0, 0] {
            return Err(io::Error::other(format!("Produce failed: {response:?}")));
        }
    }
    Ok(())
}

/// A frame with a Produce request of version 3.
fn produce_request() -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes(), bytes].concat();
    // Varints: the record's 107 bytes, no key, and the value's 100 bytes.
    let record = [&[0xd6, 1, 0, 0, 0, 1, 0xc8, 1][..], &[b'x'; 100], &[0]].concat();
    // No attributes, timestamps or producer, and one record.
    let checked = [&[0; 6][..], &[0xff; 30], &[0, 0, 0, 1], &record].concat();
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    let crc = !checked
        .iter()
        .fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift));
    let batch = [
        &[0xff, 0xff, 0xff, 0xff, 2][..],
        &crc.to_be_bytes(),
        &checked,
    ]
    .concat();
    let parts: [&[u8]; 6] = [
        // The API, version and correlation id; no client id and no transactional id.
        &[0, 0, 0, 3, 0, 0, 0, 1, 0xff, 0xff, 0xff, 0xff],
        // acks, the timeout, and one topic.
        &[0, 1, 0, 0, 0xff, 0, 0, 0, 0, 1],
        &(TOPIC.len() as u16).to_be_bytes(),
        TOPIC.as_bytes(),
        &[0, 0, 0, 1, 0, 0, 0, 0],
        &sized(&[&[0; 8][..], &sized(&batch)].concat()),
    ];
    sized(&parts.concat())
}

fn idle_tls_bytes(paths: &InteropPaths) -> Result<f64, Failure> {
    let (stores, address) = (
        root().join("io/tests/stores"),
        broker::address().map_err(failed)?,
    );
    let settings = vec![
        format!(
            "ssl.keystore.location={}",
            stores.join("openssl.p12").display()
        ),
        "ssl.keystore.password=secret".to_owned(),
    ];
    let broker = Broker::start_with(paths, &[], &format!("SSL://{address},PLAINTEXT"), settings)?;
    let mut clients = Command::new("python3")
        .args(["-c", IDLE_CLIENTS])
        .arg(stores.join("ca.pem"))
        .args([
            address.rsplit(':').next().unwrap_or_default(),
            &CONNECTIONS.to_string(),
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let mut resident = Vec::new();
    if let (Some(input), Some(output)) = (&mut clients.stdin, &mut clients.stdout) {
        for _ in 0..2 {
            output.read_exact(&mut [0]).map_err(failed)?;
            let status = format!("/proc/{}/status", broker.pid());
            resident.push(field(status.as_ref(), "RssAnon:")? * 1024.0);
            input.write_all(b"\n").map_err(failed)?;
        }
    }
    clients.wait().map_err(failed)?;
    broker.stop().map_err(Failure::Found)?;
    Ok((resident[1] - resident[0]) / CONNECTIONS as f64)
}
