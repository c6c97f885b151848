//! Whether a store belongs to this cluster.
//!
//! The metadata and the store's `owner` object hold the same random token. The cluster replaces it
//! regularly, and announces each new one in the metadata first. An older copy of either side then
//! no longer matches the other. A store also has an id, and gets a new one where its history may
//! part from that of another store: at the first token after it was copied to another URL.
//!
//! | claim | the store's owner | [`Step`] |
//! | --- | --- | --- |
//! | copied before it was held | none | `Refused`: the original is about to write there |
//! | none, or nothing is tiered | none | `Unclaimed`; for a write, announce a token |
//! | something is tiered | has another id | `Refused`, except in a take-over with `--keep-store` |
//! | a take-over is requested | any | announce a token, in a new generation |
//! | any | released by `ottla tiered copy` | the same |
//! | in a copied cluster | any other | `Refused` |
//! | announced | the previous token | write the new one |
//! | announced | the new token | record it as held |
//! | held | that token | `Owned`; for a renewal, announce a token |
//! | otherwise | | `Refused` |

use alloc::{format, vec::Vec};

use bytes::Bytes;

use super::{Stop, changes::Change, format::words, ledger::Ledger};
use crate::time::Timestamp;

/// The time between the timestamp in a formatted directory and the creation of its file.
const FORMAT_MS_MAX: u64 = 500;

const RELEASED: i64 = 0;
const ABSENT: i64 = -1;
const DAMAGED: i64 = -2;

/// The writer of a token chooses these bits. If two brokers write to different stores, only one of
/// the stores is therefore recorded.
const WRITER_BITS: i64 = (1 << 24) - 1;

/// A token lacks this bit if the store was taken over without proof that the cluster's logs are
/// there. Later tokens of that store keep the mark.
const PROVEN: i64 = 1 << 62;

/// A token has a hash of its store's URL in these bits, unless it has the bit `UNLOCATED`.
const LOCATION_BITS: i64 = 0xffff << 45;
const UNLOCATED: i64 = 1 << 61;

/// The contents of the `owner` object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    store: i64,
    token: i64,
}

impl Owner {
    /// The owner of a copy of this store, which the first related cluster takes over.
    #[must_use]
    pub fn released(self) -> Self {
        let token = RELEASED;
        Self { token, ..self }
    }

    /// A line with a format version, the store's id, the token and a checksum.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let text = words::join(&[self.store, self.token]);
        format!("{text} {}\n", crc32fast::hash(text.as_bytes())).into()
    }

    /// A damaged object matches no claim.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        let numbers = str::from_utf8(bytes).ok().and_then(words::split);
        match numbers.as_deref() {
            Some(&[store, token, _]) if (Self { store, token }).encode() == bytes => {
                Self { store, token }
            }
            _ => Self {
                store: DAMAGED,
                token: DAMAGED,
            },
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Phase {
    #[default]
    Held,
    Announced,
    TakeOverRequested,
}

/// What the cluster may give up in its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Terms {
    /// What its users delete.
    #[default]
    Plain,
    /// In a take-over, also remote records that are lost, or whose offsets it has used again.
    AcceptLoss,
    /// In a take-over, its local records at offsets that the store has.
    KeepStore,
    /// Nothing. It runs on copied files, and release cb0bf6a7 recorded no owner in the store, or
    /// the files had the request for a take-over.
    Provisional,
    /// Like `AcceptLoss`, in the store to which the previous take-over has changed by `KeepStore`.
    AcceptLossInKeptStore,
}

impl Terms {
    /// These terms, for the take-over that follows one on `earlier` terms.
    pub(super) fn after(self, earlier: Self) -> Self {
        match self {
            Self::AcceptLoss if earlier.accepts_other_store() => Self::AcceptLossInKeptStore,
            _ => self,
        }
    }

    pub(super) fn accepts_loss(self) -> bool {
        matches!(self, Self::AcceptLoss | Self::AcceptLossInKeptStore)
    }

    pub(super) fn accepts_other_store(self) -> bool {
        matches!(self, Self::KeepStore | Self::AcceptLossInKeptStore)
    }
}

/// The cluster's record of its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Claim {
    /// Counts the changes of this record.
    pub(super) version: i64,
    pub(super) store: i64,
    /// Counts the take-overs.
    pub(super) generation: i64,
    pub(super) terms: Terms,
    pub(super) phase: Phase,
    pub(super) previous: i64,
    pub(super) token: i64,
}

