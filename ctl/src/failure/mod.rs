//! Errors of commands: an exit code of etcdctl's, and one line for stderr.

mod kind;

use std::error::Error;

use client::transport;
use proto::etcdserverpb::ResponseHeader;
use tonic::{Code, Status};

use crate::program;

pub(crate) use client::transport::root_cause;
pub(crate) use kind::Kind;

/// Exit codes with etcdctl's meaning. Success is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The server rejected the request, or the command line is invalid.
    Error,
    BadConnection,
    /// Invalid lines on stdin (txn, interactive watch).
    InvalidInput,
    /// A known flag with a value that is not supported.
    BadFeature,
    /// The server canceled a watch, a snapshot was not saved, or `cluster-health` found a member
    /// that is not healthy.
    Interrupted,
    BadArguments,
    /// Exit code of a program that kvctl has run.
    Program(u8),
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Error => 1,
            Self::BadConnection => 2,
            Self::InvalidInput => 3,
            Self::BadFeature => 4,
            Self::Interrupted => 5,
            Self::BadArguments => 128,
            Self::Program(code) => code,
        }
    }
}

/// A failed command. `line` is complete: it begins with `kvctl: ` or, for messages of the server,
/// `Error: `. It is empty if the command has already printed its message.
///
/// kvctl's own messages state the problem and, after a semicolon, what to do about it. The first
/// half is etcdctl's message, too, unless `etcdctl` contains another.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) kind: Kind,
    pub(crate) line: String,
    pub(crate) etcdctl: Option<String>,
    /// Advice that follows the message, if `line` does not contain it.
    pub(crate) remedy: Option<String>,
}

/// etcdctl's message for a call without a response, whatever the reason.
pub(crate) const NO_ANSWER: &str = "context deadline exceeded";

impl Failure {
    /// Creates an error with a message of kvctl's own.
    pub(crate) fn new(exit: Exit, message: impl std::fmt::Display) -> Self {
        Self { line: format!("kvctl: {message}"), ..Self::already_reported(exit) }
    }

    /// Creates an error with a message of the server, in etcdctl's words.
    pub(crate) fn server_error(exit: Exit, message: impl std::fmt::Display) -> Self {
        let kind = Kind::of_server_message(&message.to_string());
        Self { kind, line: format!("Error: {message}"), ..Self::already_reported(exit) }
    }

    pub(crate) fn bad_arguments(message: impl std::fmt::Display) -> Self {
        Self::new(Exit::BadArguments, message)
    }

    /// Creates the error for a call to `endpoint` that ended with `status`.
    pub(crate) fn of_call(endpoint: &str, status: &Status) -> Self {
        match connection_error(status) {
            Some(reason) => {
                Self::new(Exit::Error, no_answer_message(endpoint, &reason)).etcdctl(NO_ANSWER)
            }
            // Go's client prints the whole response.
            None if has_http_code(status, "404") && !program::is_etcdctl() => {
                let message = format!(
                    "{endpoint} is not a client port of kvd or etcd; the default client port is \
                     2379, and 2380 is for peers"
                );
                Self::new(Exit::Error, message)
            }
            None if has_http_code(status, "431") && !program::is_etcdctl() => {
                let message = format!(
                    "{endpoint} refuses the request, because its headers are too long: kvd accepts \
                     tokens of up to 64 KiB; pass a shorter --auth-jwt-token"
                );
                Self::new(Exit::Error, message)
            }
            None => Self::server_error(Exit::Error, server_text(status))
                .of_kind(Kind::of_status(status)),
        }
    }

    /// Creates the error of a command that has already printed its message.
    pub(crate) fn already_reported(exit: Exit) -> Self {
        Self { exit, kind: Kind::Other, line: String::new(), etcdctl: None, remedy: None }
    }

    pub(crate) fn of_kind(self, kind: Kind) -> Self {
        Self { kind, ..self }
    }

    /// Sets etcdctl's message for the same error.
    pub(crate) fn etcdctl(self, words: impl std::fmt::Display) -> Self {
        Self { etcdctl: Some(words.to_string()), ..self }
    }

    /// Sets what to do about the error.
    pub(crate) fn remedy(self, remedy: String) -> Self {
        Self { remedy: Some(remedy), ..self }
    }

    /// Called as etcdctl, replaces the message by a longer one that contains it.
    pub(crate) fn with_etcdctl_message(self, wrap: impl FnOnce(&str) -> String) -> Self {
        match program::is_etcdctl() {
            true => Self::server_error(self.exit, wrap(self.text())),
            false => self,
        }
    }

    /// Appends what to do about the error if it is known, except when called as etcdctl.
    pub(crate) fn with_remedy(mut self) -> Self {
        let remedy = self.remedy.take().or_else(|| self.kind.remedy());
        if let Some(remedy) = remedy.filter(|_| !program::is_etcdctl()) {
            self.line = format!("{}; {remedy}", self.line);
        }
        self
    }

    /// Returns the error with its remedy, and then one more piece of advice.
    pub(crate) fn followed_by(self, advice: &str) -> Self {
        Self::new(Exit::Error, format!("{}; {advice}", self.with_remedy().text()))
    }

