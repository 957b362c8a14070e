//! The kinds of objects that a Kubernetes cluster deletes all the time, whether or not they have an owner.
//!
//! Members do not count them as a mass deletion, and kvctl starts no incident with them.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoutineKind {
    /// Only the cluster creates these, for its own use.
    Bookkeeping,
    /// People create these too, and may want one back.
    ShortLived,
}

const FOLDERS: [(&str, RoutineKind); 16] = [
    ("certificatesigningrequests/", RoutineKind::Bookkeeping),
    ("cilium.io/ciliumendpoints/", RoutineKind::Bookkeeping),
    ("cilium.io/ciliumidentities/", RoutineKind::Bookkeeping),
    ("crd.projectcalico.org/ipamblocks/", RoutineKind::Bookkeeping),
    ("crd.projectcalico.org/ipamhandles/", RoutineKind::Bookkeeping),
    ("csinodes/", RoutineKind::Bookkeeping),
    ("events/", RoutineKind::Bookkeeping),
    ("ipaddresses/", RoutineKind::Bookkeeping),
    ("leases/", RoutineKind::Bookkeeping),
    ("masterleases/", RoutineKind::Bookkeeping),
    ("volumeattachments/", RoutineKind::Bookkeeping),
    ("jobs/", RoutineKind::ShortLived),
    ("persistentvolumes/", RoutineKind::ShortLived),
    ("pods/", RoutineKind::ShortLived),
    ("replicasets/", RoutineKind::ShortLived),
    ("services/endpoints/", RoutineKind::ShortLived),
];

impl RoutineKind {
    /// `path` is a key without the API server's prefix, such as `pods/shop/web`.
    pub fn of(path: impl AsRef<[u8]>) -> Option<Self> {
        let listed =
            FOLDERS.iter().find(|(folder, _)| path.as_ref().starts_with(folder.as_bytes()));
        listed.map(|(_, kind)| *kind)
    }
}
