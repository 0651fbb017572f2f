//! Distributes cache purge requests as records of a topic. Each edge cache starts consuming that topic before it serves
//! its first response.

use bytes::Bytes;
use clap::Args;
use duramen_client::wire::pb::duramen::v1::{CreateTopicRequest, TopicSettings};
use duramen_client::{
    ClusterChunks, ClusterClient, Consistency, FetchOptions, Partitioning, Position,
    ProducerOptions, Target,
};
use duramen_commands::support::stdout;
use duramen_commands::{ClusterAddress, Failure, FailureClass};
use duramen_edge::EdgeCache;
use duramen_log::batch::{BatchBuilder, BatchLimits, records};
use duramen_model::{Clock, Offset, Record, SystemClock, TopicName};
use http::Uri;
use slog::{Logger, info, warn};
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

/// The retention of the purge topic. Older purges are not needed, because no response is cached for more than a day.
const RETENTION: (&str, &str) = ("retention_age", "7d");
/// The timeout for a newly created purge topic to get a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that an edge cache waits at startup to connect to a node. After that, it starts serving even though it
/// cannot receive purges yet.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which the nodes may be unreachable before a warning is logged.
const OUTAGE_WARNING_DELAY: Duration = Duration::from_secs(2);
/// The delay before reconnecting after a failure to read the purge topic.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The topic and cluster that distribute purge requests.
#[derive(Debug, Args)]
pub struct CachePurgeTopicArgs {
    /// The topic that carries purge requests; it is created if it does not exist.
    #[arg(long, value_name = "TOPIC", default_value = "edge-purges", value_parser = topic)]
    purge_topic: TopicName,
    #[command(flatten)]
    cluster: ClusterAddress,
}

/// Arguments of `duramen edge purge`.
#[derive(Debug, Args)]
pub struct PurgeArgs {
    /// The URL to purge. Only its path and query are used, as in /news?page=2; the host is ignored.
    #[arg(value_parser = parse_purge_path)]
    url: String,
    #[command(flatten)]
    topic: CachePurgeTopicArgs,
}

fn topic(text: &str) -> Result<TopicName, String> {
    TopicName::new(text).map_err(|error| error.to_string())
}

/// Returns the path and query of a URL, encoded as browsers send them.
fn parse_purge_path(text: &str) -> Result<String, &'static str> {
    let text = text.trim();
    let encoded = |byte: u8| match byte {
        b'!'..=b'~' => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    let uri: Option<Uri> = text.bytes().map(encoded).collect::<String>().parse().ok();
    let uri = uri.filter(|uri| uri.scheme().is_some() || text.starts_with('/'));
    let path = uri.as_ref().and_then(Uri::path_and_query).map(ToString::to_string);
    path.ok_or("expected a path, such as /news?page=2, or a whole URL with http:// or https://")
}

impl CachePurgeTopicArgs {
    /// Connects to the cluster, and creates the topic if it does not exist.
    async fn connect(&self) -> Result<ClusterClient, Failure> {
        let cluster = self.cluster.connect(None).await?;
        if cluster.partitions(self.purge_topic.as_str()).await.is_none() {
            let (key, value) = RETENTION;
            let request = CreateTopicRequest {
                name: self.purge_topic.to_string(),
                partitions: 1,
                replication_factor: 0,
                settings: Some(TopicSettings { values: [(key.into(), value.into())].into() }),
            };
            match cluster.admin().await?.create_led_topic(request, LEADER_TIMEOUT).await {
                Err(error) if error.code() != Some(Code::AlreadyExists) => return Err(error.into()),
                _ => {}
            }
        }
        Ok(cluster)
    }

    /// Starts reading purges at `next`, or at the end of the topic if `next` is `None`.
    async fn open(&self, next: Option<Offset>) -> Result<ClusterChunks, Failure> {
        let options = FetchOptions {
            position: next.map_or(Position::End, Position::Offset),
            chunk_bytes_max: 0,
            records_max: None,
            follow: true,
            consistency: Consistency::Committed,
        };
        let target = Target::topic(self.purge_topic.as_str());
        Ok(self.connect().await?.fetch(&target, options, OUTAGE_WARNING_DELAY).await?)
    }
}

