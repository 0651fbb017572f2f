//! `duramen queue enqueue` without a message argument, where each line of standard input is a message. Lines are sent
//! as soon as the input pauses. After a signal, the lines that were already read are still sent.

use super::warn;
use crate::produce::LineSplitter;
use bytes::Bytes;
use duramen_api::queue::REQUEST_BYTES_MAX;
use duramen_client::ClusterClient;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_commands::queue::{print_message_count, send_change_with};
use duramen_commands::support::admin::ClusterCommonArgs;
use duramen_commands::{Failure, FailureClass, block_on};
use duramen_ops::signals::StopSignal;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use tokio::net::unix::pipe;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, mpsc};

/// The maximum number of lines per request.
const LINES_PER_REQUEST: usize = 1_000;
/// The maximum number of bytes per request, unless a single line is longer.
const BYTES_PER_REQUEST: usize = 1 << 20;
/// The number of bytes read at once.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The maximum number of input buffers that have been read but not yet sent.
const PIECES_WAITING_MAX: usize = 16;

type StdinChunkReceiver = mpsc::Receiver<io::Result<Vec<u8>>>;

/// Enqueues one message per line of standard input. The line is the payload, and all other fields come from `template`.
pub(super) fn enqueue(
    common: &ClusterCommonArgs,
    namespace: String,
    template: pb::QueueMessage,
) -> Result<(), Failure> {
    let added = block_on(async {
        if is_input_empty().await {
            return Ok(0);
        }
        // Connect before reading, so that nothing is consumed from a pipe if no node is reachable.
        let cluster = common.cluster.connect(None).await?;
        let mut sender =
            LineEnqueuer { cluster, namespace, template, lines: 0, added: 0, is_sending: false };
        let outcome = sender.send_until_signal().await;
        outcome.map(|()| sender.added).map_err(|failure| sender.with_resume_advice(failure))
    })?;
    print_message_count(common, added, "enqueued")
}

struct LineEnqueuer {
    cluster: ClusterClient,
    namespace: String,
    template: pb::QueueMessage,
    /// The number of lines that the node has acknowledged.
    lines: u64,
    /// The number of lines that were added to the queue. Lines deduplicated by their unique key are not counted.
    added: u64,
    /// Whether the latest enqueue request is still in flight or has failed.
    is_sending: bool,
}

impl LineEnqueuer {
    /// Sends all input lines. After a first SIGINT or SIGTERM, it stops reading but still sends the lines already read.
    /// After a second signal, it returns without waiting for the node.
    async fn send_until_signal(&mut self) -> Result<(), Failure> {
        let listen =
            |kind| signal(kind).map_err(|error| Failure::io("cannot listen for signals", &error));
        let mut interrupt = listen(SignalKind::interrupt())?;
        let mut terminate = listen(SignalKind::terminate())?;
        let stop = Notify::new();
        let mut stopped = None;
        let mut sending = pin!(self.send_all(spawn_stdin_reader()?, &stop));
        let ended =
            |signal| Failure::new(FailureClass::Signal(signal), format!("stopped by {signal}"));
        loop {
            let signal = tokio::select! {
                biased;
                _ = interrupt.recv() => StopSignal::Interrupt,
                _ = terminate.recv() => StopSignal::Terminate,
                sent = &mut sending => return sent.and(stopped.map(ended).map_or(Ok(()), Err)),
            };
            if stopped.replace(signal).is_some() {
                return Err(ended(signal));
            }
            stop.notify_one();
        }
    }

    async fn send_all(
        &mut self,
        mut pieces: StdinChunkReceiver,
        stop: &Notify,
    ) -> Result<(), Failure> {
        let mut splitter = LineSplitter::default();
        let mut is_stopped = false;
        loop {
            let mut read = Vec::new();
            let mut lines = Vec::new();
            tokio::select! {
                biased;
                () = stop.notified() => {
                    is_stopped = true;
                    pieces.close();
                    continue;
                }
                _ = pieces.recv_many(&mut read, PIECES_WAITING_MAX) => {}
            }
            let mut take = |line: &[u8]| {
                lines.push(Bytes::copy_from_slice(line.strip_suffix(b"\r").unwrap_or(line)));
                Ok(())
            };
            let is_end = read.is_empty();
            let mut outcome =
                read.into_iter().try_for_each(|piece| splitter.split(&piece?, &mut take));
            // After a signal, the bytes after the last newline are an incomplete line, and are not sent.
            if is_end && !is_stopped {
                outcome = splitter.finish(&mut take);
            }
            self.send(&lines).await?;
            outcome
                .map_err(|error: io::Error| Failure::io("cannot read standard input", &error))?;
            if is_end {
                return Ok(());
            }
            if splitter.unfinished_bytes() > REQUEST_BYTES_MAX + "\r".len() {
                return Err(self.too_long());
            }
        }
    }

