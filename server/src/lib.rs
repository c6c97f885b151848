//! The broker's library (`server/broker`), and the page that shows a timeline.

pub mod timeline;

pub use ottla_broker::*;
