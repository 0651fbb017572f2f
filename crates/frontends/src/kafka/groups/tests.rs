//! Tests the handlers of Kafka's consumer group requests, in every supported API version.

use super::*;
use duramen_api::groups::{
    CommitGroupOffsetsRequest, CommittedOffset, DescribedGroup, DescribedMember, GroupState,
    JoinedMember, ListedGroup, SyncGroupOutcome, TopicPartition,
};
use duramen_model::TopicName;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DescribeGroupsRequest, ListGroupsRequest, OffsetCommitRequest,
    OffsetDeleteRequest, OffsetFetchRequest, delete_groups_response, join_group_request,
    leave_group_request, offset_commit_request as commit_of, offset_delete_request as delete_of,
    offset_fetch_request as fetch_of, sync_group_request,
};
use kafka_protocol::protocol::{Decodable, Encodable};
use parking_lot::Mutex;
use std::fmt::Debug;
use std::future::ready;
use std::ops::RangeInclusive;

/// A fake that returns a fixed response to every request, and records the last request.
#[derive(Debug)]
struct FakeGroupConnection {
    answer: Result<GroupResponse, GroupError>,
    asked: Mutex<Option<(String, GroupRequest)>>,
    version: i16,
}

impl GroupsApi for FakeGroupConnection {
    fn send_group_request(
        &self,
        group: &str,
        request: GroupRequest,
        _: CallerPermissions,
    ) -> GroupFuture<GroupResponse> {
        *self.asked.lock() = Some((group.into(), request));
        Box::pin(ready(self.answer.clone()))
    }

    fn list(&self) -> GroupFuture<Vec<ListedGroup>> {
        let group = |name: &str, state| ListedGroup {
            last_commit: None,
            group: name.into(),
            protocol_type: "consumer".into(),
            state,
            members: 1,
        };
        let groups = vec![group("a", GroupState::Stable), group("b", GroupState::Empty)];
        Box::pin(ready(self.answer.clone().map(|_| groups)))
    }

    fn coordinator(&self, group: &str) -> Option<NodeId> {
        (group == "g").then_some(NodeId(7))
    }
}

impl GroupClientConnection for FakeGroupConnection {
    fn groups(&self) -> &dyn GroupsApi {
        self
    }

    fn version(&self) -> i16 {
        self.version
    }

    fn client(&self) -> String {
        "client".into()
    }

    fn host(&self) -> String {
        "10.0.0.1".into()
    }

    fn broker(&self, node: NodeId) -> Option<(i32, String, i32)> {
        Some((node.0 as i32, "host".into(), 9092))
    }

    fn close_if_isolated(&mut self) {}

    fn audit_reset(&self, _: &str, _: &[duramen_api::groups::OffsetChange]) {}

    fn caller_permissions(&self) -> CallerPermissions {
        None
    }

    fn check_consume(&self, topic: &str) -> Result<(), Code> {
        if topic == "secret" { Err(Code::TopicAuthorizationFailed) } else { Ok(()) }
    }

    fn may_consume(&self, topic: Option<&str>) -> Result<bool, Code> {
        Ok(topic != Some("secret"))
    }

    fn group_operations(&self, _: &str) -> i32 {
        0
    }

    fn check_partition(&self, topic: &str, partition: u32) -> Result<(), Code> {
        if topic == "t" && partition < 2 { Ok(()) } else { Err(Code::UnknownTopicOrPartition) }
    }
}

fn fake(version: i16, response: Result<GroupResponse, GroupError>) -> FakeGroupConnection {
    FakeGroupConnection { answer: response, asked: Mutex::new(None), version }
}

impl FakeGroupConnection {
    fn asked(&self) -> GroupRequest {
        let asked = self.asked.lock().take();
        let (group, request) = asked.expect("a request");
        assert_eq!(group, "g");
        request
    }
}

/// Simulates sending a Kafka message by encoding and decoding it. Returns the message as its receiver would see it.
fn sent<M: Encodable + Decodable + Debug>(message: &M, version: i16) -> M {
    let mut bytes = bytes::BytesMut::new();
    message.encode(&mut bytes, version).unwrap_or_else(|error| panic!("{version}: {error}"));
    let mut bytes = bytes.freeze();
    let read = M::decode(&mut bytes, version).unwrap();
    assert!(bytes.is_empty());
    read
}

/// For each version, encodes a request, runs the handler, and checks the decoded response.
macro_rules! talk {
    ($versions:expr, $answer:expr, $handler:path, $request:expr, |$version:ident, $fake:ident, $read:ident| $check:block) => {
        for $version in $versions {
            let $version: i16 = $version;
            let mut $fake = fake($version, $answer);
            let request = sent(&$request($version), $version);
            let answer = futures_util::FutureExt::now_or_never($handler(&mut $fake, request));
            let $read = sent(&answer.expect("an answer at once"), $version);
            $check
        }
    };
}

