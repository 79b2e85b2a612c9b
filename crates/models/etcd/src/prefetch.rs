//! The reads that [prepare](synod_replica::model::DataModel::prefetch) a command.

use crate::Command;
use crate::layout::current_key;
use crate::proto::etcdserverpb::TxnRequest;
use crate::proto::etcdserverpb::request_op::Request;
use crate::store::Store;
use synod_replica::map::OrderedMap;

impl<M: OrderedMap> Store<M> {
    pub(crate) fn prefetch_keys(&self, command: &Command) {
        match command {
            Command::Put(put) => self.prefetch_key(&put.key),
            Command::DeleteRange(delete) => self.prefetch_key(&delete.key),
            Command::Txn(txn) => self.prefetch_txn(txn),
            _ => {}
        }
    }

    fn prefetch_txn(&self, txn: &TxnRequest) {
        txn.compare.iter().for_each(|compare| self.prefetch_key(&compare.key));
        for request in txn.success.iter().chain(&txn.failure).flat_map(|op| &op.request) {
            match request {
                Request::RequestRange(range) => self.prefetch_key(&range.key),
                Request::RequestPut(put) => self.prefetch_key(&put.key),
                Request::RequestDeleteRange(delete) => self.prefetch_key(&delete.key),
                Request::RequestTxn(nested) => self.prefetch_txn(nested),
            }
        }
    }

    fn prefetch_key(&self, key: &[u8]) {
        _ = self.map.get(&current_key(key));
    }
}
