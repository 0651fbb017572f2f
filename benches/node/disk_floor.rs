//! The disk baseline: a loop that writes some bytes and syncs them, without a server, a log or another thread.

use duramen_data_commands::bench::{BenchError, load};
use duramen_model::{Clock, SystemClock};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// The contents of the file before the measured writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FilePreallocationMode {
    /// The file is empty, and grows with every write.
    Append,
    /// The file is filled with zeros, which have been synced.
    Zeroed,
    /// The file holds other data, and each block has been written twice.
    Written,
}

impl FilePreallocationMode {
    pub const ALL: [Self; 3] = [Self::Append, Self::Zeroed, Self::Written];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Zeroed => "zeroed",
            Self::Written => "written",
        }
    }
}

/// The measured flush rate and latency of the disk.
#[derive(Debug, Clone, Copy)]
pub struct DiskFlushBaseline {
    pub flushes_per_second: f64,
    pub p50_us: f64,
}

/// The maximum size of the test file. When the writes reach the end of the file, they start again at the beginning. The
/// time to prepare the file is not measured.
const FILE_BYTES_MAX: u64 = 128 << 20;

/// Repeatedly writes and syncs `bytes` bytes for the duration `time`, blocking the current thread.
pub fn measure(
    directory: &Path,
    file_state: FilePreallocationMode,
    bytes: usize,
    time: Duration,
) -> Result<DiskFlushBaseline, BenchError> {
    let failed = || BenchError::io(format!("cannot write in {}", directory.display()));
    let block = vec![0xA5; bytes];
    // Size the file for 4096 flushes, so that it is quick to prepare when writes are small.
    let file_bytes = (bytes as u64 * 4096).clamp(1 << 20, FILE_BYTES_MAX).max(bytes as u64);
    let clock = SystemClock::new();
    let mut latency = load::histogram();
    let mut file = prepare(directory, file_state, file_bytes).map_err(failed())?;
    let mut position = 0;
    let mut spent = Duration::ZERO;
    while spent < time {
        if position + bytes as u64 > file_bytes {
            position = 0;
            if file_state != FilePreallocationMode::Written {
                file = prepare(directory, file_state, file_bytes).map_err(failed())?;
            }
        }
        let started_at = clock.monotonic();
        file.write_all_at(&block, position).map_err(failed())?;
        file.sync_data().map_err(failed())?;
        let took = clock.monotonic() - started_at;
        position += bytes as u64;
        spent += took;
        latency.saturating_record(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }
    let flushes_per_second = latency.len() as f64 / spent.as_secs_f64();
    Ok(DiskFlushBaseline {
        flushes_per_second,
        p50_us: latency.value_at_quantile(0.5) as f64 / 1e3,
    })
}

fn prepare(
    directory: &Path,
    file_state: FilePreallocationMode,
    file_bytes: u64,
) -> std::io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;
    let rounds: &[u8] = match file_state {
        FilePreallocationMode::Append => &[],
        FilePreallocationMode::Zeroed => &[0],
        FilePreallocationMode::Written => &[0, 0x5A],
    };
    for fill in rounds {
        let block = vec![*fill; 1 << 20];
        let mut position = 0;
        while position < file_bytes {
            let part = (file_bytes - position).min(block.len() as u64);
            file.write_all_at(&block[..part as usize], position)?;
            position += part;
        }
        file.sync_all()?;
    }
    file.sync_all()?;
    Ok(file)
}
