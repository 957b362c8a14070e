//! `txn`: reads a transaction from stdin: comparisons, requests if all hold, and requests if not.

mod comparison;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::BufRead;

use base::text;
use clap::{Args, Parser, Subcommand};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest};

use crate::cmd::{del, get, put};
use crate::failure::{Exit, Failure};
use crate::format::{Answer, AnswerKind};
use crate::options::GlobalArgs;
use crate::session::{CallKind, Session};
use crate::{arguments, print, program};

#[derive(Args, Debug)]
#[command(
    override_usage = "kvctl txn [OPTIONS] < requests",
    after_help = r#"Standard input has three lists, each ended by an empty line. Requests may also
end with the input:
  1) conditions     TARGET("key") OP "value"
                    TARGET: ver, create, mod, value, lease (value in hex)
                    OP: = != < >
  2) requests if all conditions hold, 3) requests if one does not:
                    get, put and del with the flags of the commands

Example:
  kvctl txn <<'END'
  mod("key1") > "0"

  put key1 "overwrote-key1"

  put key1 "created-key1"
  put key2 "some extra key"

  END"#
)]
pub(crate) struct Txn {
    #[arg(hide = true)]
    args: Vec<OsString>,
    /// Print the name of the list that is expected next
    #[arg(short, long)]
    interactive: bool,
}

/// One request line of a transaction.
#[derive(Parser, Debug)]
#[command(name = "txn", no_binary_name = true, infer_subcommands = true, args_override_self = true)]
struct RequestLine {
    #[command(subcommand)]
    operation: Operation,
}

#[derive(Subcommand, Debug)]
enum Operation {
    Get(get::Get),
    Put(put::Put),
    Del(del::Del),
}

impl Txn {
    pub(super) async fn run(self, globals: &GlobalArgs) -> Result<(), Failure> {
        if !self.args.is_empty() {
            return Err(Failure::bad_arguments(
                "txn command does not accept argument; write the requests to its standard input",
            ));
        }
        let options = globals.resolve()?;
        let style = options.style;
        style.check(AnswerKind::Keys)?;
        let request = self.read(std::io::stdin().lock())?;
        let mut session = Session::open(options).await?;
        let response = session.call(CallKind::UnboundedWrite, |to| {
            let request = request.clone();
            async move {
                to.check_size(&request)?;
                to.kv().txn(request).await
            }
        });
        print::answer(style, &Answer::Txn(&response.await?))
    }

    fn read(&self, input: impl BufRead) -> Result<TxnRequest, Failure> {
        self.prompt("compares:")?;
        let mut input = text::reader(input).map_err(|error| unreadable("comparisons", &error))?;
        let compare = read_list(&mut input, "comparisons", ListEnd::EmptyLine, read_compare)?;
        self.prompt("success requests (get, put, del):")?;
        // Editors remove empty lines at the end of a file.
        let end = if program::is_etcdctl() { ListEnd::EmptyLine } else { ListEnd::Input };
        let success = read_list(&mut input, "success requests", end, read_operation)?;
        self.prompt("failure requests (get, put, del):")?;
        let failure = read_list(&mut input, "failure requests", end, read_operation)?;
        Ok(TxnRequest { compare, success, failure })
    }

    fn prompt(&self, text: &str) -> Result<(), Failure> {
        if self.interactive { print::line(text) } else { Ok(()) }
    }
}

/// End of a list of lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListEnd {
    EmptyLine,
    /// An empty line, or the end of the input.
    Input,
}

fn read_list<T>(
    input: &mut impl BufRead,
    what: &str,
    end: ListEnd,
    read: impl Fn(&[u8]) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut list = Vec::new();
    loop {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).map_err(|error| unreadable(what, &error))?;
        if !line.ends_with(b"\n") && end == ListEnd::EmptyLine {
            return Err(unreadable(what, &"the input ended"));
        }
        match trim(&line) {
            [] => return Ok(list),
            line => list.push(read(line)?),
        }
    }
}

fn unreadable(what: &str, why: &dyn Display) -> Failure {
    let message = format!("cannot read the {what}: {why}; end each list with an empty line");
    Failure::new(Exit::InvalidInput, message).etcdctl("EOF")
}

