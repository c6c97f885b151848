//! A schema registry, as Confluent's: it gives the schema for the number that stands before each value.

use std::{collections::BTreeSet, time::Duration};

use apache_avro::{Schema, schema::ResolvedSchema};
use ottla_client::load::StoreError;
use ottla_core::time::Instant;
use ottla_io::{Clock as _, real::RealIo};
use reqwest::{Client, StatusCode, Url};
use serde::{Deserialize, de::DeserializeOwned};

use super::{columns::Node, json_schema, shape::Shape};

/// How long a schema that is not there is asked for: of a registry's nodes one hears after the other of what is new.
const MISSING: Duration = Duration::from_secs(5);
/// How long to wait before asking again.
const RETRY: Duration = Duration::from_millis(250);

/// One, by its address.
#[derive(Clone, Debug)]
pub(super) struct Registry {
    io: RealIo,
    address: Url,
    client: Client,
    /// What its schemas are to be of: AVRO or JSON.
    kind: &'static str,
}

/// A schema that values were written with.
#[derive(Debug)]
pub(super) enum WriterSchema {
    /// Of Avro, with those that it uses.
    Avro { schema: Schema, used: Vec<Schema> },
    /// Of JSON: the columns that it asks for, or why no table can have them.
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

/// Schemas by their numbers, or why one is of no use.
pub(super) type Schemas = Vec<(u32, Result<WriterSchema, String>)>;

/// What it says of a schema.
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

/// A schema that another one uses.
#[derive(Deserialize)]
struct Reference {
    /// What the other one calls it.
    name: String,
    subject: String,
    version: i64,
}

impl Registry {
    /// # Errors
    /// Why no registry can be asked from here, as where there are no certificates to know one by.
    pub(super) fn new(io: RealIo, address: Url, kind: &'static str) -> Result<Self, String> {
        let client = Client::builder().build();
        let client = client.map_err(|error| {
            let why = cause(&error);
            format!("no schema registry can be asked: {why}")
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

    /// The schemas that values with these numbers were written with, or why they cannot be read with one: that is the fault of
    /// those values alone.
    pub(super) async fn schemas(&self, mut ids: BTreeSet<u32>) -> Result<Schemas, StoreError> {
        let mut schemas = Vec::new();
        let until = self.now().after(MISSING);
        loop {
            for id in std::mem::take(&mut ids) {
                match self
                    .ask(&["schemas", "ids", &id.to_string()], Deleted::Exclude)
                    .await?
                {
                    Some(said) => schemas.push((id, self.read(said).await?)),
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

    /// The newest schema of a subject, if there is any that is of use. It is not needed: the columns of what comes are learnt from that.
    pub(super) async fn newest(&self, subject: &str) -> Result<Option<WriterSchema>, StoreError> {
        let Some(said) = self.latest(subject).await? else {
            return Ok(None);
        };
        let written = self.read(said).await?;
        if let Err(why) = &written {
            tracing::warn!(
                subject,
                why,
                "the newest schema is of no use, and is left out"
            );
        }
        Ok(written.ok())
    }

    async fn latest(&self, subject: &str) -> Result<Option<SchemaResponse>, StoreError> {
        let path = ["subjects", subject, "versions", "latest"];
        self.ask(&path, Deleted::Exclude).await
    }

    async fn version(&self, subject: &str, version: i64) -> Result<Option<SchemaResponse>, StoreError> {
        let path = ["subjects", subject, "versions", &version.to_string()];
        self.ask(&path, Deleted::Include).await
    }

    /// Every readable version of a subject, or `None` if the registry does not provide them all.
    pub(super) async fn history(&self, subject: &str) -> Result<Option<Vec<WriterSchema>>, StoreError> {
        let path = ["subjects", subject, "versions"];
        let versions = match self.ask::<Vec<i64>>(&path, Deleted::Include).await {
            Ok(Some(versions)) => Some(versions),
            Err(error) if !error.is_final => return Err(error),
            // Versions count from 1, so the latest one also shows which there are.
            _ => {
                let latest = self.latest(subject).await?.and_then(|said| said.version);
                latest.map(|latest| (1..=latest).collect())
            }
        };
        let Some(versions) = versions else {
            return Ok(None);
        };
        let mut history = Vec::new();
        for version in versions {
            match self.version(subject, version).await? {
                Some(said) => history.extend(self.read(said).await?),
                None => return Ok(None),
            }
        }
        Ok(Some(history))
    }

    async fn read(&self, said: SchemaResponse) -> Result<Result<WriterSchema, String>, StoreError> {
        let kind = said.schema_type.as_deref().unwrap_or("AVRO");
        if kind != self.kind {
            return Ok(Err(format!(
                "it is a schema of {kind}, not of {}",
                self.kind
            )));
        }
        let (mut used, mut wanted) = (Vec::new(), said.references);
        let mut asked = BTreeSet::new();
        while let Some(Reference {
            name,
            subject,
            version,
        }) = wanted.pop()
        {
            // Two that are used may use one more between them.
            if !asked.insert((subject.clone(), version)) {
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
            let columns = json_schema::columns(said.schema.as_bytes(), &used);
            return Ok(Ok(WriterSchema::Json(columns)));
        }
        // Two subjects may hold the same schema.
        let used: BTreeSet<&str> = used.iter().map(|(_, text)| text.as_str()).collect();
        let parsed = Schema::parse_str_with_list(&said.schema, &used);
        Ok(match parsed {
            Ok((schema, used)) => Ok(WriterSchema::Avro {
                schema,
                used: in_dependency_order(used),
            }),
            Err(error) => Err(error.to_string()),
        })
    }

    /// None for what it does not have.
    async fn ask<T: DeserializeOwned>(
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
        let answer = self.client.get(url).send().await;
        let answer = answer.map_err(|error| transient(&error.without_url()))?;
        match answer.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => return Ok(None),
            status => {
                let may_pass = !status.is_client_error()
                    || status == StatusCode::REQUEST_TIMEOUT
                    || status == StatusCode::TOO_MANY_REQUESTS;
                let why = format!("it answers with {status}");
                return Err(self.error(path, why, !may_pass));
            }
        }
        let text = answer.bytes().await;
        let text = text.map_err(|error| transient(&error.without_url()))?;
        let said = serde_json::from_slice(&text);
        said.map(Some)
            .map_err(|error| self.permanent(path, &error.to_string()))
    }

    fn permanent(&self, path: &str, why: &str) -> StoreError {
        self.error(path, why.to_owned(), true)
    }

    fn error(&self, path: &str, why: String, is_final: bool) -> StoreError {
        // Without the password that may stand in the address.
        let host = self.address.host_str().unwrap_or_default();
        StoreError {
            what: format!("ask the schema registry at {host} for {path}"),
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

/// The first cause of an error: what is around it says again what was tried.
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

    /// A registry that gives each of these answers once, and then the last one.
    #[expect(clippy::disallowed_methods, reason = "axum serves tokio's listener")]
    async fn serve(io: &RealIo, answers: &'static [(u16, &'static str)]) -> Registry {
        crate::objects::prepare_tls();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let asked = Arc::new(AtomicUsize::new(0));
        let answer = move || {
            let next = asked.fetch_add(1, Ordering::Relaxed).min(answers.len() - 1);
            let (status, text) = answers[next];
            async move { (axum::http::StatusCode::from_u16(status).unwrap(), text) }
        };
        let router = Router::new().fallback(answer);
        let serving = async move { axum::serve(listener, router).await.unwrap() };
        io.spawn_detached("registry", Box::pin(serving));
        Registry::new(io.clone(), Url::parse(&address).unwrap(), "AVRO").unwrap()
    }

    #[test]
    fn a_schema_that_one_node_lacks_for_a_moment_is_asked_for_again() {
        let found = real::run(|io| async move {
            let answers = &[(404, "{}"), (200, r#"{"schema": "\"long\""}"#)];
            serve(&io, answers).await.schemas([7].into()).await
        });
        let found = found.unwrap().unwrap();
        assert!(matches!(found[..], [(7, Ok(_))]), "{found:?}");
    }

    #[test]
    fn a_newest_schema_that_cannot_be_read_keeps_no_load_from_beginning() {
        let other = r#"{"schema": "{}", "schemaType": "PROTOBUF"}"#;
        let torn = r#"{"schema": "{\"type\": \"rec"}"#;
        let newest = real::run(|io| async move {
            let mut newest = Vec::new();
            for answer in [
                [(200_u16, other)],
                [(200, torn)],
                [(200, r#"{"schema": "\"long\""}"#)],
            ] {
                let registry = serve(&io, Box::leak(Box::new(answer))).await;
                newest.push(registry.newest("t-value").await.unwrap().is_some());
            }
            newest
        });
        assert_eq!(newest.unwrap(), [false, false, true]);
    }

    #[test]
    fn a_registry_that_is_busy_is_asked_again_and_one_that_refuses_is_not() {
        let is_final = |answers: &'static [(u16, &'static str)]| {
            let asked = real::run(|io| async move {
                let registry = serve(&io, answers).await;
                registry.schemas([7].into()).await
            });
            asked.unwrap().unwrap_err().is_final
        };
        assert!(!is_final(&[(429, "")]) && !is_final(&[(408, "")]) && !is_final(&[(503, "")]));
        assert!(is_final(&[(401, "")]));
    }
}
