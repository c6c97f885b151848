//! `cargo xtask chaos --scenario FILE`: runs one scenario in the simulator, on Ottla's processes
//! and on Apache Kafka's, and prints the verdicts side by side (docs/chaos.md).
//!
//! The simulator parses the file and checks the histories. `plan` rejects what real processes
//! cannot do. `injector` and `network` decide what happens when, and `testbed` performs it.

mod backend;
mod child;
mod clients;
mod injector;
mod kafka_loss;
mod machine;
mod network;
mod options;
mod plan;
mod run;
mod simulator;
mod table;
mod testbed;

use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use self::{
    backend::Backend,
    machine::{Capability, Machine},
    options::Options,
    plan::{Plan, Target},
    simulator::Simulator,
    table::Column,
};
use crate::{
    broker,
    paths::InteropPaths,
    process::{self, Failure, cargo, root},
    sim,
};

/// Timeout for a cluster or a client to start. It allows for many JVMs on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(300);

/// What all real runs share.
struct Tools {
    paths: InteropPaths,
    simulator: Simulator,
    ottla: PathBuf,
    /// Whether each node gets its own host. Otherwise all share the loopback interface.
    has_hosts: bool,
}

/// Fails if the simulator or Ottla violates an invariant. Kafka's violations are only reported.
pub(super) fn command(arguments: &[String]) -> Result<(), Failure> {
    let options = Options::parse(arguments).map_err(rejected)?;
    // Report a wrong path before the builds, which take minutes.
    existing(&options.file)?;
    let ottla = options.ottla.as_deref().map(existing).transpose()?;
    let simulator = options.simulator.as_deref().map(existing);
    let simulator = Simulator(simulator.unwrap_or_else(sim::build)?);
    let (plan, has_hosts) = plan(&options, &simulator)?;
    if options.dry_run {
        print_schedule(&plan);
        return Ok(());
    }
    let (dir, _lock) = output_dir(&options.file)?;
    let paths = InteropPaths::new()?;
    paths.install(&["python", "java"][..if options.against_kafka { 2 } else { 1 }])?;
    if ottla.is_none() {
        process::run(cargo().args(["build", "--release", "--package", "ottla"]))?;
    }
    let tools = Tools {
        paths,
        simulator,
        ottla: ottla.unwrap_or_else(broker::binary),
        has_hosts,
    };
    println!("-- simulator, seed {}", plan.scenario.seed);
    let simulated = tools.simulator.run(&options.file, plan.scenario.seed)?;
    let mut columns = vec![("simulator".to_owned(), simulated)];
    let completed = run_real(&options, &plan, &tools, &dir, &mut columns);
    println!("\n{}\n", table::render(&columns));
    println!("logs and histories: {}", printable(&dir.to_string_lossy()));
    completed?;
    conclude(&options, &columns)
}

/// Validates the scenario for this machine, and prints the warnings. Also returns whether the
/// machine can give each node its own host.
fn plan(options: &Options, simulator: &Simulator) -> Result<(Plan, bool), Failure> {
    let scenario = simulator.resolve(&options.file, options.seed)?;
    let machine = Machine::probe(output_root().join(format!(".probe-{}", std::process::id())));
    let plan = Plan::new(scenario, |it| machine.has(it)).map_err(|names| {
        let (file, names) = (options.file.display(), names.join("; "));
        rejected(printable(&format!(
            "{file}: not supported on real processes: {names}"
        )))
    })?;
    let mut warnings = plan.warnings.clone();
    if options.against_kafka {
        let keys = plan.ottla_settings().into_iter();
        warnings.extend(keys.map(|key| format!("Kafka ignores {key}")));
    }
    let has_hosts = machine.has(Capability::Hosts);
    if !has_hosts {
        let needs = Capability::Hosts;
        warnings.push(format!(
            "real runs omit the last power loss, which needs {needs}"
        ));
    }
    for warning in warnings {
        eprintln!("warning: {}", printable(&warning));
    }
    Ok((plan, has_hosts))
}

fn print_schedule(plan: &Plan) {
    let names = plan.scenario.node_names();
    println!("seed {}: {}", plan.scenario.seed, names.join(", "));
    for fault in &plan.faults {
        let node = match fault.target {
            Target::Node(node) => names[node],
            Target::Controller => "@controller",
        };
        println!("{:6.1} s  {node}: {fault}", fault.at.as_secs_f64());
    }
}

