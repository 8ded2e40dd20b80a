//! Runs tests of this program with a deliberate fault. A fault holds for a whole process, so they run in another one.

/// Activates the fault that [`assert_found`] has chosen, if any.
pub fn mutate() {
    #[cfg(any(feature = "mutants", debug_assertions))]
    if let Ok(name) = std::env::var("QUORATE_MUTANT") {
        quorate_base::mutant::activate(&name).expect("a mutant's name");
    }
}

/// Asserts that, with each fault of a hunt, one of the tests that `filters` select fails.
#[cfg(any(feature = "mutants", debug_assertions))]
pub fn assert_found(hunt: quorate_base::mutant::Hunt, filters: &[&str]) {
    for mutant in quorate_base::Mutant::ALL
        .iter()
        .filter(|mutant| mutant.hunt() == hunt)
    {
        let output = std::process::Command::new(std::env::current_exe().expect("this test"))
            .args(filters)
            .arg("--include-ignored")
            .env("QUORATE_MUTANT", mutant.name())
            .output();
        let said = output.expect("this test can be run").stdout;
        assert!(
            String::from_utf8_lossy(&said).contains("test result: FAILED"),
            "{}",
            mutant.name()
        );
    }
}

/// Runs the body of the calling test in a process of its own, so that the faults which it activates reach no other test.
pub fn alone(body: impl FnOnce()) {
    const ALONE: &str = "QUORATE_TEST_ALONE";
    let thread = std::thread::current();
    let test = thread.name().expect("the thread of a test has its name");
    // With `--test-threads 1`, the main thread runs one test after another.
    if test == "main" || std::env::var_os(ALONE).is_some() {
        return body();
    }
    let output = std::process::Command::new(std::env::current_exe().expect("this test"))
        .args([test, "--exact", "--include-ignored", "--nocapture"])
        .env(ALONE, "1")
        .output()
        .expect("this test can be run");
    let said = String::from_utf8_lossy(&output.stdout);
    println!("{said}{}", String::from_utf8_lossy(&output.stderr));
    assert!(said.contains("ok. 1 passed"), "{test} has failed in its process");
}
