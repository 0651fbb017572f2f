//! Built-in copies of the `.proto` files under `google/type/` and `confluent/`. Clients' schemas import these files
//! without registering them as schema references.

/// The built-in `.proto` files, concatenated. Each file starts with a line that has `==` and its path, followed by its
/// declarations. The file's folder determines its package.
const FILES: &str = include_str!("builtin.txt");

pub fn source(name: &str) -> Option<String> {
    let mut files = FILES.split("== ").filter_map(|file| file.split_once('\n'));
    let (_, declarations) = files.find(|(known, _)| *known == name)?;
    let package = name.rsplit_once('/')?.0.replace('/', ".");
    Some(format!("syntax = \"proto3\"; package {package};\n{declarations}"))
}
