//! Changing the finalized levels of features (KIP-584, KIP-1022).

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use ottla_wire::messages::update_features_request::FeatureUpdateKey;
use ottla_wire::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use ottla_wire::metadata::{ConfigRecord, FeatureLevelRecord, MetadataRecord};
use ottla_wire::{ErrorCode, Str};

use super::Decision;
use super::{
    ClusterView,
    request::{ApiError, Response},
};
use crate::metadata::features::{self, Feature};
use crate::metadata::{ConfigResource, ResourceType, SupportedVersions};

/// The key that must be set at cluster level while ELR is enabled.
pub(super) const MIN_ISR: &str = "min.insync.replicas";

/// The `upgrade_type` of a feature update.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UpgradeType {
    Upgrade,
    SafeDowngrade,
    UnsafeDowngrade,
    Unknown,
}

/// The state outside the image against which a request is validated.
struct UpdateContext<'a> {
    /// The node ids of the quorum's voters.
    voters: &'a [i32],
    /// The level of `kraft.version`, which no feature record holds.
    quorum_level: i16,
    /// The `metadata.version` after the request, so that dependent features can be upgraded with
    /// it.
    metadata_version: i16,
}

/// The levels of `metadata.version` that added records. A downgrade below one could lose metadata.
const LEVELS_WITH_NEW_RECORDS: [i16; 11] = [7, 8, 11, 13, 14, 15, 17, 23, 30, 32, 33];

