/* Runs a program, and delays its fsyncs as delays.h says: slow_syncs PROGRAM ARGUMENT...
 *
 * Programs in Go, such as etcd, don't call the C library, so LD_PRELOAD can't slow them. Here the kernel asks a helper
 * process before each fsync. That needs Linux 5.5, and no root. The program keeps this process's id. */
#define _GNU_SOURCE
#include <err.h>
#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <pthread.h>
#include <signal.h>
#include <stddef.h>
#include <sys/ioctl.h>
#include <sys/prctl.h>
#include <sys/syscall.h>

#include "../../scripts/chaos/delays.h"

static int syncs;

static int intercept_syncs(void) {
    struct sock_filter filter[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fdatasync, 1, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_fsync, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    struct sock_fprog program = {.len = sizeof filter / sizeof *filter, .filter = filter};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0) return -1;
    return syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &program);
}

static void *release_later(void *id) {
    delay(SYNC);
    struct seccomp_notif_resp response = {.id = (uintptr_t)id, .flags = SECCOMP_USER_NOTIF_FLAG_CONTINUE};
    /* This fails if a signal has interrupted the fsync. The kernel then asks again. */
    ioctl(syncs, SECCOMP_IOCTL_NOTIF_SEND, &response);
    return NULL;
}

static void serve(void) {
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    for (;;) {
        struct seccomp_notif request = {0};
        if (ioctl(syncs, SECCOMP_IOCTL_NOTIF_RECV, &request) != 0) {
            if (errno == EINTR || errno == ENOENT) continue;
            err(1, "can't wait for fsyncs");
        }
        pthread_t thread;
        if (pthread_create(&thread, NULL, release_later, (void *)(uintptr_t)request.id) != 0) errx(1, "can't start a thread");
        pthread_detach(thread);
    }
}

int main(int count, char **words) {
    if (count < 2) errx(2, "name a program");
    syncs = intercept_syncs();
    if (syncs < 0) err(1, "this system can't intercept fsyncs");
    pid_t helper = fork();
    if (helper < 0) err(1, "can't start the helper");
    if (helper == 0) serve();
    execvp(words[1], words + 1);
    err(1, "can't run %s", words[1]);
}
