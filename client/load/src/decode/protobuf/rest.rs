//! Collects the parts of a message that its columns cannot hold: extensions, unknown fields, and
//! timestamps with nanoseconds.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use prost_reflect::{DynamicMessage, ReflectMessage as _, Value};
use serde_json::{Map, Value as Json};

use super::{
    Converter,
    values::key_text,
    well_known::{self, WellKnown},
};

/// The field that has those parts, as JSON with the structure of the message.
pub(in crate::decode) const REST: &str = "__rest";

impl Converter {
    /// `None` if nothing is left over. `has_nanos` says whether the output has exact timestamps.
    pub(super) fn rest(
        &mut self,
        message: &DynamicMessage,
        has_nanos: bool,
    ) -> Result<Option<Json>, String> {
        let mut rest = Map::new();
        if !has_nanos
            && matches!(
                WellKnown::of(&message.descriptor()),
                Some(WellKnown::Timestamp)
            )
        {
            let (_, nanos) = well_known::timestamp(message)?;
            if nanos % 1_000 != 0 {
                rest.insert("nanos".into(), nanos.into());
            }
        }
        for (field, value) in message.fields() {
            let below = self.rest_below(value, has_nanos)?;
            rest.extend(below.map(|it| (field.name().to_owned(), it)));
        }
        for (extension, value) in message.extensions() {
            let name = format!("[{}]", extension.full_name());
            let below = self.rest_below(value, true)?;
            rest.extend(below.map(|it| (format!("{name}{REST}"), it)));
            rest.insert(name, self.json(value, &extension.kind())?);
        }
        let mut unknown = Vec::new();
        message
            .unknown_fields()
            .for_each(|it| it.encode(&mut unknown));
        if !unknown.is_empty() {
            rest.insert("@unknown".into(), BASE64_STANDARD.encode(unknown).into());
        }
        Ok((!rest.is_empty()).then(|| rest.into()))
    }

    fn rest_below(&mut self, value: &Value, has_nanos: bool) -> Result<Option<Json>, String> {
        let mut rest = Map::new();
        match value {
            Value::Message(message) => return self.rest(message, has_nanos),
            Value::List(items) => {
                for (at, item) in items.iter().enumerate() {
                    rest.extend(
                        self.rest_below(item, has_nanos)?
                            .map(|it| (at.to_string(), it)),
                    );
                }
            }
            Value::Map(entries) => {
                for (key, item) in entries {
                    rest.extend(
                        self.rest_below(item, has_nanos)?
                            .map(|it| (key_text(key), it)),
                    );
                }
            }
            _ => {}
        }
        Ok((!rest.is_empty()).then(|| rest.into()))
    }
}
