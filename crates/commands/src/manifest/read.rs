//! Turns the texts of manifests into one request for a plan.

use super::format::{Acl, ClientQuota, Limits, Located, ManifestFile, Quota, Section, Topic, User};
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_metadata::access::ANYONE;
use duramen_ops::settings::{ByteSize, parse_duration};
use duramen_ops::yaml::read_documents;
use pb::ManifestSection;

/// The sources of the passwords that a manifest refers to.
pub trait Secrets {
    /// Returns the password in a file, or why there is none.
    fn of_file(&self, path: &str) -> Result<String, String>;
    /// Returns the password in an environment variable, or why there is none.
    fn of_variable(&self, name: &str) -> Result<String, String>;
}

/// Collects the declarations of several files, and their problems.
#[derive(Debug, Default)]
pub struct ManifestReader {
    request: pb::PlanRequest,
    manifest: pb::Manifest,
    /// The name of the file that is being read.
    file: String,
    problems: Vec<String>,
}

impl ManifestReader {
    /// Reads the text of the file that messages call `file`.
    pub fn read(&mut self, file: &str, text: &str, secrets: &dyn Secrets) {
        self.file = file.into();
        match read_documents::<ManifestFile>(text) {
            Ok(documents) => documents.into_iter().for_each(|it| self.add(it, secrets)),
            Err(error) => self.report(error.line as u64, &error.message),
        }
    }

    /// Returns the request.
    ///
    /// # Errors
    /// Returns all problems, each with its file and line.
    pub fn finish(self) -> Result<pb::PlanRequest, Vec<String>> {
        if !self.problems.is_empty() {
            return Err(self.problems);
        }
        Ok(pb::PlanRequest { manifest: Some(self.manifest), ..self.request })
    }

    fn add(&mut self, file: ManifestFile, secrets: &dyn Secrets) {
        self.add_prefixes(&file);
        for (name, topic) in entries(file.topics) {
            let topic = self.topic(name, topic);
            self.manifest.topics.push(topic);
        }
        for (name, namespace) in entries(file.namespaces) {
            let shards = self.count("shards", namespace.shards);
            let origin = self.origin(name.line);
            self.manifest.namespaces.push(pb::DeclaredNamespace {
                origin,
                name: name.value,
                shards,
            });
        }
        for (name, user) in entries(file.users) {
            let password = self.password(user, secrets);
            let origin = self.origin(name.line);
            self.manifest.users.push(pb::DeclaredUser { origin, name: name.value, password });
        }
        for (name, members) in entries(file.roles) {
            let origin = self.origin(name.line);
            self.manifest.roles.push(pb::DeclaredRole { origin, name: name.value, members });
        }
        for Located { line, value: Acl { subject, object, actions, effect } } in
            file.acls.into_iter().flatten()
        {
            let origin = self.origin(line);
            let is_deny = !effect.is_allow();
            self.manifest.acls.push(pb::DeclaredAcl { origin, subject, object, actions, is_deny });
        }
        for (name, quota) in entries(file.quotas) {
            let origin = self.origin(name.line);
            let quota = Some(self.quota(name.value, quota));
            self.manifest.quotas.push(pb::DeclaredQuota { origin, quota });
        }
        for Located { line, value } in file.client_quotas.into_iter().flatten() {
            let ClientQuota { user, client_id, write_bytes, read_bytes, requests } = value;
            if client_id.is_empty() || user.as_ref().is_some_and(String::is_empty) {
                self.report(line, "a user or a client id must not be empty");
            }
            let quota =
                self.quota(user.unwrap_or_default(), Quota { write_bytes, read_bytes, requests });
            let quota = Some(pb::UserQuota { client_id, ..quota });
            self.manifest.quotas.push(pb::DeclaredQuota { origin: self.origin(line), quota });
        }
        for (prefix, limits) in entries(file.limits) {
            let origin = self.origin(prefix.line);
            let limits = Some(self.limits(prefix.value, limits));
            self.manifest.limits.push(pb::DeclaredLimits { origin, limits });
        }
    }

