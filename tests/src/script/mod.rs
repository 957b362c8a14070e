//! Golden scripts: requests, with the answers that etcd gave.
//!
//! A file under `tests/scripts` is a list of steps. A step has a comment that gives the reason, one
//! or more commands, `---`, and the answers, up to the next empty line:
//!
//! ```text
//! # A put that asks for the previous pair and finds none.
//! c1: put a 1 prev_kv
//! ---
//! put {C M T rev=2}
//! ```
//!
//! Scripts are recorded from a real etcd (`TARGET=etcd UPDATE_GOLDENFILES=1`), reviewed as a diff,
//! committed, and then run against kvd, whose answers must be the same byte for byte. Each file
//! runs on a new server. A file may start with `server --flag..` to add flags.
//!
//! # Commands
//!
//! A command may start with the client that sends it (`c2:`, default `c1:`); each client has its
//! own connection. Words are bytes: `\0`, `\xff`, `\n`, `\s` (space), `"quoted words"`.
//!
//! | command | options |
//! |---|---|
//! | `put KEY VALUE` | `lease= prev_kv ignore_value ignore_lease fill=N` (a value of N bytes) |
//! | `range KEY [END]` | `limit= rev= order= target= serializable keys_only count_only min_mod= max_mod= min_create= max_create=` |
//! | `stream KEY [END]` | RangeStream, its chunks put together; the options of `range` |
//! | `del KEY [END]` | `prev_kv` |
//! | `txn (if TARGET KEY [END] OP OPERAND).. (then COMMAND).. (else COMMAND)..` | `(128 then put k{} v)` stands for 128 such groups, `{}` for 0 to 127 |
//! | `compact REV` | `physical` |
//! | `hashkv [REV]`, `status`, `restart`, `kill` | |
//! | `lease grant TTL ID` | `0` lets the server choose |
//! | `lease revoke ID`, `lease list`, `lease ttl ID` | `keys` |
//! | `lease keep ID..` | one stream, with a request for each lease |
//! | `lease gone ID` | waits until the lease has ended |
//! | `login USER PASSWORD`, `token TEXT`, `token none` | sets the user of the client's further calls; the administrator is `root` with the password `root` |
//! | `auth enable`, `auth disable`, `auth status` | |
//! | `user add NAME PASSWORD`, `user add NAME`, `user delete NAME`, `user get NAME`, `user list`, `user passwd NAME PASSWORD` | `user add` without a password creates a user that has none |
//! | `user grant NAME ROLE`, `user revoke NAME ROLE` | |
//! | `role add NAME`, `role delete NAME`, `role get NAME`, `role list` | |
//! | `role grant NAME TYPE KEY [END]`, `role grant NAME nothing`, `role revoke NAME KEY [END]` | |
//! | `members` | `serializable` |
//! | `member add NAME URL..` | `learner`; further commands refer to the member as NAME, and to the server itself as `M` |
//! | `member update NAME URL..`, `member promote NAME`, `member remove NAME` | the URL `own` is the server's own |
//! | `alarm get\|activate\|deactivate none\|nospace\|corrupt [MEMBER]` | `own` is the server's own ID |
//! | `defragment`, `downgrade validate\|enable\|cancel [VERSION]` | |
//! | `lock NAME LEASE`, `unlock KEY` | with the lease `0` the server grants one |
//! | `campaign NAME LEASE VALUE`, `leader NAME` | |
//! | `proclaim KEY REV LEASE VALUE`, `resign KEY REV LEASE` | `none` for KEY REV LEASE |
//! | `begin CALL COMMAND`, `end CALL`, `drop CALL` | starts one of the calls above without waiting; waits for its answer; cancels it |
//! | `observe CALL NAME`, `observed CALL` | observes an election; waits for one message |
//! | `until KEY there\|gone` | waits until the key exists, or does not |
//! | `health SERVICE`, `health_watch SERVICE`, `health_list` | |
//! | `call PATH` | a call with an empty message |
//! | `repeat N COMMAND` | `{}` in words is replaced by 0 to N-1; only the last answer is printed |
//! | `watch STREAM create KEY [END]` | `start= id= progress prev_kv fragment filter=` |
//! | `watch STREAM cancel ID`, `progress`, `empty`, `half_close` | sends a request without waiting for an answer |
//! | `watch STREAM recv N` | waits for N responses; prints them in the order of watch IDs |
//! | `watch STREAM fence` | requests progress until all watchers are up to date; prints all responses |
//!
//! Scripts never wait for a fixed time. To show that no event arrives, they use a `fence` or the
//! event of a later put.

mod file;
mod lex;
pub(crate) mod pending_calls;
pub(crate) mod request;
pub(crate) mod services;
mod session;
mod stream;

pub use file::{Step, check_directory, parse_steps, run_script};
pub(crate) use lex::tokens;
pub(crate) use request::Args;
pub use stream::WatchStream;
