//! Several loaders load a topic into a store with failures, delayed or lost responses and stale
//! listings. The loaders, the producer, the operator and the brokers also suffer faults. At the
//! end, each record must be in exactly one file, and each file exactly once in the table, if there
//! is one. Run it with `cargo sim example loading --seeds 100`.

#[cfg(madsim)]
mod checker;
#[cfg(madsim)]
mod loader;
#[cfg(madsim)]
mod marks;
#[cfg(madsim)]
mod migration;
#[cfg(madsim)]
mod operator;
#[cfg(madsim)]
mod producer;
#[cfg(madsim)]
mod setting;
#[cfg(madsim)]
mod simulation;
#[cfg(madsim)]
mod store;
#[cfg(madsim)]
mod table;
#[cfg(madsim)]
mod world;

#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    ottla_sim::app::main(simulation::simulation)
}

#[cfg(not(madsim))]
fn main() {}
