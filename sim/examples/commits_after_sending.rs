//! The mailer without the bug: it commits an order's offset after sending the mail, so no crash
//! loses a mail. `cargo sim example commits_after_sending --seeds 100` finds no failure.

#[cfg(madsim)]
mod mailer;

#[cfg(madsim)]
fn main() -> std::process::ExitCode {
    ottla_sim::app::main(|seed| mailer::simulation(seed, mailer::Commit::AfterSending))
}

#[cfg(not(madsim))]
fn main() {}
