//! Output to the terminal and the log. Every line is escaped here, because field names, paths and
//! error messages come from records, brokers and stores.

use std::{
    env, fmt,
    io::{self, IsTerminal as _},
};

use clap::Parser;
use ottla_client::text::escape;
use tracing::field::Field;
use tracing_subscriber::{
    field::MakeExt as _,
    fmt::format::{Writer, debug_fn},
};

/// Prints one line to standard output.
#[expect(clippy::print_stdout, reason = "this is the command's output")]
pub(crate) fn print(line: &str) {
    println!("{}", escape(line));
}

/// Prints one line to standard error.
#[expect(clippy::print_stderr, reason = "this is the command's error output")]
pub(crate) fn print_error(line: &str) {
    eprintln!("ottla-load: {}", escape(line));
}

/// Parses the command line, or exits with a usage error that quotes the arguments escaped.
pub(crate) fn parse_arguments<P: Parser>() -> P {
    P::try_parse().unwrap_or_else(|error| {
        let escaped = env::args_os().map(|word| escape(&word.to_string_lossy()).into_owned());
        P::try_parse_from(escaped).err().unwrap_or(error).exit()
    })
}

/// Sends warnings and errors to standard error, in colour only on a terminal without `NO_COLOR`.
pub(crate) fn init_log() {
    let no_color = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    tracing_subscriber::fmt()
        .with_max_level(tracing::Level::WARN)
        .with_writer(io::stderr)
        .with_target(false)
        .with_ansi(io::stderr().is_terminal() && !no_color)
        .fmt_fields(debug_fn(write_field).delimited(" "))
        .init();
}

fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = format!("{value:?}");
    match field.name() {
        "message" => writer.write_str(&escape(&value)),
        name => write!(writer, "{name}={}", escape(&value)),
    }
}
