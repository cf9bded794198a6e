/* Notes how much of each file is durable. After each fsync, the file that SYNCED_JOURNAL names gets a line with the inode
 * and the length that the file had before. Loaded into a node by LD_PRELOAD. */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int journal = -1;

__attribute__((constructor)) static void open_journal(void) {
    const char *path = getenv("SYNCED_JOURNAL");
    if (path) journal = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
}

static int sync_and_note(long call, int fd) {
    struct stat before;
    int is_file = fstat(fd, &before) == 0 && S_ISREG(before.st_mode);
    int result = syscall(call, fd);
    if (result == 0 && is_file && journal >= 0) {
        char line[64];
        int length = snprintf(line, sizeof line, "%llu %lld\n", (unsigned long long)before.st_ino, (long long)before.st_size);
        /* Without its line, a power cut would remove data that is durable. */
        if (write(journal, line, length) != length) abort();
    }
    return result;
}

int fsync(int fd) { return sync_and_note(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_and_note(SYS_fdatasync, fd); }
