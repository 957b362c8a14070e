//! Tests answers in all formats against the output of etcdctl 3.6.16.

use proto::EncodedKeyValue;
use proto::etcdserverpb::{
    DowngradeInfo, Member, MemberAddResponse, MemberListResponse, MoveLeaderResponse,
};
use proto::mvccpb::event::EventType;

use super::*;

const HEADER: ResponseHeader = ResponseHeader {
    cluster_id: 2_961_762_449_054_095_690,
    member_id: 11_201_878_611_396_189_134,
    revision: 3,
    raft_term: 2,
};

fn pair(mod_revision: i64, value: &'static [u8]) -> EncodedKeyValue {
    EncodedKeyValue::new(&KeyValue {
        key: b"a".as_slice().into(),
        create_revision: 2,
        mod_revision,
        version: mod_revision - 1,
        value: value.into(),
        lease: 0,
    })
}

fn render(format: Format, answer: &Answer<'_>) -> String {
    let bytes =
        Style { format, hex: false, value_only: false }.render(answer, Reader::Program).unwrap();
    String::from_utf8(bytes).unwrap()
}

#[test]
fn a_put_prints_the_previous_key_value_pair() {
    let put = PutResponse { header: Some(HEADER), prev_kv: Some(pair(2, b"x<y>&\"\\")) };
    let put = Answer::Put(&put);
    assert_eq!(render(Format::Simple, &put), "OK\na\nx<y>&\"\\\n");
    assert_eq!(
        render(Format::Json, &put),
        r#"{"header":{"cluster_id":2961762449054095690,"member_id":11201878611396189134,"revision":3,"raft_term":2},"prev_kv":{"key":"YQ==","create_revision":2,"mod_revision":2,"version":1,"value":"eDx5PiYiXA=="}}
"#
    );
    assert_eq!(
        render(Format::Fields, &put),
        r#""ClusterID" : 2961762449054095690
"MemberID" : 11201878611396189134
"Revision" : 3
"RaftTerm" : 2
"PrevKey" : "a"
"PrevCreateRevision" : 2
"PrevModRevision" : 2
"PrevVersion" : 1
"PrevValue" : "x<y>&\"\\"
"PrevLease" : 0
"#
    );
}

#[test]
fn a_get_in_protobuf_is_the_encoded_response() {
    let get = RangeResponse {
        header: Some(HEADER),
        kvs: vec![pair(3, b"b")],
        count: 1,
        ..RangeResponse::default()
    };
    let style = Style { format: Format::Protobuf, hex: false, value_only: false };
    let bytes = style.render(&Answer::Get(&get), Reader::Program).unwrap();
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(
        hex,
        "0a1908cab2d7e795e8928d2910ceb7c3caf3a7c4ba9b0118032002120c0a0161100218032002\
         2a01622001"
    );
}

#[test]
fn hex_shows_bytes_and_ids() {
    let get = RangeResponse {
        header: Some(HEADER),
        kvs: vec![pair(3, b"\xffz")],
        ..RangeResponse::default()
    };
    let hex = |format| {
        let bytes = Style { format, hex: true, value_only: false }
            .render(&Answer::Get(&get), Reader::Program)
            .unwrap();
        String::from_utf8(bytes).unwrap()
    };
    assert_eq!(hex(Format::Simple), "\\x61\n\\xff\\x7a\n");
    let fields = hex(Format::Fields);
    assert!(fields.starts_with("\"ClusterID\" : 291a4b415cf5d94a\n"), "{fields}");
    assert!(fields.contains("\"Lease\" : 0000000000000000\n"), "{fields}");
}

#[test]
fn watch_responses_in_json_have_the_field_names_of_go() {
    let delete = Event {
        r#type: EventType::Delete.into(),
        kv: Some(EncodedKeyValue::new(&KeyValue {
            key: b"a".as_slice().into(),
            mod_revision: 4,
            ..KeyValue::default()
        })),
        prev_kv: None,
    };
    let batch = WatchBatch { header: HEADER, events: Some(vec![delete]), ..WatchBatch::default() };
    assert_eq!(
        render(Format::Json, &Answer::Watch(&batch)),
        r#"{"Header":{"cluster_id":2961762449054095690,"member_id":11201878611396189134,"revision":3,"raft_term":2},"Events":[{"type":1,"kv":{"key":"YQ==","mod_revision":4}}],"CompactRevision":0,"Canceled":false,"Created":false,"CancelReason":""}
"#
    );
    assert_eq!(render(Format::Simple, &Answer::Watch(&batch)), "DELETE\na\n\n");
    let refused = WatchBatch { canceled: true, ..WatchBatch::default() };
    assert_eq!(
        render(Format::Json, &Answer::Watch(&refused)),
        "{\"Header\":{},\"Events\":null,\"CompactRevision\":0,\"Canceled\":true,\"Created\":false,\"CancelReason\":\"\"}\n"
    );
}

