//! `cargo xtask interop`: a release build driven by clients and tools that nobody here wrote.
//!
//! Everything is installed by package name with the ordinary clients (apt-get, pip, npm, go, mvn),
//! into `target/interop/`. Each suite is a program under `xtask/interop/` that takes the broker's
//! address and prints `ok NAME` or `FAILED NAME: why` a check; the same programs run against Apache
//! Kafka with `--against ADDRESS`, which is how they were made. The suites that start and stop brokers
//! of their own (`kafka-dir`, `configs`, `cluster`, `takeover`, `kills`) take the binary instead,
//! and have nothing to do there; `wire` and `picture` need no broker.

#![allow(
    clippy::print_stdout,
    reason = "the checks' lines are the command's output"
)]

mod clocks;
mod jobs;
mod picture;

use std::{
    env, fmt, fs,
    io::{BufRead, BufReader},
    panic::resume_unwind,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    thread,
};

use crate::{
    process::{Failure, apt_get, cargo, root, run},
    sim,
    test::all_but_the_loaders,
};
use clocks::Clocks;

const USAGE: &str = "usage: cargo xtask interop [--against ADDRESS | --install] [SUITE...]
suites: python, franz, sarama, js, java, tools, quickstart, wire, kafka-dir, configs, cluster, takeover, kills, picture, hadoop";

const SUITES: [&str; 15] = [
    "python", "franz", "sarama", "js", "java", "tools", QUICKSTART, HADOOP, WIRE, KAFKA_DIR,
    CONFIGS, CLUSTER, TAKEOVER, KILLS, PICTURE,
];

/// Topics loaded into a real HDFS.
const HADOOP: &str = "hadoop";

/// Pages of the simulator in a browser.
const PICTURE: &str = "picture";

/// The message tables against Kafka's schemas, and the codecs against Kafka's own classes.
const WIRE: &str = "wire";

/// Data directories that Ottla and Apache Kafka take from each other.
const KAFKA_DIR: &str = "kafka-dir";
/// The same configuration requests to Ottla and to Apache Kafka.
const CONFIGS: &str = "configs";
/// What README.md and docs/ show, in every language.
const QUICKSTART: &str = "quickstart";
/// Three nodes under Kafka's scripts and a steady load.
const CLUSTER: &str = "cluster";
/// A cluster of Apache Kafka's that becomes one of Ottla's, node by node.
const TAKEOVER: &str = "takeover";
/// The broker killed in the middle of load, and without room on its disk.
const KILLS: &str = "kills";

/// Installs, builds, starts brokers and runs the suites.
pub(crate) fn interop(arguments: &[String]) -> Result<(), Failure> {
    let Wanted {
        against,
        only_install,
        suites,
    } = parse(arguments)?;
    let place = Place::new()?;
    if only_install {
        return place.install(&suites);
    }
    let needs_broker = suites.iter().any(|suite| ![WIRE, PICTURE].contains(suite));
    let builds_broker = needs_broker && against.is_none();
    let runs_pages = against.is_none() && suites.contains(&QUICKSTART);
    let builds_loader = runs_pages || suites.contains(&HADOOP);
    let mut installs = suites.clone();
    if runs_pages {
        // README.md shows kcat.
        installs.push("tools");
    }
    // One waits for the network, the other for the processors.
    thread::scope(|scope| {
        let built = scope.spawn(|| build(builds_broker, builds_loader, runs_pages));
        let installed = place.install(&installs);
        built.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        installed
    })?;
    let mut tally = Tally::default();
    if suites.contains(&WIRE) {
        place.wire(&mut tally)?;
    }
    if suites.contains(&PICTURE) {
        place.picture(&mut tally)?;
    }
    let jobs = jobs::of(&suites, against.is_some());
    place.run_jobs(&jobs, against.as_deref(), &mut tally)?;
    println!("{} passed, {} failed", tally.passed, tally.failed);
    if tally.failed == 0 {
        Ok(())
    } else {
        Err(Failure::Found("interop found differences".into()))
    }
}

/// What makes a KDC's principals. Who is not root may have no such folder in the search path.
const KDC_TOOL: &str = "/usr/sbin/kadmin.local";

/// How often the broker is killed: a minute and a half on two cores.
const KILL_COUNT: &str = "40";
/// How often a loader is killed, if the environment does not say it (`KILLS`): a minute in all.
const LOADER_KILL_COUNT: &str = "60";

