//! Keeps the error of a wrong clock across restarts, in the file `CLOCK`. After a restart of all nodes, a right and a
//! wrong clock could otherwise not agree on the time while the third node is down.

use duramen_log::stable;
use duramen_model::with_causes;
use duramen_runtime::replicas::partition::SharedReplicaDeps;
use duramen_runtime::tree::task;
use slog::{Logger, warn};
use std::sync::Arc;
use std::time::Duration;

const NAME: &str = "CLOCK";
const MAGIC: [u8; 4] = *b"DCLK";
const VERSION: u32 = 1;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Returns the saved error in milliseconds. It is zero if the file is missing or damaged. Blocks.
pub(crate) fn read(context: &SharedReplicaDeps) -> i64 {
    let path = context.settings.data_dir.join(NAME);
    let saved = stable::read_optional(&*context.disk, &path, MAGIC, VERSION, |_, content| {
        content.try_into().map(i64::from_be_bytes).map_err(|_| "its length is wrong".into())
    });
    match saved {
        Ok(error_ms) => error_ms.unwrap_or(0),
        Err(error) => {
            warn!(context.logger, "the clock's saved error is ignored"; "error" => with_causes(&error));
            0
        }
    }
}

/// Saves the error whenever it changes. A node whose clock has always been right writes nothing.
pub(super) async fn keep_saved(context: &SharedReplicaDeps, logger: &Logger) {
    let reader = context.clone();
    let mut saved_ms = task::blocking(move || read(&reader)).await;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Some(error_ms) = context.live.time.changed_error_ms(saved_ms) else {
            continue;
        };
        let disk = Arc::clone(&context.disk);
        let path = context.settings.data_dir.join(NAME);
        let write = move || stable::write(&*disk, &path, MAGIC, VERSION, &error_ms.to_be_bytes());
        match task::blocking(write).await {
            Ok(()) => saved_ms = error_ms,
            Err(error) => {
                warn!(logger, "the clock's error is not saved"; "error" => with_causes(&error));
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
