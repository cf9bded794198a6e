//! Links `src/processor.c` into the binaries. It checks at startup that the CPU has the features that the build uses.
//! Also refuses a build for macOS in which RocksDB would not make writes durable.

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
    require_full_sync();
    link_processor_check();
}

/// The `fsync` of macOS leaves data in the disk's cache. `.cargo/config.toml` sets RocksDB's flag for `F_FULLFSYNC`, but
/// `cargo install --git` does not read that file.
fn require_full_sync() {
    if env::var("CARGO_CFG_TARGET_OS").as_deref() != Ok("macos") {
        return;
    }
    let target = env::var("TARGET").expect("cargo sets it");
    let variable = format!("CXXFLAGS_{}", target.replace('-', "_"));
    println!("cargo::rerun-if-env-changed={variable}");
    let flags = env::var(&variable).unwrap_or_default();
    if !flags.split_whitespace().any(|flag| flag == "-DHAVE_FULLFSYNC") {
        println!(
            "cargo::error=a power cut would lose acknowledged writes; build in a clone, or set {variable}=-DHAVE_FULLFSYNC"
        );
    }
}

fn link_processor_check() {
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
