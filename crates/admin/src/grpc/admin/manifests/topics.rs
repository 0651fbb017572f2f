//! Plans topics, and the namespaces of the work queue.

use super::super::arguments::topic_name;
use super::planner::{Change, Obstacle, Planned, Planner, Stage, detail};
use super::settings;
use duramen_client::wire::pb::duramen::v1 as pb;
use duramen_frontends::{namespace_name, shard_count};
use duramen_metadata::access::Action;
use duramen_metadata::cluster::{
    Command, INTERNAL, QUEUE_SERVICE, RejectionKind, Topic, TopicSettings,
};
use duramen_model::{AUDIT_TOPIC, FIRST_TOPIC, TopicName};
use pb::ManifestSection;
use pb::plan_step::Request;
use std::collections::BTreeSet;

/// Returns the section in which a manifest declares a topic, or `None` if it cannot be declared.
pub(super) fn section_of(name: &TopicName, topic: &Topic) -> Option<ManifestSection> {
    if topic.settings.belong_to_nodes(name) || topic.is_hidden() {
        return None;
    }
    Some(if topic.internal().is_some() {
        ManifestSection::Namespaces
    } else {
        ManifestSection::Topics
    })
}

impl<'p> Planner<'p> {
    pub(super) fn set_topic(&mut self, declared: &pb::DeclaredTopic) -> Planned {
        let name = topic_name(&declared.name)?;
        match self.declare_topic(&name, ManifestSection::Topics)? {
            Some(topic) => self.alter_topic(name, topic, declared),
            None => self.create_topic(name, declared),
        }
    }

