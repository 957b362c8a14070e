//! Options for the members of the cluster and their discovery.

use super::Kind::{Bool, Choice, Cluster, Duration, Integer, List, Text, Urls};
use super::{OptionSpec, option};

pub static OPTIONS: &[OptionSpec] = &[
    option(
        "advertise-client-urls",
        Urls,
        "http://localhost:2379",
        "Client URLs announced to other members and clients.",
    ),
    option(
        "initial-advertise-peer-urls",
        Urls,
        "http://localhost:2380",
        "Peer URLs announced to other members. The member ID is computed from them.",
    ),
    option(
        "initial-cluster",
        Cluster,
        "${name}=${initial-advertise-peer-urls}",
        "Members of a new cluster as name=url,name=url, identical on all members.",
    ),
    option(
        "initial-cluster-state",
        Choice(&["new", "existing"]),
        "new",
        "Whether a member without data starts a new cluster or joins an existing one.",
    ),
    option(
        "initial-cluster-token",
        Text,
        "etcd-cluster",
        "Token that makes the IDs of the cluster and its members unique.",
    ),
    option(
        "strict-reconfig-check",
        Bool,
        "true",
        "Reject membership changes that would lose the quorum.",
    ),
    option(
        "leader-priority",
        Integer(-100, 100),
        "0",
        "A leader transfers its leadership to a voter that has a higher priority and has caught up. \
         kvd join --arbiter sets -1.",
    ),
    option(
        "force-new-cluster",
        Bool,
        "false",
        "Remove all other members and continue alone. Use it only if they are lost for good. It is \
         ignored if the previous start also used it.",
    ),
    option(
        "discard-v2-keys",
        Bool,
        "false",
        "Take over the data of etcd even if it has keys of the v2 API, which kvd does not serve. They \
         remain only in etcd's old files.",
    ),
];

const V2_SERVICE: &str = "the discovery service of etcd's v2 API, which etcd has removed,";
const V3: &str = "use --discovery-endpoints and --discovery-token";

pub static DISCOVERY: &[OptionSpec] = &[
    option(
        "discovery-srv",
        Text,
        "",
        "Domain whose SRV records (_etcd-server-ssl._tcp and _etcd-server._tcp) list the members of a \
         new cluster.",
    ),
    option(
        "discovery-srv-name",
        Text,
        "",
        "Suffix in the names of the SRV records: _etcd-server-SUFFIX._tcp.",
    ),
    option(
        "discovery-endpoints",
        List,
        "",
        "Endpoints of another cluster of kvd or etcd, in which the members of a new cluster find each \
         other.",
    )
    .key("discovery-config.client.endpoints"),
    option(
        "discovery-token",
        Text,
        "",
        "Token that identifies the new cluster in the discovery service. The key \
         /_etcd/registry/TOKEN/_config/size must contain the number of members.",
    )
    .key("discovery-config.token")
    .secret(),
    option(
        "discovery-dial-timeout",
        Duration,
        "2s",
        "Timeout for connecting to the discovery service.",
    ).takes_nearest()
    .key("discovery-config.client.dial-timeout"),
    option(
        "discovery-request-timeout",
        Duration,
        "5s",
        "Timeout for a request to the discovery service.",
    ).takes_nearest()
    .key("discovery-config.client.request-timeout"),
    option(
        "discovery-keepalive-time",
        Duration,
        "2s",
        "Interval of keepalive pings to the discovery service.",
    ).takes_nearest()
    .key("discovery-config.client.keepalive-time"),
    option(
        "discovery-keepalive-timeout",
        Duration,
        "6s",
        "Timeout for the response to a keepalive ping.",
    ).takes_nearest()
    .key("discovery-config.client.keepalive-timeout"),
    option(
        "discovery-insecure-transport",
        Bool,
        "true",
        "Connect to the discovery service without TLS.",
    )
    .key("discovery-config.client.secure.insecure-transport"),
    option(
        "discovery-insecure-skip-tls-verify",
        Bool,
        "false",
        "Do not verify the certificate of the discovery service.",
    )
    .key("discovery-config.client.secure.insecure-skip-tls-verify"),
    option("discovery-cert", Text, "", "Client certificate for the discovery service.")
        .key("discovery-config.client.secure.cert"),
    option("discovery-key", Text, "", "Private key of the client certificate.")
        .key("discovery-config.client.secure.key"),
    option("discovery-cacert", Text, "", "CA certificate of the discovery service.")
        .key("discovery-config.client.secure.cacert"),
    option("discovery-user", Text, "", "User name, or user name and password as name:password.")
        .key("discovery-config.client.auth.username")
        .secret(),
    option("discovery-password", Text, "", "Password.")
        .key("discovery-config.client.auth.password")
        .secret(),
    option(
        "discovery-fallback",
        Choice(&["exit", "proxy"]),
        "exit",
        "What to do if the discovery fails.",
    )
    .accepted("a failed discovery always ends the process"),
    option("discovery", Text, "", "URL of the old discovery service.")
        .refused(V2_SERVICE)
        .remedy(V3),
    option("discovery-proxy", Text, "", "Proxy to the old discovery service.")
        .accepted("it applies only with --discovery, which is not supported"),
];

pub static JOIN: &[OptionSpec] = &[
    option(
        "pki-dir",
        Text,
        "",
        "Directory with the CA that kvd init has made. The member renews the certificates in it, and \
         admits machines that run kvd join.",
    ),
    option(
        "renewed-ca-file",
        Text,
        "",
        "File that another program updates with a renewed CA certificate, keeping the same key and \
         subject. The member copies it to --pki-dir. kvd up sets this to its --ca-cert.",
    ),
    option(
        "certificate-lifetime",
        Duration,
        "8760h",
        "Lifetime of the member's certificate in --pki-dir. It is renewed when a third is left.",
    ),
    option(
        "certificate-hosts",
        List,
        "",
        "Further names and addresses in the member's certificate in --pki-dir, such as that of a load \
         balancer.",
    ),
    option(
        "auto-replace",
        Duration,
        "0s",
        "Time after which a member that has come back without its data is replaced, if the others \
         have a quorum; 0 disables automatic replacement. Joining machines inherit this setting.",
    ),
    option(
        "self-repair",
        Bool,
        "false",
        "If this member's WAL or snapshot files are damaged, replace it under a new ID once the others \
         have a quorum. A single member drops a damaged end of its WAL of up to 256 KiB instead. kvd \
         init and kvd up turn this on for new clusters, and joining machines inherit it.",
    ),
    option("auto-promote", Bool, "false", "As a learner, become a voter after catching up."),
    option(
        "standby",
        Bool,
        "false",
        "As a learner, stay one permanently, even with --auto-promote. A standby does not count towards \
         --max-learners.",
    ),
    option("replace-member", Text, "", "ID of a member that this one removes after catching up."),
    option(
        "auto-update-peer-urls",
        Bool,
        "false",
        "Write --initial-advertise-peer-urls into the member list if the list has different URLs \
         for this member.",
    ),
];
