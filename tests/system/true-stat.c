// A library to preload under qemu-user, which shows a process another start time in its own /proc/PID/stat than other
// processes see. The agent would not recognise its shims. qemu does not replace the file of the main thread.
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

// Native children, such as the emulator itself, cannot load this library.
[[gnu::constructor]] static void hide() { unsetenv("LD_PRELOAD"); }

int open64(const char *path, int flags, ...) {
    char own[64];
    va_list rest;
    // Rust's standard library always passes a mode.
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    snprintf(own, sizeof own, "/proc/%d/stat", getpid());
    if (strcmp(path, own) == 0) {
        snprintf(own, sizeof own, "/proc/self/task/%d/stat", getpid());
        path = own;
    }
    return openat(AT_FDCWD, path, flags, mode);
}
