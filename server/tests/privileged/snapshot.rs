//! A node on a copy of its block device, which keeps every file's inode and birth time.

use std::fs;

use crate::{
    broker::{Process, binary, errors_of, free_port, piped},
    power_loss::Disk,
};

pub(crate) fn copied_device_counts_as_restored_once_unless_it_is_marked_current() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let mut disk = Disk::create(dir.path()).expect("mounting ext4 needs root");
    let (data, config) = (
        disk.mounted.join("data"),
        dir.path().join("server.properties"),
    );
    let settings = format!(
        "listeners=PLAINTEXT://127.0.0.1:{port}\nlog.dirs={}\nottla.reserve.bytes=0\n",
        data.display()
    );
    fs::write(&config, settings).unwrap();
    let starts_as_restored = |disk: &Disk| {
        fs::write(errors_of(&data), "").unwrap();
        let mut command = disk.inside(binary());
        piped(command.arg("server").arg(&config), &data);
        let broker = Process::of(command.spawn().unwrap(), &data, port);
        assert!(broker.terminate().success());
        let log = fs::read_to_string(errors_of(&data)).unwrap();
        log.contains("counts as restored")
    };
    assert!(!starts_as_restored(&disk));
    disk.restore_power();
    assert!(!starts_as_restored(&disk));
    disk.replace_with_copy("snapshot");
    assert!(starts_as_restored(&disk));
    assert!(!starts_as_restored(&disk));
    disk.replace_with_copy("moved");
    let mut mark = disk.inside(binary());
    mark.args(["storage", "mark", "current", "-c"]).arg(&config);
    assert!(mark.output().unwrap().status.success());
    assert!(!starts_as_restored(&disk));
    assert!(mark.output().unwrap().status.success());
    disk.replace_with_copy("copied-after-the-mark");
    assert!(starts_as_restored(&disk));
    let mut remove = disk.inside("rm");
    assert!(
        remove
            .arg(data.join("ottla-device"))
            .status()
            .unwrap()
            .success()
    );
    assert!(starts_as_restored(&disk));
    assert!(!starts_as_restored(&disk));
}
