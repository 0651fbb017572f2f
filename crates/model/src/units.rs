//! Formats durations and sizes as rounded, human-readable text. The results are not meant to be parsed.

use std::time::Duration;

/// Formats a duration in a suitable unit: `850 ns`, `12 µs`, `1.24 ms`, `103 ms`, `3.1 s`, `2m 10s`, `3h 05m`, `2d 04h`.
pub fn format_duration(time: Duration) -> String {
    match (time.as_secs(), time.subsec_nanos()) {
        (0, ns @ 0..1_000) => format!("{ns} ns"),
        (0, ns @ 1_000..1_000_000) => format!("{} µs", ns / 1_000),
        (0, ns @ 1_000_000..10_000_000) => format!("{:.2} ms", f64::from(ns) / 1e6),
        (0, ns) => format!("{} ms", ns / 1_000_000),
        (1..60, _) => format!("{:.1} s", time.as_secs_f64()),
        (s @ 60..3_600, _) => format!("{}m {:02}s", s / 60, s % 60),
        (s @ 3_600..86_400, _) => format!("{}h {:02}m", s / 3_600, s % 3_600 / 60),
        (s, _) => format!("{}d {:02}h", s / 86_400, s % 86_400 / 3_600),
    }
}

/// Formats a size in a suitable unit: `17 B`, `3.0 MiB`, `1.2 GiB`.
pub fn format_size(bytes: u64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, power)| bytes >> power > 0) {
        Some((name, power)) => format!("{:.1} {name}", bytes as f64 / (1_u64 << power) as f64),
        None => format!("{bytes} B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_unit_that_suits_them() {
        for (ns, shown) in [
            (0, "0 ns"),
            (12_345, "12 µs"),
            (1_240_000, "1.24 ms"),
            (103_400_000, "103 ms"),
            (3_100_000_000, "3.1 s"),
            (130_000_000_000, "2m 10s"),
            (11_100_000_000_000, "3h 05m"),
            (187_200_000_000_000, "2d 04h"),
        ] {
            assert_eq!(format_duration(Duration::from_nanos(ns)), shown);
        }
    }

    #[test]
    fn sizes_have_the_unit_that_suits_them() {
        let shown = [0, 1023, 1536, 3 << 20, 5 << 40].map(format_size);
        assert_eq!(shown, ["0 B", "1023 B", "1.5 KiB", "3.0 MiB", "5.0 TiB"]);
    }
}
