/* old-kernel PROGRAM ARGUMENT...: runs a program as root on x86-64, and makes every system call that is newer than
 * Linux 3.10 fail with ENOSYS. Newer flags of older calls still work. */
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

int main(int count, char **arguments) {
    /* Calls are numbered in the order of their addition, and finit_module is the last one in Linux 3.10. */
    struct sock_filter rules[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JGT | BPF_K, SYS_finit_module, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | ENOSYS),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof rules / sizeof *rules, rules};
    char byte;
    if (count < 2) {
        fputs("usage: old-kernel PROGRAM ARGUMENT...\n", stderr);
        return 2;
    }
    if (prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter) != 0 || syscall(SYS_getrandom, &byte, 1, 0) != -1) {
        perror("old-kernel: cannot install the filter");
        return 1;
    }
    execvp(arguments[1], arguments + 1);
    perror(arguments[1]);
    return 1;
}
