//! The result of a checker: a description, and the events that prove it.

/// Evidence that an invariant is violated.
///
/// `promised` and `seen` are indices into [`History::work`](super::History::work).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The observed and the expected behaviour.
    pub detail: String,
    /// The event that established the guarantee, such as an acknowledgement, if there is a single
    /// one.
    pub promised: Option<usize>,
    /// The event that revealed the violation, if there is a single one.
    pub seen: Option<usize>,
}

impl Finding {
    /// Creates a finding that refers to no event.
    pub fn new(detail: impl Into<String>) -> Self {
        Self {
            detail: detail.into(),
            promised: None,
            seen: None,
        }
    }

    /// Sets the index of the event that established the guarantee.
    #[must_use]
    pub fn promised(mut self, index: impl Into<Option<usize>>) -> Self {
        self.promised = index.into();
        self
    }

    /// Sets the index of the event that revealed the violation.
    #[must_use]
    pub fn seen(mut self, index: impl Into<Option<usize>>) -> Self {
        self.seen = index.into();
        self
    }
}
