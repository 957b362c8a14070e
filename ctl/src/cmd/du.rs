//! `du`: shows the size of the data by prefix.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use proto::kvdpb::{PrefixUsage, PrefixesResponse};

use crate::failure::Failure;
use crate::format::parse;
use crate::format::usage::{Usage, UsageDetail};
use crate::keys::{Keys, level_end};
use crate::operations::pages::Pages;
use crate::operations::usage::{LEVELS_MAX, PrefixArgs, request_sums};
use crate::options::GlobalArgs;
use crate::print::{self, Progress, Unit};
use crate::session::Session;

#[derive(Args, Debug)]
#[command(
    after_help = "Sizes are those of the member that answers, as its quota counts them. HISTORY is
the size of old versions and deletions, which a compaction removes. An etcd does
not report sizes; kvctl counts its keys instead.

Examples:
  kvctl du                        the levels where names begin to differ
  kvctl du /registry/ --depth 2   in Kubernetes: resources, and their namespaces
  kvctl du --limit 10 -w json     the ten largest, for a script"
)]
pub(crate) struct Du {
    #[command(flatten)]
    prefix_args: PrefixArgs,
    /// Maximum number of levels and keys to show, the largest first [default: 1000]
    #[arg(long, value_name = "COUNT", value_parser = base::text::parse_integer::<u32>)]
    limit: Option<u32>,
}

impl Du {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        let options = globals.resolve()?;
        let json = options.style.is_json()?;
        let mut session = Session::open(options).await?;
        let usage = match self.prefix_args.request(&mut session).await? {
            Some(mut request) => {
                request.limit = self.limit.unwrap_or(0);
                let response = request_sums(&mut session, &request).await?.unwrap_or_default();
                Usage::new(&request.prefix, response, UsageDetail::Sizes)?
            }
            None => {
                print::note(&format!(
                    "kvctl: {} does not report sizes (kvd only); counting its keys instead",
                    session.endpoint()
                ));
                self.count(&mut session).await?
            }
        };
        print::data(usage.by_size(json)?.as_bytes())?;
        if usage.omitted > 0 && self.limit.is_none() {
            print::note(&format!(
                "kvctl: {} smaller entries are omitted; pass a longer PREFIX to show them",
                usage.omitted
            ));
        }
        Ok(())
    }

    /// Reads the names of all keys at one revision, and counts them by level.
    async fn count(&self, session: &mut Session) -> Result<Usage, Failure> {
        let mut prefix = self.prefix_args.prefix();
        let keys = Keys::of(&[OsString::from_vec(prefix.clone())], true, false)?;
        let mut pages = Pages::of_names(keys);
        let (mut levels, mut header) = (LevelCounts::default(), None);
        let mut progress = Progress::new("reading", Unit::Keys);
        while let Some(page) = pages.next(session).await? {
            for kv in &page.kvs {
                levels.add(parse(kv)?.key.get(prefix.len()..).unwrap_or_default());
            }
            header = page.header;
            progress.update(levels.keys, levels.keys + pages.remaining);
        }
        drop(progress);
        let (common, response) = levels.response(self.prefix_args.depth);
        let response = PrefixesResponse { header, ..response };
        prefix.extend_from_slice(&common);
        Usage::new(&prefix, response, UsageDetail::Keys)
    }
}

/// Number of keys by level, as kvd counts them. Levels are named relative to the prefix.
#[derive(Debug, Default)]
struct LevelCounts {
    keys: u64,
    below: BTreeMap<Vec<u8>, (u32, u64)>,
}

impl LevelCounts {
    fn add(&mut self, name: &[u8]) {
        self.keys += 1;
        let mut start = 0;
        for depth in 1..=LEVELS_MAX {
            let Some(end) = level_end(name, start) else { break };
            start = end;
            self.below.entry(name[..end].to_vec()).or_insert((depth, 0)).1 += 1;
        }
    }

    /// Returns the common levels of all names, if `depth` is `None`, and the levels below them.
    fn response(self, depth: Option<u32>) -> (Vec<u8>, PrefixesResponse) {
        let mut common: (&[u8], u32) = (&[], 0);
        if depth.is_none() {
            let shared = self.below.iter().filter(|(_, (_, keys))| *keys == self.keys);
            common =
                shared.map(|(name, (depth, _))| (&name[..], *depth)).next_back().unwrap_or(common);
        }
        let (common, above) = common;
        let wanted = above + 1..=above.saturating_add(depth.unwrap_or(1));
        let below = self.below.iter().filter(|(_, (depth, _))| wanted.contains(depth));
        let prefixes = below.map(|(name, (depth, keys))| PrefixUsage {
            name: name[common.len()..].to_vec(),
            depth: depth - above,
            keys: *keys,
            ..PrefixUsage::default()
        });
        let prefixes = prefixes.collect();
        let total = Some(PrefixUsage { keys: self.keys, ..PrefixUsage::default() });
        (common.to_vec(), PrefixesResponse { total, prefixes, ..PrefixesResponse::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(keys: &[&str], depth: Option<u32>) -> (String, Vec<(String, u64)>) {
        let mut levels = LevelCounts::default();
        keys.iter().for_each(|key| levels.add(key.as_bytes()));
        let (common, response) = levels.response(depth);
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        let found = response.prefixes.into_iter().map(|usage| (text(usage.name), usage.keys));
        (text(common), found.collect())
    }

    #[test]
    fn keys_are_counted_by_level() {
        let keys =
            ["/registry/pods/a/1", "/registry/pods/b/1", "/registry/leases/x", "/registry/x"];
        let of = |name: &str, keys| (name.to_owned(), keys);
        let (common, found) = levels(&keys, None);
        assert_eq!(
            (common.as_str(), found),
            ("/registry/", vec![of("leases/", 1), of("pods/", 2)])
        );
        let (common, found) = levels(&keys, Some(2));
        let all = [of("/registry/", 4), of("/registry/leases/", 1), of("/registry/pods/", 2)];
        assert_eq!((common.as_str(), found), ("", all.to_vec()));
        assert_eq!(levels(&["a", "b"], None), (String::new(), vec![]));
        assert_eq!(levels(&[], Some(0)), (String::new(), vec![]));
    }
}
