//! Derives columns from JSON values and from a schema file.
//!
//! | a value needs | the column is not pinned | the column is pinned |
//! | --- | --- | --- |
//! | a new field | add it | add it |
//! | a wider number type | replace the type | add a sibling such as `price__double` |
//! | a map instead of a struct | replace the type | add a sibling such as `by_user__map` |
//! | any other type | the value is invalid | the value is invalid |
//!
//! A column is pinned once a committed file may have it, or if the schema file declares it.

use super::{
    columns::{
        ColumnMismatch, Datum, Field, LEAVES_MAX, Node, column_names, field_index,
        field_index_or_add,
    },
    leaf::Leaf,
    number::NumberType,
};

/// An object may become a map beyond this many distinct keys, if nearly all contain a digit.
const NUMBERED_KEYS_MAX: usize = 32;
/// The same for any keys. Events with a few hundred optional fields are still structs.
const SPARSE_KEYS_MAX: usize = 500;
/// Passes over values that share a column. A wider type may not hold a value that the narrower one
/// held (a double and 2^60), so each of the number types may need a pass.
const PASSES_MAX: usize = 5;

/// What prevents a column from changing its type.
#[derive(Clone, Copy, Default)]
pub(super) struct Pins<'a> {
    /// The column, if committed files may have it.
    frozen: Option<&'a Node>,
    /// The column, if the schema file declares it.
    declared: Option<&'a Node>,
    /// Whether the value exceeds the column limit unless more objects become maps.
    is_crowded: bool,
}

impl<'a> Pins<'a> {
    pub(super) fn new(frozen: &'a Node, declared: &'a Node) -> Self {
        Self {
            frozen: Some(frozen).filter(|node| !node.is_empty()),
            declared: Some(declared).filter(|node| !node.is_empty()),
            is_crowded: false,
        }
    }

    fn below(self, step: impl Fn(&'a Node) -> Option<&'a Node>) -> Self {
        Self {
            frozen: self.frozen.and_then(&step),
            declared: self.declared.and_then(&step),
            ..self
        }
    }

    fn none(self) -> Self {
        self.below(|_| None)
    }

    fn check(self) -> Result<(), Conflict> {
        match self.frozen.or(self.declared) {
            Some(_) => Err(Conflict::Pinned),
            None => Ok(()),
        }
    }
}

/// Why a column cannot be adapted to a value.
enum Conflict {
    /// A sibling of the enclosing field can hold the value.
    Pinned,
    Invalid(ColumnMismatch),
}

impl Conflict {
    fn within(self, name: &str) -> Self {
        match self {
            Self::Pinned => Self::Pinned,
            Self::Invalid(mismatch) if name.is_empty() => Self::Invalid(mismatch),
            Self::Invalid(mismatch) => Self::Invalid(mismatch.within(name)),
        }
    }
}

/// Adapts the columns of `name` to every valid value of a batch, which `batch` decodes.
pub(super) fn learn<B: Iterator<Item = Datum>>(
    columns: &mut Node,
    name: &str,
    batch: impl Fn() -> B,
    pins: Pins<'_>,
) {
    loop {
        let before = columns.clone();
        for datum in batch() {
            if columns.check(&datum).is_err()
                && let Ok(adapted) = adapt(columns, name, &datum, pins)
            {
                *columns = adapted;
            }
        }
        // A wider type may not hold an earlier value. Types only get wider, so this ends.
        if *columns == before {
            return;
        }
    }
}

/// Returns columns that also hold `datum`. An invalid value adds no column and changes no type.
///
/// # Errors
/// Why no columns can hold it.
pub(super) fn adapt(
    columns: &Node,
    name: &str,
    datum: &Datum,
    pins: Pins<'_>,
) -> Result<Node, ColumnMismatch> {
    let attempt = |is_crowded| {
        let mut adapted = columns.clone();
        let pins = Pins { is_crowded, ..pins };
        if let Some(sibling) = fit_variants(&mut adapted, datum, pins)? {
            adapted.add_sibling(name, label(adapted.primary(), &sibling), &[], sibling);
        }
        adapted.check(datum)?;
        match adapted.is_too_wide() {
            true => Err(columns
                .check(datum)
                .err()
                .unwrap_or_else(ColumnMismatch::too_wide)),
            false => Ok(adapted),
        }
    };
    attempt(false).or_else(
        |mismatch| match mismatch.why == ColumnMismatch::too_wide().why {
            true => attempt(true),
            false => Err(mismatch),
        },
    )
}

/// Adapts one of a field's variants to a value, or returns the sibling that the field needs.
fn fit_variants(
    node: &mut Node,
    datum: &Datum,
    pins: Pins<'_>,
) -> Result<Option<Node>, ColumnMismatch> {
    if node.check(datum).is_ok() {
        return Ok(None);
    }
    let mut invalid = None;
    // Siblings come first, so that a struct stops growing once it has a map. They are pinned,
    // because their names state their types.
    for at in 1..node.variants().count() {
        let sibling = node.variant_mut(at);
        let mut adapted = sibling.clone();
        let frozen = Some(&*sibling);
        match fit(
            &mut adapted,
            datum,
            Pins {
                frozen,
                ..pins.none()
            },
        ) {
            Ok(()) => {
                *sibling = adapted;
                return Ok(None);
            }
            Err(Conflict::Invalid(mismatch)) => invalid = Some(mismatch),
            Err(Conflict::Pinned) => {}
        }
    }
    let mut conflict = match fit(node.variant_mut(0), datum, pins) {
        Ok(()) => return Ok(None),
        Err(Conflict::Pinned) => invalid.map_or(Conflict::Pinned, Conflict::Invalid),
        Err(conflict) => conflict,
    };
    if let Conflict::Pinned = conflict {
        let mut sibling = node.primary().clone();
        conflict = match fit(&mut sibling, datum, pins.none()) {
            Ok(()) => return Ok(Some(sibling)),
            Err(conflict) => conflict,
        };
    }
    Err(match conflict {
        Conflict::Invalid(mismatch) => mismatch,
        Conflict::Pinned => ColumnMismatch::of_another_type(datum, &node.type_name()),
    })
}

/// Names the difference between a column and its sibling.
fn label(primary: &Node, sibling: &Node) -> &'static str {
    match (primary.item().zip(sibling.item()), sibling) {
        (Some((primary, sibling)), _) => label(primary, sibling),
        (None, Node::Leaf(leaf)) => NumberType::of(leaf).map_or("other", NumberType::label),
        (None, _) => "map",
    }
}

