//! The type of a bound, and the macro that declares them.

use std::fmt;
use std::ops::RangeInclusive;

/// The bound of a table, queue or counter.
#[derive(Debug)]
pub struct Bound {
    /// Its position in [`ALL`](super::ALL).
    pub(super) index: usize,
    pub(super) normal: usize,
    /// The name of its constant.
    pub name: &'static str,
    /// The values that simulations draw. Each promise must hold with each of them.
    pub tiny: RangeInclusive<usize>,
    /// Bounds that have to be tiny whenever this one is, because the code relies on a relation between them.
    pub with: &'static [&'static Bound],
    pub reached_by: ReachedBy,
}

/// The test that fails if it doesn't reach a bound.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReachedBy {
    /// The series of swarm runs in `tests/sim`.
    Swarm,
    /// The test with this name. `tests/architecture` checks that it exists, and calls [`Bound::assert_reached`].
    Test(&'static str),
}

impl Bound {
    /// The value outside of simulations.
    #[must_use]
    pub const fn normal(&self) -> usize {
        self.normal
    }

    /// The current value. Code that enforces the bound with it calls [`Bound::note_reached`].
    #[must_use]
    #[inline]
    pub fn get(&self) -> usize {
        self.tiny_value().unwrap_or(self.normal)
    }

    /// The same, for times and sizes.
    #[must_use]
    #[inline]
    pub fn get_u64(&self) -> u64 {
        self.get() as u64
    }

    /// Whether `used` leaves no room for more. Notes it if so.
    #[must_use]
    #[inline]
    pub fn is_reached(&self, used: usize) -> bool {
        self.note_if(used >= self.get())
    }

    /// Whether `used` is more than the bound allows. Notes it if so.
    #[must_use]
    #[inline]
    pub fn is_exceeded(&self, used: usize) -> bool {
        self.note_if(used > self.get())
    }

    /// Notes that the bound is reached if `is_reached`, and returns that.
    #[inline]
    pub fn note_if(&self, is_reached: bool) -> bool {
        if is_reached {
            self.note_reached();
        }
        is_reached
    }
}

/// The current value, for error messages.
impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}

#[cfg(not(any(feature = "mutants", debug_assertions)))]
impl Bound {
    /// For the test that [`ReachedBy::Test`] names. This build has no notes to check.
    pub const fn assert_reached(&self) {}

    /// Notes that the bound has taken effect: something was refused, dropped or had to wait.
    #[inline]
    pub const fn note_reached(&self) {}

    #[inline]
    const fn tiny_value(&self) -> Option<usize> {
        // Only builds with tiny values look a bound up.
        let _ = self.index;
        None
    }
}

macro_rules! bounds {
    ($(
        $(#[doc = $what:literal])+
        $name:ident = $normal:expr, tiny $tiny:expr, $(with [$($with:ident),+],)? by $by:ident $(($test:literal))?;
    )*) => {
        #[allow(non_camel_case_types, clippy::upper_case_acronyms, reason = "the names of the constants")]
        enum Index {
            $($name,)*
        }

        $(
            $(#[doc = $what])+
            pub const $name: Bound = Bound {
                index: Index::$name as usize,
                normal: $normal,
                name: stringify!($name),
                tiny: $tiny,
                with: &[$($(&$with),+)?],
                reached_by: ReachedBy::$by $(($test))?,
            };
        )*

        /// All bounds.
        pub const ALL: &[&Bound] = &[$(&$name,)*];
    };
}

pub(super) use bounds;
