//! Reads that survive the loss of a replica: they continue at the next offset on another one.
//!
//! The start of a read is resolved only once. The end, a time and "the last N" become an
//! offset before the first replica is read, so that another replica never starts elsewhere.

use super::ClusterClient;
use crate::fetch::{self, Located};
use crate::{
    Chunk, Chunks, Client, ClientError, Consistency, FetchOptions, Position, Refusal, Selection,
    Target,
};
use duramen_guards::{Classify, ErrorClass, chance_of_machine};
use duramen_model::released_texts::WAS_DELETED;
use duramen_model::{Chance, Offset, batch};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tonic::Code;

/// How long a replica may take to start its answer.
pub(super) const OPEN_MAX: Duration = Duration::from_secs(5);
/// How long it may then take to show that it is alive.
const PROBE_MAX: Duration = Duration::from_secs(1);
/// How long to ask for the log's newest end. Without a leader it is unknown, and the end of one replica is used.
const NEWEST_MAX: Duration = Duration::from_secs(2);
/// How long replicas may lack records that were read or located on another one.
const LAG_MAX: Duration = Duration::from_secs(5);
/// A replica that answered for this long counts as healthy, even if it sent no record.
const STEADY_MIN: Duration = Duration::from_secs(1);
/// Retries after an error that only a replica with outdated information returns.
const OLD_NEWS_MAX: u32 = 3;

/// The chunks of a read that continues on another replica when one is lost.
/// No offset is returned twice, and none is skipped.
#[derive(Debug)]
pub struct ClusterChunks {
    cluster: ClusterClient,
    target: Target,
    /// The position becomes an offset as soon as that is known.
    options: FetchOptions,
    /// The number of the topic; 0 if it is not known yet.
    topic_id: u32,
    /// The read starts at the end or counts back from it, and only a leader knows the end for certain.
    is_near_end: bool,
    /// A replica has confirmed that the next offset exists.
    is_located: bool,
    selection: Selection,
    /// The read was opened successfully.
    has_begun: bool,
    /// How long to keep trying without an answer.
    patience: Duration,
    chunks: Option<(String, Chunks)>,
    next: Option<Offset>,
    /// Records read so far, counted in whole batches.
    read: u64,
    /// How many replicas in a row gave no chunk, and since when.
    fruitless: u32,
    since: Duration,
    /// The last of these failures that named the object store. It says more than that of a node which is down.
    of_store: Option<Refusal>,
    /// Chooses the next follower. Each read counts for itself, so that it gets to every one of them.
    turn: usize,
    /// When the current replica began to answer.
    opened: Duration,
    chance: Chance,
}

impl ClusterChunks {
    pub(super) async fn open(
        cluster: ClusterClient,
        target: &Target,
        options: FetchOptions,
        patience: Duration,
        selection: Selection,
    ) -> Result<Self, ClientError> {
        let mut opened = Self { selection, ..Self::new(cluster, target, options, patience) };
        opened.locate().await?;
        opened.ensure_open().await?;
        opened.has_begun = true;
        Ok(opened)
    }

    /// Resolves a position to its current offset.
    pub(super) async fn offset_of(
        cluster: ClusterClient,
        target: &Target,
        position: Position,
        patience: Duration,
    ) -> Result<Offset, ClientError> {
        let options = FetchOptions {
            position,
            chunk_bytes_max: 0,
            records_max: None,
            follow: false,
            consistency: Consistency::Committed,
        };
        let mut asked = Self::new(cluster, target, options, patience);
        match asked.locate().await? {
            Some(offset) => Ok(offset),
            None => Ok(asked.locate_as(position, Consistency::Committed).await?.offset),
        }
    }

    fn new(
        cluster: ClusterClient,
        target: &Target,
        options: FetchOptions,
        patience: Duration,
    ) -> Self {
        let (since, turn) = (cluster.now(), cluster.0.turn.fetch_add(1, Ordering::Relaxed));
        Self {
            cluster,
            target: target.clone(),
            options,
            topic_id: 0,
            is_near_end: matches!(options.position, Position::End | Position::BeforeEnd(_)),
            is_located: false,
            selection: Selection::default(),
            has_begun: false,
            patience,
            chunks: None,
            next: None,
            read: 0,
            fruitless: 0,
            since,
            of_store: None,
            turn,
            opened: since,
            chance: chance_of_machine(),
        }
    }

