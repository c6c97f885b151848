//! Protobuf messages with schemas from the registry.

mod columns;
mod compile;
mod json;
mod rest;
mod values;
mod well_known;

use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde_json::Value as Json;

pub(super) use self::{compile::ProtoFile, rest::REST};
use super::{columns::Datum, shape::Shape};

/// The most values of one message. Absent fields have default values, so a few bytes can expand to
/// thousands of them.
const VALUES_MAX: usize = 4_000_000;

/// The writer schema of a Protobuf key or value.
#[derive(Debug)]
pub(super) struct MessageType {
    descriptor: MessageDescriptor,
}

/// The state of converting one message.
struct Converter {
    values: usize,
}

impl MessageType {
    fn new(descriptor: MessageDescriptor) -> Self {
        Self { descriptor }
    }

    /// # Errors
    /// Why a table cannot have its columns.
    pub(super) fn shape(&self) -> Result<Shape, String> {
        columns::shape(&self.descriptor)
    }

    /// Decodes a message into the columns of [`Self::shape`].
    pub(super) fn datum(&self, data: &[u8], shape: &Shape) -> Result<Datum, String> {
        self.convert(data, |converter, message| {
            let datum = converter.message_datum(message, shape)?;
            let Some(rest) = converter.rest(message, false)? else {
                return Ok(datum);
            };
            let mut fields = match datum {
                Datum::Null => Vec::new(),
                Datum::Record(fields) if fields.iter().all(|it| it.0 != REST) => fields,
                _ => return Err(no_place_for_rest()),
            };
            fields.push((REST.into(), Datum::Bytes(rest.to_string().into())));
            Ok(Datum::Record(fields))
        })
    }

    pub(super) fn json(&self, data: &[u8]) -> Result<Json, String> {
        self.convert(data, |converter, message| {
            let mut json = converter.message_json(message)?;
            if let Some(rest) = converter.rest(message, true)? {
                let object = json.as_object_mut().filter(|it| !it.contains_key(REST));
                object
                    .ok_or_else(no_place_for_rest)?
                    .insert(REST.into(), rest);
            }
            Ok(json)
        })
    }

    /// Whether [`Self::datum`] needs the column [`REST`].
    pub(super) fn has_rest(&self, data: &[u8]) -> Result<bool, String> {
        self.convert(data, |converter, message| {
            Ok(converter.rest(message, false)?.is_some())
        })
    }

    fn convert<T>(
        &self,
        data: &[u8],
        convert: impl FnOnce(&mut Converter, &DynamicMessage) -> Result<T, String>,
    ) -> Result<T, String> {
        let message = DynamicMessage::decode(self.descriptor.clone(), data);
        let message = message.map_err(|error| error.to_string())?;
        convert(&mut Converter { values: 0 }, &message)
    }
}

fn no_place_for_rest() -> String {
    format!("it has extensions, unknown fields or nanoseconds, and cannot get the field {REST}")
}

impl Converter {
    /// Accounts for a message whose fields are converted next.
    fn enter(&mut self, message: &DynamicMessage) -> Result<(), String> {
        use prost_reflect::ReflectMessage as _;
        self.values += message.descriptor().fields().len();
        match self.values > VALUES_MAX {
            true => Err(format!("it has more than {VALUES_MAX} fields")),
            false => Ok(()),
        }
    }
}