/// Trims white space at both ends: that of Unicode if the line is UTF-8, else that of ASCII.
fn trim(line: &[u8]) -> &[u8] {
    str::from_utf8(line).map_or_else(|_| line.trim_ascii(), |text| text.trim().as_bytes())
}

fn read_compare(line: &[u8]) -> Result<Compare, Failure> {
    comparison::parse(line)
        .map_err(|error| Failure::new(Exit::InvalidInput, error.why).etcdctl(error.in_etcdctl))
}

fn read_operation(line: &[u8]) -> Result<RequestOp, Failure> {
    let shown = String::from_utf8_lossy(line);
    let invalid = |why: &str| {
        let message = format!("invalid txn request: {shown} ({why})");
        let words = format!("invalid txn request: {shown}");
        Failure::new(Exit::InvalidInput, message).etcdctl(words)
    };
    let words = arguments::split_line(line)?;
    if words.len() < 2 {
        let missing = invalid("write it as: get KEY, put KEY VALUE or del KEY");
        return Err(missing.etcdctl(format!("invalid txn compare request: {shown}")));
    }
    let parsed = arguments::parse::<RequestLine>(&words);
    let operation = match parsed {
        Ok(line) => line.operation,
        Err(error) => return Err(invalid(&arguments::error_line(&error))),
    };
    let request = match operation {
        Operation::Get(get) => Request::RequestRange(get.request()?),
        // Standard input contains the requests, so it cannot supply a value.
        Operation::Put(put) => Request::RequestPut(put.request(|| Ok(Vec::new()))?),
        Operation::Del(del) => Request::RequestDeleteRange(del.request()?),
    };
    Ok(RequestOp { request: Some(request) })
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};

    use super::*;

    fn read(input: &str) -> Result<TxnRequest, Failure> {
        Txn { args: Vec::new(), interactive: false }.read(input.as_bytes())
    }

    fn operation(line: &str) -> Request {
        read_operation(line.as_bytes()).unwrap().request.unwrap()
    }

    #[test]
    fn a_transaction_is_parsed_from_three_lists() {
        let txn = read("mod(\"a\") > \"0\"\n\n  put a b \nget a\n\ndel a\n\n").unwrap();
        assert_eq!((txn.compare.len(), txn.success.len(), txn.failure.len()), (1, 2, 1));
        let saved_on_windows =
            read("\u{feff}mod(\"a\") > \"0\"\r\n\r\nput a b\r\nget a\r\n\r\ndel a");
        assert_eq!(saved_on_windows.unwrap(), txn);
        let empty = read("\n\n\nignored").unwrap();
        assert_eq!(empty, TxnRequest::default());
    }

    #[test]
    fn requests_accept_the_flags_of_their_commands() {
        let put = PutRequest {
            key: b"a b".to_vec(),
            value: b"-v\n".to_vec(),
            lease: 0x10,
            prev_kv: true,
            ..PutRequest::default()
        };
        assert_eq!(
            operation(r#"put "a b" --lease=10 --prev-kv -- "-v\n""#),
            Request::RequestPut(put)
        );
        let get = RangeRequest {
            key: b"a".to_vec(),
            range_end: b"b".to_vec(),
            limit: 2,
            ..RangeRequest::default()
        };
        assert_eq!(operation("get --prefix=true a --limit 2"), Request::RequestRange(get));
        let del =
            DeleteRangeRequest { key: b"a".to_vec(), range_end: b"c".to_vec(), prev_kv: false };
        assert_eq!(operation("del a c --range"), Request::RequestDeleteRange(del));
    }

    #[test]
    fn invalid_transactions_have_the_exit_codes_of_etcdctl() {
        let cases = [
            ("", Exit::InvalidInput),
            ("mod(a) > 1\n", Exit::InvalidInput),
            ("\nfly a\n", Exit::InvalidInput),
            ("\nget\n", Exit::InvalidInput),
            ("\nput a b --nope\n", Exit::InvalidInput),
            ("\nput a\n", Exit::BadArguments),
            ("\nget a --prefix --from-key\n", Exit::BadArguments),
            ("\nget a --order UP\n", Exit::BadFeature),
        ];
        for (input, exit) in cases {
            assert_eq!(read(input).unwrap_err().exit, exit, "{input:?}");
        }
    }
}
