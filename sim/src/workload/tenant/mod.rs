//! A client that changes its own user's password, ACLs and quota, and checks their effect.
//!
//! Each change ends with a marker ACL. A broker that honors the marker has applied the whole
//! change, so its decisions must equal the model's. If the result of a request is unknown, the
//! request may still take effect, so the tenant abandons that user and continues with a new one.

mod administration;
mod coordinators;
mod model;
mod probes;
mod quota;
mod requests;
mod revocation;
mod transaction;

use std::time::Duration;

use futures_util::future::select;
use ottla_core::security::{
    acl::{Acl, Operation, PatternType, Permission, ResourceType},
    sasl::PasswordHash,
};
use ottla_io::Clock as _;
use ottla_wire::{ApiRequest, ErrorCode, messages::FindCoordinatorRequest};
use tokio::sync::watch;

use self::model::Model;
use super::raw::{RawClient, RawError};
use crate::{comparisons, event::Recorder, io::SimIo, random::SimRandom};

const WRONG_AUTHENTICATION: &str = "wrong_authentication";
const WRONG_AUTHORIZATION: &str = "wrong_authorization";
const WRONG_THROTTLING: &str = "wrong_throttling";

/// The name and the guarantee of each invariant that tenants check.
pub(crate) const INVARIANTS: [(&str, &str); 3] = [
    (
        WRONG_AUTHENTICATION,
        "A broker accepts a user's current password and tokens, and no other.",
    ),
    (
        WRONG_AUTHORIZATION,
        "A broker decides as a naive model of the ACLs does, and a denied request has no effect.",
    ),
    (
        WRONG_THROTTLING,
        "A throttled client progresses at its quota, and delays no other user.",
    ),
];

/// A broker may have forwarded a slower request twice, and one copy may still be in flight.
pub(super) const CERTAIN_WITHIN: Duration = Duration::from_millis(1500);

/// How often a tenant tries to reach a broker that has applied its last change.
const ATTEMPTS_MAX: u32 = 100;

/// What a tenant does.
pub(crate) struct TenantPlan {
    /// Unique for each process of a tenant.
    pub(crate) number: u32,
    /// The addresses of each broker's plaintext listener and SASL listener.
    pub(crate) brokers: Vec<(String, String)>,
    /// The tenant's own address.
    pub(crate) host: String,
    /// A topic of the workload.
    pub(crate) topic: String,
    /// Whether committed metadata survives every fault of the run.
    pub(crate) is_durable: bool,
    pub(crate) is_fault_free: bool,
    /// Whether the run has the topics of the transactional clients.
    pub(crate) has_transactions: bool,
    /// Whether a clock jump or a setting can end a token within the run.
    pub(crate) may_expire_tokens: bool,
}

/// The model no longer describes the current user.
struct Abandon;

impl From<RawError> for Abandon {
    fn from(_: RawError) -> Self {
        Self
    }
}

struct Tenant {
    io: SimIo,
    recorder: Recorder,
    plan: TenantPlan,
    random: SimRandom,
    user: String,
    model: Model,
    /// Counts the changes. A password is the number of the change that set it.
    change: u32,
    /// The previous password and the current one.
    passwords: [u32; 2],
    hash: PasswordHash,
}

/// A connection that has logged in, and the index of its broker.
type Session = (RawClient, usize);

/// Runs until `stop` is set.
pub(crate) async fn run(
    io: SimIo,
    recorder: Recorder,
    plan: TenantPlan,
    random: SimRandom,
    mut stop: watch::Receiver<bool>,
) {
    let mut tenant = Tenant {
        model: Model {
            acls: Vec::new(),
            host: plan.host.clone(),
        },
        io,
        recorder,
        plan,
        random,
        user: String::new(),
        change: 0,
        passwords: [0; 2],
        hash: PasswordHash::default(),
    };
    let users = async {
        for number in 0..=u32::MAX {
            tenant.user = format!("tenant{}-{number}", tenant.plan.number);
            tenant.model.acls.clear();
            if tenant.exercise_user().await.is_err() {
                tenant.pause().await;
            }
        }
    };
    select(Box::pin(users), Box::pin(stop.wait_for(|stop| *stop))).await;
}

impl Tenant {
    async fn exercise_user(&mut self) -> Result<(), Abandon> {
        let mut session = None;
        self.change_password().await?;
        if self.random.chance(1, 5) {
            self.change_acls().await?;
            return self.revoke_credentials().await;
        }
        if self.plan.has_transactions {
            self.transact().await?;
        }
        for _ in 0..self.random.within(1..=10) {
            if self.random.chance(1, 5) {
                self.change_password().await?;
            }
            self.change_acls().await?;
            for _ in 0..self.random.within(1..=3) {
                let kept = session.take().filter(|_| self.random.chance(3, 4));
                let (client, broker) = session.insert(self.current_session(kept).await?);
                self.probe(client).await?;
                if self.random.chance(1, 6) {
                    self.check_logins(client, *broker).await?;
                }
                self.pause().await;
            }
        }
        let request = requests::set_produce_quota(&self.user, quota::BYTES_PER_SECOND);
        let entries = self.administer(&request, 1).await?.entries;
        succeeded(entries.iter().map(|it| it.error_code))?;
        self.change_acls().await?;
        let (mut client, broker) = self.current_session(session).await?;
        let mut bystander = RawClient::new(self.io.clone(), self.plan.brokers[broker].0.clone());
        self.exhaust_quota(&mut client, &mut bystander).await
    }

    async fn pause(&mut self) {
        let pause = self.random.micros(10_000..=400_000);
        self.io.sleep(pause).await;
    }

    fn report(&self, invariant: &'static str, detail: String) -> Abandon {
        let detail = format!("user {}: {detail}", self.user);
        self.recorder
            .violation(self.io.process().node(), invariant, detail);
        Abandon
    }

