//! Talks to the brokers of the source cluster: manages connections, fetches topic metadata, and retries failed
//! requests.

use super::connection::{BrokerConnection, CLIENT_ID};
use super::error::check;
use super::selection::unmatched;
use super::throttle::{HasThrottleTime, SharedFetchMaxBytes};
use super::{KafkaBackupOptions, KafkaError, KafkaFault};
use crate::ProgressReporter;
use duramen_model::TopicName;
use kafka_protocol::error::ResponseError as Code;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{self, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::{Request, StrBytes};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum size of a response that carries no records.
const RESPONSE_BYTES_MAX: usize = 100 << 20;
/// The pause before a failed request to Kafka is retried.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// The interval between progress messages that say what the backup is waiting for.
const WAIT_MESSAGE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest that the backup waits when a broker throttles it. If the broker asks for more, the backup continues on a
/// new connection after this time.
const THROTTLE_MAX: Duration = Duration::from_secs(60);
/// The interval between warnings that a quota is slowing down the copy.
const QUOTA_WARNING_INTERVAL: Duration = Duration::from_secs(60);
const GROUPS_TOPIC: &str = "__consumer_offsets";

pub(super) struct SourceKafkaClient<'s> {
    pub source: &'s KafkaBackupOptions,
    /// The cluster id under which backups of this Kafka cluster are stored.
    pub cluster_id: String,
    pub fetch_size: SharedFetchMaxBytes,
    progress: &'s ProgressReporter,
    /// The addresses that the user gave, and those learned from the brokers, in the order in which they are tried.
    addresses: RefCell<Vec<String>>,
    idle: RefCell<Vec<BrokerConnection>>,
    wait_reported_at: Cell<Option<Instant>>,
    quota_reported_at: Cell<Option<Instant>>,
}

/// The metadata of the topics selected for the backup, as reported by one Kafka broker.
pub(super) struct SourceTopicListing {
    /// The addresses of all live brokers.
    pub brokers: Vec<String>,
    pub topics: BTreeMap<TopicName, SourceTopic>,
    /// The partition leaders of `__consumer_offsets`. Empty if that topic does not exist or the client may not describe
    /// it.
    pub coordinators: Vec<SourcePartitionLeader>,
    pub not_copied: Vec<String>,
    /// The user's patterns for topics to include that match no topic.
    pub unmatched_inclusions: Vec<String>,
    pub unmatched_exclusions: Vec<String>,
}

#[derive(Debug, Clone)]
pub(super) struct SourceTopic {
    /// The topic id, or 0 before Kafka 2.8.
    pub uuid: u128,
    pub replicas: usize,
    /// The leaders, indexed by partition.
    pub leaders: Vec<SourcePartitionLeader>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SourcePartitionLeader {
    pub address: String,
    /// The leader epoch, or -1 before Kafka 2.1.
    pub epoch: i32,
}

pub(super) fn kafka_name(name: &str) -> messages::TopicName {
    messages::TopicName(StrBytes::from_string(name.into()))
}

fn cluster_id_in(response: &MetadataResponse) -> String {
    let id =
        response.cluster_id.as_deref().unwrap_or_default().chars().filter(char::is_ascii_graphic);
    "kafka-".chars().chain(id).take(64).collect()
}

fn addresses_in(response: &MetadataResponse) -> BTreeMap<i32, String> {
    let all = response.brokers.iter().map(|it| {
        if it.host.contains(':') {
            (it.node_id.0, format!("[{}]:{}", &*it.host, it.port))
        } else {
            (it.node_id.0, format!("{}:{}", &*it.host, it.port))
        }
    });
    all.collect()
}

fn metadata_request(topics: Option<&[&str]>) -> MetadataRequest {
    let named = |name: &&str| MetadataRequestTopic::default().with_name(Some(kafka_name(name)));
    let topics = topics.map(|topics| topics.iter().map(named).collect());
    MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false)
}

fn name_of(topic: &MetadataResponseTopic) -> &str {
    topic.name.as_ref().map_or("", |name| &name.0)
}

/// Returns whether `interval` has passed since `last`, and if so, sets `last` to the current time.
fn is_due(last: &Cell<Option<Instant>>, interval: Duration) -> bool {
    let is_due = last.get().is_none_or(|at| at.elapsed() >= interval);
    if is_due {
        last.set(Some(Instant::now()));
    }
    is_due
}

