//! Handles `Fetch`, which returns stored batches as they are on disk, from any number of partitions.
//!
//! ```text
//! request.rs    decodes the request
//! sessions.rs   fetch sessions, and the limits on the state cached between requests
//! listing.rs    the partitions of a fetch, and which of them must be read
//! rotation.rs   the partition with which a full fetch begins
//! read.rs       reads the partitions
//! response.rs   encodes the response
//! ```
//!
//! A partition is read when a request first lists it, and afterwards only when it has changed. If there is too little
//! to send, the request waits for such a change. Each read continues where the previous one stopped.
//!
//! The node leaves aborted batches out for `read_committed`, so the list of aborted transactions is always empty.

mod listing;
mod read;
mod request;
mod response;
mod rotation;
mod sessions;
#[cfg(test)]
mod tests;

pub use rotation::FetchRotation;
pub use sessions::{ConnectionFetchSessionCache, FetchSessionCache};

use super::faults::{FaultableRequestKind, InjectedFaultEffects};
use super::fields::FatalRequestError;
use super::frame::{KafkaRequest, ResponseFrame};
use super::session::KafkaSession;
use super::table::KafkaApiSpec;
use duramen_api::partition::Isolation;
use duramen_metadata::cluster::Flow;
use listing::{FetchPartitionList, RequestWideFetchParams};
use read::FetchResponseProgress;
use request::{FetchRequest, TopicNameOrId};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const READ_COMMITTED: i8 = 1;
/// The maximum size of the records in one response, in bytes. A single larger batch is still sent.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

/// Converts the `isolation_level` field of a Kafka request to the node's own isolation level.
pub fn isolation_of(level: i8) -> Isolation {
    if level == READ_COMMITTED { Isolation::CommittedWithMarkers } else { Isolation::Everything }
}

/// Responds once enough records are available, an error occurs, or the client's maximum wait has elapsed.
pub async fn handle_fetch(
    session: &mut KafkaSession,
    request: KafkaRequest,
    api: &'static KafkaApiSpec,
) -> Result<Option<ResponseFrame>, FatalRequestError> {
    let is_flexible = api.is_flexible(request.version);
    let args = FetchRequest::read(request.message(is_flexible)?, request.version)?;
    let now = Instant::now();
    let principal = &session.auth.caller().subject;
    let mut fetch = match session.fetch.begin(&session.app.fetches, &args, principal, now) {
        Ok(fetch) => fetch,
        Err(code) => {
            let throttle_ms = session.throttle(Flow::Read, 0);
            return Ok(Some(response::write_error(&request, is_flexible, code, throttle_ms)));
        }
    };
    let (mut injected, now) = if session.app.faults.is_armed() {
        (Box::pin(session.inject_fetch(&request, &fetch.partition_list)).await?, Instant::now())
    } else {
        (InjectedFaultEffects::default(), now)
    };
    let is_near = args.rack.is_some() && session.own_rack().as_deref() == args.rack.as_deref();
    let terms = RequestWideFetchParams {
        isolation: args.isolation,
        rack: args.rack,
        is_same_rack: is_near,
    };
    fetch.partition_list.begin(terms, now);
    if fetch.is_full {
        fetch.partition_list.start_at(|part| session.fetch_rotation.starts_with(part));
    }
    let bytes_max = session.app.quotas.response_bytes_max(&session.auth, args.bytes_max);
    let mut progress =
        FetchResponseProgress::new(args.bytes_min, bytes_max.min(RESPONSE_BYTES_MAX));
    let wait = args.wait.min(session.app.limits.request_deadline);
    let wait = if injected.has_error() { Duration::ZERO } else { wait };
    session.read_until_ready(&mut fetch.partition_list, &mut progress, now, wait).await;
    if fetch.is_full && progress.bytes > 0 {
        // If the client's own limit has filled the response, the order is the client's choice, as in Kafka.
        let is_limited_here = progress.bytes_max < args.bytes_max;
        let next = if is_limited_here { fetch.partition_list.first_cut_short() } else { None };
        session.fetch_rotation.advance(&fetch.partition_list, next);
    }
    // Check for injected faults again, because one may have been added while an idle consumer's request was waiting.
    if session.app.faults.is_armed() && !injected.has_fired {
        injected = Box::pin(session.inject_fetch(&request, &fetch.partition_list)).await?;
    }
    if injected.has_error() {
        let code_of = |topic: &_| injected.error_for(session.name_of(topic).as_deref());
        fetch.partition_list.fail(|topic| code_of(topic).map(|code| code.code()));
    }
    session.app.fetches.metrics().reads.add(progress.reads);
    let throttle_ms = session.throttle(Flow::Read, progress.bytes);
    if let Some(account) = session.auth.account() {
        for (topic, bytes) in fetch.partition_list.bytes_read() {
            account.record_read(topic, bytes);
        }
    }
    let reply = response::write(&request, is_flexible, &fetch, &progress.redirects, throttle_ms);
    session.fetch.end(&session.app.fetches, fetch);
    injected.deliver(Some(reply))
}

impl KafkaSession {
    /// Applies the first injected fault that matches this fetch. Faults are matched against all topics in `listing`,
    /// because an incremental request also fetches the topics of its session that it does not name.
    async fn inject_fetch(
        &mut self,
        request: &KafkaRequest,
        listing: &FetchPartitionList,
    ) -> Result<InjectedFaultEffects, FatalRequestError> {
        self.client = request.client_id()?;
        let names =
            |name: &str| listing.topics().any(|topic| self.name_of(topic).as_deref() == Some(name));
        self.inject(FaultableRequestKind::Fetch, names).await
    }

    fn name_of(&self, topic: &TopicNameOrId) -> Option<Arc<str>> {
        match topic {
            TopicNameOrId::Name(name) => Some(Arc::clone(name)),
            TopicNameOrId::Id(id) => self.app.name(*id),
        }
    }

    /// Reads the partitions, and waits for more records, until the response is ready to be sent or `wait` has elapsed.
    async fn read_until_ready(
        &mut self,
        listing: &mut FetchPartitionList,
        progress: &mut FetchResponseProgress,
        begun: Instant,
        wait: Duration,
    ) {
        let mut timeout = pin!(tokio::time::sleep_until(begun + wait));
        let mut drained = pin!(self.app.drain.clone().begun());
        let mut is_over = wait.is_zero() || listing.is_empty();
        loop {
            let policy = self.permissions.generation();
            listing.check_policy(policy);
            self.read_due(listing, progress).await;
            // If the access policy has changed since the records were read, check the client's permissions again before
            // sending them.
            if policy != self.permissions.generation() {
                continue;
            }
            if is_over || progress.is_ready() || Instant::now() >= begun + wait {
                return;
            }
            progress.release_unused_memory(&self.responses);
            tokio::select! {
                biased;
                () = poll_fn(|cx| listing.changes.poll_marked(cx)) => {}
                () = self.permissions.wait_for_change() => listing.mark_all_due(),
                () = &mut timeout => is_over = true,
                () = &mut drained => is_over = true,
            }
            // A client can renew its token only after this response, so the wait ends without an error.
            if self.auth.has_expired_token() && policy == self.permissions.generation() {
                return;
            }
        }
    }
}
