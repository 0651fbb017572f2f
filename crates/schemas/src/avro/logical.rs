//! Avro's logical types as text, in both directions.

use super::Kind;
use crate::Error;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::Offset;
use jiff::{SignedDuration, Timestamp};
use num_bigint::{BigInt, Sign};
use serde_json::{Map, Value};

/// Longer numbers take quadratic time.
const DIGITS_MAX: usize = 1_000;
const NANOS_PER_DAY: i128 = 86_400_000_000_000;

/// Times have their unit in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Logical {
    Decimal {
        precision: usize,
        scale: usize,
    },
    Date,
    Time(i128),
    Timestamp(i128),
    LocalTimestamp(i128),
    /// In 16 bytes. One in a string needs no conversion.
    Uuid,
}

impl Logical {
    /// The specification has unknown and invalid logical types ignored.
    pub fn of(object: &Map<String, Value>, kind: &Kind) -> Option<Self> {
        let unit = |name: &str| match name {
            "millis" => Some(1_000_000),
            "micros" => Some(1_000),
            "nanos" => Some(1),
            _ => None,
        };
        let number = |key| object.get(key)?.as_u64()?.try_into().ok();
        match (object.get("logicalType")?.as_str()?, kind) {
            ("decimal", Kind::Bytes | Kind::Fixed(_)) => {
                let (precision, scale) = (number("precision")?, number("scale").unwrap_or(0));
                (scale.max(1)..=DIGITS_MAX)
                    .contains(&precision)
                    .then_some(Self::Decimal { precision, scale })
            }
            ("uuid", Kind::Fixed(16)) => Some(Self::Uuid),
            ("date", Kind::Int) => Some(Self::Date),
            ("time-millis", Kind::Int) => Some(Self::Time(1_000_000)),
            ("time-micros", Kind::Long) => Some(Self::Time(1_000)),
            (name, Kind::Long) => match name.rsplit_once('-')? {
                ("timestamp", name) => unit(name).map(Self::Timestamp),
                ("local-timestamp", name) => unit(name).map(Self::LocalTimestamp),
                _ => None,
            },
            _ => None,
        }
    }

    /// The text of a date or time; `None` if it is out of range.
    pub fn time_text(self, number: i64) -> Option<String> {
        let at = |unit: i128| {
            let nanos = i128::from(number) * unit;
            let seconds = nanos.div_euclid(1_000_000_000).try_into().ok()?;
            Timestamp::new(seconds, nanos.rem_euclid(1_000_000_000) as i32).ok()
        };
        let local = |unit| at(unit).map(|at| Offset::UTC.to_datetime(at));
        match self {
            Self::Date => local(NANOS_PER_DAY).map(|at| at.date().to_string()),
            Self::Time(unit) if (0..NANOS_PER_DAY).contains(&(i128::from(number) * unit)) => {
                local(unit).map(|at| at.time().to_string())
            }
            Self::Timestamp(unit) => at(unit).map(|at| at.to_string()),
            Self::LocalTimestamp(unit) => local(unit).map(|at| at.to_string()),
            _ => None,
        }
    }

    /// The number for the text of a date or time.
    pub fn time_number(self, text: &str) -> Result<i64, Error> {
        let epoch = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
        let (since, unit, example): (Result<SignedDuration, jiff::Error>, _, _) = match self {
            Self::Date => (
                text.parse().map(|it: Date| it.duration_since(epoch.date())),
                NANOS_PER_DAY,
                "2026-12-18",
            ),
            Self::Time(unit) => {
                (text.parse().map(|it: Time| it.duration_since(epoch.time())), unit, "22:00:00")
            }
            Self::LocalTimestamp(unit) => (
                text.parse().map(|it: DateTime| it.duration_since(epoch)),
                unit,
                "2026-12-18T22:00:00",
            ),
            Self::Timestamp(unit) => {
                (text.parse().map(Timestamp::as_duration), unit, "2026-12-18T22:00:00Z")
            }
            _ => return Err(Error::new("it is no time")),
        };
        let wrong =
            |_| Error::new(format!("expected a text such as \"{example}\", found {text:?}"));
        let nanos = since.map_err(wrong)?.as_nanos();
        if nanos % unit != 0 {
            return Err(Error::new(format!("{text:?} has more digits than the type stores")));
        }
        (nanos / unit).try_into().map_err(|_| Error::new(format!("{text:?} is out of range")))
    }

    /// The text of a decimal or UUID; `None` if it is too long.
    pub fn bytes_text(self, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Uuid => uuid::Uuid::from_slice(bytes).ok().map(|uuid| uuid.to_string()),
            Self::Decimal { scale, .. } if bytes.len() <= DIGITS_MAX => {
                let number = BigInt::from_signed_bytes_be(bytes);
                let digits = format!("{:0>1$}", number.magnitude().to_string(), scale + 1);
                let (whole, fraction) = digits.split_at(digits.len() - scale);
                let sign = if number.sign() == Sign::Minus { "-" } else { "" };
                Some(format!("{sign}{whole}{}{fraction}", if scale > 0 { "." } else { "" }))
            }
            _ => None,
        }
    }

    /// The bytes for the text of a decimal or UUID. `size`: that of a fixed.
    pub fn bytes(self, text: &str, size: Option<usize>) -> Result<Vec<u8>, Error> {
        let Self::Decimal { precision, scale } = self else {
            let wrong = |_| Error::new(format!("expected a UUID, found {text:?}"));
            return Ok(uuid::Uuid::try_parse(text).map_err(wrong)?.into_bytes().into());
        };
        let (sign, digits) = text.strip_prefix('-').map_or(("", text), |digits| ("-", digits));
        let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
        if whole.is_empty() || !whole.bytes().chain(fraction.bytes()).all(|it| it.is_ascii_digit())
        {
            return Err(Error::new(format!(
                "expected a decimal such as \"12.50\", found {text:?}"
            )));
        }
        let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
        if fraction.len() > scale || whole.len() > precision - scale {
            return Err(Error::new(format!("{text} does not fit a decimal({precision}, {scale})")));
        }
        let number: BigInt =
            format!("{sign}0{whole}{fraction:0<scale$}").parse().map_err(Error::new)?;
        let bytes = number.to_signed_bytes_be();
        let padding = size.unwrap_or(0).min(DIGITS_MAX).saturating_sub(bytes.len());
        Ok([vec![if number.sign() == Sign::Minus { 0xff } else { 0 }; padding], bytes].concat())
    }
}
