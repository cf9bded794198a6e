// RocksDB uses std::random_device, for which Debian 12's libstdc++.a calls arc4random. That function is new in glibc 2.36.
// scripts/cxx.sh links this replacement, so that the binary also starts with glibc 2.34.

#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

__attribute__((visibility("hidden"))) uint32_t arc4random(void) {
    uint32_t number;
    // The function can't report an error. glibc's version aborts too.
    if (getentropy(&number, sizeof number) != 0) abort();
    return number;
}
