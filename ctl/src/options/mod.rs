//! Global options: combines command line, environment and defaults, and checks them.

pub(crate) mod contexts;
mod defaults;
mod discovery;
pub(crate) mod environment;
pub(crate) mod node;
pub(crate) mod password;
mod repeated;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use client::transport::{Keepalive, TlsOptions, certificates_in, split_login};

use self::discovery::Discovery;
pub(crate) use self::repeated::Shell;
use crate::arguments::extensions;
use crate::failure::{Failure, root_cause};
use crate::format::{Format, Style};
use crate::options::environment::Environment;
use crate::{go, print, program};

/// Flags that every command accepts. All are optional here, because the environment may set a
/// missing one.
#[derive(Args, Debug, Default)]
pub(crate) struct GlobalArgs {
    /// Servers to connect to, separated by commas; the first that can answer is used
    /// [default: 127.0.0.1:2379]
    #[arg(
        long,
        global = true,
        value_delimiter = ',',
        value_name = "HOST:PORT",
        help_heading = "Connection"
    )]
    endpoints: Option<Vec<String>>,
    /// Time limit for a connection [default: 2s]
    #[arg(long, global = true, value_parser = base::text::parse_duration, value_name = "TIME", help_heading = "Connection")]
    dial_timeout: Option<Duration>,
    /// Time limit for an answer once connected (txn and watch have none) [default: 5s]
    #[arg(long, global = true, value_parser = base::text::parse_duration, value_name = "TIME", help_heading = "Connection")]
    command_timeout: Option<Duration>,
    /// Time without traffic after which a keepalive ping is sent; less than 10s counts as 10s
    /// [default: 2s]
    #[arg(long, global = true, value_parser = base::text::parse_duration, value_name = "TIME", help_heading = "Connection")]
    keepalive_time: Option<Duration>,
    /// Time without an answer to a keepalive ping after which the connection counts as lost
    /// [default: 6s]
    #[arg(long, global = true, value_parser = base::text::parse_duration, value_name = "TIME", help_heading = "Connection")]
    keepalive_timeout: Option<Duration>,
    /// Maximum size of a request in bytes [default: 2 MiB]
    #[arg(long, global = true, value_parser = parse_limit, value_name = "BYTES", help_heading = "Connection")]
    max_request_bytes: Option<usize>,
    /// Maximum size of an answer in bytes [default: 2 GiB]
    #[arg(long, global = true, value_parser = parse_limit, value_name = "BYTES", help_heading = "Connection")]
    max_recv_bytes: Option<usize>,

    /// Output format: simple, fields, json, protobuf or table [default: simple]
    #[arg(short, long, global = true, value_name = "FORMAT", help_heading = "Output")]
    write_out: Option<String>,
    /// Print keys and values (simple) or IDs (fields) in hex
    #[arg(long, global = true, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = base::text::parse_bool, value_name = "BOOL", help_heading = "Output")]
    hex: Option<bool>,
    /// Print the options in effect on stderr
    #[arg(long, global = true, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = base::text::parse_bool, value_name = "BOOL", help_heading = "Output")]
    debug: Option<bool>,

    /// CA certificates (PEM) to verify the server's certificate with
    #[arg(long, global = true, value_name = "FILE", help_heading = "TLS")]
    cacert: Option<String>,
    /// Client certificate (PEM)
    #[arg(long, global = true, value_name = "FILE", help_heading = "TLS")]
    cert: Option<String>,
    /// Private key (PEM) of the client certificate
    #[arg(long, global = true, value_name = "FILE", help_heading = "TLS")]
    key: Option<String>,
    /// Connect without TLS unless the endpoint begins with https:// [default: true]
    #[arg(long, global = true, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = base::text::parse_bool, value_name = "BOOL", help_heading = "TLS")]
    insecure_transport: Option<bool>,
    /// Do not verify the server's certificate (for tests only)
    #[arg(long, global = true, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = base::text::parse_bool, value_name = "BOOL", help_heading = "TLS")]
    insecure_skip_tls_verify: Option<bool>,

    /// User name, or name:password; a missing password is prompted for
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]", help_heading = "User")]
    user: Option<String>,
    /// Password of --user
    #[arg(long, global = true, help_heading = "User")]
    password: Option<String>,
    /// Token to send instead of logging in
    #[arg(long, global = true, value_name = "TOKEN", help_heading = "User")]
    auth_jwt_token: Option<String>,

    /// Context to take connection settings from, unless flags or variables set them
    #[arg(long, global = true, value_name = "NAME", help_heading = extensions::EXTENSION_HEADING)]
    context: Option<String>,

    /// Domain whose SRV records list the endpoints
    #[arg(short = 'd', long, global = true, value_name = "DOMAIN", help_heading = "Discovery")]
    discovery_srv: Option<String>,
    /// Name of the cluster, if the domain has records of several
    #[arg(long, global = true, value_name = "NAME", help_heading = "Discovery")]
    discovery_srv_name: Option<String>,
    /// Accept endpoints without TLS from the SRV records, too [default: true]
    #[arg(long, global = true, num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = base::text::parse_bool, value_name = "BOOL", help_heading = "Discovery")]
    insecure_discovery: Option<bool>,
}