impl SourceTopic {
    /// Converts a topic's metadata. Fails unless every partition has a leader.
    fn of(
        name: &str,
        topic: &MetadataResponseTopic,
        brokers: &BTreeMap<i32, String>,
    ) -> Result<Self, KafkaError> {
        check(topic.error_code, || format!("the topic {name}"))?;
        let by_number: BTreeMap<_, _> =
            topic.partitions.iter().map(|it| (it.partition_index, it)).collect();
        let leaders = (0..topic.partitions.len().max(1) as i32).map(|number| {
            let leader = by_number.get(&number).and_then(|it| {
                Some(SourcePartitionLeader {
                    address: brokers.get(&it.leader_id.0)?.clone(),
                    epoch: it.leader_epoch,
                })
            });
            leader.ok_or_else(|| {
                KafkaFault::Unavailable.with_reason(format!("{name}/{number} has no leader"))
            })
        });
        // Take the minimum, because a partition temporarily has extra replicas while it is reassigned.
        let replicas = topic.partitions.iter().map(|it| it.replica_nodes.len()).min().unwrap_or(1);
        Ok(Self {
            uuid: topic.topic_id.as_u128(),
            replicas,
            leaders: leaders.collect::<Result<_, _>>()?,
        })
    }
}

impl<'s> SourceKafkaClient<'s> {
    /// Connects to the cluster and fetches its id. Each of the given brokers is tried at most once.
    pub async fn connect(
        source: &'s KafkaBackupOptions,
        progress: &'s ProgressReporter,
    ) -> Result<Self, KafkaError> {
        let mut brokers = Self {
            source,
            cluster_id: String::new(),
            fetch_size: SharedFetchMaxBytes::default(),
            progress,
            addresses: RefCell::new(source.addresses.clone()),
            idle: RefCell::default(),
            wait_reported_at: Cell::default(),
            quota_reported_at: Cell::default(),
        };
        brokers.cluster_id = cluster_id_in(&brokers.metadata(Some(&[])).await?);
        Ok(brokers)
    }

