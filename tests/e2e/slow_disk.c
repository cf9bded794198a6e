/* A slow disk: while the file that SLOW_WHILE names is there, each fsync takes half a second. Loaded into a process by
 * LD_PRELOAD. */
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

static int synced(long call, int fd) {
    const char *file = getenv("SLOW_WHILE");
    if (file && access(file, F_OK) == 0) usleep(500 * 1000);
    return syscall(call, fd);
}

int fsync(int fd) { return synced(SYS_fsync, fd); }
int fdatasync(int fd) { return synced(SYS_fdatasync, fd); }
