//! Reads the names of a file system's device from sysfs. Device numbers and names such as `sda`
//! change with a reboot, and a snapshot has the file system's UUID, so none of those is used.

use std::{collections::BTreeSet, fs, io::Result, os::unix::fs::MetadataExt, path::Path};

use rustix::fs::{major, minor, statfs, statvfs};

/// The names of NVMe, SCSI, virtio, RBD, device mapper and loop devices.
const ATTRIBUTES: [&str; 6] = [
    "wwid",
    "device/wwid",
    "serial",
    "device/image_id",
    "dm/uuid",
    "loop/backing_file",
];

/// Btrfs and ZFS have no single device, but give each subvolume or dataset its own id.
const SUBVOLUME_FILE_SYSTEMS: [i64; 2] = [0x9123_683E, 0x2FC1_2FC1];

pub(super) fn describe(path: &Path) -> Result<String> {
    let kind = i128::from(statfs(path)?.f_type);
    if SUBVOLUME_FILE_SYSTEMS.map(i128::from).contains(&kind) {
        return Ok(format!("fsid={:x}\n", statvfs(path)?.f_fsid));
    }
    let number = fs::metadata(path)?.dev();
    let device = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    Ok(lines(Path::new(&device)).into_iter().collect())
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
    let parts = fs::read_dir(device.join("slaves")).into_iter().flatten();
    let parts = parts.flatten().flat_map(|part| lines(&part.path()));
    own.chain(parts.map(|line| format!("slaves/{line}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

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
