//! The names of resources as kubectl takes them, and the keys under which their objects are stored.
//!
//! A key is `/registry/FOLDER/NAMESPACE/NAME`, without the namespace for an object that has none. The folder
//! of a built-in resource is mostly its plural, and that of a custom one is `GROUP/PLURAL`.

use std::fmt;
use std::sync::LazyLock;

use crate::Object;
use crate::schema::KINDS;

/// Plurals and folders that differ.
const FOLDERS: [(&str, &str); 7] = [
    ("apiservices", "apiregistration.k8s.io/apiservices"),
    ("customresourcedefinitions", DEFINITIONS),
    ("endpoints", "services/endpoints"),
    ("ingresses", "ingress"),
    ("nodes", "minions"),
    ("replicationcontrollers", "controllers"),
    ("services", "services/specs"),
];
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

const SHORT_NAMES: &str = "cj=cronjobs cm=configmaps crd=customresourcedefinitions \
    crds=customresourcedefinitions csr=certificatesigningrequests deploy=deployments ds=daemonsets \
    ep=endpoints ev=events hpa=horizontalpodautoscalers ing=ingresses ip=ipaddresses limits=limitranges \
    netpol=networkpolicies no=nodes ns=namespaces pc=priorityclasses pdb=poddisruptionbudgets po=pods \
    pv=persistentvolumes pvc=persistentvolumeclaims quota=resourcequotas rc=replicationcontrollers \
    rs=replicasets sa=serviceaccounts sc=storageclasses sts=statefulsets svc=services \
    vac=volumeattributesclasses";
/// The built-in resources that `all` stands for.
pub const ALL: &str = "po,rc,svc,ds,deploy,rs,sts,hpa,cj,jobs";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resource {
    pub plural: String,
    pub folder: String,
    pub is_namespaced: bool,
    group: String,
    /// The kind in small letters, and the short names.
    other_names: Vec<String>,
}

static BUILT_IN: LazyLock<Vec<Resource>> = LazyLock::new(|| {
    let resources = KINDS.iter().filter_map(|kind| {
        let (singular, is_namespaced) = (kind.name.to_lowercase(), kind.is_namespaced?);
        let plural = plural(&singular);
        let folder = FOLDERS
            .iter()
            .find(|(of, _)| *of == plural)
            .map_or(&plural[..], |(_, folder)| folder)
            .to_owned();
        let short_names = SHORT_NAMES
            .split(' ')
            .filter_map(|it| it.split_once('=').filter(|(_, of)| *of == plural));
        let other_names =
            short_names.map(|(short, _)| short.to_owned()).chain([singular]).collect();
        let group = kind.api_version.split_once('/').map_or("", |(group, _)| group).to_owned();
        Some(Resource { plural, folder, is_namespaced, group, other_names })
    });
    resources.collect()
});

#[must_use]
pub fn plural(singular: &str) -> String {
    match singular.strip_suffix('y') {
        _ if singular.eq_ignore_ascii_case("endpoints") => singular.to_owned(),
        _ if singular.ends_with('s') => format!("{singular}es"),
        Some(stem) if !stem.ends_with(['a', 'e']) => format!("{stem}ies"),
        _ => format!("{singular}s"),
    }
}

/// Returns `1 Secret` or `2 Secrets`.
#[must_use]
pub fn counted(count: usize, kind: &str) -> String {
    format!("{count} {}", if count == 1 { kind.to_owned() } else { plural(kind) })
}

impl Resource {
    #[must_use]
    pub fn built_in(word: &str) -> Option<Self> {
        BUILT_IN.iter().find(|resource| resource.is_named(word)).cloned()
    }

    /// Returns the resource that a CustomResourceDefinition defines.
    #[must_use]
    pub fn defined_by(definition: &Object) -> Self {
        let (group, plural) =
            (definition.text("/spec/group"), definition.text("/spec/names/plural"));
        let short_names =
            definition.list("/spec/names/shortNames").iter().filter_map(|name| name.as_str());
        let names = [definition.text("/spec/names/kind"), definition.text("/spec/names/singular")];
        Self {
            plural: plural.to_owned(),
            folder: format!("{group}/{plural}"),
            is_namespaced: definition.text("/spec/scope") == "Namespaced",
            group: group.to_owned(),
            other_names: short_names.chain(names).map(str::to_lowercase).collect(),
        }
    }

    /// Returns a resource of which only the keys are known, such as one of a later release. `word` is its
    /// plural, with the group if it is a custom one.
    #[must_use]
    pub fn guessed(word: &str, is_namespaced: bool) -> Self {
        let (plural, group) = word.split_once('.').unwrap_or((word, ""));
        let folder = if group.is_empty() { plural.to_owned() } else { format!("{group}/{plural}") };
        Self {
            plural: plural.to_owned(),
            folder,
            is_namespaced,
            group: group.to_owned(),
            other_names: Vec::new(),
        }
    }

