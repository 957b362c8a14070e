//! Transactions of many puts, which fill a large key space in little time.

use std::ops::Range;

use prost::Message;
use proto::etcdserverpb::request_op::Request as Operation;
use proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

use super::{KeySpace, Order, Request, Values, Workload};
use crate::h2::Method;
use crate::load::GroupStats;

/// Puts in one transaction. etcd admits 128 by default.
const PUTS: u32 = 125;

/// Puts each key of a range of key numbers once, in scattered order.
pub(crate) struct BatchedPuts {
    keys: KeySpace,
    values: Values,
    first: u32,
    remaining: u32,
    request: TxnRequest,
}

impl BatchedPuts {
    /// Creates the workload. The keys are attached to `lease` unless it is 0.
    pub(crate) fn new(prefix: &str, numbers: Range<u32>, values: Values, lease: i64) -> Self {
        let remaining = numbers.end - numbers.start;
        let put = Operation::RequestPut(PutRequest { lease, ..PutRequest::default() });
        let success = vec![RequestOp { request: Some(put) }; PUTS as usize];
        let request = TxnRequest { success, ..TxnRequest::default() };
        let keys = KeySpace::new(prefix, remaining, Order::Scattered);
        Self { keys, values, first: numbers.start, remaining, request }
    }

    /// Returns the number of calls that put the remaining keys.
    pub(crate) fn calls(&self) -> u32 {
        self.remaining.div_ceil(PUTS)
    }
}

impl Workload for BatchedPuts {
    fn request(&mut self, _client: u32, message: &mut Vec<u8>) -> Request {
        self.request.success.truncate(self.remaining as usize);
        self.remaining = self.remaining.saturating_sub(PUTS);
        for operation in &mut self.request.success {
            if let Some(Operation::RequestPut(put)) = &mut operation.request {
                let number = self.first + self.keys.draw();
                self.keys.write(number, &mut put.key);
                self.values.write(&mut put.value);
            }
        }
        self.request.encode_raw(message);
        Request::counted(Method::Txn)
    }

    fn reply(&mut self, _client: u32, _message: &[u8], _stats: &mut GroupStats) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_is_put_once() {
        let mut puts = BatchedPuts::new("k", 100..400, Values::new(1, true), 7);
        let mut keys = Vec::new();
        for _ in 0..puts.calls() {
            let mut message = Vec::new();
            puts.request(0, &mut message);
            for operation in TxnRequest::decode(&message[..]).unwrap().success {
                let Some(Operation::RequestPut(put)) = operation.request else { panic!("no put") };
                assert_eq!(put.lease, 7);
                keys.push(String::from_utf8(put.key).unwrap());
            }
        }
        keys.sort();
        assert_eq!(keys, (100..400).map(|number| format!("k{number:08}")).collect::<Vec<_>>());
    }
}
