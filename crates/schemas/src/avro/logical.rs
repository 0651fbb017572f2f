//! Converts Avro's logical types to and from text.

use super::AvroTypeKind;
use crate::Error;
use jiff::SignedDuration;
use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::temporal::Pieces;
use num_bigint::{BigInt, Sign};
use serde_json::{Map, Value};

/// The maximum number of digits in a decimal. It bounds the conversion time, which is quadratic in the digit count.
const DIGITS_MAX: usize = 1_000;
const NANOS_PER_DAY: i128 = 86_400_000_000_000;
const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// The Unix epoch as a civil time in UTC. `jiff::Timestamp` is not used, because its range ends a day before
/// 9999-12-31, which databases use to mean "no end".
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

/// An Avro logical type. The time variants hold the length of their unit in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AvroLogicalType {
    Decimal {
        precision: usize,
        /// The number of decimal places. The specification forbids a negative scale, but Kafka Connect writes one for
        /// columns such as `NUMBER(5, -2)`.
        scale: isize,
    },
    Date,
    Time(i128),
    Timestamp(i128),
    LocalTimestamp(i128),
    /// A UUID in a 16-byte `fixed`. A UUID in a string needs no conversion.
    Uuid,
}

impl AvroLogicalType {
    /// Parses the logical type of a type definition. Unknown and invalid logical types are ignored, as the
    /// specification requires.
    pub fn of(object: &Map<String, Value>, kind: &AvroTypeKind) -> Option<Self> {
        let unit = |name: &str| match name {
            "millis" => Some(1_000_000),
            "micros" => Some(1_000),
            "nanos" => Some(1),
            _ => None,
        };
        match (object.get("logicalType")?.as_str()?, kind) {
            ("decimal", AvroTypeKind::Bytes | AvroTypeKind::Fixed(_)) => {
                let precision = usize::try_from(object.get("precision")?.as_u64()?).ok()?;
                let scale = match object.get("scale") {
                    None | Some(Value::Null) => 0,
                    Some(scale) => isize::try_from(scale.as_i64()?).ok()?,
                };
                let is_valid = (1..=DIGITS_MAX).contains(&precision)
                    && (-(DIGITS_MAX as isize)..=precision as isize).contains(&scale);
                is_valid.then_some(Self::Decimal { precision, scale })
            }
            ("uuid", AvroTypeKind::Fixed(16)) => Some(Self::Uuid),
            ("date", AvroTypeKind::Int) => Some(Self::Date),
            ("time-millis", AvroTypeKind::Int) => Some(Self::Time(1_000_000)),
            ("time-micros", AvroTypeKind::Long) => Some(Self::Time(1_000)),
            (name, AvroTypeKind::Long) => match name.rsplit_once('-')? {
                ("timestamp", name) => unit(name).map(Self::Timestamp),
                ("local-timestamp", name) => unit(name).map(Self::LocalTimestamp),
                _ => None,
            },
            _ => None,
        }
    }

    /// Formats a date or time. Returns `None` if it is out of range.
    pub fn time_text(self, number: i64) -> Option<String> {
        let local = |unit: i128| {
            let nanos = i128::from(number) * unit;
            let seconds = (nanos / NANOS_PER_SECOND).try_into().ok()?;
            EPOCH.checked_add(SignedDuration::new(seconds, (nanos % NANOS_PER_SECOND) as i32)).ok()
        };
        match self {
            Self::Date => local(NANOS_PER_DAY).map(|at| at.date().to_string()),
            Self::Time(unit) if (0..NANOS_PER_DAY).contains(&(i128::from(number) * unit)) => {
                local(unit).map(|at| at.time().to_string())
            }
            Self::Timestamp(unit) => local(unit).map(|at| format!("{at}Z")),
            Self::LocalTimestamp(unit) => local(unit).map(|at| at.to_string()),
            _ => None,
        }
    }

