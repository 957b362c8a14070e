//! The settings of `kvd.service` on this machine, which `kvd config` examines if it is given none.

use std::fs;
use std::path::Path;

use base::text;

/// Variables of the service. `FLAGS` contains its command line.
pub const VARIABLES_FILE: &str = "etc/default/kvd";

/// Config file that the unit names if the variables name no other one.
pub const CONFIG_FILE: &str = "etc/kvd/kvd.yaml";

const UNIT_FILES: [&str; 3] = [
    "etc/systemd/system/kvd.service",
    "usr/lib/systemd/system/kvd.service",
    "lib/systemd/system/kvd.service",
];

/// Command line and environment of the service.
pub struct Service {
    pub args: Vec<String>,
    pub variables: Vec<(String, String)>,
    /// Files that have the settings.
    pub files: Vec<String>,
    /// Directory in which the unit starts kvd, and to which relative paths belong.
    pub directory: Option<String>,
}

/// Returns the settings of the service whose files are below `root`, which is `/` except in tests.
/// None if there is no unit.
pub fn read(root: &Path) -> Option<Service> {
    let read = |file: &str| text::read(&root.join(file)).ok();
    let unit = UNIT_FILES.iter().find_map(|file| read(file))?;
    let directory = unit.lines().find_map(|line| line.strip_prefix("WorkingDirectory="));
    let mut files = Vec::new();
    let mut variables = Vec::new();
    if let Some(text) = read(VARIABLES_FILE) {
        files.push(root.join(VARIABLES_FILE).display().to_string());
        variables = text::service_variables(&text);
    }
    let flags = variables.iter().find(|(name, _)| name == "FLAGS");
    let args = flags.and_then(|(_, flags)| shlex::split(flags)).unwrap_or_default();
    let names_file = |name: &str| matches!(name, "KVD_CONFIG_FILE" | "ETCD_CONFIG_FILE");
    let config = root.join(CONFIG_FILE);
    if fs::exists(&config).unwrap_or(false) && !variables.iter().any(|(name, _)| names_file(name)) {
        let config = config.display().to_string();
        files.push(config.clone());
        variables.push(("KVD_CONFIG_FILE".into(), config));
    }
    let directory = directory.map(|path| path.trim_start_matches('-').to_owned());
    Some(Service { args, variables, files, directory })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_config_file_are_those_of_the_unit() {
        let root = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        assert!(read(root.path()).is_none());

        write(UNIT_FILES[1], "[Service]\nWorkingDirectory=-/var/lib/kvd\n");
        let bare = read(root.path()).unwrap();
        assert_eq!(bare.directory.as_deref(), Some("/var/lib/kvd"));
        assert!(bare.args.is_empty() && bare.variables.is_empty() && bare.files.is_empty());

        write(VARIABLES_FILE, "KVD_PRE_VOTE=false\nFLAGS=\"--name=n1 --data-dir /d\"\n");
        write(CONFIG_FILE, "name: n2\n");
        let found = read(root.path()).unwrap();
        assert_eq!(found.args, ["--name=n1", "--data-dir", "/d"]);
        let config = root.path().join(CONFIG_FILE).display().to_string();
        assert_eq!(found.variables.last(), Some(&("KVD_CONFIG_FILE".to_owned(), config)));
        assert_eq!(found.files.len(), 2);

        write(VARIABLES_FILE, "ETCD_CONFIG_FILE=/other\nFLAGS=\n");
        assert_eq!(read(root.path()).unwrap().variables.len(), 2, "the other file is used alone");
    }
}