    /// Returns the message without its prefix; etcdctl's message if kvctl is called as etcdctl.
    pub(crate) fn text(&self) -> &str {
        match self.line.strip_prefix("kvctl: ") {
            Some(own) if program::is_etcdctl() => self.in_etcdctl(own),
            Some(own) => own,
            None => self.line.strip_prefix("Error: ").unwrap_or(&self.line),
        }
    }

    fn in_etcdctl<'a>(&'a self, own: &'a str) -> &'a str {
        let reason = || own.split_once("; ").map_or(own, |(reason, _)| reason);
        self.etcdctl.as_deref().unwrap_or_else(reason)
    }

    /// Returns the line to print.
    pub(crate) fn output_line(&self) -> String {
        match program::is_etcdctl() && !self.line.is_empty() {
            true => format!("Error: {}", self.text()),
            false => self.line.clone(),
        }
    }

    pub(crate) fn no_endpoints() -> Self {
        let message = "no available endpoints; name at least one with --endpoints host:2379";
        Self::new(Exit::BadConnection, message).etcdctl("etcdclient: no available endpoints")
    }

    /// Creates the error for a response without a header, which is not from an etcd.
    pub(crate) fn not_etcd(endpoint: &str) -> Self {
        Self::new(
            Exit::Error,
            format!("{endpoint} sent an invalid response; check that kvd or etcd listens there"),
        )
    }
}

/// Returns the header, which every response of a real server has.
pub(crate) fn header(header: Option<&ResponseHeader>) -> Result<&ResponseHeader, Failure> {
    header.ok_or_else(|| Failure::not_etcd("the endpoint"))
}

/// True if the server answered with this status code of HTTP, instead of one of gRPC.
fn has_http_code(status: &Status, code: &str) -> bool {
    let message = status.message();
    message.contains(&format!(" {code} ")) && message.contains("HTTP")
        || message.ends_with(&format!("HTTP status code {code}"))
        || message.starts_with(&format!("{code} "))
        || message.contains(&format!("response with status: {code} "))
}

fn no_answer_message(endpoint: &str, reason: &str) -> String {
    let advice = connection_advice(reason).unwrap_or(
        "check that it is kvd's client port, and whether it requires TLS (https:// with --cacert) \
         or another --cert",
    );
    format!("no answer from {endpoint}: {reason}; {advice}")
}

/// Returns what to do about a connection error, if its text alone shows the cause.
pub(crate) fn connection_advice(reason: &str) -> Option<&'static str> {
    let reason = reason.to_lowercase();
    let about = |word| reason.contains(word);
    if let Some(advice) = transport::remedy(&reason) {
        Some(advice)
    } else if about("handshake") || about("tls") || about("corrupt message") {
        Some("if the server does not use TLS, write http:// before the address")
    } else if about("lookup") {
        Some("check the name in --endpoints")
    } else {
        None
    }
}

/// Returns the cause of a connection error, `None` if the server itself answered with `status`.
pub(crate) fn connection_error(status: &Status) -> Option<String> {
    status.source().map(root_cause)
}

/// True if there was no connection to send the call over.
pub(crate) fn never_sent(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |error| (**error).source());
    causes.any(|error| error.is::<tonic::ConnectError>())
}

/// Returns the server's message as Go's client prints it: etcd's own errors alone, others with
/// their code.
pub(crate) fn server_text(status: &Status) -> String {
    if status.message().starts_with("etcdserver: ") {
        return status.message().to_owned();
    }
    rpc_text(status)
}

/// Formats a status as gRPC prints it in Go.
pub(crate) fn rpc_text(status: &Status) -> String {
    format!("rpc error: code = {} desc = {}", code_name(status.code()), status.message())
}

/// Returns Go's name of a code. It is the same as in Rust, with two exceptions.
fn code_name(code: Code) -> String {
    match code {
        Code::Ok => "OK".to_owned(),
        Code::Cancelled => "Canceled".to_owned(),
        other => format!("{other:?}"),
    }
}

/// True if a call has failed because of its connection, or because the member cannot serve it at the moment.
pub(crate) fn is_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable || connection_error(status).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_errors_are_printed_as_in_etcdctl() {
        let known = Status::invalid_argument("etcdserver: key is not provided");
        assert_eq!(Failure::of_call("e", &known).line, "Error: etcdserver: key is not provided");
        let other = Status::unimplemented("unknown service");
        assert_eq!(
            Failure::of_call("e", &other).line,
            "Error: rpc error: code = Unimplemented desc = unknown service"
        );
    }

    #[test]
    fn a_remedy_follows_the_error_of_the_server() {
        let advised = |text| Failure::server_error(Exit::Error, text).with_remedy().line;
        assert_eq!(
            advised("etcdserver: user name is empty"),
            "Error: etcdserver: user name is empty; pass --user NAME[:PASSWORD]"
        );
        assert_eq!(advised("etcdserver: key not found"), "Error: etcdserver: key not found");
    }

    #[test]
    fn connection_errors_contain_their_cause() {
        let refused = std::io::Error::from_raw_os_error(111);
        let status = Status::from_error(Box::new(refused));
        let line = Failure::of_call("h:1", &status).line;
        assert!(line.starts_with("kvctl: no answer from h:1: connection refused; "), "{line}");
    }
}
