//! Runs libFuzzer from inside a unit test, so that a target can use private items, fixtures and
//! dev-dependencies.
#![expect(unsafe_code, reason = "libFuzzer's entry for a program with a main of its own is in C")]

use std::{
    ffi::{CString, OsStr, c_char, c_int},
    ptr,
    sync::{Once, OnceLock},
};

use nix::sys::signal::{SigSet, Signal};

use crate::Target;

static TARGET: OnceLock<Target> = OnceLock::new();

type Callback = unsafe extern "C" fn(*const u8, usize) -> c_int;

unsafe extern "C" {
    fn LLVMFuzzerRunDriver(
        count: *mut c_int,
        words: *mut *mut *mut c_char,
        test: Callback,
    ) -> c_int;
    /// Calls the body of `fuzz_target!`, and aborts if that panics.
    fn LLVMFuzzerTestOneInput(input: *const u8, bytes: usize) -> c_int;
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    receive_alarms();
    crate::call(*TARGET.get().expect("set before libFuzzer starts"), input);
});

/// Runs libFuzzer with the given arguments, one per line. libFuzzer exits the process.
pub(crate) fn run(target: Target, arguments: &OsStr) {
    TARGET.set(target).expect("one target a process");
    let lines = arguments.as_encoded_bytes().split(|byte| *byte == b'\n');
    let word = |line: &[u8]| CString::new(line).expect("a variable holds no zero").into_raw();
    let mut words: Vec<*mut c_char> = [&b"fuzz"[..]].into_iter().chain(lines).map(word).collect();
    let mut count = c_int::try_from(words.len()).expect("the arguments are few");
    words.push(ptr::null_mut());
    let mut first = words.as_mut_ptr();
    // SAFETY: `first` points to `count` C strings and a null pointer, which all outlive the call.
    let status =
        unsafe { LLVMFuzzerRunDriver(&raw mut count, &raw mut first, LLVMFuzzerTestOneInput) };
    assert_eq!(status, 0, "libFuzzer failed");
}

/// Unblocks SIGALRM on this thread, which libFuzzer needs to detect hangs. `fuzz/run` blocks it for
/// all threads, and the others have started by the first input.
fn receive_alarms() {
    static UNBLOCKED: Once = Once::new();
    UNBLOCKED.call_once(|| {
        SigSet::from(Signal::SIGALRM).thread_unblock().expect("a valid signal can be unblocked");
    });
}
