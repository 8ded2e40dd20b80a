//! The macro that turns the list of faults into [`Mutant`](super::Mutant) and its methods.
//!
//! A fault stands at the edge of a function, so that it doesn't obscure the correct code. It is an early return, or it overrides a small
//! predicate:
//!
//! ```text
//!  fn is_past(&self, deadline: Millis) -> bool {
//!      !mutant::is(Mutant::LatePrepareAccepted) && self.time > deadline
//!  }
//! ```
//!
//! Its [`Hunt`](super::Hunt) names the tests that have to find it.

macro_rules! mutants {
    ($($(#[doc = $what:literal])+ $variant:ident $name:literal $promise:literal $hunt:ident;)*) => {
        /// A deliberate fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[doc = $what])+ $variant,)*
        }

        #[cfg(any(feature = "mutants", debug_assertions))]
        impl Mutant {
            /// All faults.
            pub const ALL: &[Mutant] = &[$(Mutant::$variant,)*];

            /// The name in kebab-case, as [`activate`] expects it.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Mutant::$variant => $name,)*
                }
            }

            /// The promise that it breaks first (see the module).
            #[must_use]
            pub fn promise(self) -> &'static str {
                match self {
                    $(Mutant::$variant => $promise,)*
                }
            }

            /// What it does, in one sentence.
            #[must_use]
            pub fn what(self) -> &'static str {
                match self {
                    $(Mutant::$variant => concat!($($what,)+).trim_ascii(),)*
                }
            }

            #[must_use]
            pub fn hunt(self) -> Hunt {
                match self {
                    $(Mutant::$variant => Hunt::$hunt,)*
                }
            }
        }
    };
}

pub(super) use mutants;
