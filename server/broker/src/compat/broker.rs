//! Deprecated names in [`crate::broker`].

use crate::node;

#[deprecated(note = "use `node::RunningBroker`")]
#[doc(hidden)]
pub type RunningBroker<I> = node::RunningBroker<I>;
