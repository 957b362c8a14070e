//! The member's store and its files, as the other parts of the server use them.

pub mod defragment;
pub mod maintenance_waker;
pub mod snapshots;
pub mod space;
pub mod store_handle;