/// Appends a URL to the purge topic, which tells the edges to drop it from their caches.
pub async fn purge(PurgeArgs { url, topic }: PurgeArgs) -> Result<(), Failure> {
    let cluster = topic.connect().await?;
    let mut batch = BatchBuilder::new();
    let record = Record::of_value(url.clone().into_bytes(), SystemClock::new().wall());
    let pushed = batch.push(&record).ok().and_then(|()| batch.finish());
    let batch =
        pushed.ok_or_else(|| Failure::new(FailureClass::BadInput, "the URL is too long"))?;
    let name = topic.purge_topic.as_str();
    let mut producer = cluster.producer(name, ProducerOptions::default());
    let stored = producer.send(Partitioning::Partition(0), batch.into_bytes()).await?.await?;
    let offset = stored.ack.base_offset;
    stdout::write_text(&format!("purged {url} (offset {offset} of {name})\n"))
}

/// Reads the purge topic, and removes the purged URLs from an edge cache.
pub struct CachePurgeConsumer {
    topic: CachePurgeTopicArgs,
    logger: Logger,
    stream: Option<ClusterChunks>,
    /// The offset at which to resume after an outage, or `None` if it is unknown.
    next: Option<Offset>,
    /// Whether the purge topic is currently unreachable, and a warning about that has been logged.
    is_disconnected: bool,
}

impl CachePurgeConsumer {
    /// Starts reading at the end of the topic. If no node is reachable, [`CachePurgeConsumer::follow`] retries.
    pub async fn begin(topic: CachePurgeTopicArgs, logger: Logger) -> Self {
        let mut new = Self { topic, logger, stream: None, next: None, is_disconnected: false };
        let opened = tokio::time::timeout(STARTUP_TIMEOUT, new.topic.open(None)).await;
        match opened
            .unwrap_or_else(|_| Err(Failure::new(FailureClass::Unavailable, "no node responds")))
        {
            Ok(open) => new.on_connected(open),
            Err(failure) => new.on_disconnected(&failure),
        }
        new
    }

    /// Applies the purges in the topic to `edge`, reconnecting after failures. Never returns.
    pub async fn follow(mut self, edge: Arc<EdgeCache>) {
        loop {
            let failure = match &mut self.stream {
                Some(open) => match open.next().await {
                    Ok(Some(chunk)) => {
                        self.next = Some(chunk.next);
                        self.apply(chunk.batches, &edge).await;
                        continue;
                    }
                    Ok(None) => {
                        Failure::new(FailureClass::Unavailable, "the node has ended the read")
                    }
                    Err(error) => error.into(),
                },
                None => match self.topic.open(self.next).await {
                    Ok(open) => {
                        if self.next.is_none() {
                            // Clear the whole cache, because earlier purges may have been missed.
                            edge.purge_all();
                        }
                        self.on_connected(open);
                        continue;
                    }
                    Err(failure) => failure,
                },
            };
            if failure.class == FailureClass::BadInput {
                // Reading cannot resume at `next`, because that record or the whole topic was deleted.
                self.next = None;
            }
            self.stream = None;
            self.on_disconnected(&failure);
            tokio::time::sleep(RETRY_AFTER).await;
        }
    }

    async fn apply(&self, batches: Bytes, edge: &EdgeCache) {
        for record in records(batches, BatchLimits::STORED) {
            let Ok((offset, record)) = record else {
                warn!(self.logger, "cannot read a purge, so the whole cache is cleared");
                return edge.purge_all();
            };
            let value = record.value.unwrap_or_default();
            match parse_purge_path(&String::from_utf8_lossy(&value)) {
                Ok(url) => edge.purge(&url).await,
                Err(expected) => {
                    warn!(self.logger, "a purge names no URL"; "offset" => %offset, "error" => expected);
                }
            }
        }
    }

    fn on_connected(&mut self, open: ClusterChunks) {
        self.next = open.first();
        self.stream = Some(open);
        if std::mem::take(&mut self.is_disconnected) {
            info!(self.logger, "purges arrive again");
        }
    }

    fn on_disconnected(&mut self, failure: &Failure) {
        if !std::mem::replace(&mut self.is_disconnected, true) {
            warn!(self.logger, "purges do not arrive, but the edge keeps serving";
                "error" => &failure.error, "cause" => &failure.cause, "advice" => &failure.advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_url_path_and_query_count() {
        for (typed, url) in [
            ("/a?b=1", "/a?b=1"),
            ("https://www.example.com/a#top", "/a"),
            ("http://example.com", "/"),
            ("/über uns\n", "/%C3%BCber%20uns"),
        ] {
            assert_eq!(parse_purge_path(typed).as_deref(), Ok(url), "{typed}");
        }
        for bad in ["", "a", "www.example.com/a", "www.example.com"] {
            assert!(parse_purge_path(bad).is_err(), "{bad}");
        }
    }
}
