//! Finds and reads the files of `duramen apply`, and the passwords that they refer to.

use crate::manifest::{ManifestReader, Secrets, problems_failure};
use crate::support::{password, path, text_file};
use crate::{Failure, FailureClass};
use duramen_client::wire::pb::duramen::v1 as pb;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// Reads the given files and directories as one manifest.
pub(super) fn read(paths: &[PathBuf]) -> Result<pb::PlanRequest, Failure> {
    let mut reader = ManifestReader::default();
    let mut is_blank = true;
    let mut seen = BTreeSet::new();
    for given in paths {
        for file in files_in(given)? {
            // A file that is named twice, also through a link, does not declare its objects twice.
            if !seen.insert(file.canonicalize().unwrap_or_else(|_| file.clone())) {
                continue;
            }
            let name = if file == Path::new(text_file::STANDARD_INPUT) {
                "(stdin)".into()
            } else {
                file.display().to_string()
            };
            let text = text_file::read(&file)
                .map_err(|error| Failure::io(format!("cannot read {name}"), &error))?;
            is_blank &= text.trim().is_empty();
            reader.read(&name, &text, &Surroundings(file.parent().unwrap_or(Path::new(""))));
        }
    }
    let request =
        reader.finish().map_err(|problems| problems_failure(FailureClass::BadInput, &problems))?;
    if is_blank {
        return Err(Failure::new(FailureClass::BadInput, "the files are empty")
            .advice("`duramen export` prints a manifest to begin with"));
    }
    Ok(request)
}

/// Returns the manifests below a directory, in the order of their names, or else the path itself.
fn files_in(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.into()]);
    }
    let is_visible =
        |it: &DirEntry| it.depth() == 0 || !it.file_name().as_encoded_bytes().starts_with(b".");
    let mut files = Vec::new();
    for entry in WalkDir::new(path)
        .follow_links(true)
        .sort_by_file_name()
        .into_iter()
        .filter_entry(is_visible)
    {
        let entry = entry.map_err(|error| {
            Failure::io(format!("cannot list {}", path.display()), &error.into())
        })?;
        let extension = entry.path().extension().unwrap_or_default();
        if entry.file_type().is_file()
            && ["yaml", "yml"].iter().any(|it| extension.eq_ignore_ascii_case(it))
        {
            files.push(entry.into_path());
        }
    }
    if files.is_empty() {
        let error = format!("the directory {} has no *.yaml or *.yml files", path.display());
        return Err(Failure::new(FailureClass::BadInput, error)
            .advice("`duramen export` prints a manifest to begin with"));
    }
    Ok(files)
}

/// The process's environment, and the directory of a manifest, to which its paths are relative.
struct Surroundings<'d>(&'d Path);

impl Secrets for Surroundings<'_> {
    fn of_file(&self, file: &str) -> Result<String, String> {
        let file = self.0.join(path::expand_home(Path::new(file))?);
        password::of_file(&file).map_err(|Failure { error, cause, .. }| match cause {
            Some(cause) => format!("{error}: {cause}"),
            None => error,
        })
    }

    fn of_variable(&self, name: &str) -> Result<String, String> {
        // The name is not quoted, because a template may have replaced it with the password.
        let password = std::env::var(name).ok().filter(|password| !password.is_empty());
        password
            .ok_or_else(|| "the variable that password_env names is not set, or is empty".into())
    }
}
