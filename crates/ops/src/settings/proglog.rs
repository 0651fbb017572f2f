//! Translates the configuration keys of proglog, the commit log from "Distributed Services with Go", into duramen's,
//! so that a proglog configuration file can start a node.

use super::Origin;
use super::error::SettingProblem;
use super::file::{ConfigFileEntry, ConfigFileValue};
use std::path::Path;

/// The proglog keys that map directly to a duramen key with the same value.
const KEY_ALIASES: [(&str, &str); 13] = [
    ("data-dir", "data_dir"),
    ("node-name", "node.name"),
    ("bind-addr", "gossip.addr"),
    ("start-join-addrs", "gossip.join"),
    ("server-tls-cert-file", "tls.cert_file"),
    ("server-tls-key-file", "tls.key_file"),
    ("server-tls-ca-file", "tls.ca_file"),
    ("peer-tls-cert-file", "tls.peer_cert_file"),
    ("peer-tls-key-file", "tls.peer_key_file"),
    ("peer-tls-ca-file", "tls.peer_ca_file"),
    ("acl-model-file", "access.model_file"),
    // proglog itself reads this misspelt key, so accept it too.
    ("acl-mode-file", "access.model_file"),
    ("acl-policy-file", "access.policy_file"),
];

/// Returns the entries of a file, with proglog's keys replaced by duramen's.
pub fn translate_keys(
    file: &Path,
    entries: Vec<ConfigFileEntry>,
    faults: &mut Vec<SettingProblem>,
    warnings: &mut Vec<String>,
) -> Vec<ConfigFileEntry> {
    let host = entries.iter().find_map(|entry| match &entry.value {
        ConfigFileValue::Text(text) if entry.key == "bind-addr" => {
            Some(text.rsplit_once(':')?.0.to_owned())
        }
        _ => None,
    });
    let joins = entries.iter().any(|entry| {
        let is_list = matches!(&entry.value, ConfigFileValue::List(list) if !list.is_empty());
        entry.key == "start-join-addrs" && is_list
    });
    let mut ours = Vec::with_capacity(entries.len());
    for mut entry in entries {
        let origin = || Origin::File { file: file.to_owned(), line: entry.line };
        if let Some((_, key)) = KEY_ALIASES.iter().find(|(theirs, _)| *theirs == entry.key) {
            // In proglog's configuration, an empty file name means that the setting is unset.
            if key.ends_with("_file") && entry.value == ConfigFileValue::Text(String::new()) {
                continue;
            }
            entry.key = (*key).to_owned();
        } else if entry.key == "rpc-port" {
            let host = host.as_deref().unwrap_or("127.0.0.1");
            entry.key = "rpc.addr".into();
            if let ConfigFileValue::Integer(port) = &entry.value {
                entry.value = ConfigFileValue::Text(format!("{host}:{port}"));
            }
        } else if entry.key == "bootstrap" {
            match entry.value {
                ConfigFileValue::Boolean(true) if joins => warnings.push(format!(
                    "{}: bootstrap is true and there are addresses to join: the node joins them",
                    origin()
                )),
                // `bootstrap` needs no translation: without addresses to join, a node with an empty directory starts a
                // new cluster anyway.
                ConfigFileValue::Boolean(_) => {}
                _ => faults.push(SettingProblem::WrongKind {
                    origin: origin(),
                    key: "bootstrap",
                    found: "something else".into(),
                    expected: "true or false",
                }),
            }
            continue;
        }
        ours.push(entry);
    }
    ours
}
