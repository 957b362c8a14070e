//! Detects a directory of the member whose disk is not mounted. The files below the mount point are
//! either an old copy or none at all, and what the member writes there vanishes when the disk arrives.
//!
//! `/etc/fstab` says which disks to expect, and the kernel's mount table which ones are there. Device
//! numbers would not do, because a bind mount may have that of its parent. When in doubt, the member starts.

use std::fs;
use std::path::{Path, PathBuf};

/// systemd creates this file in a container, where it also ignores the devices in `/etc/fstab`.
const CONTAINER_MARK: &str = "/run/systemd/container";
const DEVICE_PREFIXES: [&str; 5] = ["/dev/", "LABEL=", "UUID=", "PARTLABEL=", "PARTUUID="];

/// Limits a chain of symbolic links, which may be a loop.
const LINKS_MAX: u32 = 40;

#[derive(Debug, thiserror::Error)]
#[error(
    "no disk is mounted at {point}, where /etc/fstab expects the one that holds {dir}; connect and mount it. \
     Any files that are in {dir} now may be an outdated copy, so if the disk is gone for good, stop the \
     member (systemctl stop kvd) and move them away before you remove the line from /etc/fstab. Then \
     replace the member, or restore a backup (docs/reference/disks.md)",
    point = mount_point.display(),
    dir = directory.display()
)]
pub struct NotMounted {
    pub mount_point: PathBuf,
    directory: PathBuf,
}

/// Which disks of `/etc/fstab` must be there.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Expect {
    MountedAtBoot,
    /// Also those that are mounted by hand, such as a USB stick with `noauto`.
    All,
}

/// Checks the disks of the data directory and of the WAL. Neither directory has to exist.
pub fn check(data_dir: &Path, wal_dir: Option<&Path>) -> Result<(), NotMounted> {
    // The link leads to the WAL even if --wal-dir is no longer given.
    let wal_link = store::datadir::wal_folder(data_dir);
    let mut directories = [data_dir, &wal_link].into_iter().chain(wal_dir);
    directories.try_for_each(|directory| check_directory(directory, Expect::MountedAtBoot))
}

/// Checks the disks above a directory, which does not have to exist.
pub fn check_directory(directory: &Path, expect: Expect) -> Result<(), NotMounted> {
    let Ok(absolute) = std::path::absolute(directory) else { return Ok(()) };
    let Ok(fstab) = fs::read("/etc/fstab") else { return Ok(()) };
    let mountinfo = fs::read("/proc/self/mountinfo").unwrap_or_default();
    let tables = MountTables {
        fstab: &String::from_utf8_lossy(&fstab),
        mountinfo: &String::from_utf8_lossy(&mountinfo),
        is_container: Path::new(CONTAINER_MARK).exists(),
        expect,
    };

    let directory = follow_links(&absolute, LINKS_MAX);
    match tables.missing_mount(&absolute).or_else(|| tables.missing_mount(&directory)) {
        Some(mount_point) => Err(NotMounted { mount_point, directory }),
        None => Ok(()),
    }
}

/// True if something is mounted at this very folder. False for a link to a mount point.
pub fn is_mount_point(folder: &Path) -> bool {
    let Some(real) = folder.canonicalize().ok().filter(|_| !folder.is_symlink()) else {
        return false;
    };
    let mountinfo = fs::read("/proc/self/mountinfo").unwrap_or_default();
    String::from_utf8_lossy(&mountinfo).lines().filter_map(Mount::parse).any(|it| it.point == real)
}

/// Like `canonicalize`, but also for a path that does not exist, such as a link to a missing disk.
fn follow_links(path: &Path, links_left: u32) -> PathBuf {
    if let Ok(real) = path.canonicalize() {
        return real;
    }
    let Some((parent, name)) = path.parent().zip(path.file_name()) else { return path.to_owned() };
    let parent = follow_links(parent, links_left);
    match parent.join(name).read_link() {
        Ok(target) if links_left > 0 => follow_links(&parent.join(target), links_left - 1),
        _ => parent.join(name),
    }
}

struct MountTables<'a> {
    fstab: &'a str,
    mountinfo: &'a str,
    is_container: bool,
    expect: Expect,
}

/// A line of `/proc/self/mountinfo`.
struct Mount<'a> {
    id: &'a str,
    parent_id: &'a str,
    device: &'a str,
    /// The directory of the device that appears at `point`.
    root: PathBuf,
    point: PathBuf,
    /// The ID of the btrfs subvolume that contains `root`.
    subvolume: Option<&'a str>,
}

/// A line of `/etc/fstab`.
struct ExpectedMount {
    point: PathBuf,
    is_subvolume: bool,
}

