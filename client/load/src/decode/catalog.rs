//! The columns of a topic's keys or values, agreed on by all who load it.
//!
//! `TOPIC/_ottla/value-columns/00000.columns` has the first ones, and each file behind it those that came later as well: Parquet
//! files without rows. Whoever puts the next one in place has decided, as with ranges. So a column has one type in
//! all files, whichever loader saw it first, and whenever.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use ottla_client::load::{ColumnHistory, StoreError};
use parquet::{
    errors::Result,
    file::{
        properties::WriterProperties,
        reader::{FileReader as _, SerializedFileReader},
        writer::SerializedFileWriter,
    },
    schema::types::Type,
};

use super::columns::Node;
use crate::stores::AnyStore;

/// Where they stand.
#[derive(Clone)]
pub(crate) struct Catalog {
    history: ColumnHistory<AnyStore>,
}

impl fmt::Debug for Catalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Catalog").field(&self.name(0)).finish()
    }
}

impl Catalog {
    /// Of a topic's keys or values: `what` says which.
    pub(crate) fn new(store: AnyStore, topic: &str, what: &str) -> Self {
        Self {
            history: ColumnHistory::new(store, topic, what),
        }
    }

    fn name(&self, number: usize) -> String {
        self.history.name(number)
    }

    /// What was agreed on under this number, if anything was.
    pub(super) async fn read(&self, number: usize) -> Result<Option<Node>, StoreError> {
        let name = self.name(number);
        let Some(file) = self.history.read(number).await? else {
            return Ok(None);
        };
        let columns = parse(file);
        let columns = columns.map_err(|why| StoreError::lasting(format!("read {name}"), why))?;
        Ok(Some(columns))
    }

    /// Puts columns in place under a number. Says whether nobody else was faster.
    pub(super) async fn propose(&self, number: usize, columns: &Node) -> Result<bool, StoreError> {
        let name = self.name(number);
        let file = format(columns);
        let file = file.map_err(|why| StoreError::lasting(format!("write {name}"), why))?;
        self.history.propose(number, file.into()).await
    }
}

fn format(columns: &Node) -> Result<Vec<u8>> {
    let schema = Type::group_type_builder("columns").with_fields(vec![columns.declare("all")?]);
    let properties = Arc::new(WriterProperties::default());
    let file = SerializedFileWriter::new(Vec::new(), Arc::new(schema.build()?), properties)?;
    file.into_inner()
}

fn parse(file: Bytes) -> Result<Node> {
    let reader = SerializedFileReader::new(file)?;
    let schema = reader.metadata().file_metadata().schema();
    let columns = schema.get_fields().first().map(|all| Node::declared(all));
    Ok(columns.unwrap_or(Node::Record(Vec::new())))
}

#[cfg(test)]
mod tests {
    use parquet::basic::{LogicalType, TimeUnit, Type as Physical};

    use super::*;

    #[test]
    fn columns_are_read_as_they_were_written_whatever_their_names() {
        let decimal = LogicalType::Decimal {
            scale: 2,
            precision: 9,
        };
        let time = LogicalType::Timestamp {
            is_adjusted_to_u_t_c: true,
            unit: TimeUnit::MICROS,
        };
        let field = |name: &str, node| (name.to_owned(), node);
        let columns = Node::Record(vec![
            field("a name; with {marks}", Node::leaf(Physical::INT64, None)),
            field("price", Node::leaf(Physical::BYTE_ARRAY, Some(decimal))),
            field(
                "lines",
                Node::List(Box::new(Node::Record(vec![
                    field("at", Node::leaf(Physical::INT64, Some(time))),
                    field("tags", Node::Map(Box::new(Node::text()))),
                ]))),
            ),
        ]);
        let file = format(&columns).unwrap();
        assert_eq!(parse(file.into()).unwrap(), columns);
    }
}
