//! Tests that the machine does not allow. `.ci/check` sets `SKIPS_FAIL`, so that none goes unnoticed.

/// The tests that may be skipped even then, each with its reason.
const PERMITTED: [(&str, &str); 1] = [(
    "rolling-upgrade",
    "it needs the program of a release, which `.ci/check upgrade` builds before it runs this test",
)];

/// Reports that a test does not run, because of what is `missing`.
///
/// # Panics
/// If `SKIPS_FAIL` is set and the test is not on the list.
pub fn skip(test: &str, missing: &str) {
    let is_permitted = PERMITTED.iter().any(|(name, _)| *name == test);
    assert!(
        is_permitted || std::env::var_os("SKIPS_FAIL").is_none(),
        "{test} cannot run: {missing}; provide that, or add the test with its reason to \
         tests/harness/skip.rs"
    );
    println!("{test}: skipped: {missing}");
}
