//! Runs tests of this program with a deliberate fault. A fault holds for a whole process, so they run in another one.

/// Activates the fault that `QUORATE_MUTANT` names, if any.
pub fn mutate() {
    #[cfg(any(feature = "mutants", debug_assertions))]
    if let Ok(name) = std::env::var("QUORATE_MUTANT") {
        quorate_base::mutant::activate(&name).expect("a mutant's name");
    }
}

/// Whether a panic in this file is the verdict of a test. A crash of the product or of the test itself would not show that a checker sees
/// the fault.
pub fn is_verdict(file: &str, message: &str) -> bool {
    const ACCIDENTS: [&str; 6] = [
        "called `",
        "index out of bounds",
        "range ",
        "attempt to ",
        "no entry found",
        "internal error",
    ];
    let is_of_test = file.starts_with("tests/") || file.contains("test-support/");
    is_of_test && !ACCIDENTS.iter().any(|accident| message.starts_with(accident))
}

/// Asserts that, with each fault of a hunt, one of the tests that `filters` select fails by a [verdict](is_verdict).
#[cfg(any(feature = "mutants", debug_assertions))]
pub fn assert_found(hunt: quorate_base::mutant::Hunt, filters: &[&str]) {
    let all = quorate_base::Mutant::ALL.iter();
    let hunted: Vec<_> = all.filter(|mutant| mutant.hunt() == hunt).collect();
    assert!(!hunted.is_empty(), "no mutant is declared for {hunt:?}");
    for mutant in hunted {
        let output = std::process::Command::new(std::env::current_exe().expect("this test"))
            .args(filters)
            .arg("--include-ignored")
            .env("QUORATE_MUTANT", mutant.name())
            .env_remove("RUST_TEST_NOCAPTURE")
            .output();
        let said = output.expect("this test can be run").stdout;
        let said = String::from_utf8_lossy(&said);
        // Each test has a section of its own. Later panics there follow from the first.
        let mut panics = (said.split(" stdout ----\n"))
            .filter_map(|section| section.split_once(" panicked at ")?.1.split_once('\n'));
        let found = panics.find(|(file, message)| is_verdict(file, message));
        let name = mutant.name();
        assert!(found.is_some(), "no checker has found {name}:\n{said}");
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
