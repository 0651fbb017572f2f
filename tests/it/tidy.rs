// The rules of structure that Cargo cannot check: borders between the modules of one crate, and what every file
// needs. Where a rule does not fit, change the code or the rule.

use std::fs;
use std::path::{Path, PathBuf};

/// The crates whose folders have an order, by their source folder. A folder may import only those before it.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "crates/runtime/src",
        &[
            "tree",
            "memory",
            "replicas",
            "security",
            "clustering",
            "hosting",
            "transactions",
            "integrity",
            "mirror",
        ],
    ),
    ("src", &["ports", "metrics", "diagnosis", "node", "cli", "testing"]),
];

/// The folders of `src/` that are crates of their own.
const NESTED_CRATES: [&str; 2] = ["src/actors", "src/log"];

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
        places: &["src/log", "crates/raft", "crates/history"],
        exceptions: &[],
        forbidden: &["duramen_observe", "duramen_client", "actix", "tokio"],
    },
    Border { places: &["src/log", "crates/raft"], exceptions: &[], forbidden: &["duramen_api"] },
    // The engine and the rules that explain it know nothing of clients' protocols, services or settings.
    Border {
        places: &[
            "src/log",
            "crates/history",
            "crates/raft",
            "src/actors",
            "src/diagnosis/explain",
            "src/diagnosis/observer",
        ],
        exceptions: &[],
        forbidden: &[
            "duramen_admin",
            "duramen_cluster",
            "duramen_frontends",
            "duramen_net",
            "duramen_services",
            "duramen_ops::settings",
            "duramen_metadata::access",
        ],
    },
    // What a partition's actors publish knows no actor.
    Border {
        places: &["src/actors/partition"],
        exceptions: &[],
        forbidden: &["actix", "crate::handle", "crate::log", "crate::raft"],
    },
    // Explanations are derived from a snapshot. `mod.rs` names the types in which components report.
    Border {
        places: &["src/diagnosis/explain", "src/diagnosis/observer"],
        exceptions: &["src/diagnosis/explain/mod.rs"],
        forbidden: &["crate::metrics", "crate::ports", "duramen_backup", "duramen_runtime"],
    },
    Border {
        places: &["src"],
        exceptions: &["src/cli", "src/testing", "src/lib.rs"],
        forbidden: &["duramen_edge"],
    },
    Border { places: &["src"], exceptions: &["src/cli", "src/testing"], forbidden: &["tonic"] },
    Border {
        places: &["src/cli"],
        exceptions: &[],
        forbidden: &["duramen_raft", "duramen_frontends::grpc", "duramen_frontends::kafka"],
    },
    Border {
        places: &["crates/metadata/src/access"],
        exceptions: &[],
        forbidden: &["crate::cluster"],
    },
    Border { places: &["crates/ops"], exceptions: &[], forbidden: &["duramen_metadata::cluster"] },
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

fn is_in_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Reads the path or `use` tree at the start of `code`, relative to `path`. Adds each of its leaves to `found` as a path
/// from the crate's root, and returns the remaining code.
fn read_paths<'a>(code: &'a str, mut path: Vec<&'a str>, found: &mut Vec<Vec<&'a str>>) -> &'a str {
    if let Some(mut rest) = code.strip_prefix('{') {
        while !rest.trim_start().starts_with('}') {
            rest = read_paths(rest.trim_start(), path.clone(), found);
            rest = rest[rest.find([',', '}']).unwrap()..].trim_start_matches(',');
        }
        return &rest.trim_start()[1..];
    }
    let rest = code.trim_start_matches(is_in_name);
    match &code[..code.len() - rest.len()] {
        "crate" => path.clear(),
        "super" => path.truncate(path.len().saturating_sub(1)),
        "self" | "" => {}
        name => path.push(name),
    }
    if let Some(rest) = rest.strip_prefix("::") {
        return read_paths(rest, path, found);
    }
    found.push(path);
    rest
}

/// Returns the paths into its own package that a file names. `file` is relative to the package's source folder.
fn local_paths<'s>(source: &'s Source, file: &'s Path) -> Vec<Vec<&'s str>> {
    let file = file.to_str().unwrap().trim_end_matches(".rs").trim_end_matches("/mod");
    let mut module: Vec<_> = file.split('/').collect();
    // An inline module ends at the first closing brace that has its indentation.
    let mut module_indents = Vec::new();
    let mut remaining = source.text.as_str();
    let mut paths = Vec::new();
    while let Some((line, next)) = remaining.split_once('\n') {
        let code = line.trim_start();
        let indent = line.len() - code.len();
        let block = code.strip_suffix(" {").and_then(|head| head.rsplit_once(' '));
        if let Some((_, name)) = block.filter(|(head, _)| head.ends_with("mod")) {
            module.push(name);
            module_indents.push(indent);
        } else if code == "}" && module_indents.last() == Some(&indent) {
            module.pop();
            module_indents.pop();
        }
        let mut found = Vec::new();
        if !code.starts_with("//") {
            for (at, _) in line.match_indices("::").chain(line.match_indices(" as ")) {
                let start = line[..at].trim_end_matches(|c| is_in_name(c) || c == ':').len();
                match &line[start..at] {
                    "crate" | "super" | "self::super" => {
                        read_paths(&remaining[start..], module.clone(), &mut found);
                    }
                    "duramen" if module[0] == "cli" && line[at..].starts_with("::") => {
                        read_paths(&remaining[at + 2..], Vec::new(), &mut found);
                    }
                    _ => {}
                }
            }
        }
        paths.extend(found);
        remaining = next;
    }
    paths
}

