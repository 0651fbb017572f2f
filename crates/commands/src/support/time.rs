//! Parses human-readable times. The current time and its zone are passed in, so the parsers are pure.

use duramen_model::{Clock, Timestamp};
use duramen_ops::settings::parse_duration;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Span, ToSpan, Zoned};

/// The accepted time formats, for error messages and help texts.
pub const ACCEPTED_FORMATS: &str = "2026-12-18, '2026-12-18 22:00', 2026-12-18T22:00Z, 22:00 (the most recent \
                        one), yesterday, 10min or 2h (ago), seconds or milliseconds since 1970";

/// The boundary between the two units of a numeric timestamp. Smaller numbers are seconds since 1970 (up to the year
/// 5138), and larger ones are milliseconds (from March 1973 on).
const SECONDS_BELOW: u64 = 100_000_000_000;

/// Returns the current time in this machine's time zone.
pub fn now(clock: &dyn Clock) -> Zoned {
    let now = jiff::Timestamp::from_millisecond(clock.wall().0).unwrap_or_default();
    now.to_zoned(TimeZone::system())
}

/// Parses a human-readable time. If the text names no time zone, the time zone of `now` is used.
pub fn parse(text: &str, now: &Zoned) -> Option<Timestamp> {
    // Try eight digits as a date such as 20261218 first, before treating them as seconds since 1970.
    if text.len() == 8
        && let Ok(date) = text.parse::<Date>()
    {
        let midnight = date.to_zoned(now.time_zone().clone()).ok()?;
        return Some(Timestamp(midnight.timestamp().as_millisecond()));
    }
    if let Ok(number) = text.parse::<i64>() {
        let is_seconds = number.unsigned_abs() < SECONDS_BELOW;
        return Some(Timestamp(if is_seconds { number * 1000 } else { number }));
    }
    if let Some(ago) = parse_duration(text) {
        let millis = i64::try_from(ago.as_millis()).ok()?;
        return Some(Timestamp(now.timestamp().as_millisecond().saturating_sub(millis)));
    }
    let at = match text {
        "now" => now.clone(),
        "today" => now.start_of_day().ok()?,
        "yesterday" => now.yesterday().ok()?.start_of_day().ok()?,
        _ => {
            if let Ok(time) = text.parse::<jiff::Timestamp>() {
                return Some(Timestamp(time.as_millisecond()));
            }
            if let Some(time) = clock_time(text) {
                last(time, now)?
            } else if let Ok(time) = text.parse::<DateTime>() {
                time.to_zoned(now.time_zone().clone()).ok()?
            } else {
                // A span such as `10min`, `3 days` or `2h ago` always means a time in the past.
                now.checked_sub(text.parse::<Span>().ok()?.abs()).ok()?
            }
        }
    };
    Some(Timestamp(at.timestamp().as_millisecond()))
}

/// Parses the end of a time range that starts at `from`. A time of day that would not be later than `from` is moved to
/// its first occurrence after `from`, so that the range from `22:00` to `2:00` spans one night.
pub fn parse_end(text: &str, from: Option<Timestamp>, now: &Zoned) -> Option<Timestamp> {
    let text = text.strip_prefix('@').unwrap_or(text);
    let end = parse(text, now)?;
    let (Some(time), Some(from)) = (clock_time(text), from.filter(|from| *from >= end)) else {
        return Some(end);
    };
    let from = jiff::Timestamp::from_millisecond(from.0).ok()?;
    let mut next = from.to_zoned(now.time_zone().clone()).with().time(time).build().ok()?;
    if next.timestamp() <= from {
        next = next.checked_add(1.day()).ok()?;
    }
    Some(Timestamp(next.timestamp().as_millisecond()))
}

/// Parses a time of day, such as 22:00 or 6:30:15.
fn clock_time(text: &str) -> Option<Time> {
    let is_clock = text.contains(':') && text.bytes().all(|b| b.is_ascii_digit() || b == b':');
    let padded = if text.find(':') == Some(1) { format!("0{text}") } else { text.to_owned() };
    if is_clock { padded.parse().ok() } else { None }
}

/// Returns the most recent occurrence of this time of day.
fn last(time: Time, now: &Zoned) -> Option<Zoned> {
    let today = now.with().time(time).build().ok()?;
    if today <= *now { Some(today) } else { today.checked_sub(1.day()).ok() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::tz::offset;

    /// Returns a Friday afternoon in UTC+1.
    fn now() -> Zoned {
        let time = jiff::civil::date(2026, 12, 18).at(14, 30, 0, 0);
        time.to_zoned(TimeZone::fixed(offset(1))).unwrap()
    }

    fn shown(time: Timestamp) -> String {
        time.rfc3339()
    }

    #[test]
    fn times_are_read_as_people_write_them_in_the_zone_where_they_are() {
        for (text, utc) in [
            ("2026-12-18", "2026-12-17T23:00:00.000Z"),
            ("20261218", "2026-12-17T23:00:00.000Z"),
            ("2026-12-18 10:15", "2026-12-18T09:15:00.000Z"),
            ("2026-12-18T10:15:30", "2026-12-18T09:15:30.000Z"),
            ("2026-12-18T10:15Z", "2026-12-18T10:15:00.000Z"),
            ("2026-12-18T10:15+05:00", "2026-12-18T05:15:00.000Z"),
            ("now", "2026-12-18T13:30:00.000Z"),
            ("today", "2026-12-17T23:00:00.000Z"),
            ("yesterday", "2026-12-16T23:00:00.000Z"),
            ("14:30", "2026-12-18T13:30:00.000Z"),
            ("22:00", "2026-12-17T21:00:00.000Z"),
            ("6:05:10", "2026-12-18T05:05:10.000Z"),
            ("10min", "2026-12-18T13:20:00.000Z"),
            ("2h", "2026-12-18T11:30:00.000Z"),
            ("2h ago", "2026-12-18T11:30:00.000Z"),
            ("3 days", "2026-12-15T13:30:00.000Z"),
            ("1 week ago", "2026-12-11T13:30:00.000Z"),
        ] {
            let read = parse(text, &now()).map(shown);
            assert_eq!(read.as_deref(), Some(utc), "{text}");
        }
        for text in ["", "soon", "25:00", "2026-13-01", "10", "10 parsecs", "12:", ":"] {
            let read = parse(text, &now());
            assert_eq!(read, (text == "10").then_some(Timestamp(10_000)), "{text}");
        }
    }

    #[test]
    fn what_date_prints_in_seconds_or_milliseconds_is_the_same_moment() {
        let now = now();
        let seconds = now.timestamp().as_second();
        assert_eq!(parse(&seconds.to_string(), &now), Some(Timestamp(seconds * 1000)));
        assert_eq!(parse(&format!("{seconds}250"), &now), Some(Timestamp(seconds * 1000 + 250)));
    }

    #[test]
    fn a_time_of_day_to_end_at_comes_after_the_one_to_begin_at() {
        let begin = parse("22:00", &now());
        let end = |text| parse_end(text, begin, &now()).map(shown);
        assert_eq!(end("23:15").as_deref(), Some("2026-12-17T22:15:00.000Z"));
        assert_eq!(end("@2:00").as_deref(), Some("2026-12-18T01:00:00.000Z"));
        assert_eq!(end("2026-12-01").as_deref(), Some("2026-11-30T23:00:00.000Z"), "as written");
        let soon = parse_end("15:00", parse("14:00", &now()), &now()).map(shown);
        assert_eq!(soon.as_deref(), Some("2026-12-18T14:00:00.000Z"));
        assert_eq!(parse_end("9:00", None, &now()), parse("9:00", &now()));
    }
}
