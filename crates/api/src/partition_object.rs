//! [`Partition`], a type-erased wrapper around any implementation of [`PartitionApi`].

use super::append::AppendRequest;
use super::current_topic::{FreshOrStaleTopicMetadata, FreshlyResolvedTopic};
use super::keys::{KeyValueRequestError, KeyWriteOutcome, KeyWriteRequest};
use super::partition::{
    Chunk, Isolation, Page, PartitionApi, PartitionStatus, PendingAck, ProduceError, ReadError,
    ReadableEnds, RecordFault,
};
use super::producers::{Marker, OpenTransaction, ProducerState};
use super::readers::Reader;
use super::tiering::TieringStatus;
use bytes::Bytes;
use duramen_model::{Offset, Record, Term, Timestamp};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tokio::sync::watch;

/// A partition, as front ends and services hold it. Cheap to clone.
///
/// Each method of [`PartitionApi`] costs one dynamic call, and each read also allocates a boxed future. These costs
/// arise once per request or batch, never per record.
#[derive(Clone)]
pub struct Partition(Arc<dyn DynPartition>);

impl Partition {
    /// Wraps an implementation of `PartitionApi`. This allocates, so on a hot path, wrap once and clone the result.
    pub fn new(partition: impl PartitionApi) -> Self {
        Self(Arc::new(partition))
    }
}

impl std::fmt::Debug for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Partition").finish_non_exhaustive()
    }
}

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type KeysResult = Result<Vec<Option<(Offset, Record)>>, KeyValueRequestError>;

/// Generates the trait `DynPartition` from the listed methods of [`PartitionApi`], and the methods of [`Partition`]
/// that delegate to the wrapped implementation through that trait. `read_keys` is written by hand instead of being
/// listed, because its future also borrows an argument.
macro_rules! forward_methods {
    (
        immediate { $(fn $name:ident(&self $(, $arg:ident: $ty:ty)*) $(-> $result:ty)?;)* }
        futures { $(fn $async_name:ident(&self $(, $async_arg:ident: $async_ty:ty)*) -> $output:ty;)* }
    ) => {
        /// [`PartitionApi`] in a form that allows trait objects: without `Clone`, and with boxed futures.
        trait DynPartition: Send + Sync {
            $(fn $name(&self $(, $arg: $ty)*) $(-> $result)?;)*

            $(fn $async_name(&self $(, $async_arg: $async_ty)*) -> BoxFuture<'_, $output>;)*

            fn read_keys<'a>(
                &'a self,
                keys: &'a [Bytes],
                topic: FreshOrStaleTopicMetadata,
                turns: &'a Semaphore,
            ) -> BoxFuture<'a, KeysResult>;
        }

        impl<P: PartitionApi> DynPartition for P {
            $(fn $name(&self $(, $arg: $ty)*) $(-> $result)? {
                PartitionApi::$name(self $(, $arg)*)
            })*

            $(fn $async_name(&self $(, $async_arg: $async_ty)*) -> BoxFuture<'_, $output> {
                Box::pin(PartitionApi::$async_name(self $(, $async_arg)*))
            })*

            fn read_keys<'a>(
                &'a self,
                keys: &'a [Bytes],
                topic: FreshOrStaleTopicMetadata,
                turns: &'a Semaphore,
            ) -> BoxFuture<'a, KeysResult> {
                Box::pin(PartitionApi::read_keys(self, keys, topic, turns))
            }
        }

        #[deny(clippy::missing_trait_methods)]
        impl PartitionApi for Partition {
            $(fn $name(&self $(, $arg: $ty)*) $(-> $result)? {
                DynPartition::$name(&*self.0 $(, $arg)*)
            })*

            $(async fn $async_name(&self $(, $async_arg: $async_ty)*) -> $output {
                DynPartition::$async_name(&*self.0 $(, $async_arg)*).await
            })*

            async fn read_keys(&self, keys: &[Bytes], topic: FreshOrStaleTopicMetadata, turns: &Semaphore) -> KeysResult {
                DynPartition::read_keys(&*self.0, keys, topic, turns).await
            }
        }
    };
}

forward_methods! {
    immediate {
        fn propose_records(&self, records: Vec<Record>) -> Result<PendingAck, ProduceError>;
        fn propose_in_term(
            &self, records: Vec<Record>, term: Term, base_offset: Offset
        ) -> Result<PendingAck, ProduceError>;
        fn propose_batches(&self, raw: Bytes) -> Result<PendingAck, ProduceError>;
        fn propose_resumed(&self, raw: Bytes) -> Result<PendingAck, ProduceError>;
        fn propose_transactional(
            &self, raw: Bytes, number: Option<u32>, may_resume: bool
        ) -> Result<PendingAck, ProduceError>;
        fn propose_append(&self, request: AppendRequest) -> Result<PendingAck, ProduceError>;
        fn propose_marker(&self, marker: Marker) -> Result<PendingAck, ProduceError>;
        fn has_open_transaction(&self, producer_id: i64, epoch: i16) -> bool;
        fn open_transactions(&self) -> Vec<OpenTransaction>;
        fn follows_log(&self) -> bool;
        fn transactions_to_report(&self) -> Vec<OpenTransaction>;
        fn readable(&self) -> Result<(), ReadError>;
        fn start_offset(&self) -> Offset;
        fn known_start(&self) -> Result<Offset, ReadError>;
        fn tiering(&self) -> Option<TieringStatus>;
        fn may_have_holes(&self) -> bool;
        fn disk_start(&self) -> Option<Offset>;
        fn high_watermark(&self) -> Offset;
        fn stable_offset(&self) -> Offset;
        fn ends(&self) -> ReadableEnds;
        fn written_end(&self) -> Offset;
        fn watch(&self) -> watch::Receiver<Offset>;
        fn describe(&self) -> PartitionStatus;
        fn is_follower(&self) -> bool;
        fn sets_timestamps(&self) -> bool;
        fn faults_in(&self, raw: &Bytes) -> Vec<RecordFault>;
        fn leads(&self) -> Option<Term>;
        fn release_before(&self, offset: Offset);
        fn service_failed(&self, reason: Option<&str>);
        fn reader(&self, peer: Option<SocketAddr>, next: Offset) -> Option<Reader>;
    }
    futures {
        fn producers(&self) -> Result<Vec<ProducerState>, ReadError>;
        fn read_batches(&self, from: Offset, max_bytes: usize) -> Result<Chunk, ReadError>;
        fn read_isolated(
            &self, from: Offset, max_bytes: usize, isolation: Isolation
        ) -> Result<Chunk, ReadError>;
        fn read_or_load(
            &self, from: Offset, max_bytes: usize, isolation: Isolation
        ) -> Result<Option<Chunk>, ReadError>;
        fn read_records(
            &self, from: Offset, max_records: usize, max_bytes: usize
        ) -> Result<Vec<(Offset, Record)>, ReadError>;
        fn read_page(
            &self, from: Offset, max_records: usize, max_bytes: usize
        ) -> Result<Page, ReadError>;
        fn write_key(&self, write: KeyWriteRequest, topic: FreshlyResolvedTopic) -> Result<KeyWriteOutcome, KeyValueRequestError>;
        fn find_time(&self, at: Timestamp) -> Result<Offset, ReadError>;
        fn until_deferred_commits_arrive(&self) -> ();
        fn read_index(&self) -> Result<Offset, ReadError>;
    }
}
