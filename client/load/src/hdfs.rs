//! The HDFS store, built on the pure Rust client `hdfs-native`.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
    ops::Range,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use hdfs_native::{
    Client, ClientBuilder, HdfsError, WriteOptions, client::FileStatus, file::FileWriter,
};
use ottla_client::load::{Store, StoreError, StoreFile};
use ottla_core::time::{Duration, Timestamp};
use ottla_io::lock;

/// The permissions of new directories, before the NameNode's umask.
const DIRECTORY_MODE: u32 = 0o755;

/// Part of the NameNode's error when no DataNode accepts a block.
const NO_DATA_NODES: &str = "could only be written to 0 of";

/// The hint for authentication errors.
const TICKET: &str = "a Kerberos ticket may be missing; run kinit";

/// The error when Kerberos support is unavailable.
const NO_KERBEROS: &str = "HDFS requires Kerberos, which needs libgssapi_krb5 \
    (Debian: libgssapi-krb5-2) and a loader built from source, not the release binary";

/// The user in the NameNode's error if the local account has no name. The release binary only reads
/// `/etc/passwd`, which lacks directory service accounts.
const UNKNOWN_USER: &str = "user=unknown,";

/// The hint for that error.
const USER_NAME: &str = "the local account has no user name; set HADOOP_USER_NAME";

/// The end of the generic prefix of GSSAPI errors.
const UNSPECIFIED: &str = "Minor code may provide more information: ";

/// Directories in which crashed loaders may leave partial small files. Per-partition directories
/// are swept by the partition loads instead.
const CLEANUP_DIRECTORIES: [&str; 5] = [
    SETTINGS,
    "_ottla/key-columns",
    "_ottla/value-columns",
    "_ottla/lost",
    "_iceberg/metadata",
];

/// Listed without recursion, because its subdirectories hold very many files.
const SETTINGS: &str = "_ottla";

/// The age at which a partial file counts as abandoned.
const ABANDONED: Duration = Duration::from_secs(3600);

/// A store rooted at an HDFS directory.
#[derive(Clone)]
pub(crate) struct Hdfs {
    client: Client,
    root: Arc<str>,
    /// Directories that are known to exist.
    created_dirs: Arc<Mutex<BTreeSet<String>>>,
}

/// A file that is being written to HDFS.
pub(crate) struct HdfsFile {
    writer: FileWriter,
    path: String,
    len: u64,
}

impl Hdfs {
    /// Opens a URL such as `hdfs://namenode:8020/data/topics`. Without a host, or for an HA
    /// nameservice, the NameNodes come from `HADOOP_CONF_DIR`.
    pub(crate) fn new(url: &str) -> Result<Self, StoreError> {
        let rest = url.strip_prefix("hdfs://").unwrap_or_default();
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let mut builder = ClientBuilder::new();
        if !host.is_empty() {
            builder = builder.with_url(format!("hdfs://{host}"));
        }
        // A pipeline that loses a DataNode continues with the rest. The NameNode re-replicates the
        // block later.
        let lenient = "dfs.client.block.write.replace-datanode-on-failure.best-effort";
        // The loader does its own retries and logs them. Try both NameNodes, then the first again.
        let attempts = ("dfs.client.failover.max.attempts", "2");
        let client = builder.with_config([(lenient, "true"), attempts]).build();
        Ok(Self {
            client: client.map_err(|error| StoreError::permanent(format!("use {url}"), error))?,
            root: format!("/{}", path.trim_matches('/')).into(),
            created_dirs: Arc::default(),
        })
    }

    /// Removes a topic's partial small files that crashed loaders left. Failures are left to the
    /// next load.
    pub(crate) async fn remove_abandoned_files(&self, topic: &str, now: Timestamp) {
        for directory in CLEANUP_DIRECTORIES {
            let path = self.path(&format!("{topic}/{directory}"));
            let files = self.client.list_status(&path, directory != SETTINGS).await;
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

    /// A rename, unlike a create, does not create parent directories.
    async fn create_parent(&self, path: &str) -> Result<(), HdfsError> {
        let Some((parent, _)) = path.rsplit_once('/') else {
            return Ok(());
        };
        let created_dirs = || lock(&self.created_dirs);
        if !created_dirs().contains(parent) {
            self.client.mkdirs(parent, DIRECTORY_MODE, true).await?;
            created_dirs().insert(parent.to_owned());
        }
        Ok(())
    }

    async fn write_whole(&self, path: &str, contents: Bytes) -> Result<(), HdfsError> {
        let mut writer = self.client.create(path, WriteOptions::default()).await?;
        writer.write_bytes(contents).await?;
        end(&mut writer).await
    }

    async fn put(&self, path: &str, contents: Bytes, overwrite: bool) -> Result<bool, HdfsError> {
        // A file is visible while it is written, so write it under a temporary name. The first
        // rename wins.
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
        self.create_parent(to).await?;
        match self.client.rename(from, to, false).await {
            Ok(()) => Ok(true),
            Err(error) if is_missing(&error) => match self.status(from).await? {
                // The target directory was deleted, so a retry must create it again.
                Some(_) => {
                    let mut created_dirs = lock(&self.created_dirs);
                    created_dirs.clear();
                    Err(error)
                }
                None => Ok(self.status(to).await?.is_some()),
            },
            Err(error) if is_taken(&error) => match self.status(from).await? {
                // Another loader has renamed the file.
                None => Ok(true),
                Some(_) => Err(HdfsError::AlreadyExists(format!(
                    "{to} exists, and no known load has written it"
                ))),
            },
            Err(error) => Err(error),
        }
    }
}

/// Syncs the file to the DataNodes' disks and closes it.
async fn end(writer: &mut FileWriter) -> Result<(), HdfsError> {
    match writer.hsync().await {
        // Erasure-coded files cannot be synced.
        Ok(()) | Err(HdfsError::UnsupportedFeature(_)) => {}
        Err(error) => return Err(error),
    }
    writer.close().await
}

/// Whether this is an expired temporary file of [`Hdfs::put`].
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
        let (why, is_final) = classify(&error);
        StoreError {
            what: what.clone(),
            why,
            is_final,
            is_silence: matches!(error, HdfsError::IOError(_)),
        }
    }
}

