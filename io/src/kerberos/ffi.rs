//! The C bindings of GSS-API (RFC 2744), with MIT's credential store extension.

use std::{
    ffi::{CStr, c_char, c_void},
    ptr::{null, null_mut},
    sync::OnceLock,
};

use libloading::Library;

const LIBRARY: &str = "libgssapi_krb5.so.2";

/// 1.2.840.113554.1.2.2, 1.2.840.113554.1.2.2.1 and 1.2.840.113554.1.2.1.4.
pub(super) const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
pub(super) const PRINCIPAL_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
pub(super) const HOST_BASED_NAME: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

const COMPLETE: u32 = 0;
const CONTINUE_NEEDED: u32 = 1;
const MAJOR_STATUS: i32 = 1;
const MINOR_STATUS: i32 = 2;

/// A name, a credential or a context.
pub(super) type Handle = *mut c_void;
/// An optional argument that is always null.
type Unused = *mut c_void;
type Minor = *mut u32;

#[repr(C)]
pub(super) struct Buffer(usize, *const u8);

impl Buffer {
    /// The caller must keep `bytes` alive while the library reads the buffer.
    pub(super) fn borrow(bytes: &[u8]) -> Self {
        Self(bytes.len(), bytes.as_ptr())
    }
}

#[repr(C)]
pub(super) struct Oid(u32, *const u8);

impl Oid {
    pub(super) fn new(bytes: &'static [u8]) -> Self {
        Self(bytes.len() as u32, bytes.as_ptr())
    }
}

#[repr(C)]
pub(super) struct OidSet(pub(super) usize, pub(super) *const Oid);

#[repr(C)]
pub(super) struct KeyValue(pub(super) *const c_char, pub(super) *const c_char);

#[repr(C)]
pub(super) struct KeyValues(pub(super) u32, pub(super) *const KeyValue);

macro_rules! functions {
    ($($field:ident = $symbol:literal ($($argument:ty),*) -> $result:ty;)*) => {
        /// The library's functions.
        pub(super) struct Gss {
            $(pub(super) $field: unsafe extern "C" fn($($argument),*) -> $result,)*
            _library: Library,
        }

        fn open() -> Result<Gss, libloading::Error> {
            // SAFETY: the library's initializers have no preconditions, each type is the symbol's
            // prototype, and `Gss` keeps the library loaded.
            unsafe {
                let library = Library::new(LIBRARY)?;
                Ok(Gss { $($field: *library.get($symbol)?,)* _library: library })
            }
        }
    };
}

functions! {
    import_name = "gss_import_name" (Minor, *const Buffer, *const Oid, *mut Handle) -> u32;
    display_name = "gss_display_name" (Minor, Handle, *mut Buffer, Unused) -> u32;
    display_status = "gss_display_status" (Minor, u32, i32, Unused, *mut u32, *mut Buffer) -> u32;
    acquire_cred_from = "gss_acquire_cred_from"
        (Minor, Handle, u32, *const OidSet, i32, *const KeyValues, *mut Handle, Unused, Unused) -> u32;
    init_sec_context = "gss_init_sec_context"
        (Minor, Handle, *mut Handle, Handle, *const Oid, u32, u32, Unused, *const Buffer, Unused,
         *mut Buffer, Unused, Unused) -> u32;
    accept_sec_context = "gss_accept_sec_context"
        (Minor, *mut Handle, Handle, *const Buffer, Unused, *mut Handle, Unused, *mut Buffer,
         Unused, Unused, Unused) -> u32;
    wrap = "gss_wrap" (Minor, Handle, i32, u32, *const Buffer, Unused, *mut Buffer) -> u32;
    unwrap = "gss_unwrap" (Minor, Handle, *const Buffer, *mut Buffer, Unused, Unused) -> u32;
    release_buffer = "gss_release_buffer" (Minor, *mut Buffer) -> u32;
    release_name = "gss_release_name" (Minor, *mut Handle) -> u32;
    release_cred = "gss_release_cred" (Minor, *mut Handle) -> u32;
    delete_sec_context = "gss_delete_sec_context" (Minor, *mut Handle, Unused) -> u32;
    init_krb5 = "krb5_init_context" (*mut Handle) -> i32;
    free_krb5 = "krb5_free_context" (Handle) -> ();
    get_realm = "krb5_get_default_realm" (Handle, *mut *mut c_char) -> i32;
    free_realm = "krb5_free_default_realm" (Handle, *mut c_char) -> ();
}

pub(super) fn load() -> Result<&'static Gss, String> {
    static GSS: OnceLock<Option<Gss>> = OnceLock::new();
    GSS.get_or_init(|| open().ok()).as_ref().ok_or_else(|| {
        format!(
            "GSSAPI needs MIT Kerberos ({LIBRARY}; on Debian, libgssapi-krb5-2) and a dynamically \
             linked build"
        )
    })
}

impl Gss {
    /// Calls a function with the place for its minor status. Returns whether it has completed, as
    /// opposed to needing another token.
    pub(super) fn check(&self, call: impl FnOnce(Minor) -> u32) -> Result<bool, String> {
        let mut minor = 0;
        match call(&mut minor) {
            COMPLETE => Ok(true),
            CONTINUE_NEEDED => Ok(false),
            major if minor == 0 => Err(self.describe(major, MAJOR_STATUS)),
            _ => Err(self.describe(minor, MINOR_STATUS)),
        }
    }

    /// Like [`Gss::check`], for a function that fills a buffer.
    pub(super) fn output(
        &self,
        call: impl FnOnce(Minor, *mut Buffer) -> u32,
    ) -> Result<(Vec<u8>, bool), String> {
        let mut output = Buffer(0, null());
        let status = self.check(|minor| call(minor, &mut output));
        let bytes = self.take(output);
        Ok((bytes, status?))
    }

    fn describe(&self, status: u32, kind: i32) -> String {
        let mut text = Buffer(0, null());
        // SAFETY: the arguments follow the prototype.
        unsafe { (self.display_status)(&mut 0, status, kind, null_mut(), &mut 0, &mut text) };
        String::from_utf8_lossy(&self.take(text)).into_owned()
    }

    /// Copies and releases a buffer that the library has filled.
    fn take(&self, mut buffer: Buffer) -> Vec<u8> {
        if buffer.1.is_null() {
            return Vec::new();
        }
        // SAFETY: the library allocated that many bytes, and they are released once.
        unsafe {
            let bytes = std::slice::from_raw_parts(buffer.1, buffer.0).to_vec();
            (self.release_buffer)(&mut 0, &mut buffer);
            bytes
        }
    }

    pub(super) fn default_realm(&self) -> String {
        let (mut context, mut realm, mut text) = (null_mut(), null_mut(), String::new());
        // SAFETY: each result is used only after its call has succeeded, and is freed once.
        unsafe {
            if (self.init_krb5)(&mut context) == 0 {
                if (self.get_realm)(context, &mut realm) == 0 {
                    text = CStr::from_ptr(realm).to_string_lossy().into_owned();
                    (self.free_realm)(context, realm);
                }
                (self.free_krb5)(context);
            }
        }
        text
    }
}
