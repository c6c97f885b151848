//! HDFS as a store, by way of the pure Rust client `hdfs-native`.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

use bytes::Bytes;
use hdfs_native::{
    Client, ClientBuilder, HdfsError, WriteOptions, client::FileStatus, file::FileWriter,
};
use ottla_client::load::{Store, StoreError, StoreFile};
use ottla_core::time::{Duration, Timestamp};

/// Folders are made with these rights, less the name node's umask.
const FOLDER_RIGHTS: u32 = 0o755;

/// How a name node begins to say that no data node takes a file.
const NOWHERE: &str = "could only be written to 0 of";

/// What to do about an HDFS that wants to know who it is.
const TICKET: &str = "is there a ticket of Kerberos? kinit gets one";

/// The same where tickets cannot be used.
const NO_KERBEROS: &str = "HDFS wants a ticket of Kerberos, which takes libgssapi_krb5 \
    (Debian: libgssapi-krb5-2) and a loader that was built here, not that of a release archive";

/// Who a loader is to a name node where the system has no name for its account: the one of a release archive only looks into
/// `/etc/passwd`, which lacks accounts of a directory.
const NOBODY: &str = "user=unknown,";

/// What to do about it.
const USER_NAME: &str = "this account has no name here: set HADOOP_USER_NAME";

/// What GSSAPI begins with, whatever is wrong.
const UNSPECIFIED: &str = "Minor code may provide more information: ";

/// Folders of a topic with small files of which killed loaders may have left parts. Those of its partitions have their loads look after
/// them.
const UNTENDED: [&str; 5] = [
    SETTINGS,
    "_ottla/key-columns",
    "_ottla/value-columns",
    "_ottla/lost",
    "_iceberg/metadata",
];

/// The one among them that has folders with very many files.
const SETTINGS: &str = "_ottla";

/// How old a part is that nobody is writing any more.
const ABANDONED: Duration = Duration::from_secs(3600);

/// A folder of an HDFS.
#[derive(Clone)]
pub(crate) struct Hdfs {
    client: Client,
    root: Arc<str>,
    /// Folders that are there.
    made: Arc<Mutex<BTreeSet<String>>>,
}

/// A file in it.
pub(crate) struct HdfsFile {
    writer: FileWriter,
    path: String,
    len: u64,
}

impl Hdfs {
    /// Of a URL such as `hdfs://namenode:8020/data/topics`. Without a host, and for name services with several name
    /// nodes, Hadoop's own settings say where they are (`HADOOP_CONF_DIR`).
    pub(crate) fn new(url: &str) -> Result<Self, StoreError> {
        let rest = url.strip_prefix("hdfs://").unwrap_or_default();
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let mut builder = ClientBuilder::new();
        if !host.is_empty() {
            builder = builder.with_url(format!("hdfs://{host}"));
        }
        // A pipeline that has lost a node goes on with those that are left: the name node copies the block later.
        let lenient = "dfs.client.block.write.replace-datanode-on-failure.best-effort";
        // A load tries again by itself, and tells of it: here each of two name nodes is asked, and the first once more.
        let attempts = ("dfs.client.failover.max.attempts", "2");
        let client = builder.with_config([(lenient, "true"), attempts]).build();
        Ok(Self {
            client: client.map_err(|error| StoreError::permanent(format!("use {url}"), error))?,
            root: format!("/{}", path.trim_matches('/')).into(),
            made: Arc::default(),
        })
    }

