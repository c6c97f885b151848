//! Reads the names of a file system's device from sysfs. Device numbers and names such as `sda`
//! change with a reboot, and a snapshot has the file system's UUID, so none of those is used.

use std::{
    collections::BTreeSet,
    fs,
    io::{Error, Result},
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::Path,
};

use rustix::{
    fs::{major, minor, statfs},
    ioctl::{Opcode, Updater, ioctl, opcode},
};

/// The names of NVMe, SCSI, virtio, RBD, device mapper and loop devices.
const ATTRIBUTES: [&str; 6] = [
    "wwid",
    "device/wwid",
    "serial",
    "device/image_id",
    "dm/uuid",
    "loop/backing_file",
];

const BTRFS: i128 = 0x9123_683E;
/// The inode number of a subvolume's root.
const BTRFS_ROOT_INODE: u64 = 256;
/// `BTRFS_IOC_FS_INFO` and `BTRFS_IOC_INO_LOOKUP` (`linux/btrfs.h`). Any user may call them.
const BTRFS_FS_INFO: Opcode = opcode::read::<[u8; 1024]>(0x94, 31);
const BTRFS_INO_LOOKUP: Opcode = opcode::read_write::<[u64; 512]>(0x94, 18);

pub(super) fn describe(path: &Path) -> Result<String> {
    if i128::from(statfs(path)?.f_type) == BTRFS {
        return describe_btrfs(&fs::File::open(path)?);
    }
    let number = fs::metadata(path)?.dev();
    let device = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    let names = match major(number) {
        0 => describe_mount(&fs::File::open(path)?)?,
        _ => lines(Path::new(&device))
            .into_iter()
            .reduce(|all, it| all + &it),
    };
    names.ok_or_else(|| Error::other("the device has no name"))
}

/// A file system without a block device is named by its source: a ZFS dataset, or an NFS export.
fn describe_mount(dir: &fs::File) -> Result<Option<String>> {
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", dir.as_raw_fd()))?;
    let id = info.lines().find_map(|it| it.strip_prefix("mnt_id:"));
    let mounts = fs::read("/proc/self/mountinfo")?;
    Ok(id.and_then(|id| source_of(&String::from_utf8_lossy(&mounts), id.trim())))
}

/// The format is in `proc_pid_mountinfo(5)`. The kernel escapes spaces and line breaks.
fn source_of(mounts: &str, id: &str) -> Option<String> {
    let line = mounts.lines().find(|it| it.split(' ').next() == Some(id))?;
    let (_kind, rest) = line.split_once(" - ")?.1.split_once(' ')?;
    let (source, options) = rest.split_once(' ')?;
    // Containers of one image differ only in the upper layer of their overlays.
    let upper = options
        .split(',')
        .find_map(|it| it.strip_prefix("upperdir="));
    Some(format!("source={}\n", upper.unwrap_or(source)))
}

/// Btrfs gives its files no real device number, and each of its snapshots is a subvolume.
fn describe_btrfs(dir: &fs::File) -> Result<String> {
    let (mut info, mut lookup) = ([0_u8; 1024], [0_u64; 512]);
    lookup[1] = BTRFS_ROOT_INODE;
    // SAFETY: the kernel reads and writes a structure of integers that has the size of `info`.
    unsafe { ioctl(dir, Updater::<BTRFS_FS_INFO, _>::new(&mut info)) }?;
    // SAFETY: the same holds for `lookup`.
    unsafe { ioctl(dir, Updater::<BTRFS_INO_LOOKUP, _>::new(&mut lookup)) }?;
    let groups = [16..20, 20..22, 22..24, 24..26, 26..32];
    let uuid = groups.map(|at| String::from_iter(info[at].iter().map(|it| format!("{it:02x}"))));
    let devices = format!("/sys/fs/btrfs/{}/devices", uuid.join("-"));
    let mut found = lines_of_all(Path::new(&devices));
    found.insert(format!("subvolume={}\n", lookup[0]));
    Ok(found.into_iter().collect())
}

fn lines_of_all(devices: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(devices).into_iter().flatten().flatten();
    entries.flat_map(|it| lines(&it.path())).collect()
}

/// The attributes of a device, and of those that it is built from.
fn lines(device: &Path) -> BTreeSet<String> {
    if device.join("partition").exists() {
        return lines(&device.join(".."));
    }
    let own = ATTRIBUTES.iter().filter_map(|name| {
        let value = fs::read(device.join(name)).ok()?;
        let value = value.trim_ascii();
        (!value.is_empty()).then(|| format!("{name}={}\n", value.escape_ascii()))
    });
    let parts = lines_of_all(&device.join("slaves")).into_iter();
    own.chain(parts.map(|line| format!("slaves/{line}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_without_a_block_device_is_named_by_its_source() {
        let mounts = "71 1 0:52 / /a\\040-\\040b rw shared:3 - zfs tank/kafka rw,xattr\n\
                      7 1 0:53 / /data rw - nfs4 nas:/volumes/2 rw,vers=4.2\n";
        assert_eq!(source_of(mounts, "71").unwrap(), "source=tank/kafka\n");
        assert_eq!(source_of(mounts, "7").unwrap(), "source=nas:/volumes/2\n");
        assert_eq!(source_of(mounts, "1"), None);
        let overlay = "9 1 0:54 / / rw - overlay overlay rw,lowerdir=/l,upperdir=/u,workdir=/w";
        assert_eq!(source_of(overlay, "9").unwrap(), "source=/u\n");
        assert!(describe(Path::new("/proc")).unwrap().starts_with("source="));
    }

    #[test]
    fn logical_volume_is_named_with_its_disks_and_without_kernel_names() {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for (path, value) in [
            ("dm-0/dm/uuid", "LVM-1\n"),
            ("sda/device/wwid", "t10.A\nB  \n"),
            ("sda/sda1/partition", "1\n"),
            ("vdb/serial", ""),
            ("nvme0n1/wwid", "eui.7\n"),
        ] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), value).unwrap();
        }
        fs::create_dir(at("dm-0/slaves")).unwrap();
        for part in ["sda/sda1", "vdb", "nvme0n1"].map(at) {
            let link = at("dm-0/slaves").join(part.file_name().unwrap());
            std::os::unix::fs::symlink(part, link).unwrap();
        }
        assert_eq!(
            String::from_iter(lines(&at("dm-0"))),
            "dm/uuid=LVM-1\nslaves/device/wwid=t10.A\\nB\nslaves/wwid=eui.7\n"
        );
        assert!(lines(&at("absent")).is_empty());
    }
}
