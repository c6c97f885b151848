//! Chooses the log directory of a container whose configuration names none.
//!
//! Kafka's default is outside the volumes of both images, so it would vanish with the container.

use std::path::Path;

use ottla::config::BrokerConfig;
use ottla_core::config::properties;

use super::environment::Variables;
use crate::config_file;

/// The image sets this to the path of its volume.
const VOLUME_VARIABLE: &str = "OTTLA_VOLUME";

const KAFKA_DEFAULT: &str = "/tmp/kafka-logs";

/// The directories that users of Kafka's images keep, each with a path that exists in Ottla's image
/// only if it is mounted.
const MOUNTS: [(&str, &str); 3] = [
    (KAFKA_DEFAULT, KAFKA_DEFAULT),
    ("/var/lib/kafka/data", "/var/lib/kafka"),
    ("/tmp/kraft-combined-logs", "/tmp/kraft-combined-logs"),
];

pub fn is_unset(config: &BrokerConfig) -> bool {
    !["log.dirs", "log.dir"]
        .iter()
        .any(|key| config.entries.contains_key(*key))
}

/// The value for `log.dirs`, if there is a volume. Outside the image, the `log.dirs` of the file
/// that the variables replace stands for it.
pub(super) fn log_dirs(
    variables: &Variables,
    skipped: Option<&Path>,
) -> Result<Option<String>, String> {
    let of_image = variables.0.get(VOLUME_VARIABLE).filter(|it| !it.is_empty());
    let of_file = || {
        let mut entries = properties::parse(&config_file::read(skipped?).ok()?).ok()?;
        entries.remove("log.dirs").or(entries.remove("log.dir"))
    };
    // A directory that cannot be searched may have data.
    let exists = |path: &Path| path.try_exists().unwrap_or(true);
    let volume = of_image.cloned().or_else(of_file);
    volume
        .map(|it| choose(&it, of_image.is_some(), exists).map(str::to_owned))
        .transpose()
}

/// Prefers the directory that has data, then one that the user has mounted, then `volume`.
fn choose(volume: &str, is_image: bool, exists: impl Fn(&Path) -> bool) -> Result<&str, String> {
    let others = MOUNTS.into_iter().map(|it| it.0);
    let others = others
        .filter(|it| (is_image || *it == KAFKA_DEFAULT) && Path::new(it) != Path::new(volume));
    let is_formatted = |dir: &str| exists(&Path::new(dir.trim()).join("meta.properties"));
    let used = Vec::from_iter(
        [volume]
            .into_iter()
            .chain(others)
            .filter(|it| it.split(',').any(is_formatted)),
    );
    let mounted = MOUNTS.iter().find(|it| is_image && exists(Path::new(it.1)));
    match used[..] {
        [] => Ok(mounted.map_or(volume, |it| it.0)),
        [only] => Ok(only),
        _ => Err(format!(
            "{} each have a node's data: set KAFKA_LOG_DIRS to the right one",
            used.join(" and ")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_data_goes_to_a_volume_and_existing_data_is_never_passed_over() {
        const OLD: &str = "/tmp/kafka-logs/meta.properties";
        const OWN: &str = "/v/meta.properties";
        const KAFKAS: &str = "/var/lib/kafka/data/meta.properties";
        let kafkas = Some("/var/lib/kafka/data");
        // The paths that exist, and the choice inside and outside the image.
        for (paths, expected) in [
            (&[][..], [Some("/v"); 2]),
            (&[OLD, "/var/lib/kafka"], [Some(KAFKA_DEFAULT); 2]),
            (&[OWN, KAFKA_DEFAULT], [Some("/v"); 2]),
            (&[KAFKA_DEFAULT], [Some(KAFKA_DEFAULT), Some("/v")]),
            (&["/var/lib/kafka"], [kafkas, Some("/v")]),
            (&[KAFKAS, KAFKA_DEFAULT], [kafkas, Some("/v")]),
            (&[OLD, OWN], [None; 2]),
        ] {
            let exists = |path: &Path| paths.iter().any(|it| Path::new(it).starts_with(path));
            assert_eq!(
                [true, false].map(|it| choose("/v", it, exists).ok()),
                expected,
                "{paths:?}"
            );
        }
    }
}
