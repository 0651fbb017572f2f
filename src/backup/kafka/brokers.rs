//! The brokers of the source: connections to them, what they say of topics, and patience with their failures.

use super::connection::{CLIENT_ID, Connection};
use super::error::check;
use super::selection::unmatched;
use super::throttle::{FetchSize, ThrottleTime};
use super::{KafkaError, KafkaFault, KafkaSource};
use crate::backup::Meter;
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

/// The largest answer without records.
const ANSWER_BYTES_MAX: usize = 100 << 20;
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// How often it says what it waits for.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
/// The longest pause for a quota. After a longer throttle time, a new connection is opened.
const THROTTLE_MAX: Duration = Duration::from_secs(60);
/// How often it says that a quota slows the copy.
const QUOTA_NOTE_INTERVAL: Duration = Duration::from_secs(60);
const GROUPS_TOPIC: &str = "__consumer_offsets";

pub(super) struct Brokers<'s> {
    pub source: &'s KafkaSource,
    /// What its backups have for it.
    pub cluster_id: String,
    pub fetch_size: FetchSize,
    meter: &'s Meter,
    /// The given ones, and those that they have named. The first is asked first.
    addresses: RefCell<Vec<String>>,
    idle: RefCell<Vec<Connection>>,
    noted_at: Cell<Option<Instant>>,
    quota_noted_at: Cell<Option<Instant>>,
}

/// The chosen topics, as a broker knows them.
pub(super) struct Listing {
    /// The addresses of all brokers that run.
    pub brokers: Vec<String>,
    pub topics: BTreeMap<TopicName, SourceTopic>,
    /// The leaders of the topic of groups; empty if there is none, or the client may not see it.
    pub coordinators: Vec<Leader>,
    pub not_copied: Vec<String>,
    /// The patterns of the selection that match no topic.
    pub unmatched_inclusions: Vec<String>,
    pub unmatched_exclusions: Vec<String>,
}

#[derive(Debug, Clone)]
pub(super) struct SourceTopic {
    /// 0 before Kafka 2.8.
    pub uuid: u128,
    pub replicas: usize,
    /// By partition.
    pub leaders: Vec<Leader>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Leader {
    pub address: String,
    /// -1 before Kafka 2.1.
    pub epoch: i32,
}

pub(super) fn kafka_name(name: &str) -> messages::TopicName {
    messages::TopicName(StrBytes::from_string(name.into()))
}

fn cluster_id_in(answer: &MetadataResponse) -> String {
    let id =
        answer.cluster_id.as_deref().unwrap_or_default().chars().filter(char::is_ascii_graphic);
    "kafka-".chars().chain(id).take(64).collect()
}

fn addresses_in(answer: &MetadataResponse) -> BTreeMap<i32, String> {
    let all = answer.brokers.iter().map(|it| match it.host.contains(':') {
        true => (it.node_id.0, format!("[{}]:{}", &*it.host, it.port)),
        false => (it.node_id.0, format!("{}:{}", &*it.host, it.port)),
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

/// Returns whether `interval` has passed since `last`, and then sets `last` to the present.
fn is_due(last: &Cell<Option<Instant>>, interval: Duration) -> bool {
    let is_due = last.get().is_none_or(|at| at.elapsed() >= interval);
    if is_due {
        last.set(Some(Instant::now()));
    }
    is_due
}

impl SourceTopic {
    /// Fails unless all partitions have leaders.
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
                Some(Leader {
                    address: brokers.get(&it.leader_id.0)?.clone(),
                    epoch: it.leader_epoch,
                })
            });
            leader.ok_or_else(|| {
                KafkaFault::Unavailable.because(format!("{name}/{number} has no leader"))
            })
        });
        // A partition that is being moved has more for a while.
        let replicas = topic.partitions.iter().map(|it| it.replica_nodes.len()).min().unwrap_or(1);
        Ok(Self {
            uuid: topic.topic_id.as_u128(),
            replicas,
            leaders: leaders.collect::<Result<_, _>>()?,
        })
    }
}

impl<'s> Brokers<'s> {
    /// Asks each given broker once.
    pub async fn find(source: &'s KafkaSource, meter: &'s Meter) -> Result<Self, KafkaError> {
        let mut brokers = Self {
            source,
            cluster_id: String::new(),
            fetch_size: FetchSize::default(),
            meter,
            addresses: RefCell::new(source.addresses.clone()),
            idle: RefCell::default(),
            noted_at: Cell::default(),
            quota_noted_at: Cell::default(),
        };
        brokers.cluster_id = cluster_id_in(&brokers.metadata(Some(&[])).await?);
        Ok(brokers)
    }

