//! The requests that read schemas and subjects. Lists leave out what the client may not read.

use super::RESPONSE_BYTES_MAX;
use super::indexes::is_ambiguous;
use super::request::{SubjectName, VersionSelector};
use super::work::{RegistryRequestHandler, RegistryResult, response_too_large};
use duramen_api::schemas::SubjectVersion;
use duramen_schemas::{Format, SchemaWorkBudget};
use serde_json::{Value, json};

/// The maximum number of schemas in one response, as in Confluent's registry.
const LISTED_MAX: usize = 1_000;

impl RegistryRequestHandler<'_> {
    fn definition(&self, id: u32, budget: &mut SchemaWorkBudget) -> RegistryResult<Value> {
        let query = &self.request.query;
        let stored = self.stored(id)?;
        let mut body = json!(stored.definition);
        if stored.definition.format != Format::Protobuf {
            return Ok(body);
        }
        if query.is_serialized {
            body["schema"] = self.parse_for_records(stored, budget)?.serialized().into();
        }
        if query.check_indexes {
            let schema = self.parse(&stored.definition, budget)?;
            body["ambiguousIndexes"] = is_ambiguous(stored, &schema).into();
        }
        Ok(body)
    }

    pub fn version_to_json(
        &self,
        subject: &str,
        number: i32,
        version: SubjectVersion,
        budget: &mut SchemaWorkBudget,
    ) -> RegistryResult<Value> {
        let mut body = self.definition(version.id, budget)?;
        body["subject"] = subject.into();
        body["version"] = number.into();
        body["id"] = version.id.into();
        if version.deleted {
            body["deleted"] = true.into();
        }
        Ok(body)
    }

    pub fn by_id(&self, id: u32) -> RegistryResult<Value> {
        self.stored(id)?;
        self.check_may_read_id(id)?;
        let mut body = self.definition(id, &mut SchemaWorkBudget::default())?;
        if self.request.query.fetch_max_id {
            body["maxId"] = self.registry.counter().last_id.into();
        }
        if self.request.query.include_subjects {
            body["subjects"] = self.subjects_of(id)?;
        }
        Ok(body)
    }

    fn uses(&self, id: u32) -> RegistryResult<Vec<(&str, i32)>> {
        self.stored(id)?;
        self.check_may_read_id(id)?;
        let mut visible = Vec::new();
        for (subject, number) in self.registry.uses(id) {
            if self.request.query.shows(self.is_deleted(subject, number))
                && self.may_read_subject(subject)?
            {
                visible.push((&**subject, number));
            }
        }
        Ok(visible)
    }

    pub fn subjects_of(&self, id: u32) -> RegistryResult<Value> {
        let mut subjects: Vec<_> = self.uses(id)?.into_iter().map(|(subject, _)| subject).collect();
        subjects.dedup();
        Ok(self.request.query.page(subjects.into_iter()).collect())
    }

    pub fn versions_of(&self, id: u32) -> RegistryResult<Value> {
        let page = self.request.query.page(self.uses(id)?.into_iter());
        Ok(page.map(|(subject, number)| json!({"subject": subject, "version": number})).collect())
    }

    fn visible(&self) -> RegistryResult<Vec<&SubjectName>> {
        let mut visible = Vec::new();
        for subject in self.registry.subjects(&self.request.query.prefix) {
            visible.extend(self.may_read_subject(subject)?.then_some(subject));
        }
        Ok(visible)
    }

    pub fn subjects(&self) -> RegistryResult<Value> {
        let query = &self.request.query;
        let visible =
            self.visible()?.into_iter().filter(|it| query.shows(self.live(it).next().is_none()));
        Ok(query.page(visible).map(|subject| &**subject).collect())
    }

    fn listed_versions(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = (i32, SubjectVersion)> {
        self.registry
            .versions(subject)
            .filter(|(_, version)| self.request.query.shows(version.deleted))
    }

    pub fn schemas(&self) -> RegistryResult<Value> {
        let query = &self.request.query;
        let budget = &mut SchemaWorkBudget::default();
        let all = self.visible()?.into_iter().flat_map(|subject| {
            let latest =
                if query.latest_only { self.listed_versions(subject).next_back() } else { None };
            let versions =
                self.listed_versions(subject).take(if query.latest_only { 0 } else { usize::MAX });
            versions.chain(latest).map(move |version| (subject, version))
        });
        let mut bytes = 0;
        let show = |(subject, (number, version)): (&SubjectName, (i32, SubjectVersion))| {
            bytes += self.stored(version.id)?.bytes();
            if bytes > RESPONSE_BYTES_MAX {
                Err(response_too_large())
            } else {
                self.version_to_json(subject, number, version, budget)
            }
        };
        query.page(all).take(LISTED_MAX).map(show).collect()
    }

    pub fn overview(&self) -> RegistryResult<Value> {
        let mut rows = Vec::new();
        for subject in self.visible()? {
            let Some((number, latest)) = self.listed_versions(subject).next_back() else {
                continue;
            };
            rows.push(json!({
                "subject": &**subject,
                "version": number,
                "id": latest.id,
                "schemaType": self.stored(latest.id)?.definition.format,
                "versions": self.listed_versions(subject).count(),
                "compatibilityLevel": self.registry.level(subject),
                "deleted": self.live(subject).next().is_none(),
            }));
        }
        Ok(self.request.query.page(rows.into_iter()).collect())
    }

    pub fn versions(&self, subject: &str) -> RegistryResult<Value> {
        let query = &self.request.query;
        self.check_may_read_subject(subject)?;
        self.find(subject, VersionSelector::Latest, query.deleted || query.deleted_only)?;
        Ok(query.page(self.listed_versions(subject)).map(|(number, _)| number).collect())
    }

    pub fn version(&self, subject: &str, which: VersionSelector) -> RegistryResult<Value> {
        let found = self.find(subject, which, self.request.query.deleted);
        self.check_may_read_version(subject, found.as_ref().map_or(0, |(number, _)| *number))?;
        let (number, version) = found?;
        self.version_to_json(subject, number, version, &mut SchemaWorkBudget::default())
    }

    pub fn referrers(&self, subject: &str, which: VersionSelector) -> RegistryResult<Value> {
        self.check_may_read_subject(subject)?;
        let (number, _) = self.find(subject, which, true)?;
        let ids = self.registry.referrers(subject, number).filter(|id| self.is_live(*id));
        Ok(self.request.query.page(ids).collect())
    }
}
