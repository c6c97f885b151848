//! Deprecated names of `counts`.

use crate::counts::IoCost;

#[deprecated(note = "use `IoCost`")]
#[doc(hidden)]
pub type Took = IoCost;
