//! The macro `settings!`, with which `list.rs` declares the settings of a node. Each setting is declared once:
//!
//! ```text
//! /// Ticks between two heartbeats of a leader.        what it does, for rustdoc and `duramen config sample`
//! heartbeat_ticks: u32 = 2, in 1..=100;                name, type, default and limits
//! ```
//!
//! From this the macro makes a field of the section's struct, its default, and a row in `FIELDS`. A change applies
//! after a restart. If it applies earlier, the declaration ends with `applies` and a variant of
//! [`Applies`](super::fields::Applies).

use super::Value;
use std::ops::RangeInclusive;

macro_rules! settings {
    (
        Settings {
            $($(#[doc = $top_doc:literal])+ $top:ident: $top_type:ty = $top_default:expr;)*
        }
        $(
            $(#[doc = $about:literal])+
            $(#[derive($derived:ident)])?
            $section:ident: $Section:ident {
                $(
                    $(#[doc = $doc:literal])+
                    $name:ident: $type:ty = $default:expr
                        $(, in $limits:expr)? $(, applies $applies:ident)?;
                )*
            }
        )*
    ) => {
        /// All settings of a node. Read once, validated once, then passed on by section.
        #[derive(Debug, Clone, PartialEq)]
        pub struct Settings {
            $($(#[doc = $top_doc])+ pub $top: $top_type,)*
            $($(#[doc = $about])+ pub $section: $Section,)*
        }

        impl Default for Settings {
            fn default() -> Self {
                Self { $($top: $top_default,)* $($section: Default::default(),)* }
            }
        }

        $(
            $(#[doc = $about])+
            #[derive(Debug, Clone, PartialEq $(, $derived)?)]
            pub struct $Section {
                $($(#[doc = $doc])+ pub $name: $type,)*
            }

            impl Default for $Section {
                fn default() -> Self {
                    Self { $($name: $default,)* }
                }
            }
        )*

        /// Every setting, by section.
        pub static FIELDS: &[super::fields::Field] = {
            use super::declare::{is_within, set, show_limits};
            use super::fields::{Applies, Field};
            &[
                $(field!(stringify!($top), [$($top_doc),+], $top_type, settings => settings.$top),)*
                $($(field!(
                    concat!(stringify!($section), ".", stringify!($name)), [$($doc),+], $type,
                    settings => settings.$section.$name $(, in $limits)? $(, applies $applies)?
                ),)*)*
            ]
        };
    };
}

/// Builds a row of `FIELDS`.
macro_rules! field {
    (
        $key:expr, [$($doc:literal),+], $type:ty, $settings:ident => $value:expr
        $(, in $limits:expr)? $(, applies $applies:ident)?
    ) => {
        Field {
            key: $key,
            sentence: concat!($($doc),+).trim_ascii(),
            toml: <$type as Value>::TOML,
            expected: <$type as Value>::EXPECTED,
            applies: last!(Applies::AfterRestart $(, Applies::$applies)?),
            limits: last!(|| None $(, || Some(show_limits($limits)))?),
            show: |$settings| $value.show(),
            set: |$settings, text| set(&mut $value, text),
            within_limits: last!(|_| true $(, |$settings| is_within($value, $limits))?),
        }
    };
}

/// Expands to the last of one or two expressions: a default, and an optional override.
macro_rules! last {
    ($default:expr) => {
        $default
    };
    ($default:expr, $given:expr) => {
        $given
    };
}

pub(super) fn set<V: Value>(setting: &mut V, text: &str) -> bool {
    V::read(text).map(|value| *setting = value).is_some()
}

pub(super) fn show_limits<V: Value>(limits: RangeInclusive<V>) -> String {
    format!("{} to {}", limits.start().show(), limits.end().show())
}

/// Whether a value is within its limits; a missing one always is.
pub(super) fn is_within<V: PartialOrd>(
    value: impl Into<Option<V>>,
    limits: RangeInclusive<V>,
) -> bool {
    value.into().is_none_or(|value| limits.contains(&value))
}
