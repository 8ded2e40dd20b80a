//! Draws tiny values for the bounds of `src/base/bounds.rs`, and finds those that a series of runs has not reached (P26).
//!
//! `QUORATE_SIM_BOUNDS="PARKED_MAX=1 PUSHES_MAX=2"` replaces what a seed draws. Leave out one after another to find the bound that makes a
//! run fail.

use quorate_base::bounds::{ALL, Bound};

use crate::rng::Rng;

/// Whether this build has tiny values, and notes which bounds are reached.
pub const ARE_ADJUSTABLE: bool = cfg!(any(feature = "mutants", debug_assertions));

/// Bounds with their tiny values.
pub type Tiny = Vec<(&'static Bound, usize)>;

/// The bounds that simulations draw, and have to reach.
fn drawable() -> impl Iterator<Item = &'static Bound> {
    ALL.iter().copied().filter(|_| ARE_ADJUSTABLE)
}

/// Draws tiny values for half of the `allowed` bounds. If all were tiny, the narrowest queue would keep the others from filling. The runs
/// `2n` and `2n + 1` get opposite halves, so that a short series has each bound in half of its runs.
pub fn draw(run: u64, allowed: impl Fn(&Bound) -> bool) -> Tiny {
    if let Ok(text) = std::env::var("QUORATE_SIM_BOUNDS") {
        return text.split_whitespace().map(parse).collect();
    }
    // Each bound has random numbers of its own, so that a new one doesn't change what the seeds draw for the others.
    let rng = |bound: &Bound, seed| {
        Rng::new(
            bound
                .name
                .bytes()
                .fold(seed, |seed, byte| Rng::new(seed ^ u64::from(byte)).next()),
        )
    };
    let is_chosen = |bound: &&Bound| allowed(bound) && rng(bound, run / 2).below(2) == run % 2;
    let chosen: Vec<&Bound> = drawable().filter(is_chosen).collect();
    let needed = chosen.iter().flat_map(|bound| bound.with).chain(&chosen);
    let names: Vec<&str> = needed.map(|bound| bound.name).collect();
    let with_value = |bound: &'static Bound| {
        let above_least = rng(bound, !run).index(bound.tiny.end() - bound.tiny.start() + 1);
        (bound, bound.tiny.start() + above_least)
    };
    drawable()
        .filter(|bound| names.contains(&bound.name))
        .map(with_value)
        .collect()
}

fn parse(word: &str) -> (&'static Bound, usize) {
    let (name, value) = word
        .split_once('=')
        .expect("QUORATE_SIM_BOUNDS has words such as PARKED_MAX=1");
    let bound = ALL.iter().find(|bound| bound.name == name);
    (
        bound.unwrap_or_else(|| panic!("QUORATE_SIM_BOUNDS: src/base/bounds.rs declares no {name}")),
        value
            .parse()
            .unwrap_or_else(|_| panic!("QUORATE_SIM_BOUNDS: {name} must be a number, not '{value}'")),
    )
}

/// In the form of `QUORATE_SIM_BOUNDS`.
pub fn describe(tiny: &Tiny) -> String {
    let words: Vec<String> = tiny
        .iter()
        .map(|(bound, value)| format!("{}={value}", bound.name))
        .collect();
    words.join(" ")
}

/// Runs `body` with these values in this thread. Also returns the names of the bounds that it has reached.
#[cfg(any(feature = "mutants", debug_assertions))]
pub fn with<T>(tiny: &Tiny, body: impl FnOnce() -> T) -> (T, Vec<&'static str>) {
    use quorate_base::bounds::reset;
    /// The thread's next run gets normal values, also after a panic.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            reset();
        }
    }
    reset();
    let _reset = Reset;
    for (bound, value) in tiny {
        bound.set(*value);
    }
    let result = body();
    let reached = ALL.iter().filter(|bound| bound.was_reached());
    (result, reached.map(|bound| bound.name).collect())
}

/// This build has only the normal values.
#[cfg(not(any(feature = "mutants", debug_assertions)))]
pub fn with<T>(_tiny: &Tiny, body: impl FnOnce() -> T) -> (T, Vec<&'static str>) {
    (body(), Vec::new())
}

/// The names of the `wanted` bounds that were not reached.
pub fn unreached(wanted: impl Fn(&Bound) -> bool, was_reached: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let wanted = drawable().filter(|bound| wanted(bound));
    wanted
        .map(|bound| bound.name)
        .filter(|name| !was_reached(name))
        .collect()
}

pub fn is_tiny(bound: &Bound) -> bool {
    bound.get() < bound.normal()
}
