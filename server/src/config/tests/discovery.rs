//! Tests of the options for the discovery of members.

use super::*;
use crate::config::discovery::DnsDiscovery;

#[test]
fn a_discovery_domain_replaces_the_initial_cluster() {
    let args = "--discovery-srv example.com --discovery-srv-name blue --initial-cluster=";
    let config = config(args, "");
    let want = DnsDiscovery { domain: "example.com".into(), suffix: "blue".into() };
    assert!(matches!(&config.discovery, Some(Discovery::Dns(dns)) if *dns == want));
    assert_eq!(config.initial_cluster_origin, "--discovery-srv");
    assert_eq!(config.initial_cluster.len(), 1);
}

#[test]
fn discovery_options_have_the_defaults_of_etcd() {
    let args = "--discovery-endpoints http://a:1,b:2 --discovery-token t --discovery-user u:p";
    let Some(Discovery::Registry(options)) = config(args, "").discovery else { panic!() };
    assert_eq!(options.endpoints, ["http://a:1", "b:2"]);
    assert_eq!(
        [options.dial_timeout, options.request_timeout, options.keepalive.timeout],
        [2, 5, 6].map(Duration::from_secs)
    );
    assert!(!options.tls.by_default);
    assert_eq!(options.login.unwrap().password, "p");
    // The token is that of the IDs, too.
    assert_eq!(config(args, "").initial_cluster_token, "t");
    for (more, want) in [
        ("--discovery-insecure-transport=false", true),
        ("--discovery-insecure-skip-tls-verify", true),
        ("--discovery-cacert ca", true),
        ("--discovery-user u --discovery-password=", false),
    ] {
        let Some(Discovery::Registry(options)) = config(&format!("{args} {more}"), "").discovery
        else {
            panic!()
        };
        assert_eq!(options.tls.by_default, want, "{more}");
    }
}

#[test]
fn discovery_options_are_read_from_the_config_file() {
    let text = "discovery-config:\n  token: t\n  client:\n    endpoints: ['a:1', 'b:2']\n    \
                dial-timeout: 3s\n    secure: {insecure-transport: false}\n";
    let Some(Discovery::Registry(options)) = file_config(text, "", "").discovery else { panic!() };
    assert_eq!((options.endpoints.len(), options.dial_timeout), (2, Duration::from_secs(3)));
    assert!(options.tls.by_default);
}

#[test]
fn incomplete_discovery_options_are_refused() {
    for (args, want) in [
        (
            "--discovery-srv a --initial-cluster n=http://h:1",
            "2 --discovery-srv: multiple discovery or bootstrap flags are set; choose one of \
             \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ),
        (
            "--discovery-token t",
            "2 --discovery-token: both --discovery-token and --discovery-endpoints must be set; \
             add --discovery-endpoints",
        ),
        (
            "--discovery-endpoints a:1",
            "2 --discovery-endpoints: both --discovery-endpoints and --discovery-token must be \
             set; add --discovery-token",
        ),
        (
            "--discovery-srv-name blue",
            "2 --discovery-srv-name: both --discovery-srv-name and --discovery-srv must be set; \
             add --discovery-srv",
        ),
        (
            "--discovery-endpoints a:1,,b:1 --discovery-token t",
            "2 --discovery-endpoints: must not contain empty endpoints; remove the surplus comma",
        ),
        (
            "--discovery-endpoints a:1 --discovery-token t --discovery-cert c",
            "2 --discovery-cert: needs --discovery-key, too; add --discovery-key",
        ),
        (
            "--discovery https://discovery.example.com/t",
            "1 --discovery: the discovery service of etcd's v2 API, which etcd has removed, is not \
             supported; use --discovery-endpoints and --discovery-token",
        ),
    ] {
        assert_eq!(error(args, ""), want);
    }
}
