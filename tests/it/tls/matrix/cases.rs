//! The chains of the matrix. Most are a leaf, an intermediate and a root, of which one is changed.

use super::issuer::{Case, Recipe, USUAL_KEY};

const LEAF: usize = 0;
const INTERMEDIATE: usize = 1;
const ROOT: usize = 2;
const LEVELS: [usize; 3] = [LEAF, INTERMEDIATE, ROOT];

impl Case {
    /// A valid chain of this many certificates, whose leaf is for `localhost`.
    pub(super) fn of_length(length: usize) -> Self {
        let recipe = |level| {
            let (name, value) = match level {
                LEAF => ("subjectAltName", "DNS:localhost"),
                _ => ("basicConstraints", "critical,CA:TRUE"),
            };
            let extensions = [(name.to_owned(), value.to_owned())].into();
            Recipe { key: USUAL_KEY, extensions, options: "", clock: None }
        };
        Self {
            name: format!("{length} certificates"),
            chain: (0..length).map(recipe).collect(),
            presented: (0..(length - 1).max(1)).collect(),
            trusted: vec![length - 1],
            difference: None,
        }
    }

    pub(super) fn usual() -> Self {
        Self::of_length(3)
    }

    fn change(mut self, level: usize, what: &str, change: impl FnOnce(&mut Recipe)) -> Self {
        change(&mut self.chain[level]);
        self.name += &format!(", {what} at level {level}");
        self
    }

    /// Sets the extensions `name=value`, which blanks separate.
    pub(super) fn with(self, level: usize, extensions: &str) -> Self {
        let pairs = extensions.split(' ').filter_map(|extension| extension.split_once('='));
        let pairs = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        self.change(level, extensions, |recipe| recipe.extensions.extend(pairs))
    }

    pub(super) fn with_key(self, level: usize, key: &'static str) -> Self {
        self.change(level, key, |recipe| recipe.key = key)
    }

    pub(super) fn with_options(self, level: usize, options: &'static str) -> Self {
        self.change(level, options, |recipe| recipe.options = options)
    }

    pub(super) fn showing(self, presented: &[usize], trusted: &[usize]) -> Self {
        let name = format!("{}, presents {presented:?}, trusts {trusted:?}", self.name);
        Self { name, presented: presented.to_vec(), trusted: trusted.to_vec(), ..self }
    }
}

pub(super) fn all() -> Vec<Case> {
    [extensions(), malformed(), dates(), shapes(), keys(), name_constraints(), policies()].concat()
}

fn extensions() -> Vec<Case> {
    let extensions = [
        "keyUsage=critical,keyCertSign",
        "keyUsage=critical,digitalSignature",
        "keyUsage=keyEncipherment",
        "keyUsage=DER:030100",
        "extendedKeyUsage=clientAuth",
        "extendedKeyUsage=serverAuth",
        "extendedKeyUsage=critical,clientAuth,serverAuth",
        "extendedKeyUsage=anyExtendedKeyUsage",
        "extendedKeyUsage=codeSigning",
        "extendedKeyUsage=1.2.3.4",
        "extendedKeyUsage=DER:3000",
        "basicConstraints=CA:FALSE",
        "basicConstraints=CA:TRUE,pathlen:0",
        "basicConstraints=CA:TRUE,pathlen:1",
        "1.2.3.4.2147483647=DER:0500",
        "1.2.3.4.5=critical,DER:0500",
        "certificatePolicies=critical,1.2.3.4",
        "crlDistributionPoints=critical,URI:http://a.example/list",
        "issuerAltName=critical,DNS:a.example",
        "nsCertType=critical,client,server",
        "inhibitAnyPolicy=critical,0",
        "subjectAltName=critical,DNS:localhost",
        "subjectAltName=critical,RID:1.2.3",
        "subjectAltName=DNS:localhost,otherName:1.2.3;UTF8:a,URI:urn:100%,email:a",
        "nameConstraints=critical,permitted;dirName:other",
        "nameConstraints=permitted;dirName:other",
    ];
    let at_each_level = |extension| LEVELS.map(|level| Case::usual().with(level, extension));
    let mut cases: Vec<Case> = extensions.into_iter().flat_map(at_each_level).collect();
    for level in LEVELS {
        cases.push(Case::usual().change(level, "version 1", |it| it.extensions.clear()));
        let no_constraints = |it: &mut Recipe| _ = it.extensions.remove("basicConstraints");
        let case = Case::usual().with(level, "keyUsage=keyCertSign");
        cases.push(case.change(level, "no basic constraints", no_constraints));
    }
    cases
}

