//! A real transaction, during which the tenant's ACLs change. One that may no longer be ended must
//! time out, and stay invisible.

use ottla_core::{
    partition::ProducerIdAndEpoch,
    security::acl::{Acl, Operation, ResourceType},
};
use ottla_io::Clock as _;
use ottla_wire::{ErrorCode, records::BatchBuilder};

use super::{Abandon, Session, Tenant};
use crate::{
    event::TopicPartition,
    ground_truth::Intent,
    settings::TABLE,
    workload::transactional::{
        messages::{Message, Step},
        record, register,
    },
};

/// Enough to find the coordinator among the brokers.
const ATTEMPTS_MAX: u32 = 12;

impl Tenant {
    pub(super) async fn transact(&mut self) -> Result<(), Abandon> {
        let id = self.user.clone();
        let resources = [
            (ResourceType::TRANSACTIONAL_ID, &*id),
            (ResourceType::TOPIC, TABLE),
        ];
        let grants = resources.map(|(resource_type, name)| Acl {
            resource_type,
            resource_name: name.into(),
            operation: Operation::WRITE,
            ..self.marker()
        });
        self.create_acls(grants.into()).await?;
        let partition = TopicPartition {
            topic: TABLE.into(),
            partition: 0,
        };
        let mut message = Message {
            id: id.as_str().into(),
            producer: ProducerIdAndEpoch { id: -1, epoch: -1 },
            is_version_2: false,
            step: Step::Init(false),
        };
        let mut session = None;
        register(&id);
        record(&id, Intent::NoCommit);
        message.producer = self.send(&mut session, &message).await?;
        let mut batch = BatchBuilder::new()
            .producer(message.producer.id, message.producer.epoch, 0)
            .transactional(true);
        let (now, value) = (self.io.now().wall.0, format!("[txn {id}]"));
        batch
            .push(now, Some(id.as_bytes()), Some(value.as_bytes()))
            .or(Err(Abandon))?;
        for step in [
            Step::AddPartitions(vec![partition.clone()]),
            Step::Produce(partition, batch.build()),
            Step::End(true),
        ] {
            message.step = step;
            if self.random.chance(1, 2) {
                self.change_acls().await?;
            }
            if matches!(message.step, Step::End(_)) && self.may_send(&message) {
                record(&id, Intent::CommitSent(1));
            }
            self.send(&mut session, &message).await?;
        }
        record(&id, Intent::Committed(1));
        Ok(())
    }

    fn may_send(&self, message: &Message) -> bool {
        let may_write = |kind, name| self.model.allows(Operation::WRITE, kind, name);
        may_write(ResourceType::TRANSACTIONAL_ID, &message.id)
            && (matches!(message.step, Step::Init(_) | Step::End(_))
                || may_write(ResourceType::TOPIC, TABLE))
    }

    async fn send(
        &mut self,
        session: &mut Option<Session>,
        message: &Message,
    ) -> Result<ProducerIdAndEpoch, Abandon> {
        for _ in 0..ATTEMPTS_MAX {
            let mut current = self.current_session(session.take()).await?;
            let (code, producer) = message.send_once(&mut current.0).await?;
            self.compare(
                &message.to_string(),
                Ok((self.may_send(message), Some(code))),
            )?;
            if code == 0 {
                *session = Some(current);
                return Ok(producer);
            }
            if !ErrorCode::from(code).is_retriable() {
                break;
            }
        }
        Err(Abandon)
    }
}
