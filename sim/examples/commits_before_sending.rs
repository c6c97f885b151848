//! A mailer with a bug: it commits an order's offset before sending the mail, so a crash in between
//! loses the mail. `cargo sim example commits_before_sending --seeds 100` finds a failing seed.

#[cfg(madsim)]
mod mailer;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    ottla_sim::app::main(|seed| mailer::simulation(seed, mailer::Commit::BeforeSending))
}

#[cfg(not(madsim))]
fn main() {}
