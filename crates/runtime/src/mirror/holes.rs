//! Carries a mirror across holes in its source's offsets, which compaction, tiering, retention and recoveries leave.
//!
//! A log assigns consecutive offsets, but cold files may have holes. So the mirror writes its own committed records and
//! the source's next ones as cold files, and then resets its log to their end, as a follower does with a snapshot. The
//! files count only from the reset on, so a crash before it changes nothing.

use super::copy::SOURCE_TIMEOUT;
use super::{MirrorError, TopicMirrorTask, blocking};
use crate::replicas::partition::SharedReplicaDeps;
use bytes::Bytes;
use duramen_actors::handle::PartitionHandle;
use duramen_api::partition::PartitionApi;
use duramen_client::{ClusterClient, Consistency, FetchOptions, Position, Target};
use duramen_log::cold::{ColdFile, ColdFileEncoder, ColdFileStore, ColdList};
use duramen_log::producers::{self, ProducerTable};
use duramen_log::{Log, LogError, LogOptions, ResetTo, batch};
use duramen_model::{Offset, Term, Timestamp};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

/// The target size of a cold file. Each partition builds one in memory.
const FILE_BYTES: u64 = 8 << 20;
/// The number of files after which the source's records are made readable, even if more holes follow.
const FETCHED_FILES_MAX: usize = 128;
const READ_BYTES: usize = 1 << 20;

/// Moves the local partition `here` beyond the hole at its end, and restarts it. No append may be in flight.
pub(super) async fn cross(
    mirror: &TopicMirrorTask,
    here: &PartitionHandle,
    client: &ClusterClient,
    target: &Target,
    source_start: Offset,
) -> Result<(), MirrorError> {
    let mut snapshot = MirrorSnapshot::begin(&mirror.context, here)?;
    let hole = here.high_watermark();
    // Open transactions are fetched again, because the hole may have taken their markers.
    snapshot.add_local(here, source_start.max(here.stable_offset()).min(hole)).await?;
    snapshot.offsets.end = snapshot.offsets.end.max(source_start);
    snapshot.add_fetched(here, client, target, hole).await?;
    snapshot.finish().await?;
    let install = move |directory: &Path| snapshot.install(directory);
    let installed = mirror.partitions.while_stopped(&mirror.plan.topic, target.partition, install);
    let installed = installed.await.map_err(MirrorError::transient)?;
    installed.unwrap_or(Ok(())).map_err(MirrorError::transient)
}

/// The cold files that will replace a partition's log.
struct MirrorSnapshot {
    context: SharedReplicaDeps,
    store: Arc<ColdFileStore>,
    term: Term,
    /// The offsets that have been copied. They follow the partition's existing cold files.
    offsets: Range<Offset>,
    files: Vec<ColdFile>,
    open_file: ColdFileEncoder,
    /// The timestamp of the last batch.
    last_time: Option<Timestamp>,
}

impl MirrorSnapshot {
    fn begin(context: &SharedReplicaDeps, here: &PartitionHandle) -> Result<Self, MirrorError> {
        let published = here.published();
        let (Some(store), Some(log), Some(term)) =
            (published.history().store(), published.view(), here.leads())
        else {
            return Err(MirrorError::Transient("the local partition is restarting".into()));
        };
        let start = store.view().end().max(log.start());
        Ok(Self {
            context: context.clone(),
            store,
            term,
            offsets: start..start,
            files: Vec::new(),
            open_file: ColdFileEncoder::new(start, 0),
            last_time: None,
        })
    }

