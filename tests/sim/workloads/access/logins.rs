//! Checks which changes of users end a login, without a cluster. A seed's cluster sees at most one such change.

use super::SUBJECTS;
use crate::plan::pick;
use crate::state_machines::{ModelRun, expect};
use duramen::testing::Chance;
use duramen_metadata::access::scram::{SaltedKeys, Scram, SecretBytes};
use duramen_metadata::cluster::{SEED_BYTES, UserChange, Users};

const ITERATIONS: u32 = 4096;
const SALT: &[u8] = b"salt";
const DELETION_ONE_IN: u64 = 3;

#[derive(Debug)]
struct Login {
    name: &'static str,
    generation: u64,
    is_valid: bool,
}

/// Each step deletes a user, or sets a new password and logs in with it.
pub struct LoginsRun {
    chance: Chance,
    users: Users,
    logins: Vec<Login>,
}

impl ModelRun for LoginsRun {
    fn new(chance: Chance) -> Self {
        Self { chance, users: Users::default(), logins: Vec::new() }
    }

    fn step(&mut self) {
        let name = pick(&mut self.chance, &SUBJECTS);
        for login in &mut self.logins {
            login.is_valid &= login.name != name;
        }
        if self.users.by_name.contains_key(name) && self.chance.below(DELETION_ONE_IN) == 0 {
            self.users.apply(&UserChange::Delete { name: name.into() }).unwrap();
        } else {
            self.users.apply(&draw_password_change(name, &mut self.chance)).unwrap();
            let generation = self.users.keys_of(name, None).1.expect("the user exists");
            self.logins.push(Login { name, generation, is_valid: true });
        }
        for login in &self.logins {
            let is_valid = self.users.is_unchanged(login.name, login.generation);
            expect("a login lasts until its user changes", is_valid == login.is_valid, login);
        }
    }
}

fn draw_password_change(name: &str, chance: &mut Chance) -> UserChange {
    let mechanism = pick(chance, &[Scram::Sha256, Scram::Sha512]);
    // One iteration is enough, because the password is never verified.
    let salted = mechanism.salted_password(&chance.next_u64().to_be_bytes(), SALT, 1);
    UserChange::Alter {
        name: name.into(),
        remove: Vec::new(),
        set: vec![SaltedKeys::of_salted_password(mechanism, ITERATIONS, SALT, &salted).unwrap()],
        seed: SecretBytes(vec![0; SEED_BYTES]),
    }
}
