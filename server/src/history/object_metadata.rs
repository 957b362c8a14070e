//! Reads the two facts about an object of Kubernetes that notifications need. They are in the metadata that all
//! kinds share, so a member needs no schemas.

use prost::Message;
use serde::Deserialize;
use serde::de::IgnoredAny;

const PROTOBUF: &[u8] = b"k8s\0";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) is_terminating: bool,
    pub(super) has_owner: bool,
}

#[derive(Message)]
struct Envelope {
    #[prost(message, required, tag = "2")]
    object: ProtobufObject,
}

#[derive(Message)]
struct ProtobufObject {
    #[prost(message, required, tag = "1")]
    metadata: ProtobufMetadata,
}

#[derive(Message)]
struct ProtobufMetadata {
    #[prost(bytes = "vec", optional, tag = "9")]
    deletion_timestamp: Option<Vec<u8>>,
    #[prost(bytes = "vec", repeated, tag = "13")]
    owner_references: Vec<Vec<u8>>,
}

#[derive(Deserialize)]
struct JsonObject {
    metadata: JsonMetadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct JsonMetadata {
    deletion_timestamp: Option<IgnoredAny>,
    owner_references: Option<Vec<IgnoredAny>>,
}

impl Metadata {
    /// `kv` is an encoded `KeyValue`. Both facts are false if the value is encrypted, compressed, or no object.
    pub(super) fn of(kv: &[u8]) -> Self {
        proto::KeyValue::decode(kv)
            .ok()
            .and_then(|kv| Self::of_value(&kv.value))
            .unwrap_or_default()
    }

    fn of_value(value: &[u8]) -> Option<Self> {
        if let Some(envelope) = value.strip_prefix(PROTOBUF) {
            let metadata = Envelope::decode(envelope).ok()?.object.metadata;
            return Some(Self {
                is_terminating: metadata.deletion_timestamp.is_some(),
                has_owner: !metadata.owner_references.is_empty(),
            });
        }
        let metadata = serde_json::from_slice::<JsonObject>(value).ok()?.metadata;
        Some(Self {
            is_terminating: metadata.deletion_timestamp.is_some(),
            has_owner: metadata.owner_references.is_some_and(|it| !it.is_empty()),
        })
    }
}