#[test]
fn a_status_in_json_and_simple() {
    let status = StatusResponse {
        version: "3.6.16".into(),
        db_size: 20_480,
        leader: HEADER.member_id,
        raft_index: 7,
        raft_term: 2,
        raft_applied_index: 7,
        db_size_in_use: 16_384,
        storage_version: "3.6.0".into(),
        db_size_quota: 2_147_483_648,
        downgrade_info: Some(DowngradeInfo::default()),
        ..StatusResponse::default()
    };
    let list = [EndpointStatus { endpoint: "127.0.0.1:23901".into(), header: HEADER, status }];
    let status = Answer::Status(&list);
    assert_eq!(
        render(Format::Json, &status),
        r#"[{"Endpoint":"127.0.0.1:23901","Status":{"header":{"cluster_id":2961762449054095690,"member_id":11201878611396189134,"revision":3,"raft_term":2},"version":"3.6.16","dbSize":20480,"leader":11201878611396189134,"raftIndex":7,"raftTerm":2,"raftAppliedIndex":7,"dbSizeInUse":16384,"storageVersion":"3.6.0","dbSizeQuota":2147483648,"downgradeInfo":{}}}]
"#
    );
    assert_eq!(
        render(Format::Simple, &status),
        "127.0.0.1:23901, 9b75113f3950dbce, 3.6.16, 3.6.0, 20 kB, 16 kB, 20%, 2.1 GB, true, false, 2, 7, 7, , , false\n"
    );
    assert_eq!(render(Format::Json, &Answer::Status(&[])), "null\n");
}

#[test]
fn json_escapes_html_characters() {
    let health = [Health {
        endpoint: "<e>&\u{2028}\u{7}\n".into(),
        healthy: false,
        took: Duration::from_millis(5),
        error: "no".into(),
    }];
    assert_eq!(
        render(Format::Json, &Answer::Health(&health)),
        "[{\"endpoint\":\"\\u003ce\\u003e\\u0026\\u2028\\u0007\\n\",\"health\":false,\"took\":\"5ms\",\"error\":\"no\"}]\n"
    );
}

#[test]
fn unsupported_output_formats_are_refused() {
    let style = |format| Style { format, hex: false, value_only: false };
    for (format, subject) in [
        (Format::Table, AnswerKind::Keys),
        (Format::Protobuf, AnswerKind::Endpoints),
        (Format::Table, AnswerKind::Change),
        (Format::Fields, AnswerKind::Change),
    ] {
        assert_eq!(style(format).check(subject).unwrap_err().exit, Exit::BadFeature);
    }
    assert!(style(Format::Table).check(AnswerKind::Endpoints).is_ok());
    let own = |format| style(format).is_json().map_err(|failure| failure.exit);
    assert_eq!((own(Format::Table), own(Format::Json)), (Ok(false), Ok(true)));
    assert_eq!(own(Format::Fields), Err(Exit::BadFeature));
    assert_eq!(Format::parse("yaml").unwrap_err().exit, Exit::BadFeature);
}

const MEMBERS_HEADER: ResponseHeader = ResponseHeader {
    cluster_id: 0x67f6_a845_fdd0_327d,
    member_id: 0xe7b0_a8de_767f_518d,
    revision: 0,
    raft_term: 9,
};
const LEARNER: u64 = 0x8b9b_4116_fca3_e3e7;

fn member(id: u64, name: &str, peer_port: u16) -> Member {
    Member {
        id,
        name: name.into(),
        peer_ur_ls: vec![format!("http://127.0.0.1:{peer_port}")],
        client_ur_ls: vec![format!("http://127.0.0.1:{}", peer_port - 1)],
        is_learner: false,
    }
}

