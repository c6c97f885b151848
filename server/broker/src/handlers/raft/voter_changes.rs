//! Code that AddRaftVoter, RemoveRaftVoter and UpdateRaftVoter share.

use ottla_core::controller::RequestError;
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str};

use crate::{broker::Broker, quorum::ControllerEndpoint};

pub(super) fn check_cluster<I: Io>(
    broker: &Broker<I>,
    id: Option<&Str>,
) -> Result<(), RequestError> {
    match id.is_none_or(|id| *id == *broker.metadata.cache.cluster_id()) {
        true => Ok(()),
        false => Err(OTHER_CLUSTER),
    }
}

pub(super) fn endpoint(name: &Str, host: &Str, port: u16) -> ControllerEndpoint {
    ControllerEndpoint {
        name: name.as_str().to_owned(),
        host: host.as_str().to_owned(),
        port,
    }
}

pub(super) fn error_fields(outcome: Result<(), RequestError>) -> (i16, Option<Str>) {
    match outcome {
        Ok(()) => (ErrorCode::None as i16, None),
        Err(error) => {
            // For these APIs Kafka's tools expect NOT_LEADER_OR_FOLLOWER from a non-leader.
            let code = match error.code {
                ErrorCode::NotController => ErrorCode::NotLeaderOrFollower,
                code => code,
            };
            (code as i16, Some(Str::from_static(error.message)))
        }
    }
}

const OTHER_CLUSTER: RequestError = RequestError {
    code: ErrorCode::InconsistentClusterId,
    message: "The request is for another cluster.",
};

pub(super) const NO_LISTENER: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "The request has no listener for the voter.",
};
