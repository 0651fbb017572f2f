//! Fuzzes the reading of the files of `duramen apply` and `duramen group reset`.

use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_commands::group::read_offsets;
use duramen_commands::manifest::{ManifestFile, ManifestReader, Secrets};

struct AnySecret;

impl Secrets for AnySecret {
    fn of_file(&self, _: &str) -> Result<String, String> {
        Ok("secret".into())
    }

    fn of_variable(&self, _: &str) -> Result<String, String> {
        Err("not set".into())
    }
}

fn read(text: &str) -> Result<pb::PlanRequest, Vec<String>> {
    let mut reader = ManifestReader::default();
    reader.read("file", text, &AnySecret);
    reader.finish()
}

pub(super) fn run(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    assert!(read_offsets(text).map_or(0, |offsets| offsets.len()) <= text.len() / 5);
    let result = read(text);
    assert_eq!(result, read(text), "results differ for the same file");
    let mut manifest = match result {
        Ok(request) => request.manifest.unwrap_or_default(),
        Err(problems) => {
            assert!(problems.iter().all(|problem| problem.starts_with("file:")), "{problems:?}");
            return;
        }
    };
    // An export has all counts.
    for topic in &mut manifest.topics {
        topic.partitions = topic.partitions.max(1);
        topic.replication_factor = topic.replication_factor.max(1);
    }
    manifest.namespaces.iter_mut().for_each(|it| it.shards = it.shards.max(1));
    let file = ManifestFile::new(manifest, &[]);
    let again = read(&file.to_yaml())
        .unwrap_or_else(|problems| panic!("an export is rejected: {problems:?}"));
    assert_eq!(
        ManifestFile::new(again.manifest.unwrap_or_default(), &[]),
        file,
        "written and read again"
    );
}

pub(super) fn seeds() -> Vec<Vec<u8>> {
    let texts = [
        "prefixes: [a.*]\nignore: [a.app-*]\ntopics:\n  a.x:\n  a.y:\n    partitions: 3\n    settings: {retention.ms: -1}\n",
        "topics:\n  a: &usual {replication_factor: 3}\n  b:\n    <<: *usual\n---\nnamespaces: {jobs: {shards: 2}}\n",
        "users:\n  ada: {password_file: ada.txt}\n  bob:\nroles:\n  team: [ada, bob]\n",
        "acls:\n  - {subject: role:team, object: 'group:a.*', actions: [Read], effect: deny}\n",
        "quotas:\n  '*': {write_bytes: 1MiB}\nlimits:\n  a.*: {topics_max: 5, retention_age_max: 30d, deletion_protection: true}\n",
    ];
    texts.map(|text| text.as_bytes().to_vec()).to_vec()
}
