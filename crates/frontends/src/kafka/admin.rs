//! Requests that create, delete and enlarge topics. Any node accepts them.

use super::configs::{Edit, TopicConfigs};
use super::errors::{Code, OK, of_control, of_denied};
use super::session::Session;
use crate::cluster::wait_until;
use duramen_model::{Proof, TopicName};
use duramen_state::access::Action;
use duramen_state::api::control::ControlError;
use duramen_state::api::topics::TopicsApi;
use duramen_state::cluster::{Command, TopicSettings, check_replication};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, TopicName as Named,
};
use kafka_protocol::protocol::StrBytes;
use std::collections::BTreeMap;
use uuid::Uuid;

const NAMED_TWICE: &str = "the request names the topic more than once";

/// Why a request was not carried out: for programs, and for people.
pub type Refusal = (Code, String);

/// The code and the text of an outcome.
pub fn code_and_text<T>(outcome: &Result<T, Refusal>) -> (i16, Option<StrBytes>) {
    match outcome {
        Ok(_) => (OK, None),
        Err((code, message)) => (code.code(), Some(message.clone().into())),
    }
}

fn refused(error: &ControlError) -> Refusal {
    (of_control(error), error.to_string())
}

impl<T: TopicsApi> Session<T> {
    /// Checks that the client may change a topic. Without access control only this machine's clients may, unless the
    /// node's settings say otherwise.
    pub fn may_change(&self, action: Action, topic: &str) -> Result<TopicName, Refusal> {
        let is_stranger = self.auth.caller().proof == Proof::None && !self.is_here();
        if is_stranger && !self.auth.is_judged() && !self.app.limits.anyone_may_act {
            let message =
                "topics can be changed from the node's own machine, or with a certificate";
            return Err((Code::ClusterAuthorizationFailed, message.into()));
        }
        let denied =
            |denied: duramen_state::access::Denied| (of_denied(&denied), denied.to_string());
        self.auth.check(action, topic).map_err(denied)?;
        if self.app.is_internal(topic) {
            let message = "the nodes keep the state of consumer groups in this topic";
            return Err((Code::TopicAuthorizationFailed, message.into()));
        }
        TopicName::new(topic).map_err(|error| (Code::InvalidTopicException, error.to_string()))
    }

    /// Waits a moment for a node that has just started. What it knows until then may be of any age.
    pub async fn until_current(&self) -> Result<(), Refusal> {
        let control = &self.app.control;
        if wait_until(|| control.is_current() && control.catalogue().is_founded()).await {
            return Ok(());
        }
        let message = "this node does not know all topics yet: ask again, or ask another node";
        Err((Code::NotController, message.into()))
    }

    async fn create_one(&self, asked: &CreatableTopic, is_trial: bool) -> Result<(), Refusal> {
        let name = self.may_change(Action::Create, &asked.name)?;
        self.until_current().await?;
        // Where the client names brokers, only their number counts: replicas are placed here.
        let first = asked.assignments.first().map(|first| first.broker_ids.len() as u32);
        let partitions = match (u32::try_from(asked.num_partitions), first) {
            (Ok(partitions), _) => partitions,
            (Err(_), None) => 1,
            (Err(_), Some(_)) => asked.assignments.len() as u32,
        };
        let replicas = u32::try_from(asked.replication_factor).ok().or(first);
        let replicas = replicas.unwrap_or(self.app.limits.replication_factor);
        if partitions == 0 {
            return Err((Code::InvalidPartitions, "a topic has at least one partition".into()));
        }
        let wrong_replicas = match first {
            Some(_) if asked.replication_factor < 0 => Code::InvalidReplicaAssignment,
            _ => Code::InvalidReplicationFactor,
        };
        check_replication(replicas).map_err(|no| (wrong_replicas, no.message))?;
        if self.app.topics.topic(&asked.name).is_some() {
            return Err((Code::TopicAlreadyExists, format!("the topic {name} exists already")));
        }
        let settings = self.settings_of_new(asked, replicas)?;
        let room = self.app.control.catalogue().check_room(partitions);
        room.map_err(|error| refused(&error.into()))?;
        if is_trial {
            return Ok(());
        }
        let created = self.create(name, partitions, replicas, settings).await;
        created.map_err(|error| refused(&error))?;
        self.until_usable(&asked.name).await;
        Ok(())
    }

    fn settings_of_new(
        &self,
        asked: &CreatableTopic,
        replicas: u32,
    ) -> Result<TopicSettings, Refusal> {
        let catalogue = self.app.control.catalogue();
        let new = TopicConfigs {
            stored: &TopicSettings::default(),
            replicas: replicas as usize,
            defaults: &self.app.limits.defaults,
            protocol: catalogue.protocol,
        };
        let edits = asked.configs.iter().map(|c| (&*c.name, Edit::Set(c.value.as_deref())));
        new.create(&edits.collect::<Vec<_>>())
    }

    fn configs_of_new(&self, topic: &str) -> Vec<CreatableTopicConfigs> {
        let configs = self.configs_of(topic).unwrap_or_default().into_iter();
        let configs = configs.map(|config| {
            CreatableTopicConfigs::default()
                .with_name(StrBytes::from_static_str(config.name))
                .with_config_source(config.source())
                .with_read_only(config.is_fixed)
                .with_value(Some(config.value.into()))
        });
        configs.collect()
    }