    async fn send(&mut self, mut lines: &[Bytes]) -> Result<(), Failure> {
        while let Some(first) = lines.first() {
            if first.len() > REQUEST_BYTES_MAX {
                return Err(self.too_long());
            }
            let mut bytes = 0;
            let fitting = lines.iter().take(LINES_PER_REQUEST).take_while(|line| {
                bytes += line.len();
                bytes <= BYTES_PER_REQUEST
            });
            let (now, later) = lines.split_at(fitting.count().max(1));
            let message =
                |line: &Bytes| pb::QueueMessage { payload: line.clone(), ..self.template.clone() };
            let messages = now.iter().map(message).collect();
            let request = pb::EnqueueRequest { namespace: self.namespace.clone(), messages };
            self.is_sending = true;
            let done =
                send_change_with(&self.cluster, async |queue| queue.enqueue(request.clone()).await);
            let done = done.await?;
            self.is_sending = false;
            // Print only the first request's warnings. All lines have the same delay and TTL, so later requests would
            // repeat them.
            if self.lines == 0 {
                warn(&done.warnings);
            }
            self.lines += now.len() as u64;
            self.added += done.messages.iter().filter(|message| !message.existed).count() as u64;
            lines = later;
        }
        Ok(())
    }

    fn too_long(&self) -> Failure {
        let error = format!("line {} has more than {REQUEST_BYTES_MAX} bytes", self.lines + 1);
        Failure::new(FailureClass::BadInput, error)
            .advice("keep large data elsewhere, and enqueue its name")
    }

    /// Extends a failure with the number of enqueued lines and with advice on how to resume.
    fn with_resume_advice(&self, failure: Failure) -> Failure {
        let is_unknown = self.is_sending
            && !matches!(failure.class, FailureClass::BadInput | FailureClass::Permission);
        if self.lines == 0 && self.is_sending && !is_unknown {
            return failure;
        }
        let more = if is_unknown { "; later ones were sent, and may be stored" } else { "" };
        let place = format!("lines enqueued: {}{more}", self.lines);
        let next = format!("continue with line {} of the input", self.lines + 1);
        let cause = failure.cause.map_or(place.clone(), |cause| format!("{cause}\n{place}"));
        let advice = failure.advice.map_or(next.clone(), |advice| format!("{advice}\nthen {next}"));
        Failure { cause: Some(cause), advice: Some(advice), ..failure }
    }
}

/// Returns whether standard input is empty, or `false` if that cannot be determined. Waits until the input has data or
/// is closed, but consumes nothing.
async fn is_input_empty() -> bool {
    let Ok(input) = io::stdin().as_fd().try_clone_to_owned().map(File::from) else { return false };
    if let Ok(read) = (&input).stream_position().and_then(|at| input.read_at(&mut [0], at)) {
        return read == 0;
    }
    // The input is a pipe, a socket or a terminal. It can stay in blocking mode, because nothing is read here.
    let Ok(input) = pipe::Receiver::from_file_unchecked(input) else { return false };
    input.readable().await.is_ok() && matches!(rustix::io::ioctl_fionread(&input), Ok(0))
}

/// Starts a thread that reads standard input. A read error is the last item in the channel.
fn spawn_stdin_reader() -> Result<StdinChunkReceiver, Failure> {
    let (sender, pieces) = mpsc::channel(PIECES_WAITING_MAX);
    let reading = move || {
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        loop {
            let piece = match io::stdin().read(&mut buffer) {
                Ok(0) => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                read => read.map(|length| buffer[..length].to_vec()),
            };
            let has_failed = piece.is_err();
            if sender.blocking_send(piece).is_err() || has_failed {
                return;
            }
        }
    };
    let started = std::thread::Builder::new().name("reader".into()).spawn(reading);
    started.map(|_| pieces).map_err(|error| Failure::io("cannot start a thread", &error))
}
