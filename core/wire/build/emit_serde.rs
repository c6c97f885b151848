//! Generates the serde traits of the messages that the recorded state machines hold or exchange.
//!
//! A struct is a tuple of its fields, which compiles in a fraction of the time of a derive. Every
//! field of type `bytes` in these messages is a secret, and is written as `recorded::Withheld`.

use std::fmt::Write;

use crate::names;
use crate::parse::{Message, Struct, Type};

/// The APIs whose request and response are recorded, and single messages.
const RECORDED: [&str; 30] = [
    "AlterClientQuotas",
    "AlterConfigs",
    "AlterPartition",
    "AlterPartitionReassignments",
    "AlterUserScramCredentials",
    "AssignReplicasToDirs",
    "BrokerHeartbeat",
    "BrokerRegistrationRequest",
    "ConsumerGroupDescribeResponse",
    "ConsumerGroupHeartbeat",
    "ControllerRegistrationRequest",
    "CreateAcls",
    "CreateDelegationToken",
    "CreatePartitions",
    "CreateTopics",
    "DeleteAcls",
    "DeleteTopics",
    "ElectLeaders",
    "ExpireDelegationTokenRequest",
    "IncrementalAlterConfigs",
    "ListPartitionReassignments",
    "RegisterControllerRecord",
    "RenewDelegationTokenRequest",
    "ShareGroupDescribeResponse",
    "ShareGroupHeartbeat",
    "StreamsGroupDescribeResponse",
    "StreamsGroupHeartbeat",
    "StreamsGroupTopologyValue",
    "UpdateFeatures",
    "UserScramCredentialRecord",
];

/// Serde implements its traits for tuples of up to this many fields.
const TUPLE_FIELDS_MAX: usize = 16;

/// Emits `Serialize` and `Deserialize` for a struct, if its message is recorded.
pub(crate) fn structure(out: &mut String, message: &Message, def: &Struct) {
    let name = message.name.as_str();
    let api = name
        .strip_suffix("Request")
        .or(name.strip_suffix("Response"));
    if !RECORDED.iter().any(|it| *it == name || Some(*it) == api) {
        return;
    }
    let fields = def.fields.iter();
    let mut fields: Vec<(String, bool)> = fields
        .filter(|field| !field.versions.intersect(message.versions).is_empty())
        .filter(|field| !message.is_added_field(def, field))
        .map(|field| (names::field(&field.name), field.ty == Type::Bytes))
        .collect();
    if !message.flexible.is_empty() {
        fields.push(("unknown_tagged_fields".into(), false));
    }
    let tuple = |plain: &str, secret: &str| {
        let item = |(name, is_secret): &(String, bool)| {
            if *is_secret { secret } else { plain }.replace('#', name) + ","
        };
        let parts = fields.chunks(TUPLE_FIELDS_MAX);
        let parts: Vec<String> = parts.map(|it| it.iter().map(item).collect()).collect();
        format!("(({}))", parts.join("),("))
    };
    let written = tuple("&self.#", "crate::recorded::Withheld(self.#.clone())");
    let read = tuple("#", "crate::recorded::Withheld(#)");
    let all: String = fields.iter().map(|(name, _)| format!("{name},")).collect();
    let _ = writeln!(
        out,
        "#[doc(hidden)] impl serde::Serialize for {0} {{ \
         fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {{ \
         serde::Serialize::serialize(&{written}, to) }} }}\n\
         #[doc(hidden)] impl<'de> serde::Deserialize<'de> for {0} {{ \
         fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {{ \
         let {read} = serde::Deserialize::deserialize(from)?; Ok(Self {{ {all} }}) }} }}",
        def.name
    );
}
