// The rules of structure that Cargo cannot check: borders between the modules of one crate, and what every file
// needs. Where a rule does not fit, change the code or the rule.

use std::fs;
use std::path::{Path, PathBuf};

/// Code that must not use certain modules or crates. `ARCHITECTURE.md` gives the reasons.
struct Border {
    /// Folders and files, from the top of the repository.
    places: &'static [&'static str],
    /// Parts of those places to which the rule does not apply.
    exceptions: &'static [&'static str],
    /// `crate::NAME` for a module of the same crate, or a path that begins with another crate's name.
    forbidden: &'static [&'static str],
}

const BORDERS: &[Border] = &[
    // The log and the state machines are plain libraries, without actors or a runtime.
    Border {
        places: &[
            "src/log",
            "src/raft",
            "src/history",
            "src/tiering/state.rs",
            "src/tiering/plan.rs",
            "src/tiering/sync_cycle.rs",
            "src/tiering/status.rs",
            "src/tiering/listing.rs",
            "src/tiering/object.rs",
        ],
        exceptions: &["src/history/runner"],
        forbidden: &[
            "crate::actors",
            "crate::partition",
            "crate::replicas",
            "crate::diagnosis",
            "crate::transactions",
            "crate::tree",
            "duramen_observe",
            "duramen_client",
            "actix",
            "tokio",
        ],
    },
    Border {
        places: &["src/log", "src/raft"],
        exceptions: &[],
        forbidden: &["crate::history", "crate::tiering", "duramen_api"],
    },
    Border {
        places: &["src/log", "src/history", "src/tiering"],
        exceptions: &[],
        forbidden: &["crate::raft"],
    },
    Border { places: &["src/raft"], exceptions: &[], forbidden: &["crate::log"] },
    // The engine knows nothing of clients' protocols, services, settings or the parts that start it.
    Border {
        places: &[
            "src/log",
            "src/raft",
            "src/actors",
            "src/partition",
            "src/history",
            "src/tiering",
            "src/transactions",
            "src/diagnosis/explain",
            "src/diagnosis/observer",
        ],
        exceptions: &[
            "src/transactions/coordinator.rs",
            "src/transactions/markers.rs",
            "src/transactions/metrics.rs",
            "src/transactions/pause.rs",
            "src/transactions/watch.rs",
        ],
        forbidden: &[
            "crate::backup",
            "crate::clustering",
            "crate::hosting",
            "crate::integrity",
            "crate::metrics",
            "crate::mirror",
            "crate::ports",
            "crate::replicas",
            "crate::security",
            "duramen_admin",
            "duramen_frontends",
            "duramen_services",
            "duramen_ops::settings",
            "duramen_metadata::access",
        ],
    },
    Border { places: &["src"], exceptions: &["src/log"], forbidden: &["memmap2"] },
    // `node` builds everything else, and only the binary and tests use it.
    Border {
        places: &["src"],
        exceptions: &["src/node", "src/cli", "src/testing"],
        forbidden: &["crate::node"],
    },
    Border {
        places: &["src"],
        exceptions: &["src/testing", "src/backup/tests.rs"],
        forbidden: &["crate::testing"],
    },
    Border {
        places: &["src"],
        exceptions: &["src/cli", "src/testing", "src/lib.rs"],
        forbidden: &["duramen_edge"],
    },
    Border {
        places: &["src"],
        exceptions: &["src/backup", "src/cli", "src/testing"],
        forbidden: &["tonic"],
    },
    Border {
        places: &["src/cli"],
        exceptions: &[],
        forbidden: &["crate::raft", "duramen_frontends::grpc", "duramen_frontends::kafka"],
    },
    // Re-exports are for users of the library. Here they would make other crates look local.
    Border {
        places: &["src"],
        exceptions: &[],
        forbidden: &[
            "crate::access",
            "crate::api",
            "crate::cluster",
            "crate::edge",
            "crate::frontends",
            "crate::guards",
            "crate::model",
            "crate::net",
            "crate::observe",
            "crate::ops",
            "crate::services",
            "crate::supervision",
            "crate::wire",
        ],
    },
    Border {
        places: &["crates/metadata/src/access"],
        exceptions: &[],
        forbidden: &["crate::cluster"],
    },
    Border { places: &["crates/ops"], exceptions: &[], forbidden: &["duramen_metadata::cluster"] },
    Border {
        places: &["crates/frontends/src/net"],
        exceptions: &[],
        forbidden: &["duramen_api", "crate::grpc", "crate::kafka", "crate::dns"],
    },
    Border {
        places: &["crates/edge"],
        exceptions: &[],
        forbidden: &[
            "duramen_frontends::grpc",
            "duramen_frontends::kafka",
            "duramen_frontends::dns",
            "duramen_frontends::http",
        ],
    },
];

