//! Lock striping, for state that all requests of a node change. Threads that use different stripes don't wait for each other.

use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};

const STRIPES: usize = 32;

/// Several values of a type, each with its own lock.
#[derive(Debug)]
pub struct Stripes<T>(Box<[Stripe<T>]>);

/// Aligned, so that no two locks share a cache line.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe<T>(Mutex<T>);

impl<T: Default> Default for Stripes<T> {
    fn default() -> Self {
        Stripes((0..STRIPES).map(|_| Stripe::default()).collect())
    }
}

impl<T> Stripes<T> {
    /// Locks the stripe of a key. Consecutive keys have different ones.
    pub fn of(&self, key: u32) -> MutexGuard<'_, T> {
        self.0[key as usize % STRIPES].0.lock()
    }

    /// Locks the stripe of the calling thread.
    pub fn of_thread(&self) -> MutexGuard<'_, T> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local! {
            static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES;
        }
        self.0[STRIPE.with(|stripe| *stripe)].0.lock()
    }

    /// Locks one stripe after the other.
    pub fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|stripe| stripe.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_stripe_holds_up_no_other_and_all_are_counted() {
        let counts = Stripes::<u32>::default();
        let mut first = counts.of(0);
        *counts.of(1) += 1;
        *first += 2;
        drop(first);
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| *counts.of_thread() += 4);
            }
        });
        assert_eq!(counts.each().map(|count| *count).sum::<u32>(), 15);
    }
}
