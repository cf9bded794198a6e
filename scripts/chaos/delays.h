/* The delays of one disk. sickness.py changes them in the file that DISK_DELAYS names, while the process runs. */
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum operation { SYNC, READ, OPERATIONS };

/* A call that waits notices the end of its fault within this time. */
#define STEP_US 20000

static const int64_t no_delays[OPERATIONS];
static const volatile int64_t *delays_us = no_delays;

__attribute__((constructor)) static void map_delays(void) {
    const char *path = getenv("DISK_DELAYS");
    if (!path) return;
    int file = open(path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (file < 0 || ftruncate(file, sizeof no_delays) != 0) abort();
    delays_us = mmap(NULL, sizeof no_delays, PROT_READ, MAP_SHARED, file, 0);
    if (delays_us == MAP_FAILED) abort();
    close(file);
}

static int64_t now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * INT64_C(1000000) + now.tv_nsec / 1000;
}

static void delay(enum operation operation) {
    int64_t begun = now_us(), left;
    while ((left = delays_us[operation] - (now_us() - begun)) > 0) usleep(left < STEP_US ? left : STEP_US);
}
