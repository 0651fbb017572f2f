//! The command line of a test program that has its own `main`.

/// The program's arguments, without the options that `cargo test -- …` and `cargo bench` pass to every program.
pub fn own() -> impl Iterator<Item = String> {
    let mut is_value = false;
    std::env::args().skip(1).filter(move |argument| {
        let was_value = std::mem::replace(&mut is_value, argument == "--test-threads");
        let is_common = argument.starts_with("--test-threads")
            || ["--nocapture", "--no-capture", "--quiet", "-q", "--bench"]
                .contains(&argument.as_str());
        !was_value && !is_common
    })
}