/// etcd does not start with such a root.
fn malformed() -> Vec<Case> {
    let extensions = [
        "subjectKeyIdentifier=critical,hash",
        "authorityKeyIdentifier=critical,keyid",
        "authorityInfoAccess=critical,OCSP;URI:http://a.example",
        "extendedKeyUsage=DER:0500",
        "keyUsage=DER:0500",
        "certificatePolicies=1.2.3,1.2.3",
        "nameConstraints=DER:3000",
        "nameConstraints=permitted;DNS:localhost.",
        "nameConstraints=permitted;IP:10.0.0.0/255.0.255.0",
        "nameConstraints=permitted;URI:10.0.0.1",
        "authorityInfoAccess=DER:0500",
        "2.25.329800735698586629295641978511506172918=DER:0500",
        "extendedKeyUsage=clientAuth,serverAuth,1.2.2147483648",
        "subjectAltName=DNS:localhost,URI:10.0.0.1:2379",
        "subjectAltName=DNS:localhost,URI:my_app://x/y",
        "subjectAltName=DNS:localhost,URI:a/100%",
        "subjectAltName=DNS:localhost,DNS:küche.example",
        "subjectAltName=DNS:localhost,URI:https://a.example./",
        "subjectAltName=DNS:localhost,URI:https://a.example:port/",
        "subjectAltName=DNS:localhost,URI:https://a.example/%zz",
    ];
    let at = |level| {
        let cases = extensions.map(|extension| Case::usual().with(level, extension));
        [&cases[..], &[Case::usual().with_options(level, "-set_serial -5")]].concat()
    };
    [at(LEAF), at(INTERMEDIATE)].concat()
}

fn dates() -> Vec<Case> {
    let at_each_level =
        |clock| LEVELS.map(|level| Case::usual().change(level, clock, |it| it.clock = Some(clock)));
    ["-5d", "+1d"].into_iter().flat_map(at_each_level).collect()
}

fn shapes() -> Vec<Case> {
    let mut cases: Vec<Case> = [1, 2, 3, 4, 12].map(Case::of_length).into();
    let is_ca = "basicConstraints=CA:TRUE";
    cases.extend([
        Case::of_length(1).with(LEAF, is_ca),
        Case::of_length(1).with(LEAF, "extendedKeyUsage=codeSigning"),
        Case::of_length(1).change(LEAF, "expired", |it| it.clock = Some("-5d")),
        Case::of_length(4).with(3, "basicConstraints=CA:TRUE,pathlen:1"),
        Case::of_length(4).with(2, "basicConstraints=CA:TRUE,pathlen:0"),
        Case::of_length(4).showing(&[0, 2, 1], &[3]),
        Case::usual().showing(&[0], &[2]),
        Case::usual().showing(&[0], &[1]),
        Case::usual().showing(&[0], &[0]),
        Case::usual().showing(&[0, 1, 1, 2], &[2]),
        Case::usual().showing(&[0, 1, 2], &[1, 2]),
        Case::usual().with(ROOT, "extendedKeyUsage=codeSigning").showing(&[0, 1], &[1, 2]),
        Case::usual().with(INTERMEDIATE, "extendedKeyUsage=codeSigning").showing(&[0], &[1]),
        Case::of_length(4).with(2, "basicConstraints=CA:TRUE,pathlen:0").showing(&[0, 1], &[2]),
        // A certificate that the chain does not need is malformed.
        Case::usual().with_options(ROOT, "-set_serial -5").showing(&[0, 1, 2], &[1]),
    ]);
    cases
}

pub(super) const KEYS: [&str; 5] = [
    "RSA -pkeyopt rsa_keygen_bits:2048",
    USUAL_KEY,
    "EC -pkeyopt ec_paramgen_curve:P-384",
    "EC -pkeyopt ec_paramgen_curve:P-521",
    "ED25519",
];