    /// Adds the committed records that the local log has before `end`.
    async fn add_local(&mut self, here: &PartitionHandle, end: Offset) -> Result<(), MirrorError> {
        let open = here.open_transactions();
        let open: Vec<_> = open.iter().map(|it| (it.producer_id, it.first_offset)).collect();
        while self.offsets.end < end {
            let chunk = here.read_at_cut(self.offsets.end, end, &open, READ_BYTES).await;
            let chunk = chunk.map_err(MirrorError::transient)?;
            self.add(&chunk.batches, chunk.next).await?;
            // Reads from the page cache never wait, so yield to the other tasks on this thread.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Adds the source's committed records. Fails unless they lead beyond the offset `hole`.
    async fn add_fetched(
        &mut self,
        here: &PartitionHandle,
        client: &ClusterClient,
        target: &Target,
        hole: Offset,
    ) -> Result<(), MirrorError> {
        let options = FetchOptions {
            position: Position::Offset(self.offsets.end),
            chunk_bytes_max: READ_BYTES as u32,
            records_max: None,
            follow: false,
            consistency: Consistency::Committed,
        };
        let mut chunks = client.fetch(target, options, SOURCE_TIMEOUT).await?;
        let files_max = self.files.len() + FETCHED_FILES_MAX;
        while self.offsets.end <= hole || self.files.len() < files_max {
            match chunks.next().await {
                Ok(Some(chunk)) if (self.offsets.end..chunk.next).contains(&hole) => {
                    let before = batch::batches(&chunk.batches)
                        .map_while(Result::ok)
                        .take_while(|(header, _)| header.base_offset < hole);
                    let split: usize = before.map(|(header, _)| header.length_bytes).sum();
                    self.add(&chunk.batches.slice(..split), hole).await?;
                    // The mirror may have the only copy of the last records before the hole.
                    self.offsets.end = self.open_file.next();
                    self.add_local(here, hole).await?;
                    self.add(&chunk.batches.slice(split..), chunk.next).await?;
                }
                Ok(Some(chunk)) => self.add(&chunk.batches, chunk.next).await?,
                _ if self.offsets.end > hole => break,
                Ok(None) => {
                    let reason =
                        format!("the source has nothing committed after offset {hole} yet");
                    return Err(MirrorError::Transient(reason));
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Adds the batches of a read that continues at `next`.
    async fn add(&mut self, batches: &Bytes, next: Offset) -> Result<(), MirrorError> {
        for parsed in batch::batches(batches) {
            let mut batch = parsed.map_err(MirrorError::transient)?.1.to_vec();
            let header = batch::verify_crc(&batch).map_err(MirrorError::transient)?;
            // Kafka's clients would ignore this mirror after seeing the source's higher leader epoch.
            batch::stamp(&mut batch, header.base_offset, self.term.0 as u32);
            self.open_file.push(&batch).map_err(MirrorError::transient)?;
            self.last_time = Some(header.newest());
        }
        self.offsets.end = self.offsets.end.max(next).max(self.open_file.next());
        if self.open_file.bytes() >= FILE_BYTES {
            self.write_open_file().await?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<(), MirrorError> {
        if self.open_file.next() < self.offsets.end {
            let time = self.last_time.unwrap_or_else(|| self.context.clock.wall());
            let pushed = self.open_file.push_end_marker(self.offsets.end, self.term, time);
            pushed.map_err(MirrorError::transient)?;
        }
        self.write_open_file().await
    }

    async fn write_open_file(&mut self) -> Result<(), MirrorError> {
        let end = self.open_file.next();
        let full = std::mem::replace(&mut self.open_file, ColdFileEncoder::new(end, 0));
        let Some((file, bytes)) = full.finish(end, self.context.clock.wall()) else {
            return Ok(());
        };
        let store = Arc::clone(&self.store);
        let reserve_bytes = self.context.settings.log.reserve_free_bytes.bytes();
        let written = blocking(move || {
            let mut incoming = store.receive(&file)?;
            // An earlier attempt may have written some or all of the same file.
            if !incoming.is_complete() {
                let rest = &bytes[incoming.position_bytes() as usize..];
                incoming.write(rest, reserve_bytes)?;
            }
            incoming.finish()
        });
        written.await.map_err(MirrorError::transient)?;
        self.files.push(file);
        Ok(())
    }

    /// Resets the closed log in `directory` to this snapshot. Blocks on disk I/O.
    fn install(self, directory: &Path) -> Result<(), LogError> {
        let Self { context: SharedReplicaDeps { disk, clock, .. }, store, offsets, files, .. } =
            self;
        let options = LogOptions::for_stored_log();
        let (mut log, _) = Log::open(Arc::clone(&disk), clock, directory, options, &mut |_, _| ())?;
        let mut list = ColdList::load(&*disk, directory)?;
        if list.is_empty() {
            list.remove_before(offsets.start);
        }
        list.files.extend(files);
        list.end = offsets.end;
        store.save_ahead(&list)?;
        let index = log.last_index();
        let term = log.last_term();
        producers::save_ahead(&*disk, directory, index, &ProducerTable::default())?;
        log.reset(ResetTo { index, term, offset: offsets.end })?;
        log.close()
    }
}
