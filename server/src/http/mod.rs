//! HTTP for clients: gRPC calls, the JSON gateway, and pages such as `/health` and `/metrics`.

pub mod client_runtime;
mod deadline;
pub mod gateway;
pub mod pages;
pub mod request_filter;
mod router;
pub mod services;
