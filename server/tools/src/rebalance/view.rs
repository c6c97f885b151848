//! Reads the current state of the cluster.
//!
//! A broker's metadata may be arbitrarily old. A view therefore comes from one broker that has
//! replicated all the metadata that was committed when the reading began.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use futures_util::future::join_all;
use ottla_client::{
    Broker, ErrorCode, Partition, Topic, TopicPartition,
    admin::{Admin, AdminError, ConfigResource, LogDir, QuorumDescription, Reassignment},
};
use ottla_io::{Clock as _, real::RealIo};

use crate::{
    connection::Session,
    health::{Node, State, Survey, is_fetching},
    tool::Failure,
};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How often the quorum is described while a broker lacks committed metadata.
const CATCH_UP_POLLS: usize = 8;

/// How long a broker may take to apply metadata that it has replicated. It is usually milliseconds.
const APPLY_ALLOWANCE: Duration = Duration::from_millis(500);

/// How long the quorum may take to replace a leader that has just stopped.
const ELECTION_ALLOWANCE: Duration = Duration::from_secs(5);

const DOWN: &str = "down or fenced";

pub(super) struct View {
    /// Sends its requests to the broker that the view came from.
    pub(super) admin: Admin<RealIo>,
    pub(super) survey: Survey,
    /// Whether each registered broker is fenced.
    pub(super) registered: BTreeMap<i32, bool>,
    /// Sorted by name.
    pub(super) topics: Vec<Topic>,
    pub(super) moving: BTreeMap<TopicPartition, Reassignment>,
    /// The log directories of the live brokers that have current metadata.
    pub(super) log_dirs: BTreeMap<i32, Vec<LogDir>>,
    /// The result of [`View::obstacle`] for each live broker.
    obstacles: BTreeMap<i32, Option<&'static str>>,
}

