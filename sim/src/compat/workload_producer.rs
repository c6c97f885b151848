//! Deprecated names of `workload::producer`.

use ottla_client::ClientConfig;

use crate::workload::producer::short_timeouts;

#[deprecated(note = "use `short_timeouts`")]
#[doc(hidden)]
#[must_use]
pub fn impatient(client_id: &str) -> ClientConfig {
    short_timeouts(client_id)
}