impl Claim {
    /// Counts the take-overs.
    #[must_use]
    pub fn generation(&self) -> i64 {
        self.generation
    }

    /// Whether this announces the first token of a store, without a take-over.
    #[must_use]
    pub fn is_first(&self) -> bool {
        (self.generation, self.phase, self.previous) == (0, Phase::Announced, ABSENT)
    }

    /// The first claim of a copied cluster on a store that release cb0bf6a7 has written to. The
    /// original may still need every object, so the cluster deletes none before a take-over.
    #[must_use]
    pub fn provisional(self) -> Self {
        Self {
            terms: Terms::Provisional,
            ..self
        }
    }

    /// See [`Claim::provisional`].
    #[must_use]
    pub fn is_provisional(&self) -> bool {
        self.terms == Terms::Provisional
    }

    /// Whether the store may be another than the one to which the cluster has uploaded.
    pub(super) fn is_unproven(&self) -> bool {
        self.token & PROVEN == 0
    }

    /// Whether the operator waits for a broker to take the store over.
    #[must_use]
    pub fn is_take_over_requested(&self) -> bool {
        self.phase == Phase::TakeOverRequested
    }

    pub(super) fn numbers(&self) -> Vec<i64> {
        Vec::from([
            self.version,
            self.store,
            self.generation,
            self.terms as i64,
            self.phase as i64,
            self.previous,
            self.token,
        ])
    }

    pub(super) fn parse(numbers: &[i64]) -> Option<Self> {
        let [version, store, generation, terms, phase, previous, token] =
            numbers.try_into().ok()?;
        let all_terms = [
            Terms::Plain,
            Terms::AcceptLoss,
            Terms::KeepStore,
            Terms::Provisional,
            Terms::AcceptLossInKeptStore,
        ];
        let phases = [Phase::Held, Phase::Announced, Phase::TakeOverRequested];
        Some(Self {
            version,
            store,
            generation,
            terms: all_terms.into_iter().find(|it| *it as i64 == terms)?,
            phase: phases.into_iter().find(|it| *it as i64 == phase)?,
            previous,
            token,
        })
    }
}

/// Whether a file that was `born` at this time is a copy of one whose contents were `written` then.
/// Without a birth time, nothing proves that it is not.
#[must_use]
pub fn is_copied_file(written: Timestamp, born: Timestamp) -> bool {
    born.0.abs_diff(written.0) > FORMAT_MS_MAX
}

/// Why a broker examines the store's owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intent {
    /// It claims no empty store.
    Read,
    /// It is about to write.
    Write,
    /// It replaces the token.
    Renew,
}

/// What this cluster may do with a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Everything.
    Owned(Claim),
    /// It may claim it.
    Unclaimed,
    /// It may make a [provisional](Claim::provisional) claim.
    Inherited,
    /// It changes nothing there.
    Refused(Stop),
}

impl Access {
    /// The claim, if the cluster owns the store.
    #[must_use]
    pub fn claim(self) -> Option<Claim> {
        match self {
            Self::Owned(claim) => Some(claim),
            _ => None,
        }
    }
}

/// The broker's next action. After a write it reads the owner and decides again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing is left to do.
    Done(Access),
    /// Send this to the controller.
    Record(Claim),
    /// Replace the `owner` object if it is unchanged.
    Write(Owner),
}

/// Why a [`Step`] must be decided again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle<'a> {
    /// Another broker may have written the owner since it was read. A claim that builds on the
    /// earlier one would never match the store again.
    ClaimChanged,
    /// The token may be the original's until the ledger has this report of the node's files.
    Unreported(&'a Change),
}

impl Step {
    /// What prevents this step. `before` is the claim from before the owner was read, and `disk`
    /// identifies the node's files if it is a controller.
    #[must_use]
    pub fn obstacle<'a>(
        self,
        ledger: Ledger<'_>,
        before: Claim,
        disk: Option<&'a Change>,
    ) -> Option<Obstacle<'a>> {
        match self {
            Self::Done(_) => None,
            Self::Record(_) => (ledger.claim() != before).then_some(Obstacle::ClaimChanged),
            Self::Write(_) => disk
                .filter(|it| ledger.outcome(it) != Some(true))
                .map(Obstacle::Unreported),
        }
    }
}

