//! The keys of an API server, in a cluster or in a backup, and the objects in them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use base::text;
use clap::Args;
use kube::resources::Place;
use kube::{Detail, Keyring, Object};
use proto::KeyValue;
use proto::kvdpb::Moment;

use crate::failure::{Exit, Failure};
use crate::format::{parse, printable};
use crate::keys::Keys;
use crate::operations::backup_file;
use crate::operations::history::HistoryReader;
use crate::operations::pages::Pages;
use crate::options::GlobalArgs;
use crate::print;
use crate::session::Session;

const DEFAULT_PREFIX: &str = "/registry";

/// The settings of the API server that decide how it stores objects.
#[derive(Args, Debug)]
pub(crate) struct StorageArgs {
    /// The file of the API server's --encryption-provider-config
    #[arg(long, global = true, value_name = "FILE")]
    encryption_config: Option<PathBuf>,
    /// The API server's --etcd-prefix
    #[arg(long, global = true, value_name = "PREFIX", default_value = DEFAULT_PREFIX)]
    etcd_prefix: String,
}

pub(crate) enum Source {
    Cluster(Box<Session>),
    Backup(BTreeMap<Vec<u8>, KeyValue>),
}

/// Turns keys and values into objects, and collects what it cannot understand.
pub(crate) struct Decoder {
    /// Ends with a slash.
    prefix: String,
    pub(crate) keyring: Keyring,
    /// For each problem: the first object that has it, and the number of its versions that have it.
    problems: BTreeMap<String, (String, usize)>,
    has_failed: bool,
}

impl StorageArgs {
    /// Returns the flags that were given, each after a blank, for a command that a message proposes.
    pub(crate) fn words(&self) -> String {
        let config = self
            .encryption_config
            .iter()
            .flat_map(std::path::absolute)
            .map(|it| format!(" --encryption-config {}", text::shell_word(it)));
        let prefix = Some(&self.etcd_prefix).filter(|it| *it != DEFAULT_PREFIX);
        config.chain(prefix.map(|it| format!(" --etcd-prefix {}", text::shell_word(it)))).collect()
    }

    pub(crate) fn decoder(&self) -> Result<Decoder, Failure> {
        let read = |path: &PathBuf| {
            let unusable = |why: String| {
                Failure::new(Exit::Error, format!("cannot use {}: {why}", path.display()))
            };
            let config = text::read(path).map_err(|error| unusable(text::without_errno(&error)))?;
            Keyring::parse(&config).map_err(|error| unusable(error.to_string()))
        };
        let keyring = self.encryption_config.as_ref().map(read).transpose()?.unwrap_or_default();
        let prefix = format!("/{}/", self.etcd_prefix.trim_matches('/')).replace("//", "/");
        Ok(Decoder { prefix, keyring, problems: BTreeMap::new(), has_failed: false })
    }
}

impl Source {
    pub(crate) async fn cluster(globals: &GlobalArgs) -> Result<Self, Failure> {
        Ok(Self::Cluster(Box::new(Session::open(globals.resolve()?).await?)))
    }

    pub(crate) fn backup(path: &Path, decoder: &Decoder) -> Result<Self, Failure> {
        backup_file::read_keys(path, &decoder.below("")).map(Self::Backup)
    }

    pub(crate) fn session(&mut self) -> &mut Session {
        match self {
            Self::Cluster(session) => session,
            Self::Backup(_) => {
                unreachable!("only 'get' reads a backup in the place of the cluster")
            }
        }
    }

    /// Like [`Self::read`], but the present keys of a cluster are not all in memory at once.
    pub(crate) async fn each(
        &mut self,
        keys: Keys,
        at: Option<Moment>,
        mut visit: impl FnMut(KeyValue) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let (Self::Cluster(session), None) = (&mut *self, at) else {
            return self.read(keys, at).await?.into_iter().try_for_each(visit);
        };
        let mut pages = Pages::with_values(keys);
        while let Some(page) = pages.next(session).await? {
            page.kvs.iter().try_for_each(|kv| visit(parse(kv)?))?;
        }
        Ok(())
    }

