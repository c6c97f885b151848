//! Controller registration and its effect on feature upgrades (KIP-919).

use ottla_wire::messages::{
    ControllerRegistrationRequest, controller_registration_request::Feature,
};

use super::*;

/// An active controller at this `metadata.version`.
pub(super) fn leading_at(level: i16) -> Fixture {
    let mut fixture = Fixture::new();
    let record = FeatureLevelRecord {
        name: features::METADATA_VERSION.into(),
        feature_level: level,
        ..Default::default()
    };
    fixture.step(Input::BecameLeader {
        epoch: 1,
        log_end: 0,
        bootstrap: vec![record.into()],
    });
    fixture.commit_all();
    fixture
}

/// Registers an incarnation of controller 2 that supports `metadata.version` up to `newest`.
fn register(
    fixture: &mut Fixture,
    incarnation: u64,
    newest: i16,
) -> Result<Response, RequestError> {
    fixture.call(Request::RegisterController(ControllerRegistrationRequest {
        controller_id: 2,
        incarnation_id: Uuid::from_parts(2, incarnation),
        features: vec![Feature {
            name: features::METADATA_VERSION.into(),
            min_supported_version: features::METADATA_VERSION_MIN,
            max_supported_version: newest,
            ..Default::default()
        }],
        ..Default::default()
    }))
}

#[test]
fn each_incarnation_is_recorded_once_and_registration_requires_3_7() {
    let mut fixture = leading_at(features::CONTROLLERS_METADATA_VERSION_MIN);
    let before = fixture.log.len();
    for (incarnation, written) in [(1, 1), (1, 1), (2, 2), (2, 2)] {
        assert_eq!(register(&mut fixture, incarnation, 30), Ok(Response::Done));
        assert_eq!(fixture.log.len(), before + written);
    }
    let mut fixture = leading_at(features::CONTROLLERS_METADATA_VERSION_MIN - 1);
    let before = fixture.log.len();
    let error = register(&mut fixture, 1, 30).unwrap_err();
    assert_eq!(error.code, ErrorCode::UnsupportedVersion);
    assert_eq!(fixture.log.len(), before);
}

#[test]
fn feature_upgrade_requires_support_from_every_voter() {
    let newest = features::METADATA_VERSION_LATEST;
    let mut fixture = leading_at(newest - 1);
    let upgrade = |fixture: &mut Fixture, voters: &[i32]| {
        let update = FeatureUpdateKey {
            feature: features::METADATA_VERSION.into(),
            max_version_level: newest,
            upgrade_type: 1,
            ..Default::default()
        };
        let request = Request::UpdateFeatures {
            request: UpdateFeaturesRequest {
                feature_updates: vec![update],
                ..Default::default()
            },
            version: 2,
            voters: voters.to_vec(),
            quorum_level: 1,
        };
        match fixture.call(request).unwrap() {
            Response::UpdateFeatures(response) => response.error_message.unwrap_or_default(),
            other => panic!("{other:?}"),
        }
    };
    let message = upgrade(&mut fixture, &[1, 2]);
    assert!(
        message.contains("controller 2 has not registered"),
        "{message}"
    );
    register(&mut fixture, 1, newest - 1).unwrap();
    let message = upgrade(&mut fixture, &[1, 2]);
    assert!(message.contains("Controller 2 only supports"), "{message}");
    // A controller that was removed from the quorum does not block the upgrade.
    assert_eq!(&*upgrade(&mut fixture, &[1]), "");
}

#[test]
fn only_another_registered_controller_can_be_unregistered() {
    let unregister = |fixture: &mut Fixture, controller_id| {
        let outcome = fixture.call(Request::UnregisterController { controller_id });
        outcome.err().map(|error| error.code)
    };
    let mut fixture = leading_at(features::UNREGISTRATION_METADATA_VERSION_MIN);
    register(&mut fixture, 1, 33).unwrap();
    assert_eq!(unregister(&mut fixture, 1), Some(ErrorCode::InvalidRequest));
    assert_eq!(unregister(&mut fixture, 2), None);
    assert_eq!(fixture.controller.image().controllers().count(), 0);
    assert_eq!(
        unregister(&mut fixture, 2),
        Some(ErrorCode::BrokerIdNotRegistered)
    );
    let mut fixture = leading_at(features::UNREGISTRATION_METADATA_VERSION_MIN - 1);
    register(&mut fixture, 1, 33).unwrap();
    assert_eq!(
        unregister(&mut fixture, 2),
        Some(ErrorCode::UnsupportedVersion)
    );
}
