//! Records when files were closed whose timestamps are missing or in the future. Retention counts their age from then,
//! because one such file would otherwise keep all later ones. The times are saved in a replica's file `closed`.

use bytes::{Buf, BufMut};
use duramen_log::cold::is_older;
use duramen_log::disk::Disk;
use duramen_log::{LogError, stable};
use duramen_model::{Offset, Timestamp};
use std::path::Path;
use std::time::Duration;

const NAME: &str = "closed";
const MAGIC: [u8; 4] = *b"DCLO";
const VERSION: u32 = 1;
const MARK_BYTES: usize = 16;
/// Producers' clocks are often a little ahead. Up to this much is not worth a disk write.
const AHEAD_MS_MIN: i64 = 60_000;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClosingTimes {
    /// Records below this offset may have been stored before the upgrade to protocol 17. They expire only by their
    /// timestamps, because an upgrade must not delete anything sooner.
    exempt_before: Offset,
    /// Each mark states that all records below an offset were stored by a time. The offsets ascend.
    marks: Vec<(Offset, Timestamp)>,
}

impl ClosingTimes {
    pub fn new(exempt_before: Offset) -> Self {
        Self { exempt_before, marks: Vec::new() }
    }

    /// Adds a mark if one of the closed `files`, given by end offset and newest timestamp, needs one. The marks below
    /// the partition's `start` are dropped on that occasion.
    pub fn note(&mut self, files: &[(Offset, Timestamp)], start: Offset, now: Timestamp) {
        let credible = 0..=now.0.saturating_add(AHEAD_MS_MIN);
        let unusable = files.iter().filter(|(_, newest)| !credible.contains(&newest.0));
        let marked = self.marks.last().map_or(self.exempt_before, |(end, _)| *end);
        if let Some(end) = unusable.map(|(end, _)| *end).max().filter(|end| *end > marked) {
            self.marks.retain(|(end, _)| *end > start);
            self.marks.push((end, now));
        }
    }

    /// Returns the offset below which the records of a partition that begins at `start` are older than `age_max`.
    pub fn expired_before(
        &self,
        start: Offset,
        age_max: Option<Duration>,
        now: Timestamp,
    ) -> Offset {
        let Some(age_max) = age_max.filter(|_| start >= self.exempt_before) else {
            return Offset(0);
        };
        let expired = self.marks.iter().rfind(|(_, at)| is_older(*at, age_max, now));
        expired.map_or(Offset(0), |(end, _)| *end)
    }

    /// Reads the times of the replica in `directory`, if it has saved any. Blocks.
    pub fn read(disk: &dyn Disk, directory: &Path) -> Result<Option<Self>, LogError> {
        stable::read_optional(disk, &directory.join(NAME), MAGIC, VERSION, |_, mut content| {
            if content.len() % MARK_BYTES != size_of::<u64>() {
                return Err("its length is wrong".into());
            }
            let mut times = Self::new(Offset(content.get_u64()));
            while content.has_remaining() {
                times.marks.push((Offset(content.get_u64()), Timestamp(content.get_i64())));
            }
            Ok(times)
        })
    }

    /// Saves the times durably. Blocks.
    pub fn save(&self, disk: &dyn Disk, directory: &Path) -> Result<(), LogError> {
        let mut content = Vec::new();
        content.put_u64(self.exempt_before.0);
        for (end, at) in &self.marks {
            content.put_u64(end.0);
            content.put_i64(at.0);
        }
        stable::write(disk, &directory.join(NAME), MAGIC, VERSION, &content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_log::disk::SimDisk;
    use proptest::prelude::*;

    const HOUR: Option<Duration> = Some(Duration::from_secs(3_600));

    fn hours(count: i64) -> Timestamp {
        Timestamp(count * 3_600_000)
    }

    #[test]
    fn only_files_without_a_credible_timestamp_expire_by_their_closing_time() {
        let mut times = ClosingTimes::default();
        let files = [(Offset(10), hours(999)), (Offset(20), Timestamp(-1)), (Offset(30), hours(1))];
        for count in 1..=3 {
            times.note(&files[..count], Offset(0), hours(count as i64));
        }
        let expired = [1, 2, 3, 9].map(|now| times.expired_before(Offset(0), HOUR, hours(now)).0);
        assert_eq!(expired, [0, 10, 20, 20]);
    }

    #[test]
    fn records_from_before_the_upgrade_do_not_expire_by_a_closing_time() {
        let mut times = ClosingTimes::new(Offset(5));
        times.note(&[(Offset(10), hours(999))], Offset(0), hours(1));
        assert_eq!(
            [4, 5].map(|start| times.expired_before(Offset(start), HOUR, hours(9)).0),
            [0, 10]
        );
    }

    proptest! {
        #[test]
        fn any_content_is_rejected_or_saved_again_unchanged(content: Vec<u8>) {
            let disk = SimDisk::new();
            let directory = Path::new("/replica");
            let path = directory.join(NAME);
            disk.create_dir_all(directory).unwrap();
            stable::write(&disk, &path, MAGIC, VERSION, &content).unwrap();
            let read = ClosingTimes::read(&disk, directory);
            prop_assert_eq!(read.is_ok(), content.len() % 16 == 8);
            if let Ok(Some(times)) = read {
                times.save(&disk, directory).unwrap();
                prop_assert_eq!(stable::read(&disk, &path, MAGIC, VERSION).unwrap().1, content);
            }
        }
    }
}
