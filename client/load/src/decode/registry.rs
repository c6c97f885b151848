//! A client for a Confluent-compatible schema registry, which maps schema IDs to schemas.

use std::{collections::BTreeSet, time::Duration};

use apache_avro::{Schema, schema::ResolvedSchema};
use ottla_client::load::StoreError;
use ottla_core::time::Instant;
use ottla_io::{Clock as _, real::RealIo};
use reqwest::{Client, StatusCode, Url};
use serde::{Deserialize, de::DeserializeOwned};

use super::{columns::Node, json_schema, shape::Shape};

/// How long to retry a missing schema. A new schema reaches the registry's nodes at different
/// times.
const MISSING_SCHEMA_TIMEOUT: Duration = Duration::from_secs(5);
/// The back-off between those retries.
const RETRY: Duration = Duration::from_millis(250);

#[derive(Clone, Debug)]
pub(super) struct Registry {
    io: RealIo,
    address: Url,
    client: Client,
    /// The expected schema type: `AVRO` or `JSON`.
    kind: &'static str,
}

#[derive(Debug)]
pub(super) enum WriterSchema {
    /// An Avro schema and the schemas that it references.
    Avro { schema: Schema, used: Vec<Schema> },
    /// The columns of a JSON Schema, or the reason why it has none.
    Json(Result<Node, String>),
}

impl WriterSchema {
    /// The shape of an Avro schema, or why a table cannot have its columns.
    pub(super) fn shape(&self) -> Result<Shape, String> {
        match self {
            Self::Avro { schema, used } => Shape::of(schema, used),
            Self::Json(_) => Err("its schema is not an Avro schema".into()),
        }
    }
}

/// Schemas by ID, each with the reason if it is unusable.
pub(super) type Schemas = Vec<(u32, Result<WriterSchema, String>)>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct SchemaResponse {
    schema: String,
    schema_type: Option<String>,
    #[serde(default)]
    references: Vec<Reference>,
    version: Option<i64>,
}

/// Whether a request also finds versions that were soft-deleted. Records and other schemas still
/// refer to those.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Deleted {
    Include,
    Exclude,
}

/// A reference to another schema.
#[derive(Deserialize)]
struct Reference {
    /// The name by which the referencing schema imports it.
    name: String,
    subject: String,
    version: i64,
}

impl Registry {
    /// # Errors
    /// If the HTTP client cannot be created, for example without root certificates.
    pub(super) fn new(io: RealIo, address: Url, kind: &'static str) -> Result<Self, String> {
        let client = Client::builder().build();
        let client = client.map_err(|error| {
            let why = cause(&error);
            format!("cannot create the schema registry client: {why}")
        })?;
        Ok(Self {
            io,
            address,
            client,
            kind,
        })
    }

    pub(super) fn now(&self) -> Instant {
        self.io.now().monotonic
    }

    /// Fetches schemas by ID. An unusable schema only invalidates the records that refer to it.
    pub(super) async fn schemas(&self, mut ids: BTreeSet<u32>) -> Result<Schemas, StoreError> {
        let mut schemas = Vec::new();
        let until = self.now().after(MISSING_SCHEMA_TIMEOUT);
        loop {
            for id in std::mem::take(&mut ids) {
                match self
                    .get_json(&["schemas", "ids", &id.to_string()], Deleted::Exclude)
                    .await?
                {
                    Some(fetched) => schemas.push((id, self.read(fetched).await?)),
                    None => _ = ids.insert(id),
                }
            }
            if ids.is_empty() || self.now() >= until {
                break;
            }
            self.io.sleep(RETRY).await;
        }
        let missing = |id| (id, Err(format!("the schema registry has no schema {id}")));
        schemas.extend(ids.into_iter().map(missing));
        Ok(schemas)
    }

    /// The latest schema of a subject, if it is usable. It is optional, because each record names
    /// its own schema.
    pub(super) async fn newest(&self, subject: &str) -> Result<Option<WriterSchema>, StoreError> {
        let Some(fetched) = self.latest(subject).await? else {
            return Ok(None);
        };
        let written = self.read(fetched).await?;
        if let Err(why) = &written {
            tracing::warn!(
                subject,
                why,
                "ignoring the latest schema, which is unusable"
            );
        }
        Ok(written.ok())
    }

