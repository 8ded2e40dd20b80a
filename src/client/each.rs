//! A stream whose items are the results of repeated calls of a method.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use quorate_host::BoxFuture;

/// A call that returns its result together with the object that it was made on.
type Call<S, T> = BoxFuture<'static, (S, T)>;

struct Each<S: 'static, T: 'static> {
    call: fn(S) -> Call<S, T>,
    under_way: Call<S, T>,
}

/// Calls `call` again for each item. The stream never ends.
pub(super) fn each<S: 'static, T: 'static>(
    source: S,
    call: fn(S) -> Call<S, T>,
) -> impl Stream<Item = T> + Send + Unpin {
    Each {
        call,
        under_way: call(source),
    }
}

impl<S: 'static, T: 'static> Stream for Each<S, T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        let (source, item) = ready!(self.under_way.as_mut().poll(cx));
        self.under_way = (self.call)(source);
        Poll::Ready(Some(item))
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;

    use super::*;

    #[tokio::test]
    async fn each_item_is_that_of_the_next_call() {
        let mut counts = pin!(each(0, |count: u32| Box::pin(async move { (count + 1, count) })));
        for expected in 0..3 {
            assert_eq!(poll_fn(|cx| counts.as_mut().poll_next(cx)).await, Some(expected));
        }
    }
}
