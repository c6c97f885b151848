//! A delegation token logs in until it is revoked, and a password until it is deleted.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ottla_core::security::sasl::PasswordHash;
use ottla_wire::messages::{alter_user_scram_credentials_request::ScramCredentialDeletion, *};

use super::{Abandon, Session, Tenant, WRONG_AUTHENTICATION, requests, succeeded};
use crate::{
    comparisons,
    workload::{message, raw::RawClient},
};

impl Tenant {
    /// The user cannot log in afterwards.
    pub(super) async fn revoke_credentials(&mut self) -> Result<(), Abandon> {
        let mut session = self.current_session(None).await?;
        let token = self
            .call(&mut session.0, &CreateDelegationTokenRequest::default(), 3)
            .await?;
        succeeded([token.error_code].into_iter())?;
        let secret = BASE64_STANDARD.encode(&token.hmac);
        let renewal = message!(RenewDelegationTokenRequest {
            hmac: token.hmac.clone(),
            renew_period_ms: -1
        });
        self.call(&mut session.0, &renewal, 2).await?;
        let mut session = self
            .expect_login(session, (&token.token_id, &secret), true)
            .await?;

        let expiry = message!(ExpireDelegationTokenRequest {
            hmac: token.hmac,
            expiry_time_period_ms: -1
        });
        succeeded([self.call(&mut session.0, &expiry, 2).await?.error_code].into_iter())?;
        let session = self
            .expect_login(session, (&token.token_id, &secret), false)
            .await?;

        let (user, password) = (self.user.clone(), self.passwords[1].to_string());
        let deletions = vec![message!(ScramCredentialDeletion {
            name: user.as_str().into(),
            mechanism: requests::MECHANISM as i8
        })];
        let results = self
            .administer(&message!(AlterUserScramCredentialsRequest { deletions }), 0)
            .await?
            .results;
        succeeded(results.iter().map(|it| it.error_code))?;
        self.expect_login(session, (&user, &password), false)
            .await
            .map(drop)
    }

    /// Logs in to the session's broker, once that has applied the previous request.
    async fn expect_login(
        &mut self,
        (mut session, broker): Session,
        login: (&str, &str),
        is_valid: bool,
    ) -> Result<Session, Abandon> {
        self.create_acls(Vec::new()).await?;
        while !self.honors_marker(&mut session).await? {
            self.pause().await;
        }
        let mut client = RawClient::new(self.io.clone(), self.plan.brokers[broker].1.clone());
        let is_token = login.0 != self.user;
        let is_accepted =
            requests::log_in(&mut client, login, is_token, &mut PasswordHash::default()).await?;
        // If the session is still open, the same process has handled the login.
        self.honors_marker(&mut session).await?;
        comparisons::count(WRONG_AUTHENTICATION);
        let fault = match (is_accepted, is_valid) {
            (true, false) => "is revoked, but was accepted",
            (false, true) if !self.plan.may_expire_tokens => "is valid, but was rejected",
            _ => return Ok((session, broker)),
        };
        Err(self.report(
            WRONG_AUTHENTICATION,
            format!("the credential {} {fault}", login.0),
        ))
    }
}
