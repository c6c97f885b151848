//! Writes a journal's entries to the segments of a partition directory.

use std::{
    io::{self, ErrorKind},
    path::Path,
};

use ottla_core::{
    journal::{Contents, JOURNAL_FILE, Token, recovery::FileOp},
    log::FileName,
    marks,
};
use ottla_io::{Disk, File, Io, OpenMode};

/// Reads the journal of a log directory.
pub(super) async fn read(disk: &impl Disk, log_dir: &Path) -> io::Result<Contents> {
    match disk.read(&log_dir.join(JOURNAL_FILE)).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Contents::default()),
        read => Contents::parse(&read?).map_err(io::Error::other),
    }
}

/// Changes the partition directory `dir`.
pub(super) async fn perform<I: Io>(io: &I, dir: &Path, op: FileOp) -> io::Result<()> {
    match op {
        FileOp::Restore(segment, writes) => {
            marks::JOURNAL_REPLAYED.reach();
            let path = dir.join(FileName::Log(segment).to_string());
            let file = match io.disk().open(&path, OpenMode::ReadWrite).await {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
                opened => opened?,
            };
            for write in writes {
                file.write_at(write.position, write.pieces).await?;
            }
            file.sync_data().await
        }
        FileOp::Release(name, token) => {
            let (from, to) = (dir.join(name), dir.join(Token::released_name(token)));
            match io.disk().rename(&from, &to).await {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
                // A release must work on any full disk. The next crash may then report a loss.
                Err(error) if error.kind() == ErrorKind::StorageFull => {
                    io.disk().remove_file(&from).await
                }
                renamed => renamed,
            }
        }
        FileOp::SyncDir => io.disk().sync_dir(dir).await,
    }
}
