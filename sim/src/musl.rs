//! C library functions for a simulator that is statically linked with musl (`cargo xtask dist`).
//!
//! madsim overrides a few libc functions. When they are called outside a simulation, it looks up
//! the originals with `dlsym`. That lookup fails in a static binary, so this module implements them
//! with system calls.

use std::{
    ffi::{CStr, c_char, c_int, c_long, c_void},
    mem::MaybeUninit,
    ptr,
};

/// musl's default thread stack size and guard size, in bytes.
const STACK: [usize; 2] = [128 << 10, 8 << 10];

/// Replaces musl's `dlsym`, which finds no symbols in a static binary.
#[unsafe(no_mangle)]
unsafe extern "C" fn dlsym(_library: *mut c_void, name: *const c_char) -> *mut c_void {
    // SAFETY: the caller passes a NUL-terminated string.
    let function: *const () = match unsafe { CStr::from_ptr(name) }.to_bytes() {
        b"clock_gettime" => clock_gettime as _,
        b"gettimeofday" => gettimeofday as _,
        b"getrandom" => getrandom as _,
        b"sched_getaffinity" => sched_getaffinity as _,
        b"sysconf" => sysconf as _,
        b"pthread_attr_init" => pthread_attr_init as _,
        b"gethostname" => gethostname as _,
        _ => ptr::null(),
    };
    function.cast_mut().cast()
}

unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    // SAFETY: the caller's pointer is passed to the kernel unchanged.
    unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int }
}

unsafe extern "C" fn gettimeofday(time: *mut libc::timeval, zone: *mut c_void) -> c_int {
    // SAFETY: as above.
    unsafe { libc::syscall(libc::SYS_gettimeofday, time, zone) as c_int }
}

unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, flags: u32) -> isize {
    // SAFETY: as above.
    unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) as isize }
}

unsafe extern "C" fn sched_getaffinity(
    process: libc::pid_t,
    len: usize,
    set: *mut libc::cpu_set_t,
) -> c_int {
    // SAFETY: as above. The kernel returns the number of bytes written, and the caller's buffer has
    // `len` bytes.
    unsafe {
        let written = libc::syscall(libc::SYS_sched_getaffinity, process, len, set);
        let Ok(written) = usize::try_from(written) else {
            return -1;
        };
        set.cast::<u8>().add(written).write_bytes(0, len - written);
    }
    0
}

/// Supports only the names in use. -1 means that the limit is indeterminate.
unsafe extern "C" fn sysconf(name: c_int) -> c_long {
    match name {
        // SAFETY: `getauxval` only reads a number.
        libc::_SC_PAGESIZE => unsafe { libc::getauxval(libc::AT_PAGESZ) as c_long },
        libc::_SC_NPROCESSORS_ONLN | libc::_SC_NPROCESSORS_CONF => {
            let mut set = MaybeUninit::<libc::cpu_set_t>::zeroed();
            // SAFETY: a zeroed set is a valid empty set, and the size passed is its size.
            unsafe {
                sched_getaffinity(0, size_of::<libc::cpu_set_t>(), set.as_mut_ptr());
                c_long::from(libc::CPU_COUNT(set.assume_init_ref()))
            }
        }
        _ => -1,
    }
}

unsafe extern "C" fn pthread_attr_init(attributes: *mut libc::pthread_attr_t) -> c_int {
    // SAFETY: musl's attributes are an array of words, all zero except the first two.
    unsafe {
        attributes.write_bytes(0, 1);
        attributes.cast::<[usize; 2]>().write(STACK);
    }
    0
}

unsafe extern "C" fn gethostname(name: *mut c_char, len: usize) -> c_int {
    let mut system = MaybeUninit::<libc::utsname>::zeroed();
    // SAFETY: the kernel fills the struct with NUL-terminated names, and the caller's buffer has
    // `len` bytes.
    unsafe {
        if libc::uname(system.as_mut_ptr()) != 0 {
            return -1;
        }
        let found = &system.assume_init_ref().nodename;
        ptr::copy_nonoverlapping(found.as_ptr(), name, len.min(found.len()));
    }
    0
}