/// Parses a size limit. 0 stands for the default, as in etcdctl.
fn parse_limit(text: &str) -> Result<usize, String> {
    let number = match go::parse_int(text, 0) {
        Ok(number) => number,
        Err(why) if program::is_etcdctl() => return Err(why),
        Err(_) => return base::text::parse_size(text),
    };
    usize::try_from(number).map_err(|_| "a limit cannot be negative".to_owned())
}

/// All global options with their values.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) endpoints: Vec<String>,
    pub(crate) style: Style,
    pub(crate) debug: bool,
    pub(crate) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
    /// The same timeout if the user has set it. Calls whose duration depends on the amount of data
    /// have no other limit.
    pub(crate) command_timeout_set: Option<Duration>,
    /// True if the user has set one of the two timeouts.
    pub(crate) has_set_timeout: bool,
    pub(crate) keepalive: Keepalive,
    pub(crate) request_bytes_max: usize,
    pub(crate) answer_bytes_max: usize,
    pub(crate) tls: TlsOptions,
    pub(crate) login: Option<Login>,
    pub(crate) token: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) name: String,
    pub(crate) password: String,
}

const ENDPOINT: &str = "127.0.0.1:2379";
/// Value for `--dial-timeout 0`, as in etcdctl.
const TIMEOUT_MAX: Duration = Duration::from_secs(u32::MAX as u64);
const REQUEST_BYTES_MAX: usize = 2 << 20;
const ANSWER_BYTES_MAX: usize = i32::MAX as usize;

impl GlobalArgs {
    /// Combines flags, environment and defaults. Prompts for a password that is needed and missing.
    pub(crate) fn resolve(&self) -> Result<Options, Failure> {
        self.resolve_for(Shell::Same)
    }

    /// Like [`Self::resolve`], and says where the commands that this one suggests will be pasted.
    pub(crate) fn resolve_for(&self, shell: Shell) -> Result<Options, Failure> {
        let mut env = Environment::of_process();
        if !program::is_etcdctl() {
            let defaults = self.defaults(&mut env)?;
            env.set_defaults(defaults);
        }
        base::suggest::set_connection(self.repeated_settings(&env, shell));
        self.resolve_in(&mut env)
    }

    /// Returns the output options, for commands that need no server.
    pub(crate) fn style(&self) -> Result<Style, Failure> {
        self.style_in(&mut Environment::of_process())
    }

    fn style_in(&self, env: &mut Environment) -> Result<Style, Failure> {
        let format = env.option("write-out", self.write_out.clone(), text)?;
        let format = format.map_or(Ok(Format::Simple), |name| Format::parse(&name))?;
        let hex = env.option("hex", self.hex, base::text::parse_bool)?.unwrap_or(false);
        Ok(Style { format, hex, value_only: false })
    }

