//! The system's allocator, which notes the largest request of each thread. It serves every test program that has a fuzz
//! target. Memory that is never touched costs nothing, so only this shows a length that was trusted.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

#[global_allocator]
static ALLOCATOR: Measured = Measured;

thread_local! {
    static LARGEST: Cell<usize> = const { Cell::new(0) };
}

/// Bytes of this thread's largest request since the last call.
pub(crate) fn take_largest() -> usize {
    LARGEST.take()
}

fn note(bytes: usize) {
    LARGEST.set(LARGEST.get().max(bytes));
}

struct Measured;

#[expect(unsafe_code, reason = "an allocator cannot be written without")]
// SAFETY: each call goes to `System` as it came, and `note` neither allocates nor panics.
unsafe impl GlobalAlloc for Measured {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        note(layout.size());
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        note(layout.size());
        // SAFETY: the caller keeps the same contract.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        note(bytes);
        // SAFETY: the block is of `System`, and the caller keeps the same contract.
        unsafe { System.realloc(block, layout, bytes) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block is of `System`, and the caller keeps the same contract.
        unsafe { System.dealloc(block, layout) }
    }
}
