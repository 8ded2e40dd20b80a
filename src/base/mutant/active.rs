//! The one fault that is active in this process.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::Mutant;

/// Index of the active fault in [`Mutant::ALL`], plus 1; 0 for none.
static ACTIVE: AtomicUsize = AtomicUsize::new(0);

/// True if this fault is active.
#[must_use]
pub fn is(mutant: Mutant) -> bool {
    ACTIVE.load(Ordering::Relaxed) == mutant as usize + 1
}

/// Activates one fault in this process, instead of any other.
///
/// # Errors
/// No fault has this name.
pub fn activate(name: &str) -> Result<Mutant, String> {
    let found = Mutant::ALL.iter().find(|mutant| mutant.name() == name);
    let mutant = *found.ok_or_else(|| format!("no mutant is called '{name}'"))?;
    ACTIVE.store(mutant as usize + 1, Ordering::Relaxed);
    Ok(mutant)
}

/// Deactivates the active fault.
pub fn deactivate() {
    ACTIVE.store(0, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_in_kebab_case() {
        let names: BTreeSet<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        let kebab = |name: &str| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'-');
        assert!(names.iter().all(|name| kebab(name)));
        assert!(activate("no-such-fault").is_err());
    }
}
