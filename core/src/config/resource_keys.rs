//! The configuration keys of groups and of client metrics subscriptions.

use alloc::{
    collections::BTreeSet,
    format,
    string::{String, ToString},
};

use ottla_wire::ErrorCode;

use super::{
    Kind,
    java_syntax::{is_duration, is_malformed_regex},
    spelling::{java_trim, join_distinct, trim},
};

/// A key of a group or of a client metrics subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceConfigKey {
    /// The key as clients send it.
    pub name: &'static str,
    /// The type that values must parse as.
    pub kind: Kind,
    /// The value that applies if neither the key nor its synonym is set.
    pub default: &'static str,
    /// The broker key that gives the default; empty if there is none.
    pub synonym: &'static str,
    /// The documentation that DescribeConfigs returns.
    pub doc: &'static str,
    /// The minimum of a numeric value.
    min: i32,
    /// The allowed values. Empty if the key is not an enumeration.
    allowed: &'static [&'static str],
}

impl ResourceConfigKey {
    const fn doc(mut self, doc: &'static str) -> Self {
        self.doc = doc;
        self
    }

    /// The value as Kafka describes it. Text that is not a valid value is returned unchanged.
    #[must_use]
    pub fn canonical(&self, text: &str) -> String {
        self.stored_form(text).unwrap_or_else(|_| text.into())
    }

    /// Checks a value, and returns it in Kafka's spelling. That is also what is stored: Kafka's
    /// group coordinator fails on a number with blanks around it.
    pub(crate) fn stored_form(&self, text: &str) -> Result<String, (ErrorCode, String)> {
        let invalid = |code, why: &str| {
            let message = format!(
                "Invalid value {text} for configuration {}: {why}",
                self.name
            );
            Err((code, message))
        };
        let reject = |why: &str| invalid(ErrorCode::InvalidConfig, why);
        let value = trim(text);
        let lower_case = value.to_ascii_lowercase();
        match (self.kind, value.parse::<i32>()) {
            (Kind::Int, Err(_)) => reject("Not a number of type INT"),
            (Kind::Int, Ok(ms)) if self.name == "interval.ms" => match ms {
                _ if (self.min..=PUSH_INTERVAL_MS_MAX).contains(&ms) => Ok(ms.to_string()),
                _ => invalid(
                    ErrorCode::InvalidRequest,
                    &format!("Value must be from {} to {PUSH_INTERVAL_MS_MAX}", self.min),
                ),
            },
            (Kind::Int, Ok(number)) if number < self.min => {
                reject(&format!("Value must be at least {}", self.min))
            }
            (Kind::Int, Ok(number)) => Ok(number.to_string()),
            (Kind::Long, _) => match value.parse::<i64>() {
                Ok(number) if number >= self.min.into() => Ok(number.to_string()),
                Ok(_) => reject(&format!("Value must be at least {}", self.min)),
                Err(_) => reject("Not a number of type LONG"),
            },
            (Kind::List, _) => self.stored_list(text),
            _ if self.name == "share.auto.offset.reset" => match value.split_once(':') {
                None if ["earliest", "latest"].contains(&lower_case.as_str()) => Ok(lower_case),
                Some(("by_duration", duration)) if is_duration(duration) => Ok(value.into()),
                _ => reject("Must be earliest, latest or by_duration:PnDTnHnMn.nS"),
            },
            _ if self.name == "errors.deadletterqueue.topic.name" => match java_trim(text) {
                name if name.starts_with("__") => Err((
                    ErrorCode::InvalidConfig,
                    format!("{}: DLQ topic name must not start with '__'", self.name),
                )),
                name => Ok(name.into()),
            },
            (Kind::Boolean, _) if self.allowed.contains(&lower_case.as_str()) => Ok(lower_case),
            _ if self.allowed.contains(&value) => Ok(value.into()),
            _ if self.name == "streams.assignor.name" => Err((
                ErrorCode::InvalidConfig,
                format!(
                    "{} '{value}' is not a registered task assignor. Registered assignors are: [sticky].",
                    self.name
                ),
            )),
            _ => reject(&format!(
                "String must be one of: {}",
                self.allowed.join(", ")
            )),
        }
    }