/// The tests of the broker as a process (`server/tests/process`) that are worth the release build.
fn kills(binary: &Path, tally: &mut Tally) {
    tally.say(format_args!("-- {KILLS}"));
    let checks = [
        ("process", "kills_under_load_lose_and_duplicate_nothing"),
        (
            "privileged",
            "full_disk_refuses_produce_serves_reads_and_goes_on_when_there_is_room",
        ),
    ];
    for (target, name) in checks {
        let output = all_but_the_loaders()
            .args(["--test", target, name, "--", "--nocapture"])
            .env("OTTLA_BINARY", binary)
            .env("OTTLA_KILLS", KILL_COUNT)
            .output();
        let outcome = match output {
            Err(error) => Err(error.to_string()),
            Ok(output) => {
                let told = String::from_utf8_lossy(&output.stdout).into_owned();
                let errors = String::from_utf8_lossy(&output.stderr);
                if told.contains(" 1 ignored") {
                    tally.say(format_args!("ignored {name}: it needs root"));
                    continue;
                }
                // A filter that fits no test succeeds as well.
                if output.status.success() && told.contains("1 passed") {
                    Ok(())
                } else {
                    Err(format!("{told}{errors}"))
                }
            }
        };
        tally.count(name, outcome);
    }
}

/// Builds what is tried. The loader not as a release, which takes four minutes more: speed is for `cargo xtask bench`.
///
/// Both at once, each in its profile's folder: half of a broker's release build is one unit, which keeps one processor busy.
fn build(broker: bool, loader: bool, simulator: bool) -> Result<(), Failure> {
    let build = |wanted: bool, words: &[&str]| match wanted {
        true => run(cargo().arg("build").args(words)),
        false => Ok(()),
    };
    thread::scope(|scope| {
        let broker = scope.spawn(|| build(broker, &["--release", "--package", "ottla"]));
        let loader = build(loader, &["--package", "ottla-load"]);
        let simulator = match simulator {
            true => sim::build().map(drop),
            false => Ok(()),
        };
        broker.join().unwrap_or_else(|panic| resume_unwind(panic))?;
        loader.and(simulator)
    })
}

/// Runs the own tests of `ottla-load`.
fn loader(tally: &mut Tally) -> Result<(), Failure> {
    tally.say("-- ottla-load");
    let tests = cargo().args(["test", "--package", "ottla-load"]).output();
    let tests = tests.map_err(|error| Failure::Start("ottla-load".into(), error))?;
    tally.count("the_loaders_own_tests_pass", judged(&tests));
    Ok(())
}

/// What the arguments ask for.
struct Wanted {
    against: Option<String>,
    only_install: bool,
    suites: Vec<&'static str>,
}

fn parse(arguments: &[String]) -> Result<Wanted, Failure> {
    let mut wanted = Wanted {
        against: None,
        only_install: false,
        suites: Vec::new(),
    };
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--against" => {
                wanted.against = Some(arguments.next().ok_or(Failure::Usage(USAGE))?.clone());
            }
            "--install" => wanted.only_install = true,
            name => {
                let known = SUITES.iter().find(|suite| **suite == name);
                wanted.suites.push(*known.ok_or(Failure::Usage(USAGE))?);
            }
        }
    }
    if wanted.suites.is_empty() {
        wanted.suites = SUITES.to_vec();
    }
    Ok(wanted)
}

/// A program's own word: whether it succeeded, and what it said if it did not.
fn judged(output: &Output) -> Result<(), String> {
    if output.status.success() {
        return Ok(());
    }
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    Err(text(&output.stdout) + &text(&output.stderr))
}

#[derive(Default)]
struct Tally {
    passed: u32,
    failed: u32,
    /// What is to be said later, as somebody else speaks.
    held: Option<String>,
}

impl Tally {
    fn say(&mut self, line: impl fmt::Display) {
        match &mut self.held {
            Some(held) => held.extend([line.to_string(), "\n".to_owned()]),
            None => println!("{line}"),
        }
    }

    /// Says what another held, and adds it.
    fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        if let Some(held) = other.held {
            self.say(held.trim_end());
        }
    }

    fn count(&mut self, name: &str, outcome: Result<(), String>) {
        match outcome {
            Ok(()) => {
                self.passed += 1;
                self.say(format_args!("ok {name}"));
            }
            Err(why) => {
                self.failed += 1;
                self.say(format_args!("FAILED {name}: {why}"));
            }
        }
    }
}

