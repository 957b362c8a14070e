//! Options for TLS, authentication, and the origins and host names that requests may have.

use super::Kind::{Bool, Choice, Integer, List, Text};
use super::{OptionSpec, option};

pub static OPTIONS: &[OptionSpec] = &[
    option("cert-file", Text, "", "Server certificate for clients, PEM.")
        .key("client-transport-security.cert-file"),
    option("key-file", Text, "", "Private key of --cert-file, PEM.")
        .key("client-transport-security.key-file"),
    option(
        "client-cert-file",
        Text,
        "",
        "Client certificate for requests of this member to itself.",
    )
    .key("client-transport-security.client-cert-file"),
    option("client-key-file", Text, "", "Private key of --client-cert-file.")
        .key("client-transport-security.client-key-file"),
    option(
        "client-cert-auth",
        Bool,
        "false",
        "Require client certificates; their common name is the user name.",
    )
    .key("client-transport-security.client-cert-auth"),
    option(
        "client-crl-file",
        Text,
        "",
        "Certificate revocation list for client certificates, PEM or DER.",
    ),
    option("client-cert-allowed-hostname", List, "", "Allowed host names in client certificates.")
        .key("client-transport-security.allowed-hostname"),
    option(
        "client-cert-allowed-cn",
        List,
        "",
        "Allowed common names in client certificates; in etcd only a key of the config file.",
    )
    .key("client-transport-security.allowed-cn"),
    option(
        "trusted-ca-file",
        Text,
        "",
        "CA certificates to verify client certificates, PEM. If set, client certificates are \
         required.",
    )
    .key("client-transport-security.trusted-ca-file"),
    option("auto-tls", Bool, "false", "Serve clients with a generated self-signed certificate.")
        .key("client-transport-security.auto-tls"),
    option("peer-cert-file", Text, "", "Server certificate for other members, PEM.")
        .key("peer-transport-security.cert-file"),
    option("peer-key-file", Text, "", "Private key of --peer-cert-file, PEM.")
        .key("peer-transport-security.key-file"),
    option(
        "peer-client-cert-file",
        Text,
        "",
        "Client certificate for requests to other members. If not set, --peer-cert-file is used.",
    )
    .key("peer-transport-security.client-cert-file"),
    option("peer-client-key-file", Text, "", "Private key of --peer-client-cert-file.")
        .key("peer-transport-security.client-key-file"),
    option(
        "peer-client-cert-auth",
        Bool,
        "false",
        "Require client certificates from other members.",
    )
    .key("peer-transport-security.client-cert-auth"),
    option(
        "peer-trusted-ca-file",
        Text,
        "",
        "CA certificates to verify the members' certificates, PEM.",
    )
    .key("peer-transport-security.trusted-ca-file"),
    option(
        "peer-auto-tls",
        Bool,
        "false",
        "Serve other members with a generated self-signed certificate.",
    )
    .key("peer-transport-security.auto-tls"),
    option(
        "peer-crl-file",
        Text,
        "",
        "Certificate revocation list for members' certificates, PEM or DER.",
    ),
    option("peer-cert-allowed-cn", List, "", "Allowed common names in members' certificates.")
        .key("peer-transport-security.allowed-cn"),
    option("peer-cert-allowed-hostname", List, "", "Allowed host names in members' certificates.")
        .key("peer-transport-security.allowed-hostname"),
    option(
        "peer-skip-client-san-verification",
        Bool,
        "false",
        "Accept members whose address is not in their certificate.",
    )
    .key("peer-transport-security.skip-client-san-verification")
    .experimental(),
    option(
        "self-signed-cert-validity",
        Integer(1, 1000),
        "1",
        "Validity of generated certificates in years.",
    )
    .takes_nearest(),
    option("cipher-suites", List, "", "Allowed cipher suites of TLS 1.2, with Go's names."),
    option("tls-min-version", Choice(&["", "TLS1.2", "TLS1.3"]), "TLS1.2", "Minimum TLS version."),
    option("tls-max-version", Choice(&["", "TLS1.2", "TLS1.3"]), "", "Maximum TLS version."),
    option(
        "auth-token",
        Text,
        "simple",
        "Type of auth tokens: simple, or \
         jwt,sign-method=M,priv-key=FILE[,pub-key=FILE][,ttl=TIME].",
    ),
    option(
        "auth-token-ttl",
        Integer(0, u32::MAX as i64),
        "300",
        "Lifetime of simple tokens in seconds.",
    )
    .takes_nearest(),
    option("bcrypt-cost", Integer(4, 31), "10", "bcrypt cost factor of password hashes."),
    option(
        "cors",
        List,
        "*",
        "Origins of web pages that may read responses. Only origins that are listed explicitly may \
         use the browser's certificate or password.",
    ),
    option("host-whitelist", List, "*", "Allowed host names in requests without TLS."),
];