    /// Sends a request whose effect must be over when it returns.
    async fn call<R: ApiRequest<Response: Send> + Sync>(
        &self,
        client: &mut RawClient,
        request: &R,
        version: i16,
    ) -> Result<R::Response, Abandon> {
        let start = self.io.now().monotonic;
        let response = client.call(request, version).await?;
        let is_certain = self.io.now().monotonic.since(start) < CERTAIN_WITHIN;
        is_certain.then_some(response).ok_or(Abandon)
    }

    /// Sends a request to any broker, as a super user.
    async fn administer<R: ApiRequest<Response: Send> + Sync>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, Abandon> {
        let broker = self.random.index(self.plan.brokers.len());
        let mut client = RawClient::new(self.io.clone(), self.plan.brokers[broker].0.clone());
        self.call(&mut client, request, version).await
    }

    async fn change_password(&mut self) -> Result<(), Abandon> {
        self.change += 1;
        self.passwords = [self.passwords[1], self.change];
        self.hash = PasswordHash::default();
        let request = requests::set_password(&self.user, &self.change.to_string());
        let results = self.administer(&request, 0).await?.results;
        succeeded(results.iter().map(|it| it.error_code))
    }

    async fn change_acls(&mut self) -> Result<(), Abandon> {
        while self.model.acls.len() > self.random.index(10) {
            let acl = self.model.acls[self.random.index(self.model.acls.len())].clone();
            self.model.acls.retain(|it| *it != acl);
            let results = self
                .administer(&requests::delete_acl(&acl), 3)
                .await?
                .filter_results;
            succeeded(results.iter().map(|it| it.error_code))?;
        }
        let mut added = Vec::new();
        for _ in 0..self.random.within(0..=5) {
            added.push(
                self.model
                    .random_acl(&self.user, &self.plan.topic, &mut self.random),
            );
        }
        self.create_acls(added).await
    }

    async fn create_acls(&mut self, mut added: Vec<Acl>) -> Result<(), Abandon> {
        self.change += 1;
        self.model.acls.extend(added.iter().cloned());
        added.push(self.marker());
        let results = self
            .administer(&requests::create_acls(&added), 3)
            .await?
            .results;
        succeeded(results.iter().map(|it| it.error_code))
    }

    /// No other ACL matches this transactional id.
    fn marker(&self) -> Acl {
        Acl {
            resource_type: ResourceType::TRANSACTIONAL_ID,
            pattern_type: PatternType::LITERAL,
            resource_name: self.change.to_string().into(),
            principal: format!("User:{}", self.user).into(),
            host: "*".into(),
            operation: Operation::DESCRIBE,
            permission: Permission::ALLOW,
        }
    }

    async fn honors_marker(&self, client: &mut RawClient) -> Result<bool, RawError> {
        let request = FindCoordinatorRequest {
            key: self.marker().resource_name,
            key_type: 1,
            ..Default::default()
        };
        let code = client.call(&request, 3).await?.error_code;
        Ok(code != ErrorCode::TransactionalIdAuthorizationFailed as i16)
    }

    /// A session with a broker that has applied the last change.
    async fn current_session(&mut self, mut session: Option<Session>) -> Result<Session, Abandon> {
        for _ in 0..ATTEMPTS_MAX {
            if session.is_none() {
                let broker = self.random.index(self.plan.brokers.len());
                let mut client =
                    RawClient::new(self.io.clone(), self.plan.brokers[broker].1.clone());
                let password = self.passwords[1].to_string();
                let login =
                    requests::log_in(&mut client, (&self.user, &password), false, &mut self.hash);
                session = (login.await == Ok(true)).then_some((client, broker));
            }
            if let Some((mut client, broker)) = session.take() {
                match self.honors_marker(&mut client).await {
                    Ok(true) => return Ok((client, broker)),
                    Ok(false) => session = Some((client, broker)),
                    Err(_) if self.plan.is_durable => {}
                    Err(_) => return Err(Abandon),
                }
            }
            self.io.sleep(Duration::from_millis(50)).await;
        }
        let detail = "no broker accepts the password and honors the last ACL".to_owned();
        Err(match self.plan.is_fault_free {
            true => self.report(WRONG_AUTHENTICATION, detail),
            false => Abandon,
        })
    }

    /// Tries the previous password, the current one, and a request without a login.
    async fn check_logins(&self, session: &mut RawClient, broker: usize) -> Result<(), Abandon> {
        let connect = || RawClient::new(self.io.clone(), self.plan.brokers[broker].1.clone());
        let mut accepted = [false; 2];
        for (accepted, password) in accepted.iter_mut().zip(self.passwords) {
            let (mut client, mut hash) = (connect(), PasswordHash::default());
            let login = (&*self.user, &*password.to_string());
            *accepted = requests::log_in(&mut client, login, false, &mut hash).await?;
        }
        if self.honors_marker(&mut connect()).await.is_ok() {
            return Err(self.report(
                WRONG_AUTHENTICATION,
                "a request before the login got a response".to_owned(),
            ));
        }
        // If the session is still open, the same process has handled the logins.
        self.honors_marker(session).await?;
        comparisons::count(WRONG_AUTHENTICATION);
        match accepted {
            [false, true] => Ok(()),
            [true, _] => Err(self.report(
                WRONG_AUTHENTICATION,
                "a wrong password was accepted".to_owned(),
            )),
            [_, false] => {
                Err(self.report(WRONG_AUTHENTICATION, "the password was rejected".to_owned()))
            }
        }
    }
}

fn succeeded(mut codes: impl Iterator<Item = i16>) -> Result<(), Abandon> {
    codes.all(|code| code == 0).then_some(()).ok_or(Abandon)
}