    /// True for `deploy`, `Deployment`, `deployments.apps` and `deployments.v1.apps`.
    #[must_use]
    pub fn is_named(&self, word: &str) -> bool {
        let word = word.to_lowercase();
        let (name, group) = word.split_once('.').unwrap_or((&word, ""));
        let is_version = |it: &str| {
            it.strip_prefix('v').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
        };
        let is_group =
            |text: &str| self.group == text || self.group.starts_with(&format!("{text}."));
        let with_version = group
            .split_once('.')
            .is_some_and(|(version, group)| is_version(version) && is_group(group));
        (self.plural == name || self.other_names.iter().any(|other| other == name))
            && (group.is_empty() || is_group(group) || with_version)
    }
}

/// The parts of a key after the prefix of the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place<'a> {
    pub folder: &'a str,
    /// Empty if the object has none.
    pub namespace: &'a str,
    pub name: &'a str,
}

impl<'a> Place<'a> {
    /// Parses a key such as `deployments/shop/web`.
    #[must_use]
    pub fn of(key: &'a str) -> Option<Self> {
        let (first, rest) = key.split_once('/')?;
        let has_two_parts = first.contains('.') || first == "services";
        let rest = if has_two_parts { rest.split_once('/')?.1 } else { rest };
        let (namespace, name) = rest.split_once('/').unwrap_or(("", rest));
        Some(Self { folder: &key[..key.len() - rest.len() - 1], namespace, name })
    }

    /// Returns the key that [`Self::of`] has parsed.
    #[must_use]
    pub fn path(&self) -> String {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        format!("{}/{}{slash}{}", self.folder, self.namespace, self.name)
    }

    /// Returns the name of its resource for a command line.
    #[must_use]
    pub fn resource(&self) -> String {
        match (
            FOLDERS.iter().find(|(_, folder)| *folder == self.folder),
            self.folder.split_once('/'),
        ) {
            (Some((plural, _)), _) => (*plural).to_owned(),
            (None, Some((group, plural))) => format!("{plural}.{group}"),
            (None, None) => self.folder.to_owned(),
        }
    }

    /// False for the API server's own records, such as its bitmap of node ports.
    #[must_use]
    pub fn is_resource(&self) -> bool {
        !["ranges", "masterleases", "peerserverleases"].contains(&self.folder)
    }
}

/// A name for messages, such as `pods/web in shop`.
impl fmt::Display for Place<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let within = if self.namespace.is_empty() { "" } else { " in " };
        write!(f, "{}/{}{within}{}", self.resource(), self.name, self.namespace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resources_have_the_names_of_kubectl() {
        for (words, folder, is_namespaced) in [
            ("deploy Deployment deployments.apps deployments.v1.apps", "deployments", true),
            ("svc service", "services/specs", true),
            ("ep endpoints", "services/endpoints", true),
            ("no nodes", "minions", false),
            ("ing ingresses.networking.k8s.io ingress.networking", "ingress", true),
            ("netpol networkpolicies", "networkpolicies", true),
            ("sc storageclasses", "storageclasses", false),
            ("crd", DEFINITIONS, false),
        ] {
            for word in words.split(' ') {
                let found = Resource::built_in(word).expect(word);
                assert_eq!(
                    (&found.folder[..], found.is_namespaced),
                    (folder, is_namespaced),
                    "{word}"
                );
            }
        }
        assert!(
            SHORT_NAMES
                .split(' ')
                .all(|it| Resource::built_in(it.split('=').next().unwrap()).is_some())
        );
        assert!(
            ["deployments.batch", "tokenreviews", "x"]
                .iter()
                .all(|word| Resource::built_in(word).is_none())
        );
    }

    #[test]
    fn a_key_names_resource_namespace_and_object() {
        for (key, expected) in [
            ("pods/shop/web", ("pods", "shop", "web")),
            ("minions/pi1", ("nodes", "", "pi1")),
            ("services/specs/shop/web", ("services", "shop", "web")),
            ("example.org/widgets/shop/one", ("widgets.example.org", "shop", "one")),
            ("example.org/gadgets/one", ("gadgets.example.org", "", "one")),
        ] {
            let place = Place::of(key).unwrap();
            assert_eq!((&place.resource()[..], place.namespace, place.name), expected);
        }
        assert_eq!([Place::of("health"), Place::of("example.org/widgets")], [None, None]);
    }
}
