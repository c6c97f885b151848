//! The hosts and processes of one real run. It performs the injector's actions, and restarts
//! servers that exit.

use std::{
    fs,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{Command, ExitStatus},
    time::{Duration, Instant},
};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    START_TIMEOUT, Tools,
    backend::{self, Backend, Layout},
    child::Child,
    clients::Programs,
    file_error,
    injector::Action,
    network::Links,
    plan::Ending,
    simulator::{Config, Scenario},
};
use crate::{
    broker,
    chaos::node::Address,
    host::{Host, Lan},
    process::Failure,
};

/// Timeout for a clean shutdown. It allows for a busy machine.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a server that has exited by itself stays down.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Timeout for a command that a fault needs. Other faults wait meanwhile.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
enum State {
    #[default]
    Down,
    Running(Child),
    Paused(Child),
    /// A server is shutting down, or a client is completing its work.
    Stopping(Child, Instant),
    /// A server has exited by itself, and restarts at this time.
    Crashed(Instant),
}

impl State {
    fn child(&mut self) -> Option<&mut Child> {
        match self {
            Self::Running(child) | Self::Paused(child) | Self::Stopping(child, _) => Some(child),
            Self::Down | Self::Crashed(_) => None,
        }
    }
}

pub(super) struct Testbed<'a> {
    /// The process of each node. This field comes first, so that they end before their hosts.
    states: Vec<State>,
    lan: Option<Lan>,
    links: Links,
    scenario: &'a Scenario,
    backend: &'a Backend,
    tools: &'a Tools,
    dir: &'a Path,
    layout: Layout<'a>,
    settings: Vec<Config>,
    pub(super) programs: Programs<'a>,
    /// The servers that exited by themselves, or did not shut down cleanly.
    pub(super) server_failures: Vec<String>,
}

impl<'a> Testbed<'a> {
    /// Creates the hosts if the machine can have them, and formats the servers' disks.
    pub(super) fn new(
        scenario: &'a Scenario,
        backend: &'a Backend,
        tools: &'a Tools,
        dir: &'a Path,
    ) -> Result<Self, Failure> {
        let servers = scenario.servers.iter();
        let dirs: Vec<PathBuf> = servers.map(|server| dir.join(&server.name)).collect();
        for dir in &dirs {
            fs::create_dir_all(dir).map_err(file_error(dir))?;
        }
        let failed = || Failure::Found("cannot create a host for each node".to_owned());
        let lan = || Lan::with_diskless(&dirs, scenario.clients.len()).ok_or_else(failed);
        let lan = tools.has_hosts.then(lan).transpose()?;
        let addresses = (0..dirs.len()).map(|node| address(lan.as_ref(), node));
        let layout = Layout {
            scenario,
            addresses: addresses.collect::<Result<_, _>>()?,
        };
        let settings = dirs.iter().enumerate();
        let settings = settings.map(|(node, dir)| layout.settings(node, &dir.join("disk/data")));
        let nodes = scenario.node_names().len();
        let testbed = Self {
            states: (0..nodes).map(|_| State::Down).collect(),
            lan,
            links: Links::default(),
            scenario,
            backend,
            tools,
            dir,
            settings: settings.collect(),
            programs: Programs::new(&tools.paths, scenario, layout.bootstrap(), dir),
            layout,
            server_failures: Vec::new(),
        };
        (0..dirs.len()).try_for_each(|node| testbed.format(node, false))?;
        Ok(testbed)
    }

    fn host(&self, node: usize) -> Option<&Host> {
        self.lan.as_ref().map(|lan| &lan.nodes[node])
    }

    /// The host of the operator, which no fault affects.
    pub(super) fn operator_host(&self) -> Option<&Host> {
        self.lan.as_ref().map(|lan| &lan.clients)
    }

    fn is_server(&self, node: usize) -> bool {
        node < self.scenario.servers.len()
    }