/// Returns the paths in a file that lead neither to its own folder nor to an earlier one. This includes the re-exports
/// of `lib.rs`, which would make other crates look local.
fn imports_out_of_order(source: &Source) -> Vec<String> {
    let (base, folders) = LAYERS.iter().find(|(base, _)| source.path.starts_with(base)).unwrap();
    let file = source.path.strip_prefix(base).unwrap();
    let folder = file.iter().next().unwrap().to_str().unwrap();
    let position = folders.iter().position(|listed| *listed == folder);
    let allowed = &folders[..=position.unwrap_or_else(|| panic!("add {folder} to LAYERS"))];
    let mut wrong = Vec::new();
    for path in local_paths(source, file) {
        let is_ordered = path.first().is_some_and(|first| allowed.contains(first));
        if !is_ordered {
            wrong.push(format!("{}: crate::{}", source.path.display(), path.join("::")));
        }
    }
    wrong
}

#[test]
fn no_folder_imports_a_later_one() {
    let mut sources = Vec::new();
    for (base, folders) in LAYERS {
        for folder in *folders {
            assert!(root().join(base).join(folder).is_dir(), "{folder}");
        }
        collect(&root().join(base), &mut sources);
    }
    sources.retain(|Source { path, .. }| {
        let is_root = path.ends_with("src/lib.rs") || path.ends_with("src/main.rs");
        !is_root && !NESTED_CRATES.iter().any(|nested| path.starts_with(nested))
    });
    let wrong: Vec<_> = sources.iter().flat_map(imports_out_of_order).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn an_import_of_a_later_folder_is_found_in_any_spelling() {
    for (file, code, count) in [
        ("metrics/a", "use crate::{\n    ports::{self, A as B},\n    node::{C, d::*},\n};", 2),
        ("metrics/a", "f(\"http://a\", crate::node::g::<u8>());", 1),
        ("metrics/a", "use super::super::node;", 1),
        ("metrics/a", "use super::{super::node, node};", 1),
        ("metrics/mod", "mod tests {\n    use super::node;\n}\nuse super::node;", 1),
        ("metrics/mod", "use super::*;", 1),
        ("metrics/a", "use crate as root;", 1),
        ("metrics/a", "use crate::model::Offset;", 1),
        ("metrics/a", "/// See [`crate::node`].\npub(crate) use crate::ports::Port;", 0),
        ("cli/a", "use duramen::{node, testing};", 1),
        ("ports/mod", "pub use crate::metrics::{handle, log};", 2),
        ("ports/a", "pub use crate::metrics::handle;", 1),
    ] {
        let source = Source { path: format!("src/{file}.rs").into(), text: format!("{code}\n") };
        assert_eq!(imports_out_of_order(&source).len(), count, "{file}: {code}");
    }
}

#[test]
fn the_architecture_lists_the_folders_in_their_order() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let (_, table) = page.split_once("\n| folder |").unwrap();
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let listed: Vec<_> = rows.filter_map(|row| row.split('`').nth(1)?.rsplit('/').nth(1)).collect();
    assert_eq!(listed, [LAYERS[0].1, LAYERS[1].1].concat());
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

/// Returns a package and all that it depends on.
fn needed_by(package: &str) -> Vec<String> {
    let lock = fs::read_to_string(root().join("Cargo.lock")).unwrap();
    let mut needed = vec![package];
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
    needed.into_iter().map(String::from).collect()
}

#[test]
fn crates_keep_their_borders() {
    let borders: [(&str, &[&str]); 7] = [
        ("duramen-client", &["actix", "raft", "casbin", "memberlist", "object_store"]),
        ("duramen-log", &["duramen-metadata", "tokio"]),
        ("duramen-raft", &["duramen-log", "duramen-api"]),
        ("duramen-actors", &["duramen-commands", "duramen-ops", "duramen-net", "duramen-services"]),
        ("duramen-net", &["duramen-api"]),
        ("duramen-runtime", &["duramen-commands", "duramen-frontends"]),
        ("duramen-admin", &["duramen-log", "duramen-raft"]),
    ];
    for (package, forbidden) in borders {
        let needed = needed_by(package);
        assert!(needed.iter().any(|it| it == "duramen-model"), "{package}: {needed:?}");
        let wrong: Vec<_> = needed.iter().filter(|it| forbidden.contains(&it.as_str())).collect();
        assert!(wrong.is_empty(), "{package} depends on {wrong:?}");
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
    for folder in crates.chain(NESTED_CRATES.map(|it| root().join(it))).chain([root().to_owned()]) {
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

#[test]
fn the_http_port_offers_every_method_that_the_console_calls() {
    let offered = fs::read_to_string(root().join("crates/frontends/src/grpc/web.rs")).unwrap();
    let call = regex::Regex::new(r#"\b(?:call|stream)\(\s*("\w+/\w+")"#).unwrap();
    let mut count = 0;
    for folder in ["crates/admin/src/console", "crates/admin/src/console/pages"] {
        let files = fs::read_dir(root().join(folder)).unwrap().map(|entry| entry.unwrap().path());
        for file in files.filter(|file| file.extension().is_some_and(|it| it == "js")) {
            for found in call.captures_iter(&fs::read_to_string(&file).unwrap()) {
                assert!(offered.contains(&found[1]), "{file:?} calls {}", &found[1]);
                count += 1;
            }
        }
    }
    assert!(count > 30, "only {count} calls were found");
}
