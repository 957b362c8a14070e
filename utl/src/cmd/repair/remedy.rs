//! The steps for a member of a larger cluster whose log is damaged. They differ in a cluster from
//! `kvd init`, because `kvctl member add` gives a machine no certificates.

use std::path::Path;

/// A member that cannot keep its log.
pub(super) struct DamagedMember<'a> {
    pub(super) data_dir: &'a Path,
    pub(super) id: u64,
    pub(super) name: &'a str,
    pub(super) peer_urls: &'a str,
}

impl DamagedMember<'_> {
    /// Returns the steps that make the machine a working member again.
    pub(super) fn remedy(&self) -> String {
        let Self { data_dir, id, name, peer_urls } = self;
        // `kvd init` and `kvd join` keep the certificates there.
        let joins_by_token = data_dir.join("pki").is_dir();
        let guide = match joins_by_token {
            true => "\"Most machines are dead\" in docs/guides/machines.md",
            false => "\"Most members are dead\" in docs/recovery.md",
        };
        let migrate = format!(
            "'kvutl migrate --from {}' makes a new cluster from what can be read; {guide} has the \
             steps",
            data_dir.display()
        );
        let join = "on another one, and the line that it prints on this machine";
        let add = format!(
            "'kvctl member add {name} --peer-urls={peer_urls}' on another one, then start this one \
             with an empty data directory and --initial-cluster-state=existing"
        );
        let steps = match joins_by_token {
            true => format!("run 'kvctl member replace {name}' {join}"),
            false => format!("run 'kvctl member remove {id:x}' and {add}"),
        };
        format!("Replace this member: {steps}. If the other members are lost, {migrate}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_depend_on_the_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let member = DamagedMember { data_dir: folder.path(), id: 10, name: "a", peer_urls: "URL" };
        let text = member.remedy();
        assert!(text.contains("remove a' and 'kvctl member add a --peer-urls=URL'"), "{text}");
        std::fs::create_dir(folder.path().join("pki")).unwrap();
        let text = member.remedy();
        assert!(
            text.contains("'kvctl member replace a'") && !text.contains("member add"),
            "{text}"
        );
    }
}