#[derive(Debug)]
struct Source {
    /// From the top of the repository.
    path: PathBuf,
    text: String,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn sources() -> Vec<Source> {
    let mut found = Vec::new();
    collect(&root().join("src"), &mut found);
    collect(&root().join("crates"), &mut found);
    found
}

fn collect(directory: &Path, found: &mut Vec<Source>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.ends_with("generated") {
            continue;
        }
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.push(Source { path: path.strip_prefix(root()).unwrap().to_path_buf(), text });
        }
    }
}

/// Whether a line of code has a path that begins with `name`. The binary's `duramen::` counts as `crate::`.
fn names(line: &str, name: &str) -> bool {
    let code = line.split("//").next().unwrap_or_default();
    let mut paths = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    paths.any(|path| {
        let rest = match (path.strip_prefix("duramen::"), name.strip_prefix("crate::")) {
            (Some(path), Some(name)) => path.strip_prefix(name),
            _ => path.strip_prefix(name),
        };
        // A single word may be a variable, or part of a text.
        rest.is_some_and(|rest| rest.starts_with("::") || rest.is_empty() && name.contains("::"))
    })
}

#[test]
fn modules_keep_their_borders() {
    assert!(names("use crate::log::Log;", "crate::log"));
    assert!(names("use duramen::log;", "crate::log"));
    assert!(names("x(tokio::spawn)", "tokio"));
    assert!(!names("use crate::logger; // crate::log::Log", "crate::log"));
    let sources = sources();
    let mut wrong = Vec::new();
    for border in BORDERS {
        for place in border.places.iter().chain(border.exceptions) {
            assert!(root().join(place).exists(), "{place}");
        }
        for source in &sources {
            let is_in = |places: &[&str]| places.iter().any(|place| source.path.starts_with(place));
            if !is_in(border.places) || is_in(border.exceptions) {
                continue;
            }
            let crosses = |line: &&str| border.forbidden.iter().any(|name| names(line, name));
            let lines = source.text.lines().filter(crosses);
            wrong.extend(lines.map(|line| format!("{}: {line}", source.path.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_client_crate_needs_nothing_of_the_server() {
    let lock = fs::read_to_string(root().join("Cargo.lock")).unwrap();
    let mut needed = vec!["duramen-client"];
    let mut next = 0;
    while let Some(name) = needed.get(next) {
        let head = format!("\nname = \"{name}\"\n");
        let packages = lock.split("[[package]]").filter(|package| package.starts_with(&head));
        let lines = packages.flat_map(str::lines).filter_map(|line| line.strip_prefix(" \""));
        for dependency in lines.filter_map(|line| line.split([' ', '"']).next()) {
            if !needed.contains(&dependency) {
                needed.push(dependency);
            }
        }
        next += 1;
    }
    assert!(needed.contains(&"hyper"), "{needed:?}");
    for server in ["actix", "raft", "casbin", "memberlist", "object_store"] {
        assert!(!needed.contains(&server), "{server}");
    }
}

#[test]
fn the_manual_shows_the_example_of_the_client_crate() {
    let example = include_str!("../../crates/client/examples/append_and_read.rs");
    assert!(include_str!("../../docs/build/clients.md").contains(example));
}

#[test]
fn every_module_has_a_header_and_a_meaningful_name() {
    let mut wrong = Vec::new();
    for source in sources() {
        let is_test = source.path.components().any(|part| part.as_os_str() == "tests")
            || source.path.ends_with("tests.rs");
        if !is_test && !source.text.starts_with("//!") {
            wrong.push(format!("{}: no //! header", source.path.display()));
        }
        if root().join(source.path.with_extension("")).is_dir() {
            wrong.push(format!("{}: the module of a folder is its mod.rs", source.path.display()));
        }
        for name in ["utils", "util", "common", "helpers", "manager", "misc"] {
            if source.path.file_stem().is_some_and(|stem| stem == name) {
                wrong.push(format!("{}: says nothing", source.path.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn only_tests_depend_on_the_simulated_kernel() {
    let crates = fs::read_dir(root().join("crates")).unwrap().map(|entry| entry.unwrap().path());
    for folder in crates.chain([root().to_owned()]) {
        let manifest = fs::read_to_string(folder.join("Cargo.toml")).unwrap();
        // A profile sets a crate's optimisation level, and adds no dependency.
        let tables = manifest.split("\n[").filter(|table| !table.starts_with("profile."));
        for table in tables.filter(|table| table.contains("\nduramen-sim")) {
            assert!(table.starts_with("dev-dependencies]"), "{}", folder.display());
        }
    }
}

#[test]
fn unsafe_code_is_kept_to_its_few_files() {
    for source in sources() {
        let has_unsafe = source.text.lines().any(|line| {
            let code = line.split("//").next().unwrap_or_default();
            code.contains("unsafe {") || code.contains("unsafe impl") || code.contains("unsafe fn")
        });
        if has_unsafe {
            let places = [
                "src/log/disk",
                "src/cli/allocator.rs",
                "src/cli/resolver.rs",
                "src/testing/fuzz/replay/counting_allocator.rs",
                "crates/sim/src/boundary",
            ];
            let is_allowed = places.iter().any(|place| source.path.starts_with(place));
            assert!(is_allowed, "{}", source.path.display());
            assert!(source.text.contains("// SAFETY:"), "{}", source.path.display());
        }
    }
}

#[test]
fn the_release_profile_unwinds() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    assert!(!manifest.contains("panic = \"abort\""), "supervision contains panics by unwinding");
}

#[test]
fn every_place_that_deletes_data_names_a_test_that_exists() {
    let page = fs::read_to_string(root().join("docs/dev/internals.md")).unwrap();
    let (_, rest) = page.split_once("\n## Where data is deleted\n").unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let mut sources = sources();
    collect(&root().join("tests/it"), &mut sources);
    let is_row = |line: &&str| line.starts_with("| ") && !line.starts_with("| what is deleted");
    for row in section.lines().filter(is_row) {
        let tests = row.trim_end_matches('|').rsplit('|').next().unwrap();
        let names: Vec<_> = tests.split('`').skip(1).step_by(2).collect();
        assert!(!names.is_empty(), "no test in {row}");
        for name in names {
            let definition = format!("fn {name}()");
            assert!(sources.iter().any(|it| it.text.contains(&definition)), "no test {name}");
        }
    }
}

/// Returns the rows of the Markdown table whose first line begins with `header`.
fn table_rows(page: &str, header: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(page)).unwrap();
    let rows = text.lines().skip_while(|line| !line.starts_with(header)).skip(2);
    rows.take_while(|line| line.starts_with('|')).map(str::to_owned).collect()
}

#[test]
fn every_test_in_the_table_of_failures_exists() {
    let failures = table_rows("docs/reference/reliability.md", "| Failure | What clients see |");
    let rows = table_rows("docs/dev/tests.md", "| Failure | Test |");
    for failure in &failures {
        let name = failure.split('|').nth(1);
        assert!(rows.iter().any(|row| row.split('|').nth(1) == name), "no test for {failure}");
    }
    assert!(!failures.is_empty(), "the table of failures is empty");
    let mut sources = Vec::new();
    for directory in ["tests/it", "tests/sim", "tests/faults"] {
        collect(&root().join(directory), &mut sources);
    }
    for row in &rows {
        let last_cell = row.trim_end_matches('|').rsplit('|').next().unwrap();
        for entry in last_cell.split(';') {
            let (suite, tests) = entry.trim().split_once(": ").expect(row);
            let names: Vec<_> = tests.split('`').skip(1).step_by(2).collect();
            assert!(!names.is_empty(), "no test in {row}");
            for name in names {
                assert!(suite_has_test(&sources, suite, name), "suite {suite} has no test {name}");
            }
        }
    }
}

/// Returns whether `name` selects a test of the suite. For `it`, the name is a module path or a prefix of a test's name.
fn suite_has_test(sources: &[Source], suite: &str, name: &str) -> bool {
    let contains = |path: &str, text: &str| {
        sources.iter().any(|source| source.path.starts_with(path) && source.text.contains(text))
    };
    match suite {
        "it" if name.contains("::") => {
            contains(&format!("tests/it/{}.rs", name.replace("::", "/")), "#[test]")
        }
        "it" => contains("tests/it", &format!("#[test]\nfn {name}")),
        "sim" => contains("tests/sim/regressions", &format!("name: \"{name}\"")),
        "faults" => contains("tests/faults", &format!("\"{name}\"")),
        "check" => {
            let script = fs::read_to_string(root().join(".ci/check")).unwrap();
            script.lines().any(|line| {
                let mut words = line.split(' ').map(|word| word.trim_matches('\''));
                matches!(words.next(), Some("check" | "external")) && words.next() == Some(name)
            })
        }
        _ => panic!("unknown suite {suite}"),
    }
}