fn keys() -> Vec<Case> {
    let unsupported = [
        ("RSA -pkeyopt rsa_keygen_bits:1024", Some("RSA keys below 2048 bits")),
        ("EC -pkeyopt ec_paramgen_curve:P-224", Some("the curve P-224")),
        ("RSA-PSS -pkeyopt rsa_keygen_bits:2048", None),
        ("ED448", None),
    ];
    let mut cases = Vec::new();
    for (key, difference) in KEYS.map(|key| (key, None)).into_iter().chain(unsupported) {
        cases.extend(LEVELS.map(|level| Case { difference, ..Case::usual().with_key(level, key) }));
    }
    cases.push(Case::usual().with_key(ROOT, "RSA -pkeyopt rsa_keygen_bits:2047"));
    cases.push(Case::usual().with_key(INTERMEDIATE, "EC -pkeyopt ec_paramgen_curve:secp256k1"));
    for key in &KEYS[..4] {
        for hash in ["-sha1", "-sha224", "-sha384", "-sha512"] {
            cases.push(Case::usual().with_key(INTERMEDIATE, key).with_options(LEAF, hash));
        }
    }
    for options in [
        "-md5",
        "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest",
        "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max",
    ] {
        cases.push(Case::usual().with_key(INTERMEDIATE, KEYS[0]).with_options(LEAF, options));
    }
    // The signature of a trusted certificate does not count.
    cases.extend([INTERMEDIATE, ROOT].map(|level| Case::usual().with_options(level, "-sha1")));
    cases
}

/// Each constraint is permitted and excluded, above each name of its kind.
fn name_constraints() -> Vec<Case> {
    let kinds = [
        (
            "DNS",
            "a.example .a.example b.a.example",
            "a.example B.A.example ba.example *.a.example b.a.example. a..example",
        ),
        (
            "email",
            "a.example .a.example me@a.example",
            "me@A.example Me@a.example me@b.a.example me",
        ),
        (
            "URI",
            "a.example .a.example",
            "spiffe://a.example/app https://me@b.a.example:80/ spiffe://other/a.example urn:a.example \
             https://10.0.0.1/",
        ),
        ("IP", "10.0.0.0/255.0.0.0 fd00::/ff00::", "10.1.2.3 11.0.0.1 fd00::1 fe00::1"),
    ];
    let mut cases = Vec::new();
    for (kind, constraints, names) in kinds {
        for (number, constraint) in constraints.split(' ').enumerate() {
            let levels = if number == 0 { &[INTERMEDIATE, ROOT][..] } else { &[INTERMEDIATE] };
            for (level, rule) in
                levels.iter().flat_map(|it| [(*it, "permitted"), (*it, "excluded")])
            {
                let limit = format!(
                    "nameConstraints=critical,permitted;DNS:localhost,{rule};{kind}:{constraint}"
                );
                // Without `permitted`, an exclusion alone decides.
                let limit = limit.replace("permitted;DNS:localhost,excluded", "excluded");
                cases.extend(names.split(' ').map(|name| {
                    let names = format!("subjectAltName=DNS:localhost,{kind}:{name}");
                    Case::usual().with(level, &limit).with(LEAF, &names)
                }));
            }
        }
    }
    let limited = || Case::usual().with(ROOT, "nameConstraints=permitted;DNS:localhost");
    cases.extend([
        limited().with(INTERMEDIATE, "subjectAltName=DNS:other"),
        limited().with(LEAF, "basicConstraints=CA:TRUE"),
        limited().change(LEAF, "version 1", |it| it.extensions.clear()),
    ]);
    cases
}

fn policies() -> Vec<Case> {
    let required = "policyConstraints=critical,requireExplicitPolicy:0";
    let mapped = "certificatePolicies=1.2.3 policyMappings=critical,1.2.3:1.2.4";
    let (any, one) = ("certificatePolicies=2.5.29.32.0", "certificatePolicies=1.2.3");
    // The extensions of the upper and of the lower intermediate.
    let authorities = [
        (format!("{required} {one}"), one),
        (format!("{required} {one}"), ""),
        (format!("{required} {any}"), any),
        (format!("{required} {one} inhibitAnyPolicy=0"), any),
        (format!("{required} {any} inhibitAnyPolicy=1"), any),
        (format!("{required} {one}"), mapped),
        (format!("{required},inhibitPolicyMapping:0 {one}"), mapped),
        (format!("policyConstraints=requireExplicitPolicy:2 {one}"), one),
        (format!("policyConstraints=requireExplicitPolicy:3 {one}"), one),
        (format!("{any} policyMappings=2.5.29.32.0:1.2.4"), any),
    ];
    let mut cases = vec![Case::usual().with(ROOT, required), Case::usual().with(LEAF, required)];
    for (upper, lower) in authorities {
        for leaf in ["", one, "certificatePolicies=1.2.4", any] {
            cases.push(Case::of_length(4).with(2, &upper).with(1, lower).with(LEAF, leaf));
        }
    }
    cases
}

/// Certificates with these alternative names.
pub(super) fn named(names: &[&str]) -> Vec<Case> {
    names.iter().map(|names| Case::usual().with(LEAF, &format!("subjectAltName={names}"))).collect()
}
