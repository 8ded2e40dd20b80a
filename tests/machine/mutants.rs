//! Runs tests of this program with a deliberate fault. A fault holds for a whole process, so they run in another one.

/// Activates the fault that [`assert_found`] has chosen, if any.
pub fn mutate() {
    #[cfg(any(feature = "mutants", debug_assertions))]
    if let Ok(name) = std::env::var("QUORATE_MUTANT") {
        quorate::base::mutant::activate(&name).expect("a mutant's name");
    }
}

/// Asserts that, with each fault of a hunt, exactly one of the tests that `filters` select fails.
#[cfg(any(feature = "mutants", debug_assertions))]
pub fn assert_found(hunt: quorate::base::mutant::Hunt, filters: &[&str]) {
    for mutant in quorate::base::Mutant::ALL
        .iter()
        .filter(|mutant| mutant.hunt() == hunt)
    {
        let output = std::process::Command::new(std::env::current_exe().expect("this test"))
            .args(filters)
            .env("QUORATE_MUTANT", mutant.name())
            .output();
        let said = output.expect("this test can be run").stdout;
        assert!(
            String::from_utf8_lossy(&said).contains(" passed; 1 failed"),
            "{}",
            mutant.name()
        );
    }
}
