//! Passes the JVM's Kerberos settings on to MIT's library, which reads only files.

use std::{io, sync::OnceLock};

use ottla_core::security::jvm::Jvm;

use crate::jvm::Process;

/// Why the library lacks those settings. It matters only once GSSAPI is used.
pub(super) static FAILURE: OnceLock<String> = OnceLock::new();

/// Points `KRB5_CONFIG` to the JVM's Kerberos settings, if it has any.
///
/// # Safety
/// The process must have no other thread.
#[doc(hidden)]
pub unsafe fn export_jvm_config() {
    let path = Jvm::read(&Process)
        .krb5_config(&Process)
        .and_then(|config| {
            let path = config.as_deref().map(memory_file).transpose();
            path.map_err(|error| format!("cannot apply -Djava.security.krb5.*: {error}"))
        });
    match path {
        // SAFETY: no other thread reads the environment.
        Ok(Some(path)) => unsafe { std::env::set_var("KRB5_CONFIG", path) },
        Ok(None) => {}
        Err(cause) => _ = FAILURE.set(cause),
    }
}

/// The path of a file that lasts as long as the process. A container may have no writable folder.
#[cfg(target_os = "linux")]
fn memory_file(text: &str) -> io::Result<String> {
    use std::os::fd::IntoRawFd as _;

    let file = rustix::fs::memfd_create("krb5.conf", rustix::fs::MemfdFlags::CLOEXEC)?;
    let path = format!("/proc/self/fd/{}", file.into_raw_fd());
    std::fs::write(&path, text).map(|()| path)
}

#[cfg(not(target_os = "linux"))]
fn memory_file(_: &str) -> io::Result<String> {
    Err(io::ErrorKind::Unsupported.into())
}
