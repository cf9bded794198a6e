// Ends the program with advice if the processor lacks instructions that the build uses. Otherwise the program would die with
// "Illegal instruction".
//
// This is C because it has to be compiled for the oldest x86-64 processors, and has to run before the constructors of RocksDB.
// build.rs defines NEEDED.

#include <cpuid.h>
#include <stdio.h>
#include <unistd.h>

static const struct {
    const char *name;
    unsigned bit; // In ECX of CPUID leaf 1.
} needed[] = {NEEDED};

static const char advice[] =
    ". In a virtual machine, set the CPU type to \"host\", or to Westmere or newer (QEMU: -cpu host; libvirt: host-passthrough; "
    "Proxmox: Processors > Type). For an older processor, build with RUSTFLAGS=\"\".\n";

// 101 is the earliest priority that programs may use.
__attribute__((constructor(101))) static void check_processor(void) {
    unsigned eax, ebx, ecx, edx;
    __cpuid(1, eax, ebx, ecx, edx);
    int missing = 0;
    for (size_t i = 0; i < sizeof needed / sizeof *needed; i++) {
        if (!(ecx & needed[i].bit)) {
            fputs(missing++ ? ", " : "starling: this processor lacks ", stderr);
            fputs(needed[i].name, stderr);
        }
    }
    if (missing) {
        fputs(advice, stderr);
        _exit(1);
    }
}