/// A learner that was added and never started.
fn learner() -> Member {
    Member { client_ur_ls: Vec::new(), is_learner: true, ..member(LEARNER, "", 25163) }
}

fn list() -> MemberListResponse {
    let members = vec![
        member(0x3b1c_3555_5a8f_24c6, "n3", 25132),
        member(0x4006_3336_b75e_9c99, "n2", 25122),
        learner(),
        member(MEMBERS_HEADER.member_id, "n1", 25112),
    ];
    MemberListResponse { header: Some(MEMBERS_HEADER), members }
}

fn render_with(format: Format, hex: bool, answer: &Answer<'_>) -> Vec<u8> {
    Style { format, hex, value_only: false }.render(answer, Reader::Program).unwrap()
}

#[test]
fn members_in_simple_and_table() {
    let list = list();
    assert_eq!(
        render(Format::Simple, &Answer::Members(&list)),
        "\
3b1c35555a8f24c6, started, n3, http://127.0.0.1:25132, http://127.0.0.1:25131, false
40063336b75e9c99, started, n2, http://127.0.0.1:25122, http://127.0.0.1:25121, false
8b9b4116fca3e3e7, unstarted, , http://127.0.0.1:25163, , true
e7b0a8de767f518d, started, n1, http://127.0.0.1:25112, http://127.0.0.1:25111, false
"
    );
    let mut list = list;
    list.members.remove(2);
    list.members.push(Member {
        id: 0xf87d_9956_216a_3d0b,
        peer_ur_ls: vec!["http://127.0.0.1:25161".into(), "http://127.0.0.1:25162".into()],
        ..Member::default()
    });
    assert_eq!(
        render(Format::Table, &Answer::Members(&list)),
        "\
+------------------+-----------+------+-----------------------------------------------+------------------------+------------+
|        ID        |  STATUS   | NAME |                  PEER ADDRS                   |      CLIENT ADDRS      | IS LEARNER |
+------------------+-----------+------+-----------------------------------------------+------------------------+------------+
| 3b1c35555a8f24c6 |   started |   n3 |                        http://127.0.0.1:25132 | http://127.0.0.1:25131 |      false |
| 40063336b75e9c99 |   started |   n2 |                        http://127.0.0.1:25122 | http://127.0.0.1:25121 |      false |
| e7b0a8de767f518d |   started |   n1 |                        http://127.0.0.1:25112 | http://127.0.0.1:25111 |      false |
| f87d9956216a3d0b | unstarted |      | http://127.0.0.1:25161,http://127.0.0.1:25162 |                        |      false |
+------------------+-----------+------+-----------------------------------------------+------------------------+------------+
"
    );
}

#[test]
fn members_in_fields() {
    let mut list = list();
    list.members.drain(1..2);
    list.members.pop();
    assert_eq!(
        render(Format::Fields, &Answer::Members(&list)),
        r#""ClusterID" : 7491360048741888637
"MemberID" : 16695029492086690189
"RaftTerm" : 9
"ID" : 4259337988293469382
"Name" : "n3"
"PeerURL" : "http://127.0.0.1:25132"
"ClientURL" : "http://127.0.0.1:25131"
"IsLearner" : false

"ID" : 10059705759645819879
"Name" : ""
"PeerURL" : "http://127.0.0.1:25163"
"IsLearner" : true

"#
    );
    let hex = render_with(Format::Fields, true, &Answer::Members(&list));
    let hex = String::from_utf8(hex).unwrap();
    assert!(hex.contains("\n\"ID\" : 8b9b4116fca3e3e7\n"), "{hex}");
}

