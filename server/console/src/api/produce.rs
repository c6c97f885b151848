//! Produces one record.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use ottla_client::{
    Header,
    producer::{Producer, ProducerConfig, Record, SendFailure},
};
use serde::Deserialize;
use serde_json::json;

use super::{Long, Reply, usage};
use crate::{error::ApiError, identity::Identity};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Data {
    Text(String),
    Base64(String),
}

fn decode(field: &str, data: Option<Data>) -> Result<Option<Bytes>, ApiError> {
    match data {
        None => Ok(None),
        Some(Data::Text(text)) => Ok(Some(text.into())),
        Some(Data::Base64(text)) => {
            let text: String = text.split_ascii_whitespace().collect();
            let invalid = |error| ApiError::invalid(format!("{field} is not Base64: {error}"));
            Ok(Some(BASE64_STANDARD.decode(text).map_err(invalid)?.into()))
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewRecord {
    topic: String,
    partition: Option<i32>,
    key: Option<Data>,
    value: Option<Data>,
    #[serde(default)]
    headers: Vec<(String, Option<Data>)>,
}

pub(super) async fn produce(identity: &Identity, request: NewRecord) -> Reply {
    let mut record = Record::to(&request.topic);
    record.partition = request.partition;
    record.key = decode("the key", request.key)?;
    record.value = decode("the value", request.value)?;
    for (key, value) in request.headers {
        let (key, value) = (key.into(), decode("a header", value)?);
        record.headers.push(Header { key, value });
    }
    // The producer would wait for a missing topic until its timeout.
    let topic = usage::describe_topic(identity, &request.topic).await?;
    usage::select_partitions(&topic, request.partition)?;
    send(identity, record).await
}

pub(super) async fn send(identity: &Identity, record: Record) -> Reply {
    let target = &identity.target;
    let config = ProducerConfig {
        client: target.config.clone(),
        max_block: target.config.api_timeout,
        delivery_timeout: target.config.api_timeout,
        ..ProducerConfig::default()
    };
    let builder = Producer::builder(target.io.clone(), [&target.bootstrap]);
    let builder = builder.config(config).connector(identity.connector.clone());
    let producer = builder.build().map_err(ApiError::upstream)?;
    match producer.send(record).await {
        Ok(sent) => Ok(json!({"partition": sent.partition.partition, "offset": Long(sent.offset)})),
        Err(error) => Err(match error.reason {
            SendFailure::Broker(cause) if !error.may_be_written => cause.into(),
            SendFailure::TooLarge { .. } => ApiError::invalid(error.to_string()),
            _ => ApiError::upstream(error),
        }),
    }
}
