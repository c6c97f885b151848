//! Writes a journal's entries to the segments of a partition directory.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use ottla_core::{
    journal::{self, Contents, JOURNAL_FILE, Token},
    log::{FileName, Listed},
    marks,
};
use ottla_io::{Disk, File, Io, OpenMode};

use crate::storage::directory::remove_if_exists;

/// Reads the journal of a log directory.
pub(super) async fn read(disk: &impl Disk, log_dir: &Path) -> io::Result<Contents> {
    match disk.read(&log_dir.join(JOURNAL_FILE)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Contents::default()),
        read => Contents::parse(&read?).map_err(io::Error::other),
    }
}

/// See [`Token::all`].
pub(super) fn tokens(files: &[Listed], counts_copies: bool) -> Vec<Token> {
    Token::all(files.iter().map(|it| it.name.as_str()), counts_copies)
}

/// The highest recovery point that holds without the journal: the last segment's base offset.
pub(in crate::storage) fn unjournaled_end(files: &[Listed]) -> i64 {
    let base = |file: &Listed| match FileName::parse(&file.name)? {
        (FileName::Log(base), None) => Some(base),
        _ => None,
    };
    files.iter().filter_map(base).max().unwrap_or(0)
}

/// Durably restores the segments in `dir`.
pub(super) async fn restore(
    disk: &impl Disk,
    dir: &Path,
    contents: &Contents,
    tokens: &[Token],
) -> io::Result<()> {
    for &token in tokens {
        let writes = journal::replay(contents.entries(), token);
        let segments: Vec<_> = writes.chunk_by(|a, b| a.segment == b.segment).collect();
        for writes in segments {
            marks::JOURNAL_REPLAYED.reach();
            let path = dir.join(FileName::Log(writes[0].segment).to_string());
            let file = match disk.open(&path, OpenMode::ReadWrite).await {
                // The operator has deleted the segment.
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened?,
            };
            for write in writes {
                file.write_at(write.position, write.pieces.clone()).await?;
            }
            file.sync_data().await?;
        }
    }
    Ok(())
}

/// Durably voids the entries of these tokens.
pub(super) async fn remove_tokens<I: Io>(io: &I, dir: &Path, tokens: &[Token]) -> io::Result<()> {
    for token in tokens {
        remove_if_exists(io, &dir.join(token.copy_name())).await?;
        remove_if_exists(io, &dir.join(token.file_name())).await?;
    }
    io.disk().sync_dir(dir).await
}
