//! The directories that etcd uses with the same flags, variables and config file.
//!
//! They can differ from kvd's: etcd ignores flags and variables beside a config file, accepts that file's keys
//! in upper case, does not know the variables `KVD_*`, and defaults to `NAME.etcd`.

use std::path::PathBuf;

use client::config_file;
use store::datadir::wal_folder;

use super::environment;
use super::flags::Flag;
use super::origin::Origin;
use super::settings::Settings;

#[derive(Clone, Debug)]
pub struct EtcdDirectories {
    pub data_dir: PathBuf,
    pub wal_dir: PathBuf,
    /// Where kvd's own `--data-dir` and `--wal-dir` were given.
    pub data_dir_origin: Option<Origin>,
    pub wal_dir_origin: Option<Origin>,
}

impl EtcdDirectories {
    /// `merged` has kvd's own reading of the same sources.
    pub(super) fn new(
        file_text: &str,
        merged: &Settings,
        flags: Vec<Flag>,
        variables: &[(String, String)],
    ) -> Self {
        let mut etcd_variables = variables.to_vec();
        etcd_variables.retain(|(name, _)| name.starts_with("ETCD_"));
        let mut without_file = Settings::default();
        environment::apply(&etcd_variables, &mut without_file);
        for flag in flags {
            flag.apply(&mut without_file);
        }

        let reads_file = !without_file.text("config-file").is_empty();
        let (entries, _) = config_file::read(file_text);
        let value = |name: &str| {
            let text = if reads_file {
                entries.iter().rfind(|entry| entry.path.eq_ignore_ascii_case(name))?.value.text()?
            } else {
                // A setting that only kvd can see contradicts none of etcd's.
                without_file.given(name).or(merged.given(name))?.text.clone()
            };
            (!text.is_empty()).then_some(text)
        };
        let origin = |name: &str| merged.given(name).map(|given| given.origin.clone());

        let default_dir = format!("{}.etcd", value("name").as_deref().unwrap_or("default"));
        let data_dir = PathBuf::from(value("data-dir").unwrap_or(default_dir));
        Self {
            wal_dir: value("wal-dir").map_or_else(|| wal_folder(&data_dir), PathBuf::from),
            data_dir,
            data_dir_origin: origin("data-dir"),
            wal_dir_origin: origin("wal-dir"),
        }
    }
}
