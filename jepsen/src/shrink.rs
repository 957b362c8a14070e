//! Reduces a list of faults to those that a violation needs.

use anyhow::Result;

/// Tries once to remove each fault, and keeps the removal if `fails` stays true for the rest. It
/// starts with the last faults, which may have come after the violation. `fails` also receives the
/// fault that is left out.
///
/// # Errors
/// The first error of `fails`.
pub fn remove_unneeded<F: Clone>(
    mut faults: Vec<F>,
    mut fails: impl FnMut(&[F], &F) -> Result<bool>,
) -> Result<Vec<F>> {
    for index in (0..faults.len()).rev() {
        let mut fewer = faults.clone();
        let left_out = fewer.remove(index);
        if fails(&fewer, &left_out)? {
            faults = fewer;
        }
    }
    Ok(faults)
}
