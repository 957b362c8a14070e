//! Makes the certificates and revocation lists of the matrix with `openssl`, as users do.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::certs::CertificatePaths;
use harness::machine_faults::faketime;

/// The kind of most keys. The tests can sign with it themselves.
pub(super) const USUAL_KEY: &str = "EC -pkeyopt ec_paramgen_curve:P-256";

/// How one certificate is made.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Recipe {
    /// Arguments of `openssl genpkey -algorithm`.
    pub(super) key: &'static str,
    /// Names and values, as in openssl's configuration. Without any, the version is 1.
    pub(super) extensions: BTreeMap<String, String>,
    /// Further arguments of `openssl x509`.
    pub(super) options: &'static str,
    /// The offset of the clock, as `faketime` takes it. A certificate is valid for two days.
    pub(super) clock: Option<&'static str>,
}

/// A chain, and what is to be done with it.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) name: String,
    /// The leaf first, and the self-signed root last.
    pub(super) chain: Vec<Recipe>,
    /// Indexes into `chain`.
    pub(super) presented: Vec<usize>,
    pub(super) trusted: Vec<usize>,
    /// Set if kvd may refuse what etcd accepts: words of the row in `docs/reference/differences.md`.
    pub(super) difference: Option<&'static str>,
}

/// The files of a [`Case`].
pub(super) struct Issued {
    pub(super) case: Case,
    /// Each certificate of the chain on its own.
    pub(super) chain: Vec<CertificatePaths>,
    /// The presented certificates, and the key of the leaf.
    pub(super) own: CertificatePaths,
    pub(super) trusted: PathBuf,
}

pub(super) struct Issuer {
    dir: tempfile::TempDir,
    /// By kind and level.
    keys: HashMap<(&'static str, usize), PathBuf>,
    /// By recipe, and by the path of the issuer or a name that makes a root unique.
    certificates: HashMap<(Recipe, usize, PathBuf), CertificatePaths>,
    files: usize,
}

/// Runs a command line of the shell in a directory.
pub(super) fn sh(dir: &Path, line: &str) {
    let output = Command::new("sh").args(["-ec", line]).current_dir(dir).output().unwrap();
    assert!(output.status.success(), "{line}\n{}", String::from_utf8_lossy(&output.stderr));
}

impl Issuer {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { dir, keys: HashMap::new(), certificates: HashMap::new(), files: 0 }
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    fn new_file(&mut self) -> PathBuf {
        self.files += 1;
        self.dir().join(self.files.to_string())
    }

    /// Writes the contents of these files into a new one.
    pub(super) fn join<'a>(&mut self, files: impl Iterator<Item = &'a PathBuf>) -> PathBuf {
        let path = self.new_file();
        fs::write(&path, files.flat_map(|file| fs::read(file).unwrap()).collect::<Vec<_>>())
            .unwrap();
        path
    }

    pub(super) fn issue(&mut self, case: Case) -> Issued {
        // Cases share their authorities, except where trust in one would change another case.
        let is_usual = case.trusted == [case.chain.len() - 1];
        let family = PathBuf::from(if is_usual { "" } else { &case.name });
        let mut chain: Vec<CertificatePaths> = Vec::new();
        for (level, recipe) in case.chain.iter().enumerate().rev() {
            let by = chain.first().cloned();
            let id = (recipe.clone(), level, by.as_ref().map_or(&family, |by| &by.cert).clone());
            if !self.certificates.contains_key(&id) {
                let made = self.sign(recipe, level, by.as_ref());
                self.certificates.insert(id.clone(), made);
            }
            chain.insert(0, self.certificates[&id].clone());
        }
        let cert = self.join(case.presented.iter().map(|level| &chain[*level].cert));
        let trusted = self.join(case.trusted.iter().map(|level| &chain[*level].cert));
        Issued { own: CertificatePaths { cert, key: chain[0].key.clone() }, chain, trusted, case }
    }

    fn key(&mut self, kind: &'static str, level: usize) -> PathBuf {
        if !self.keys.contains_key(&(kind, level)) {
            let path = self.new_file();
            sh(self.dir(), &format!("openssl genpkey -algorithm {kind} -out {}", path.display()));
            self.keys.insert((kind, level), path);
        }
        self.keys[&(kind, level)].clone()
    }

    fn sign(
        &mut self,
        recipe: &Recipe,
        level: usize,
        by: Option<&CertificatePaths>,
    ) -> CertificatePaths {
        let (key, cert) = (self.key(recipe.key, level), self.new_file());
        let mut line = recipe.clock.map_or(String::new(), with_clock);
        line += &format!("openssl x509 -new -days 2 -subj /CN=c{0} -out {0}", self.files);
        line += &match by {
            None => format!(" -key {}", key.display()),
            Some(by) => {
                let (own, by_cert, by_key) = (key.display(), by.cert.display(), by.key.display());
                format!(" -force_pubkey {own}.pub -CA {by_cert} -CAkey {by_key}")
            }
        };
        if !key.with_extension("pub").exists() {
            sh(self.dir(), &format!("openssl pkey -in {0} -pubout -out {0}.pub", key.display()));
        }
        if !recipe.extensions.is_empty() {
            let lines = recipe.extensions.iter().map(|(name, value)| format!("{name}={value}\n"));
            let text = format!("[default]\n{}[other]\nO=other\n", lines.collect::<String>());
            fs::write(self.dir().join("extensions"), text).unwrap();
            line += " -extfile extensions";
        }
        sh(self.dir(), &format!("{line} {}", recipe.options));
        CertificatePaths { cert, key }
    }
}

/// Returns the start of a command line that shifts the command's clock. The program `faketime` would fail
/// whenever it gets the process ID of a killed member that has left the library's semaphore behind.
fn with_clock(offset: &str) -> String {
    let library = faketime().expect("libfaketime is installed with faketime");
    format!("env LD_PRELOAD={} FAKETIME={offset} ", library.display())
}
