//! The round trip, and the errors of files that people have edited.

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::*;

/// Binary data, any text, or text made of the characters that JSON and editors treat specially.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        vec(any::<u8>(), 0..20),
        any::<String>().prop_map(String::into_bytes),
        "[\"\\\\/ \r\n\t\u{feff}\u{2028}a=]{0,8}".prop_map(String::into_bytes),
    ]
}

proptest! {
    #[test]
    fn any_bytes_survive_the_round_trip(mut values in btree_map(bytes(), bytes(), 0..10)) {
        values.remove(&Vec::new());
        let mut writer = Writer::default();
        let mut file: String = values.iter().map(|(key, value)| writer.entry(key, value)).collect();
        file += writer.end();

        for saved in [file.replace('\n', "\r\n"), file] {
            let contents = read(saved.as_bytes(), Limits { keys: 10, entry_bytes: 1000 }).unwrap();
            let pairs = contents.values.into_iter().map(|(key, value)| (key, value.to_vec()));
            prop_assert_eq!(&values, &pairs.collect());
        }
    }
}

#[test]
fn errors_name_their_line() {
    for (entry, expected) in [
        (r#"{"key": "a", "value": "2"}"#, "the key a appears a second time"),
        (r#"{"key_base64": "YQ==", "value": "1"}"#, "the key a appears a second time"),
        (r#"{"key": "b" "value": "2"}"#, "expected `,`"),
        (r#"{"key": "b", "value": 2}"#, "expected a string"),
        (r#"{"key": "b", "value": null}"#, "exactly one of `value`"),
        (r#"{"key": "b", "value": "", "value_base64": ""}"#, "exactly one of `value`"),
        (r#"{"key": "b", "value": "1", "value": "2"}"#, "duplicate field"),
        (r#"{"key": "b", "vaule": "2"}"#, "unknown field `vaule`"),
        (r#"{"key": "b", "value_base64": "?"}"#, "not valid base64"),
        (r#"{"key": "", "value": "2"}"#, "a key is empty"),
        (r#"{"key": "b", "value": "0123456789"}"#, "b exceeds 10 B"),
        (r#"{"key": "b", "value": ""}, {"key": "c", "value": ""}"#, "more than 2 keys"),
    ] {
        let file = format!("[\n{{\"key\": \"a\", \"value\": \"1\"}},\n{entry}\n]\n");
        let error = read(file.as_bytes(), Limits { keys: 2, entry_bytes: 10 }).unwrap_err();
        assert!(error.to_string().contains(expected) && error.line() == 3, "{entry}: {error}");
    }
}

fn read_text(file: &str) -> serde_json::Result<Contents> {
    read(file.as_bytes(), Limits { keys: 10, entry_bytes: 100 })
}

#[test]
fn an_object_is_either_plain_or_that_of_etcdctl() {
    for (file, expected) in [
        (r#"{"/a": "1", "/b": ""}"#, Ok("/a=1 /b=")),
        (r#"{"count": "1", "header": "x", "more": "y"}"#, Ok("count=1 header=x more=y")),
        (
            r#"{"count": "1", "header": {}, "kvs": [{"key": "YQ==", "value": "MQ==", "version": "1"}]}"#,
            Ok("a=1"),
        ),
        (r#"{"key": "k", "cert": "c"}"#, Ok("cert=c key=k")),
        (r#"{"Key": "/a", "Value": "1", "lease": "0"}"#, Err("needs [ and ]")),
        (r#"{"/a": 1}"#, Err("`/a` is not a string")),
        (r#"{"/a": "1", "count": 1}"#, Err("`count` is not a string")),
        (r#"{"/a": "1", "/a": "2"}"#, Err("a second time")),
        (r#"{"key": "/a", "value": "1"}"#, Err("needs [ and ]")),
        (r#"{"kvs": [{"key": "YQ==", "vaule": "MQ=="}]}"#, Err("unknown field `vaule`")),
        (r#"{"kvs": [], "cuont": "0"}"#, Err("unknown field `cuont`")),
        (r#"{"header": {}, "kv": []}"#, Err("`kv`")),
    ] {
        match (read_text(file), expected) {
            (Ok(contents), Ok(expected)) => {
                let pairs = contents
                    .values
                    .iter()
                    .map(|(key, value)| format!("{}={}", key.escape_ascii(), value.escape_ascii()));
                assert_eq!(pairs.collect::<Vec<_>>().join(" "), expected);
            }
            (Err(error), Err(expected)) => {
                assert!(error.to_string().contains(expected), "{file}: {error}")
            }
            (result, _) => panic!("{file}: {result:?}"),
        }
    }
}

#[test]
fn doubts_about_base64_are_recorded() {
    for (file, is_undecoded, may_be_handwritten) in [
        (r#"[{"key": "L2FwcC9h", "value": "AP8="}]"#, true, false),
        (r#"{"/a": "c2VjcmV0"}"#, true, false),
        (r#"{"/app/one": "true", "name": "password", "port": "8080"}"#, false, false),
        (r#"[{"key": "/a", "value_base64": "c2VjcmV0"}]"#, false, false),
        (r#"{"kvs": [{"key": "name", "value": "test"}]}"#, false, true),
        (r#"{"kvs": [{"key": "YQ==", "value": "MQ==", "mod_revision": 2}]}"#, false, false),
    ] {
        let contents = read_text(file).unwrap();
        assert_eq!(
            (contents.undecoded.is_some(), contents.may_be_handwritten),
            (is_undecoded, may_be_handwritten),
            "{file}"
        );
    }
}