    /// The offset at which the read began; the first chunk may
    /// contain earlier records. `None`: it began at the start.
    pub fn first(&self) -> Option<Offset> {
        match self.options.position {
            Position::Offset(offset) => Some(offset),
            _ => None,
        }
    }

    /// Replaces a position that may mean another offset later, and learns the topic's
    /// number for a read that follows. Returns the offset if a node had to be asked for it.
    async fn locate(&mut self) -> Result<Option<Offset>, ClientError> {
        let position = self.options.position;
        if let Position::Start | Position::Offset(_) = position {
            if self.options.follow {
                // The end is resolved at once and without records. Only the topic's number is needed.
                let located = self.locate_as(Position::End, self.options.consistency).await?;
                self.topic_id = located.topic_id;
            }
            return Ok(None);
        }
        let located = match self.locate_newest(position).await {
            Some(located) => located,
            None => self.locate_as(position, self.options.consistency).await?,
        };
        self.topic_id = located.topic_id;
        self.options.position = Position::Offset(located.offset);
        self.is_located = true;
        Ok(Some(located.offset))
    }

    /// Resolves a position among all records acknowledged so far; `None` if no node can do so in time.
    async fn locate_newest(&mut self, position: Position) -> Option<Located> {
        let (time, pauses) = (NEWEST_MAX.min(self.patience / 2), self.cluster.0.options.pauses);
        let located = async {
            loop {
                let error = match self.ask(position, Consistency::Linearizable).await {
                    Ok(located) => return Some(located),
                    Err(error) => error,
                };
                let may_pass = error.class() == ErrorClass::Retryable
                    || error.code() == Some(Code::FailedPrecondition);
                if !may_pass {
                    return None;
                }
                self.fruitless += 1;
                tokio::time::sleep(pauses.pause(self.fruitless, self.chance.fraction())).await;
            }
        };
        let located = tokio::time::timeout(time, located).await.ok().flatten();
        self.fruitless = 0;
        located
    }

    /// Resolves a position on any replica that answers.
    async fn locate_as(
        &mut self,
        position: Position,
        consistency: Consistency,
    ) -> Result<Located, ClientError> {
        loop {
            match self.ask(position, consistency).await {
                Ok(located) => {
                    self.fruitless = 0;
                    return Ok(located);
                }
                Err(error) => self.on_failure(error).await?,
            }
        }
    }

    async fn ask(
        &mut self,
        position: Position,
        consistency: Consistency,
    ) -> Result<Located, ClientError> {
        let mut client = self.replica().await?;
        let address = client.address().to_owned();
        let asked = fetch::locate(&mut client, &self.target, position, consistency);
        let answered = match tokio::time::timeout(OPEN_MAX, asked).await {
            Ok(answered) => answered,
            Err(_) => Err(self.unanswered(client, consistency).await),
        };
        self.heard(&address, answered)
    }

    /// Why a replica has not begun to answer. A healthy one lets a linearizable read wait.
    async fn unanswered(&self, mut client: Client, consistency: Consistency) -> ClientError {
        let address = client.address().to_owned();
        let probe = fetch::locate(&mut client, &self.target, Position::End, Consistency::Committed);
        if consistency != Consistency::Linearizable
            || !matches!(tokio::time::timeout(PROBE_MAX, probe).await, Ok(Ok(_)))
        {
            return silent(&address);
        }
        ClientError::Refused(Refusal {
            code: Code::Unavailable,
            message: "the linearizable read waits for an open transaction (`duramen transaction list` shows it), or \
                      for the leader: ask again, or read without asking for linearizable answers"
                .into(),
            retry_after: Some(Duration::ZERO),
            definite: true,
            leader: None,
        })
    }