impl ClusterView<'_> {
    pub(super) fn update_features(
        &self,
        request: &UpdateFeaturesRequest,
        version: i16,
        voters: &[i32],
        quorum_level: i16,
    ) -> Decision {
        let mut updates = request.feature_updates.iter();
        let newer = updates.find(|update| update.feature == features::METADATA_VERSION);
        let context = UpdateContext {
            voters,
            quorum_level,
            metadata_version: newer.map_or(self.image.metadata_version(), |update| {
                update.max_version_level
            }),
        };
        let mut records = Vec::new();
        for update in &request.feature_updates {
            let upgrade_type = match (version, update.upgrade_type, update.allow_downgrade) {
                (0, _, true) => UpgradeType::SafeDowngrade,
                (0, _, false) | (_, 1, _) => UpgradeType::Upgrade,
                (_, 2, _) => UpgradeType::SafeDowngrade,
                (_, 3, _) => UpgradeType::UnsafeDowngrade,
                _ => UpgradeType::Unknown,
            };
            match self.update_feature(update, upgrade_type, &context) {
                Ok(new) => records.extend(new),
                Err(error) => {
                    let message = error.message.unwrap_or_default();
                    let response = UpdateFeaturesResponse {
                        error_code: error.code as i16,
                        error_message: Some(Str::from(format!(
                            "The update failed for all features since the following feature had \
                             an error: {message}"
                        ))),
                        ..Default::default()
                    };
                    return Decision {
                        records: Vec::new(),
                        response: Response::UpdateFeatures(response),
                    };
                }
            }
        }
        if request.validate_only {
            records.clear();
        }
        Decision {
            records,
            response: Response::UpdateFeatures(UpdateFeaturesResponse::default()),
        }
    }

    fn update_feature(
        &self,
        update: &FeatureUpdateKey,
        upgrade_type: UpgradeType,
        context: &UpdateContext<'_>,
    ) -> Result<Vec<MetadataRecord>, ApiError> {
        let (name, level) = (update.feature.as_str(), update.max_version_level);
        let reject = |why: &str| {
            Err(ApiError::new(
                ErrorCode::InvalidUpdateVersion,
                format!("Invalid update version {level} for feature {name}. {why}"),
            ))
        };
        if upgrade_type == UpgradeType::Unknown {
            return reject("The controller does not support the given upgrade type.");
        }
        if level < 0 {
            return reject("A feature version cannot be less than 0.");
        }
        let current = match name {
            features::METADATA_VERSION => self.image.metadata_version(),
            features::KRAFT_VERSION => context.quorum_level,
            name => self.image.feature(name),
        };
        // Kafka's tool sends every feature of a release, including unchanged ones.
        if level == current && features::find(name).is_some() {
            return Ok(Vec::new());
        }
        if let Some(why) = self.reason_not_supported(name, level, context.voters) {
            return reject(&why);
        }
        if level < current && upgrade_type == UpgradeType::Upgrade {
            return reject(
                "Can't downgrade the version of this feature without setting the upgrade type to \
                 either safe or unsafe downgrade.",
            );
        }
        if level > current && upgrade_type != UpgradeType::Upgrade {
            return reject("Can't downgrade to a newer version.");
        }
        match name {
            features::METADATA_VERSION => check_metadata_version(current, level, upgrade_type)?,
            features::KRAFT_VERSION if level < current => {
                return reject(
                    "kraft.version cannot be downgraded: the voters are stored in the metadata log.",
                );
            }
            features::KRAFT_VERSION if context.metadata_version < features::KRAFT.since => {
                return reject(&format!(
                    "{name} could not be set to {level} because it depends on metadata.version \
                     level {}",
                    features::KRAFT.since
                ));
            }
            // The quorum persists this level together with its voters: see
            // [`Request::UpdateFeatures`].
            features::KRAFT_VERSION => return Ok(Vec::new()),
            features::ELR_VERSION
                if level > 0 && context.metadata_version < features::ELR_METADATA_VERSION_MIN =>
            {
                return reject(&format!(
                    "{name} could not be set to {level} because it depends on metadata.version \
                     level {}",
                    features::ELR_METADATA_VERSION_MIN
                ));
            }
            name if features::find(name).is_none() => {
                return reject("There is no such feature.");
            }
            _ => {}
        }
        let record = FeatureLevelRecord {
            name: name.into(),
            feature_level: level,
            ..Default::default()
        };
        let mut records = Vec::from([record.into()]);
        if name == features::ELR_VERSION && level > 0 {
            records.extend(self.min_isr_record());
            records.extend(self.remove_broker_min_isr());
            // ELR members left from when the feature was last enabled may lack records committed
            // since.
            records.extend(self.clear_elr(&Str::new()));
        }
        Ok(records)
    }

    /// Sets the cluster-level `min.insync.replicas` if it is unset. ELR requires all brokers to use
    /// the same value, so it must be in the log and not in each broker's file.
    pub(super) fn min_isr_record(&self) -> Option<MetadataRecord> {
        let resource = ConfigResource::broker_default();
        if self.image.config(&resource, MIN_ISR).is_some() {
            return None;
        }
        let value = self.settings.file.get(MIN_ISR).map_or("1", String::as_str);
        let record = ConfigRecord {
            resource_type: ResourceType::Broker as i8,
            name: Str::from_static(MIN_ISR),
            value: Some(value.into()),
            ..Default::default()
        };
        Some(record.into())
    }

    /// Removes per-broker `min.insync.replicas` overrides, as Kafka does. With a lower value than
    /// the cluster's, a broker would commit records that ELR members lack.
    fn remove_broker_min_isr(&self) -> impl Iterator<Item = MetadataRecord> {
        let brokers = self.image.configured().filter(|(resource, values)| {
            let is_per_broker = resource.kind == ResourceType::Broker && !resource.name.is_empty();
            is_per_broker && values.contains_key(MIN_ISR)
        });
        brokers.map(|(resource, _)| {
            let record = ConfigRecord {
                resource_type: ResourceType::Broker as i8,
                resource_name: resource.name.clone(),
                name: Str::from_static(MIN_ISR),
                value: None,
                ..Default::default()
            };
            record.into()
        })
    }

    fn reason_not_supported(&self, name: &str, level: i16, voters: &[i32]) -> Option<String> {
        let own = features::find(name).map(|feature: &Feature| feature.supported);
        let node = self.settings.node_id;
        let local = reason(level, &format!("Local controller {node}"), own);
        let brokers = || {
            let mut brokers = self.image.brokers();
            brokers.find_map(|broker| {
                let versions = broker.features.get(name).copied();
                reason(level, &format!("Broker {}", broker.id), versions)
            })
        };
        let controllers = || {
            let others = voters.iter().filter(|id| **id != node);
            let mut others = others.filter(|_| self.image.supports_controller_registration());
            others.find_map(|id| {
                let known = self
                    .image
                    .controllers()
                    .find(|controller| controller.controller_id == *id);
                let Some(known) = known else {
                    return Some(format!(
                        "controller {id} has not registered, and may not support this feature"
                    ));
                };
                let versions = known.features.iter().find(|feature| feature.name == *name);
                let versions = versions.map(|feature| SupportedVersions {
                    min: feature.min_supported_version,
                    max: feature.max_supported_version,
                });
                reason(level, &format!("Controller {id}"), versions)
            })
        };
        local.or_else(brokers).or_else(controllers)
    }
}

fn reason(level: i16, node_label: &str, versions: Option<SupportedVersions>) -> Option<String> {
    match versions {
        Some(SupportedVersions { max: 0, .. }) | None if level != 0 => {
            Some(format!("{node_label} does not support this feature."))
        }
        Some(SupportedVersions { min, max }) if !(min..=max).contains(&level) => {
            let range = if min == max {
                min.to_string()
            } else {
                format!("{min}-{max}")
            };
            Some(format!("{node_label} only supports versions {range}"))
        }
        _ => None,
    }
}

fn check_metadata_version(
    current: i16,
    level: i16,
    upgrade_type: UpgradeType,
) -> Result<(), ApiError> {
    let loses_records = LEVELS_WITH_NEW_RECORDS
        .iter()
        .any(|l| (level + 1..=current).contains(l));
    let why = match upgrade_type {
        _ if !loses_records => return Ok(()),
        UpgradeType::UnsafeDowngrade => {
            "Unsafe metadata downgrade is not supported in this version."
        }
        _ => {
            "Refusing to perform the requested downgrade because it might delete metadata \
             information."
        }
    };
    Err(ApiError::new(
        ErrorCode::InvalidUpdateVersion,
        format!("Invalid metadata.version {level}. {why}"),
    ))
}
