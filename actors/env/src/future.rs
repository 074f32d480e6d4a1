//! Futures with erased types, as [`boxed`](crate::boxed) returns them.

use std::pin::Pin;

/// A future whose type tells nothing about its body.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Boxes a future. A coercion in the caller would cost the compiler one more proof of `Send` (rust-lang/rust#162387).
pub fn erase<'a, T>(future: impl Future<Output = T> + Send + 'a) -> BoxFuture<'a, T> {
    Box::pin(future)
}

#[cfg(test)]
mod tests {
    use std::{
        sync::Arc,
        task::{Context, Poll, Waker},
    };

    use crate::boxed;

    struct Holder {
        _permit: Arc<()>,
    }

    #[boxed]
    impl Holder {
        async fn count(self, _: Arc<()>, _unused: Arc<()>, (_, permit): (Arc<()>, &Arc<()>)) -> usize {
            Arc::strong_count(permit)
        }
    }

    #[test]
    fn unused_arguments_live_until_the_future_ends() {
        let permit = Arc::new(());
        let holder = Holder { _permit: permit.clone() };
        let mut future = holder.count(permit.clone(), permit.clone(), (permit.clone(), &permit));
        assert_eq!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(5));
        assert_eq!(Arc::strong_count(&permit), 1);
    }
}
