//! The program's allocator on Linux: mimalloc for small objects, the system's for all others.
//!
//! With glibc alone, a seventh of the CPU time of metadata operations goes to `malloc` and `free`, mostly for small
//! objects. But the memory limits rest on how glibc treats large ones, such as B-tree blocks and cached data: it does
//! not round them up to a size class, and it reuses a hole for any size.
#![allow(unsafe_code)]

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout, System};

/// Most bytes of a small object.
const SMALL_BYTES_MAX: usize = 512;

#[global_allocator]
static ALLOCATOR: SplitAllocator = SplitAllocator;

struct SplitAllocator;

fn is_small(bytes: usize) -> bool {
    bytes <= SMALL_BYTES_MAX
}

// SAFETY: an object belongs to the allocator that its size names. Callers pass that size with each pointer, and
// `realloc` moves an object whose new size names the other allocator.
unsafe impl GlobalAlloc for SplitAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both have the caller's contract.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc(layout) } else { System.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: both have the caller's contract.
        unsafe { if is_small(layout.size()) { MiMalloc.alloc_zeroed(layout) } else { System.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, object: *mut u8, layout: Layout) {
        // SAFETY: the object goes back to the allocator that made it.
        unsafe {
            if is_small(layout.size()) { MiMalloc.dealloc(object, layout) } else { System.dealloc(object, layout) }
        }
    }

    unsafe fn realloc(&self, object: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that `bytes` makes a valid layout with this alignment. The copy stays within
        // both objects, which are distinct. After a failure the old object is untouched.
        unsafe {
            match (is_small(layout.size()), is_small(bytes)) {
                (true, true) => MiMalloc.realloc(object, layout, bytes),
                (false, false) => System.realloc(object, layout, bytes),
                _ => {
                    let moved = self.alloc(Layout::from_size_align_unchecked(bytes, layout.align()));
                    if !moved.is_null() {
                        moved.copy_from_nonoverlapping(object, layout.size().min(bytes));
                        self.dealloc(object, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_in_mimalloc(bytes: &[u8]) -> bool {
        // SAFETY: it only looks the address up.
        unsafe { mimalloc::sys::mi_any_heap_contains(bytes.as_ptr().cast()) }
    }

    #[test]
    fn an_object_keeps_its_bytes_and_follows_its_size() {
        let mut bytes = vec![0_u8; 1];
        for len in [100, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 70_000, SMALL_BYTES_MAX, 7] {
            bytes.truncate(len);
            bytes.reserve_exact(len - bytes.len());
            bytes.extend((bytes.len()..len).map(|i| (i % 251) as u8));
            bytes.shrink_to_fit();
            assert!(bytes.iter().enumerate().all(|(i, byte)| *byte == (i % 251) as u8), "{len} bytes");
            assert_eq!(is_in_mimalloc(&bytes), len <= SMALL_BYTES_MAX, "{len} bytes");
        }
    }
}
