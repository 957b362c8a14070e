//! Seeds of randomized tests.

/// Draws a seed and prints it. The test runner shows the line if the test fails.
#[expect(clippy::print_stderr, reason = "the seed belongs to the output of the test")]
pub fn random_seed() -> u64 {
    let seed = rand::random();
    eprintln!("seed {seed}");
    seed
}