    /// Notes that a topic or a namespace is declared, and returns it if it exists. Both kinds share their names.
    fn declare_topic(
        &mut self,
        name: &TopicName,
        section: ManifestSection,
    ) -> Planned<Option<&'p Topic>> {
        self.declare("name", name.as_str())?;
        self.auth.check(Action::Describe, name.as_str())?;
        self.current.check_not_restoring(name, RejectionKind::NotNow)?;
        let topic = self.current.topics.get(name);
        let owner = match topic.map_or(Some(section), |topic| section_of(name, topic)) {
            Some(found) if found == section && name.as_str() != AUDIT_TOPIC => return Ok(topic),
            Some(ManifestSection::Namespaces) => "a namespace of the work queue",
            Some(_) if name.as_str() != AUDIT_TOPIC => "a topic",
            _ => "a topic that the nodes keep for themselves",
        };
        Err(Obstacle::Invalid(format!("{name} is the name of {owner}: choose another name")))
    }

    fn create_topic(&mut self, name: TopicName, declared: &pb::DeclaredTopic) -> Planned {
        self.auth.check(Action::Create, name.as_str())?;
        let none = TopicSettings::default();
        let settings =
            settings::changes(self.admin, &declared.settings, &none, self.current.protocol)?;
        self.admin.check_plugins(&settings, None)?;
        let partitions = declared.partitions.max(1);
        let replication_factor = match declared.replication_factor {
            0 => self.admin.replication_default,
            factor => factor,
        };
        let request = Request::CreateTopic(pb::CreateTopicRequest {
            name: name.to_string(),
            partitions,
            replication_factor,
            settings: Some(to_pb(&settings)),
        });
        self.try_command(Command::CreateTopic {
            name: name.clone(),
            partitions,
            replication_factor,
            settings,
        })?;
        let details = topic_details(None, &self.trial.topics[&name]);
        self.step(Stage::SetTopics, Change::Create, "topic", name.as_str(), request).details =
            details;
        Ok(())
    }

    fn alter_topic(
        &mut self,
        name: TopicName,
        topic: &Topic,
        declared: &pb::DeclaredTopic,
    ) -> Planned {
        let protocol = self.current.protocol;
        let mut settings =
            settings::changes(self.admin, &declared.settings, &topic.settings, protocol)?;
        // The catalogue adds some keys by itself, so removing them changes nothing.
        if topic.settings.changed(&settings, protocol) == topic.settings {
            settings.0.clear();
        }
        let changed = |wanted: u32, has: u32| (wanted != 0 && wanted != has).then_some(wanted);
        let partitions = changed(declared.partitions, topic.partitions.len() as u32);
        let replication_factor = changed(declared.replication_factor, topic.replication_factor);
        let alters_shape = partitions.or(replication_factor).is_some();
        if !alters_shape && settings.0.is_empty() {
            return Ok(());
        }
        for action in Action::alterations(alters_shape, !settings.0.is_empty()) {
            self.auth.check(action, name.as_str())?;
        }
        self.admin.check_plugins(&settings, Some(topic))?;
        let request = Request::AlterTopic(pb::AlterTopicRequest {
            name: name.to_string(),
            partitions: partitions.unwrap_or(0),
            replication_factor: replication_factor.unwrap_or(0),
            settings: Some(to_pb(&settings)),
            force: false,
        });
        self.try_command(Command::AlterTopic {
            name: name.clone(),
            partitions,
            replication_factor,
            settings,
        })?;
        let details = topic_details(Some(topic), &self.trial.topics[&name]);
        self.step(Stage::SetTopics, Change::Alter, "topic", name.as_str(), request).details =
            details;
        Ok(())
    }

    pub(super) fn set_namespace(&mut self, declared: &pb::DeclaredNamespace) -> Planned {
        let name = namespace_name(&declared.name)?;
        let before =
            self.declare_topic(&name, ManifestSection::Namespaces)?.map(|it| it.shards().active);
        if before.is_some_and(|before| [0, before].contains(&declared.shards)) {
            return Ok(());
        }
        let shards = shard_count(declared.shards.max(1))?;
        let (action, command, request) = if before.is_some() {
            let request = pb::ResizeNamespaceRequest { name: name.to_string(), shards };
            (
                Action::Alter,
                Command::ResizeNamespace { name, shards },
                Request::ResizeNamespace(request),
            )
        } else {
            let request = pb::CreateNamespaceRequest { name: name.to_string(), shards };
            let settings = TopicSettings([(INTERNAL.into(), QUEUE_SERVICE.into())].into());
            let replication_factor = self.admin.replication_default;
            let command =
                Command::CreateTopic { name, partitions: shards, replication_factor, settings };
            (Action::Create, command, Request::CreateNamespace(request))
        };
        self.auth.check(action, &declared.name)?;
        self.try_command(command)?;
        let change = Change::create_unless(before.is_some());
        let step = self.step(Stage::SetTopics, change, "namespace", &declared.name, request);
        step.details.extend(detail("shards", before, Some(shards)));
        Ok(())
    }

    /// Handles the topics and namespaces that are not declared. Those that the caller may not describe are left alone.
    pub(super) fn prune_topics(&mut self) {
        for (name, topic) in self.current.topics.iter() {
            let Some(section) = section_of(name, topic) else { continue };
            let text = name.as_str();
            if text == FIRST_TOPIC
                || !self.is_managed(section, text)
                || self.is_declared("name", text)
            {
                continue;
            }
            if self.attempt("", |planner| Ok(planner.auth.permits(&[Action::Describe], text)?))
                != Some(true)
            {
                continue;
            }
            let (kind, contents, request) = match section {
                ManifestSection::Topics => (
                    "topic",
                    "records",
                    Request::DeleteTopic(pb::DeleteTopicRequest { name: text.into() }),
                ),
                _ => {
                    let request = pb::DeleteNamespaceRequest { name: text.into() };
                    ("namespace", "messages", Request::DeleteNamespace(request))
                }
            };
            self.prune(kind, text, |planner| {
                planner.auth.check(Action::Delete, text)?;
                planner.try_command(Command::DeleteTopic { name: name.clone() })?;
                planner.step(Stage::DeleteTopics, Change::Delete, kind, text, request).destroys =
                    format!("this deletes all {contents} of {text}");
                Ok(())
            });
        }
    }
}

fn to_pb(settings: &TopicSettings) -> pb::TopicSettings {
    pb::TopicSettings { values: settings.0.clone().into_iter().collect() }
}

fn topic_details(before: Option<&Topic>, after: &Topic) -> Vec<String> {
    let both = before.into_iter().chain([after]);
    let names: BTreeSet<_> =
        both.flat_map(|it| settings::declarable(&it.settings)).map(|(name, _)| name).collect();
    let settings = names.into_iter().map(|name| {
        detail(name, before.and_then(|it| it.settings.0.get(name)), after.settings.0.get(name))
    });
    let shape = [
        detail("partitions", before.map(|it| it.partitions.len()), Some(after.partitions.len())),
        detail(
            "replication_factor",
            before.map(|it| it.replication_factor),
            Some(after.replication_factor),
        ),
    ];
    shape.into_iter().chain(settings).flatten().collect()
}
