//! Generates the enums that span many messages: `ApiKey`, the request and response bodies, and the
//! metadata and coordinator records.

use std::fmt::Write;

use crate::parse::{Kind, Message};

fn of_kind(messages: &[Message], kind: Kind) -> Vec<&Message> {
    let released = messages.iter().filter(|m| !m.is_added());
    let mut found: Vec<&Message> = released.filter(|m| m.kind == kind).collect();
    found.sort_by_key(|m| m.key);
    found
}

/// Emits `ApiKey` with its table, `RequestBody` and `ResponseBody`.
pub(crate) fn apis(out: &mut String, messages: &[Message]) {
    let requests = of_kind(messages, Kind::Request);
    let responses = of_kind(messages, Kind::Response);
    out.push_str(
        "/// The API key, which identifies the type of a request.\n\
         #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]\n#[repr(i16)]\npub enum ApiKey {\n",
    );
    let mut all = String::new();
    let mut infos = String::new();
    let mut from = String::new();
    for (request, response) in requests.iter().zip(&responses) {
        let (key, api) = (request.key.unwrap_or_default(), api(request));
        let _ = writeln!(out, "/// `{api}`\n{api} = {key},");
        let _ = write!(all, "ApiKey::{api}, ");
        let _ = write!(from, "{key} => Ok(ApiKey::{api}), ");
        let flexible = |m: &Message| {
            if m.flexible.is_empty() {
                i16::MAX
            } else {
                m.flexible.lo
            }
        };
        let listens = |name: &str| request.listeners.iter().any(|l| l == name);
        let _ = writeln!(
            infos,
            "ApiInfo {{ name: \"{api}\", min: {}, max: {}, request_flexible: {}, response_flexible: {}, \
             latest_unstable: {}, broker: {}, controller: {} }},",
            request.versions.lo,
            request.released_max(),
            flexible(request),
            flexible(response),
            request.latest_unstable,
            listens("broker"),
            listens("controller"),
        );
    }
    let _ = writeln!(
        out,
        "}}\nimpl ApiKey {{ /// Every key, in order.\npub const ALL: &'static [ApiKey] = &[{all}]; }}\n\
         impl TryFrom<i16> for ApiKey {{ type Error = UnknownApiKey; \
         fn try_from(key: i16) -> Result<Self, UnknownApiKey> {{ match key {{ {from} key => Err(UnknownApiKey(key)) }} }} }}\n\
         pub(crate) static API_INFO: &[ApiInfo] = &[\n{infos}];"
    );
    bodies(
        out,
        "RequestBody",
        "The body of a request of any API.",
        &requests,
    );
    bodies(
        out,
        "ResponseBody",
        "The body of a response of any API.",
        &responses,
    );
}

/// Emits `AddedApi`.
pub(crate) fn added_apis(out: &mut String, messages: &[Message]) {
    let requests = messages.iter().filter(|m| m.kind == Kind::Request);
    let mut requests: Vec<&Message> = requests.filter(|m| m.is_added()).collect();
    requests.sort_by_key(|m| m.key);
    let (mut variants, mut all) = (String::new(), String::new());
    for request in requests {
        let (key, api) = (request.key.unwrap_or_default(), api(request));
        let _ = writeln!(variants, "/// `{api}`\n{api} = {key},");
        let _ = write!(all, "Self::{api}, ");
    }
    let _ = writeln!(
        out,
        "/// An API that is newer than [`ApiKey`]. Its request header has version 2, and its \
         response header version 1.\n\
         #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]\n#[repr(i16)]\n\
         #[non_exhaustive]\npub enum AddedApi {{ {variants} }}\n\
         impl AddedApi {{ /// Every such API, in the order of the keys.\n\
         pub const ALL: &'static [Self] = &[{all}]; }}"
    );
}

fn api(message: &Message) -> &str {
    let name = &message.name;
    name.strip_suffix("Request")
        .or(name.strip_suffix("Response"))
        .unwrap_or(name)
}

fn bodies(out: &mut String, name: &str, doc: &str, messages: &[&Message]) {
    let messages: Vec<_> = messages.iter().filter(|m| !m.versions.is_empty()).collect();
    let _ = writeln!(
        out,
        "/// {doc}\n#[derive(Clone, Debug, PartialEq)]\npub enum {name} {{"
    );
    let (mut keys, mut reads, mut writes, mut froms) =
        (String::new(), String::new(), String::new(), String::new());
    for message in &messages {
        let (api, ty) = (api(message), &message.name);
        let _ = writeln!(out, "/// `{ty}`\n{api}({ty}),");
        let _ = write!(keys, "Self::{api}(_) => ApiKey::{api}, ");
        let _ = write!(
            reads,
            "ApiKey::{api} => Self::{api}({ty}::decode(d, version)?), "
        );
        let _ = write!(writes, "Self::{api}(m) => m.encode(e, version), ");
        let _ = writeln!(
            froms,
            "impl From<{ty}> for {name} {{ fn from(m: {ty}) -> Self {{ Self::{api}(m) }} }}"
        );
    }
    let _ = writeln!(
        out,
        "}}\nimpl {name} {{\n/// The API that this body belongs to.\npub fn api_key(&self) -> ApiKey {{ match self {{ {keys} }} }}\n\
         /// Reads the body of `api` in `version`.\n\
         pub fn decode(api: ApiKey, version: i16, d: &mut Decoder) -> Result<Self, DecodeError> {{ \
         Ok(match api {{ {reads} removed => return Err(DecodeError::UnsupportedVersion {{ \
         message: removed.name(), version, min: 0, max: -1 }}) }}) }}\n\
         /// Writes the body in `version`.\n\
         pub fn encode(&self, e: &mut Encoder, version: i16) -> Result<(), EncodeError> {{ match self {{ {writes} }} }}\n}}\n{froms}"
    );
}

