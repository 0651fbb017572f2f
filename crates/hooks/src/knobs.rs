//! Knobs, which are constants that a simulated run can shrink.
//!
//! A simulated run stores a few hundred records, so it never reaches a threshold of a thousand. A knob lets the run's
//! seed replace such a threshold with a small value. Without the feature `injected-bugs`, which only tests enable, a
//! knob is just its constant.

/// Evaluates to the constant, or in a simulated run possibly to one of the small values:
/// `knob!("area.limit", LIMIT, [2, 10])`.
///
/// A knob has the same value on all nodes for the whole run. Every documented guarantee must hold for each small value.
///
/// The knobs of the area `churn` are the exception, because they shrink the limits that the guarantees name. They apply
/// all together, and only in the runs of the workload `churn`.
#[macro_export]
macro_rules! knob {
    ($name:literal, $constant:expr, [$($small:expr),+ $(,)?] $(,)?) => {
        if $crate::injected::IS_OWN_TEST_BUILD {
            $crate::knobs::choose($name, $constant, &[$($small),+])
        } else {
            $constant
        }
    };
}

/// Takes a knob's name and its number of small values. Returns the index of the value to use, or `None` for the constant.
#[cfg(feature = "injected-bugs")]
pub type KnobChooser = fn(&'static str, usize) -> Option<usize>;

#[cfg(feature = "injected-bugs")]
static CHOOSER: std::sync::OnceLock<KnobChooser> = std::sync::OnceLock::new();

/// Lets `chooser` decide the values of all knobs in this process.
///
/// # Panics
/// Panics if the process already has a chooser.
#[cfg(feature = "injected-bugs")]
pub fn set_chooser(chooser: KnobChooser) {
    assert!(CHOOSER.set(chooser).is_ok(), "a process can have only one knob chooser");
}

#[cfg(feature = "injected-bugs")]
pub fn choose<T: Copy>(name: &'static str, constant: T, small_values: &[T]) -> T {
    let index = CHOOSER.get().and_then(|chooser| chooser(name, small_values.len()));
    index.map_or(constant, |index| small_values[index])
}

#[cfg(not(feature = "injected-bugs"))]
pub const fn choose<T: Copy>(_: &'static str, constant: T, _: &[T]) -> T {
    constant
}
