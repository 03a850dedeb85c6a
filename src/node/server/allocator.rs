//! Configures the C library's allocator for low memory use.

/// Makes all threads share one malloc arena. By default glibc creates up to eight per core, and
/// memory freed in one cannot serve another. With a thousand clients, that was a quarter of the
/// member's memory (docs/internals/tuning.md).
///
/// Must be called before any other thread starts. Does nothing without glibc.
pub fn share_one_arena() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    set(libc::M_ARENA_MAX, 1);
}

/// Makes `free` return blocks of 1 MiB or more to the system. By default glibc raises that limit to
/// the largest block freed so far, up to 32 MiB, and then keeps such blocks in its heap.
///
/// Must be called before any other thread starts. Does nothing without glibc.
pub fn release_large_blocks() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    set(libc::M_MMAP_THRESHOLD, 1 << 20);
}

/// Returns the heap's free pages to the system. By default glibc returns only those at its end.
/// Other threads cannot allocate meanwhile. Does nothing without glibc.
pub(crate) fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[expect(unsafe_code, reason = "malloc_trim has no safe wrapper")]
    // SAFETY: malloc_trim takes the allocator's locks, and touches only free memory.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "mallopt has no safe wrapper")]
fn set(parameter: libc::c_int, value: libc::c_int) {
    // SAFETY: mallopt only sets a number in the allocator, and no other thread runs yet.
    let accepted = unsafe { libc::mallopt(parameter, value) };
    debug_assert_eq!(accepted, 1, "every glibc since 2.10 knows parameter {parameter}");
}
