# Commands of the house. `just verify` before every review.

default: verify

# Format, lints, tests, documentation, dependencies.
verify:
    cargo fmt --check
    cargo clippy --workspace --all-targets --locked -- -D warnings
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
    .ci/check coverage {{ARGS}}

# Checks that the protos compile with protoc.
compile-proto:
    .ci/check protos

# Rewrites the generated Rust code after a change of a .proto file.
generate-protos:
    cargo run -p duramen-protogen --example generate

# A static program, an archive and a Debian package, in target/dist.
release:
    deploy/release

# The benchmarks of whole nodes (docs/dev/benchmarks.md); --help lists them.
bench *ARGS:
    cargo build --release
    cargo run --release -p duramen-benches --example bench -- {{ARGS}}

# The micro-benchmarks of the cores.
bench-cores:
    cargo bench -p duramen-benches

# A fuzz target (docs/dev/tests.md) for so many seconds; without a name the list of them.
fuzz TARGET="--list" SECONDS="60":
    .ci/check fuzz {{TARGET}} {{SECONDS}}

# Checks the links and commands of the manual.
readme:
    .ci/check readme

# The manual as a site, in a browser.
site:
    mdbook serve --open

# One check; `--list` names them.
check *ARGS:
    .ci/check {{ARGS}}

# The long checks, or the named ones; `--list` names them.
nightly *PARTS:
    .ci/nightly {{PARTS}}

# All that CI does, from a clean clone.
ci:
    .ci/run