/// Whether the cluster has tiered to another store than that of `owner`. Leaders cannot compare the
/// records that have left their disks, so this store's would replace them unnoticed.
pub(super) fn is_other_store(ledger: Ledger<'_>, owner: Option<Owner>) -> bool {
    let claim = ledger.claim();
    // An announced id may not have reached the store yet.
    let is_pending = |it: Owner| it.token == claim.previous && claim.token & WRITER_BITS == 0;
    let is_other = |it: Owner| it.store != claim.store && !is_pending(it);
    ledger.has_logs() && owner.is_some_and(|it| it.token != DAMAGED && is_other(it))
}

/// The `LOCATION_BITS` of the tokens at `url`.
fn location(url: &str) -> i64 {
    let hash = crc32fast::hash(url.trim_end_matches('/').as_bytes());
    i64::from(hash) << LOCATION_BITS.trailing_zeros() & LOCATION_BITS
}

/// Whether a store with this token was copied to `url`.
fn is_copied_store(token: i64, url: &str) -> bool {
    token == RELEASED
        || token > 0 && token & UNLOCATED == 0 && token & LOCATION_BITS != location(url)
}

/// Applies the module's table to the store at `url`. `ledger` must be read after `owner`.
#[must_use]
pub fn decide(
    ledger: Ledger<'_>,
    url: &str,
    owner: Option<Owner>,
    intent: Intent,
    random: u64,
) -> Step {
    let (mut claim, seen) = (ledger.claim(), owner.map_or(ABSENT, |it| it.token));
    let random = (random >> 1 | 1 << 61).cast_signed() | PROVEN;
    let is_related = owner.is_some_and(|it| it.store == claim.store);
    let is_proven = !ledger.has_logs() || is_related && (seen == RELEASED || seen & PROVEN != 0);
    let is_announced = claim.phase == Phase::Announced && !ledger.is_copied();
    let is_requested = claim.phase == Phase::TakeOverRequested;
    if is_announced && seen == claim.previous {
        let (store, token) = (claim.store, claim.token | random & WRITER_BITS);
        return Step::Write(Owner { store, token });
    } else if is_announced && seen & !WRITER_BITS == claim.token {
        (claim.version, claim.phase, claim.token) = (claim.version + 1, Phase::Held, seen);
        return Step::Record(claim);
    } else if is_other_store(ledger, owner) && !(is_requested && claim.terms == Terms::KeepStore) {
        return Step::Done(Access::Refused(Stop::OtherStore));
    } else if is_requested || is_related && seen == RELEASED {
        claim.generation += 1;
        claim.terms = match claim.terms {
            _ if !is_requested => Terms::Plain,
            Terms::AcceptLossInKeptStore if !is_related => Terms::AcceptLoss,
            terms => terms,
        };
        claim.store = match owner {
            _ if !is_proven && claim.terms.accepts_loss() => random,
            Some(it) if seen != DAMAGED => it.store,
            _ => claim.store,
        };
    } else if owner.is_none() && !ledger.has_logs() {
        if ledger.is_copied() && (claim.phase == Phase::Announced || claim.is_provisional()) {
            return Step::Done(Access::Refused(Stop::CopiedCluster));
        }
        if intent != Intent::Write {
            return Step::Done(Access::Unclaimed);
        }
        claim = Claim {
            version: claim.version,
            ..Claim::default()
        };
    } else if !is_related || ledger.is_copied() || seen != claim.token {
        return Step::Done(Access::Refused(match seen {
            ABSENT | DAMAGED => Stop::WrongStore,
            _ if !is_related => Stop::OtherCluster,
            _ if ledger.is_copied() => Stop::CopiedCluster,
            _ => Stop::OtherCopy,
        }));
    } else if intent != Intent::Renew {
        return Step::Done(Access::Owned(claim));
    }
    let needs_id = claim.store == 0 || is_copied_store(seen, url);
    let token = random & !(WRITER_BITS | LOCATION_BITS | UNLOCATED | PROVEN) | location(url);
    Step::Record(Claim {
        version: claim.version + 1,
        store: if needs_id { random } else { claim.store },
        phase: Phase::Announced,
        previous: seen,
        token: token | if is_proven { PROVEN } else { 0 },
        ..claim
    })
}
