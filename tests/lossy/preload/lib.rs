//! An `LD_PRELOAD` library that intercepts C file functions. Calls that change or sync the watched
//! tree are recorded by `lossy` first. All others pass through.
//!
//! Only the functions that Rust's standard library uses are intercepted. A change made another way
//! would always survive a cut. That would weaken the tests, and those that require a loss would
//! fail.
#![expect(unsafe_code, reason = "this library replaces C functions")]

mod door;

use std::{
    ffi::{CStr, OsStr, c_char, c_int, c_void},
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use libc::{AT_FDCWD, mode_t, off64_t, size_t, ssize_t};

use crate::door::{answer, dir_of_watched, kernel, tree, watched_file};

/// A path argument.
///
/// # Safety
/// It must be a C string.
unsafe fn path_of<'a>(path: *const c_char) -> &'a Path {
    // SAFETY: the caller of the C function handed in a C string.
    let path = unsafe { CStr::from_ptr(path) };
    Path::new(OsStr::from_bytes(path.to_bytes()))
}

/// Resolves `path` and counts the change, if the path is in the watched tree.
fn watched(path: &Path) -> Option<PathBuf> {
    let location = tree()?.watched(path)?;
    door::count();
    Some(location)
}

/// `open(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    let call = || kernel!(libc::SYS_openat, AT_FDCWD, path, flags, mode);
    if flags & (libc::O_CREAT | libc::O_TRUNC) == 0 {
        return answer(call());
    }
    // SAFETY: the caller passes a C string.
    let name = unsafe { path_of(path) };
    let (Some(tree), Some(location)) = (tree(), watched(name)) else { return answer(call()) };
    let truncated = std::fs::File::open(&location).ok().filter(|_| flags & libc::O_TRUNC != 0);
    answer(match truncated {
        Some(file) => tree.set_len(&file, 0, call),
        None => tree.create(&location, call),
    })
}

/// `open(2)`, by its other name.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn open(path: *const c_char, flags: c_int, mut rest: ...) -> c_int {
    let has_mode = flags & libc::O_CREAT != 0 || flags & libc::O_TMPFILE == libc::O_TMPFILE;
    // SAFETY: with these flags, the caller passes a mode.
    let mode = if has_mode { unsafe { rest.next_arg::<mode_t>() } } else { 0 };
    // SAFETY: the contract is the same.
    unsafe { open64(path, flags, mode) }
}

/// `write(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, count: size_t) -> ssize_t {
    let call = || kernel!(libc::SYS_write, fd, bytes, count);
    answer(match (tree(), watched_file(fd)) {
        (Some(tree), Some(file)) => tree.write(&file, door::position(fd), door::len(count), call),
        _ => call(),
    })
}

/// `writev(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn writev(fd: c_int, parts: *const libc::iovec, count: c_int) -> ssize_t {
    let call = || kernel!(libc::SYS_writev, fd, parts, count);
    let (Some(tree), Some(file)) = (tree(), watched_file(fd)) else { return answer(call()) };
    let parts_len = usize::try_from(count).unwrap_or_default();
    // SAFETY: the caller passes `count` valid parts.
    let listed = unsafe { std::slice::from_raw_parts(parts, parts_len) };
    let bytes = listed.iter().map(|part| door::len(part.iov_len)).sum();
    answer(tree.write(&file, door::position(fd), bytes, call))
}

/// `pwrite(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn pwrite64(
    fd: c_int,
    bytes: *const c_void,
    count: size_t,
    offset: off64_t,
) -> ssize_t {
    let call = || kernel!(libc::SYS_pwrite64, fd, bytes, count, offset);
    answer(match (tree(), watched_file(fd)) {
        (Some(tree), Some(file)) => {
            tree.write(&file, u64::try_from(offset).ok(), door::len(count), call)
        }
        _ => call(),
    })
}

/// `ftruncate(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ftruncate64(fd: c_int, bytes: off64_t) -> c_int {
    let call = || kernel!(libc::SYS_ftruncate, fd, bytes);
    answer(match (tree(), watched_file(fd), u64::try_from(bytes)) {
        (Some(tree), Some(file), Ok(bytes)) => tree.set_len(&file, bytes, call),
        _ => call(),
    })
}

/// In the watched tree, a sync only updates the undo log and sleeps briefly. The page cache counts
/// as the disk until a cut, so tests do not compete for real syncs.
fn sync(fd: c_int, call: impl FnOnce() -> io::Result<i64>) -> c_int {
    door::delay_if_slow();
    let Some(tree) = tree() else { return answer(call()) };
    if let Some(dir) = dir_of_watched(fd) {
        return answer(tree.sync_dir(&dir, door::sync_takes_its_time));
    }
    answer(match watched_file(fd) {
        Some(file) => tree.sync_file(&file, door::sync_takes_its_time),
        None => call(),
    })
}

/// `fsync(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    sync(fd, || kernel!(libc::SYS_fsync, fd))
}

/// `fdatasync(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(fd, || kernel!(libc::SYS_fdatasync, fd))
}

/// `rename(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    let call = || kernel!(libc::SYS_renameat, AT_FDCWD, from, AT_FDCWD, to);
    // SAFETY: the caller passes a C string.
    let old = watched(unsafe { path_of(from) });
    // SAFETY: the caller passes a C string.
    let new = watched(unsafe { path_of(to) });
    answer(match (tree(), old, new) {
        (Some(tree), Some(old), Some(new)) => tree.rename(&old, &new, call),
        (_, None, None) => call(),
        _ => unreachable!("a rename over the edge of the watched tree is not modelled"),
    })
}

/// `unlink(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    let call = || kernel!(libc::SYS_unlinkat, AT_FDCWD, path, 0);
    // SAFETY: the caller passes a C string.
    let location = watched(unsafe { path_of(path) });
    answer(match (tree(), location) {
        (Some(tree), Some(location)) => tree.remove(&location, call),
        _ => call(),
    })
}

/// `mkdir(2)`.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
    let call = || kernel!(libc::SYS_mkdirat, AT_FDCWD, path, mode);
    // SAFETY: the caller passes a C string.
    let location = watched(unsafe { path_of(path) });
    answer(match (tree(), location) {
        (Some(tree), Some(location)) => tree.make_dir(&location, call),
        _ => call(),
    })
}

/// `clock_gettime(2)`, with the configured offset applied to the wall clock.
///
/// # Safety
/// As in C.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let done = kernel!(libc::SYS_clock_gettime, clock, time);
    if done.is_ok() && clock == libc::CLOCK_REALTIME {
        // SAFETY: the kernel has just written there.
        let time = unsafe { &mut *time };
        time.tv_sec += door::clock_ahead();
    }
    answer(done)
}