/// The type of a single value, as in a JSON Schema's `enum`. `None` if it has none.
pub(super) fn type_of(datum: &Datum) -> Option<Node> {
    let mut node = Node::UNKNOWN;
    fit(&mut node, datum, Pins::default()).ok()?;
    Some(node).filter(|node| !node.is_empty())
}

fn fit(node: &mut Node, datum: &Datum, pins: Pins<'_>) -> Result<(), Conflict> {
    let Err(mismatch) = node.check(datum) else {
        return Ok(());
    };
    if node.is_empty() {
        *node = match datum {
            Datum::Record(_) => Node::UNKNOWN,
            Datum::List(_) => Node::List(Node::UNKNOWN.into()),
            Datum::Boolean(_) => Node::Leaf(Leaf::BOOLEAN),
            Datum::Text(_) => Node::Leaf(Leaf::STRING),
            number => Node::Leaf(NumberType::first(number).leaf()),
        };
        if let Node::Leaf(_) = node {
            return Ok(());
        }
    }
    match (&mut *node, datum) {
        (Node::Leaf(leaf), number) if number.is_number() => {
            let current = NumberType::of(leaf).ok_or(Conflict::Invalid(mismatch))?;
            let is_fraction = matches!(number, Datum::Number(number) if !number.is_integer());
            if is_fraction && pins.declared == Some(&Node::Leaf(Leaf::LONG)) {
                let why = "has a fraction, but the schema file declares an integer";
                return Err(Conflict::Invalid(ColumnMismatch::new(why)));
            }
            pins.check()?;
            *leaf = current.next(number).leaf();
            Ok(())
        }
        (Node::List(item), Datum::List(items)) => {
            fit_items(item, items.iter().map(|datum| ("", datum)), pins)
        }
        (Node::Map(item), Datum::Record(data)) => fit_items(item, entries(data), pins),
        (Node::Record(fields), Datum::Record(data)) => match as_map(fields, data, pins) {
            Some(map) => pins.check().map(|()| *node = map),
            None => fit_fields(fields, data, pins).map_err(Conflict::Invalid),
        },
        _ => Err(Conflict::Invalid(mismatch)),
    }
}

fn entries(data: &[(String, Datum)]) -> impl Iterator<Item = (&str, &Datum)> + Clone {
    data.iter().map(|(key, datum)| (key.as_str(), datum))
}

/// Adapts the item column of a list or a map. The items of a list have empty keys.
fn fit_items<'a>(
    item: &mut Node,
    items: impl Iterator<Item = (&'a str, &'a Datum)> + Clone,
    pins: Pins<'_>,
) -> Result<(), Conflict> {
    let pins = pins.below(Node::item);
    for _ in 0..PASSES_MAX {
        for (key, datum) in items.clone() {
            fit(item, datum, pins).map_err(|conflict| conflict.within(key))?;
        }
        if items.clone().all(|(_, datum)| item.check(datum).is_ok()) {
            break;
        }
    }
    Ok(())
}

