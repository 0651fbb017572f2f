//! Parses the position in a partition at which a command starts reading, such as `start`, an offset or `@TIME`. The
//! current time is passed in, so the parser is pure.

use super::time;
use duramen_client::Position;
use duramen_model::Offset;
use jiff::Zoned;

/// The error for a text that is not a valid position.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{text}\" is not a position; write start, end, an offset, -N for the last N records, or @TIME, \
     where TIME is one of {}",
    time::ACCEPTED_FORMATS
)]
pub struct ParsePositionError {
    /// The text that could not be parsed.
    pub text: String,
}

/// Parses `start`, `end`, `N`, `-N` or `@TIME`.
///
/// # Errors
/// Returns [`ParsePositionError`] for any other text.
pub fn parse(text: &str, now: &Zoned) -> Result<Position, ParsePositionError> {
    let not = || ParsePositionError { text: text.into() };
    match text {
        "start" => return Ok(Position::Start),
        "end" => return Ok(Position::End),
        _ => {}
    }
    if let Some(time) = text.strip_prefix('@') {
        return time::parse(time, now).map(Position::Time).ok_or_else(not);
    }
    let (digits, position): (&str, fn(u64) -> Position) = match text.strip_prefix('-') {
        Some(digits) => (digits, Position::BeforeEnd),
        None => (text, |offset| Position::Offset(Offset(offset))),
    };
    let only_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    if !only_digits {
        return Err(not());
    }
    digits.parse().ok().map(position).ok_or_else(not)
}

#[cfg(test)]
mod tests {
    use super::*;
    use duramen_model::Timestamp;
    use jiff::tz::TimeZone;
    use proptest::prelude::*;

    const NOW: Timestamp = Timestamp(1_795_255_200_000);

    fn now() -> Zoned {
        jiff::Timestamp::from_millisecond(NOW.0).unwrap().to_zoned(TimeZone::UTC)
    }

    #[test]
    fn every_way_to_write_a_position_is_read() {
        let time = |millis| Position::Time(Timestamp(millis));
        for (text, position) in [
            ("start", Position::Start),
            ("end", Position::End),
            ("0", Position::Offset(Offset(0))),
            ("17", Position::Offset(Offset(17))),
            ("-10", Position::BeforeEnd(10)),
            ("@2h", time(NOW.0 - 7_200_000)),
            ("@1h30m", time(NOW.0 - 5_400_000)),
            ("@1795255200000", time(1_795_255_200_000)),
            ("@1795255200", time(1_795_255_200_000)),
            ("@2026-11-21T10:00:00Z", time(1_795_255_200_000)),
            ("@2026-11-21T10:00Z", time(1_795_255_200_000)),
            ("@2026-11-21T11:00:00.250+01:00", time(1_795_255_200_250)),
        ] {
            assert_eq!(parse(text, &now()), Ok(position), "{text}");
        }
    }

    #[test]
    fn everything_else_is_refused_with_the_ways_there_are() {
        for text in ["", "-", "@", "+5", "1.5", "begin", "@soon", "--5", "99999999999999999999"] {
            let refused = parse(text, &now()).unwrap_err();
            assert!(refused.to_string().contains("2h (ago)"), "{text}");
        }
    }

    proptest! {
        #[test]
        fn offsets_and_counts_are_read_as_written(number in any::<u64>()) {
            let offset = parse(&number.to_string(), &now());
            prop_assert_eq!(offset, Ok(Position::Offset(Offset(number))));
            prop_assert_eq!(parse(&format!("-{number}"), &now()), Ok(Position::BeforeEnd(number)));
        }
    }
}
