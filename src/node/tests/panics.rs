//! Makes a panic in a node's background task fail the test. Tokio would only end that task.

use std::cell::Cell;
use std::sync::Once;

use super::world::World;

thread_local! {
    /// All tasks of a test run on its thread.
    static PANICS: Cell<usize> = const { Cell::new(0) };
}

/// Panics when it is dropped, if this thread has panicked since its creation.
pub(super) struct PanicWatch {
    before: usize,
}

impl PanicWatch {
    pub(super) fn begin() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            let print = std::panic::take_hook();
            std::panic::set_hook(Box::new(move |panic| {
                PANICS.set(PANICS.get() + 1);
                print(panic);
            }));
        });
        Self { before: PANICS.get() }
    }
}

impl Drop for PanicWatch {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            assert_eq!(PANICS.get(), self.before, "a background task has panicked");
        }
    }
}

#[tokio::test(start_paused = true)]
#[should_panic = "a background task has panicked"]
async fn a_panic_in_a_background_task_fails_the_test() {
    let world = World::new(1).started().await;
    drop(world.member(1).node.runtime.tasks.spawn(async { panic!("planted") }).await);
}
