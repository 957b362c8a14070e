//! Stored values that no fixture has: unknown fields, other encodings, limits and damage.

use std::io::Write as _;

use kube::{Detail, Error, Keyring, Object};
use proptest::prelude::*;
use serde_json::json;

fn field(number: u32, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    prost::encoding::bytes::encode(number, &bytes.as_ref().to_vec(), &mut encoded);
    encoded
}

fn stored(api_version: &str, kind: &str, fields: &[u8]) -> Vec<u8> {
    let object = [&field(1, field(1, "web")), fields].concat();
    [
        b"k8s\0".to_vec(),
        field(1, [field(1, api_version), field(2, kind)].concat()),
        field(2, object),
    ]
    .concat()
}

fn config_map() -> Vec<u8> {
    stored(
        "v1",
        "ConfigMap",
        &[field(2, [field(1, "a"), field(2, "1")].concat()), field(57, "later")].concat(),
    )
}

fn decode(value: &[u8]) -> Result<Object, Error> {
    Object::decode(b"key", value, 7, &Keyring::default(), Detail::All)
}

fn compressed(plain: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    prost::encoding::encode_varint(plain.len() as u64, &mut body);
    let mut encoder = flate2::write::DeflateEncoder::new(body, flate2::Compression::fast());
    encoder.write_all(plain).unwrap();
    let (head, body) = (b"\0k8s\x01", encoder.finish().unwrap());
    [head, &crc32c::crc32c_append(crc32c::crc32c(head), &body).to_le_bytes()[..], &body].concat()
}

#[test]
fn unknown_fields_and_kinds_are_shown_with_a_warning_and_survive_an_edit() {
    for value in [config_map(), stored("later.k8s.io/v1", "Later", &field(57, "later"))] {
        let object = decode(&value).unwrap();
        assert_eq!(
            (object.name(), object.text("/unknownField57"), object.warnings.len()),
            ("web", "later", 1)
        );
        let mut edited = object.json.clone();
        kube::merge_patch(&mut edited, &json!({ "metadata": { "labels": { "app": "web" } } }));
        let value =
            object.encode_edited(b"key", &value, edited.clone(), &Keyring::default()).unwrap();
        assert_eq!(decode(&value).unwrap().json, edited);
    }
}

#[test]
fn an_edit_that_the_api_server_could_not_read_is_refused() {
    let object = decode(&config_map()).unwrap();
    for patch in [
        json!({ "data": { "a": 1 } }),
        json!({ "dta": {} }),
        json!({ "metadata": { "name": "other" } }),
        json!([]),
    ] {
        let mut edited = object.json.clone();
        kube::merge_patch(&mut edited, &patch);
        assert!(
            object.encode_edited(b"key", &config_map(), edited, &Keyring::default()).is_err(),
            "{patch}"
        );
    }
}

#[test]
fn compressed_values_and_cbor_are_read() {
    assert_eq!(decode(&compressed(&config_map())).unwrap().text("/data/a"), "1");
    let cbor = b"\xd9\xd9\xf7\xa3\x44kind\x41W\x48metadata\xa1\x44name\x43web\x41b\xd6\x42\x00\xff";
    let expected =
        json!({ "kind": "W", "metadata": { "name": "web", "resourceVersion": "7" }, "b": "AP8=" });
    assert_eq!(decode(cbor).unwrap().json, expected);
}

#[test]
fn limits_and_encryption_are_named() {
    // A CustomResourceDefinition whose schema is `not: {not: …}`.
    let schema = (0..200).fold(Vec::new(), |inner, _| field(28, inner));
    let deep = stored(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &field(2, field(7, field(4, field(1, schema)))),
    );
    for (value, message) in [
        (deep, "nested deeper"),
        (compressed(&vec![b'{'; 17 << 20]), "larger than 16 MiB"),
        (b"k8s:enc:aescbc:v1:one:...".to_vec(), "--encryption-config"),
        (b"k8s:enc:kms:v2:one:...".to_vec(), "KMS"),
    ] {
        let error = decode(&value).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

proptest! {
    #[test]
    fn a_changed_byte_of_a_compressed_value_is_noticed(at: prop::sample::Index, mask in 1..=u8::MAX) {
        let mut value = compressed(&config_map());
        *at.get_mut(&mut value) ^= mask;
        prop_assert!(decode(&value).is_err());
    }
}