    async fn latest(&self, subject: &str) -> Result<Option<SchemaResponse>, StoreError> {
        let path = ["subjects", subject, "versions", "latest"];
        self.get_json(&path, Deleted::Exclude).await
    }

    async fn version(
        &self,
        subject: &str,
        version: i64,
    ) -> Result<Option<SchemaResponse>, StoreError> {
        let path = ["subjects", subject, "versions", &version.to_string()];
        self.get_json(&path, Deleted::Include).await
    }

    /// Every readable version of a subject, or `None` if the registry does not provide them all.
    pub(super) async fn history(
        &self,
        subject: &str,
    ) -> Result<Option<Vec<WriterSchema>>, StoreError> {
        let path = ["subjects", subject, "versions"];
        let versions = match self.get_json::<Vec<i64>>(&path, Deleted::Include).await {
            Ok(Some(versions)) => Some(versions),
            Err(error) if !error.is_final => return Err(error),
            // Versions count from 1, so the latest one also shows which there are.
            _ => {
                let latest = self
                    .latest(subject)
                    .await?
                    .and_then(|fetched| fetched.version);
                latest.map(|latest| (1..=latest).collect())
            }
        };
        let Some(versions) = versions else {
            return Ok(None);
        };
        let mut history = Vec::new();
        for version in versions {
            match self.version(subject, version).await? {
                Some(fetched) => history.extend(self.read(fetched).await?),
                None => return Ok(None),
            }
        }
        Ok(Some(history))
    }

    async fn read(
        &self,
        fetched: SchemaResponse,
    ) -> Result<Result<WriterSchema, String>, StoreError> {
        let kind = fetched.schema_type.as_deref().unwrap_or("AVRO");
        if kind != self.kind {
            return Ok(Err(format!(
                "it is a schema of {kind}, not of {}",
                self.kind
            )));
        }
        let (mut used, mut wanted) = (Vec::new(), fetched.references);
        let mut requested = BTreeSet::new();
        while let Some(Reference {
            name,
            subject,
            version,
        }) = wanted.pop()
        {
            // Two referenced schemas may share a reference.
            if !requested.insert((subject.clone(), version)) {
                continue;
            }
            let Some(found) = self.version(&subject, version).await? else {
                return Ok(Err(format!(
                    "its schema refers to version {version} of subject {subject:?}, which the \
                     registry does not have"
                )));
            };
            wanted.extend(found.references);
            used.push((name, found.schema));
        }
        if kind == "JSON" {
            let columns = json_schema::columns(fetched.schema.as_bytes(), &used);
            return Ok(Ok(WriterSchema::Json(columns)));
        }
        // Two subjects may hold the same schema.
        let used: BTreeSet<&str> = used.iter().map(|(_, text)| text.as_str()).collect();
        let parsed = Schema::parse_str_with_list(&fetched.schema, &used);
        Ok(match parsed {
            Ok((schema, used)) => Ok(WriterSchema::Avro {
                schema,
                used: in_dependency_order(used),
            }),
            Err(error) => Err(error.to_string()),
        })
    }

    /// Sends a GET request. Returns `None` for 404.
    async fn get_json<T: DeserializeOwned>(
        &self,
        segments: &[&str],
        deleted: Deleted,
    ) -> Result<Option<T>, StoreError> {
        let encoded: Vec<_> = segments.iter().map(|it| percent_encode(it)).collect();
        let path = &encoded.join("/");
        let mut url = self.address.clone();
        let below = self.address.path().trim_end_matches('/');
        url.set_path(&format!("{below}/{path}"));
        if deleted == Deleted::Include {
            url.query_pairs_mut().append_pair("deleted", "true");
        }
        let transient = |why: &dyn ToString| self.error(path, why.to_string(), false);
        let response = self.client.get(url).send().await;
        let response = response.map_err(|error| transient(&error.without_url()))?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Ok(None),
            status => {
                let is_transient = !status.is_client_error()
                    || status == StatusCode::REQUEST_TIMEOUT
                    || status == StatusCode::TOO_MANY_REQUESTS;
                let why = format!("the response status is {status}");
                return Err(self.error(path, why, !is_transient));
            }
        }
        let text = response.bytes().await;
        let text = text.map_err(|error| transient(&error.without_url()))?;
        let fetched = serde_json::from_slice(&text);
        fetched
            .map(Some)
            .map_err(|error| self.permanent(path, &error.to_string()))
    }

    fn permanent(&self, path: &str, why: &str) -> StoreError {
        self.error(path, why.to_owned(), true)
    }

    fn error(&self, path: &str, why: String, is_final: bool) -> StoreError {
        // Name only the host, because the URL may contain a password.
        let host = self.address.host_str().unwrap_or_default();
        StoreError {
            what: format!("get {path} from the schema registry at {host}"),
            why,
            is_final,
            is_silence: false,
        }
    }
}

