//! Lists the files of the web console, so that they can be compiled into the binary. One of them, `runbooks.md`, is a
//! symbolic link to a page of the manual. `cargo package` replaces the link with a copy of that page.

use std::error::Error;
use std::path::PathBuf;

const CONSOLE: &str = "src/console";

#[allow(clippy::disallowed_methods, reason = "a build script writes where Cargo tells it")]
fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={CONSOLE}");
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    Ok(std::fs::write(out.join("console.rs"), console_files()?)?)
}

/// Returns a Rust expression that lists the name and content of each console file that browsers need.
fn console_files() -> std::io::Result<String> {
    let mut files = Vec::new();
    for folder in ["", "pages/"] {
        for entry in std::fs::read_dir(format!("{CONSOLE}/{folder}"))? {
            let name = format!("{folder}{}", entry?.file_name().display());
            if [".html", ".css", ".js", ".svg", ".md"].iter().any(|ending| name.ends_with(ending)) {
                let path = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/{CONSOLE}/{name}")"#);
                files.push(format!("({name:?}, include_bytes!({path}))"));
            }
        }
    }
    files.sort();
    Ok(format!("&[{}]", files.join(",\n")))
}
