//! Values that an API server has stored. One that can be read is printed, and written back.
#![no_main]

use kube::{Detail, Keyring, Object, view};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|value: &[u8]| {
    let keyring = Keyring::default();
    let decode = |value: &[u8]| Object::decode(b"key", value, 1, &keyring, Detail::All);
    let Ok(object) = decode(value) else { return };
    assert!(!view::yaml(&object.json).is_empty());
    let _ = kube::rollback(&object, &object);
    if let Ok(encoded) = object.encode_edited(b"key", value, object.json.clone(), &keyring) {
        decode(&encoded).expect("an edited value can be read");
    }
});
