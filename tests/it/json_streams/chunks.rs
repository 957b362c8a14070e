//! Each message of a stream is one HTTP chunk, because clients such as etcd3gw parse chunk by chunk.

use harness::{NodeOptions, Target};
use serde_json::json;

use super::wire::Wire;
use super::{KEY, WATCH, event_letters, post, put, start};

#[test]
fn each_message_of_a_stream_is_one_chunk() {
    for target in Target::both() {
        let node = start(NodeOptions::new(target));
        let mut watch = Wire::post(&node, "/v3/watch", WATCH);
        assert_eq!(watch.chunk()["result"]["created"], true);
        for letters in [4, 20_000, 1_000_000, 4] {
            put(&node, letters);
            assert_eq!(event_letters(&watch.chunk()), letters);
        }

        let value = "A".repeat(100_000);
        post(&node, "/v3/lease/grant", json!({ "ID": 1, "TTL": 600 }));
        post(&node, "/v3/election/campaign", json!({ "name": KEY, "lease": 1, "value": value }));
        let election = json!({ "name": KEY }).to_string();
        let mut leaders = Wire::post(&node, "/v3/election/observe", &election);
        assert_eq!(leaders.chunk()["result"]["kv"]["value"], value);

        let mut snapshot = Wire::post(&node, "/v3/maintenance/snapshot", "{}");
        assert!(snapshot.chunk()["result"]["blob"].is_string());
        while snapshot.chunk()["result"]["remaining_bytes"].is_string() {}
    }
}
