//! The first process of a pod's sandbox. It holds the pod's namespaces until SIGTERM or SIGINT.
//!
//! `build.rs` compiles this file on its own and the library embeds the result, so it cannot use other crates.
#![allow(unsafe_code)]

use std::ffi::c_int;

const SIGINT: c_int = 2;
const SIGTERM: c_int = 15;
/// The number on x86, Arm, RISC-V, POWER and s390.
const SIGCHLD: c_int = 17;
const SIG_IGN: usize = 1;

unsafe extern "C" {
    fn signal(number: c_int, handler: usize) -> usize;
    safe fn pause() -> c_int;
    safe fn _exit(code: c_int) -> !;
}

extern "C" fn stop(_: c_int) {
    _exit(0)
}

fn main() {
    // With SIGCHLD ignored, the kernel reaps the orphans of a pod that shares its process namespace; see wait(2).
    let stop = stop as extern "C" fn(c_int) as usize;
    for (number, handler) in [(SIGINT, stop), (SIGTERM, stop), (SIGCHLD, SIG_IGN)] {
        // SAFETY: the handler is SIG_IGN, or a function that only calls the async-signal-safe `_exit`.
        unsafe { signal(number, handler) };
    }
    loop {
        pause();
    }
}