    /// Without a moment, it reads the present, and needs no history.
    pub(crate) async fn read(
        &mut self,
        keys: Keys,
        at: Option<Moment>,
    ) -> Result<Vec<KeyValue>, Failure> {
        match (self, at) {
            (Self::Backup(all), _) => {
                let following = all.range(keys.key.clone()..).map(|(_, kv)| kv);
                Ok(following.take_while(|kv| keys.contains(&kv.key)).cloned().collect())
            }
            (Self::Cluster(session), Some(at)) => {
                let mut reader = HistoryReader::new(session);
                let kvs = reader.range(keys, at, false).await?.kvs;
                if reader.has_left_out() {
                    return Err(Failure::new(
                        Exit::Error,
                        "the history lacks some of these objects; name the others",
                    ));
                }
                kvs.iter().map(parse).collect()
            }
            (Self::Cluster(session), None) => {
                let (mut pages, mut kvs) = (Pages::with_values(keys), Vec::new());
                while let Some(page) = pages.next(session).await? {
                    kvs.extend(page.kvs.iter().map(parse).collect::<Result<Vec<_>, _>>()?);
                }
                Ok(kvs)
            }
        }
    }
}

impl Decoder {
    /// `path` is a key without the prefix, such as `pods/shop/web`.
    pub(crate) fn key(&self, path: &str) -> Keys {
        Keys { key: format!("{}{path}", self.prefix).into_bytes(), range_end: Vec::new() }
    }

    /// `folder` is empty, or ends with a slash.
    pub(crate) fn below(&self, folder: &str) -> Keys {
        let key = self.key(folder).key;
        Keys { range_end: crate::keys::prefix_end(&key), key }
    }

    /// `None` if the key holds no object.
    pub(crate) fn place<'a>(&self, key: &'a [u8]) -> Option<Place<'a>> {
        Place::of(str::from_utf8(key).ok()?.strip_prefix(&self.prefix)?).filter(Place::is_resource)
    }

    /// Returns a name for messages, such as `pods/web in shop`.
    pub(crate) fn name(&self, key: &[u8]) -> String {
        self.place(key).map_or_else(|| printable(key), |place| place.to_string())
    }

    pub(crate) fn try_decode(&self, kv: &KeyValue, detail: Detail) -> Result<Object, kube::Error> {
        Object::decode(&kv.key, &kv.value, kv.mod_revision, &self.keyring, detail)
    }

    /// For an object without which the command cannot go on.
    pub(crate) fn require(&self, kv: &KeyValue, detail: Detail) -> Result<Object, Failure> {
        self.try_decode(kv, detail).map_err(|error| {
            Failure::new(Exit::Error, format!("cannot read {}: {error}", self.name(&kv.key)))
        })
    }

    /// For one of many objects. [`Self::finish`] reports the errors and warnings.
    pub(crate) fn decode(&mut self, kv: &KeyValue, detail: Detail) -> Option<Object> {
        let decoded = self.try_decode(kv, detail);
        let problems =
            decoded.as_ref().map_or_else(|error| vec![error.to_string()], |it| it.warnings.clone());
        for problem in problems {
            let name = self.name(&kv.key);
            self.problems.entry(problem).or_insert((name, 0)).1 += 1;
        }
        self.has_failed |= decoded.is_err();
        decoded.ok()
    }

    /// Fails if an object could not be read, or if the answer lacks something else that was reported.
    pub(crate) fn finish(self, is_incomplete: bool) -> Result<(), Failure> {
        for (problem, (name, count)) in self.problems {
            let more = if count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
            print::kvctl_note(&format!("{name}{more}: {problem}"));
        }
        if self.has_failed || is_incomplete {
            Err(Failure::already_reported(Exit::Error))
        } else {
            Ok(())
        }
    }
}