impl MountTables<'_> {
    /// Returns a mount point above the directory at which a disk is expected and missing.
    fn missing_mount(&self, directory: &Path) -> Option<PathBuf> {
        let mounts: Vec<Mount<'_>> = self.mountinfo.lines().filter_map(Mount::parse).collect();
        // Without /proc, or in a chroot, the table does not describe the files of this process.
        if mounts.iter().all(|mount| mount.point != Path::new("/")) {
            return None;
        }

        // A mount further down, such as the volume of a container, also hides the files below.
        let real_directory = follow_links(directory, LINKS_MAX);
        let is_mounted = |line: &ExpectedMount| {
            let expected = follow_links(&line.point, LINKS_MAX);
            let mut disks = mounts.iter().filter(|mount| {
                !mount.is_bound_to_itself(&mounts)
                    || line.is_subvolume && mount.enters_subvolume(&mounts)
            });
            disks.any(|disk| {
                disk.point == expected
                    || disk.point.starts_with(&expected) && real_directory.starts_with(&disk.point)
            })
        };

        // Other mount points are not touched, because that of a network share may hang.
        let mut expected = self.fstab.lines().filter_map(|line| self.expected_mount(line));
        let missing = expected.find(|line| directory.starts_with(&line.point) && !is_mounted(line));
        missing.map(|line| line.point)
    }

    /// Parses a line of `/etc/fstab`, if its disk must be there.
    fn expected_mount(&self, line: &str) -> Option<ExpectedMount> {
        let mut fields = line.split_whitespace();
        let source = fields.next().filter(|source| !source.starts_with('#'))?;
        let point = unescape(fields.next()?);
        let kind = fields.next().unwrap_or_default();
        let mut options = fields.next().unwrap_or_default().split(',');

        let is_subvolume = kind == "btrfs" || options.clone().any(|it| it.starts_with("subvol"));
        let is_device = DEVICE_PREFIXES.iter().any(|prefix| source.starts_with(prefix));
        let is_manual = options.any(|option| option == "noauto") || is_device && self.is_container;
        let is_skipped =
            ["swap", "ignore"].contains(&kind) || is_manual && self.expect == Expect::MountedAtBoot;
        let changes_no_files = point == Path::new("/") || point == unescape(source);
        (!is_skipped && !changes_no_files).then_some(ExpectedMount { point, is_subvolume })
    }
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split(' ');
        Some(Self {
            id: fields.next()?,
            parent_id: fields.next()?,
            device: fields.next()?,
            root: unescape(fields.next()?),
            point: unescape(fields.next()?),
            subvolume: fields
                .flat_map(|it| it.split(','))
                .find_map(|it| it.strip_prefix("subvolid=")),
        })
    }

    fn parent<'m>(&self, all: &'m [Self]) -> Option<&'m Self> {
        all.iter().find(|mount| mount.id == self.parent_id && mount.id != self.id)
    }

    /// True if the mount shows another subvolume than its parent. A nested one, such as `@/var` in `@`,
    /// is bound to itself when it is properly mounted.
    fn enters_subvolume(&self, all: &[Self]) -> bool {
        self.parent(all).is_some_and(|parent| parent.subvolume != self.subvolume)
    }

    /// True if the mount shows the very files that it covers. systemd makes such mounts for the
    /// `ReadWritePaths=` and `StateDirectory=` of a service.
    fn is_bound_to_itself(&self, all: &[Self]) -> bool {
        self.parent(all).is_some_and(|parent| {
            let covered = self.point.strip_prefix(&parent.point).map(|it| parent.root.join(it));
            parent.device == self.device && covered.is_ok_and(|covered| covered == self.root)
        })
    }
}

