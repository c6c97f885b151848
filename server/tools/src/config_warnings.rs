//! Warnings about topic configuration that the broker accepts but does not act on yet.

use std::io::{self, Write as _};

use ottla_client::text::escape;
use ottla_core::config::why_no_effect;

/// Prints a warning on standard error for each `KEY=VALUE` entry that has no effect.
pub(super) fn warn_of_no_effect(entries: &[String]) {
    for entry in entries {
        let parts = entry.split_once('=');
        if let Some(why) = parts.and_then(|(key, value)| why_no_effect(key, value)) {
            // A closed standard error must not fail a change that has succeeded.
            let _ = writeln!(
                io::stderr(),
                "ottla: warning: {} has no effect in this version of Ottla: {why}",
                escape(entry)
            );
        }
    }
}
