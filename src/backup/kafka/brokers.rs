//! The brokers of the source: connections to them, what they say of topics, and patience with their failures.

use super::connection::Connection;
use super::error::check;
use super::{KafkaError, KafkaFault, KafkaSource};
use crate::backup::Meter;
use crate::model::TopicName;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{self, MetadataRequest, MetadataResponse};
use kafka_protocol::protocol::{Request, StrBytes};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The largest answer without records.
const ANSWER_BYTES_MAX: usize = 100 << 20;
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// How often it says what it waits for.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
const GROUPS_TOPIC: &str = "__consumer_offsets";

pub(super) struct Brokers<'s> {
    pub source: &'s KafkaSource,
    /// What its backups have for it.
    pub cluster_id: String,
    meter: &'s Meter,
    /// The given ones, and those that they have named. The first is asked first.
    addresses: RefCell<Vec<String>>,
    idle: RefCell<Vec<Connection>>,
    noted_at: Cell<Option<Instant>>,
}

/// The chosen topics, as a broker knows them.
pub(super) struct Listing {
    /// The addresses of all brokers that run.
    pub brokers: Vec<String>,
    pub topics: BTreeMap<TopicName, SourceTopic>,
    /// The leaders of the topic of groups; empty if there is none, or the client may not see it.
    pub coordinators: Vec<Leader>,
    pub not_copied: Vec<String>,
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

fn matches(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == name, |start| name.starts_with(start))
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
        let (addresses, (cluster_id, idle, noted_at)) =
            (RefCell::new(source.addresses.clone()), Default::default());
        let mut brokers = Self { source, cluster_id, meter, addresses, idle, noted_at };
        brokers.cluster_id = cluster_id_in(&brokers.metadata(Some(&[])).await?);
        Ok(brokers)
    }

    /// Repeats an attempt while brokers are unavailable.
    pub async fn patiently<T>(
        &self,
        mut attempt: impl AsyncFnMut() -> Result<T, KafkaError>,
    ) -> Result<T, KafkaError> {
        let began = Instant::now();
        loop {
            match attempt().await {
                Err(error)
                    if error.fault == KafkaFault::Unavailable
                        && began.elapsed() < self.source.patience =>
                {
                    if self.noted_at.get().is_none_or(|at| at.elapsed() >= NOTE_INTERVAL) {
                        self.noted_at.set(Some(Instant::now()));
                        self.meter.note(format!("the backup waits: {error}"));
                    }
                    sleep(PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Sends a request, in the newest of `versions` that the broker has.
    pub async fn ask<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
    ) -> Result<R::Response, KafkaError> {
        self.ask_within(address, versions, request, ANSWER_BYTES_MAX).await
    }

    /// The same, with a limit for the answer.
    pub async fn ask_within<R: Request>(
        &self,
        address: &str,
        versions: RangeInclusive<i16>,
        request: &R,
        bytes_max: usize,
    ) -> Result<R::Response, KafkaError> {
        let place = self.idle.borrow().iter().position(|it| it.address == address);
        let idle = place.map(|place| self.idle.borrow_mut().swap_remove(place));
        let mut connection = match idle {
            Some(connection) => connection,
            None => Connection::open(address, &self.source.security).await?,
        };
        let answer =
            connection.ask(request, connection.version(R::KEY, versions)?, bytes_max).await;
        match answer {
            Ok(_) => self.idle.borrow_mut().push(connection),
            Err(_) => self.idle.borrow_mut().retain(|it| it.address != address),
        }
        answer
    }

    /// Asks any broker about these topics, or about all.
    async fn metadata(&self, topics: Option<&[&str]>) -> Result<MetadataResponse, KafkaError> {
        let named = |name: &&str| MetadataRequestTopic::default().with_name(Some(kafka_name(name)));
        let topics = topics.map(|topics| topics.iter().map(named).collect());
        let request =
            MetadataRequest::default().with_topics(topics).with_allow_auto_topic_creation(false);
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
        let answer = self.metadata(Some(&[name])).await?;
        let missing =
            || KafkaFault::Unavailable.because(format!("a broker leaves out the topic {name}"));
        let topic = SourceTopic::of(
            name,
            answer.topics.first().ok_or_else(missing)?,
            &addresses_in(&answer),
        )?;
        if topic.uuid != known.uuid {
            return Err(KafkaFault::Changed
                .because(format!("the topic {name} was deleted and created again")));
        }
        if topic.leaders.len() < known.leaders.len() { Err(missing()) } else { Ok(topic) }
    }

    /// The chosen topics.
    pub async fn listing(&self) -> Result<Listing, KafkaError> {
        let (answer, patterns) = (self.metadata(None).await?, &self.source.topics);
        let (addresses, mut unmatched) = (addresses_in(&answer), Vec::from_iter(patterns));
        let (brokers, (topics, coordinators, not_copied)) =
            (addresses.values().cloned().collect(), Default::default());
        let mut listing = Listing { brokers, topics, coordinators, not_copied };
        for topic in &answer.topics {
            let name = topic.name.as_ref().map_or("", |name| &name.0);
            if topic.is_internal && name == GROUPS_TOPIC {
                // Otherwise the groups of a partition would be missing without a sign.
                listing.coordinators = SourceTopic::of(name, topic, &addresses)?.leaders;
            }
            if topic.is_internal
                || !patterns.is_empty() && !patterns.iter().any(|it| matches(it, name))
            {
                continue;
            }
            unmatched.retain(|pattern| !matches(pattern, name));
            match TopicName::new(name) {
                Ok(own) => {
                    drop(listing.topics.insert(own, SourceTopic::of(name, topic, &addresses)?))
                }
                Err(error) => listing.not_copied.push(format!("the topic {name}: {error}")),
            }
        }
        match unmatched.first() {
            Some(name) => Err(KafkaFault::UnknownTopic
                .because(format!("Kafka shows this client no topic {name}"))),
            None => Ok(listing),
        }
    }
}
