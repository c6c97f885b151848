//! The `ottla` binary: the broker on the real I/O backend, and the command-line tools.

mod cli;

use std::process::ExitCode;

use libmimalloc_sys::{mi_option_purge_delay, mi_option_set};

/// Record batches are many buffers of varying size, and are freed by a different thread than
/// allocated them. General-purpose allocators differ by a factor of two on this workload.
///
/// Transparent huge pages are disabled (`no_thp`): with them an idle broker holds 8 MB while using
/// 1 MB, and they gave no measurable gain under load.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The delay before freed memory is returned to the OS.
///
/// Long enough that the next requests reuse their buffers (10 ms cost 50% more CPU). Short enough
/// that the memory of one burst is released before the next (1 s doubled memory use).
const PURGE_DELAY_MS: std::ffi::c_long = 100;

fn main() -> ExitCode {
    // SAFETY: there is no other thread yet.
    unsafe { mi_option_set(mi_option_purge_delay, PURGE_DELAY_MS) };
    cli::run()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_delay_option_id_reads_mimallocs_default() {
        // SAFETY: this only reads an integer option.
        let delay = unsafe { libmimalloc_sys::mi_option_get(mi_option_purge_delay) };
        assert_eq!(delay, 1000);
    }
}