const ALL: RangeInclusive<i16> = 0..=9;

fn str(text: &'static str) -> StrBytes {
    text.into()
}

#[test]
fn the_coordinator_is_found_in_all_versions() {
    let request = |version: i16| {
        let request = FindCoordinatorRequest::default();
        if version >= FIND_HAS_KEYS {
            request.with_coordinator_keys(vec![str("g"), str("none")])
        } else {
            request.with_key(str("g"))
        }
    };
    talk!(0..=4, Ok(GroupResponse::Done), find_coordinator, request, |version, _fake, read| {
        if version < FIND_HAS_KEYS {
            assert_eq!((read.error_code, read.node_id.0, read.port), (0, 7, 9092));
        } else {
            let found = read.coordinators.iter().map(|one| (one.error_code, one.node_id.0));
            assert_eq!(found.collect::<Vec<_>>(), [(0, 7), (15, -1)]);
        }
    });
}

fn join_request(version: i16) -> JoinGroupRequest {
    let protocol = join_group_request::JoinGroupRequestProtocol::default()
        .with_name(str("range"))
        .with_metadata("m".into());
    let request = JoinGroupRequest::default()
        .with_group_id(str("g").into())
        .with_session_timeout_ms(6_000)
        .with_protocol_type(str("consumer"))
        .with_protocols(vec![protocol]);
    if version == 0 { request } else { request.with_rebalance_timeout_ms(60_000) }
}

#[test]
fn joining_works_in_all_versions() {
    let member = JoinedMember {
        member: "m".into(),
        instance: Some("i".into()),
        metadata: Payload("x".into()),
    };
    let joined = |version| JoinGroupOutcome {
        member: "m".into(),
        generation: 3,
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        leader: "m".into(),
        members: vec![member.clone()],
        skips_assignment: version == 9,
    };
    for version in ALL {
        let response = Ok(GroupResponse::Joined(joined(version)));
        talk!([version], response.clone(), join, join_request, |version, fake, read| {
            let GroupRequest::Join(join) = fake.asked() else { panic!("another request") };
            let rebalance = if version == 0 { 6 } else { 60 };
            assert_eq!(join.session_timeout, Duration::from_secs(6));
            assert_eq!(join.rebalance_timeout, Duration::from_secs(rebalance));
            assert_eq!(join.needs_id_first, version >= 4);
            assert_eq!((join.client.as_str(), join.host.as_str()), ("client", "10.0.0.1"));
            assert_eq!((read.error_code, read.generation_id, read.members.len()), (0, 3, 1));
            assert_eq!(read.protocol_name.as_deref(), Some("range"));
            assert_eq!(read.members[0].group_instance_id.is_some(), version >= 5);
        });
    }
    let needs_id = Err(GroupError::MemberIdRequired { member: "new".into() });
    talk!(ALL, needs_id.clone(), join, join_request, |_version, _fake, read| {
        assert_eq!((read.error_code, &*read.member_id), (79, "new"));
    });
}

#[test]
fn syncing_works_in_all_versions() {
    let request = |_| {
        let assignment = sync_group_request::SyncGroupRequestAssignment::default()
            .with_member_id(str("m"))
            .with_assignment("x".into());
        SyncGroupRequest::default()
            .with_group_id(str("g").into())
            .with_generation_id(3)
            .with_member_id(str("m"))
            .with_assignments(vec![assignment])
    };
    let response = Ok(GroupResponse::Synced(SyncGroupOutcome {
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        assignment: Payload("x".into()),
    }));
    talk!(0..=5, response.clone(), sync, request, |_version, fake, read| {
        let GroupRequest::Sync(sync) = fake.asked() else { panic!("another request") };
        assert_eq!(sync.assignments, [("m".to_owned(), Payload("x".into()))]);
        assert_eq!((read.error_code, &read.assignment[..]), (0, &b"x"[..]));
    });
    let rebalances = Err(GroupError::RebalanceInProgress);
    talk!(0..=5, rebalances.clone(), sync, request, |_version, _fake, read| {
        assert_eq!(read.error_code, 27);
    });
}

