//! The released modules of [`crate::handlers`] that held several APIs each, or that are now in
//! [`crate::dispatch`].

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod acls {
    pub use crate::handlers::{
        create_acls::handle as create, delete_acls::handle as delete,
        describe_acls::handle as describe,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod client_quotas {
    pub use crate::handlers::{
        alter_client_quotas::handle as alter, describe_client_quotas::handle as describe,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod scram_credentials {
    pub use crate::handlers::{
        alter_user_scram_credentials::handle as alter,
        describe_user_scram_credentials::handle as describe,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod configs_admin {
    pub use crate::handlers::{
        alter_configs::handle as alter_configs,
        incremental_alter_configs::handle as incremental_alter_configs,
        list_config_resources::handle as list_config_resources,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod controller {
    pub use crate::handlers::{
        allocate_producer_ids::handle as allocate_producer_ids,
        alter_partition::handle as alter_partition,
        assign_replicas_to_dirs::handle as assign_replicas, broker_heartbeat::handle as heartbeat,
        broker_registration::handle as register,
        controller_registration::handle as register_controller,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod partitions_admin {
    pub use crate::handlers::{
        alter_partition_reassignments::handle as alter_reassignments,
        elect_leaders::handle as elect_leaders,
        list_partition_reassignments::handle as list_reassignments,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod topics_admin {
    pub use crate::handlers::{
        create_partitions::handle as create_partitions, create_topics::handle as create_topics,
        delete_topics::handle as delete_topics,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod quorum {
    pub use crate::handlers::{
        begin_quorum_epoch::handle as begin_epoch, end_quorum_epoch::handle as end_epoch,
        vote::handle as vote,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod raft_voters {
    pub use crate::handlers::{
        add_raft_voter::handle as add, remove_raft_voter::handle as remove,
        update_raft_voter::handle as update,
    };
}

#[deprecated(note = "use the module that is named after the API")]
#[doc(hidden)]
pub mod transactions {
    pub use crate::handlers::{
        describe_transactions::handle as describe, list_transactions::handle as list,
    };
}

#[deprecated(note = "use `dispatch::api_versions`")]
#[doc(hidden)]
pub mod api_versions {
    pub use crate::dispatch::api_versions::{handle, unsupported_version};
}

#[deprecated(note = "use `dispatch::envelope`")]
#[doc(hidden)]
pub mod envelope {
    pub use crate::dispatch::envelope::handle;
}
