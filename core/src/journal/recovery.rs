//! Makes a partition directory independent of the journal: by a release, or by a replay.
//!
//! A token goes only after the segments durably have its entries. The driver performs the steps in
//! order, and stops at the first error. A later attempt starts again from a new listing.
//! A token's files become its [`RELEASED_FILE`](super::RELEASED_FILE), so a directory always has a
//! file of the last token under which the journal names it. If it has none, that is a loss.
//!
//! | a [`Replayer`] finds | the segments | the tokens | the log |
//! |---|---|---|---|
//! | no valid token | stay | go | opens |
//! | all entries, or a [`Defect`] that is no loss | are restored | go | is recovered |
//! | a loss, which the driver has accepted | are restored | stay as evidence | has lost its tail |
//! | any other loss | stay | stay | does not open |

use alloc::{string::String, vec::Vec};

use super::{Contents, Defect, Release, Replay, Token, replay};
use crate::log::{FileName, Listed};

/// An operation on a partition directory.
#[derive(Debug)]
pub enum FileOp {
    /// Write to this segment and sync it, unless the operator has deleted it.
    Restore(i64, Vec<Replay>),
    /// Rename this file to [`Token::released_name`] if it exists.
    Release(String, Option<Token>),
    /// Sync the directory.
    SyncDir,
}

/// One step of a release or a replay.
#[derive(Debug)]
pub enum Step {
    /// Sync this open segment, and report that to the journal.
    SyncSegment(i64),
    /// Change the directory.
    File(FileOp),
    /// Call [`Journal::remove`](super::Journal::remove).
    Leave,
}

impl Release {
    /// The steps of the release, or `None` if it needs a [`Replayer`].
    #[doc(hidden)]
    #[must_use]
    pub fn steps(self) -> Option<Vec<Step>> {
        match self {
            Self::Done => Some(Vec::new()),
            Self::Token { token, segment } => {
                let sync = segment.map(Step::SyncSegment).into_iter();
                Some(sync.chain(leave(&[token], true, false)).collect())
            }
            Self::Replay => None,
        }
    }
}

/// The replay of one partition, which is the first phase of its recovery.
#[derive(Debug)]
pub struct Replayer<'a> {
    pub(super) files: &'a [Listed],
    tokens: Vec<Token>,
    /// Whether the directory must have a file of its last token in the journal.
    is_comparable: bool,
    dir: &'a str,
    is_lost: bool,
}

impl<'a> Replayer<'a> {
    /// `files` lists the directory with the name `dir`. See [`Token::all`] for the guard.
    #[must_use]
    pub fn new(dir: &'a str, files: &'a [Listed], is_guard_whole: bool) -> Self {
        let tokens = Token::all(files.iter().map(|it| it.name.as_str()), is_guard_whole);
        let is_log =
            |it: &Listed| matches!(FileName::parse(&it.name), Some((FileName::Log(_), None)));
        Self {
            is_comparable: is_guard_whole
                && releases(files).all(|it| it.is_some())
                && (!tokens.is_empty()
                    || released(files).is_some()
                    || files.iter().any(|it| has_data(it) && is_log(it))),
            dir,
            files,
            tokens,
            is_lost: false,
        }
    }

    /// Whether the partition depends on the journal, and so was not closed cleanly.
    #[must_use]
    pub fn has_tokens(&self) -> bool {
        !self.tokens.is_empty()
    }

    /// Whether the result depends on the journal's contents.
    #[must_use]
    pub fn needs_contents(&self) -> bool {
        self.has_tokens() || self.is_comparable
    }

    /// Why the journal may lack entries for the partition.
    #[must_use]
    pub fn defect(&self, contents: &Contents) -> Option<Defect> {
        let had = self
            .tokens
            .iter()
            .copied()
            .chain(releases(self.files).flatten());
        match contents.defect(&self.tokens) {
            Some(defect) if defect.is_loss() => Some(defect),
            defect if !self.is_comparable || !contents.has_later_entries(self.dir, had) => defect,
            _ if self.has_tokens() || released(self.files).is_some() => Some(Defect::Outdated),
            _ => Some(Defect::TokenRemoved),
        }
    }

