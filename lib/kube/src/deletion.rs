//! Decides from an object's metadata whether its deletion has begun, and whether that can be a mistake.

use base::routine_kinds::RoutineKind;
use serde_json::{Value, json};

use crate::{Object, schema};

impl Object {
    /// False once its deletion has begun. For a release of Helm, that is when Helm marks it as uninstalled.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        !self.is_terminating()
            && !self.release_status().is_some_and(|it| it.starts_with("uninstall"))
    }

    /// Returns the status of Helm's record of a release, which is a Secret or a ConfigMap.
    #[must_use]
    pub fn release_status(&self) -> Option<&str> {
        let is_record = self.text("/metadata/labels/owner") == "helm"
            && (self.is("Secret") || self.is("ConfigMap"));
        is_record.then(|| self.text("/metadata/labels/status"))
    }

    /// True if the cluster deletes and creates such objects by itself, and nothing is lost with one. `path`
    /// is its key without the API server's prefix.
    #[must_use]
    pub fn is_routine(&self, path: &str) -> bool {
        let controller = self.controller();
        // A controller would make these again without their data, or with other passwords.
        let has_data = self.is("Secret")
            || self.is("PersistentVolumeClaim") && controller.is_none_or(|it| it["kind"] != "Pod");
        let has_label = |name: &str| self.json["metadata"]["labels"].get(name).is_some();
        controller.is_some() && !has_data
            || RoutineKind::of(path) == Some(RoutineKind::Bookkeeping)
            || self.is("ConfigMap") && self.name() == "kube-root-ca.crt"
            || self.is("Endpoints") && has_label("endpoints.kubernetes.io/managed-by")
            || self.kind() == "APIService" && has_label("kube-aggregator.kubernetes.io/automanaged")
            // The load balancer of k3s cannot name a Service in another namespace as the owner.
            || self.kind() == "DaemonSet" && has_label("svccontroller.k3s.cattle.io/svcname")
    }

    /// True if its deletion may be the first step of a mistake. Helm deletes hooks and old records at each
    /// upgrade, and controllers delete their own Secrets, finished Jobs and Pods, and released volumes.
    /// `is_marked` is true if the object stays for now, as the record of a release does that Helm uninstalls.
    pub(crate) fn can_start_incident(&self, path: &str, is_marked: bool) -> bool {
        !self.is_routine(path)
            && !self.is_hook()
            && (RoutineKind::of(path).is_none() || self.is_bound_volume())
            && (self.controller().is_none() || self.is("PersistentVolumeClaim"))
            && self.release_status().is_none_or(|status| is_marked || status == "deployed")
    }

    /// True for a routine object in which an operator may keep its state: a ConfigMap or a Service of a custom
    /// resource, or a custom resource that nothing controls. It comes back together with that owner or its own CRD.
    #[must_use]
    pub fn may_hold_state(&self) -> bool {
        let Some(owner) = self.controller() else { return !self.is_built_in() };
        let field = |name: &str| owner[name].as_str().unwrap_or_default();
        (self.is("ConfigMap") || self.is("Service"))
            && schema::find_kind(field("apiVersion"), field("kind")).is_none()
    }

    pub(crate) fn is_bound_volume(&self) -> bool {
        self.is("PersistentVolume") && self.text("/status/phase") == "Bound"
    }

    pub(crate) fn is_hook(&self) -> bool {
        !self.text("/metadata/annotations/helm.sh~1hook").is_empty()
    }

    /// True for a hook that Helm deletes as soon as it has run.
    pub(crate) fn is_temporary_hook(&self) -> bool {
        self.text("/metadata/annotations/helm.sh~1hook-delete-policy").contains("hook-succeeded")
    }

    /// Returns `NAMESPACE/NAME` of the Helm release that it is a record or a part of.
    pub(crate) fn release(&self) -> Option<String> {
        if self.release_status().is_some() {
            return Some(format!("{}/{}", self.namespace(), self.text("/metadata/labels/name")));
        }
        let namespace = self.text("/metadata/annotations/meta.helm.sh~1release-namespace");
        let name = self.text("/metadata/annotations/meta.helm.sh~1release-name");
        (!name.is_empty()).then(|| format!("{namespace}/{name}"))
    }

    /// True if only finalizers keep it, so that [`Self::call_off_patch`] brings it back to life. A namespace and a definition
    /// also record their end in their status, and the kubelet does not start a Pod again. A Job would resume.
    #[must_use]
    pub fn can_call_off_deletion(&self) -> bool {
        let is_final = ["Namespace", "CustomResourceDefinition", "Pod", "Job"]
            .contains(&self.kind())
            || self.is_hook();
        self.is_terminating() && !is_final && !self.list("/metadata/finalizers").is_empty()
    }

    /// Returns the merge patch that calls off its deletion. The API server refuses it, so it has to go to the store.
    #[must_use]
    pub fn call_off_patch(&self) -> Value {
        let mut metadata = json!({ "deletionTimestamp": null, "deletionGracePeriodSeconds": null });
        let finalizers = self.list("/metadata/finalizers");
        let is_from_deletion =
            |finalizer: &Value| finalizer == "foregroundDeletion" || finalizer == "orphan";
        if finalizers.iter().any(is_from_deletion) {
            metadata["finalizers"] =
                finalizers.iter().filter(|it| !is_from_deletion(it)).cloned().collect();
        }
        json!({ "metadata": metadata })
    }

    /// Says what an object that is being deleted waits for.
    #[must_use]
    pub fn waits_for(&self) -> String {
        if !self.is_terminating() {
            let patch = json!({ "metadata": { "ownerReferences": null } });
            return format!(
                "its owner is gone, but the garbage collector has not deleted it yet; to keep it, run: kubectl patch \
                 {} -n {} --type merge -p '{patch}'",
                self.full_name(),
                self.namespace()
            );
        }
        let conditions = self.list("/status/conditions").iter().filter(|it| it["status"] == "True");
        let messages =
            conditions.filter(|_| self.is("Namespace")).filter_map(|it| it["message"].as_str());
        let mut reasons: Vec<String> = messages.map(str::to_owned).collect();
        if reasons.iter().any(|it| it.contains("Discovery failed")) {
            reasons.push(
                "an APIService has lost its server; 'kubectl get apiservices' shows it as not available, and the \
                 deletion goes on when you delete that"
                    .to_owned(),
            );
        }
        for finalizer in self.list("/metadata/finalizers").iter().filter_map(|it| it.as_str()) {
            reasons.push(match finalizer {
                "kubernetes.io/pvc-protection" => {
                    "it stays as long as a Pod still uses it".to_owned()
                }
                _ => format!("the finalizer {finalizer} has not ended"),
            });
        }
        reasons.join("; ")
    }
}
