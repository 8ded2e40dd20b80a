//! A result that viewers share, so that many of them cause no more work than one.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

/// For how long a result is used again.
const FRESH: Duration = Duration::from_millis(500);

pub(super) struct Recent<T>(Mutex<Option<(Instant, T)>>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Recent(Mutex::new(None))
    }
}

impl<T: Clone> Recent<T> {
    /// A fresh result, that of the work under way, or else that of `work`.
    pub(super) async fn get(&self, work: impl Future<Output = T>) -> T {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some((at, result)) if asked < *at + FRESH => result.clone(),
            _ => {
                let result = work.await;
                *last = Some((Instant::now(), result.clone()));
                result
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn viewers_share_a_result_while_it_is_fresh() {
        let recent = Recent::default();
        let ask = |number: u32| {
            recent.get(async move {
                tokio::time::sleep(4 * FRESH).await;
                number
            })
        };
        assert_eq!(tokio::join!(biased; ask(1), ask(2)), (1, 1));
        assert_eq!(ask(3).await, 1);
        tokio::time::advance(FRESH).await;
        assert_eq!(ask(4).await, 4);
    }
}