/// Sorts schemas so that each follows those that it refers to, as the Avro reader requires.
fn in_dependency_order(mut pending: Vec<Schema>) -> Vec<Schema> {
    let mut sorted = Vec::new();
    while !pending.is_empty() {
        let resolves = |next: &Schema| {
            ResolvedSchema::new_with_schemata(sorted.iter().chain([next]).collect()).is_ok()
        };
        // If none resolves, the reader reports the missing type.
        let next = pending.iter().position(resolves).unwrap_or(0);
        sorted.push(pending.remove(next));
    }
    sorted
}

/// Encodes a path segment. Subjects of references are often paths or URLs themselves.
fn percent_encode(segment: &str) -> String {
    let parts = url::form_urlencoded::byte_serialize(segment.as_bytes());
    // A form encodes a space as a plus sign, and a path does not.
    parts.collect::<String>().replace('+', "%20")
}

/// The root cause of an error. The outer errors only repeat the request.
fn cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use axum::Router;
    use ottla_io::{Spawn as _, real};

    use super::*;

    /// A mock registry that returns these responses in order and then repeats the last.
    #[expect(clippy::disallowed_methods, reason = "axum serves tokio's listener")]
    async fn serve(io: &RealIo, responses: &'static [(u16, &'static str)]) -> Registry {
        crate::objects::prepare_tls();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let requested = Arc::new(AtomicUsize::new(0));
        let response = move || {
            let next = requested
                .fetch_add(1, Ordering::Relaxed)
                .min(responses.len() - 1);
            let (status, text) = responses[next];
            async move { (axum::http::StatusCode::from_u16(status).unwrap(), text) }
        };
        let router = Router::new().fallback(response);
        let serving = async move { axum::serve(listener, router).await.unwrap() };
        io.spawn_detached("registry", Box::pin(serving));
        Registry::new(io.clone(), Url::parse(&address).unwrap(), "AVRO").unwrap()
    }

    #[test]
    fn missing_schema_is_retried() {
        let found = real::run(|io| async move {
            let responses = &[(404, "{}"), (200, r#"{"schema": "\"long\""}"#)];
            serve(&io, responses).await.schemas([7].into()).await
        });
        let found = found.unwrap().unwrap();
        assert!(matches!(found[..], [(7, Ok(_))]), "{found:?}");
    }

    #[test]
    fn unusable_latest_schema_is_ignored() {
        let other = r#"{"schema": "{}", "schemaType": "PROTOBUF"}"#;
        let torn = r#"{"schema": "{\"type\": \"rec"}"#;
        let newest = real::run(|io| async move {
            let mut newest = Vec::new();
            for response in [
                [(200_u16, other)],
                [(200, torn)],
                [(200, r#"{"schema": "\"long\""}"#)],
            ] {
                let registry = serve(&io, Box::leak(Box::new(response))).await;
                newest.push(registry.newest("t-value").await.unwrap().is_some());
            }
            newest
        });
        assert_eq!(newest.unwrap(), [false, false, true]);
    }

    #[test]
    fn busy_registry_is_transient_and_unauthorized_is_permanent() {
        let is_final = |responses: &'static [(u16, &'static str)]| {
            let requested = real::run(|io| async move {
                let registry = serve(&io, responses).await;
                registry.schemas([7].into()).await
            });
            requested.unwrap().unwrap_err().is_final
        };
        assert!(!is_final(&[(429, "")]) && !is_final(&[(408, "")]) && !is_final(&[(503, "")]));
        assert!(is_final(&[(401, "")]));
    }
}