    /// The next chunk; `None` at the end of a read that does not follow. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The read was refused permanently, or no replica answered within the read's patience.
    pub async fn next(&mut self) -> Result<Option<Chunk>, ClientError> {
        loop {
            self.ensure_open().await?;
            let Some((_, chunks)) = &mut self.chunks else { continue };
            // Only a read that follows may wait for ever.
            let received = if self.options.follow {
                chunks.next().await
            } else {
                let within = tokio::time::timeout(self.patience, chunks.next()).await;
                within.unwrap_or_else(|_| Err(silent("")))
            };
            self.topic_id = chunks.topic_id();
            match received {
                Ok(Some(chunk)) => {
                    if let Some(chunk) = self.take(chunk)? {
                        return Ok(Some(chunk));
                    }
                }
                Ok(None) if !self.options.follow => return Ok(None),
                // A read that follows never ends by itself, so the replica is stopping.
                Ok(None) => {
                    let address = self.drop_replica();
                    let source = "it ended a read that has no end".into();
                    self.on_failure(ClientError::Lost { address, source }).await?;
                }
                // The time that the replica has waited for its store does not make it healthy.
                Err(error) if error.waits_for_store() => {
                    self.chunks = None;
                    self.on_failure(error).await?;
                }
                Err(error) => {
                    self.drop_replica();
                    self.on_failure(error).await?;
                }
            }
        }
    }

    fn drop_replica(&mut self) -> String {
        let address = self.chunks.take().map(|(address, _)| address).unwrap_or_default();
        self.cluster.lost(&address);
        if self.cluster.now().saturating_sub(self.opened) >= STEADY_MIN {
            // The replica had no new records, which is not a failure.
            self.fruitless = 0;
        }
        address
    }

    /// Removes records that another replica already returned.
    fn take(&mut self, mut chunk: Chunk) -> Result<Option<Chunk>, ClientError> {
        if let Some(next) = self.next {
            if chunk.next <= next {
                return Ok(None);
            }
            if chunk.base < next {
                chunk = chunk.starting_at(next)?;
            }
            if chunk.base != next {
                let what = format!("records from {} on came where {next} was due", chunk.base);
                return Err(ClientError::Protocol { what });
            }
        }
        self.next = Some(chunk.next);
        self.is_located = true;
        if self.options.records_max.is_some() {
            let batches = batch::batches(&chunk.batches).flatten();
            self.read += batches.map(|(header, _)| u64::from(header.record_count)).sum::<u64>();
        }
        self.fruitless = 0;
        Ok(Some(chunk))
    }

    async fn ensure_open(&mut self) -> Result<(), ClientError> {
        while self.chunks.is_none() {
            let mut options = self.options;
            if let Some(next) = self.next {
                options.position = Position::Offset(next);
            }
            options.records_max = options.records_max.map(|most| most.saturating_sub(self.read));
            if self.next.is_some() && options.records_max == Some(0) {
                // The read is complete, but zero would mean no limit.
                options.records_max = Some(1);
            }
            match self.try_open(options).await {
                Ok((address, chunks)) => {
                    self.chunks = Some((address, chunks));
                    self.opened = self.cluster.now();
                }
                Err(error) => self.on_failure(error).await?,
            }
        }
        Ok(())
    }

    async fn try_open(&mut self, options: FetchOptions) -> Result<(String, Chunks), ClientError> {
        let mut client = self.replica().await?;
        let address = client.address().to_owned();
        let opening =
            fetch::open(&mut client, &self.target, options, self.topic_id, &self.selection);
        let opened = match tokio::time::timeout(OPEN_MAX, opening).await {
            Ok(opened) => opened,
            Err(_) => Err(self.unanswered(client, options.consistency).await),
        };
        let chunks = self.heard(&address, opened)?;
        Ok((address, chunks))
    }

    /// Connects to the followers in turn, then to the leader if they have failed. A
    /// position near the end is read from the leader, which has the newest records.
    async fn replica(&mut self) -> Result<Client, ClientError> {
        if self.cluster.routes().replicas(&self.target).is_empty() || self.fruitless > 0 {
            self.cluster.refresh().await;
        }
        let replicas = self.cluster.routes().replicas(&self.target);
        let leader = self.cluster.routes().leader(&self.target);
        let followers = replicas.len() - usize::from(leader.is_some() && !replicas.is_empty());
        let wants_leader = self.is_near_end && self.next.is_none();
        let is_leaders_turn = wants_leader || self.fruitless as usize >= followers;
        match (leader, replicas.get(self.turn % followers.max(1))) {
            (Some(leader), _) if is_leaders_turn && self.fruitless.is_multiple_of(2) => {
                self.cluster.node(&leader).await
            }
            (_, Some(follower)) => {
                self.turn = self.turn.wrapping_add(1);
                self.cluster.node(follower).await
            }
            (_, None) => self.cluster.any().await,
        }
    }

