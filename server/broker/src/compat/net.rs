//! Deprecated names in [`crate::net`].

use crate::settings;

#[deprecated(note = "use `settings::NetSettings`")]
#[doc(hidden)]
pub type NetSettings = settings::NetSettings;

#[deprecated(note = "use `settings::ListenerSettings`")]
#[doc(hidden)]
pub type ListenerSettings = settings::ListenerSettings;