#[test]
fn heartbeats_and_leaving_work_in_all_versions() {
    let request = |_| {
        let request = HeartbeatRequest::default().with_group_id(str("g").into());
        request.with_generation_id(3).with_member_id(str("m"))
    };
    talk!(0..=4, Err(GroupError::UnknownMember), heartbeat, request, |_version, fake, read| {
        let by = GroupMemberIdentity { generation: 3, member: "m".into(), instance: None };
        assert_eq!((fake.asked(), read.error_code), (GroupRequest::Heartbeat(by), 25));
    });
    let request = |version| {
        let request = LeaveGroupRequest::default().with_group_id(str("g").into());
        let member = leave_group_request::MemberIdentity::default().with_member_id(str("m"));
        if version >= LEAVE_HAS_MEMBERS {
            request.with_members(vec![member])
        } else {
            request.with_member_id(str("m"))
        }
    };
    let left = Ok(GroupResponse::Left(vec![Err(GroupError::FencedInstance)]));
    talk!(0..=5, left.clone(), leave, request, |_version, fake, read| {
        let GroupRequest::Leave(members) = fake.asked() else { panic!("another request") };
        assert_eq!(members[0].member, "m");
        let code = read.members.first().map_or(read.error_code, |member| member.error_code);
        assert_eq!(code, 82);
    });
}

#[test]
fn a_commit_stores_what_it_can_and_says_what_is_wrong_with_the_rest() {
    let partition = |index| {
        let partition = commit_of::OffsetCommitRequestPartition::default();
        partition.with_partition_index(index).with_committed_offset(5)
    };
    let topic = |name, partitions| {
        let topic = commit_of::OffsetCommitRequestTopic::default();
        topic.with_name(str(name).into()).with_partitions(partitions)
    };
    let long = partition(1).with_committed_metadata(Some("x".repeat(4097).into()));
    let topics = vec![
        topic("t", vec![partition(0), long, partition(2), partition(-1)]),
        topic("secret", vec![partition(0)]),
    ];
    let request = |_| {
        let request = OffsetCommitRequest::default().with_group_id(str("g").into());
        request.with_generation_id_or_member_epoch(-1).with_topics(topics.clone())
    };
    for (response, first) in [(Ok(GroupResponse::Done), 0), (Err(GroupError::UnknownMember), 25)] {
        talk!(2..=9, response.clone(), commit, request, |_version, fake, read| {
            let GroupRequest::Commit(CommitGroupOffsetsRequest { by: None, offsets: positions }) =
                fake.asked()
            else {
                panic!("another request")
            };
            assert_eq!((positions.len(), positions[0].1.offset), (1, 5));
            let partitions = read.topics.iter().flat_map(|topic| &topic.partitions);
            let codes: Vec<i16> = partitions.map(|partition| partition.error_code).collect();
            assert_eq!(codes, [first, 12, 3, 3, 29]);
        });
    }
}

fn positions() -> GroupResponse {
    let at = |topic, partition| TopicPartition { topic: TopicName::new(topic).unwrap(), partition };
    let position = CommittedOffset { offset: 5, leader_epoch: 2, text: "note".into() };
    GroupResponse::Positions(vec![
        (at("secret", 0), Some(position.clone())),
        (at("t", 0), Some(position)),
        (at("t", 1), None),
    ])
}

/// The topic, partition, error code and offset of each committed offset.
type CommittedOffsetRows = Vec<(String, i32, i16, i64)>;

fn flat(read: &kafka_protocol::messages::OffsetFetchResponse) -> CommittedOffsetRows {
    let old = read.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions
            .map(|p| (topic.name.to_string(), p.partition_index, p.error_code, p.committed_offset))
    });
    let new = read.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| {
        let partitions = topic.partitions.iter();
        partitions
            .map(|p| (topic.name.to_string(), p.partition_index, p.error_code, p.committed_offset))
    });
    old.chain(new).collect()
}

