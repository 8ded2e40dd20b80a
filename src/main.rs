//! Entry point of the `quorate` program: sets the allocator and runs the command line in [`cli`].

mod cli;

/// Chosen over the system's allocator by measurement. Its time goes mostly to cache misses: with a job queue's scripts, tcmalloc,
/// jemalloc and mimalloc 2 were no faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    // Enables the failpoints that the FAILPOINTS variable names.
    let _failpoints = has_failpoints().then(fail::FailScenario::setup);
    cli::main()
}

fn has_failpoints() -> bool {
    quorate::base::failpoint::ALLOWED && fail::has_failpoints()
}
