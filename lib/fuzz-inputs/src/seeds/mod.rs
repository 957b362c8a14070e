//! Initial inputs for each fuzz target.

mod server_inputs;
mod store_inputs;

use std::error::Error;

/// Inputs by target.
pub type Seeds = Vec<(&'static str, Vec<Vec<u8>>)>;

pub fn all() -> Result<Seeds, Box<dyn Error>> {
    Ok(vec![
        ("wal", store_inputs::wal()?),
        ("snapshot", store_inputs::snapshot()?),
        ("requests", store_inputs::requests()),
        ("commands", store_inputs::commands()),
        ("peer", server_inputs::peer()),
        ("gateway", server_inputs::gateway()),
        ("config", server_inputs::config()),
        ("connection", server_inputs::connection()),
    ])
}