/// Builds an `OffsetFetch` request for the `named` partitions, or for all partitions if `named` is `None`.
fn fetch_request(version: i16, named: Option<&[(&'static str, &[i32])]>) -> OffsetFetchRequest {
    let request = OffsetFetchRequest::default();
    if version >= 8 {
        let topics = named.map(|named| {
            let topics = named.iter().map(|(name, indexes)| {
                let topic = fetch_of::OffsetFetchRequestTopics::default();
                topic.with_name(str(name).into()).with_partition_indexes(indexes.to_vec())
            });
            topics.collect()
        });
        let group = fetch_of::OffsetFetchRequestGroup::default().with_topics(topics);
        return request.with_groups(vec![group.with_group_id(str("g").into())]);
    }
    let topics = named.map(|named| {
        let topics = named.iter().map(|(name, indexes)| {
            let topic = fetch_of::OffsetFetchRequestTopic::default();
            topic.with_name(str(name).into()).with_partition_indexes(indexes.to_vec())
        });
        topics.collect()
    });
    request.with_group_id(str("g").into()).with_topics(topics)
}

#[test]
fn positions_are_fetched_in_all_versions() {
    let shown = |topic: &str, partition, code, offset| (topic.to_owned(), partition, code, offset);
    let named = |version| fetch_request(version, Some(&[("t", &[1, 0]), ("secret", &[0])]));
    talk!(1..=9, Ok(positions()), fetch, named, |_version, fake, read| {
        let GroupRequest::Fetch(Some(asked)) = fake.asked() else { panic!("another request") };
        assert_eq!(asked.len(), 2);
        let expected = [shown("t", 1, 0, -1), shown("t", 0, 0, 5), shown("secret", 0, 29, -1)];
        assert_eq!(flat(&read), expected);
    });
    let all = |version| fetch_request(version, None);
    talk!(2..=9, Ok(positions()), fetch, all, |_version, fake, read| {
        assert_eq!(fake.asked(), GroupRequest::Fetch(None));
        assert_eq!(flat(&read), [shown("t", 0, 0, 5)]);
    });
    talk!(1..=9, Err(GroupError::NotCoordinator), fetch, named, |version, _fake, read| {
        let code = match version {
            1 => flat(&read)[0].2,
            2..8 => read.error_code,
            _ => read.groups[0].error_code,
        };
        assert_eq!(code, 16);
    });
}

#[test]
fn groups_are_listed_described_and_deleted_in_all_versions() {
    let request = |version| {
        let states = if version >= 4 { vec![str("stable")] } else { vec![] };
        let types = if version >= 5 { vec![str("classic")] } else { vec![] };
        ListGroupsRequest::default().with_states_filter(states).with_types_filter(types)
    };
    talk!(0..=5, Ok(GroupResponse::Done), list_groups, request, |version, _fake, read| {
        assert_eq!(read.groups.len(), if version >= 4 { 1 } else { 2 });
        assert_eq!(&*read.groups[0].group_id, "a");
        assert_eq!(&*read.groups[0].group_type, if version >= 5 { "classic" } else { "" });
    });
    let newer = |_| ListGroupsRequest::default().with_types_filter(vec![str("consumer")]);
    talk!(5..=5, Ok(GroupResponse::Done), list_groups, newer, |_version, _fake, read| {
        assert!(read.groups.is_empty());
    });
    let member = DescribedMember {
        member: "m".into(),
        instance: Some("i".into()),
        client: "c".into(),
        host: "h".into(),
        metadata: Payload::default(),
        assignment: Payload("x".into()),
        silent_for: Duration::ZERO,
        is_awaited: false,
    };
    let group = GroupResponse::Described(DescribedGroup {
        state: GroupState::Stable,
        protocol_type: "consumer".into(),
        protocol: "range".into(),
        generation: 3,
        rebalanced_because: String::new(),
        rebalances_for: None,
        last_exit: None,
        resets: 0,
        members: vec![member],
    });
    let request = |_| DescribeGroupsRequest::default().with_groups(vec![str("g").into()]);
    talk!(0..=5, Ok(group.clone()), describe_groups, request, |_version, _fake, read| {
        let group = &read.groups[0];
        assert_eq!((group.group_id.as_str(), group.group_state.as_str()), ("g", "Stable"));
        assert_eq!(&group.members[0].member_assignment[..], b"x");
    });
    talk!(
        0..=5,
        Err(GroupError::UnknownGroup),
        describe_groups,
        request,
        |_version, _fake, read| {
            assert_eq!((read.groups[0].error_code, &*read.groups[0].group_state), (0, "Dead"));
        }
    );
    let request = |_| DeleteGroupsRequest::default().with_groups_names(vec![str("g").into()]);
    talk!(
        0..=2,
        Err(GroupError::NonEmptyGroup),
        delete_groups,
        request,
        |_version, _fake, read| {
            let expected = delete_groups_response::DeletableGroupResult::default();
            assert_eq!(read.results, [expected.with_group_id(str("g").into()).with_error_code(68)]);
        }
    );
}

#[test]
fn positions_are_deleted() {
    let request = |_| {
        let partition = delete_of::OffsetDeleteRequestPartition::default();
        let topic = |name| {
            let topic = delete_of::OffsetDeleteRequestTopic::default().with_name(str(name).into());
            topic.with_partitions(vec![partition.clone()])
        };
        let request = OffsetDeleteRequest::default().with_group_id(str("g").into());
        request.with_topics(vec![topic("t"), topic("secret"), topic("read")])
    };
    let kept = GroupResponse::Kept([TopicName::new("read").unwrap()].into());
    talk!(0..=0, Ok(kept.clone()), delete_committed_offsets, request, |_version, fake, read| {
        let GroupRequest::DeletePositions(asked) = fake.asked() else { panic!("another request") };
        assert_eq!(asked.len(), 2);
        let codes = read.topics.iter().map(|topic| topic.partitions[0].error_code);
        assert_eq!(codes.collect::<Vec<_>>(), [0, 29, 86]);
    });
    talk!(
        0..=0,
        Err(GroupError::NonEmptyGroup),
        delete_committed_offsets,
        request,
        |_version, _fake, read| {
            assert_eq!(read.error_code, 68);
        }
    );
}
