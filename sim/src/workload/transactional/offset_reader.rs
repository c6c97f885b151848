//! Reads the offset that the transactors commit. The group coordinator serves it from memory, so
//! the checks of its log cannot show an aborted one.

use ottla_io::Clock as _;
use ottla_wire::messages::{OffsetFetchRequest, offset_fetch_request::OffsetFetchRequestGroup};

use super::messages::GROUP;
use crate::{
    ground_truth,
    random::SimRandom,
    workload::{coordinator::CoordinatorClient, model_reader::ModelClient},
};

/// Never returns.
pub(super) async fn run(client: &ModelClient, mut random: SimRandom) {
    let mut coordinator = CoordinatorClient::new(client, GROUP);
    loop {
        client.io.sleep(random.micros(50_000..=400_000)).await;
        let request = OffsetFetchRequest {
            groups: vec![OffsetFetchRequestGroup {
                group_id: GROUP.into(),
                topics: None,
                ..Default::default()
            }],
            require_stable: random.chance(1, 4),
            ..Default::default()
        };
        let response = coordinator
            .call(request, |it| it.groups[0].error_code)
            .await;
        let topics = response.iter().flat_map(|it| &it.groups[0].topics);
        for partition in topics.flat_map(|it| &it.partitions) {
            let wrong = ground_truth::with(|it| {
                let metadata = partition
                    .metadata
                    .as_ref()
                    .filter(|_| it.has_intact_transactions());
                it.ledger.check_fetched_offset(metadata?)
            });
            if let Some((invariant, detail)) = wrong.flatten() {
                client.report(invariant, detail);
            }
        }
    }
}
