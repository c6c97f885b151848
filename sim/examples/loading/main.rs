//! Several loaders move a topic into a store that fails, answers late or not at all, and lists what was there a moment ago. They,
//! the writer, the operator and the brokers have every kind of trouble on the way. Each record is in one file at the end, and each
//! file once in the table, if there is one.
//! `cargo sim example loading --seeds 100`.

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
mod setting;
#[cfg(madsim)]
mod store;
#[cfg(madsim)]
mod table;
#[cfg(madsim)]
mod world;
#[cfg(madsim)]
mod producer;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    ottla_sim::app::main(world::simulation)
}

#[cfg(not(madsim))]
fn main() {}