    /// Parses a date or time into its numeric representation.
    pub fn time_number(self, text: &str) -> Result<i64, Error> {
        let (since_epoch, unit, example) = match self {
            Self::Date => {
                let date = text.parse::<Date>().ok();
                (date.map(|it| it.duration_since(EPOCH.date())), NANOS_PER_DAY, "2026-12-18")
            }
            Self::Time(unit) => {
                let time = text.parse::<Time>().ok();
                (time.map(|it| it.duration_since(EPOCH.time())), unit, "22:00:00")
            }
            Self::LocalTimestamp(unit) => {
                let local = text.parse::<DateTime>().ok();
                (local.map(|it| it.duration_since(EPOCH)), unit, "2026-12-18T22:00:00")
            }
            Self::Timestamp(unit) => (instant_since_epoch(text), unit, "2026-12-18T22:00:00Z"),
            _ => return Err(Error::new("it is not a date or time")),
        };
        let wrong =
            || Error::new(format!("expected a string such as \"{example}\", found {text:?}"));
        let nanos = since_epoch.ok_or_else(wrong)?.as_nanos();
        if nanos % unit != 0 {
            return Err(Error::new(format!("{text:?} has more digits than the type stores")));
        }
        (nanos / unit).try_into().map_err(|_| Error::new(format!("{text:?} is out of range")))
    }

    /// Formats a decimal or UUID. Returns `None` if it is too long.
    pub fn bytes_text(self, bytes: &[u8]) -> Option<String> {
        match self {
            Self::Uuid => uuid::Uuid::from_slice(bytes).ok().map(|uuid| uuid.to_string()),
            Self::Decimal { scale, .. } if bytes.len() <= DIGITS_MAX => {
                let number = BigInt::from_signed_bytes_be(bytes);
                let sign = if number.sign() == Sign::Minus { "-" } else { "" };
                let places = scale.unsigned_abs();
                if scale <= 0 {
                    let zeros = if number.sign() == Sign::NoSign { 0 } else { places };
                    return Some(format!("{number}{}", "0".repeat(zeros)));
                }
                let digits = format!("{:0>1$}", number.magnitude().to_string(), places + 1);
                let (whole, fraction) = digits.split_at(digits.len() - places);
                Some(format!("{sign}{whole}.{fraction}"))
            }
            _ => None,
        }
    }

    /// Parses a decimal or UUID into bytes. `size` is the size of the underlying `fixed`, if there is one.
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
        let unscaled = unscaled_digits(whole, fraction, scale).filter(|it| it.len() <= precision);
        let misfit = || Error::new(format!("{text} does not fit a decimal({precision}, {scale})"));
        let number: BigInt =
            format!("{sign}0{}", unscaled.ok_or_else(misfit)?).parse().map_err(Error::new)?;
        let bytes = number.to_signed_bytes_be();
        let padding = size.unwrap_or(0).min(DIGITS_MAX).saturating_sub(bytes.len());
        Ok([vec![if number.sign() == Sign::Minus { 0xff } else { 0 }; padding], bytes].concat())
    }
}

/// Parses a date and time that ends in `Z` or a UTC offset, and returns the duration since the Unix epoch.
fn instant_since_epoch(text: &str) -> Option<SignedDuration> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset = SignedDuration::from_secs(pieces.to_numeric_offset()?.seconds().into());
    local.duration_since(EPOCH).checked_sub(offset)
}

/// Moves the decimal point to the right by `scale` places, and returns the digits without leading zeros. Returns `None`
/// if a fraction remains.
fn unscaled_digits(whole: &str, fraction: &str, scale: isize) -> Option<String> {
    let point = whole.len().saturating_add_signed(scale);
    let mut digits = format!("{whole}{fraction}");
    digits.push_str(&"0".repeat(point.saturating_sub(digits.len())));
    let (kept, rest) = digits.split_at(point);
    rest.bytes().all(|digit| digit == b'0').then(|| kept.trim_start_matches('0').to_owned())
}
