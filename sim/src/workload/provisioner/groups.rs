//! The life of a provisioned group of any type. Half of them outlive their topic.

use ottla_io::Clock as _;
use ottla_wire::{Str, Uuid, messages::*};

use super::{POLL_INTERVAL, POLLS_MAX, Provisioner, succeeded};
use crate::workload::message;

const MEMBER: &str = "provisioner";
const LEAVES: i32 = -1;

impl Provisioner {
    pub(super) async fn use_group(&mut self, topic: Uuid) -> Option<()> {
        self.find_coordinator().await?;
        match self.random.index(4) {
            0 => self.commit_briefly().await?,
            1 => self.use_consumer_group(topic).await?,
            2 => self.use_share_group().await?,
            _ => self.use_streams_group().await?,
        }
        if self.random.chance(1, 2) {
            let request = message!(DeleteGroupsRequest {
                groups_names: vec![self.name.clone()]
            });
            succeeded(
                self.call(&request, 0..=2)
                    .await?
                    .results
                    .first()?
                    .error_code,
            )?;
            self.expect_offsets(&[]).await?;
        }
        Some(())
    }

    async fn find_coordinator(&mut self) -> Option<()> {
        self.call(
            &message!(FindCoordinatorRequest {
                key: self.name.clone()
            }),
            0..=3,
        )
        .await?;
        for _ in 0..POLLS_MAX {
            if self.expect_offsets(&[]).await.is_some() {
                return Some(());
            }
            self.raw.next_broker();
        }
        None
    }

    async fn expect_offsets(&mut self, expected: &[i64]) -> Option<()> {
        let request = message!(OffsetFetchRequest {
            group_id: self.name.clone(),
            topics: None
        });
        let response = self.call(&request, 2..=7).await?;
        succeeded(response.error_code)?;
        let partitions = response.topics.iter().flat_map(|it| &it.partitions);
        self.compare(
            "the offsets",
            &*Vec::from_iter(partitions.map(|it| it.committed_offset)),
            expected,
        );
        Some(())
    }

    fn commit(&self, committed_offset: i64, member: &str, epoch: i32) -> OffsetCommitRequest {
        use offset_commit_request::*;
        let partitions = vec![message!(OffsetCommitRequestPartition { committed_offset })];
        let topics = vec![message!(OffsetCommitRequestTopic {
            name: self.name.clone(),
            partitions
        })];
        message!(OffsetCommitRequest {
            group_id: self.name.clone(),
            member_id: member.into(),
            generation_id_or_member_epoch: epoch,
            topics
        })
    }

    /// Commits an offset that soon expires.
    async fn commit_briefly(&mut self) -> Option<()> {
        let request = OffsetCommitRequest {
            retention_time_ms: 1,
            ..self.commit(1, "", -1)
        };
        self.call(&request, 2..=4).await.map(drop)
    }

    /// Only the commit with the member's own epoch may count.
    async fn commit_as_member(&mut self, epoch: i32) -> Option<()> {
        let topics = self
            .call(&self.commit(1, MEMBER, epoch), 9..=9)
            .await?
            .topics;
        succeeded(topics.first()?.partitions.first()?.error_code)?;
        let (member, epoch) = self
            .random
            .pick(&[(MEMBER, epoch + 1), ("stranger", epoch)]);
        self.call(&self.commit(2, member, epoch), 8..=9).await?;
        self.expect_offsets(&[1]).await
    }

    async fn use_consumer_group(&mut self, topic: Uuid) -> Option<()> {
        let group = self.name.clone();
        let heartbeat = |member_epoch| {
            message!(ConsumerGroupHeartbeatRequest {
                group_id: group.clone(),
                member_id: MEMBER.into(),
                member_epoch
            })
        };
        let mut request = ConsumerGroupHeartbeatRequest {
            rebalance_timeout_ms: 3000,
            subscribed_topic_regex: Some(group.replace("ed", ".+").into()),
            topic_partitions: Some(Vec::new()),
            ..heartbeat(0)
        };
        for _ in 0..POLLS_MAX {
            let response = self.call(&request, 1..=1).await?;
            succeeded(response.error_code)?;
            request = heartbeat(response.member_epoch);
            let assigned = response
                .assignment
                .into_iter()
                .flat_map(|it| it.topic_partitions);
            let assigned = Vec::from_iter(assigned.map(|it| it.topic_id));
            if !assigned.is_empty() {
                self.compare("the assigned topics", assigned, vec![topic]);
                break;
            }
            self.client.io.sleep(POLL_INTERVAL * 3).await;
        }
        self.commit_as_member(request.member_epoch).await?;
        succeeded(self.call(&heartbeat(LEAVES), 1..=1).await?.error_code)?;
        self.expect_offsets(&[1]).await
    }

