//! Changes the limits of a log while it is open.

use super::commit_log::Log;
use super::error::LogError;
use super::options::LogOptions;

impl Log {
    /// Applies the frame, segment and retention limits in `options` to the open log. They also affect the active
    /// segment, just as if the log had been reopened. Needs no free disk space, but may block to remove a file.
    ///
    /// Unlike [`Log::open`], this accepts a frame limit above the size of a segment: such a frame gets a segment of its
    /// own. `early_roll_bytes` is the size at which new segments are closed for the sake of retention, if any.
    pub fn reconfigure(
        &mut self,
        options: &LogOptions,
        early_roll_bytes: Option<u64>,
    ) -> Result<(), LogError> {
        let spare_bytes = self.next_bytes_max();
        self.options.frame_bytes_max = options.frame_bytes_max;
        self.options.segment_bytes_max = options.segment_bytes_max;
        self.options.segment_age_max = options.segment_age_max;
        self.options.retention_bytes_max = options.retention_bytes_max;
        self.options.retention_age_max = options.retention_age_max;
        match early_roll_bytes {
            Some(bytes) => self.roll_early(bytes),
            None => self.view.early_roll.store(None),
        }
        if self.next_bytes_max() < spare_bytes {
            self.drop_spare()?;
        }
        Ok(())
    }
}