/// Returns a one-line message without the NameNode's stack trace, and whether the error is
/// permanent.
fn classify(error: &HdfsError) -> (String, bool) {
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
        "AccessControlException" if message.contains(UNKNOWN_USER) => {
            (format!("{message} ({USER_NAME})"), true)
        }
        "AccessControlException"
        | "AuthorizationException"
        | "InvalidPathException"
        | "ParentNotDirectoryException" => (message.to_owned(), true),
        class if class.contains("QuotaExceeded") || class.contains("QuotaByStorageType") => {
            (format!("quota exceeded: {message}"), true)
        }
        // Full and dead DataNodes give the same error, and dead ones may return.
        _ if message.contains(NO_DATA_NODES) => (
            format!("all data nodes are full or unavailable: {message}"),
            false,
        ),
        class => (format!("{message} ({class})"), false),
    }
}

/// Strips the generic prefix of a GSSAPI error.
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
        let index = |offset| usize::try_from(offset).unwrap_or(usize::MAX);
        let (start, end) = (index(part.start), index(part.end));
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

    async fn list(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        let path = self.path(directory);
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

    /// Classifies a NameNode exception that includes a stack trace.
    fn of(class: &str, message: &str) -> (String, bool) {
        let message =
            format!("{message}\n\tat org.apache.hadoop.hdfs.server.namenode.FSNamesystem");
        let error = HdfsError::RPCError(format!("org.apache.hadoop.{class}"), message);
        let error = failed("write", "/topics/t")(error);
        assert!(!error.to_string().contains('\n'), "{error}");
        (error.to_string(), error.is_final)
    }

    #[test]
    fn name_node_errors_are_one_line_and_classified_for_retry() {
        let denied = "Permission denied: user=a, access=WRITE, inode=\"/\":hdfs:hdfs:drwxr-xr-x";
        let text = of("security.AccessControlException", denied);
        assert_eq!(text, (format!("write /topics/t: {denied}"), true));
        let unnamed = denied.replace("user=a", "user=unknown");
        let (text, is_final) = of("security.AccessControlException", &unnamed);
        assert!(text.contains("HADOOP_USER_NAME") && is_final, "{text}");
        let simple = "SIMPLE authentication is not enabled.  Available:[TOKEN, KERBEROS]";
        let (text, is_final) = of("security.AccessControlException", simple);
        assert!(text.contains("kinit") && is_final, "{text}");
        let quota = "The DiskSpace quota of /topics is exceeded: quota = 1 MB";
        for class in [
            "hdfs.protocol.DSQuotaExceededException",
            "hdfs.protocol.NSQuotaExceededException",
            "hdfs.protocol.QuotaByStorageTypeExceededException",
        ] {
            let (text, is_final) = of(class, quota);
            assert!(text.contains("quota exceeded") && is_final, "{text}");
        }
        let full = "File /topics/t could only be written to 0 of the 1 minReplication nodes. \
            There are 2 datanode(s) running and 2 node(s) are excluded in this operation.";
        let (text, is_final) = of("ipc.RemoteException", full);
        assert!(text.contains("full or unavailable") && !is_final, "{text}");
        let (text, is_final) = of("hdfs.server.namenode.SafeModeException", "Cannot create");
        assert!(text.ends_with("the name node is in safe mode") && !is_final);
    }

    #[test]
    fn temporary_files_are_abandoned_after_one_hour() {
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
    fn missing_kerberos_ticket_or_library_is_named_in_error() {
        let missing = "No Kerberos credentials available (default cache: FILE:/tmp/krb5cc_0)";
        let whole = format!("Unspecified GSS failure.  {UNSPECIFIED}{missing}");
        assert_eq!(specific(&whole), missing);
        assert_eq!(specific(missing), missing);
        let library = HdfsError::OperationFailed("Failed to load libgssapi_krb".into());
        assert_eq!(classify(&library), (NO_KERBEROS.to_owned(), true));
        let other = HdfsError::OperationFailed("Failed to complete file in time".into());
        assert!(!classify(&other).1);
    }

    #[test]
    fn standby_name_node_is_reachable_and_refused_connection_is_not() {
        let standby = "org.apache.hadoop.ipc.StandbyException".to_owned();
        let standby = HdfsError::RPCError(standby, "READ is not supported in state standby".into());
        assert!(!failed("read", "/t")(standby).is_silence);
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        assert!(failed("read", "/t")(refused.into()).is_silence);
    }
}