/// Where the clients are and where they are installed.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    sources: PathBuf,
    installed: PathBuf,
}

impl Place {
    pub(crate) fn new() -> Result<Self, Failure> {
        let installed = root().join("target/interop");
        fs::create_dir_all(&installed)
            .map_err(|error| Failure::Start(installed.display().to_string(), error))?;
        Ok(Self {
            sources: root().join("xtask/interop"),
            installed,
        })
    }

    pub(crate) fn install(&self, suites: &[&str]) -> Result<(), Failure> {
        let wants = |suite: &str| suites.contains(&suite);
        if (wants("tools") || wants(KAFKA_DIR)) && Command::new("kcat").arg("-V").output().is_err()
        {
            apt_get(&["kcat"])?;
        }
        if wants(HADOOP) && !Path::new(KDC_TOOL).exists() {
            // It brings the KDC, and that the clients.
            apt_get(&["krb5-admin-server"])?;
        }
        if wants("python")
            || wants(QUICKSTART)
            || wants(CLUSTER)
            || wants(TAKEOVER)
            || wants(HADOOP)
        {
            let venv = self.installed.join("venv");
            if !venv.join("bin/pip").exists() {
                run(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;
            }
            // What is there already is not asked for again.
            let mut pip = Command::new(venv.join("bin/pip"));
            pip.args(["install", "-q", "confluent-kafka"]);
            if wants(HADOOP) {
                pip.args([
                    "pyarrow",
                    "fastavro",
                    "backports.zstd",
                    "moto[server]",
                    "pyiceberg",
                ]);
            }
            run(&mut pip)?;
            if wants(HADOOP) {
                for tool in ["python/hdfs.py", "python/spark.py"] {
                    let tool = self.sources.join(tool);
                    run(Command::new(venv.join("bin/python"))
                        .arg(tool)
                        .arg("install"))?;
                }
            }
        }
        if wants("franz") || wants("sarama") {
            let go = self.sources.join("go");
            run(Command::new("go")
                .current_dir(go)
                .args(["build", "-o"])
                .arg(&self.installed)
                .args(["./franz", "./sarama"]))?;
        }
        if wants("js") || wants(QUICKSTART) {
            let js = self.sources.join("js");
            run(Command::new("npm").current_dir(js).args([
                "ci",
                "--silent",
                "--no-audit",
                "--no-fund",
            ]))?;
        }
        if wants(PICTURE) {
            self.install_browser()?;
        }
        if wants("java")
            || wants(QUICKSTART)
            || wants("tools")
            || wants(WIRE)
            || wants(KAFKA_DIR)
            || wants(CONFIGS)
            || wants(CLUSTER)
            || wants(TAKEOVER)
        {
            run(Command::new(self.sources.join("kafka")).arg("install"))?;
        }
        Ok(())
    }

    /// Where brokers keep their data and clients that were built lie.
    pub(crate) fn installed(&self) -> &Path {
        &self.installed
    }

    /// Where the clients' own sources lie.
    pub(crate) fn sources(&self) -> &Path {
        &self.sources
    }

    /// The script that runs Kafka's tools.
    pub(crate) fn kafka(&self) -> PathBuf {
        self.sources.join("kafka")
    }

    /// The tables and codecs beside what lies in Kafka's jars.
    fn wire(&self, tally: &mut Tally) -> Result<(), Failure> {
        tally.say(format_args!("-- {WIRE}"));
        let failed = |error| Failure::Start(WIRE.into(), error);
        let told = Command::new(self.kafka()).arg("libs").output();
        let told = told.map_err(failed)?;
        let libs = String::from_utf8_lossy(&told.stdout).trim().to_owned();
        let compared = Command::new("python3")
            .arg(self.sources.join("python/schemas.py"))
            .arg(&libs)
            .arg(root().join("core/wire/schema"))
            .output()
            .map_err(failed)?;
        tally.count("every_field_of_every_message_is_kafkas", judged(&compared));
        let written = all_but_the_loaders()
            .args(["--lib", "kafka_reads_and_writes_the_same_bytes"])
            .args(["--", "--ignored"])
            .env("KAFKA_LIBS", &libs)
            .output()
            .map_err(failed)?;
        // A filter that fits no test succeeds as well.
        let ran = String::from_utf8_lossy(&written.stdout).contains("1 passed");
        let outcome = match judged(&written) {
            Ok(()) if !ran => Err("the test did not run".to_owned()),
            outcome => outcome,
        };
        tally.count("kafkas_classes_read_and_write_the_same_bytes", outcome);
        Ok(())
    }

    fn command(&self, suite: &str, address: &str, data: Option<&Path>) -> Command {
        let mut command = match suite {
            "python" | CLUSTER | TAKEOVER | HADOOP => {
                let mut command = Command::new(self.installed.join("venv/bin/python"));
                let file = if suite == "python" { "clients" } else { suite };
                command.arg(self.sources.join(format!("python/{file}.py")));
                command
            }
            "js" => {
                let mut command = Command::new("node");
                command.arg(self.sources.join("js/clients.js"));
                command
            }
            "java" => {
                let source = self.sources.join("java/Clients.java");
                let mut command = Command::new(self.sources.join("kafka"));
                command
                    .arg("java")
                    .arg(&source)
                    .env("CLIENTS_SOURCE", &source);
                command
            }
            "tools" => {
                let mut command = Command::new("python3");
                command.arg(self.sources.join("python/tools.py"));
                command
            }
            QUICKSTART | KAFKA_DIR | CONFIGS => {
                let mut command = Command::new("python3");
                let file = format!("python/{}.py", suite.replace('-', "_"));
                command.arg(self.sources.join(file));
                command
            }
            go => Command::new(self.installed.join(go)),
        };
        command.arg(address);
        if let (Some(data), "tools" | KAFKA_DIR | CONFIGS | CLUSTER | TAKEOVER) = (data, suite) {
            command.arg(data);
        }
        if suite == QUICKSTART && data.is_some() {
            // What is asked elsewhere may be another build, for which nothing is built here.
            command.arg("all");
        }
        if suite == HADOOP {
            let loader = root().join("target/debug/ottla-load");
            command.arg(loader).arg(self.installed.join(HADOOP));
            if env::var_os("KILLS").is_none() {
                command.env("KILLS", LOADER_KILL_COUNT);
            }
            if data.is_some() {
                // It was built for this.
                command.env("OTTLA", root().join("target/release/ottla"));
            }
        }
        command
    }

    fn run_suites(
        &self,
        suites: &[&str],
        address: &str,
        data: Option<&Path>,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        for suite in suites {
            tally.say(format_args!("-- {suite}"));
            self.count(suite, || self.command(suite, address, data), tally)?;
        }
        Ok(())
    }

    /// Runs a suite and adds up what it found; once more if the machine's clock was set meanwhile and something
    /// failed.
    fn count(
        &self,
        suite: &str,
        program: impl Fn() -> Command,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let clocks = Clocks::read();
        let before = (tally.passed, tally.failed);
        self.watch(suite, program(), tally)?;
        if tally.failed > before.1 && clocks.were_set() {
            tally.say(format_args!(
                "-- {suite} again: this machine's clock was set while it ran"
            ));
            (tally.passed, tally.failed) = before;
            self.watch(suite, program(), tally)?;
        }
        Ok(())
    }

    /// Runs a suite's program, and counts its lines. A failure says how long its check took, by both clocks.
    fn watch(&self, suite: &str, mut program: Command, tally: &mut Tally) -> Result<(), Failure> {
        let failed = |error| Failure::Start(suite.to_owned(), error);
        let log = self.installed.join(format!("{suite}.err"));
        let errors =
            fs::File::create(&log).map_err(|e| Failure::Start(log.display().to_string(), e))?;
        let mut child = program
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(errors)
            .spawn()
            .map_err(failed)?;
        let whole = Clocks::read();
        let (before, mut clocks) = ((tally.passed, tally.failed), Clocks::read());
        let lines = child.stdout.take().ok_or(Failure::Usage(USAGE))?;
        for line in BufReader::new(lines).lines() {
            let line = line.map_err(failed)?;
            tally.say(&line);
            if line.starts_with("FAILED ") {
                tally.failed += 1;
                tally.say(format_args!("  it took {clocks}"));
            } else if line.starts_with("ok ") {
                tally.passed += 1;
            } else {
                continue;
            }
            clocks = Clocks::read();
        }
        let ended = child.wait().is_ok_and(|status| status.success());
        let said_nothing = (tally.passed, tally.failed) == before;
        if said_nothing || (!ended && tally.failed == before.1) {
            tally.count(
                suite,
                Err(format!("the suite itself failed: see {}", log.display())),
            );
        }
        tally.say(format_args!("-- {suite} took {whole}"));
        Ok(())
    }
}