/// Repeats `attempt` until it succeeds, or fails after `timeout`.
pub(super) async fn retry<T>(
    io: &RealIo,
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let deadline = io.now().monotonic.after(timeout);
    loop {
        match attempt().await {
            Err(_) if io.now().monotonic < deadline => io.sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}

impl View {
    /// The first view of a command. It waits for an election, but not for an unreachable cluster.
    pub(super) async fn first(io: &RealIo, session: &Session) -> Result<Self, Failure> {
        session.probing_admin()?.registered_brokers().await?;
        retry(io, ELECTION_ALLOWANCE, async || {
            Self::read(io, session).await
        })
        .await
    }

    pub(super) async fn read(io: &RealIo, session: &Session) -> Result<Self, Failure> {
        let probing = session.probing_admin()?;
        let (source, committed) = current_broker(io, &probing).await?;
        let (admin, probing) = (session.admin()?.through(&source), probing.through(&source));
        let earlier = admin.list_reassignments().await?;
        io.sleep(APPLY_ALLOWANCE).await;
        let survey = Survey::of(io, &probing).await?;
        let quorum = survey.quorum.clone().ok_or_else(no_leader)?;
        let brokers = survey.nodes.values().filter(|node| node.is_broker());
        let mut view = Self {
            admin,
            registered: brokers.map(|node| (node.id, !node.unfenced)).collect(),
            survey,
            topics: Vec::new(),
            moving: earlier,
            log_dirs: BTreeMap::new(),
            obstacles: BTreeMap::new(),
        };
        view.find_replaced_brokers(&probing).await;
        view.add_disks(|id| has_replicated(&quorum, id, committed))
            .await?;
        view.add_partitions(io).await?;
        Ok(view)
    }

    /// Marks a fenced broker as down if it is another broker that responds at its address. A broker
    /// describes only its own configuration.
    async fn find_replaced_brokers(&mut self, probing: &Admin<RealIo>) {
        let nodes = self.survey.nodes.values_mut();
        for node in nodes.filter(|it| it.is_broker() && !it.unfenced && it.state != State::Down) {
            if let Err(AdminError::Broker(error)) = cordoned_dirs(probing, node.id).await
                && error.code == ErrorCode::InvalidRequest
            {
                node.state = State::Down;
            }
        }
    }

    async fn add_disks(&mut self, is_current: impl Fn(i32) -> bool) -> Result<(), Failure> {
        let live = self.survey.nodes.values().filter(|node| is_live(node));
        let (current, behind): (Vec<i32>, _) = live.map(|it| it.id).partition(|id| is_current(*id));
        let behind = behind.into_iter();
        self.obstacles = behind.map(|id| (id, Some("behind on metadata"))).collect();
        let requests = self
            .survey
            .brokers
            .iter()
            .filter(|it| current.contains(&it.id));
        let requests = requests.map(async |broker| {
            let (admin, id) = (self.admin.through(broker), broker.id);
            let dirs = admin
                .describe_log_dirs(&[id])
                .await?
                .remove(&id)
                .transpose()?;
            let cordoned = match cordoned_dirs(&admin, id).await {
                // A dry run does not need the right to describe configuration.
                Err(AdminError::Broker(_)) => String::new(),
                result => result?,
            };
            Ok::<_, AdminError>((id, dirs.unwrap_or_default(), cordoned))
        });
        for response in join_all(requests).await {
            let (id, dirs, cordoned) = response?;
            self.obstacles.insert(id, disk_obstacle(&dirs, &cordoned));
            self.log_dirs.insert(id, dirs);
        }
        Ok(())
    }

    /// Metadata lists the old and the new replicas of a moving partition together. Taking such a
    /// list for the assignment would raise the replication factor. So this reads again if a
    /// reassignment has just ended, and the metadata may be from before its end.
    async fn add_partitions(&mut self, io: &RealIo) -> Result<(), Failure> {
        loop {
            let mut earlier = std::mem::take(&mut self.moving);
            earlier.extend(self.admin.list_reassignments().await?);
            self.topics = self.admin.list_topics().await?;
            self.moving = self.admin.list_reassignments().await?;
            let is_outdated = |(name, ended): (&TopicPartition, &Reassignment)| {
                let partition = self
                    .partition(name)
                    .filter(|_| !self.moving.contains_key(name));
                partition.is_some_and(|(_, it)| it.replicas == ended.replicas)
            };
            if !earlier.iter().any(is_outdated) {
                self.survey.add_replicas(&self.topics);
                return Ok(());
            }
            io.sleep(APPLY_ALLOWANCE).await;
        }
    }

    pub(super) fn partition(&self, name: &TopicPartition) -> Option<(&Topic, &Partition)> {
        let index = self.topics.binary_search_by(|it| it.name.cmp(&name.topic));
        let topic = &self.topics[index.ok()?];
        Some((topic, topic.partitions.get(name.partition as usize)?))
    }

    /// A partition's replicas before and after its reassignment. They are equal if it has none.
    pub(super) fn replicas(&self, name: &TopicPartition, partition: &Partition) -> [Vec<i32>; 2] {
        match self.moving.get(name) {
            Some(it) => [&it.adding, &it.removing].map(|others| {
                let kept = it.replicas.iter().filter(|id| !others.contains(id));
                kept.copied().collect()
            }),
            None => [partition.replicas.clone(), partition.replicas.clone()],
        }
    }

    pub(super) fn is_live(&self, id: i32) -> bool {
        self.obstacles.contains_key(&id)
    }

    /// Why a broker cannot take a new replica, as the end of "it is ...".
    pub(super) fn obstacle(&self, id: i32) -> Option<&'static str> {
        self.obstacles.get(&id).copied().unwrap_or(Some(DOWN))
    }

    /// The size of a partition's largest replica; 0 if unknown.
    pub(super) fn size(&self, name: &TopicPartition) -> u64 {
        let dirs = self.log_dirs.values().flatten();
        let sizes = dirs.filter_map(|dir| dir.replicas.get(name)?.size.try_into().ok());
        sizes.max().unwrap_or(0)
    }
}

fn is_live(node: &Node) -> bool {
    node.unfenced && node.state != State::Down
}

fn no_leader() -> Failure {
    Failure::new("the metadata quorum has no leader").hint("`ottla cluster health` shows the nodes")
}

fn has_replicated(quorum: &QuorumDescription, id: i32, offset: i64) -> bool {
    let mut replicas = quorum.voters.iter().chain(&quorum.observers);
    replicas.any(|it| it.id == id && it.log_end >= offset && is_fetching(quorum, it))
}

/// Returns a broker that has replicated the metadata log up to its high watermark, and that offset.
async fn current_broker(io: &RealIo, probing: &Admin<RealIo>) -> Result<(Broker, i64), Failure> {
    let mut brokers = probing.registered_brokers().await?.brokers;
    brokers.sort_by_key(|it| it.is_fenced);
    for candidate in brokers.iter().map(|it| &it.broker) {
        let admin = probing.through(candidate);
        let mut quorum = match admin.describe_quorum().await {
            Ok(quorum) if quorum.leader.is_some() && quorum.high_watermark >= 0 => quorum,
            Err(AdminError::Broker(error)) if !error.code.is_retriable() => {
                return Err(error.into());
            }
            _ => continue,
        };
        let committed = quorum.high_watermark;
        for _ in 0..CATCH_UP_POLLS {
            let mut unfenced = brokers.iter().filter(|it| !it.is_fenced);
            if unfenced.all(|it| has_replicated(&quorum, it.broker.id, committed)) {
                break;
            }
            io.sleep(POLL_INTERVAL).await;
            quorum = admin.describe_quorum().await?;
        }
        if has_replicated(&quorum, candidate.id, committed) {
            return Ok((candidate.clone(), committed));
        }
    }
    Err(
        Failure::new("the metadata quorum has no leader, or no broker has its latest records")
            .hint("`ottla cluster health` shows the nodes"),
    )
}

async fn cordoned_dirs(admin: &Admin<RealIo>, id: i32) -> Result<String, AdminError> {
    let (resource, keys) = (ConfigResource::broker(id), ["cordoned.log.dirs".into()]);
    let entries = admin.describe_configs(&resource, Some(&keys)).await?;
    Ok(entries
        .iter()
        .filter_map(|it| it.value.as_deref())
        .collect())
}

/// Why none of a broker's directories can take a new replica.
fn disk_obstacle(dirs: &[LogDir], cordoned: &str) -> Option<&'static str> {
    let paths = cordoned
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty());
    // A broker may report the absolute path of a directory that is configured with a relative one.
    let paths: BTreeSet<&str> = paths.map(|it| it.trim_start_matches("./")).collect();
    let is_cordoned = |dir: &LogDir| {
        let path = Path::new(dir.path.as_str());
        paths.iter().any(|it| *it == "*" || path.ends_with(it))
    };
    let mut online = dirs.iter().filter(|dir| dir.state.is_ok()).peekable();
    match online.peek() {
        None => Some("without a working log directory"),
        Some(_) => online.all(is_cordoned).then_some("cordoned"),
    }
}

/// The sizes of the replicas on those of `brokers` that respond.
pub(super) async fn sizes(
    admin: &Admin<RealIo>,
    brokers: BTreeSet<i32>,
) -> BTreeMap<(TopicPartition, i32), u64> {
    let requests = brokers.iter().map(std::slice::from_ref);
    let responses = join_all(requests.map(|id| admin.describe_log_dirs(id))).await;
    let mut sizes = BTreeMap::new();
    for (broker, dirs) in responses.into_iter().flatten().flatten() {
        let replicas = dirs.into_iter().flatten().flat_map(|dir| dir.replicas);
        for (name, replica) in replicas.filter(|(_, replica)| !replica.is_future) {
            sizes.insert((name, broker), replica.size.try_into().unwrap_or(0));
        }
    }
    sizes
}