    async fn delete_one(&self, asked: &DeleteTopicState) -> Result<String, Refusal> {
        let unknown = |code: Code| (code, code.to_string());
        let name = match &asked.name {
            Some(name) => name.to_string(),
            None => {
                // Ids can be computed, and an error would name the topic.
                let uses = [Action::Delete, Action::Describe];
                let name = self.app.name(asked.topic_id.into_bytes());
                let name = name.filter(|name| self.auth.permits(&uses, name) != Ok(false));
                name.ok_or_else(|| unknown(Code::UnknownTopicId))?.to_string()
            }
        };
        let topic = self.may_change(Action::Delete, &name)?;
        let deleted = self.change(Command::DeleteTopic { name: topic }).await;
        deleted.map(|()| name).map_err(|error| refused(&error))
    }

    async fn enlarge(&self, asked: &CreatePartitionsTopic, is_trial: bool) -> Result<(), Refusal> {
        let name = self.may_change(Action::Alter, &asked.name)?;
        self.until_current().await?;
        let unknown = (Code::UnknownTopicOrPartition, format!("there is no topic {name}"));
        let has = self.app.topics.topic(&asked.name).ok_or(unknown)?.partitions.len() as u32;
        let more = u32::try_from(asked.count).ok().and_then(|count| count.checked_sub(has));
        let Some(more) = more.filter(|more| *more > 0) else {
            let message = format!("the topic has {has} partitions, and can only get more");
            return Err((Code::InvalidPartitions, message));
        };
        let room = self.app.control.catalogue().check_room(more);
        room.map_err(|error| refused(&error.into()))?;
        if is_trial {
            return Ok(());
        }
        let (partitions, settings) = (Some(has + more), TopicSettings::default());
        let command = Command::AlterTopic { name, partitions, replication_factor: None, settings };
        self.change(command).await.map_err(|error| refused(&error))?;
        self.until_usable(&asked.name).await;
        Ok(())
    }
}

/// How often each topic is named. Clients expect one answer for each name.
fn counts<'t>(names: impl Iterator<Item = &'t Named>) -> BTreeMap<Named, usize> {
    names.fold(BTreeMap::new(), |mut counts, name| {
        *counts.entry(name.clone()).or_default() += 1;
        counts
    })
}

/// Creates topics, one after the other.
pub async fn create_topics<T: TopicsApi>(
    session: &mut Session<T>,
    asked: CreateTopicsRequest,
) -> CreateTopicsResponse {
    let mut topics = Vec::with_capacity(asked.topics.len());
    let mut counts = counts(asked.topics.iter().map(|topic| &topic.name));
    for topic in asked.topics {
        let created = match counts.remove(&topic.name) {
            None => continue,
            Some(1) => session.create_one(&topic, asked.validate_only).await,
            Some(_) => Err((Code::InvalidRequest, NAMED_TWICE.into())),
        };
        let (code, message) = code_and_text(&created);
        let answer = CreatableTopicResult::default()
            .with_replication_factor(topic.replication_factor)
            .with_error_code(code)
            .with_error_message(message);
        let answer = match session.app.topics.topic(&topic.name).filter(|_| code == OK) {
            Some(view) => answer
                .with_topic_id(Uuid::from_bytes(session.app.id_of(view.id)))
                .with_num_partitions(view.partitions.len() as i32)
                .with_configs(Some(session.configs_of_new(&topic.name))),
            None => answer.with_configs(None),
        };
        topics.push(answer.with_name(topic.name));
    }
    CreateTopicsResponse::default().with_topics(topics)
}

/// Deletes topics with all their records.
pub async fn delete_topics<T: TopicsApi>(
    session: &mut Session<T>,
    asked: DeleteTopicsRequest,
) -> DeleteTopicsResponse {
    let named = asked.topic_names.into_iter();
    let named = named.map(|name| DeleteTopicState::default().with_name(Some(name)));
    let mut responses = Vec::new();
    for topic in asked.topics.into_iter().chain(named) {
        let deleted = session.delete_one(&topic).await;
        let (code, message) = code_and_text(&deleted);
        let name = topic.name.or_else(|| Some(StrBytes::from(deleted.ok()?).into()));
        responses.push(
            DeletableTopicResult::default()
                .with_name(name)
                .with_topic_id(topic.topic_id)
                .with_error_code(code)
                .with_error_message(message),
        );
    }
    DeleteTopicsResponse::default().with_responses(responses)
}

/// Adds partitions to topics.
pub async fn create_partitions<T: TopicsApi>(
    session: &mut Session<T>,
    asked: CreatePartitionsRequest,
) -> CreatePartitionsResponse {
    let mut results = Vec::with_capacity(asked.topics.len());
    let mut counts = counts(asked.topics.iter().map(|topic| &topic.name));
    for topic in asked.topics {
        let enlarged = match counts.remove(&topic.name) {
            None => continue,
            Some(1) => session.enlarge(&topic, asked.validate_only).await,
            Some(_) => Err((Code::InvalidRequest, NAMED_TWICE.into())),
        };
        let (code, message) = code_and_text(&enlarged);
        let result = CreatePartitionsTopicResult::default().with_name(topic.name);
        results.push(result.with_error_code(code).with_error_message(message));
    }
    CreatePartitionsResponse::default().with_results(results)
}