    fn stored_list(&self, text: &str) -> Result<String, (ErrorCode, String)> {
        let name = self.name;
        let items = || java_trim(text).split(',').map(str::trim_ascii);
        let invalid = |why: &str| format!("Invalid value {text} for configuration {name}: {why}");
        let mut patterns = items().filter(|item| !item.is_empty() && name == "match");
        let message =
            if name == RACK_AWARE_TAGS && BTreeSet::from_iter(items()).len() < items().count() {
                format!("{name} must not contain duplicate tag keys.")
            } else if !trim(text).is_empty() && items().any(str::is_empty) {
                invalid("List items must not be empty")
            } else if let Some(item) = patterns.find(|item| !is_client_match(item)) {
                invalid(&format!("Illegal client matching pattern: {item}"))
            } else {
                return Ok(join_distinct(items()));
            };
        Err((ErrorCode::InvalidConfig, message))
    }
}

const RACK_AWARE_TAGS: &str = "streams.rack.aware.assignment.tags";

/// Kafka's upper bound for a subscription's `interval.ms`.
const PUSH_INTERVAL_MS_MAX: i32 = 3_600_000;

/// Whether `item` is `SELECTOR=REGEX` (KIP-714).
fn is_client_match(item: &str) -> bool {
    const SELECTORS: [&str; 6] = [
        "client_id",
        "client_instance_id",
        "client_software_name",
        "client_software_version",
        "client_source_address",
        "client_source_port",
    ];
    let parts = item.trim_end_matches('=').split_once('=');
    parts.is_some_and(|(selector, pattern)| {
        SELECTORS.contains(&java_trim(selector))
            && !pattern.contains('=')
            && !is_malformed_regex(java_trim(pattern))
    })
}

const fn number(
    name: &'static str,
    default: &'static str,
    synonym: &'static str,
    min: i32,
) -> ResourceConfigKey {
    ResourceConfigKey {
        name,
        kind: Kind::Int,
        default,
        synonym,
        doc: "",
        min,
        allowed: &[],
    }
}

const fn text(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    synonym: &'static str,
    allowed: &'static [&'static str],
) -> ResourceConfigKey {
    ResourceConfigKey {
        name,
        kind,
        default,
        synonym,
        doc: "",
        min: 0,
        allowed,
    }
}

