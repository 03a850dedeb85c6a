//! Configures the C library's allocator for low memory use.

/// Makes all threads share one malloc arena. By default glibc creates up to eight per core, and
/// memory freed in one cannot serve another. With a thousand clients, that was a quarter of the
/// member's memory (docs/performance.md).
///
/// Must be called before any other thread starts. Does nothing without glibc.
pub fn share_one_arena() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    set_one_arena();
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "mallopt has no safe wrapper")]
fn set_one_arena() {
    // SAFETY: mallopt only sets a number in the allocator, and no other thread runs yet.
    let accepted = unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    debug_assert_eq!(accepted, 1, "M_ARENA_MAX is known to every glibc since 2.10");
}
