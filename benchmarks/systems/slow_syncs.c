/* slow_syncs MICROSECONDS PROGRAM [ARGUMENT ...]: runs a program, and makes each of its syncs take that much longer.
 *
 * A seccomp filter holds the system calls (seccomp_unotify(2), Linux 5.19), because programs in Go would bypass a
 * preloaded library. Other calls run at full speed, and concurrent syncs wait side by side. It needs no privileges.
 * When the program has ended, this prints the number of syncs, and exits with the program's code.
 */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

/* LMDB's second sync is a write of this size to a file with O_DSYNC. A filter can't see a file's flags, and to hold
 * every write would slow all systems. The others do not use that flag. */
#define LMDB_META_BYTES 120
#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define RETURN(action) BPF_STMT(BPF_RET | BPF_K, action)
#define HOLD_IF(value) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, 0, 1), RETURN(SECCOMP_RET_USER_NOTIF)
#define ALLOW_UNLESS(value) BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, 1, 0), RETURN(SECCOMP_RET_ALLOW)

static int held_calls;
static long delay_us;
static _Atomic long syncs;

static void install_filter(void) {
    struct sock_filter steps[] = {
        LOAD(nr),
        HOLD_IF(SYS_fsync),
        HOLD_IF(SYS_fdatasync),
        HOLD_IF(SYS_msync),
        ALLOW_UNLESS(SYS_pwrite64),
        LOAD(args[2]),
        HOLD_IF(LMDB_META_BYTES),
        RETURN(SECCOMP_RET_ALLOW),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    /* Without the second flag, each signal would restart the delay. */
    int flags = SECCOMP_FILTER_FLAG_NEW_LISTENER | SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) err(1, "prctl");
    held_calls = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, flags, &filter);
    if (held_calls < 0) err(1, "needs seccomp, and Linux 5.19 or newer");
}

static bool is_sync(const struct seccomp_notif *call) {
    if (call->data.nr != SYS_pwrite64) return true;
    char path[64];
    snprintf(path, sizeof path, "/proc/%u/fdinfo/%d", call->pid, (int)call->data.args[0]);
    FILE *description = fopen(path, "r");
    if (!description) return false; /* the caller has been killed */
    unsigned flags;
    int found = fscanf(description, "pos: %*d flags: %o", &flags);
    fclose(description);
    return found == 1 && (flags & O_DSYNC);
}

static void *release_later(void *given) {
    struct seccomp_notif *call = given;
    if (is_sync(call)) {
        syncs++;
        usleep(delay_us);
    }
    struct seccomp_notif_resp verdict = {.id = call->id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    if (ioctl(held_calls, SECCOMP_IOCTL_NOTIF_SEND, &verdict) && errno != ENOENT) err(1, "releasing a sync");
    free(call);
    return NULL;
}

static void start_thread(void *(*work)(void *), void *given) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, work, given)) errx(1, "no more threads");
    pthread_detach(thread);
}

static void *receive_calls(void *unused) {
    for (;;) {
        struct seccomp_notif *call = calloc(1, sizeof *call);
        if (ioctl(held_calls, SECCOMP_IOCTL_NOTIF_RECV, call) == 0) {
            start_thread(release_later, call);
            continue;
        }
        if (errno != ENOENT && errno != EINTR) err(1, "waiting for a sync");
        free(call);
    }
    return NULL;
}

int main(int count, char **words) {
    if (count < 3) errx(2, "usage: slow_syncs MICROSECONDS PROGRAM [ARGUMENT ...]");
    delay_us = atol(words[1]);
    install_filter();
    pid_t program = fork();
    if (program < 0) err(1, "fork");
    if (program == 0) {
        execvp(words[2], words + 2);
        err(1, "%s", words[2]);
    }
    signal(SIGTERM, SIG_IGN); /* the whole process group gets it, and the program syncs while it shuts down */
    start_thread(receive_calls, NULL);
    int status;
    if (waitpid(program, &status, 0) < 0) err(1, "waitpid");
    printf("%ld syncs were delayed\n", syncs);
    if (WIFSIGNALED(status)) return 128 + WTERMSIG(status);
    return WEXITSTATUS(status);
}
