//! Deprecated names of `net`.

use crate::net::{ConnectPolicy, DelayDistribution, Link, LinkState, Network};

#[deprecated(note = "use `DelayDistribution`")]
#[doc(hidden)]
pub type Spread = DelayDistribution;

#[deprecated(note = "use `ConnectPolicy`")]
#[doc(hidden)]
pub type Connects = ConnectPolicy;

impl LinkState {
    #[deprecated(note = "use `merge`")]
    #[doc(hidden)]
    #[must_use]
    pub fn joined(self, other: Self) -> Self {
        self.merge(other)
    }
}

impl Network {
    #[deprecated(note = "use `bytes_sent`")]
    #[doc(hidden)]
    #[must_use]
    pub fn carried(&self, link: Link) -> u64 {
        self.bytes_sent(link)
    }
}
