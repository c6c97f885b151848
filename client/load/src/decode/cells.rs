//! Shreds decoded values into Parquet columns: values with definition and repetition levels
//! (Dremel, Melnik et al. 2010).

use parquet::{
    basic::Type as Physical,
    column::writer::ColumnWriter,
    data_type::{
        BoolType, ByteArray, ByteArrayType, DataType, DoubleType, FloatType, Int32Type, Int64Type,
    },
    errors::{ParquetError, Result},
};

use super::columns::{Datum, Field, Node, distribute, route};

/// The buffered values and levels of one column.
#[derive(Debug)]
pub(crate) struct Cells {
    values: Values,
    definition: Vec<i16>,
    repetition: Vec<i16>,
}

#[derive(Debug)]
enum Values {
    Boolean(Vec<bool>),
    Int(Vec<i32>),
    Long(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Bytes(Vec<ByteArray>),
}

/// A value's position in the nested schema.
#[derive(Clone, Copy)]
struct Level {
    /// The definition level of its parent.
    definition: i16,
    /// The number of enclosing lists.
    lists: i16,
    /// The repetition level.
    repetition: i16,
}

impl Level {
    fn deeper(self, by: i16) -> Self {
        Self {
            definition: self.definition + by,
            ..self
        }
    }
}

impl Cells {
    /// Creates an empty buffer for each leaf column of a node.
    pub(crate) fn of(node: &Node) -> Vec<Self> {
        match node {
            Node::Leaf(leaf) => vec![Self::new(leaf.physical)],
            Node::Record(fields) => fields.iter().flat_map(|it| Self::of(&it.node)).collect(),
            Node::Variants(all) => all.iter().flat_map(|(_, node)| Self::of(node)).collect(),
            Node::List(item) => Self::of(item),
            Node::Map(value) => {
                let mut cells = vec![Self::new(Physical::BYTE_ARRAY)];
                cells.extend(Self::of(value));
                cells
            }
        }
    }

    fn new(physical: Physical) -> Self {
        let values = match physical {
            Physical::BOOLEAN => Values::Boolean(Vec::new()),
            Physical::INT32 => Values::Int(Vec::new()),
            Physical::INT64 => Values::Long(Vec::new()),
            Physical::FLOAT => Values::Float(Vec::new()),
            Physical::DOUBLE => Values::Double(Vec::new()),
            _ => Values::Bytes(Vec::new()),
        };
        Self {
            values,
            definition: Vec::new(),
            repetition: Vec::new(),
        }
    }

    /// Adds a value that passed [`Node::check`].
    pub(crate) fn push(all: &mut [Self], node: &Node, datum: Datum) {
        let level = Level {
            definition: 0,
            lists: 0,
            repetition: 0,
        };
        let mut cursor = Cursor {
            cells: all,
            next: 0,
        };
        cursor.add(node, datum, level);
    }

    fn push_cell(&mut self, datum: Datum, at: Level) {
        match (&mut self.values, datum) {
            (Values::Boolean(values), Datum::Boolean(value)) => values.push(value),
            (Values::Int(values), Datum::Long(value)) => {
                values.push(i32::try_from(value).unwrap_or_default());
            }
            (Values::Long(values), Datum::Long(value)) => values.push(value),
            (Values::Float(values), Datum::Double(value)) => values.push(value as f32),
            (Values::Double(values), Datum::Double(value)) => values.push(value),
            (Values::Bytes(values), Datum::Bytes(value)) => values.push(value.into()),
            // A null has levels but no value.
            _ => {}
        }
        self.definition.push(at.definition);
        self.repetition.push(at.repetition);
    }

    /// Writes the values and levels to a column writer.
    pub(crate) fn write(&self, column: &mut ColumnWriter<'static>) -> Result<()> {
        match &self.values {
            Values::Boolean(values) => self.write_as::<BoolType>(column, values),
            Values::Int(values) => self.write_as::<Int32Type>(column, values),
            Values::Long(values) => self.write_as::<Int64Type>(column, values),
            Values::Float(values) => self.write_as::<FloatType>(column, values),
            Values::Double(values) => self.write_as::<DoubleType>(column, values),
            Values::Bytes(values) => self.write_as::<ByteArrayType>(column, values),
        }
    }

    fn write_as<T: DataType>(
        &self,
        column: &mut ColumnWriter<'static>,
        values: &[T::T],
    ) -> Result<()> {
        let other = || ParquetError::General("unexpected column type (a bug)".into());
        let column = T::get_column_writer_mut(column).ok_or_else(other)?;
        let written = column.write_batch(values, Some(&self.definition), Some(&self.repetition));
        written.map(drop)
    }
}

/// The buffers of all columns, and the index of the next one.
struct Cursor<'a> {
    cells: &'a mut [Cells],
    next: usize,
}

impl Cursor<'_> {
    /// Adds a value to all columns below a node: each gets a cell, or several if it is in a list.
    fn add(&mut self, node: &Node, datum: Datum, at: Level) {
        match (node, datum) {
            (_, Datum::Null) => self.add_null(node, at),
            (Node::Variants(variants), datum) => {
                for ((_, node), datum) in variants.iter().zip(route(variants, datum)) {
                    self.add(node, datum, at);
                }
            }
            (Node::Leaf(leaf), datum) => self.push(leaf.store(datum), at.deeper(1)),
            (Node::Record(fields), datum) => self.add_fields(fields, datum, at),
            (Node::List(item), Datum::List(items)) => {
                let items = items.into_iter().map(|datum| (None, datum));
                self.add_items(node, item, items, at);
            }
            (Node::Map(value), Datum::Record(data)) => {
                let data = data.into_iter().map(|(key, datum)| (Some(key), datum));
                self.add_items(node, value, data, at);
            }
            _ => self.add_null(node, at),
        }
    }

    fn push(&mut self, datum: Datum, at: Level) {
        if let Some(cells) = self.cells.get_mut(self.next) {
            cells.push_cell(datum, at);
        }
        self.next += 1;
    }

    fn add_fields(&mut self, fields: &[Field], datum: Datum, at: Level) {
        for (field, datum) in fields.iter().zip(distribute(fields, datum)) {
            self.add(&field.node, datum, at.deeper(1));
        }
    }

    /// Adds the items of a list, or the keyed entries of a map.
    fn add_items(
        &mut self,
        node: &Node,
        item: &Node,
        items: impl Iterator<Item = (Option<String>, Datum)>,
        at: Level,
    ) {
        let first = self.next;
        let mut inside = Level {
            definition: at.definition + 2,
            lists: at.lists + 1,
            repetition: at.repetition,
        };
        for (key, datum) in items {
            self.next = first;
            if let Some(key) = key {
                self.push(Datum::Bytes(key.into()), inside);
            }
            self.add(item, datum, inside);
            inside.repetition = inside.lists;
        }
        if self.next == first {
            self.add_null(node, at.deeper(1));
        }
    }

    fn add_null(&mut self, node: &Node, at: Level) {
        match node {
            Node::Leaf(_) => self.push(Datum::Null, at),
            Node::Record(fields) => {
                for field in fields {
                    self.add_null(&field.node, at);
                }
            }
            Node::Variants(variants) => {
                for (_, node) in variants {
                    self.add_null(node, at);
                }
            }
            Node::List(item) => self.add_null(item, at),
            Node::Map(value) => {
                self.push(Datum::Null, at);
                self.add_null(value, at);
            }
        }
    }
}
