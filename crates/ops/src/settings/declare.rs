//! The macro `settings!`, with which `list.rs` declares the settings of a node. Each setting is declared once:
//!
//! ```text
//! /// Ticks between two heartbeats of a leader.        what it does, for rustdoc and `duramen config sample`
//! heartbeat_ticks: u32 = 2, in 1..=100;                name, type, default and limits
//! ```
//!
//! From this declaration, the macro generates a field in the section's struct, the field's default, and a row in
//! `FIELDS`. By default, a changed value takes effect after a restart. For a setting that can change at runtime, end
//! the declaration with `applies` and a variant of [`Applies`](super::fields::Applies).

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
        /// All settings of a node. They are validated when they are loaded, and each component receives its section.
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

/// Builds the `Field` that describes one setting in `FIELDS`, the table of all settings.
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

/// Expands to `$given` if that argument is present, and to `$default` otherwise.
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

/// Returns whether a setting's value is within `limits`. An unset optional value always passes.
pub(super) fn is_within<V: PartialOrd>(
    value: impl Into<Option<V>>,
    limits: RangeInclusive<V>,
) -> bool {
    value.into().is_none_or(|value| limits.contains(&value))
}
