//! Gives low-priority threads an arena of the allocator to themselves.
//!
//! Such a thread can wait long for a CPU while it holds a lock of its arena. Every other thread of that arena would wait
//! too, and Raft's would miss heartbeats. See `thread.arena` in jemalloc(3).

use std::ffi::{CStr, CString, c_uint};
use std::ptr::null_mut;
use std::sync::LazyLock;

/// jemalloc assigns no thread to an arena that was created explicitly.
static ISOLATED: LazyLock<Option<c_uint>> = LazyLock::new(create_arena);

/// The arena returns freed pages at once. A large request frees tens of megabytes, which other arenas cannot reuse.
fn create_arena() -> Option<c_uint> {
    let arena = control::<c_uint>(c"arenas.create", None)?;
    for pages in ["dirty", "muzzy"] {
        control::<isize>(&CString::new(format!("arena.{arena}.{pages}_decay_ms")).ok()?, Some(0));
    }
    Some(arena)
}

/// Reads a setting of an integer type, and replaces it if `new` is given. `None` if jemalloc rejects that.
fn control<T: Default + Copy>(name: &CStr, mut new: Option<T>) -> Option<T> {
    let (mut old, mut size) = (T::default(), size_of::<T>());
    let (new, new_size) = new.as_mut().map_or((null_mut(), 0), |new| (std::ptr::from_mut(new), size));
    #[expect(unsafe_code, reason = "jemalloc has no safe interface to arenas")]
    // SAFETY: each pointer is null or valid for the size that is passed with it.
    let status = unsafe {
        tikv_jemalloc_sys::mallctl(name.as_ptr(), (&raw mut old).cast(), &raw mut size, new.cast(), new_size)
    };
    (status == 0).then_some(old)
}

/// Moves the calling thread to that arena. After a failure, the thread keeps the arena that it has.
pub(crate) fn isolate_thread() {
    if let Some(arena) = *ISOLATED {
        control(c"thread.arena", Some(arena));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arena_of_new_thread(prepare: fn()) -> c_uint {
        let thread = std::thread::spawn(move || {
            prepare();
            control(c"thread.arena", None).unwrap()
        });
        thread.join().unwrap()
    }

    #[test]
    fn only_isolated_threads_share_their_arena() {
        let isolated = arena_of_new_thread(isolate_thread);
        assert_eq!(arena_of_new_thread(isolate_thread), isolated);
        assert!((0..8).all(|_| arena_of_new_thread(|| ()) != isolated));
        assert_eq!(control::<isize>(&CString::new(format!("arena.{isolated}.dirty_decay_ms")).unwrap(), None), Some(0));
    }
}