    /// Removes what killed loaders have left of a topic's small files. What cannot be removed now is for the next load.
    pub(crate) async fn remove_abandoned_files(&self, topic: &str, now: Timestamp) {
        for folder in UNTENDED {
            let path = self.path(&format!("{topic}/{folder}"));
            let files = self.client.list_status(&path, folder != SETTINGS).await;
            let files = files.unwrap_or_default();
            for file in files.iter().filter(|file| is_abandoned(file, now)) {
                let _ = self.client.delete(&file.path, false).await;
            }
        }
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.root.trim_end_matches('/'))
    }

    async fn status(&self, path: &str) -> Result<Option<FileStatus>, HdfsError> {
        match self.client.get_file_info(path).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Renaming, unlike creating, makes no folders.
    async fn make_parent(&self, path: &str) -> Result<(), HdfsError> {
        let Some((parent, _)) = path.rsplit_once('/') else {
            return Ok(());
        };
        let made = || self.made.lock().unwrap_or_else(PoisonError::into_inner);
        if !made().contains(parent) {
            self.client.mkdirs(parent, FOLDER_RIGHTS, true).await?;
            made().insert(parent.to_owned());
        }
        Ok(())
    }

    async fn write_whole(&self, path: &str, contents: Bytes) -> Result<(), HdfsError> {
        let mut writer = self.client.create(path, WriteOptions::default()).await?;
        writer.write_bytes(contents).await?;
        end(&mut writer).await
    }

    async fn put(&self, path: &str, contents: Bytes, overwrite: bool) -> Result<bool, HdfsError> {
        // A file is seen while it is written: it gets its name when it is whole. Whoever renames first has it.
        let part = format!("{path}.{:016x}.tmp", RandomState::new().hash_one(path));
        self.write_whole(&part, contents).await?;
        match self.client.rename(&part, path, overwrite).await {
            Ok(()) => Ok(true),
            Err(error) if !overwrite && is_taken(&error) => {
                let _ = self.client.delete(&part, false).await;
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn move_to(&self, from: &str, to: &str) -> Result<bool, HdfsError> {
        self.make_parent(to).await?;
        match self.client.rename(from, to, false).await {
            Ok(()) => Ok(true),
            Err(error) if is_missing(&error) => match self.status(from).await? {
                // Somebody took the folder away: it is made again when this is.
                Some(_) => {
                    let mut made = self.made.lock().unwrap_or_else(PoisonError::into_inner);
                    made.clear();
                    Err(error)
                }
                None => Ok(self.status(to).await?.is_some()),
            },
            Err(error) if is_taken(&error) => match self.status(from).await? {
                // Somebody was faster.
                None => Ok(true),
                Some(_) => Err(HdfsError::AlreadyExists(format!(
                    "{to} is there, and is of no load that is known here"
                ))),
            },
            Err(error) => Err(error),
        }
    }
}

/// Has the data nodes write to their disks what they hold, and ends the file.
async fn end(writer: &mut FileWriter) -> Result<(), HdfsError> {
    match writer.hsync().await {
        // Erasure-coded files cannot be synced.
        Ok(()) | Err(HdfsError::UnsupportedFeature(_)) => {}
        Err(error) => return Err(error),
    }
    writer.close().await
}

/// Whether it is a part that [`Hdfs::put`] has begun, and nobody ends.
fn is_abandoned(file: &FileStatus, now: Timestamp) -> bool {
    let part = file.path.strip_suffix(".tmp");
    let number = part.and_then(|part| part.rsplit_once('.'));
    let is_part = number.is_some_and(|(_, number)| u64::from_str_radix(number, 16).is_ok());
    let written = Duration::from_millis(file.modification_time);
    let now = Duration::from_millis(u64::try_from(now.0).unwrap_or(0));
    is_part && !file.isdir && now.saturating_sub(written) >= ABANDONED
}

fn is_missing(error: &HdfsError) -> bool {
    match error {
        HdfsError::FileNotFound(_) => true,
        HdfsError::RPCError(class, _) => class.ends_with("FileNotFoundException"),
        _ => false,
    }
}

fn is_taken(error: &HdfsError) -> bool {
    match error {
        HdfsError::AlreadyExists(_) => true,
        HdfsError::RPCError(class, _) => class.ends_with("FileAlreadyExistsException"),
        _ => false,
    }
}

fn failed(verb: &str, path: &str) -> impl Fn(HdfsError) -> StoreError {
    let what = format!("{verb} {path}");
    move |error| {
        let (why, is_final) = told(&error);
        StoreError {
            what: what.clone(),
            why,
            is_final,
            is_silence: matches!(error, HdfsError::IOError(_)),
        }
    }
}

/// What an error says in one line, since the name node sends a stack with it, and whether it stays until somebody does something
/// about it.
fn told(error: &HdfsError) -> (String, bool) {
    let (class, message) = match error {
        HdfsError::RPCError(class, message) | HdfsError::FatalRPCError(class, message) => {
            let class = class.rsplit(['.', '$']).next().unwrap_or(class);
            (class, message.lines().next().unwrap_or_default())
        }
        HdfsError::GSSAPIError(_, _, message) => {
            return (format!("{} ({TICKET})", specific(message)), true);
        }
        HdfsError::SASLError(_) | HdfsError::NoSASLMechanism => {
            return (format!("{error} ({TICKET})"), true);
        }
        HdfsError::OperationFailed(message) if message.contains("libgssapi") => {
            return (NO_KERBEROS.to_owned(), true);
        }
        HdfsError::AlreadyExists(_)
        | HdfsError::InvalidPath(_)
        | HdfsError::IsADirectoryError(_)
        | HdfsError::UnsupportedFeature(_) => return (error.to_string(), true),
        _ => return (error.to_string(), false),
    };
    match class {
        "SafeModeException" => ("the name node is in safe mode".to_owned(), false),
        "AccessControlException" if message.contains("is not enabled") => {
            (format!("{message} ({TICKET})"), true)
        }
        "InvalidToken" => (format!("{message} ({TICKET})"), true),
        "AccessControlException" if message.contains(NOBODY) => {
            (format!("{message} ({USER_NAME})"), true)
        }
        "AccessControlException"
        | "AuthorizationException"
        | "InvalidPathException"
        | "ParentNotDirectoryException" => (message.to_owned(), true),
        class if class.contains("QuotaExceeded") || class.contains("QuotaByStorageType") => {
            (format!("there is no room: {message}"), true)
        }
        // Data nodes that are full are left out as those are that are gone: who of them comes back nobody knows.
        _ if message.contains(NOWHERE) => (
            format!("no data node has room for it, or none is there: {message}"),
            false,
        ),
        class => (format!("{message} ({class})"), false),
    }
}

/// The part of what GSSAPI says that is about this error.
fn specific(message: &str) -> &str {
    let parts = message.split_once(UNSPECIFIED);
    parts.map_or(message, |(_, specific)| specific)
}

impl Store for Hdfs {
    type File = HdfsFile;

    async fn create(&self, name: &str) -> Result<HdfsFile, StoreError> {
        let path = self.path(name);
        let writer = self.client.create(&path, WriteOptions::default()).await;
        let writer = writer.map_err(failed("create", &path))?;
        Ok(HdfsFile {
            writer,
            path,
            len: 0,
        })
    }

    async fn read(&self, name: &str) -> Result<Option<Bytes>, StoreError> {
        let path = self.path(name);
        let read = async {
            let mut reader = self.client.read(&path).await?;
            reader.read_bytes(reader.file_length()).await
        };
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(failed("read", &path)(error)),
        }
    }

    async fn read_part(&self, name: &str, part: Range<u64>) -> Result<Option<Bytes>, StoreError> {
        let path = self.path(name);
        let place = |offset| usize::try_from(offset).unwrap_or(usize::MAX);
        let (start, end) = (place(part.start), place(part.end));
        let read = async {
            let reader = self.client.read(&path).await?;
            let end = end.min(reader.file_length());
            let start = start.min(end);
            reader.read_range(start, end - start).await
        };
        match read.await {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if is_missing(&error) => Ok(None),
            Err(error) => Err(failed("read", &path)(error)),
        }
    }

    async fn put_new(&self, name: &str, contents: Bytes) -> Result<bool, StoreError> {
        let path = self.path(name);
        let put = self.put(&path, contents, false).await;
        put.map_err(failed("write", &path))
    }

    async fn replace(&self, name: &str, contents: Bytes) -> Result<(), StoreError> {
        let path = self.path(name);
        let put = self.put(&path, contents, true).await;
        put.map(drop).map_err(failed("replace", &path))
    }

    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        let to = self.path(to);
        let moved = self.move_to(&self.path(from), &to).await;
        moved.map_err(failed("rename to", &to))
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, StoreError> {
        let path = self.path(folder);
        let files = match self.client.list_status(&path, true).await {
            Ok(files) => files,
            Err(error) if is_missing(&error) => return Ok(Vec::new()),
            Err(error) => return Err(failed("list", &path)(error)),
        };
        let files = files.into_iter().filter(|file| !file.isdir);
        let name = |file: FileStatus| {
            let name = file.path.strip_prefix(&path)?;
            Some(name.trim_start_matches('/').to_owned())
        };
        Ok(files.filter_map(name).collect())
    }

    async fn remove(&self, name: &str) -> Result<(), StoreError> {
        let path = self.path(name);
        let removed = self.client.delete(&path, false).await;
        removed.map(drop).map_err(failed("remove", &path))
    }
}

impl StoreFile for HdfsFile {
    async fn write(&mut self, pieces: Vec<Bytes>) -> Result<(), StoreError> {
        for piece in pieces {
            let written = self.writer.write_bytes(piece).await;
            self.len += written.map_err(failed("write", &self.path))? as u64;
        }
        Ok(())
    }

    async fn close(mut self) -> Result<u64, StoreError> {
        let ended = end(&mut self.writer).await;
        ended.map_err(failed("close", &self.path))?;
        Ok(self.len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is said of an exception of the name node, whose stack comes with it.
    fn of(class: &str, message: &str) -> (String, bool) {
        let message =
            format!("{message}\n\tat org.apache.hadoop.hdfs.server.namenode.FSNamesystem");
        let error = HdfsError::RPCError(format!("org.apache.hadoop.{class}"), message);
        let error = failed("write", "/topics/t")(error);
        assert!(!error.to_string().contains('\n'), "{error}");
        (error.to_string(), error.is_final)
    }

    #[test]
    fn what_hdfs_refuses_is_told_in_one_line_and_tried_again_where_that_may_help() {
        let denied = "Permission denied: user=a, access=WRITE, inode=\"/\":hdfs:hdfs:drwxr-xr-x";
        let told = of("security.AccessControlException", denied);
        assert_eq!(told, (format!("write /topics/t: {denied}"), true));
        let nobody = denied.replace("user=a", "user=unknown");
        let (told, is_final) = of("security.AccessControlException", &nobody);
        assert!(told.contains("HADOOP_USER_NAME") && is_final, "{told}");
        let simple = "SIMPLE authentication is not enabled.  Available:[TOKEN, KERBEROS]";
        let (told, is_final) = of("security.AccessControlException", simple);
        assert!(told.contains("kinit") && is_final, "{told}");
        let quota = "The DiskSpace quota of /topics is exceeded: quota = 1 MB";
        for class in [
            "hdfs.protocol.DSQuotaExceededException",
            "hdfs.protocol.NSQuotaExceededException",
            "hdfs.protocol.QuotaByStorageTypeExceededException",
        ] {
            let (told, is_final) = of(class, quota);
            assert!(told.contains("no room") && is_final, "{told}");
        }
        let full = "File /topics/t could only be written to 0 of the 1 minReplication nodes. \
            There are 2 datanode(s) running and 2 node(s) are excluded in this operation.";
        let (told, is_final) = of("ipc.RemoteException", full);
        assert!(
            told.contains("no data node has room") && !is_final,
            "{told}"
        );
        let (told, is_final) = of("hdfs.server.namenode.SafeModeException", "Cannot create");
        assert!(told.ends_with("the name node is in safe mode") && !is_final);
    }

    #[test]
    fn parts_of_small_files_are_removed_when_whoever_wrote_them_has_long_given_up() {
        let abandoned = |path: &str, modification_time| {
            let file = FileStatus {
                path: path.to_owned(),
                length: 0,
                isdir: false,
                permission: 0,
                owner: String::new(),
                group: String::new(),
                modification_time,
                access_time: 0,
                replication: None,
                blocksize: None,
            };
            is_abandoned(&file, Timestamp(4_000_000))
        };
        let part = "/topics/t/_ottla/load.00af00000000002b.tmp";
        assert!(abandoned(part, 400_000));
        assert!(!abandoned(part, 400_001) && !abandoned(part, 5_000_000));
        for others in [
            "/topics/t/_ottla/load",
            "/topics/t/a.tmp",
            "/topics/a.b.tmp.c",
        ] {
            assert!(!abandoned(others, 0), "{others}");
        }
    }

    #[test]
    fn without_a_ticket_or_the_library_for_it_it_is_told_at_once_what_is_missing() {
        let missing = "No Kerberos credentials available (default cache: FILE:/tmp/krb5cc_0)";
        let whole = format!("Unspecified GSS failure.  {UNSPECIFIED}{missing}");
        assert_eq!(specific(&whole), missing);
        assert_eq!(specific(missing), missing);
        let library = HdfsError::OperationFailed("Failed to load libgssapi_krb".into());
        assert_eq!(told(&library), (NO_KERBEROS.to_owned(), true));
        let other = HdfsError::OperationFailed("Failed to complete file in time".into());
        assert!(!told(&other).1);
    }

    #[test]
    fn a_name_node_in_standby_has_answered_and_one_that_refuses_connections_has_not() {
        let standby = "org.apache.hadoop.ipc.StandbyException".to_owned();
        let standby = HdfsError::RPCError(standby, "READ is not supported in state standby".into());
        assert!(!failed("read", "/t")(standby).is_silence);
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        assert!(failed("read", "/t")(refused.into()).is_silence);
    }
}