    fn resolve_in(&self, env: &mut Environment) -> Result<Options, Failure> {
        let list = |text: &str| Ok(text.split(',').map(str::to_owned).collect::<Vec<_>>());
        let debug = env.option("debug", self.debug, base::text::parse_bool)?.unwrap_or(false);
        let (discovered, server_name) = self.discover(env)?;
        let endpoints = env.option("endpoints", self.endpoints.clone(), list)?;
        let endpoints = match discovered.is_empty() {
            true => endpoints.unwrap_or_else(|| vec![ENDPOINT.to_owned()]),
            false => discovered,
        };
        let time = base::text::parse_duration;
        let limit = |given: Option<usize>, default| given.filter(|n| *n > 0).unwrap_or(default);
        let request_bytes = env.option("max-request-bytes", self.max_request_bytes, parse_limit)?;
        let answer_bytes = env.option("max-recv-bytes", self.max_recv_bytes, parse_limit)?;
        // Longer timeouts would overflow when they are added to a time.
        let seconds = |given: Option<Duration>, default| {
            given.unwrap_or(Duration::from_secs(default)).min(TIMEOUT_MAX)
        };
        let dial_timeout = env.option("dial-timeout", self.dial_timeout, time)?;
        let command_timeout = env.option("command-timeout", self.command_timeout, time)?;
        let keepalive_time = env.option("keepalive-time", self.keepalive_time, time)?;
        let keepalive_timeout = env.option("keepalive-timeout", self.keepalive_timeout, time)?;
        let tls = TlsOptions { server_name, ..self.tls(env)? };
        let (endpoints, logins): (Vec<_>, Vec<_>) =
            endpoints.iter().map(|url| split_login(url.trim())).unzip();
        let in_url =
            logins.into_iter().flatten().map(|(name, password)| Login { name, password }).next();
        let login = self.login(env)?.or(in_url.filter(|_| !program::is_etcdctl()));
        let token = env.option("auth-jwt-token", self.auth_jwt_token.clone(), text)?;
        let style = self.style_in(env)?;
        env.warn_unknown();
        let options = Options {
            endpoints: endpoints.into_iter().filter(|endpoint| !endpoint.is_empty()).collect(),
            style,
            debug,
            dial_timeout: match seconds(dial_timeout, 2) {
                Duration::ZERO => TIMEOUT_MAX,
                timeout => timeout,
            },
            command_timeout: seconds(command_timeout, 5),
            command_timeout_set: command_timeout.map(|timeout| timeout.min(TIMEOUT_MAX)),
            has_set_timeout: dial_timeout.or(command_timeout).is_some(),
            keepalive: Keepalive {
                interval: seconds(keepalive_time, 2),
                timeout: seconds(keepalive_timeout.filter(|timeout| !timeout.is_zero()), 6),
            },
            request_bytes_max: limit(request_bytes, REQUEST_BYTES_MAX),
            answer_bytes_max: limit(answer_bytes, ANSWER_BYTES_MAX),
            tls,
            login,
            token,
        };
        if debug {
            options.print_debug();
        }
        Ok(options)
    }

    /// Returns the endpoints that --discovery-srv finds, and the name that their certificates must
    /// be for if they must be secure.
    fn discover(&self, env: &mut Environment) -> Result<(Vec<String>, Option<String>), Failure> {
        let domain = env.option("discovery-srv", self.discovery_srv.clone(), text)?;
        let name = env.option("discovery-srv-name", self.discovery_srv_name.clone(), text)?;
        let insecure =
            env.option("insecure-discovery", self.insecure_discovery, base::text::parse_bool)?;
        let Some(domain) = domain.filter(|domain| !domain.is_empty()) else {
            return Ok((Vec::new(), None));
        };
        let (name, insecure) = (name.unwrap_or_default(), insecure.unwrap_or(true));
        let wanted = Discovery { domain: &domain, name: &name, insecure };
        let found = discovery::endpoints(&wanted)?;
        Ok((found, (!insecure).then_some(domain)))
    }

    fn tls(&self, env: &mut Environment) -> Result<TlsOptions, Failure> {
        let mut file =
            |flag: &str, given: &Option<String>| match env.option(flag, given.clone(), text)? {
                Some(path) if path.is_empty() => Err(Failure::bad_arguments(format!(
                    "empty string is passed to --{flag} option; name a PEM file or drop the flag"
                ))),
                path => Ok(path.map(PathBuf::from)),
            };
        let cacert = file("cacert", &self.cacert)?;
        let cert = file("cert", &self.cert)?;
        let key = file("key", &self.key)?;
        let skip = self.insecure_skip_tls_verify;
        let skip =
            env.option("insecure-skip-tls-verify", skip, base::text::parse_bool)?.unwrap_or(false);
        let plain =
            env.option("insecure-transport", self.insecure_transport, base::text::parse_bool)?;
        let by_default = plain == Some(false);
        let tls =
            TlsOptions { cacert, cert, key, skip_verify: skip, server_name: None, by_default };
        checked_tls(tls, "")
    }

    fn login(&self, env: &mut Environment) -> Result<Option<Login>, Failure> {
        let user = env.option("user", self.user.clone(), text)?.filter(|user| !user.is_empty());
        let password = env.option("password", self.password.clone(), text)?;
        user.map(|user| Login::of(user, password, "Password: ")).transpose()
    }
}

