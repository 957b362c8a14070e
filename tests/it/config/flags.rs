//! kvd accepts every flag of every etcd version in each syntax, with the same default. The flags
//! are read from the help of the etcd programs.

use std::path::Path;
use std::process::Command;

use harness::{Target, has_etcd, system_program};

use super::{kvd, shown, text};

/// Flags of etcd 3.4 to 3.6, hidden ones included, that 3.7 does not have. Manifests may still
/// contain them.
const DROPPED: &[(&str, &str)] = &[
    ("debug", "false"),
    ("log-package-levels", ""),
    ("enable-v2", "false"),
    ("experimental-enable-v2v3", ""),
    ("experimental-backend-bbolt-freelist-type", ""),
    ("experimental-max-learners", "1"),
    ("proxy", "off"),
    ("proxy-failure-wait", "5000"),
    ("proxy-refresh-interval", "30000"),
    ("proxy-dial-timeout", "1000"),
    ("proxy-write-timeout", "5000"),
    ("proxy-read-timeout", "0"),
    ("cluster-active-size", "1"),
    ("cluster-remove-delay", "1"),
    ("cluster-sync-interval", "1"),
    ("config", "x"),
    ("force", "false"),
    ("max-result-buffer", "1"),
    ("max-retry-attempts", "1"),
    ("peer-heartbeat-interval", "1"),
    ("peer-election-timeout", "1"),
    ("retry-interval", "1"),
    ("snapshot", "false"),
    ("v", "false"),
    ("vv", "false"),
    ("experimental-enable-distributed-tracing", "false"),
    ("experimental-distributed-tracing-address", "localhost:4317"),
    ("experimental-distributed-tracing-service-name", "etcd"),
    ("experimental-distributed-tracing-instance-id", ""),
    ("experimental-distributed-tracing-sampling-rate", "0"),
    ("experimental-initial-corrupt-check", "false"),
    ("experimental-corrupt-check-time", "0s"),
    ("experimental-compact-hash-check-enabled", "false"),
    ("experimental-compact-hash-check-time", "1m"),
    ("experimental-enable-lease-checkpoint", "false"),
    ("experimental-compaction-batch-limit", "1000"),
    ("experimental-peer-skip-client-san-verification", "false"),
    ("experimental-watch-progress-notify-interval", "10m"),
    ("experimental-warning-apply-duration", "100ms"),
    ("experimental-txn-mode-write-with-shared-buffer", "true"),
    ("experimental-bootstrap-defrag-threshold-megabytes", "0"),
    ("experimental-warning-unary-request-duration", "300ms"),
    ("experimental-compaction-sleep-interval", "10ms"),
    ("experimental-downgrade-check-time", "5s"),
    ("experimental-enable-lease-checkpoint-persist", "false"),
    ("experimental-memory-mlock", "false"),
    ("experimental-snapshot-catchup-entries", "5000"),
    ("experimental-stop-grpc-service-on-defrag", "false"),
];

/// Flags whose default differs from etcd's, with the reason.
const OTHER_DEFAULTS: &[(&str, &str)] = &[
    ("data-dir", "what kvd writes is not etcd's, and the name says so"),
    (
        "initial-cluster",
        "follows --name and --initial-advertise-peer-urls, as etcd's does in effect",
    ),
    ("log-format", "text is the default, JSON an option"),
    ("max-concurrent-streams", "the same number, which etcd's help has by its name"),
    ("log-outputs", "etcd's `default` is stderr, under another name"),
    ("corrupt-check-time", "comparing is cheap here, so it is on"),
];

/// A flag and its default, as `--help` prints it.
pub(super) struct Flag {
    pub(super) name: String,
    pub(super) default: Option<String>,
}

/// Returns the flags of an etcd. Returns none if the program does not exist, which the caller may
/// not accept.
pub(super) fn flags_of(etcd: &Path) -> Vec<Flag> {
    if !etcd.is_file() {
        return Vec::new();
    }
    let output = Command::new(etcd).arg("--help").output().unwrap();
    let help = [output.stdout, output.stderr].concat();
    text(&help).lines().filter_map(flag).collect()
}

/// Parses a line of `--help`. The default may be quoted, unquoted or missing.
fn flag(line: &str) -> Option<Flag> {
    let rest = line.strip_prefix("  --")?;
    let (name, default) = rest.split_once(' ').unwrap_or((rest, ""));
    let default = default.trim();
    let unquoted = default.strip_prefix('\'').and_then(|text| text.strip_suffix('\''));
    let default = unquoted.or(Some(default).filter(|text| !text.is_empty()));
    Some(Flag { name: name.to_owned(), default: default.map(str::to_owned) })
}

fn newest() -> Vec<Flag> {
    let found = if has_etcd() { flags_of(&Target::Etcd.binary().unwrap()) } else { Vec::new() };
    assert!(found.is_empty() || found.len() > 110, "only {} flags in etcd's help", found.len());
    found
}

/// Returns false for the flags that do not set an option.
pub(super) fn is_setting(flag: &Flag) -> bool {
    !matches!(flag.name.as_str(), "version" | "help" | "config-file")
}

