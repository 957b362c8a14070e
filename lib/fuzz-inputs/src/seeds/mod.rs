//! Initial inputs for each fuzz target.

mod certificates;
mod server_inputs;
mod store_inputs;

use std::error::Error;

/// Inputs by target.
pub type Seeds = Vec<(&'static str, Vec<Vec<u8>>)>;

pub fn all() -> Result<Seeds, Box<dyn Error>> {
    Ok(vec![
        ("wal", store_inputs::wal()?),
        ("snapshot", store_inputs::snapshot()?),
        ("requests", store_inputs::requests()),
        ("commands", store_inputs::commands()),
        ("peer", server_inputs::peer()),
        ("gateway", server_inputs::gateway()),
        ("config", server_inputs::config()),
        ("connection", server_inputs::connection()),
        ("kube", kubernetes_objects()),
        ("x509", certificates::chains()?),
    ])
}

/// A Pod with one container as protobuf, and a custom resource as JSON and as CBOR.
fn kubernetes_objects() -> Vec<Vec<u8>> {
    vec![
        b"k8s\0\n\x09\n\x02v1\x12\x03Pod\x12\x0c\n\x03\n\x01a\x12\x05\x12\x03\n\x01c".to_vec(),
        br#"{"apiVersion":"a.io/v1","kind":"W","metadata":{"name":"a"},"spec":[1.5,null,"on"]}"#
            .to_vec(),
        b"\xd9\xd9\xf7\xa2\x44kind\x41W\x48metadata\xa1\x44name\x41a".to_vec(),
    ]
}