#[test]
fn members_in_json() {
    let list = list();
    assert_eq!(
        render(Format::Json, &Answer::Members(&list)),
        r#"{"header":{"cluster_id":7491360048741888637,"member_id":16695029492086690189,"raft_term":9},"members":[{"ID":4259337988293469382,"name":"n3","peerURLs":["http://127.0.0.1:25132"],"clientURLs":["http://127.0.0.1:25131"]},{"ID":4613431178385333401,"name":"n2","peerURLs":["http://127.0.0.1:25122"],"clientURLs":["http://127.0.0.1:25121"]},{"ID":10059705759645819879,"peerURLs":["http://127.0.0.1:25163"],"isLearner":true},{"ID":16695029492086690189,"name":"n1","peerURLs":["http://127.0.0.1:25112"],"clientURLs":["http://127.0.0.1:25111"]}]}
"#
    );
    let hex = render_with(Format::Json, true, &Answer::Members(&list));
    assert_eq!(
        String::from_utf8(hex).unwrap(),
        r#"{"header":{"cluster_id":"67f6a845fdd0327d","member_id":"e7b0a8de767f518d","raft_term":9},"members":[{"ID":"3b1c35555a8f24c6","name":"n3","peerURLs":["http://127.0.0.1:25132"],"clientURLs":["http://127.0.0.1:25131"]},{"ID":"40063336b75e9c99","name":"n2","peerURLs":["http://127.0.0.1:25122"],"clientURLs":["http://127.0.0.1:25121"]},{"ID":"8b9b4116fca3e3e7","peerURLs":["http://127.0.0.1:25163"],"isLearner":true},{"ID":"e7b0a8de767f518d","name":"n1","peerURLs":["http://127.0.0.1:25112"],"clientURLs":["http://127.0.0.1:25111"]}]}
"#
    );
}

#[test]
fn members_in_protobuf_are_the_encoded_response() {
    let list = MemberListResponse { members: vec![learner()], ..list() };
    let hex: String = render_with(Format::Protobuf, false, &Answer::Members(&list))
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    assert_eq!(
        hex,
        "0a1708fde4c0eedf88aafb67108da3fdb3e79baad8e7012009\
         122508e7c78fe5efa2d0cd8b011a16687474703a2f2f3132372e302e302e313a32353136332801"
    );
}

#[test]
fn member_add_prints_the_settings_of_the_new_member() {
    let mut list = list();
    list.members.swap(0, 2);
    let response = MemberAddResponse {
        header: Some(MEMBERS_HEADER),
        member: Some(learner()),
        members: list.members,
    };
    let added = |name: &str, response: &MemberAddResponse| MemberAdded {
        name: name.into(),
        peer_urls: "http://127.0.0.1:25163".into(),
        response: response.clone(),
    };
    assert_eq!(
        render(Format::Simple, &Answer::MemberAdded(&added("n \"4\"", &response))),
        r#"Member 8b9b4116fca3e3e7 added as learner to cluster 67f6a845fdd0327d

ETCD_NAME="n \"4\""
ETCD_INITIAL_CLUSTER="n \"4\"=http://127.0.0.1:25163,n2=http://127.0.0.1:25122,n3=http://127.0.0.1:25132,n1=http://127.0.0.1:25112"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://127.0.0.1:25163"
ETCD_INITIAL_CLUSTER_STATE="existing"
"#
    );
    let few = MemberAddResponse { members: vec![learner()], ..response };
    assert_eq!(
        render(Format::Json, &Answer::MemberAdded(&added("n4", &few))),
        r#"{"header":{"cluster_id":7491360048741888637,"member_id":16695029492086690189,"raft_term":9},"member":{"ID":10059705759645819879,"peerURLs":["http://127.0.0.1:25163"],"isLearner":true},"members":[{"ID":10059705759645819879,"peerURLs":["http://127.0.0.1:25163"],"isLearner":true}]}
"#
    );
}

#[test]
fn member_changes_print_the_padded_id() {
    let members = MemberListResponse { header: Some(MEMBERS_HEADER), members: Vec::new() };
    let changed = MemberChanged { id: 0x1f, what: "removed from", members };
    assert_eq!(
        render(Format::Simple, &Answer::MemberChanged(&changed)),
        "Member               1f removed from cluster 67f6a845fdd0327d\n"
    );
    assert_eq!(
        render(Format::Json, &Answer::MemberChanged(&changed)),
        "{\"header\":{\"cluster_id\":7491360048741888637,\"member_id\":16695029492086690189,\"raft_term\":9}}\n"
    );
}

/// etcd's response to this call has no header.
#[test]
fn a_leader_transfer_is_printed_without_a_header() {
    let response = MoveLeaderResponse { header: None };
    let moved = LeaderMoved { from: MEMBERS_HEADER.member_id, to: 0x40, response };
    let moved = Answer::LeaderMoved(&moved);
    assert_eq!(
        render(Format::Simple, &moved),
        "Leadership transferred from e7b0a8de767f518d to 40\n"
    );
    assert_eq!(render(Format::Json, &moved), "{}\n");
    assert_eq!(render(Format::Protobuf, &moved), "");
}
