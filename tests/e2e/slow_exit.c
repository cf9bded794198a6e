/* A process that loses the processor at the end of `exit`, when the static objects of C++ are already destroyed. Its
 * other threads go on, and the disk of hanging_disk.c responds again. Loaded into a process by LD_PRELOAD. */
#include <stdlib.h>
#include <unistd.h>

__attribute__((destructor)) static void linger(void) {
    const char *file = getenv("HANGS_WHILE");
    if (file) unlink(file);
    sleep(1);
}
