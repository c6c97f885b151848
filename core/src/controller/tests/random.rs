//! The controller against a simple model.

use proptest::prelude::*;

use super::*;

/// One step of a random history.
#[derive(Clone, Debug)]
enum Action {
    Create {
        name: usize,
        partitions: i32,
        retention: Option<i32>,
    },
    Delete {
        name: usize,
    },
    Grow {
        name: usize,
        count: i32,
    },
    Configure {
        name: usize,
        retention: Option<i32>,
    },
    ProducerIds,
    Commit,
    Reject,
    Fail,
}

fn action() -> impl Strategy<Value = Action> {
    let name = 0..4_usize;
    prop_oneof![
        4 => (name.clone(), 1..4, proptest::option::of(0..100))
            .prop_map(|(name, partitions, retention)| Action::Create { name, partitions, retention }),
        3 => name.clone().prop_map(|name| Action::Delete { name }),
        3 => (name.clone(), 1..6).prop_map(|(name, count)| Action::Grow { name, count }),
        3 => (name, proptest::option::of(0..100))
            .prop_map(|(name, retention)| Action::Configure { name, retention }),
        1 => Just(Action::ProducerIds),
        3 => Just(Action::Commit),
        1 => Just(Action::Reject),
        1 => Just(Action::Fail),
    ]
}

/// The expected state: each topic's partition count and retention.
type Model = BTreeMap<String, (i32, Option<String>)>;

fn model_of(image: &MetadataImage) -> Model {
    let topic = |t: &crate::metadata::TopicImage| {
        let retention = image.topic_configs(&t.name).get("retention.ms").cloned();
        (t.name.to_string(), (t.partition_count(), retention))
    };
    image.topics().map(topic).collect()
}

/// Applies the action to the model, and returns the corresponding request.
fn apply(action: &Action, model: &mut Model) -> Option<Request> {
    let name_of = |name: &usize| format!("topic-{name}");
    Some(match action {
        Action::Create {
            name,
            partitions,
            retention,
        } => {
            let (name, retention) = (name_of(name), retention.map(|r| r.to_string()));
            model
                .entry(name.clone())
                .or_insert((*partitions, retention.clone()));
            let configs = retention
                .iter()
                .map(|r| config("retention.ms", Some(r)))
                .collect();
            let topics = vec![CreatableTopic {
                configs,
                ..topic(&name, *partitions)
            }];
            Request::CreateTopics(CreateTopicsRequest {
                topics,
                ..Default::default()
            })
        }
        Action::Delete { name } => {
            model.remove(&name_of(name));
            let topic_names = vec![name_of(name).into()];
            Request::DeleteTopics(DeleteTopicsRequest {
                topic_names,
                ..Default::default()
            })
        }
        Action::Grow { name, count } => {
            if let Some((partitions, _)) = model.get_mut(&name_of(name)) {
                *partitions = (*partitions).max(*count);
            }
            let topic = CreatePartitionsTopic {
                name: name_of(name).into(),
                count: *count,
                assignments: None,
                ..Default::default()
            };
            Request::CreatePartitions(CreatePartitionsRequest {
                topics: vec![topic],
                ..Default::default()
            })
        }
        Action::Configure { name, retention } => {
            let value = retention.map(|r| r.to_string());
            if let Some((_, retention)) = model.get_mut(&name_of(name)) {
                retention.clone_from(&value);
            }
            let change = AlterableConfig {
                name: "retention.ms".into(),
                config_operation: i8::from(value.is_none()),
                value: value.map(Str::from),
                ..Default::default()
            };
            let resource = AlterConfigsResource {
                resource_type: 2,
                resource_name: name_of(name).into(),
                configs: vec![change],
                ..Default::default()
            };
            Request::IncrementalAlterConfigs(IncrementalAlterConfigsRequest {
                resources: vec![resource],
                ..Default::default()
            })
        }
        Action::ProducerIds => PRODUCER_IDS,
        Action::Commit | Action::Reject | Action::Fail => return None,
    })
}

proptest! {
    /// For any sequence of requests, commits and failures: the controller's image matches the
    /// model, exactly the committed records are published, and replaying the log reproduces the
    /// image.
    #[test]
    fn the_controller_agrees_with_a_simple_model(actions in proptest::collection::vec(action(), 1..60)) {
        let mut fixture = Fixture::leading();
        let (mut pending, mut committed) = (Model::new(), Model::new());
        for action in &actions {
            match apply(action, &mut pending) {
                Some(request) => {
                    fixture.start(request);
                }
                None if matches!(action, Action::Fail) => {
                    fixture.step(Input::AppendFailed);
                    fixture.appended.clear();
                    pending.clone_from(&committed);
                    fixture.become_leader();
                }
                None if matches!(action, Action::Reject) => {
                    fixture.step(Input::AppendRefused { why: AppendRejection::Full });
                    fixture.appended.clear();
                    pending.clone_from(&committed);
                }
                None => {
                    fixture.commit_all();
                    committed.clone_from(&pending);
                }
            }
            prop_assert_eq!(model_of(fixture.controller.image()), pending.clone());
            prop_assert_eq!(model_of(&fixture.published), committed.clone());
        }
        fixture.commit_all();
        prop_assert_eq!(fixture.responses.len() as u64, fixture.tickets - 2);
        prop_assert_eq!(fixture.controller.image(), &fixture.published);
        let mut replayed = Controller::new(settings());
        for (offset, record) in (0..).zip(fixture.log) {
            replayed.step(Now::default(), Input::Replay { offset, record }, &mut Vec::new()).unwrap();
        }
        prop_assert_eq!(replayed.image(), &fixture.published);
    }

    /// Replaying a snapshot's records reproduces the image.
    #[test]
    fn snapshot_records_reproduce_the_image(actions in proptest::collection::vec(action(), 1..60)) {
        let mut fixture = Fixture::leading();
        let mut model = Model::new();
        for request in actions.iter().filter_map(|action| apply(action, &mut model)) {
            let _ = fixture.call(request);
        }
        let mut image = MetadataImage::new();
        let mut delta = MetadataDelta::default();
        let version = fixture.published.metadata_version();
        for record in fixture.published.to_records() {
            // Round-trip through the snapshot encoding.
            let bytes = record.to_bytes(crate::metadata::record_version(&record, version)).unwrap();
            let (record, _) = MetadataRecord::decode(bytes).unwrap();
            image.replay(&record, &mut delta).unwrap();
        }
        prop_assert_eq!(image, fixture.published);
    }
}