/// The keys of a group, sorted by name.
#[rustfmt::skip]
pub static GROUP_KEYS: &[ResourceConfigKey] = &[
    number("consumer.assignment.interval.ms", "1000", "group.consumer.assignment.interval.ms", 0).doc("The minimum time in milliseconds between two assignments of a consumer group."),
    text("consumer.assignor.offload.enable", Kind::Boolean, "true", "group.consumer.assignor.offload.enable", &["true", "false"]).doc("Whether Kafka computes the assignments of a consumer group on another thread. It has no effect in Ottla."),
    number("consumer.heartbeat.interval.ms", "5000", "group.consumer.heartbeat.interval.ms", 1).doc("How often a member of a consumer group must send a heartbeat, in milliseconds."),
    number("consumer.session.timeout.ms", "45000", "group.consumer.session.timeout.ms", 1).doc("The time in milliseconds without a heartbeat after which a member of a consumer group is removed."),
    text("errors.deadletterqueue.copy.record.enable", Kind::Boolean, "false", "", &["true", "false"]).doc("Whether a dead letter has the key and value of its record, and not only headers that locate it."),
    text("errors.deadletterqueue.topic.name", Kind::String, "", "", &[]).doc("The topic to which a share group writes a dead letter for each record that is rejected or reaches the delivery limit. Empty for none."),
    number("share.assignment.interval.ms", "1000", "group.share.assignment.interval.ms", 0).doc("The minimum time in milliseconds between two assignments of a share group."),
    text("share.assignor.offload.enable", Kind::Boolean, "true", "group.share.assignor.offload.enable", &["true", "false"]).doc("Whether Kafka computes the assignments of a share group on another thread. It has no effect in Ottla."),
    text("share.auto.offset.reset", Kind::String, "latest", "", &[]).doc("Where a share group starts to read a partition: `earliest`, `latest`, or `by_duration:` and an ISO 8601 duration (PT1H) for records that are not older than it."),
    number("share.delivery.count.limit", "5", "group.share.delivery.count.limit", 2).doc("The maximum number of delivery attempts for a record in a share group."),
    number("share.heartbeat.interval.ms", "5000", "group.share.heartbeat.interval.ms", 1).doc("How often a member of a share group must send a heartbeat, in milliseconds."),
    text("share.isolation.level", Kind::String, "read_uncommitted", "", &["read_committed", "read_uncommitted"]).doc("Which records of transactions a share group gets: only those that are committed (`read_committed`), or all, even aborted ones (`read_uncommitted`)."),
    number("share.partition.max.record.locks", "2000", "group.share.partition.max.record.locks", 100).doc("How many records of a partition a share group may hold locked at once."),
    number("share.record.lock.duration.ms", "30000", "group.share.record.lock.duration.ms", 1000).doc("How many milliseconds a record stays locked for the share group member that acquired it."),
    text("share.renew.acknowledge.enable", Kind::Boolean, "true", "", &["true", "false"]).doc("Whether members of a share group may renew the lock of a record."),
    number("share.session.timeout.ms", "45000", "group.share.session.timeout.ms", 1).doc("The time in milliseconds without a heartbeat after which a member of a share group is removed."),
    ResourceConfigKey { kind: Kind::Long, ..number("streams.acceptable.recovery.lag", "10000", "group.streams.acceptable.recovery.lag", 0) }.doc("The lag in records up to which a member counts a task as caught up."),
    number("streams.assignment.interval.ms", "1000", "group.streams.assignment.interval.ms", 0).doc("The minimum time in milliseconds between two assignments of a streams group."),
    text("streams.assignor.name", Kind::String, "sticky", "group.streams.assignors", &["sticky"]).doc("The assignor of a streams group's tasks."),
    text("streams.assignor.offload.enable", Kind::Boolean, "true", "group.streams.assignor.offload.enable", &["true", "false"]).doc("Whether Kafka computes the assignments of a streams group on another thread. It has no effect in Ottla."),
    number("streams.heartbeat.interval.ms", "5000", "group.streams.heartbeat.interval.ms", 1).doc("How often a member of a streams group must send a heartbeat, in milliseconds."),
    number("streams.initial.rebalance.delay.ms", "3000", "group.streams.initial.rebalance.delay.ms", 0).doc("How many milliseconds a new streams group waits for more members before its first assignment."),
    number("streams.num.standby.replicas", "0", "group.streams.num.standby.replicas", 0).doc("How many standby copies of each task's state a streams group keeps."),
    number("streams.num.warmup.replicas", "2", "group.streams.num.warmup.replicas", 0).doc("The maximum number of warm-up tasks of a streams group."),
    text(RACK_AWARE_TAGS, Kind::List, "", "group.streams.rack.aware.assignment.tags", &[]).doc("The client tags that every member of a streams group is expected to have."),
    number("streams.session.timeout.ms", "45000", "group.streams.session.timeout.ms", 1).doc("The time in milliseconds without a heartbeat after which a member of a streams group is removed."),
    number("streams.task.offset.interval.ms", "60000", "group.streams.task.offset.interval.ms", 1).doc("How often a member of a streams group reports its tasks' offsets, in milliseconds."),
];

/// The keys of a client metrics subscription (KIP-714), sorted by name.
#[rustfmt::skip]
pub static CLIENT_METRICS_KEYS: &[ResourceConfigKey] = &[
    number("interval.ms", "300000", "", 100).doc("How often a client pushes its metrics, in milliseconds."),
    text("match", Kind::List, "", "", &[]).doc("The clients that the subscription applies to: comma-separated NAME=REGEX selectors, all of which must match. Empty matches every client."),
    text("metrics", Kind::List, "", "", &[]).doc("Comma-separated name prefixes of the metrics to push. `*` selects all metrics, and an empty list selects none."),
];