/// kvd accepts every flag with etcd's default as its value, in each syntax and as a variable.
#[test]
#[ignore = "slow"]
fn every_flag_of_etcd_is_known() {
    // Some defaults in the help of older versions are no values, so those of the newest take their place.
    let Some(debian) = has_etcd().then(|| system_program("etcd")).flatten() else { return };
    let dropped = DROPPED.iter().map(|(name, default)| Flag {
        name: (*name).to_owned(),
        default: Some((*default).to_owned()),
    });
    let mut all: Vec<Flag> =
        newest().into_iter().chain(flags_of(&debian)).chain(dropped).filter(is_setting).collect();
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all.dedup_by(|one, other| one.name == other.name);
    for Flag { name, default } in &all {
        let value = given(name, default.as_deref());
        // etcd also rejects this flag if it is the only one.
        let more = ["--advertise-client-urls=http://localhost:2379"];
        let more = if name == "listen-client-urls" { &more[..] } else { &[] };
        for flag in [format!("--{name}={value}"), format!("-{name}={value}")] {
            let output = kvd(&[&["config", "show", "--given", &flag], more].concat(), &[]);
            assert!(output.status.success(), "{flag}: {}", text(&output.stderr));
            assert!(text(&output.stdout).contains("flag --"), "{flag} is not shown");
        }
        if value.is_empty() {
            continue;
        }
        let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
        let args = [&["config", "show", "--given"], more].concat();
        let output = kvd(&args, &[(&variable, &value)]);
        assert!(output.status.success(), "{variable}={value}: {}", text(&output.stderr));
        let origin = format!("environment {variable}");
        assert!(text(&output.stdout).contains(&origin), "{variable} is not shown");
    }
    assert!(all.len() >= DROPPED.len());
}

/// Returns the default. If it is not printed, or not as a value, returns another value that etcd
/// accepts.
fn given(name: &str, default: Option<&str>) -> String {
    match default {
        Some("") if name.ends_with("-interval") => substitute_value(name).to_owned(),
        Some("math.MaxUint32") => u32::MAX.to_string(),
        Some(default) => default.replace("${name}", "default"),
        None => substitute_value(name).to_owned(),
    }
}

fn substitute_value(name: &str) -> &'static str {
    let is = |words: &[&str]| words.iter().any(|word| name.contains(word));
    match () {
        () if is(&["-interval", "-time"]) => "10s",
        () if is(&["mlock", "stop-grpc"]) => "false",
        () => "0",
    }
}

/// Another value takes effect, is reported as without effect with the reason, or is refused with a
/// remedy.
#[test]
fn no_flag_of_etcd_is_ignored_silently() {
    let mut counts = [0; 3];
    for flag in newest().iter().filter(|flag| is_setting(flag)) {
        let Some(value) = other_value(flag) else { continue };
        let given = format!("--{}={value}", flag.name);
        let output = kvd(&["config", "show", "--given", "--output=json", &given], &[]);
        let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let row = &json["options"][0];
        let remark = row["remark"].as_str().unwrap();
        let (kind, ok) = match row["effect"].as_str().unwrap() {
            "used" => (0, remark.is_empty()),
            "none" => (1, remark.starts_with("no effect: ") && output.status.success()),
            "refused" => (2, !output.status.success() && text(&output.stderr).contains("; ")),
            other => panic!("{given}: {other}"),
        };
        assert!(ok, "{given}: {row}\n{}", text(&output.stderr));
        counts[kind] += 1;
    }
    // Without etcd there are no flags. With it, most flags must have the same effect as there.
    let [used, without_effect, refused] = counts;
    let is_plausible = used >= 35 && without_effect <= 5 && refused <= 2;
    assert!(is_plausible || counts == [0; 3], "{counts:?}");
}

/// Returns a value that differs from the default, if one can be derived from the default.
fn other_value(flag: &Flag) -> Option<String> {
    let default = flag.default.as_deref()?;
    match default {
        "true" => Some("false".into()),
        "false" => Some("true".into()),
        _ => match default.parse::<i64>() {
            // Some defaults are the largest value that etcd accepts.
            Ok(number) if number < i64::from(u32::MAX) => Some((number + 1).to_string()),
            Ok(_) => None,
            Err(_)
                if default.ends_with(['s', 'm', 'h']) && default.starts_with(char::is_numeric) =>
            {
                Some("11m".into())
            }
            Err(_) => None,
        },
    }
}

#[test]
fn defaults_are_those_of_etcd() {
    let ours = shown(&[], &[]);
    let mut compared = 0;
    for Flag { name, default } in newest() {
        let Some(default) = default else { continue };
        let Some([_, value, _]) = ours.iter().find(|[ours, ..]| *ours == name) else { continue };
        let other = OTHER_DEFAULTS.iter().find(|(listed, _)| *listed == name);
        let same =
            *value == default || seconds(value).is_some_and(|it| seconds(&default) == Some(it));
        assert!(same || other.is_some(), "--{name} is {value:?} here and {default:?} in etcd");
        compared += 1;
    }
    assert!(compared == 0 || compared > 60, "only {compared} defaults were compared");
}

/// Returns a duration in seconds. There is more than one notation.
fn seconds(text: &str) -> Option<f64> {
    let unit = text.find(|c: char| c.is_ascii_alphabetic())?;
    let number: f64 = text[..unit].parse().ok()?;
    let scale = match &text[unit..] {
        "ms" => 0.001,
        "s" => 1.0,
        "m" | "m0s" => 60.0,
        "h" | "h0m0s" => 3600.0,
        _ => return None,
    };
    Some(number * scale)
}

#[test]
fn help_and_version_are_also_subcommands() {
    for (word, flag) in [("help", "--help"), ("version", "--version")] {
        let [by_word, by_flag] = [word, flag].map(|argument| kvd(&[argument], &[]));
        assert!(by_word.status.success() && !by_word.stdout.is_empty(), "{word}");
        assert_eq!(text(&by_word.stdout), text(&by_flag.stdout), "{word}");
    }
    let of_config = text(&kvd(&["help", "config"], &[]).stdout);
    assert_eq!(of_config, text(&kvd(&["config", "--help"], &[]).stdout));
}
