//! Validation of the configurations of groups and client metrics subscriptions.

use alloc::format;
use alloc::string::String;

use ottla_wire::ErrorCode;

use super::request::ApiError;
use crate::config::resource_keys::{CLIENT_METRICS_KEYS, GROUP_KEYS, ResourceConfigKey};
use crate::config::{Entries, Layers, Value, broker_key};
use crate::metadata::ResourceType;

/// Checks a group's values against the broker's bounds, and that each session timeout exceeds its
/// heartbeat interval.
pub(super) fn check_group(layers: &Layers<'_>, values: &Entries) -> Result<(), ApiError> {
    for key in GROUP_KEYS {
        if let Some(Ok(value)) = values
            .get(key.name)
            .map(|value| value.trim().parse::<i64>())
        {
            check_bounds(layers, key, value)?;
        }
    }
    for kind in ["consumer", "share", "streams"] {
        let name = |what: &str| format!("{kind}.{what}.ms");
        let (session, heartbeat) = (name("session.timeout"), name("heartbeat.interval"));
        let is_set = values.contains_key(&session) || values.contains_key(&heartbeat);
        if is_set
            && effective_value(layers, values, &session)
                <= effective_value(layers, values, &heartbeat)
        {
            return invalid_config(format!("{session} must be greater than {heartbeat}"));
        }
    }
    Ok(())
}

/// Checks a value against the broker's `min` and `max` keys, where they exist. For example,
/// `group.consumer.min.session.timeout.ms` bounds `group.consumer.session.timeout.ms`.
/// `group.streams.max.standby.replicas` omits the `num.` of its key.
fn check_bounds(layers: &Layers<'_>, key: &ResourceConfigKey, value: i64) -> Result<(), ApiError> {
    let bound = |which: &str| {
        let rest = key.synonym.strip_prefix("group.")?;
        let (kind, rest) = rest.split_once('.')?;
        let rest = rest.strip_prefix("num.").unwrap_or(rest);
        let name = broker_key(&format!("group.{kind}.{which}.{rest}"))?.name;
        match layers.broker_value(name) {
            Some(Value::Integer(bound)) => Some(bound),
            _ => None,
        }
    };
    let rule = match (bound("min"), bound("max")) {
        (Some(min), Some(max)) if !(min..=max).contains(&value) => {
            format!("in the range {min} to {max} inclusive.")
        }
        (Some(min), None) if value < min => format!("greater than or equal to {min}"),
        (None, Some(max)) if value > max => format!("less than or equal to {max}"),
        _ => return Ok(()),
    };
    invalid_config(format!("{} must be {rule}", key.name))
}

/// The effective numeric value: the group's override, or else the broker's default.
fn effective_value(layers: &Layers<'_>, values: &Entries, name: &str) -> i64 {
    if let Some(Ok(own)) = values.get(name).map(|value| value.trim().parse()) {
        return own;
    }
    let key = GROUP_KEYS.iter().find(|key| key.name == name);
    match key.and_then(|key| layers.broker_value(key.synonym)) {
        Some(Value::Integer(number)) => number,
        _ => 0,
    }
}

/// The key of a group or of a client metrics subscription.
pub(super) fn key(kind: ResourceType, name: &str) -> Option<&'static ResourceConfigKey> {
    let keys = match kind {
        ResourceType::Group => GROUP_KEYS,
        ResourceType::ClientMetrics => CLIENT_METRICS_KEYS,
        _ => &[],
    };
    keys.iter().find(|key| key.name == name)
}

/// Checks a new value of a group or of a client metrics subscription, and returns the text to
/// store.
pub(super) fn stored_form(kind: ResourceType, name: &str, text: &str) -> Result<String, ApiError> {
    let (code, what) = match kind {
        ResourceType::Group => (ErrorCode::InvalidConfig, "group"),
        _ => (ErrorCode::InvalidRequest, "client metrics"),
    };
    let unknown = || ApiError::new(code, format!("Unknown {what} config name: {name}"));
    let stored = key(kind, name).ok_or_else(unknown)?.stored_form(text);
    stored.map_err(|(code, message)| ApiError::new(code, message))
}

fn invalid_config(why: String) -> Result<(), ApiError> {
    Err(ApiError::new(ErrorCode::InvalidConfig, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(set: &[(&str, &str)]) -> Result<(), ApiError> {
        let none = Entries::new();
        let layers = Layers {
            broker: &none,
            cluster: &none,
            file: &none,
        };
        let values = set.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        check_group(&layers, &values.collect())
    }

    #[test]
    fn group_values_must_be_within_the_brokers_bounds() {
        let session = "consumer.session.timeout.ms";
        assert_eq!(check(&[(session, "45000")]), Ok(()));
        for (set, why) in [
            (
                [(session, "44999")],
                "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
            ),
            (
                [(session, "60001")],
                "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
            ),
            (
                [("share.record.lock.duration.ms", "14999")],
                "share.record.lock.duration.ms must be in the range 15000 to 60000 inclusive.",
            ),
            (
                [("streams.num.standby.replicas", "3")],
                "streams.num.standby.replicas must be less than or equal to 2",
            ),
            (
                [("streams.task.offset.interval.ms", "1")],
                "streams.task.offset.interval.ms must be greater than or equal to 15000",
            ),
        ] {
            let error = check(&set).unwrap_err();
            assert_eq!(error.code, ErrorCode::InvalidConfig);
            assert_eq!(error.message.as_deref(), Some(why));
        }
    }

    #[test]
    fn session_timeout_must_exceed_the_heartbeat_interval() {
        let none = Entries::new();
        let file = Entries::from([
            (
                "group.consumer.min.session.timeout.ms".into(),
                "1000".into(),
            ),
            (
                "group.consumer.max.heartbeat.interval.ms".into(),
                "99000".into(),
            ),
        ]);
        let layers = Layers {
            broker: &none,
            cluster: &none,
            file: &file,
        };
        let values = Entries::from([
            ("consumer.session.timeout.ms".into(), "9000".into()),
            ("consumer.heartbeat.interval.ms".into(), "9000".into()),
        ]);
        let error = check_group(&layers, &values).unwrap_err();
        assert_eq!(
            error.message.as_deref(),
            Some("consumer.session.timeout.ms must be greater than consumer.heartbeat.interval.ms")
        );
    }
}