    /// Retries an operation while brokers are unavailable. The retry timeout starts at the first failure rather than
    /// the first attempt, because throttling can make an attempt take arbitrarily long.
    pub async fn with_retries<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, KafkaError>,
    ) -> Result<T, KafkaError> {
        let mut failing_since = None;
        loop {
            let error = match attempt().await {
                Err(error) if error.fault == KafkaFault::Unavailable => error,
                outcome => return outcome,
            };
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= self.source.retry_timeout
            {
                return Err(error);
            }
            if is_due(&self.wait_reported_at, WAIT_MESSAGE_INTERVAL) {
                self.progress.add_warning(format!("the backup is waiting: {error}"));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a request in the newest of `versions` that the broker supports, and waits for the response's throttle time
    /// before returning.
    pub async fn send_request<R: Request<Response: HasThrottleTime>>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, KafkaError> {
        self.send_request_with_limit(address, versions, request, RESPONSE_BYTES_MAX).await
    }

    /// Sends a request like `send_request`, with `bytes_max` as the maximum response size.
    pub async fn send_request_with_limit<R: Request<Response: HasThrottleTime>>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
        bytes_max: usize,
    ) -> Result<R::Response, KafkaError> {
        let mut connection = self.connection(address).await?;
        let version = connection.version(R::KEY, versions)?;
        let response = match connection.send_request(request, version, bytes_max).await {
            Ok(response) => response,
            Err(error) => {
                self.idle.borrow_mut().retain(|it| it.address != address);
                return Err(error);
            }
        };
        let throttle_time = response.throttle_time();
        if !throttle_time.is_zero() {
            if is_due(&self.quota_reported_at, QUOTA_WARNING_INTERVAL) {
                self.progress.add_warning(format!(
                    "a quota at the broker {address} slows the copy: to speed it up, raise \
                     consumer_byte_rate or request_percentage for this user, or for the client id \
                     {CLIENT_ID}"
                ));
            }
            // Wait out the throttle time. The broker would ignore a request sent earlier, and so appear to have failed.
            sleep(throttle_time.min(THROTTLE_MAX)).await;
        }
        if throttle_time <= THROTTLE_MAX {
            self.idle.borrow_mut().push(connection);
        }
        Ok(response)
    }

    /// Returns whether the broker supports one of these versions of a request.
    pub async fn supports<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
    ) -> Result<bool, KafkaError> {
        let connection = self.connection(address).await?;
        let is_supported = connection.version(R::KEY, versions).is_ok();
        self.idle.borrow_mut().push(connection);
        Ok(is_supported)
    }

    async fn connection(&self, address: &str) -> Result<BrokerConnection, KafkaError> {
        let place = self.idle.borrow().iter().position(|it| it.address == address);
        let idle = place.map(|place| self.idle.borrow_mut().swap_remove(place));
        match idle {
            Some(connection) => Ok(connection),
            None => BrokerConnection::open(address, &self.source.security).await,
        }
    }

    /// Fetches the metadata of these topics, or of all topics, from any reachable broker.
    async fn metadata(&self, topics: Option<&[&str]>) -> Result<MetadataResponse, KafkaError> {
        let request = metadata_request(topics);
        let addresses = self.addresses.borrow().clone();
        let mut failure = None;
        for address in addresses {
            match self.send_request(&address, 4..=12, &request).await {
                Ok(response)
                    if self.cluster_id.is_empty()
                        || self.cluster_id == cluster_id_in(&response) =>
                {
                    let named = addresses_in(&response).into_values().chain([address.clone()]);
                    let known = &mut *self.addresses.borrow_mut();
                    known.extend(named);
                    known.sort_unstable_by_key(|it| (*it != address, it.clone()));
                    known.dedup();
                    return Ok(response);
                }
                Ok(_) => {
                    return Err(KafkaFault::Changed
                        .with_reason(format!("another cluster responds at {address}")));
                }
                Err(error) if error.fault == KafkaFault::Unavailable => {
                    failure = failure.or(Some(error))
                }
                Err(error) => return Err(error),
            }
        }
        Err(failure.unwrap_or_else(|| {
            KafkaFault::Misconfigured.with_reason("no broker address was given")
        }))
    }

    /// Returns the current metadata of a topic. Fails if the topic was deleted or recreated since `known` was read.
    pub async fn topic(&self, name: &str, known: &SourceTopic) -> Result<SourceTopic, KafkaError> {
        let response = self.metadata(Some(&[name])).await?;
        let addresses = addresses_in(&response);
        let missing =
            || KafkaFault::Unavailable.with_reason(format!("a broker omits the topic {name}"));
        let topic = response.topics.iter().find(|it| name_of(it) == name).ok_or_else(missing)?;
        if topic.error_code == Code::UnknownTopicOrPartition.code() {
            self.confirm_deleted(&Vec::from_iter(addresses.into_values()), &[name]).await?;
            return Err(KafkaFault::Replaced.with_reason(format!("the topic {name} was deleted")));
        }
        let topic = SourceTopic::of(name, topic, &addresses)?;
        if topic.uuid != known.uuid {
            return Err(KafkaFault::Replaced
                .with_reason(format!("the topic {name} was deleted and created again")));
        }
        if topic.leaders.len() < known.leaders.len() { Err(missing()) } else { Ok(topic) }
    }

    /// Confirms that `topics` were deleted, by checking that every broker reports each as unknown. Their absence from a
    /// listing is no proof, because one broker's metadata may be stale, or the user may not be allowed to see them.
    pub async fn confirm_deleted(
        &self,
        brokers: &[String],
        topics: &[&str],
    ) -> Result<(), KafkaError> {
        if topics.is_empty() {
            return Ok(());
        }
        if brokers.is_empty() {
            return Err(KafkaFault::Unavailable.with_reason("Kafka lists no broker"));
        }
        let request = metadata_request(Some(topics));
        for address in brokers {
            let response = self.send_request(address, 4..=12, &request).await?;
            let codes: BTreeMap<&str, i16> =
                response.topics.iter().map(|it| (name_of(it), it.error_code)).collect();
            for name in topics {
                let reason = match codes.get(name).map(|code| Code::try_from_code(*code)) {
                    Some(Some(Code::UnknownTopicOrPartition)) => continue,
                    Some(Some(Code::TopicAuthorizationFailed)) => "the user may not describe it",
                    None => "Kafka neither shows it nor reports it as deleted",
                    Some(_) => {
                        return Err(KafkaFault::Unavailable.with_reason(format!(
                            "the brokers disagree on whether the topic {name} exists"
                        )));
                    }
                };
                return Err(KafkaFault::Hidden
                    .with_reason(format!("the topic {name} was copied before, but now {reason}")));
            }
        }
        Ok(())
    }

    /// Lists the selected topics.
    pub async fn listing(&self) -> Result<SourceTopicListing, KafkaError> {
        let response = self.metadata(None).await?;
        let addresses = addresses_in(&response);
        let selection = &self.source.topics;
        let of_users = response.topics.iter().filter(|topic| !topic.is_internal);
        let names: Vec<&str> = of_users.map(name_of).collect();
        let mut listing = SourceTopicListing {
            brokers: addresses.values().cloned().collect(),
            topics: BTreeMap::new(),
            coordinators: Vec::new(),
            not_copied: Vec::new(),
            unmatched_inclusions: unmatched(&selection.included, &names),
            unmatched_exclusions: unmatched(&selection.excluded, &names),
        };
        let mut excluded = BTreeSet::new();
        for topic in &response.topics {
            let name = name_of(topic);
            if topic.is_internal && name == GROUPS_TOPIC {
                // Require a leader for each partition of `__consumer_offsets`, because the groups of a leaderless
                // partition would be omitted silently.
                listing.coordinators = SourceTopic::of(name, topic, &addresses)?.leaders;
            }
            if topic.is_internal || !selection.includes(name) {
                continue;
            }
            if selection.excludes(name) {
                excluded.insert(name);
                continue;
            }
            match TopicName::new(name) {
                Ok(own) => {
                    listing.topics.insert(own, SourceTopic::of(name, topic, &addresses)?);
                }
                Err(error) => listing.not_copied.push(format!("the topic {name}: {error}")),
            }
        }
        if !excluded.is_empty() {
            let names = Vec::from_iter(excluded).join(", ");
            listing.not_copied.push(format!("the topics of --exclude-topic: {names}"));
        }
        Ok(listing)
    }
}
