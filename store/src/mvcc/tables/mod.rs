//! The state besides keys and users: alarms, leases, members and the records of kvd.

pub(crate) mod alarm_table;
pub(crate) mod alarms;
pub(crate) mod leases;
pub(crate) mod members;
pub(crate) mod records;
