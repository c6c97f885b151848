//! The kinds of fault, their parameters and their tables in a scenario file.
//!
//! The simulator, `ottla dev` and `cargo xtask chaos` each have an injector for them. They observe
//! different events, so the tables have the type of an event as their parameter `E`. This crate
//! depends on no other part of Ottla, so that `xtask` does not either.
#![no_std]

extern crate alloc;

mod kind;
mod parameters;
mod span;
mod tables;

pub use self::{
    kind::{DevKind, FaultKind},
    parameters::{DelayDistribution, Parameters, defaults},
    span::Span,
    tables::{Chaos, Fault, Line, Trigger, target},
};
