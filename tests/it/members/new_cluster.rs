//! `--force-new-cluster`: a member that has lost the others continues alone, as with etcd.

use harness::{Client, Cluster, Members, Target, etcd_is_required};
use proto::etcdserverpb::{PutRequest, RangeRequest};

async fn put(client: &mut Client, key: &str) {
    client.kv.put(PutRequest { key: key.into(), ..PutRequest::default() }).await.unwrap();
}

async fn count(client: &mut Client) -> i64 {
    let all = RangeRequest { key: vec![0], range_end: vec![0], ..RangeRequest::default() };
    client.kv.range(all).await.unwrap().into_inner().count
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn force_new_cluster_keeps_the_data_of_one_member() {
    for target in [Target::Etcd, Target::Kvd] {
        if target == Target::Etcd && !target.is_built() && !etcd_is_required() {
            continue;
        }
        let mut cluster = Cluster::start(target, 3).unwrap();
        let mut client = cluster.any_client().await.unwrap();
        for key in ["a", "b", "c"] {
            put(&mut client, key).await;
        }
        cluster.wait_converged().await.unwrap();
        let id = cluster.id(1).await.unwrap();
        (0..3).for_each(|member| cluster.kill(member).unwrap());

        cluster.node_mut(1).options_mut().args.push("--force-new-cluster".to_owned());
        cluster.start_again(1).unwrap_or_else(|error| panic!("{target:?}: {error:#}"));
        let mut client = cluster.client(1).await.unwrap();
        let kept = count(&mut client).await;
        // The member of etcd may not know yet that the last entry is committed, and drops it.
        assert!(kept == 3 || kept == 2 && target == Target::Etcd, "{target:?} has {kept}");
        put(&mut client, "d").await;
        let ids: Vec<u64> = cluster.members().await.unwrap().iter().map(|it| it.id).collect();
        assert_eq!(ids, [id], "{target:?}");

        cluster.kill(1).unwrap();
        cluster.node_mut(1).options_mut().args.pop();
        cluster.start_again(1).unwrap();
        let mut client = cluster.client(1).await.unwrap();
        assert_eq!(count(&mut client).await, kept + 1, "{target:?}");
    }
}
