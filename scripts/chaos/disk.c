/* Loaded into a node by LD_PRELOAD. It notes what is durable, and lets the disk run full or be slow.
 *
 * After each fsync, the file that SYNCED_JOURNAL names gets lines about the state before the fsync: the inode and the
 * length of a file, or "name" and each name in a folder. While a file with the name in FULL_DISK exists, writes to files
 * fail. */
#define _GNU_SOURCE
#undef _FORTIFY_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "delays.h"

static int journal = -1;
static const char *full_disk;

__attribute__((constructor)) static void open_journal(void) {
    const char *path = getenv("SYNCED_JOURNAL");
    if (path) journal = open(path, O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC, 0600);
    full_disk = getenv("FULL_DISK");
}

static void describe(int fd, FILE *lines) {
    struct stat found;
    if (fstat(fd, &found) != 0) return;
    if (S_ISREG(found.st_mode)) fprintf(lines, "%llu %lld\n", (unsigned long long)found.st_ino, (long long)found.st_size);
    if (!S_ISDIR(found.st_mode)) return;
    DIR *folder = fdopendir(openat(fd, ".", O_RDONLY | O_CLOEXEC));
    if (!folder) abort();
    for (struct dirent *entry; (entry = readdir(folder));) fprintf(lines, "name %s\n", entry->d_name);
    closedir(folder);
}

static int sync_slowly(long call, int fd) {
    delay(SYNC);
    return syscall(call, fd);
}

static int sync_and_note(long call, int fd) {
    if (journal < 0) return sync_slowly(call, fd);
    char *text;
    size_t length;
    FILE *lines = open_memstream(&text, &length);
    describe(fd, lines);
    fclose(lines);
    int result = sync_slowly(call, fd);
    /* Without its lines, a power cut would remove data that is durable. */
    if (result == 0 && syscall(SYS_write, journal, text, length) != (long)length) abort();
    free(text);
    return result;
}

int fsync(int fd) { return sync_and_note(SYS_fsync, fd); }
int fdatasync(int fd) { return sync_and_note(SYS_fdatasync, fd); }

/* Delays only data files and value files. The system's cache would have the few small files that a node also reads. */
static void delay_read(int fd) {
    if (!delays_us[READ]) return;
    char link[64], path[PATH_MAX] = "";
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    if (readlink(link, path, sizeof path - 1) < 0) return;
    const char *ending = strrchr(path, '.');
    if (ending && (strcmp(ending, ".sst") == 0 || strcmp(ending, ".values") == 0)) delay(READ);
}

ssize_t read(int fd, void *bytes, size_t length) {
    delay_read(fd);
    return syscall(SYS_read, fd, bytes, length);
}

ssize_t pread64(int fd, void *bytes, size_t length, off64_t offset) {
    delay_read(fd);
    return syscall(SYS_pread64, fd, bytes, length, offset);
}

ssize_t pread(int fd, void *bytes, size_t length, off_t offset) { return pread64(fd, bytes, length, offset); }

/* The node's log is on another disk. */
static int has_no_room(int fd) {
    struct stat found;
    if (fd <= STDERR_FILENO || !full_disk || access(full_disk, F_OK) != 0) return 0;
    if (fstat(fd, &found) != 0 || !S_ISREG(found.st_mode)) return 0;
    errno = ENOSPC;
    return 1;
}

ssize_t write(int fd, const void *bytes, size_t length) { return has_no_room(fd) ? -1 : syscall(SYS_write, fd, bytes, length); }

/* The first half still fits, so that a record is torn. */
ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    if (!has_no_room(fd)) return syscall(SYS_pwrite64, fd, bytes, length, offset);
    syscall(SYS_pwrite64, fd, bytes, length / 2, offset);
    errno = ENOSPC;
    return -1;
}