    /// Repeats an attempt while brokers are unavailable. The time counts from the first failure, because a quota can
    /// make an attempt take arbitrarily long.
    pub async fn patiently<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, KafkaError>,
    ) -> Result<T, KafkaError> {
        let mut failing_since = None;
        loop {
            let error = match attempt().await {
                Err(error) if error.fault == KafkaFault::Unavailable => error,
                outcome => return outcome,
            };
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= self.source.patience {
                return Err(error);
            }
            if is_due(&self.noted_at, NOTE_INTERVAL) {
                self.meter.note(format!("the backup waits: {error}"));
            }
            sleep(PAUSE).await;
        }
    }

    /// Sends a request, in the newest of `versions` that the broker has. Returns after the response's throttle time.
    pub async fn ask<R: Request<Response: ThrottleTime>>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, KafkaError> {
        self.ask_within(address, versions, request, ANSWER_BYTES_MAX).await
    }

    /// The same, with a limit for the answer.
    pub async fn ask_within<R: Request<Response: ThrottleTime>>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
        bytes_max: usize,
    ) -> Result<R::Response, KafkaError> {
        let mut connection = self.connection(address).await?;
        let version = connection.version(R::KEY, versions)?;
        let response = match connection.ask(request, version, bytes_max).await {
            Ok(response) => response,
            Err(error) => {
                self.idle.borrow_mut().retain(|it| it.address != address);
                return Err(error);
            }
        };
        let throttle_time = response.throttle_time();
        if !throttle_time.is_zero() {
            if is_due(&self.quota_noted_at, QUOTA_NOTE_INTERVAL) {
                self.meter.note(format!(
                    "a quota at the broker {address} slows the copy: to speed it up, raise \
                     consumer_byte_rate or request_percentage for this user, or for the client id \
                     {CLIENT_ID}"
                ));
            }
            // The broker ignores the connection meanwhile, which would look like a failure.
            sleep(throttle_time.min(THROTTLE_MAX)).await;
        }
        if throttle_time <= THROTTLE_MAX {
            self.idle.borrow_mut().push(connection);
        }
        Ok(response)
    }

    /// Returns whether the broker has one of these versions of a request.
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

    async fn connection(&self, address: &str) -> Result<Connection, KafkaError> {
        let place = self.idle.borrow().iter().position(|it| it.address == address);
        let idle = place.map(|place| self.idle.borrow_mut().swap_remove(place));
        match idle {
            Some(connection) => Ok(connection),
            None => Connection::open(address, &self.source.security).await,
        }
    }

    /// Asks any broker about these topics, or about all.
    async fn metadata(&self, topics: Option<&[&str]>) -> Result<MetadataResponse, KafkaError> {
        let request = metadata_request(topics);
        let (addresses, mut failure) = (self.addresses.borrow().clone(), None);
        for address in addresses {
            match self.ask(&address, 4..=12, &request).await {
                Ok(answer)
                    if self.cluster_id.is_empty() || self.cluster_id == cluster_id_in(&answer) =>
                {
                    let named = addresses_in(&answer).into_values().chain([address.clone()]);
                    let known = &mut *self.addresses.borrow_mut();
                    known.extend(named);
                    known.sort_unstable_by_key(|it| (*it != address, it.clone()));
                    known.dedup();
                    return Ok(answer);
                }
                Ok(_) => {
                    return Err(KafkaFault::Changed
                        .because(format!("another cluster answers at {address}")));
                }
                Err(error) if error.fault == KafkaFault::Unavailable => {
                    failure = failure.or(Some(error))
                }
                Err(error) => return Err(error),
            }
        }
        Err(failure.unwrap_or_else(|| {
            KafkaFault::Misconfigured.because("no address of a broker is given")
        }))
    }

    /// One topic as it is now. It must still be the same.
    pub async fn topic(&self, name: &str, known: &SourceTopic) -> Result<SourceTopic, KafkaError> {
        let response = self.metadata(Some(&[name])).await?;
        let addresses = addresses_in(&response);
        let missing =
            || KafkaFault::Unavailable.because(format!("a broker leaves out the topic {name}"));
        let topic = response.topics.iter().find(|it| name_of(it) == name).ok_or_else(missing)?;
        if topic.error_code == Code::UnknownTopicOrPartition.code() {
            self.confirm_deleted(&Vec::from_iter(addresses.into_values()), &[name]).await?;
            return Err(KafkaFault::Replaced.because(format!("the topic {name} was deleted")));
        }
        let topic = SourceTopic::of(name, topic, &addresses)?;
        if topic.uuid != known.uuid {
            return Err(KafkaFault::Replaced
                .because(format!("the topic {name} was deleted and created again")));
        }
        if topic.leaders.len() < known.leaders.len() { Err(missing()) } else { Ok(topic) }
    }

    /// Fails unless each of the brokers reports each of the topics as unknown. One broker alone may be behind, and a
    /// listing leaves out topics that the user may not describe.
    pub async fn confirm_deleted(
        &self,
        brokers: &[String],
        topics: &[&str],
    ) -> Result<(), KafkaError> {
        if topics.is_empty() {
            return Ok(());
        }
        if brokers.is_empty() {
            return Err(KafkaFault::Unavailable.because("Kafka lists no broker"));
        }
        let request = metadata_request(Some(topics));
        for address in brokers {
            let response = self.ask(address, 4..=12, &request).await?;
            let codes: BTreeMap<&str, i16> =
                response.topics.iter().map(|it| (name_of(it), it.error_code)).collect();
            for name in topics {
                let why = match codes.get(name).map(|code| Code::try_from_code(*code)) {
                    Some(Some(Code::UnknownTopicOrPartition)) => continue,
                    Some(Some(Code::TopicAuthorizationFailed)) => "the user may not describe it",
                    None => "Kafka neither shows it nor reports it as deleted",
                    Some(_) => {
                        return Err(KafkaFault::Unavailable.because(format!(
                            "the brokers disagree on whether the topic {name} exists"
                        )));
                    }
                };
                return Err(KafkaFault::Hidden
                    .because(format!("the topic {name} was copied before, but now {why}")));
            }
        }
        Ok(())
    }

    /// The chosen topics.
    pub async fn listing(&self) -> Result<Listing, KafkaError> {
        let response = self.metadata(None).await?;
        let addresses = addresses_in(&response);
        let selection = &self.source.topics;
        let of_users = response.topics.iter().filter(|topic| !topic.is_internal);
        let names: Vec<&str> = of_users.map(name_of).collect();
        let mut listing = Listing {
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
                // Otherwise the groups of a partition would be missing without a sign.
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
