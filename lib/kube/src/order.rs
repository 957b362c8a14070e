//! The order in which objects come back: each after those that it needs.

/// `""` is the place of the kinds that are not named. The Secret with the token of a missing account is deleted,
/// and a quota refuses new objects until it is counted.
const ORDER: [&str; 24] = [
    "CustomResourceDefinition",
    "Namespace",
    "StorageClass",
    "PersistentVolume",
    "PersistentVolumeClaim",
    "LimitRange",
    "NetworkPolicy",
    "ClusterRole",
    "Role",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "RoleBinding",
    "Service",
    "",
    "Pod",
    "ReplicationController",
    "ReplicaSet",
    "Deployment",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "CronJob",
    "ResourceQuota",
];
/// These come after all others: while their servers do not run yet, they would block other requests.
pub(crate) const LAST: [&str; 5] = [
    "APIService",
    "MutatingAdmissionPolicyBinding",
    "ValidatingAdmissionPolicyBinding",
    "MutatingWebhookConfiguration",
    "ValidatingWebhookConfiguration",
];

pub(crate) fn rank(kind: &str) -> Option<usize> {
    let position = |kind| ORDER.iter().chain(&LAST).position(|listed| *listed == kind);
    position(kind).or_else(|| position(""))
}