    fn name(&self, node: usize) -> &'a str {
        self.scenario.node_names()[node]
    }

    fn log(&self, node: usize) -> PathBuf {
        self.programs.file(self.name(node), "log")
    }

    fn write_properties(&self, node: usize) -> Result<PathBuf, Failure> {
        let file = self.programs.file(self.name(node), "properties");
        fs::write(&file, backend::properties(&self.settings[node])).map_err(file_error(&file))?;
        Ok(file)
    }

    /// Runs a command for a server to its end.
    fn run(&self, node: usize, what: &str, command: &mut Command) -> Result<(), Failure> {
        let (name, log) = (self.name(node), self.log(node));
        match Child::spawn(command, &log, None)?.wait(START_TIMEOUT) {
            Some(status) if status.success() => Ok(()),
            _ => Err(Failure::Found(format!(
                "cannot {what} the disk of {name}: see {}",
                log.display()
            ))),
        }
    }

    fn format(&self, node: usize, is_replacement: bool) -> Result<(), Failure> {
        let (host, data) = (
            self.host(node),
            self.dir.join(self.name(node)).join("disk/data"),
        );
        self.run(
            node,
            "wipe",
            Host::command_on(host, "rm").arg("-rf").arg(&data),
        )?;
        let mut format = self.backend.format(host, &self.write_properties(node)?);
        format.args(self.layout.format_options(node, is_replacement));
        self.run(node, "format", &mut format)?;
        // Kafka's format tool does not sync all its files, and no broker starts without them.
        match host {
            Some(host) => self.run(node, "sync", host.command("sync").arg("-f").arg(data)),
            None => Ok(()),
        }
    }

    pub(super) fn start(&mut self, node: usize) -> Result<(), Failure> {
        let host = self.lan.as_ref().map(|lan| &lan.nodes[node]);
        let child = match node.checked_sub(self.scenario.servers.len()) {
            Some(client) => self.programs.start(client, host)?,
            None => {
                let mut command = self.backend.server(host, &self.write_properties(node)?);
                Child::spawn(&mut command, &self.log(node), None)?
            }
        };
        self.states[node] = State::Running(child);
        Ok(())
    }

    fn signal(&mut self, node: usize, signal: Signal) {
        if let Some(child) = self.states[node].child() {
            child.signal(signal);
        }
    }

    /// Performs the actions of one step, and changes the network to `links`.
    pub(super) fn apply(
        &mut self,
        actions: &[(usize, Action)],
        links: &Links,
    ) -> Result<(), Failure> {
        // Power fails first, and on all nodes at once. Otherwise a broker could still sync or
        // replicate what it has acknowledged. The processes die once their hosts are silent.
        let loses_power = |(_, action): &&(_, Action)| *action == Action::End(Ending::PowerLoss);
        let dark: Vec<usize> = actions.iter().filter(loses_power).map(|it| it.0).collect();
        dark.iter()
            .for_each(|node| self.signal(*node, Signal::STOP));
        let mut hosts = dark.iter().filter_map(|node| self.host(*node));
        hosts.try_for_each(Host::cut_power)?;
        self.set_links(links)?;
        let mut actions = actions.iter();
        actions.try_for_each(|(node, action)| self.perform(*node, action))
    }

    fn perform(&mut self, node: usize, action: &Action) -> Result<(), Failure> {
        match action {
            Action::End(ending) => self.end(node, ending)?,
            Action::Start => self.start(node)?,
            Action::Pause | Action::Resume => {
                let pauses = *action == Action::Pause;
                self.signal(node, if pauses { Signal::STOP } else { Signal::CONT });
                self.states[node] = match std::mem::take(&mut self.states[node]) {
                    State::Running(child) if pauses => State::Paused(child),
                    State::Paused(child) if !pauses => State::Running(child),
                    state => state,
                };
            }
            Action::Reset => self.destroy_sockets(node),
            Action::HalfOpen => {
                let (before, mut silent) = (self.links.clone(), self.links.clone());
                silent.silence(node, self.states.len());
                self.set_links(&silent)?;
                self.destroy_sockets(node);
                self.set_links(&before)?;
            }
        }
        Ok(())
    }

    fn end(&mut self, node: usize, ending: &Ending) -> Result<(), Failure> {
        if let Ending::Stop(config) = ending {
            self.settings[node].extend(config.clone());
            self.signal(node, Signal::TERM);
            self.expect_exit(node);
            return Ok(());
        }
        self.states[node] = State::Down;
        match ending {
            Ending::PowerLoss => {
                self.destroy_sockets(node);
                self.host(node).map(Host::remount).transpose()?;
                if self.is_server(node) {
                    self.programs.record(json!("unsynced_lost"))?;
                }
            }
            Ending::Wipe { unregisters } => {
                self.format(node, true)?;
                if *unregisters {
                    let id = self.scenario.servers[node].id.to_string();
                    if self
                        .ottla_cluster(&self.layout.bootstrap(), &["unregister", &id])?
                        .is_none()
                    {
                        println!("warning: UnregisterBroker failed for {}", self.name(node));
                    }
                }
            }
            Ending::Kill | Ending::Stop(_) => {}
        }
        Ok(())
    }

    /// Closes the standard input of the node's process, and no longer treats its exit as a crash.
    pub(super) fn expect_exit(&mut self, node: usize) {
        self.states[node] = match std::mem::take(&mut self.states[node]) {
            State::Running(mut child) | State::Paused(mut child) => {
                child.close_stdin();
                State::Stopping(child, Instant::now())
            }
            _ => State::Down,
        };
    }

    pub(super) fn is_running(&self, node: usize) -> bool {
        matches!(self.states[node], State::Running(_))
    }

    pub(super) fn is_down(&self, node: usize) -> bool {
        matches!(self.states[node], State::Down)
    }

    /// Closes all connections of a host, including those that a dead process has left. A kernel
    /// without this feature lets the latter time out.
    pub(super) fn destroy_sockets(&self, node: usize) {
        if let Some(host) = self.host(node) {
            let _ = host.feed(&["ss", "-K", "-t"], "");
        }
    }

    fn set_links(&mut self, links: &Links) -> Result<(), Failure> {
        if let Some(lan) = self.lan.as_ref().filter(|_| self.links != *links) {
            let addresses: Vec<&str> = lan.nodes.iter().map(|host| &*host.address).collect();
            for (node, host) in lan.nodes.iter().enumerate() {
                let scripts = self.links.scripts(links, node, &addresses);
                scripts
                    .iter()
                    .try_for_each(|it| host.feed(&it.command, &it.input))?;
            }
            self.links = links.clone();
        }
        Ok(())
    }

    /// Runs `ottla cluster ARGS`, which works on both backends. Returns its output if it succeeds.
    fn ottla_cluster(&self, bootstrap: &str, args: &[&str]) -> Result<Option<Vec<u8>>, Failure> {
        let mut command = Host::command_on(self.operator_host(), &self.tools.ottla);
        command.env_remove("OTTLA_PROFILE");
        command
            .args(["cluster", "--bootstrap-server", bootstrap])
            .args(args);
        let [log, output] = ["log", "out"].map(|it| self.programs.file("operator", it));
        let status = Child::spawn(&mut command, &log, Some(&output))?.wait(COMMAND_TIMEOUT);
        let succeeded = status.is_some_and(|status| status.success());
        Ok(fs::read(output).ok().filter(|_| succeeded))
    }

    /// The leader of the metadata quorum, according to the first running broker that knows one.
    pub(super) fn active_controller(&self) -> Result<Option<usize>, Failure> {
        let servers = &self.scenario.servers;
        for (node, address) in self.layout.addresses.iter().enumerate() {
            if !servers[node].is_broker || !self.is_running(node) {
                continue;
            }
            let output = self.ottla_cluster(&address.clients, &["describe", "--json"])?;
            let cluster = output.and_then(|it| serde_json::from_slice::<Value>(&it).ok());
            let leader = cluster.unwrap_or_default()["quorum"]["leader"].take();
            if let Some(node) = servers.iter().position(|server| leader == server.id) {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Handles the processes that have exited. A failed client is an error of the run itself.
    pub(super) fn supervise(&mut self) -> Result<(), Failure> {
        for node in 0..self.states.len() {
            let status = self.states[node].child().and_then(Child::status);
            let is_server = self.is_server(node);
            let (next, problem) = match (&self.states[node], status) {
                (State::Crashed(at), _) if *at <= Instant::now() => {
                    self.start(node)?;
                    continue;
                }
                (State::Stopping(..), Some(status)) if is_clean(status) => (State::Down, None),
                (State::Stopping(..), Some(status)) => {
                    (State::Down, Some(format!("stopped with {status}")))
                }
                (State::Stopping(_, since), None)
                    if is_server && since.elapsed() > STOP_TIMEOUT =>
                {
                    let problem = format!("did not stop within {STOP_TIMEOUT:?}");
                    (State::Down, Some(problem))
                }
                (_, Some(status)) => {
                    let next = State::Crashed(Instant::now() + RESTART_DELAY);
                    (next, Some(format!("exited by itself with {status}")))
                }
                (_, None) => continue,
            };
            self.states[node] = next;
            if let Some(problem) = problem {
                let text = format!(
                    "{} {problem}: see {}",
                    self.name(node),
                    self.log(node).display()
                );
                if !is_server {
                    return Err(Failure::Found(text));
                }
                self.server_failures.push(text);
            }
        }
        Ok(())
    }
}

/// A JVM exits with 143 after SIGTERM, and a process that is still starting dies of the signal.
fn is_clean(status: ExitStatus) -> bool {
    let term = Signal::TERM.as_raw();
    status.success() || status.code() == Some(128 + term) || status.signal() == Some(term)
}

fn address(lan: Option<&Lan>, node: usize) -> Result<Address, Failure> {
    let listener = |port: u16| match lan {
        Some(lan) => Ok(format!("{}:{port}", lan.nodes[node].address)),
        None => broker::address().map_err(|error| Failure::Start("a listener".into(), error)),
    };
    Ok(Address {
        clients: listener(9092)?,
        controllers: listener(9093)?,
    })
}