    async fn use_share_group(&mut self) -> Option<()> {
        use alter_share_group_offsets_request::*;
        use delete_share_group_offsets_request::*;
        use describe_share_group_offsets_request::*;
        let name = self.name.clone();
        for start_offset in [2, 1] {
            let partitions = vec![message!(AlterShareGroupOffsetsRequestPartition {
                start_offset
            })];
            let topics = vec![message!(AlterShareGroupOffsetsRequestTopic {
                topic_name: name.clone(),
                partitions
            })];
            let request = message!(AlterShareGroupOffsetsRequest {
                group_id: name.clone(),
                topics
            });
            succeeded(
                self.call(&request, 0..=0)
                    .await?
                    .responses
                    .first()?
                    .partitions
                    .first()?
                    .error_code,
            )?;
        }
        let groups = vec![message!(DescribeShareGroupOffsetsRequestGroup {
            group_id: name.clone(),
            topics: None
        })];
        let groups = self
            .call(
                &message!(DescribeShareGroupOffsetsRequest { groups }),
                0..=1,
            )
            .await?
            .groups;
        let found = groups.first()?.topics.first()?.partitions.first()?;
        succeeded(found.error_code)?;
        self.compare("the share start offset", found.start_offset, 1);
        if self.random.chance(1, 2) {
            let topics = vec![message!(DeleteShareGroupOffsetsRequestTopic {
                topic_name: name.clone()
            })];
            self.call(
                &message!(DeleteShareGroupOffsetsRequest {
                    group_id: name,
                    topics
                }),
                0..=0,
            )
            .await?;
        }
        Some(())
    }

    /// Joins the topic with its own repartitioned records, and serves interactive queries.
    async fn use_streams_group(&mut self) -> Option<()> {
        use streams_group_heartbeat_request::*;
        let (name, internal) = (self.name.clone(), Str::from("provisioned-repartition"));
        let reader = |id: &str| {
            message!(Subtopology {
                subtopology_id: id.into(),
                source_topics: vec![name.clone()]
            })
        };
        let subtopologies = vec![
            Subtopology {
                repartition_sink_topics: vec![internal.clone()],
                ..reader("0")
            },
            Subtopology {
                repartition_source_topics: vec![message!(TopicInfo { name: internal })],
                copartition_groups: vec![message!(CopartitionGroup {
                    source_topics: vec![0],
                    repartition_source_topics: vec![0]
                })],
                ..reader("1")
            },
        ];
        let heartbeat = |member_epoch| {
            message!(StreamsGroupHeartbeatRequest {
                group_id: name.clone(),
                member_id: MEMBER.into(),
                member_epoch
            })
        };
        let mut request = StreamsGroupHeartbeatRequest {
            rebalance_timeout_ms: 3000,
            topology: Some(message!(Topology { subtopologies })),
            process_id: Some(MEMBER.into()),
            user_endpoint: Some(message!(Endpoint {
                host: MEMBER.into(),
                port: 1
            })),
            client_tags: Some(vec![message!(KeyValue {
                key: "zone".into(),
                value: "a".into()
            })]),
            active_tasks: Some(Vec::new()),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            ..heartbeat(0)
        };
        for _ in 0..3 {
            let response = self.call(&request, 0..=0).await?;
            succeeded(response.error_code)?;
            request = heartbeat(response.member_epoch);
            self.client.io.sleep(POLL_INTERVAL * 3).await;
        }
        self.commit_as_member(request.member_epoch).await?;
        self.call(
            &message!(StreamsGroupDescribeRequest {
                group_ids: vec![name.clone()]
            }),
            0..=0,
        )
        .await?;
        succeeded(self.call(&heartbeat(LEAVES), 0..=0).await?.error_code)
    }
}