fn fit_fields(
    fields: &mut Vec<Field>,
    data: &[(String, Datum)],
    pins: Pins<'_>,
) -> Result<(), ColumnMismatch> {
    for (name, datum) in data {
        if datum.is_blank() && field_index(fields, name).is_none() {
            continue;
        }
        let at = field_index_or_add(fields, name)?;
        if at >= LEAVES_MAX {
            return Err(ColumnMismatch::too_wide().within(name));
        }
        let pins = pins.below(|node| node.field(name));
        let sibling = fit_variants(&mut fields[at].node, datum, pins);
        if let Some(sibling) = sibling.map_err(|mismatch| mismatch.within(name))? {
            let own = data.iter().map(|(name, _)| name.clone());
            let taken: Vec<_> = column_names(fields).chain(own).collect();
            let Field { name, node, .. } = &mut fields[at];
            node.add_sibling(name, label(node.primary(), &sibling), &taken, sibling);
        }
    }
    Ok(())
}

/// The map that replaces a struct, if the object's keys are data and its values have one type.
fn as_map(fields: &[Field], data: &[(String, Datum)], pins: Pins<'_>) -> Option<Node> {
    let is_new =
        |(key, datum): &(&str, &Datum)| !datum.is_blank() && field_index(fields, key).is_none();
    let new: Vec<&str> = entries(data).filter(is_new).map(|(key, _)| key).collect();
    let keys = || (fields.iter().map(|it| it.name.as_str())).chain(new.iter().copied());
    let total = fields.len() + new.len();
    let is_sparse = 2 * data.len() <= total;
    let numbered = keys().filter(|key| digits(key) > 0).count();
    let are_data = match total {
        _ if new.is_empty() => false,
        _ if fields.is_empty() && entries(data).all(|(key, _)| is_id(key)) => true,
        0..=NUMBERED_KEYS_MAX => false,
        _ => {
            pins.is_crowded || is_sparse && (total > SPARSE_KEYS_MAX || 10 * numbered >= 9 * total)
        }
    };
    if !are_data {
        return None;
    }
    let mut item = Node::UNKNOWN;
    fields.iter().try_for_each(|it| item.widen(&it.node)).ok()?;
    fit_items(&mut item, entries(data), pins.none()).ok()?;
    Some(Node::Map(item.into()))
}

fn digits(key: &str) -> usize {
    key.bytes().filter(u8::is_ascii_digit).count()
}

/// Whether a key cannot be a field's name: a number, date, IP address, UUID, hash or email address.
fn is_id(key: &str) -> bool {
    let consists_of = |others: &[u8]| {
        let mut bytes = key.bytes();
        bytes.all(|byte| byte.is_ascii_digit() || others.contains(&byte))
    };
    let is_email = key.split_once('@');
    digits(key) > 0 && consists_of(b"-+.:/_ TZ")
        || key.len() >= 16 && consists_of(b"-abcdefABCDEF")
        || is_email.is_some_and(|(user, host)| !user.is_empty() && host.contains('.'))
}

/// Gives the columns the types that a schema file declares.
///
/// # Errors
/// The first frozen column that has another type.
pub(super) fn apply_schema(
    columns: &mut Node,
    declared: &Node,
    frozen: Option<&Node>,
) -> Result<(), ColumnMismatch> {
    match (columns.variant_mut(0), declared) {
        (own, declared) if declared.is_empty() || own == declared => Ok(()),
        (Node::Record(own), Node::Record(declared)) => declared.iter().try_for_each(|field| {
            let at = field_index_or_add(own, &field.name)?;
            let frozen = frozen.and_then(|frozen| frozen.field(&field.name));
            let applied = apply_schema(&mut own[at].node, &field.node, frozen);
            applied.map_err(|mismatch| mismatch.within(&field.name))
        }),
        (Node::List(own), Node::List(declared)) | (Node::Map(own), Node::Map(declared)) => {
            apply_schema(own, declared, frozen.and_then(Node::item))
        }
        (own, declared) if frozen.is_some_and(|frozen| !frozen.is_empty()) => {
            let (declared, own) = (declared.type_name(), own.type_name());
            Err(ColumnMismatch::new(format!(
                "has type {declared} in the schema, but type {own} in the files loaded so far"
            )))
        }
        _ => {
            *columns = declared.clone();
            Ok(())
        }
    }
}
