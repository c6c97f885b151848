//! Kerberos for SASL's GSSAPI mechanism, through MIT's GSS-API library.
//!
//! The library is loaded when GSSAPI is first used, so building and running without Kerberos need
//! nothing installed. It reads `krb5.conf` and keytabs, and contacts the KDC, by itself. Its calls
//! block, and the simulator does not cover them.

mod config;
mod ffi;

use std::{
    ffi::{CStr, CString},
    ptr::{null, null_mut},
    sync::atomic::{AtomicU64, Ordering},
};

use ottla_core::security::{jaas::LoginModule, sasl::GssContext};

#[doc(hidden)]
pub use self::config::export_jvm_config;
use self::ffi::{Buffer, Gss, Handle, KeyValue, KeyValues, Oid, OidSet};

/// `GSS_C_MUTUAL_FLAG | GSS_C_INTEG_FLAG`.
const FLAGS: u32 = 2 | 32;
const INITIATE: i32 = 1;
const ACCEPT: i32 = 2;

/// The identity in the options of a `Krb5LoginModule`.
#[derive(Clone, Debug)]
pub struct KerberosLogin {
    principal: Option<String>,
    keytab: Option<String>,
    /// The credential cache of a client; `None` for the user's default cache.
    cache: Option<String>,
}

impl KerberosLogin {
    /// Reads `principal`, `keyTab` and `ticketCache`. Without a module, a client uses the tickets
    /// of `kinit`.
    ///
    /// # Errors
    /// If the library cannot be loaded or configured.
    pub fn new(module: Option<&LoginModule>) -> Result<Self, String> {
        static CACHES: AtomicU64 = AtomicU64::new(0);
        ffi::load()?;
        config::FAILURE.get().cloned().map_or(Ok(()), Err)?;
        let option = |key| Some(module?.option(key)?.to_owned());
        let flag = |key| module.is_some_and(|module| module.flag(key));
        let is_disabled =
            !flag("useKeyTab") && (option("useKeyTab").is_some() || flag("useTicketCache"));
        let keytab = option("keyTab").filter(|_| !is_disabled).map(store_name);
        let private = || format!("MEMORY:ottla-{}", CACHES.fetch_add(1, Ordering::Relaxed));
        Ok(Self {
            principal: option("principal").filter(|principal| principal != "*"),
            // The library gets tickets with the keytab, and renews them in this cache.
            cache: keytab
                .as_ref()
                .map(|_| private())
                .or(option("ticketCache").map(store_name)),
            keytab,
        })
    }

    /// The `default_realm` of `krb5.conf`, or an empty string.
    #[must_use]
    pub fn default_realm(&self) -> String {
        ffi::load().map(Gss::default_realm).unwrap_or_default()
    }

    /// Starts the server's side of an exchange.
    ///
    /// # Errors
    /// If the keytab has no key for the principal.
    pub fn accept(&self) -> Result<Box<dyn GssContext>, String> {
        let context = self.acquire(ACCEPT, &[(c"keytab", &self.keytab)])?;
        Ok(Box::new(context))
    }

    /// Starts a client's exchange with `service` on `host`.
    ///
    /// # Errors
    /// If the client has no ticket, and cannot get one.
    pub fn initiate(&self, service: &str, host: &str) -> Result<Box<dyn GssContext>, String> {
        let store = [(c"client_keytab", &self.keytab), (c"ccache", &self.cache)];
        let mut context = self.acquire(INITIATE, &store)?;
        let target = format!("{service}@{host}");
        context.peer = import_name(context.gss, &target, ffi::HOST_BASED_NAME)?;
        context.is_initiator = true;
        Ok(Box::new(context))
    }

    fn acquire(&self, usage: i32, store: &[(&CStr, &Option<String>)]) -> Result<Context, String> {
        let gss = ffi::load()?;
        let mut context = Context {
            gss,
            is_initiator: false,
            own: null_mut(),
            peer: null_mut(),
            credential: null_mut(),
            context: null_mut(),
        };
        if let Some(principal) = &self.principal {
            context.own = import_name(gss, principal, ffi::PRINCIPAL_NAME)?;
        }
        let given = store
            .iter()
            .filter_map(|(key, value)| Some((key, value.as_deref()?)));
        let given = given.map(|(key, value)| Ok((*key, CString::new(value)?)));
        let given: Result<Vec<_>, std::ffi::NulError> = given.collect();
        let given = given.map_err(|error| error.to_string())?;
        let pairs = given
            .iter()
            .map(|(key, value)| KeyValue(key.as_ptr(), value.as_ptr()));
        let pairs: Vec<_> = pairs.collect();
        let store = KeyValues(pairs.len() as u32, pairs.as_ptr());
        let store = if pairs.is_empty() {
            null()
        } else {
            &raw const store
        };
        let mechanism = Oid::new(ffi::KERBEROS);
        let (mechanisms, credential) = (OidSet(1, &mechanism), &mut context.credential);
        let (name, no_set, no_time) = (context.own, null_mut(), null_mut());
        // SAFETY: the arguments follow the prototype, and their referents outlive the call.
        gss.check(|minor| unsafe {
            let acquire = gss.acquire_cred_from;
            acquire(
                minor,
                name,
                0,
                &mechanisms,
                usage,
                store,
                credential,
                no_set,
                no_time,
            )
        })?;
        Ok(context)
    }
}

