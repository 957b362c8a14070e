//! An object as the API server would show it, and changes of its stored value.

use serde_json::Value;

use crate::{Detail, Error, Keyring, NOT_UTF8, definition, invalid, stored};

#[derive(Clone, Debug)]
pub struct Object {
    /// `metadata` is an object.
    pub json: Value,
    /// What was not understood.
    pub warnings: Vec<String>,
}

impl Object {
    /// `revision` is that of the key's last change, which is the object's `resourceVersion`.
    pub fn decode(
        key: &[u8],
        value: &[u8],
        revision: i64,
        keyring: &Keyring,
        detail: Detail,
    ) -> Result<Self, Error> {
        let (mut json, warnings) = stored::decode(key, value, keyring, detail)?;
        definition::convert_to_served_version(&mut json);
        json["metadata"]["resourceVersion"] = revision.to_string().into();
        Ok(Self { json, warnings })
    }

    /// Returns the value that stores `edited` in the place of this object, whose value is `old`.
    pub fn encode_edited(
        &self,
        key: &[u8],
        old: &[u8],
        mut edited: Value,
        keyring: &Keyring,
    ) -> Result<Vec<u8>, Error> {
        if self.warnings.iter().any(|warning| warning == NOT_UTF8) {
            return Err(invalid(format!("{NOT_UTF8}, which an edit would change")));
        }
        let fixed =
            ["/apiVersion", "/kind", "/metadata/name", "/metadata/namespace", "/metadata/uid"];
        if let Some(path) =
            fixed.iter().find(|path| edited.pointer(path) != self.json.pointer(path))
        {
            return Err(invalid(format!("{} cannot be changed", path.replace('/', "."))));
        }
        remove(&mut edited, "/metadata/resourceVersion");
        // Many controllers act only on a new generation.
        if let Some(generation) = self.json["metadata"]["generation"]
            .as_i64()
            .filter(|_| edited["spec"] != self.json["spec"])
        {
            edited["metadata"]["generation"] = generation.saturating_add(1).into();
        }
        crate::protobuf::check_metadata(&edited["metadata"])?;
        stored::encode(key, old, &edited, keyring)
    }

    #[must_use]
    pub fn kind(&self) -> &str {
        self.text("/kind")
    }

    /// Empty for the core group.
    #[must_use]
    pub fn group(&self) -> &str {
        self.text("/apiVersion").split_once('/').map_or("", |(group, _)| group)
    }

    #[must_use]
    pub fn name(&self) -> &str {
        self.text("/metadata/name")
    }

    /// Empty if it has none.
    #[must_use]
    pub fn namespace(&self) -> &str {
        self.text("/metadata/namespace")
    }

    /// The name as `kubectl get -o name` prints it, such as `deployment.apps/web`.
    #[must_use]
    pub fn full_name(&self) -> String {
        let dot = if self.group().is_empty() { "" } else { "." };
        format!("{}{dot}{}/{}", self.kind().to_lowercase(), self.group(), self.name())
    }

    /// Returns the text at a JSON pointer; empty if there is none.
    #[must_use]
    pub fn text(&self, pointer: &str) -> &str {
        self.json.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the list at a JSON pointer; empty if there is none.
    #[must_use]
    pub fn list(&self, pointer: &str) -> &[Value] {
        self.json.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    /// True for a kind of the core group.
    #[must_use]
    pub fn is(&self, kind: &str) -> bool {
        self.kind() == kind && self.group().is_empty()
    }

    /// Returns the reference to the owner that has made it, and would make it again.
    #[must_use]
    pub fn controller(&self) -> Option<&Value> {
        self.list("/metadata/ownerReferences").iter().find(|owner| owner["controller"] == true)
    }

    pub fn owner_uids(&self) -> impl Iterator<Item = &str> {
        self.list("/metadata/ownerReferences").iter().filter_map(|owner| owner["uid"].as_str())
    }

    /// False for a custom resource, and for a kind of a later release.
    #[must_use]
    pub fn is_built_in(&self) -> bool {
        crate::schema::find_kind(self.text("/apiVersion"), self.kind()).is_some()
    }

    #[must_use]
    pub fn is_terminating(&self) -> bool {
        !self.text("/metadata/deletionTimestamp").is_empty()
    }

    /// True if its deletion has begun, and waits for nothing. The API server removes such an object.
    #[must_use]
    pub fn is_finalized(&self) -> bool {
        let waits = !self.list("/metadata/finalizers").is_empty()
            || self.is("Namespace") && !self.list("/spec/finalizers").is_empty()
            || self.json["metadata"]["deletionGracePeriodSeconds"].as_i64() > Some(0);
        self.is_terminating() && !waits
    }
}

/// Removes the field at a JSON pointer, and returns it.
pub(crate) fn remove(json: &mut Value, pointer: &str) -> Option<Value> {
    let (parent, name) = pointer.rsplit_once('/')?;
    json.pointer_mut(parent)?.as_object_mut()?.remove(&name.replace("~1", "/"))
}

/// Applies a JSON merge patch, as `kubectl patch --type merge` does.
pub fn merge_patch(target: &mut Value, patch: &Value) {
    let Value::Object(fields) = patch else { return target.clone_from(patch) };
    if !target.is_object() {
        *target = Value::Object(Default::default());
    }
    let target = target.as_object_mut().expect("it was made one");
    for (name, value) in fields {
        match value {
            Value::Null => drop(target.remove(name)),
            _ => merge_patch(target.entry(name).or_insert(Value::Null), value),
        }
    }
}