/// Both tables write blanks, tabs and backslashes in octal.
fn unescape(field: &str) -> PathBuf {
    field.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\").into()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const CARD: &str = "1 0 179:2 / / rw - ext4 /dev/root rw\n";
    const SSD_LINE: &str = "LABEL=ssd /ssd ext4 defaults,nofail 0 2";
    const BIND_LINE: &str = "/srv/data /ssd none bind 0 0";

    fn is_refused(fstab: &str, mountinfo: &str, is_container: bool) -> bool {
        let tables = MountTables { fstab, mountinfo, is_container, expect: Expect::MountedAtBoot };
        tables.missing_mount(Path::new("/ssd/my data")).is_some()
    }

    #[test]
    fn a_directory_below_an_empty_mount_point_is_refused() {
        for (case, fstab, further_mounts) in [
            ("a late disk", SSD_LINE, ""),
            ("no options", "/dev/sda1 /ssd", ""),
            ("a slash at the end", "/dev/sda1\t/ssd/\text4", ""),
            ("the directory itself", "/dev/sda1 /ssd/my\\040data ext4 defaults", ""),
            ("a bind mount", BIND_LINE, ""),
            ("a subvolume", "UUID=1 /ssd btrfs subvol=@ssd", ""),
            ("a network share", "nas:/kvd /ssd nfs _netdev", ""),
            ("a neighbour is mounted", SSD_LINE, "2 1 8:1 / /ssd/photos rw"),
            ("ReadWritePaths=", SSD_LINE, "2 1 179:2 /ssd /ssd rw"),
            ("StateDirectory=", SSD_LINE, "2 1 179:2 /ssd/my\\040data /ssd/my\\040data rw"),
        ] {
            assert!(is_refused(fstab, &format!("{CARD}{further_mounts}"), false), "{case}");
        }
    }

    #[test]
    fn sound_installations_are_not_refused() {
        for (case, fstab, further_mounts) in [
            ("an empty table", "", ""),
            ("the root", "PARTUUID=1-02 / ext4 defaults 0 1", ""),
            ("a mounted disk", SSD_LINE, "2 1 8:1 / /ssd rw"),
            ("with ReadWritePaths=", SSD_LINE, "2 1 8:1 / /ssd rw\n3 2 8:1 / /ssd rw"),
            ("a comment", "  #/dev/sda1 /ssd ext4", ""),
            ("another disk", "/dev/sda1 /ssd2 ext4\n/dev/sdb1 /ssd/photos ext4", ""),
            ("a disk inside the directory", "/dev/sda1 /ssd/my\\040data/backups ext4", ""),
            ("a bind mount on one device", BIND_LINE, "2 1 179:2 /srv/data /ssd rw"),
            ("a bind mount for its options", "/ssd /ssd none bind,noexec", ""),
            ("a subvolume", "UUID=1 /ssd btrfs subvol=@ssd", "2 1 179:2 /@ssd /ssd rw"),
            ("noauto", "/dev/sda1 /ssd ext4 user,noauto", ""),
            ("an automount", "/dev/sda1 /ssd ext4 x-systemd.automount", "2 1 0:40 / /ssd rw"),
            ("swap", "/swapfile none swap sw\n/dev/sda2 /ssd swap sw", ""),
            ("an ignored line", "/dev/sda1 /ssd ignore defaults", ""),
            ("a volume", SSD_LINE, "2 1 8:1 /volumes/1 /ssd/my\\040data rw"),
        ] {
            assert!(!is_refused(fstab, &format!("{CARD}{further_mounts}"), false), "{case}");
        }

        let overlay_root = "/media/root-ro / overlay lowerdir=/media/root-ro";
        assert!(!is_refused(overlay_root, "1 1 0:21 / / rw - overlay overlay rw", false));
        assert!(!is_refused(SSD_LINE, CARD, true), "a container with the table of its image");
        assert!(!is_refused(SSD_LINE, "2 1 0:5 / /proc rw", false), "a chroot");
        assert!(!is_refused(SSD_LINE, "", false), "no /proc");
    }

    #[test]
    fn a_nested_subvolume_counts_as_mounted() {
        let root = "1 0 0:30 /@ / rw - btrfs /dev/sda2 rw,subvolid=256,subvol=/@\n";
        let nested = "2 1 0:30 /@/ssd /ssd rw - btrfs /dev/sda2 rw,subvolid=257,subvol=/@/ssd";
        let folder = "2 1 0:30 /@/ssd /ssd rw - btrfs /dev/sda2 rw,subvolid=256,subvol=/@";

        for spelling in [
            "btrfs subvol=/@/ssd",
            "btrfs noatime,subvol=@/ssd",
            "btrfs subvolid=257",
            "btrfs defaults",
            "auto subvol=@/ssd",
        ] {
            let fstab = format!("UUID=1 /ssd {spelling}");
            assert!(!is_refused(&fstab, &format!("{root}{nested}"), false), "{spelling}");
            assert!(is_refused(&fstab, &format!("{root}{folder}"), false), "{spelling}");
        }
        assert!(
            is_refused(SSD_LINE, &format!("{root}{nested}"), false),
            "another disk is expected"
        );
    }

    #[test]
    fn disks_that_are_mounted_by_hand_can_be_expected_too() {
        for fstab in ["/dev/sda1 /ssd vfat user,noauto", SSD_LINE, BIND_LINE] {
            let tables =
                MountTables { fstab, mountinfo: CARD, is_container: true, expect: Expect::All };
            assert_eq!(tables.missing_mount(Path::new("/ssd/kvd")), Some("/ssd".into()), "{fstab}");
        }
    }

    #[test]
    fn links_are_followed_to_a_missing_disk() {
        let temporary = tempfile::tempdir().unwrap();
        let root = temporary.path().canonicalize().unwrap();
        symlink("ssd/kvd", root.join("data")).unwrap();
        symlink("loop", root.join("loop")).unwrap();

        assert_eq!(follow_links(&root.join("data/member"), LINKS_MAX), root.join("ssd/kvd/member"));
        assert_eq!(follow_links(&root.join("loop"), LINKS_MAX), root.join("loop"));
    }
}
