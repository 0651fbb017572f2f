//! Rules for the build: the profiles in `Cargo.toml`, and the generated code.

use duramen_client::wire::pb::DESCRIPTORS;
use prost::Message;
use prost_types::FileDescriptorSet;
use std::collections::BTreeMap;
use std::path::Path;

/// Returns the packages in a profile's table, with their levels of optimisation.
fn levels(profile: &str) -> BTreeMap<&'static str, &'static str> {
    let manifest = include_str!("../../Cargo.toml");
    let (_, rest) = manifest.split_once(&format!("\n[profile.{profile}.package]\n")).unwrap();
    let lines = rest.lines().take_while(|line| !line.starts_with('['));
    let settings = lines.map(|line| line.split('#').next().unwrap().trim());
    settings
        .filter(|setting| !setting.is_empty() && !setting.contains(".codegen-units = "))
        .map(|setting| setting.split_once(".opt-level = ").expect("NAME.opt-level = LEVEL"))
        .collect()
}

#[test]
fn the_static_program_has_no_unoptimised_crate() {
    let mut effective = levels("release");
    effective.extend(levels("static"));
    effective.retain(|_, level| *level == "0");
    assert!(effective.is_empty(), "give these a level in [profile.static.package]: {effective:?}");
}

/// A quick check for a forgotten run of the generator. `.ci/check protos` compares all generated files.
#[test]
fn the_generated_descriptors_match_the_proto_files() {
    let generated = FileDescriptorSet::decode(DESCRIPTORS).unwrap();
    let names = generated.file.iter().map(|file| file.name());
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let current = protox::compile(names, [folder]).unwrap();
    assert!(generated == current, "a file in proto/ has changed; run `just generate-protos`");
}
