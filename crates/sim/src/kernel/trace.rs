//! Hashes each system call's time, thread, result and written bytes. Comparing the hashes shows whether two simulation
//! runs were identical.

use super::fatal;
use super::threads::ThreadId;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::time::Duration;

pub(crate) struct SyscallTrace {
    hash: u64,
    calls: u64,
    /// The trace file. It is opened in every run, so that traced and untraced runs have the same descriptors and heap.
    file: BufWriter<File>,
    is_written: bool,
}

impl SyscallTrace {
    #[allow(clippy::disallowed_methods, reason = "the trace is a real file")]
    pub(super) fn new(is_written: bool) -> Self {
        let file = BufWriter::new(expect_written(File::create(crate::TRACE_FILE)));
        Self { hash: 0, calls: 0, file, is_written }
    }

    pub(super) fn record_call(
        &mut self,
        now: Duration,
        thread: ThreadId,
        number: i64,
        result: i64,
    ) {
        self.calls += 1;
        for value in [now.as_nanos() as u64, thread.0 as u64, number as u64, result as u64] {
            self.mix(value);
        }
        if self.is_written {
            let file = &mut self.file;
            let thread = thread.0;
            let hash = self.hash;
            expect_written(writeln!(
                file,
                "{now:?} thread {thread} call {number} = {result} {hash:016x}"
            ));
        }
    }

    pub(super) fn record_bytes(&mut self, bytes: &[u8]) {
        self.mix(crc32c::crc32c(bytes).into());
    }

    /// Flushes the trace file, and returns the hash of the trace and the number of system calls in it.
    pub(crate) fn finish(&mut self) -> (u64, u64) {
        expect_written(self.file.flush());
        (self.hash, self.calls)
    }

    fn mix(&mut self, value: u64) {
        self.hash = (self.hash ^ value).wrapping_mul(0x100_0000_01B3).rotate_left(23);
    }
}

fn expect_written<T>(outcome: std::io::Result<T>) -> T {
    outcome.unwrap_or_else(|error| fatal(&format!("cannot write the trace: {error}")))
}
