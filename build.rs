//! Links `src/processor.c` into the binaries. It checks at startup that the CPU has the features that the build uses.

use std::env;

/// The target features that the check knows, each with its name in `<cpuid.h>`.
const FEATURES: [(&str, &str); 7] = [
    ("sse3", "bit_SSE3"),
    ("ssse3", "bit_SSSE3"),
    ("sse4.1", "bit_SSE4_1"),
    ("sse4.2", "bit_SSE4_2"),
    ("popcnt", "bit_POPCNT"),
    ("cmpxchg16b", "bit_CMPXCHG16B"),
    ("pclmulqdq", "bit_PCLMUL"),
];

fn main() {
    println!("cargo::rerun-if-changed=src/processor.c");
    if env::var("CARGO_CFG_TARGET_ARCH").as_deref() != Ok("x86_64") {
        return;
    }
    let enabled = env::var("CARGO_CFG_TARGET_FEATURE").unwrap_or_default();
    let needed = FEATURES.iter().filter(|(name, _)| enabled.split(',').any(|one| one == *name));
    let needed: String = needed.map(|(name, bit)| format!("{{\"{name}\", {bit}}},")).collect();
    if needed.is_empty() {
        return;
    }
    let mut build = cc::Build::new();
    build.file("src/processor.c").define("NEEDED", needed.as_str()).flag("-march=x86-64");
    // Link an object file, not a library. No code refers to the check, so the linker would leave it out of a library.
    for object in build.compile_intermediates() {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
}