/// Emits `MetadataRecord`.
pub(crate) fn metadata_records(out: &mut String, messages: &[Message]) {
    let records = of_kind(messages, Kind::Metadata);
    out.push_str(
        "/// A metadata log record of any type.\n#[derive(Clone, Debug, PartialEq)]\npub enum MetadataRecord {\n",
    );
    let mut arms = Arms::default();
    for record in records {
        let ty = &record.name;
        let variant = ty.strip_suffix("Record").unwrap_or(ty);
        let _ = writeln!(out, "/// `{ty}`\n{variant}({ty}),");
        arms.add(ty, variant);
        let _ = write!(arms.max, "{ty}::KEY => {ty}::MAX_VERSION, ");
        let _ = writeln!(
            arms.froms,
            "impl From<{ty}> for MetadataRecord {{ fn from(r: {ty}) -> Self {{ Self::{variant}(r) }} }}"
        );
    }
    let Arms {
        keys,
        reads,
        writes,
        froms,
        max,
    } = arms;
    let _ = writeln!(
        out,
        "}}\nimpl MetadataRecord {{\n\
         /// The record type ID.\npub fn api_key(&self) -> i16 {{ match self {{ {keys} }} }}\n\
         /// The latest version of the record type `api_key`.\n\
         pub fn max_version(api_key: i16) -> Option<i16> {{ Some(match api_key {{ {max} _ => return None }}) }}\n\
         pub(crate) fn read_body(d: &mut Decoder, api_key: i16, version: i16) -> Result<Self, DecodeError> {{ \
         Ok(match api_key {{ {reads} key => return Err(DecodeError::UnknownRecordType {{ key }}) }}) }}\n\
         pub(crate) fn write_body(&self, e: &mut Encoder, version: i16) -> Result<(), EncodeError> {{ \
         match self {{ {writes} }} }}\n}}\n{froms}"
    );
}

#[derive(Default)]
struct Arms {
    keys: String,
    reads: String,
    writes: String,
    froms: String,
    max: String,
}

impl Arms {
    fn add(&mut self, ty: &str, variant: &str) {
        let _ = write!(self.keys, "Self::{variant}(_) => {ty}::KEY, ");
        let _ = write!(
            self.reads,
            "{ty}::KEY => Self::{variant}({ty}::decode(d, version)?), "
        );
        let _ = write!(self.writes, "Self::{variant}(m) => m.encode(e, version), ");
    }
}

/// Emits `CoordinatorKey` and `CoordinatorValue`.
pub(crate) fn coordinator_records(out: &mut String, messages: &[Message]) {
    let keys = of_kind(messages, Kind::CoordinatorKey);
    let values = of_kind(messages, Kind::CoordinatorValue);
    coordinator(
        out,
        "CoordinatorKey",
        "A coordinator record key of any type.",
        "Key",
        &keys,
    );
    coordinator(
        out,
        "CoordinatorValue",
        "A coordinator record value of any type.",
        "Value",
        &values,
    );
}

fn coordinator(out: &mut String, name: &str, doc: &str, suffix: &str, messages: &[&Message]) {
    let _ = writeln!(
        out,
        "/// {doc}\n#[derive(Clone, Debug, PartialEq)]\npub enum {name} {{"
    );
    let mut arms = Arms::default();
    for message in messages {
        let ty = &message.name;
        let variant = ty.strip_suffix(suffix).unwrap_or(ty);
        let _ = writeln!(out, "/// `{ty}`\n{variant}({ty}),");
        arms.add(ty, variant);
        let _ = writeln!(
            arms.froms,
            "impl From<{ty}> for {name} {{ fn from(r: {ty}) -> Self {{ Self::{variant}(r) }} }}"
        );
    }
    let Arms {
        keys,
        reads,
        writes,
        froms,
        ..
    } = arms;
    let _ = writeln!(
        out,
        "}}\nimpl {name} {{\n\
         /// The record type ID.\npub fn record_type(&self) -> i16 {{ match self {{ {keys} }} }}\n\
         /// Reads the body of a record of `record_type` in `version`.\n\
         pub(crate) fn read_body(d: &mut Decoder, record_type: i16, version: i16) -> Result<Self, DecodeError> {{ \
         Ok(match record_type {{ {reads} key => return Err(DecodeError::UnknownRecordType {{ key }}) }}) }}\n\
         pub(crate) fn write_body(&self, e: &mut Encoder, version: i16) -> Result<(), EncodeError> {{ \
         match self {{ {writes} }} }}\n}}\n{froms}"
    );
}