    /// The token to create in a directory that was moved away from the journal with these
    /// `contents`, if it lacks entries. Each start then finds that loss, wherever the directory is.
    #[must_use]
    pub fn evidence_of_loss(&self, contents: &Contents) -> Option<Token> {
        (!self.has_tokens() && self.defect(contents).is_some()).then(|| contents.unused_token())
    }

    /// Whether the partition has written to this journal, which may be another log directory's.
    #[must_use]
    pub fn has_used(&self, contents: &Contents) -> bool {
        self.tokens
            .iter()
            .any(|it| contents.defect(&[*it]) != Some(Defect::Missing))
    }

    /// Lets the log open without its tail. Lowers the recovery point, and returns the former one.
    pub fn accept_loss(&mut self, recovery_point: &mut i64) -> i64 {
        self.is_lost = true;
        let lowered = unjournaled_end(self.files).min(*recovery_point);
        core::mem::replace(recovery_point, lowered)
    }

    /// The steps of the replay. `is_guarded` says whether any part of the guard may exist.
    ///
    /// # Errors
    /// If `contents` show a loss that was not accepted.
    pub fn steps(&self, contents: &Contents, is_guarded: bool) -> Result<Vec<Step>, Defect> {
        let restore = self.restore(contents).into_iter().map(Step::File);
        match self.defect(contents) {
            _ if self.is_lost => Ok(restore.collect()),
            Some(defect) if defect.is_loss() => Err(defect),
            _ => Ok(restore
                .chain(leave(&all_tokens(self.files), is_guarded, false))
                .collect()),
        }
    }

    pub(super) fn restore(&self, contents: &Contents) -> Vec<FileOp> {
        let mut ops = Vec::new();
        for &token in &self.tokens {
            let writes = replay(contents.entries(), token);
            let segments = writes.chunk_by(|a, b| a.segment == b.segment);
            ops.extend(segments.map(|it| FileOp::Restore(it[0].segment, it.to_vec())));
        }
        ops
    }
}

/// The steps that void all entries of the partition with these files, without a replay.
#[must_use]
pub fn discard(files: &[Listed], is_guarded: bool) -> Vec<Step> {
    leave(&all_tokens(files), is_guarded, true).collect()
}

/// The token of the release whose file the directory's next token replaces.
#[must_use]
pub fn released(files: &[Listed]) -> Option<Token> {
    releases(files).min().flatten()
}

fn releases(files: &[Listed]) -> impl Iterator<Item = Option<Token>> {
    files.iter().filter_map(|it| Token::of_released(&it.name))
}

/// Includes void copies, which would count again under the next guard.
pub(super) fn all_tokens(files: &[Listed]) -> Vec<Token> {
    Token::all(files.iter().map(|it| it.name.as_str()), true)
}

fn leave(tokens: &[Token], is_guarded: bool, accepts_loss: bool) -> impl Iterator<Item = Step> {
    // An earlier attempt may have removed a token file without syncing that.
    let ops = remove(tokens, accepts_loss).filter(move |_| is_guarded || !tokens.is_empty());
    ops.map(Step::File).chain([Step::Leave])
}

/// Durably voids the entries of these tokens, and with `accepts_loss` those of later ones too.
pub(super) fn remove(tokens: &[Token], accepts_loss: bool) -> impl Iterator<Item = FileOp> {
    let release = move |it: &Token| {
        [it.copy_name(), it.file_name()]
            .map(|name| FileOp::Release(name, (!accepts_loss).then_some(*it)))
    };
    tokens.iter().flat_map(release).chain([FileOp::SyncDir])
}

/// The highest recovery point that holds without the journal: the last segment's base offset.
#[must_use]
pub fn unjournaled_end(files: &[Listed]) -> i64 {
    let base = |file: &Listed| FileName::segment_base(&file.name);
    files.iter().filter_map(base).max().unwrap_or(0)
}

/// Whether the partition directory with these files has, or ever had, a record. After a power loss
/// the journal may have the only copy.
#[must_use]
pub fn was_used(files: &[Listed]) -> bool {
    files.iter().any(|file| match FileName::parse(&file.name) {
        Some((FileName::Log(base), None)) => base > 0 || has_data(file),
        _ => !Token::all([file.name.as_str()], true).is_empty(),
    })
}

/// Recovery lengthens a segment by one byte before it truncates it, and can be interrupted there.
fn has_data(segment: &Listed) -> bool {
    segment.len > 1
}
