//! The table of signed-in browsers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use axum::http::StatusCode;
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use ottla_core::time::Instant;
use ottla_io::{Random, real::RealIo};

use super::{error::ApiError, identity::Identity};

/// Each session holds about five connections to every broker.
const SESSIONS_MAX: usize = 128;

/// Keeps one user from filling the table. A further sign-in ends the user's least recently used
/// session. All holders of the access token count as one user.
const SESSIONS_PER_USER_MAX: usize = 16;

/// Ends the session of a browser that was closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// A working day. An open page polls, so it would otherwise stay signed in forever.
const LIFETIME: Duration = Duration::from_secs(12 * 60 * 60);

/// 256 random bits.
pub(super) fn random_token(io: &RealIo) -> String {
    let mut bytes = [0; 32];
    io.fill_random(&mut bytes);
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) fn digest(token: &str) -> Vec<u8> {
    let digest = ring::digest::digest(&ring::digest::SHA256, token.as_bytes());
    digest.as_ref().to_vec()
}

struct Session {
    identity: Arc<Identity>,
    created: Instant,
    used: Instant,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.identity.revoke();
    }
}

/// Sessions by the digest of their cookie, so that the time of a lookup reveals no cookie.
#[derive(Default)]
pub(super) struct Sessions(BTreeMap<Vec<u8>, Session>);

impl Sessions {
    pub(super) fn insert(
        &mut self,
        now: Instant,
        cookie: &str,
        identity: Identity,
    ) -> Result<(), ApiError> {
        self.expire(now);
        let own = self
            .0
            .iter()
            .filter(|it| it.1.identity.user == identity.user);
        if own.clone().count() >= SESSIONS_PER_USER_MAX
            && let Some(oldest) = own.min_by_key(|it| it.1.used).map(|it| it.0.clone())
        {
            self.0.remove(&oldest);
        }
        if self.0.len() >= SESSIONS_MAX {
            let message = format!("the console has reached its limit of {SESSIONS_MAX} sessions");
            return Err(ApiError::new(StatusCode::TOO_MANY_REQUESTS, message));
        }
        let session = Session {
            identity: Arc::new(identity),
            created: now,
            used: now,
        };
        self.0.insert(digest(cookie), session);
        Ok(())
    }

    /// Looks up a session and resets its idle timer.
    pub(super) fn get(&mut self, now: Instant, cookie: &str) -> Option<Arc<Identity>> {
        self.expire(now);
        let session = self.0.get_mut(&digest(cookie))?;
        session.used = now;
        Some(Arc::clone(&session.identity))
    }

    pub(super) fn remove(&mut self, cookie: &str) {
        self.0.remove(&digest(cookie));
    }

    fn expire(&mut self, now: Instant) {
        self.0
            .retain(|_, it| now.since(it.used) < IDLE_TIMEOUT && now.since(it.created) < LIFETIME);
    }
}

#[cfg(test)]
mod tests {
    use ottla_client::security::{ClientProperties, Connector};

    use super::{super::identity::Target, *};

    /// Runs `test` with a function that creates identities. They never connect.
    fn with_identities(test: impl FnOnce(&dyn Fn(&str) -> Identity)) {
        ottla_io::real::run(|io| async move {
            let properties = ClientProperties::default();
            let target = Target::new(&io, "unused.invalid:1".to_owned(), &properties).unwrap();
            test(&|user| Identity::new(&target, Connector::default(), Some(user.into())).unwrap());
        })
        .unwrap();
    }

    #[test]
    fn session_ends_when_idle_and_at_the_end_of_its_lifetime() {
        with_identities(|identity| {
            let (mut sessions, start) = (Sessions::default(), Instant(0));
            sessions.insert(start, "idle", identity("ann")).unwrap();
            sessions.insert(start, "busy", identity("ann")).unwrap();
            let idle = sessions.get(start, "idle").unwrap();
            let mut now = start;
            while now.since(start) < LIFETIME {
                assert!(sessions.get(now, "busy").is_some());
                assert_eq!(idle.is_revoked(), now.since(start) >= IDLE_TIMEOUT);
                now = now.after(IDLE_TIMEOUT / 2);
            }
            assert!(sessions.get(now, "busy").is_none());
        });
    }

    #[test]
    fn user_evicts_only_own_sessions_and_a_full_table_rejects() {
        with_identities(|identity| {
            let mut sessions = Sessions::default();
            sessions.insert(Instant(0), "bob", identity("bob")).unwrap();
            for n in 0..=SESSIONS_PER_USER_MAX as u64 {
                let cookie = format!("ann{n}");
                sessions
                    .insert(Instant(n), &cookie, identity("ann"))
                    .unwrap();
            }
            let now = Instant(100);
            assert!(sessions.get(now, "ann0").is_none());
            assert!(sessions.get(now, "ann1").is_some() && sessions.get(now, "bob").is_some());
            for n in sessions.0.len()..SESSIONS_MAX {
                let name = n.to_string();
                sessions.insert(now, &name, identity(&name)).unwrap();
            }
            let error = sessions.insert(now, "eve", identity("eve")).unwrap_err();
            assert_eq!(error.status, StatusCode::TOO_MANY_REQUESTS);
        });
    }
}
