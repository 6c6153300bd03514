//! Enforces the panic policy of [`fusefs_types::panics`]. Otherwise a process would go on without the task or thread
//! that has died, and look healthy.

use fusefs_types::panics::is_contained;

/// What Rust exits with when the main thread panics.
const PANICKED: i32 = 101;

/// From now on, a panic that is not contained ends the process. To its peers and its disk that is like a kill.
pub fn end_the_process() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if !is_contained() {
            std::process::exit(PANICKED);
        }
    }));
}
