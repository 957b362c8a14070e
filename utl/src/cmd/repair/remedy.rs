//! The steps for a member of a larger cluster whose log is damaged. They differ in a cluster from
//! `kvd init`, because `kvctl member add` gives a machine no certificates.

use std::path::Path;

use base::text;

/// A member that cannot keep its log.
pub(super) struct DamagedMember<'a> {
    pub(super) data_dir: &'a Path,
    pub(super) id: u64,
    pub(super) name: &'a str,
    pub(super) peer_urls: &'a str,
    /// Number of the other voters. `None` if this member has no vote.
    pub(super) other_voters: Option<usize>,
}

impl DamagedMember<'_> {
    /// Returns the steps that make the machine a working member again.
    pub(super) fn remedy(&self) -> String {
        let Self { data_dir, id, name, peer_urls, other_voters } = self;
        let [name, peer_urls] = [name, peer_urls].map(text::shell_word);
        // `kvd init` and `kvd join` keep the certificates there.
        let joins_by_token = data_dir.join("pki").is_dir();
        let recover = format!(
            "'kvd recover --data-dir {}' makes a new cluster from what can be read",
            text::shell_word(data_dir)
        );
        let join = "on another one, and the line that it prints on this machine";
        let add = format!(
            "'kvctl member add {name} --peer-urls={peer_urls}' on another one, then start this one \
             with its old data directory moved aside and --initial-cluster-state=existing"
        );
        let force = "restart the other voting member once with --force-new-cluster, because it has \
                     no quorum alone; run";
        let steps = match (*other_voters, joins_by_token) {
            (Some(0), _) => {
                return format!("No other member votes, so none can replace it: {recover}");
            }
            (Some(1), true) => format!("{force} 'kvctl member token create' {join}"),
            (Some(1), false) => format!("{force} {add}"),
            (_, true) => format!("run 'kvctl member replace {name}' {join}"),
            (_, false) => format!("run 'kvctl member remove {id:x}' and {add}"),
        };
        format!("Replace this member: {steps}. If the other members are lost, {recover}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_depend_on_the_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let check = |other_voters: Option<usize>, expected: &str, unexpected: &str| {
            let (data_dir, name, peer_urls) = (folder.path(), "n1", "URL");
            let text = DamagedMember { data_dir, id: 10, name, peer_urls, other_voters }.remedy();
            assert!(text.contains(expected) && !text.contains(unexpected), "{text}");
        };
        check(Some(2), "remove a' and 'kvctl member add n1 --peer-urls=URL'", "--force");
        check(None, "'kvctl member remove a'", "--force");
        check(Some(1), "alone; run 'kvctl member add n1 ", "member remove");
        check(Some(0), "'kvd recover --data-dir ", "kvctl");
        std::fs::create_dir(folder.path().join("pki")).unwrap();
        check(Some(2), "'kvctl member replace n1'", "member add");
        check(Some(1), "alone; run 'kvctl member token create'", "member replace");
    }
}
