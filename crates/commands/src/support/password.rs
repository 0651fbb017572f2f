//! Reads passwords from a terminal, a file or standard input. They are never taken from a command-line argument,
//! because other users of the machine can see a process's arguments.

use crate::{Failure, FailureClass};
use duramen_model::escape::one_line;
use duramen_model::text_of;
use std::io::{IsTerminal, Read};
use std::path::Path;

/// The maximum number of bytes to read, which exceeds the length of any password.
const BYTES_MAX: u64 = 4 << 10;

/// Prompts for a password at the terminal, without echoing it.
pub fn prompt_for_password(name: &str) -> Result<String, Failure> {
    prompt(&format!("password of {}: ", one_line(name))).map_err(|failure| {
        failure.advice("name a file with --password-file, or set DURAMEN_PASSWORD")
    })
}

/// Reads a new password. At a terminal it must be typed twice, and otherwise it is read from standard input.
pub fn read_new_password(name: &str) -> Result<String, Failure> {
    if !std::io::stdin().is_terminal() {
        return read(&mut std::io::stdin(), "standard input");
    }
    let password = prompt(&format!("new password of {}: ", one_line(name)))?;
    if prompt("repeat the password: ")? != password {
        return Err(Failure::new(
            FailureClass::BadInput,
            "the passwords differ; nothing was changed",
        ));
    }
    Ok(password)
}

/// Reads a password from a file.
#[allow(clippy::disallowed_methods, reason = "reads the password file")]
pub fn of_file(file: &Path) -> Result<String, Failure> {
    let from = file.display().to_string();
    read(&mut std::fs::File::open(file).map_err(|error| unreadable(&from, &error))?, &from)
}

fn prompt(text: &str) -> Result<String, Failure> {
    rpassword::prompt_password(text).map_err(|error| {
        Failure::new(FailureClass::BadInput, "cannot ask for the password at a terminal")
            .cause(error.to_string())
    })
}

/// Reads a password and strips the trailing line break. Spaces are kept, because they are part of the password.
fn read(source: &mut dyn Read, from: &str) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = source.take(BYTES_MAX).read_to_end(&mut bytes);
    let text = read.and_then(|_| text_of(bytes)).map_err(|error| unreadable(from, &error))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(Failure::new(FailureClass::BadInput, format!("{from} contains no password"))),
        password => Ok(password.into()),
    }
}

fn unreadable(from: &str, error: &std::io::Error) -> Failure {
    Failure::io(format!("cannot read the password from {from}"), error)
}
