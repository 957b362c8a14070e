//! Compares the decoder with the fixtures of the published Go modules, which have each type with all its fields
//! as protobuf and as JSON. `tests/go/build kubernetes-1.38` puts these modules into Go's cache.
#[path = "../../../tests/src/skips.rs"]
pub mod skips;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use kube::{Detail, Keyring, Object, view};
use serde_json::Value;

const TABLE: &str = include_str!("../schema/table.txt");
const FOLDERS: [(&str, &str); 6] = [
    ("api", "testdata/HEAD"),
    ("api", "testdata/v1.34.0"),
    ("api", "testdata/v1.35.0"),
    ("api", "testdata/v1.36.0"),
    ("api", "testdata/v1.37.0"),
    ("apiextensions-apiserver", "pkg/apis/testdata/HEAD"),
];

fn folders() -> Option<Vec<PathBuf>> {
    let cache = Command::new("go").args(["env", "GOMODCACHE"]).output().ok()?.stdout;
    let cache = PathBuf::from(String::from_utf8(cache).ok()?.trim());
    let newest = TABLE.lines().next()?.split(' ').find(|word| word.starts_with("v0."))?;
    let folders =
        FOLDERS.map(|(module, folder)| cache.join(format!("k8s.io/{module}@{newest}/{folder}")));
    folders.iter().all(|folder| folder.is_dir()).then(|| folders.to_vec())
}

/// Returns the first place at which two values differ.
fn difference(ours: &Value, theirs: &Value) -> Option<String> {
    let below = |name: &str, ours: Option<&Value>, theirs: Option<&Value>| match ours.zip(theirs) {
        Some((ours, theirs)) => difference(ours, theirs).map(|rest| format!("/{name}{rest}")),
        None => Some(format!("/{name}: {ours:?} instead of {theirs:?}")),
    };
    match (ours, theirs) {
        (Value::Object(a), Value::Object(b)) => {
            a.keys().chain(b.keys()).find_map(|name| below(name, a.get(name), b.get(name)))
        }
        (Value::Array(a), Value::Array(b)) => {
            (0..a.len().max(b.len())).find_map(|at| below(&at.to_string(), a.get(at), b.get(at)))
        }
        _ => (ours != theirs).then(|| format!(": {ours} instead of {theirs}")),
    }
}

/// Returns false if the fixture is of a kind that is never stored.
fn check(path: &Path) -> Result<bool, String> {
    let json = |path: PathBuf| {
        fs::read(path).ok().map(|bytes| serde_json::from_slice::<Value>(&bytes).unwrap())
    };
    let mut expected = json(path.with_extension("json")).unwrap();
    let stored = format!(
        "kind {} {} ",
        expected["apiVersion"].as_str().unwrap_or_default(),
        expected["kind"].as_str().unwrap_or_default()
    );
    if !TABLE.contains(&stored) || !expected["metadata"]["uid"].is_string() {
        return Ok(false);
    }
    let (value, keyring) = (fs::read(path).unwrap(), Keyring::default());
    let decode = |value: &[u8]| {
        Object::decode(b"key", value, 1, &keyring, Detail::All).map_err(|error| error.to_string())
    };
    let object = decode(&value)?;
    expected["metadata"]["resourceVersion"] = "1".into();
    // The JSON of an older release may have fields that are now left out if they are empty.
    let as_newest = json(path.with_extension("after_roundtrip.json")).map(|mut json| {
        json["metadata"]["resourceVersion"] = "1".into();
        json
    });
    let encoded = object
        .encode_edited(b"key", &value, object.json.clone(), &keyring)
        .map_err(|error| error.to_string())?;
    let as_yaml =
        || difference(&kube::parse_yaml(&view::yaml(&object.json)).unwrap(), &object.json);
    let is_newest = path.parent().unwrap().ends_with("HEAD");
    let problems = [
        difference(&object.json, &expected).filter(|_| as_newest.as_ref() != Some(&object.json)),
        object.warnings.first().cloned(),
        difference(&decode(&encoded)?.json, &object.json)
            .map(|place| format!("after encoding: {place}")),
        is_newest.then(as_yaml).flatten().map(|place| format!("as YAML: {place}")),
    ];
    problems.into_iter().flatten().next().map_or(Ok(true), Err)
}

#[test]
fn each_published_fixture_is_decoded_to_its_json_and_survives_an_edit() {
    let Some(folders) = folders() else {
        return skips::skip("the Go modules of Kubernetes are not in Go's cache");
    };
    let (mut checked, mut problems) = (0, Vec::new());
    for entry in folders.iter().flat_map(|folder| fs::read_dir(folder).unwrap()) {
        let path = entry.unwrap().path();
        let name = path.to_str().unwrap();
        if name.ends_with(".pb") && !name.contains("after_roundtrip") {
            match check(&path) {
                Ok(is_checked) => checked += usize::from(is_checked),
                Err(problem) => problems
                    .push(format!("{}: {problem}", name.rsplit_once("testdata/").unwrap().1)),
            }
        }
    }
    assert!(problems.is_empty(), "{} fixtures differ:\n{}", problems.len(), problems.join("\n"));
    assert!(checked > 500, "{checked}");
    eprintln!("{checked} fixtures");
}
