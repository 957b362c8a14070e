//! Finds the keys for the words of kubectl: `pods`, `deploy,sts web`, `svc/web cm/settings`.

use base::suggest;
use clap::Args;
use kube::Detail;
use kube::resources::{ALL, DEFINITIONS, Place, Resource};
use proto::KeyValue;
use proto::kvdpb::Moment;

use super::failed;
use crate::failure::Failure;
use crate::keys::Keys;
use crate::operations::kube::store::{Decoder, Source};

#[derive(Args, Debug)]
pub(super) struct Selection {
    /// A kind and names, as kubectl takes them: pods, 'deploy web', deploy/web
    #[arg(value_name = "KIND [NAME]")]
    words: Vec<String>,
    /// The namespace
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
}

/// The namespaces that are meant if the user names none.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Namespaces {
    Default,
    All,
}

/// Objects of one resource, or of all.
pub(super) struct Target {
    /// These keys include those of the objects.
    pub(super) keys: Keys,
    /// Empty for all resources.
    folder: String,
    namespace: Option<String>,
    pub(super) name: Option<String>,
}

impl Selection {
    pub(super) fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Custom resources are looked up as they were at the moment. No words mean all resources.
    pub(super) async fn targets(
        &self,
        source: &mut Source,
        decoder: &Decoder,
        at: Option<Moment>,
        otherwise: Namespaces,
    ) -> Result<Vec<Target>, Failure> {
        let default = (otherwise == Namespaces::Default).then(|| "default".to_owned());
        let namespace = self.namespace.clone().filter(|name| !name.is_empty()).or(default);
        if self.words.is_empty() {
            return Ok(vec![Target {
                keys: decoder.below(""),
                folder: String::new(),
                namespace,
                name: None,
            }]);
        }
        let mut targets = Vec::new();
        for (word, name) in self.kinds_and_names()? {
            let Resource { folder, is_namespaced, .. } =
                self.resource(source, decoder, at, word).await?;
            let namespace = if is_namespaced { namespace.clone() } else { Some(String::new()) };
            let keys = match (namespace.as_deref(), name) {
                (None, _) | (Some(""), None) => decoder.below(&format!("{folder}/")),
                (Some(""), Some(name)) => decoder.key(&format!("{folder}/{name}")),
                (Some(namespace), None) => decoder.below(&format!("{folder}/{namespace}/")),
                (Some(namespace), Some(name)) => {
                    decoder.key(&format!("{folder}/{namespace}/{name}"))
                }
            };
            targets.push(Target { keys, folder, namespace, name: name.map(str::to_owned) });
        }
        Ok(targets)
    }

    /// For a command that takes one object.
    pub(super) async fn one(
        &self,
        source: &mut Source,
        decoder: &Decoder,
    ) -> Result<Target, Failure> {
        match <[Target; 1]>::try_from(
            self.targets(source, decoder, None, Namespaces::Default).await?,
        ) {
            Ok([target]) if target.name.is_some() => Ok(target),
            _ => Err(Failure::bad_arguments("name one object, as in 'deployment web -n shop'")),
        }
    }

    fn kinds_and_names(&self) -> Result<Vec<(&str, Option<&str>)>, Failure> {
        if self.words.iter().any(|word| word.contains('/')) {
            let pairs = self
                .words
                .iter()
                .map(|word| word.split_once('/').map(|(kind, name)| (kind, Some(name))));
            let mixed = || Failure::bad_arguments("write either 'KIND NAME...' or 'KIND/NAME...'");
            return pairs.collect::<Option<_>>().ok_or_else(mixed);
        }
        let kinds = self.words[0]
            .split(',')
            .flat_map(|kind| if kind == "all" { ALL } else { kind }.split(','));
        let names: Vec<Option<&str>> =
            self.words[1..].iter().map(|name| Some(name.as_str())).collect();
        let names = if names.is_empty() { vec![None] } else { names };
        Ok(kinds.flat_map(|kind| names.iter().map(move |name| (kind, *name))).collect())
    }

    async fn resource(
        &self,
        source: &mut Source,
        decoder: &Decoder,
        at: Option<Moment>,
        word: &str,
    ) -> Result<Resource, Failure> {
        if let Some(resource) = Resource::built_in(word) {
            return Ok(resource);
        }
        for kv in source.read(decoder.below(&format!("{DEFINITIONS}/")), at).await? {
            let resource =
                Resource::defined_by(&decoder.require(&kv, Detail::WithoutManagedFields)?);
            if resource.is_named(word) {
                return Ok(resource);
            }
        }
        // A kind of a later release, or one whose definition is gone.
        let stored = source
            .read(decoder.below(&format!("{}/", Resource::guessed(word, false).folder)), at)
            .await?;
        match stored.iter().find_map(|kv| decoder.place(&kv.key)) {
            Some(place) => Ok(Resource::guessed(word, !place.namespace.is_empty())),
            None if word.contains('.') => Ok(Resource::guessed(word, self.namespace.is_some())),
            None => Err(failed(format!(
                "there is no kind {word:?}; one whose definition was deleted is written in full, as in widgets.example.org"
            ))),
        }
    }
}

impl Target {
    /// A namespace counts as one of its own objects.
    pub(super) fn selects(&self, place: Place<'_>) -> bool {
        let is_namespace = self.folder.is_empty() && place.folder == "namespaces";
        let namespace = if is_namespace { place.name } else { place.namespace };
        self.namespace.as_ref().is_none_or(|wanted| wanted == namespace)
            && self.name.as_ref().is_none_or(|wanted| wanted == place.name)
    }

    /// The name of its resource, without the group.
    pub(super) fn plural(&self) -> String {
        let resource = Place { folder: &self.folder, namespace: "", name: "" }.resource();
        resource.split('.').next().unwrap_or_default().to_owned()
    }

    /// Returns the stored form of the one object.
    pub(super) async fn require(
        &self,
        source: &mut Source,
        at: Option<Moment>,
    ) -> Result<KeyValue, Failure> {
        source
            .read(self.keys.clone(), at)
            .await?
            .pop()
            .ok_or_else(|| failed(self.not_found(at.is_some())))
    }

    pub(super) fn not_found(&self, is_past: bool) -> String {
        let does_not = if is_past { "did not exist then" } else { "does not exist" };
        format!(
            "{self} {does_not}; -n names a namespace, and '{}' lists deleted objects",
            suggest::kube("deleted")
        )
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [namespace, name] =
            [&self.namespace, &self.name].map(|it| it.as_deref().unwrap_or_default());
        Place { folder: &self.folder, namespace, name }.fmt(f)
    }
}
