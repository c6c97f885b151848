//! The `ottla-sim` binary.

/// The broker's allocator. The system allocator and its page faults cost a tenth of a run's time.
#[cfg(madsim)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    ottla_sim::cli::main()
}

#[cfg(not(madsim))]
fn main() -> std::process::ExitCode {
    eprintln!("ottla-sim was built without --cfg madsim; run it with: cargo sim --help");
    std::process::ExitCode::from(2)
}
