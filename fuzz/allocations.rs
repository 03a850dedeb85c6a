//! A global allocator that records each thread's largest request. It is linked into every test
//! binary that has a fuzz target. Untouched memory costs nothing, so this is the only way to catch
//! a parser that trusts a length field.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

#[global_allocator]
static ALLOCATOR: Measured = Measured;

thread_local! {
    static LARGEST: Cell<usize> = const { Cell::new(0) };
}

/// Returns the size of this thread's largest allocation since the last call.
pub(crate) fn take_largest() -> usize {
    LARGEST.take()
}

fn note(bytes: usize) {
    LARGEST.set(LARGEST.get().max(bytes));
}

struct Measured;

#[expect(unsafe_code, reason = "an allocator cannot be written without")]
// SAFETY: every call is forwarded to `System` unchanged, and `note` neither allocates nor panics.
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
        // SAFETY: the block came from `System`, and the caller keeps the same contract.
        unsafe { System.realloc(block, layout, bytes) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from `System`, and the caller keeps the same contract.
        unsafe { System.dealloc(block, layout) }
    }
}