/// The library's name for a keytab or a cache. Java takes the prefixes in any letter case.
fn store_name(name: String) -> String {
    let path = ["FILE:", "ANY:FILE:", "SRVTAB:"].iter().find_map(|prefix| {
        let (start, path) = name.split_at_checked(prefix.len())?;
        start
            .eq_ignore_ascii_case(prefix)
            .then(|| format!("FILE:{path}"))
    });
    path.unwrap_or(name)
}

fn import_name(gss: &Gss, text: &str, kind: &'static [u8]) -> Result<Handle, String> {
    let (text, kind, mut name) = (Buffer::borrow(text.as_bytes()), Oid::new(kind), null_mut());
    // SAFETY: the arguments follow the prototype, and the library copies the text.
    gss.check(|minor| unsafe { (gss.import_name)(minor, &text, &kind, &mut name) })?;
    Ok(name)
}

/// Owns its handles. Each is null or comes from the library.
struct Context {
    gss: &'static Gss,
    is_initiator: bool,
    own: Handle,
    peer: Handle,
    credential: Handle,
    context: Handle,
}

// SAFETY: the library allows a handle to be used from any thread, by one thread at a time.
unsafe impl Send for Context {}

impl GssContext for Context {
    fn step(&mut self, token: &[u8]) -> Result<(Vec<u8>, bool), String> {
        let (gss, input, mechanism) = (self.gss, Buffer::borrow(token), Oid::new(ffi::KERBEROS));
        let (context, credential) = (&raw mut self.context, self.credential);
        let (no_bindings, unused) = (null_mut(), null_mut());
        // SAFETY: the arguments follow the prototypes, and optional outputs are null. The library
        // sets `peer` once, when the context is established.
        gss.output(|minor, output| unsafe {
            match self.is_initiator {
                true => (gss.init_sec_context)(
                    minor,
                    credential,
                    context,
                    self.peer,
                    &mechanism,
                    FLAGS,
                    0,
                    no_bindings,
                    &input,
                    unused,
                    output,
                    unused,
                    unused,
                ),
                false => (gss.accept_sec_context)(
                    minor,
                    context,
                    credential,
                    &input,
                    no_bindings,
                    &mut self.peer,
                    unused,
                    output,
                    unused,
                    unused,
                    unused,
                ),
            }
        })
    }

    fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, String> {
        let (gss, input) = (self.gss, Buffer::borrow(message));
        // SAFETY: the arguments follow the prototype.
        let wrapped = gss.output(|minor, output| unsafe {
            (gss.wrap)(minor, self.context, 0, 0, &input, null_mut(), output)
        });
        Ok(wrapped?.0)
    }

    fn unwrap(&mut self, token: &[u8]) -> Result<Vec<u8>, String> {
        let (gss, input) = (self.gss, Buffer::borrow(token));
        // SAFETY: the arguments follow the prototype.
        let message = gss.output(|minor, output| unsafe {
            (gss.unwrap)(minor, self.context, &input, output, null_mut(), null_mut())
        });
        Ok(message?.0)
    }

    fn client_name(&self) -> Result<String, String> {
        let gss = self.gss;
        // SAFETY: the arguments follow the prototype. A null name is an error.
        let (name, _) = gss.output(|minor, output| unsafe {
            (gss.display_name)(minor, self.peer, output, null_mut())
        })?;
        String::from_utf8(name).map_err(|_| "the Kerberos name is not UTF-8".to_owned())
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        let (gss, minor) = (self.gss, &mut 0);
        // SAFETY: each handle is released once. The library ignores or rejects a null handle.
        unsafe {
            (gss.delete_sec_context)(minor, &mut self.context, null_mut());
            (gss.release_cred)(minor, &mut self.credential);
            (gss.release_name)(minor, &mut self.own);
            (gss.release_name)(minor, &mut self.peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keytab_prefixes_of_java_name_a_file() {
        for name in ["file:/a", "FILE:/a", "Any:File:/a", "srvtab:/a"] {
            assert_eq!(store_name(name.into()), "FILE:/a");
        }
        assert_eq!(store_name("a".into()), "a");
    }
}
