//! Compiles the `.proto` files without protoc; the generated code is not committed.

use std::path::Path;

use prost::Message as _;

fn main() {
    let files = [
        "rpc.proto",
        "lock.proto",
        "election.proto",
        "health.proto",
        "usage.proto",
        "history.proto",
        "join.proto",
        "backup.proto",
        "certificate.proto",
        "internal.proto",
        "peer.proto",
    ];
    let descriptors =
        protox::compile(files, [Path::new("etcd"), Path::new("kvd")]).expect("proto files compile");
    // The JSON gateway needs the messages and fields by name.
    let out = std::env::var_os("OUT_DIR").expect("cargo sets this variable");
    std::fs::write(Path::new(&out).join("descriptors.bin"), descriptors.encode_to_vec())
        .expect("OUT_DIR can be written to");
    std::fs::write(Path::new(&out).join("methods.rs"), methods(&descriptors))
        .expect("OUT_DIR can be written to");
    println!("cargo:rerun-if-changed=etcd");
    println!("cargo:rerun-if-changed=kvd");

    let client = std::env::var_os("CARGO_FEATURE_CLIENT").is_some();
    let server = std::env::var_os("CARGO_FEATURE_SERVER").is_some();
    tonic_prost_build::configure()
        .build_client(client)
        .build_server(server)
        .codec_path("crate::codec::SizedCodec")
        .extern_path(".mvccpb.KeyValue", "crate::EncodedKeyValue")
        .bytes(".kvd.peer")
        .compile_fds(descriptors)
        .expect("generated code is written to OUT_DIR");

    // The build configuration allows only one codec for all services. The service between members
    // uses another one, which is inserted here.
    let peer = Path::new(&out).join("kvd.peer.rs");
    let generated = std::fs::read_to_string(&peer).expect("it was written just now");
    let with_checksums = generated.replace("codec::SizedCodec", "codec::ChecksumCodec");
    // Without the stubs, the generated code names no codec.
    let has_stubs = client || server;
    assert_eq!(with_checksums != generated, has_stubs, "the generated stubs name their codec");
    std::fs::write(&peer, with_checksums).expect("OUT_DIR can be written to");
}

/// Returns Rust code for a table with the methods of all services that clients call.
fn methods(descriptors: &prost_types::FileDescriptorSet) -> String {
    let mut table = String::from("&[");
    for file in descriptors.file.iter().filter(|file| !file.package().starts_with("kvd.")) {
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                let kind = match (method.client_streaming(), method.server_streaming()) {
                    (false, false) => "Unary",
                    (false, true) => "ServerStream",
                    (true, _) => "BidiStream",
                };
                table += &format!("Method {{ path: {path:?}, kind: MethodKind::{kind} }},");
            }
        }
    }
    table + "]"
}