/// Checks TLS options. Certificates turn on TLS for endpoints without a scheme. `flags` is the prefix
/// of the flags' names in error messages.
pub(crate) fn checked_tls(tls: TlsOptions, flags: &str) -> Result<TlsOptions, Failure> {
    if tls.cert.is_some() != tls.key.is_some() {
        let message = format!("--{flags}cert and --{flags}key belong together; pass both or none");
        let path = |path: &Option<PathBuf>| {
            path.as_ref().map_or(String::new(), |path| path.display().to_string())
        };
        let (key, cert) = (path(&tls.key), path(&tls.cert));
        return Err(Failure::bad_arguments(message).etcdctl(format!(
            "KeyFile and CertFile must both be present[key: {key}, cert: {cert}]"
        )));
    }
    if program::is_etcdctl() {
        check_files(&tls)?;
    }
    let by_default =
        tls.by_default || tls.cacert.is_some() || tls.cert.is_some() || tls.skip_verify;
    Ok(TlsOptions { by_default, ..tls })
}

/// Checks that the files can be read. kvctl reports such errors when it needs the files, etcdctl at
/// once.
fn check_files(tls: &TlsOptions) -> Result<(), Failure> {
    for path in [&tls.cert, &tls.key, &tls.cacert].into_iter().flatten() {
        if let Err(error) = std::fs::File::open(path) {
            let words = format!("open {}: {}", path.display(), root_cause(&error));
            return Err(Failure::bad_arguments(words));
        }
    }
    Ok(())
}

impl Login {
    /// Creates a login from `name`, `name:password`, or both parameters. Prompts for a missing
    /// password.
    pub(crate) fn of(
        user: String,
        password: Option<String>,
        prompt: &str,
    ) -> Result<Self, Failure> {
        if let Some(password) = password.filter(|password| !password.is_empty()) {
            return Ok(Self { name: user, password });
        }
        if let Some((name, password)) = user.split_once(':') {
            return Ok(Self { name: name.to_owned(), password: password.to_owned() });
        }
        let password = password::prompt_password(prompt)?;
        Ok(Self { name: user, password })
    }
}

fn text(value: &str) -> Result<String, String> {
    Ok(value.to_owned())
}

impl Options {
    /// Returns the options with this endpoint only.
    pub(crate) fn for_endpoint(&self, endpoint: &str) -> Self {
        Self { endpoints: vec![endpoint.to_owned()], ..self.clone() }
    }

    /// Returns the name of the login, or else the common name of the client's certificate.
    pub(crate) fn user_name(&self) -> Option<String> {
        if let Some(login) = &self.login {
            return Some(login.name.clone());
        }
        let certificates = certificates_in(self.tls.cert.as_deref()?).ok()?;
        certificates.first()?.common_name().map(str::to_owned)
    }

    /// Returns the options for a diagnosis, which accepts any certificate of the server.
    pub(crate) fn with_any_certificate(&self) -> Self {
        let tls = TlsOptions { skip_verify: true, ..self.tls.clone() };
        Self { tls, ..self.clone() }
    }

    /// Prints the options for `--debug`, one per line, without passwords and tokens.
    fn print_debug(&self) {
        let time = |duration| go::format_duration(duration);
        let path = |path: &Option<PathBuf>| {
            path.as_ref().map_or(String::new(), |p| p.display().to_string())
        };
        let lines = [
            ("ENDPOINTS", self.endpoints.join(",")),
            ("WRITE_OUT", format!("{:?}", self.style.format).to_lowercase()),
            ("HEX", self.style.hex.to_string()),
            ("DIAL_TIMEOUT", time(self.dial_timeout)),
            ("COMMAND_TIMEOUT", time(self.command_timeout)),
            ("KEEPALIVE_TIME", time(self.keepalive.interval)),
            ("KEEPALIVE_TIMEOUT", time(self.keepalive.timeout)),
            ("MAX_REQUEST_BYTES", self.request_bytes_max.to_string()),
            ("MAX_RECV_BYTES", self.answer_bytes_max.to_string()),
            ("CACERT", path(&self.tls.cacert)),
            ("CERT", path(&self.tls.cert)),
            ("KEY", path(&self.tls.key)),
            ("INSECURE_SKIP_TLS_VERIFY", self.tls.skip_verify.to_string()),
            ("INSECURE_TRANSPORT", (!self.tls.by_default).to_string()),
            ("USER", self.login.as_ref().map_or(String::new(), |login| login.name.clone())),
        ];
        let program = program::name().to_uppercase();
        for (name, value) in lines {
            print::note(&format!("{program}_{name}={value}"));
        }
    }
}
