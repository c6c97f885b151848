//! Lets a command ask a broker to read its object store, in tagged fields of DescribeLogDirs.
//!
//! The request's field has topic names, one in each line. The response's has the failure as text,
//! or is empty if there is none. A broker without a store omits it, as do Apache Kafka and older
//! releases. A second field names those of the topics that only another copy of the cluster has
//! tiered, and a third has the store's [`History`].

use alloc::{string::String, vec::Vec};
use core::time::Duration;

use ottla_wire::RawTaggedField;

use super::{
    claim::{self, Access, Intent, Owner, Step},
    ledger::Ledger,
    names,
};

/// The field's tag, far from the tags that Kafka assigns.
const STORE_CHECK_TAG: u32 = 0x6f91;
const UNTIERED_TAG: u32 = 0x6f92;
const HISTORY_TAG: u32 = 0x6f93;

/// The topics of one request. Each takes a listing.
pub const TOPICS_MAX: usize = 8;

/// The limit for the read. It allows for a credential lookup and the store client's retries.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// The field with this text.
#[must_use]
pub fn field(text: String) -> RawTaggedField {
    RawTaggedField {
        tag: STORE_CHECK_TAG,
        data: text.into(),
    }
}

/// The text of the field, if it is present.
#[must_use]
pub fn text(fields: &[RawTaggedField]) -> Option<&str> {
    text_of(fields, STORE_CHECK_TAG)
}

/// Whether the listing of a topic's directory shows records.
#[must_use]
pub fn has_records(listed: &[String]) -> bool {
    let mut files = listed.iter().filter_map(|it| it.rsplit('/').next());
    files.any(|it| names::parse_segment(it).is_some())
}

/// Whether a store can be the one that a restored cluster's original has used. A backup that
/// precedes all uploads has no ledger with which its leaders could tell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// It can, or the leaders will find out.
    Plausible,
    /// Neither the store nor the ledger has anything.
    Empty,
    /// This cluster was the first to claim it, and no copy has done so since.
    Own,
    /// This cluster has tiered to another store.
    Other,
}

impl History {
    /// `Empty` holds only if a listing confirms it, because release cb0bf6a7 wrote no owner.
    #[must_use]
    pub fn of(ledger: Ledger<'_>, owner: Option<Owner>) -> Self {
        match claim::decide(ledger, "", owner, Intent::Read, 0) {
            _ if owner.is_none() && !ledger.has_logs() => Self::Empty,
            _ if claim::is_other_store(ledger, owner) => Self::Other,
            Step::Done(Access::Owned(it)) if it.generation() == 0 && !it.is_provisional() => {
                Self::Own
            }
            _ => Self::Plausible,
        }
    }
}

/// What a broker has found in its store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Those of the request's topics that only another copy of the cluster has tiered.
    pub untiered: Vec<String>,
    /// Who has used the store.
    pub history: History,
}

impl Report {
    /// The response's fields.
    #[must_use]
    pub fn fields(&self) -> [RawTaggedField; 3] {
        let history = match self.history {
            History::Plausible => "",
            History::Empty => "empty",
            History::Own => "own",
            History::Other => "other",
        };
        [
            field(String::new()),
            RawTaggedField {
                tag: UNTIERED_TAG,
                data: self.untiered.join("\n").into(),
            },
            RawTaggedField {
                tag: HISTORY_TAG,
                data: history.into(),
            },
        ]
    }

    /// The inverse of [`Report::fields`].
    #[must_use]
    pub fn decode(fields: &[RawTaggedField]) -> Self {
        let untiered = text_of(fields, UNTIERED_TAG).unwrap_or_default();
        Self {
            untiered: untiered.lines().map(String::from).collect(),
            history: match text_of(fields, HISTORY_TAG) {
                Some("empty") => History::Empty,
                Some("own") => History::Own,
                Some("other") => History::Other,
                _ => History::Plausible,
            },
        }
    }
}

fn text_of(fields: &[RawTaggedField], tag: u32) -> Option<&str> {
    let field = fields.iter().find(|it| it.tag == tag)?;
    str::from_utf8(&field.data).ok()
}
