# Commands of the house. `just verify` before every review.

default: verify

# Format, lints, tests, documentation, dependencies.
verify:
    cargo fmt --check
    cargo clippy --all-targets --locked -- -D warnings
    cargo test --locked
    RUSTDOCFLAGS="-D warnings" cargo doc --no-deps --locked
    cargo deny check bans licenses sources

# A node with defaults.
run:
    cargo run --release

# The tests.
test:
    cargo test --locked

# The share of each crate's lines that the tests execute.
coverage *ARGS:
    bash .ci/coverage {{ARGS}}

# Checks that the protos compile with protoc. The build compiles them by itself.
compile-proto:
    bash .ci/protos

# A static program, an archive and a Debian package, in target/dist.
release:
    deploy/release

# The speed claims, with their floors, interleaved.
bench *ARGS:
    cargo run --release -- bench --baseline {{ARGS}}

# The micro-benchmarks of the cores.
bench-cores:
    cargo bench

# A fuzz target (CONTRIBUTING.md) for so many seconds; without a name the list of them.
fuzz TARGET="" SECONDS="60":
    bash .ci/fuzz {{TARGET}} {{SECONDS}}

# Checks the links and commands of the manual.
readme:
    cargo build --release --locked
    bash .ci/readme target/release/duramen

# The long checks, or the named ones; `--list` names them.
nightly *PARTS:
    bash .ci/nightly {{PARTS}}

# All that CI does, from a clean clone.
ci:
    bash .ci/run
