//! Decoded values as Parquet's columns keep them: values, and for each place the levels that say how deep it is defined
//! and where lists go on (Dremel, Melnik et al. 2010).

use parquet::{
    basic::Type as Physical,
    column::writer::ColumnWriter,
    data_type::{
        BoolType, ByteArray, ByteArrayType, DataType, DoubleType, FloatType, Int32Type, Int64Type,
    },
    errors::{ParquetError, Result},
};

use super::columns::{Datum, Field, Node, distribute, route};

/// The cells of one column.
#[derive(Debug)]
pub(crate) struct Cells {
    values: Values,
    defined: Vec<i16>,
    repeats: Vec<i16>,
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

/// Where a value stands.
#[derive(Clone, Copy)]
struct Level {
    /// How deep it is defined that it may be there.
    defined: i16,
    /// Lists around it.
    lists: i16,
    /// Which of them goes on with it.
    repeats: i16,
}

impl Level {
    fn deeper(self, by: i16) -> Self {
        Self {
            defined: self.defined + by,
            ..self
        }
    }
}

impl Cells {
    /// Empty ones for all columns of a node.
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
            defined: Vec::new(),
            repeats: Vec::new(),
        }
    }

    /// Adds a value that [`Node::check`] has let pass.
    pub(crate) fn push(all: &mut [Self], node: &Node, datum: Datum) {
        let level = Level {
            defined: 0,
            lists: 0,
            repeats: 0,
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
            // Nothing is there.
            _ => {}
        }
        self.defined.push(at.defined);
        self.repeats.push(at.repeats);
    }

    /// Writes them to their column, which may be in a list.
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
        let other = || ParquetError::General("a column is of another type (a bug)".into());
        let column = T::get_column_writer_mut(column).ok_or_else(other)?;
        let written = column.write_batch(values, Some(&self.defined), Some(&self.repeats));
        written.map(drop)
    }
}

/// The cells of all columns, and whose turn it is.
struct Cursor<'a> {
    cells: &'a mut [Cells],
    next: usize,
}

impl Cursor<'_> {
    /// Adds a value to all columns below a node: each gets a cell, or several if it is in a list.
    fn add(&mut self, node: &Node, datum: Datum, at: Level) {
        match (node, datum) {
            (_, Datum::Null) => self.add_nothing(node, at),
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
            _ => self.add_nothing(node, at),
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

    /// The items of a list, or the entries of a map, which have a key.
    fn add_items(
        &mut self,
        node: &Node,
        item: &Node,
        items: impl Iterator<Item = (Option<String>, Datum)>,
        at: Level,
    ) {
        let first = self.next;
        let mut inside = Level {
            defined: at.defined + 2,
            lists: at.lists + 1,
            repeats: at.repeats,
        };
        for (key, datum) in items {
            self.next = first;
            if let Some(key) = key {
                self.push(Datum::Bytes(key.into()), inside);
            }
            self.add(item, datum, inside);
            inside.repeats = inside.lists;
        }
        if self.next == first {
            self.add_nothing(node, at.deeper(1));
        }
    }

    fn add_nothing(&mut self, node: &Node, at: Level) {
        match node {
            Node::Leaf(_) => self.push(Datum::Null, at),
            Node::Record(fields) => {
                for field in fields {
                    self.add_nothing(&field.node, at);
                }
            }
            Node::Variants(variants) => {
                for (_, node) in variants {
                    self.add_nothing(node, at);
                }
            }
            Node::List(item) => self.add_nothing(item, at),
            Node::Map(value) => {
                self.push(Datum::Null, at);
                self.add_nothing(value, at);
            }
        }
    }
}
