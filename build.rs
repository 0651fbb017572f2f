//! Compiles the protobuf files with `protox`, so that a build needs no `protoc`.

use std::error::Error;
use std::path::PathBuf;

const FILES: [&str; 8] = [
    "proto/log/v1/log.proto",
    "proto/duramen/v1/log.proto",
    "proto/duramen/v1/observe.proto",
    "proto/duramen/v1/admin.proto",
    "proto/duramen/v1/groups.proto",
    "proto/duramen/v1/queue.proto",
    "proto/duramen/v1/peer.proto",
    "proto/duramen/plugin/v1/plugin.proto",
];

/// The web console.
const CONSOLE: &str = "src/frontends/http/console";

/// Messages that are also shown as JSON, by their field names.
const SHOWN_AS_JSON: &[&str] = &[
    "TreeResponse",
    "Place",
    "SlowestMessage",
    "MessageInHand",
    "Envelope",
    "Explanation",
    "CommandResponse",
    "AffectedPlace",
    "LogLevels",
    "AlertsResponse",
    "Alert",
    "ListPluginsResponse",
    "PluginStatus",
    "DnsFaults",
    "RegisterServiceResponse",
    "ServiceRegistrations",
    "ServiceRegistration",
    "DnsFault",
    "ClusterStatus",
    "NodeStatus",
    "TopicDescription",
    "TopicSettings",
    "PartitionPlacement",
    "ReplicaPlacement",
    "ListTopicsResponse",
    "NodeActionResponse",
    "AccessState",
    "TestAccessResponse",
    "FinishUpgradeResponse",
    "ListGroupsResponse",
    "GroupSummary",
    "GroupDescription",
    "GroupMember",
    "GroupPartition",
    "GroupTrouble",
    "Namespace",
    "ListNamespacesResponse",
    "EnqueueResponse",
    "EnqueuedMessage",
    "DescribeQueuesResponse",
    "QueueStatus",
    "ShardStatus",
];

#[allow(clippy::disallowed_methods, reason = "a build script writes where Cargo tells it")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=proto");
    println!("cargo:rerun-if-env-changed=DURAMEN_COMMIT");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let descriptors = protox::compile(FILES, ["proto"])?;
    let mut served = descriptors.clone();
    served.file.retain(|file| !file.name().ends_with("/plugin.proto"));
    std::fs::write(out.join("descriptors.bin"), prost::Message::encode_to_vec(&served))?;
    // Nodes check messages from other nodes before they decode them, so these have their own codec.
    let is_peer = |name: &str| name.ends_with("/peer.proto");
    let mut rest = descriptors;
    let mut peer = rest.clone();
    peer.file.retain(|file| is_peer(file.name()));
    rest.file.retain(|file| !is_peer(file.name()));
    let apart = out.join("peer");
    std::fs::create_dir_all(&apart)?;
    tonic_prost_build::configure()
        .bytes(".")
        .codec_path("crate::wire::peer::PeerCodec")
        .out_dir(apart)
        .compile_fds(peer)?;
    let mut builder =
        tonic_prost_build::configure().bytes(".").codec_path("crate::wire::codec::LeanCodec");
    for message in SHOWN_AS_JSON {
        let path = format!(".duramen.v1.{message}");
        builder = builder.message_attribute(path, "#[derive(serde::Serialize)]");
    }
    builder.compile_fds(rest)?;
    println!("cargo:rerun-if-changed={CONSOLE}");
    std::fs::write(out.join("console.rs"), console_files()?)?;
    // Cargo also sets these variables for programs that it runs. Named DURAMEN_…, a node would read them as settings.
    println!("cargo:rustc-env=BUILT_FROM_COMMIT={}", commit());
    println!("cargo:rustc-env=BUILT_FOR_TARGET={}", std::env::var("TARGET")?);
    println!("cargo:rustc-env=BUILT_BY_RUSTC={}", rustc_version());
    Ok(())
}

/// A Rust expression: the name and the content of each file of the console that browsers need.
fn console_files() -> std::io::Result<String> {
    let mut files = Vec::new();
    for folder in ["", "pages/"] {
        for entry in std::fs::read_dir(format!("{CONSOLE}/{folder}"))? {
            let name = format!("{folder}{}", entry?.file_name().display());
            if [".html", ".css", ".js", ".svg"].iter().any(|ending| name.ends_with(ending)) {
                let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/{CONSOLE}/{name}")"#);
                files.push(format!("({name:?}, include_bytes!({path}))"));
            }
        }
    }
    files.sort();
    Ok(format!("&[{}]", files.join(",\n")))
}

/// The commit that `deploy/release` names. Asking git would recompile the library after every commit.
fn commit() -> String {
    std::env::var("DURAMEN_COMMIT").unwrap_or_else(|_| "unknown".into())
}

fn rustc_version() -> String {
    let rustc = std::env::var("RUSTC").unwrap_or_else(|_| "rustc".into());
    output(&rustc, &["--version"]).unwrap_or_else(|| "unknown".into())
}

fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = std::process::Command::new(program).args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