/// Adds a column for each real backend, until one cannot complete its run.
fn run_real(
    options: &Options,
    plan: &Plan,
    tools: &Tools,
    dir: &Path,
    columns: &mut Vec<Column>,
) -> Result<(), Failure> {
    let (ottla, kafka) = (tools.ottla.clone(), tools.paths.kafka());
    let mut runs = vec![("Ottla", Backend::Ottla(ottla), plan.clone())];
    if options.against_kafka {
        runs.push(("Kafka", Backend::Kafka(kafka.clone()), plan.clone()));
    }
    if options.expects_kafka_loss {
        let control = kafka_loss::control_plan(plan);
        runs.push((kafka_loss::CONTROL, Backend::Kafka(kafka), control));
    }
    for (name, backend, plan) in runs {
        println!("-- {name}");
        let dir = dir.join(name.to_lowercase().replace(' ', "-"));
        let verdict = run::run(&plan, &backend, tools, &dir)?;
        // The disks are large, and useful only to diagnose a violation.
        for server in plan
            .scenario
            .servers
            .iter()
            .filter(|_| verdict.has_passed())
        {
            let _ = fs::remove_dir_all(dir.join(&server.name));
        }
        columns.push((name.to_owned(), verdict));
    }
    Ok(())
}

/// The command's result. `columns` start with those of the simulator and Ottla.
fn conclude(options: &Options, columns: &[Column]) -> Result<(), Failure> {
    let mut failed = Vec::new();
    if options.expects_kafka_loss {
        for (name, passed) in kafka_loss::checks(columns) {
            match passed {
                true => println!("ok {name}"),
                false => println!("FAILED {name}: see the table"),
            }
            failed.extend((!passed).then_some(name));
        }
    } else {
        let own = columns.iter().take(2).filter(|it| !it.1.has_passed());
        failed.extend(own.map(|it| it.0.as_str()));
    }
    match failed.is_empty() {
        true => Ok(()),
        false => Err(Failure::Found(format!("failed: {}", failed.join(", ")))),
    }
}

fn output_root() -> PathBuf {
    root().join("target/chaos-scenarios")
}

/// Empties the scenario's output directory. The lock keeps a concurrent run out of it.
fn output_dir(file: &Path) -> Result<(PathBuf, File), Failure> {
    let name = file.file_stem().unwrap_or_default().to_string_lossy();
    let name = name.replace(|it: char| !it.is_ascii_alphanumeric() && it != '_', "-");
    let dir = output_root().join(&name);
    fs::create_dir_all(&dir).map_err(file_error(&dir))?;
    let path = dir.with_extension("lock");
    let lock = File::create(&path).map_err(file_error(&path))?;
    let is_busy = |_| Failure::Found(format!("another run is using {}", dir.display()));
    lock.try_lock().map_err(is_busy)?;
    fs::remove_dir_all(&dir).map_err(file_error(&dir))?;
    Ok((dir, lock))
}

/// The absolute path of a file that the user named.
fn existing(path: &Path) -> Result<PathBuf, Failure> {
    let name = printable(&path.to_string_lossy());
    let absolute = fs::canonicalize(path).map_err(|error| rejected(format!("{name}: {error}")))?;
    match absolute.is_file() {
        true => Ok(absolute),
        false => Err(rejected(format!("{name}: expected a file"))),
    }
}

/// Bad input, which ends the command with exit status 2.
fn rejected(line: String) -> Failure {
    Failure::Usage(line.leak())
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::Found(format!("{}: {error}", path.display()))
}

/// Escapes the characters that a terminal would interpret.
fn printable(text: &str) -> String {
    let escape = |it: char| match it {
        '"' | '\'' | '\\' => it.to_string(),
        _ => it.escape_debug().to_string(),
    };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::{simulator::Verdict, *};

    #[test]
    fn only_a_violation_by_the_simulator_or_ottla_fails_the_command() {
        let fails = |violator: &str| {
            let columns = ["simulator", "Ottla", "Kafka"].map(|name| {
                let mut verdict = Verdict::default();
                let violation = (name == violator).then(|| "lost".to_owned());
                verdict.add("lost_write", violation.as_slice());
                (name.to_owned(), verdict)
            });
            conclude(&Options::default(), &columns).is_err()
        };
        assert_eq!(
            ["simulator", "Ottla", "Kafka"].map(fails),
            [true, true, false]
        );
    }
}
