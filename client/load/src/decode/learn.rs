//! Prepares a [`Decoder`] for a batch: fetches its schemas and adds the columns that it needs.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_client::load::StoreError;

use super::{
    CachedSchema, Decoder, Kind, ResolvedWriterSchema,
    columns::{ColumnMismatch, Node},
    evolve,
    infer::{self, Pins},
    members,
    registry::{Schemas, WriterSchema},
    split_schema_id,
};

/// How long a missing or unusable schema is cached before the registry is asked again.
const UNUSABLE_TTL: Duration = Duration::from_secs(60);

impl Decoder {
    /// Adapts the columns to the keys or values that are decoded next.
    pub(crate) async fn learn(&self, all: impl Iterator<Item = &Bytes>) -> Result<(), StoreError> {
        if matches!(self.kind, Kind::Bytes | Kind::Text) {
            return Ok(());
        }
        let all: Vec<&Bytes> = all.collect();
        let is_first = !self.known().is_initialized;
        let mut newest = None;
        if is_first {
            self.columns.include_late().await?;
            // The first file already has the columns that only the newest records use.
            if let Some((registry, subject)) = &self.registry {
                newest = registry.newest(subject).await?;
            }
        }
        let schemas = self.fetch_schemas(&all).await?;
        let fetched = schemas.iter().filter_map(|(_, it)| it.as_ref().ok());
        let written: Vec<&WriterSchema> = newest.iter().chain(fetched).collect();
        if self.kind == Kind::Json {
            self.learn_json(&all, &written, is_first).await?;
        } else if !written.is_empty() {
            self.learn_avro(&written).await?;
        }
        self.remember(schemas, self.kind == Kind::Avro);
        self.known().is_initialized = true;
        Ok(())
    }

    /// Fetches the Avro schemas of what is decoded next, for formats without columns.
    pub(crate) async fn learn_schemas(
        &self,
        all: impl Iterator<Item = &Bytes>,
    ) -> Result<(), StoreError> {
        if self.kind == Kind::Avro {
            let all: Vec<&Bytes> = all.collect();
            self.remember(self.fetch_schemas(&all).await?, false);
        }
        Ok(())
    }

    /// Compares the schema file with the stored columns, and describes a conflict. Writes nothing.
    pub(crate) async fn schema_conflict(&self) -> Result<Option<String>, StoreError> {
        let state = self.columns.refresh().await?;
        let mut columns = Node::clone(&state.columns);
        Ok(self.apply_schema(&mut columns, &state.frozen).err())
    }

    fn apply_schema(&self, columns: &mut Node, frozen: &Node) -> Result<(), String> {
        infer::apply_schema(columns, &self.declared, Some(frozen)).map_err(|mismatch| {
            let (what, ColumnMismatch { name, why }) = (self.what, mismatch.within(self.what));
            format!(
                "the schema conflicts with this folder: {name} {why}; change the schema, omit \
                 --{what}-schema, or load into another folder"
            )
        })
    }

    /// Fetches the schemas that these keys or values refer to and that are not cached.
    async fn fetch_schemas(&self, all: &[&Bytes]) -> Result<Schemas, StoreError> {
        let Some((registry, _)) = &self.registry else {
            return Ok(Vec::new());
        };
        let ids: BTreeSet<u32> = {
            let (known, now) = (self.known(), registry.now());
            let is_unknown = |id: &u32| {
                let cached = known.schemas.get(id);
                cached.is_none_or(|it| it.schema.is_err() && now.since(it.since) >= UNUSABLE_TTL)
            };
            // Big-endian UTF-16 starts like a header, but with an id of 2^24 or more.
            let is_id = |id: &u32| self.kind == Kind::Avro || *id < 1 << 24;
            let ids = all
                .iter()
                .filter_map(|bytes| Some(split_schema_id(bytes)?.0));
            ids.filter(is_id).filter(is_unknown).collect()
        };
        registry.schemas(ids).await
    }

    async fn learn_json(
        &self,
        all: &[&Bytes],
        schemas: &[&WriterSchema],
        is_first: bool,
    ) -> Result<(), StoreError> {
        let batch = || all.iter().filter_map(|bytes| self.json(bytes).ok());
        let columns = self.columns();
        // Most batches need no new columns.
        if !is_first && schemas.is_empty() && batch().all(|datum| columns.check(&datum).is_ok()) {
            return Ok(());
        }
        let conflict = |why| StoreError::permanent(format!("apply --{}-schema", self.what), why);
        self.columns
            .update(|version| {
                let (columns, frozen) = (&mut version.columns, &version.frozen);
                self.apply_schema(columns, frozen).map_err(conflict)?;
                for schema in schemas {
                    if let WriterSchema::Json(Ok(registered)) = schema {
                        let mut extended = columns.clone();
                        extended.extend(registered);
                        if !extended.is_too_wide() {
                            *columns = extended;
                        }
                    }
                }
                infer::learn(columns, self.what, batch, Pins::new(frozen, &self.declared));
                Ok(())
            })
            .await
    }

    async fn learn_avro(&self, schemas: &[&WriterSchema]) -> Result<(), StoreError> {
        let mut shapes: Vec<_> = schemas.iter().flat_map(|it| it.shape()).collect();
        // Unions come first, so that a type has one column in versions with and without a union.
        shapes.sort_by_key(|shape| Reverse(shape.unions()));
        let has_members = members::has_unassigned(&self.columns.refresh().await?.columns);
        let history = match &self.registry {
            Some((registry, subject)) if has_members => registry.history(subject).await?,
            _ => None,
        };
        let older: Vec<_> = history
            .iter()
            .flatten()
            .flat_map(WriterSchema::shape)
            .collect();
        let all: Vec<_> = shapes.iter().chain(&older).collect();
        self.columns
            .update(|version| {
                let (columns, frozen) = (&mut version.columns, &version.frozen);
                if has_members {
                    members::assign(columns, &all, history.is_some());
                }
                for shape in &shapes {
                    // `remember` records the conflict of a schema that does not merge.
                    if let Ok(merged) = evolve::merge_schema(columns, self.what, shape, frozen) {
                        *columns = merged.0;
                    }
                }
                Ok(())
            })
            .await
    }

    /// Caches schemas. With `has_columns`, a schema is usable only if it maps to the columns.
    fn remember(&self, schemas: Schemas, has_columns: bool) {
        let Some((registry, _)) = &self.registry else {
            return;
        };
        let state = self.columns.current();
        for (id, schema) in schemas {
            let shape = |written: &WriterSchema| {
                let (columns, frozen) = (&state.columns, &state.frozen);
                match evolve::merge_schema(columns, self.what, &written.shape()?, frozen) {
                    Ok((_, shape)) => Ok(shape),
                    Err(mismatch) => {
                        let ColumnMismatch { name, why } = mismatch.within(self.what);
                        Err(format!("in its schema {id}, {name} {why}"))
                    }
                }
            };
            let schema = schema.and_then(|written| {
                let shape = has_columns.then(|| shape(&written)).transpose()?;
                Ok(Arc::new(ResolvedWriterSchema { written, shape }))
            });
            let since = registry.now();
            self.known()
                .schemas
                .insert(id, CachedSchema { schema, since });
        }
    }
}