    /// A file's prefixes apply only to its own sections, so a team's topics and its ACLs can be in different files.
    fn add_prefixes(&mut self, file: &ManifestFile) {
        let sections = [
            (ManifestSection::Topics, file.topics.is_some()),
            (ManifestSection::Namespaces, file.namespaces.is_some()),
            (ManifestSection::Users, file.users.is_some()),
            (ManifestSection::Roles, file.roles.is_some()),
            (ManifestSection::Acls, file.acls.is_some()),
            (ManifestSection::Quotas, file.quotas.is_some() || file.client_quotas.is_some()),
            (ManifestSection::Limits, file.limits.is_some()),
        ];
        for prefix in self.prefixes(file.prefixes.as_deref()) {
            for (section, _) in sections.iter().filter(|(_, is_present)| *is_present) {
                self.request
                    .managed
                    .push(pb::ManagedPrefix { section: *section as i32, prefix: prefix.clone() });
            }
        }
        let ignored = self.prefixes(file.ignore.as_deref());
        self.request.ignored.extend(ignored);
    }

    fn prefixes(&mut self, patterns: Option<&[Located<String>]>) -> Vec<String> {
        let patterns = patterns.into_iter().flatten().cloned();
        patterns.filter_map(|pattern| self.parse(Some(pattern), crate::limit::prefix)).collect()
    }

    fn topic(&mut self, name: Located<String>, topic: Topic) -> pb::DeclaredTopic {
        let mut settings = Vec::new();
        for (Located { line, value: name }, value) in entries(topic.settings) {
            // In Kafka, an empty `cleanup.policy` keeps all records. That is too easy to write by accident.
            if value.trim().is_empty() {
                self.report(line, &format!("{name} has no value: give one, or remove the line"));
            }
            settings.push(pb::DeclaredSetting { origin: self.origin(line), name, value });
        }
        pb::DeclaredTopic {
            origin: self.origin(name.line),
            name: name.value,
            partitions: self.count("partitions", topic.partitions),
            replication_factor: self.count("replication_factor", topic.replication_factor),
            settings,
        }
    }

    /// Returns a count as requests have it, where 0 means that it is not declared.
    fn count(&mut self, key: &str, count: Option<Located<u32>>) -> u32 {
        let Some(Located { line, value }) = count else { return 0 };
        if value == 0 {
            self.report(line, &format!("{key} must be at least 1"));
        }
        value
    }

    fn password(&mut self, user: User, secrets: &dyn Secrets) -> Option<String> {
        if let Some(inline) = user.password {
            self.report(
                inline.line,
                "a manifest holds no passwords: give a password_file or a password_env",
            );
        }
        match (user.password_file, user.password_env) {
            (Some(file), Some(_)) => {
                self.report(file.line, "give either password_file or password_env");
                None
            }
            (file @ Some(_), None) => self.parse(file, |path| secrets.of_file(path)),
            (None, variable) => self.parse(variable, |name| secrets.of_variable(name)),
        }
    }

    fn quota(&mut self, user: String, quota: Quota) -> pb::UserQuota {
        let is_default = user == ANYONE;
        pb::UserQuota {
            user: if is_default { String::new() } else { user },
            is_default,
            write_bytes_per_second: self.parse(quota.write_bytes, bytes),
            read_bytes_per_second: self.parse(quota.read_bytes, bytes),
            requests_per_second: quota.requests,
            client_id: String::new(),
        }
    }

    fn limits(&mut self, prefix: String, limits: Limits) -> pb::PrefixLimits {
        let ms = |text: &str| {
            let age =
                parse_duration(text).ok_or("expected a time with its unit, such as 12h or 30d")?;
            Ok(age.as_millis() as u64)
        };
        pb::PrefixLimits {
            prefix,
            topics_max: limits.topics_max,
            partitions_max: limits.partitions_max,
            replication_factor_min: limits.replication_factor_min,
            retention_ms_max: self.parse(limits.retention_age_max, ms),
            retention_bytes_max: self.parse(limits.retention_bytes_max, bytes),
            deletion_protection: limits.deletion_protection,
        }
    }

    fn parse<T>(
        &mut self,
        text: Option<Located<String>>,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        let Located { line, value } = text?;
        parse(&value).map_err(|problem| self.report(line, &problem)).ok()
    }

    fn origin(&self, line: u64) -> String {
        format!("{}:{line}", self.file)
    }

    fn report(&mut self, line: u64, problem: &str) {
        self.problems.push(format!("{}: {problem}", self.origin(line)));
    }
}

fn entries<T: Default>(section: Section<T>) -> impl Iterator<Item = (Located<String>, T)> {
    section.into_iter().flatten().map(|(name, keys)| (name, keys.unwrap_or_default()))
}

fn bytes(text: &str) -> Result<u64, String> {
    text.parse().map(ByteSize::bytes).map_err(|expected| format!("expected {expected}"))
}
