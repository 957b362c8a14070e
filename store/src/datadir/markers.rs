//! The small files that steer a start or describe the machine, and which of them survive a
//! [`Replacement`](super::Replacement). Earlier releases read them too, so their names are fixed.

use std::path::{Path, PathBuf};

use Lifetime::{Machine, Member};

/// A small file in the data directory.
#[derive(Clone, Copy, Debug)]
pub struct Marker {
    relative_path: &'static str,
    pub(super) lifetime: Lifetime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    /// The file describes one member's data, and goes with it.
    Member,
    /// The file survives a replacement.
    Machine,
}

/// Declares a constant for each row, and lists them all.
macro_rules! markers {
    ($($(#[$doc:meta])* $name:ident: $path:literal, $lifetime:ident;)*) => {
        $($(#[$doc])* pub const $name: Marker = Marker { relative_path: $path, lifetime: $lifetime };)*
        pub(super) const ALL: &[Marker] = &[$($name),*];
    };
}

markers! {
    /// The directory is being built from other data.
    UNFINISHED: "UNFINISHED", Member;
    /// The last start had `--force-new-cluster`.
    FORCED: "member/FORCED", Member;
    /// The member has replaced a damaged one. Its log is empty at first, but it neither founds a
    /// cluster nor has to look for one.
    SUCCESSOR: "member/SUCCESSOR", Member;
    /// Says why the member must not run under its ID again.
    LOST_ENTRIES: "member/LOST-ENTRIES", Member;
    /// New addresses of the other members, separated by commas or white space.
    PEER_URLS: "member/PEER-URLS", Member;
    /// The offer that has won the takeover from etcd, for members that come late.
    TAKEOVER: "member/takeover", Member;
    /// The client URLs of all members.
    ENDPOINTS: "member/endpoints", Member;
    /// The count of bytes written to this disk.
    WEAR: "member/wear.json", Machine;
    /// The notifications that were sent.
    NOTIFICATIONS: "member/notifications.json", Machine;
    /// The last known addresses of host names.
    ADDRESSES: "member/addresses.json", Machine;
    /// The recent repairs.
    REPAIRS: "repairs.json", Machine;
    /// A member has served with these certificates. It is in `--pki-dir`, wherever that is.
    STARTED: "pki/STARTED", Machine;
}

impl Marker {
    pub fn path(self, data_dir: &Path) -> PathBuf {
        data_dir.join(self.relative_path)
    }

    pub fn exists(self, data_dir: &Path) -> bool {
        self.path(data_dir).exists()
    }

    pub fn file_name(self) -> &'static str {
        self.relative_path.rsplit_once('/').map_or(self.relative_path, |(_, name)| name)
    }
}
