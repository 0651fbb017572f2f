//! Asks for confirmation before an action that cannot be undone.

use crate::{Failure, FailureClass};
use duramen_model::escape::one_line;
use std::io::{IsTerminal, Write};

/// Whether the user has confirmed an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "it reports what was done without asking"]
pub enum UserConfirmation {
    /// The user confirmed by typing the name of the affected object, or passed `--yes`.
    Given,
    /// The user could not be prompted, because standard input is not a terminal. The command proceeds anyway, because
    /// scripts rely on that.
    NotAsked,
}

impl UserConfirmation {
    /// Returns the consent without a prompt if `--yes` was passed (`assume_yes`) or standard input is not a terminal.
    /// Otherwise returns `None`, and the caller must prompt with `UserConfirmation::ask`.
    pub fn without_asking(assume_yes: bool) -> Option<Self> {
        Self::of(assume_yes, std::io::stdin().is_terminal())
    }

    fn of(assume_yes: bool, is_terminal: bool) -> Option<Self> {
        match (assume_yes, is_terminal) {
            (true, _) => Some(Self::Given),
            (false, false) => Some(Self::NotAsked),
            (false, true) => None,
        }
    }

    /// Obtains consent to remove something. Prompts unless `assume_yes` is set or standard input is not a terminal.
    pub fn obtain(what: &str, name: &str, assume_yes: bool) -> Result<Self, Failure> {
        Self::without_asking(assume_yes).map_or_else(|| Self::ask(what, name), Ok)
    }

    /// Asks the user to type the name of the object that will be removed.
    pub fn ask(what: &str, name: &str) -> Result<Self, Failure> {
        eprint!(
            "{}\ntype \"{}\" to continue: ",
            duramen_model::escape::lines(what),
            one_line(name)
        );
        let mut typed = String::new();
        let read = std::io::stderr().flush().and_then(|()| std::io::stdin().read_line(&mut typed));
        read.map_err(|error| Failure::io("cannot read the confirmation", &error))?;
        Self::of_typed(&typed, name)
    }

    fn of_typed(typed: &str, name: &str) -> Result<Self, Failure> {
        if typed.trim() == name {
            return Ok(Self::Given);
        }
        Err(Failure::new(FailureClass::BadInput, "nothing was done: the name was not typed")
            .advice("repeat the command, or give --yes to skip this question"))
    }

    /// Prints a note about the completed action if it ran without confirmation.
    pub fn print_note(self, done: &str) {
        if let Some(note) = self.note(done) {
            eprintln!("{note}");
        }
    }

    fn note(self, done: &str) -> Option<String> {
        (self == Self::NotAsked).then(|| {
            format!(
                "note: done without confirmation, because standard input is not a terminal: {}; \
                 --yes hides this note",
                one_line(done)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_goes_for_good_must_be_named_at_a_terminal() {
        assert_eq!(UserConfirmation::of(false, true), None, "somebody is asked");
        assert_eq!(UserConfirmation::of_typed("orders\n", "orders"), Ok(UserConfirmation::Given));
        for typed in ["", "\n", "order", "y\n"] {
            let failure = UserConfirmation::of_typed(typed, "orders").unwrap_err();
            assert_eq!(failure.class, FailureClass::BadInput);
        }
    }

    #[test]
    fn without_a_terminal_a_command_acts_and_says_that_it_did_not_ask() {
        let consent = UserConfirmation::of(false, false).unwrap();
        let note = consent.note("topic orders was deleted").unwrap();
        for part in ["without confirmation", "topic orders was deleted", "--yes"] {
            assert!(note.contains(part), "{note}");
        }
        for is_terminal in [true, false] {
            let consent = UserConfirmation::of(true, is_terminal).unwrap();
            assert_eq!(consent.note("topic orders is gone"), None, "--yes was given");
        }
    }
}
