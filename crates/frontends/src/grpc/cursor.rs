//! A client's read position in a partition, with support for waiting for new records.

use super::ConnectedClient;
use duramen_api::partition::{Isolation, Partition, PartitionApi, until_stable};
use duramen_api::readers::{Gone, Reader, ReaderWait};
use duramen_cluster::refusal::Refusal;
use duramen_metadata::access::{Action, Denied};
use duramen_metadata::cluster::Flow;
use duramen_model::{DetailedReason, Offset};
use duramen_net::authenticator::CachedPermissions;
use duramen_net::drain::GracefulShutdownSignal;
use duramen_net::quota::ClientQuotaEnforcer;
use duramen_net::response_memory::{ReadReservation, ResponseAccount};
use tokio::sync::watch;

pub struct PartitionReadCursor {
    pub partition: Partition,
    /// The next offset to send to the client.
    pub next: Offset,
    /// The client's isolation level, initially [`Isolation::Committed`].
    pub isolation: Isolation,
    pub drain: GracefulShutdownSignal,
    /// The connection's use of the memory for responses.
    pub responses: ResponseAccount,
    topic: String,
    /// The client's cached permissions. Its permission to read the topic is checked again before each response.
    permissions: CachedPermissions,
    quotas: ClientQuotaEnforcer,
    high_watermark: watch::Receiver<Offset>,
    reader: Option<Reader>,
}

/// Returns the offset up to which reads at this isolation level can currently go.
pub fn end_for(partition: &Partition, isolation: Isolation) -> Offset {
    match isolation {
        Isolation::Everything => partition.high_watermark(),
        Isolation::Committed | Isolation::CommittedWithMarkers => partition.stable_offset(),
    }
}

impl PartitionReadCursor {
    /// Creates a cursor for a client that reads a partition of `topic` starting at `next`.
    pub fn new(
        partition: Partition,
        topic: String,
        next: Offset,
        client: Option<ConnectedClient>,
        permissions: CachedPermissions,
        quotas: ClientQuotaEnforcer,
        drain: GracefulShutdownSignal,
    ) -> Self {
        let reader = partition.reader(client.as_ref().map(|client| client.peer), next);
        let responses = client.map(|client| client.responses).unwrap_or_default();
        let high_watermark = partition.watch();
        let isolation = Isolation::Committed;
        Self {
            partition,
            next,
            isolation,
            drain,
            responses,
            topic,
            permissions,
            quotas,
            high_watermark,
            reader,
        }
    }

    /// Returns the offset up to which the client can currently read.
    pub fn end(&self) -> Offset {
        end_for(&self.partition, self.isolation)
    }

    /// Checks that the client may read the topic.
    pub fn check(&mut self) -> Result<(), Denied> {
        self.permissions.check(Action::Consume, &self.topic)
    }

    /// Records what the client is waiting for, so that operators can see it.
    pub fn set_wait_reason(&self, wait: ReaderWait) {
        if let Some(reader) = &self.reader {
            reader.waits(wait, self.next);
        }
    }

    /// Checks that the replica being read still exists, so that the client does not wait for records that cannot come.
    ///
    /// # Errors
    /// Fails if the topic was deleted or the replica was replaced.
    pub fn check_partition_exists(&self) -> Result<(), Refusal> {
        match self.reader.as_ref().and_then(Reader::gone) {
            None => Ok(()),
            Some(Gone::Deleted) => {
                let message = format!("the topic {:?} was deleted", self.topic);
                Err(Refusal::not_found(message).with_detailed_reason(DetailedReason::TopicDeleted))
            }
            Some(Gone::Replaced) => Err(Refusal::partition_stopped()),
        }
    }

    /// Charges the bytes read to the client's quota.
    pub fn charge_quota(&self, bytes: usize) {
        self.quotas.count_read(self.permissions.client(), &self.topic, bytes);
    }

    /// Reserves memory for a read of up to `wanted` bytes, waiting if necessary.
    pub async fn reserve_memory(&self, wanted: usize) -> Result<ReadReservation, Refusal> {
        if let Some(reservation) = self.responses.try_reserve(wanted) {
            return Ok(reservation);
        }
        self.set_wait_reason(ReaderWait::Node);
        tokio::select! {
            reservation = self.responses.reserve(wanted) => Ok(reservation),
            () = self.drain.clone().begun() => Err(Refusal::draining()),
        }
    }

    /// Waits while the client is over its quota. An open stream is throttled rather than closed.
    pub async fn wait_for_quota(&self) -> Result<(), Refusal> {
        if self.quotas.throttle(self.permissions.client(), Flow::Read, 0, 0).is_zero() {
            return Ok(());
        }
        self.set_wait_reason(ReaderWait::Node);
        tokio::select! {
            () = self.quotas.until_readable(self.permissions.client()) => self.check_partition_exists(),
            () = self.drain.clone().begun() => Err(Refusal::draining()),
        }
    }

    /// Waits until the client can read on: the offset `next` is committed (it may hold no record), and the client is
    /// within its quota. Returns `true` in that case, or `false` if the caller must first recheck the client's
    /// permission.
    ///
    /// # Errors
    /// Fails if no more records will arrive, or if the node is shutting down.
    pub async fn wait_for_record(&mut self) -> Result<bool, Refusal> {
        let next = self.next;
        let reader = self.reader.as_ref();
        let is_gone =
            || reader.is_some_and(|reader| reader.gone().is_some() || reader.is_left_behind());
        let partition = &self.partition;
        let isolation = self.isolation;
        let is_reachable = |_| end_for(partition, isolation) > next || is_gone();
        tokio::select! {
            moved = until_stable(partition, &mut self.high_watermark, is_reachable) => {
                moved.map_err(|_| Refusal::partition_stopped())?;
            }
            () = self.permissions.wait_for_change() => return Ok(false),
            () = self.drain.clone().begun() => return Err(Refusal::draining()),
        }
        if self.end() <= next && self.reader.as_ref().is_some_and(Reader::is_left_behind) {
            return Err(Refusal::unavailable(
                "this node's disk has stalled, so it gets no new records: read from another node",
            ));
        }
        self.wait_for_quota().await?;
        self.check_partition_exists().map(|()| true)
    }
}