    /// Remembers whether a node accepts this client, and returns its answer.
    fn heard<T>(&self, address: &str, answer: Result<T, ClientError>) -> Result<T, ClientError> {
        match &answer {
            Ok(_) | Err(ClientError::Refused(_)) => self.cluster.let_in(address),
            Err(ClientError::Lost { .. }) => self.cluster.lost(address),
            Err(_) => {}
        }
        answer
    }

    /// Decides whether to retry after an error, and pauses.
    async fn on_failure(&mut self, error: ClientError) -> Result<(), ClientError> {
        if self.fruitless == 0 {
            (self.since, self.of_store) = (self.cluster.now(), None);
        }
        if let ClientError::Refused(refusal) = &error
            && error.waits_for_store()
        {
            self.of_store = Some(refusal.clone());
        }
        self.fruitless = self.fruitless.saturating_add(1);
        let waited = self.cluster.now().saturating_sub(self.since);
        let has_others = self.cluster.routes().replicas(&self.target).len() > 1;
        let may_pass = match &error {
            ClientError::Refused(refusal) => self.may_pass(refusal, has_others, waited),
            // Without another replica, only an open read that follows is retried. Others fail at once.
            ClientError::Unavailable { .. } | ClientError::Lost { .. } => {
                has_others || self.is_under_way()
            }
            error => error.class() == ErrorClass::Retryable,
        };
        if let Some(error) = self.cluster.ends_with(&error, false) {
            return Err(error);
        }
        if let Some(refusal) = self.of_store.take_if(|_| may_pass && waited >= self.patience) {
            // A caller that asks again gets the whole patience again.
            self.fruitless = 0;
            return Err(ClientError::Refused(refusal));
        }
        if !may_pass || waited >= self.patience {
            return Err(self.with_deletion(error));
        }
        if let ClientError::Refused(Refusal { leader: Some(leader), .. }) = &error {
            self.cluster.follow(&self.target, leader);
        }
        let asked = error.retry_after().unwrap_or_default();
        let pause = self.cluster.0.options.pauses;
        let pause = pause.pause(self.fruitless - 1, self.chance.fraction()).max(asked);
        tokio::time::sleep(pause.min(self.patience.saturating_sub(waited))).await;
        Ok(())
    }

    /// Whether this is an open read that follows the log. It continues when a node stops or restarts.
    fn is_under_way(&self) -> bool {
        self.has_begun && self.options.follow
    }

    fn may_pass(&self, refusal: &Refusal, has_others: bool, waited: Duration) -> bool {
        let may_be_old_news = self.fruitless <= OLD_NEWS_MAX;
        match refusal.code {
            // Another replica had these records; this one lags behind.
            Code::OutOfRange if self.is_located => waited < LAG_MAX,
            // A follower may lag behind or be new. The leader's answer is final.
            Code::OutOfRange => has_others && may_be_old_news,
            // Another replica may be intact.
            Code::DataLoss => has_others && may_be_old_news,
            Code::NotFound => (has_others || self.has_begun) && may_be_old_news,
            // The client is over its quota, or the node is busy.
            Code::ResourceExhausted => refusal.retry_after.is_some(),
            Code::Unavailable => has_others || refusal.retry_after.is_some() || self.is_under_way(),
            // The replica has moved to another node: the next try asks for the new one.
            Code::FailedPrecondition => may_be_old_news,
            _ => refusal.leader.is_some(),
        }
    }

    /// If a topic existed when the read began and is not found now, it was deleted.
    fn with_deletion(&self, error: ClientError) -> ClientError {
        match error {
            ClientError::Refused(refusal) if self.has_begun && refusal.code == Code::NotFound => {
                let message = format!("{}{WAS_DELETED} while it was read", self.target.topic);
                ClientError::Refused(Refusal { message, ..refusal })
            }
            error => error,
        }
    }
}

/// The node is connected, but does not answer.
pub(super) fn silent(address: &str) -> ClientError {
    ClientError::Lost { address: address.into(), source: "the node does not answer".into() }
}
