//! The calls of a client: each is set up with its options, and begins with `.await`.

pub(crate) mod atomic;
mod batch;
mod builds;
pub(crate) mod changes;
pub(crate) mod count;
pub(crate) mod edit;
pub(crate) mod emptying;
pub(crate) mod find;
pub(crate) mod get;
pub(crate) mod list;
pub(crate) mod many;
pub(crate) mod request;
pub(crate) mod scope;
pub(crate) mod touch;
pub(crate) mod update;
pub(crate) mod write;

use std::pin::Pin;

use crate::Error;

/// A call under way.
pub(crate) type Running<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// Implements `IntoFuture` for a call through its `run` method.
macro_rules! awaited {
    ([$($generics:tt)*] $call:ty => $life:lifetime $output:ty) => {
        impl<$($generics)*> std::future::IntoFuture for $call {
            type Output = Result<$output, crate::Error>;
            type IntoFuture = crate::calls::Running<$life, $output>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.run())
            }
        }

        impl<$($generics)*> std::fmt::Debug for $call {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($call))
            }
        }
    };
}

pub(crate) use awaited;
