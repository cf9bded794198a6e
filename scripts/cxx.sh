#!/bin/sh
# Cargo's C++ compiler (.cargo/config.toml). It compiles RocksDB as a few large units: file by file, four fifths of the time
# go into reading the same headers again. It does so only for Linux at opt-level 2. All other calls pass unchanged.
set -eu

# Sets `unit` for a source file of RocksDB.
classify() {
    case "$1" in
        # The crate compiles its own copy.
        util/build_version.cc) unit=none ;;
        utilities/transactions/snapshot_checker.cc) unit=cold ;;
        # Starling calls none of these. If the linker misses a function, move its file to `cold`.
        utilities/transactions/* | utilities/blob_db/* | utilities/backup/* | utilities/persistent_cache/* | \
            utilities/simulator_cache/* | utilities/fault_injection* | test_util/transaction* | tools/*) unit=none ;;
        utilities/table_properties_collectors/*) unit=base ;;
        table/sst_file_writer.cc) unit=table ;;
        # RocksDB writes and parses all options again for each column family that it creates.
        options/*) unit=options ;;
        # These seldom or never run, so they are not optimised.
        utilities/* | trace_replay/* | table/plain/* | table/cuckoo/* | table/adaptive/* | table/sst_file* | \
            table/external* | env/*encryption* | env/*chroot* | env/mock* | env/*tracer* | env/fs_on_demand* | env/fs_remap* | \
            db/blob/* | db/experimental* | db/repair* | db/external_sst* | db/import* | db/forward_iterator* | \
            db/*_follower.cc | db/*_secondary.cc | db/*_service_job.cc | db/*_universal.cc | db/*_fifo.cc | \
            memtable/hash* | memtable/wbwi* | *multi_scan* | *secondary_cache* | util/io_dispatcher* | util/*_compressor.cc | \
            monitoring/*stats_history* | monitoring/statistics* | db/db_info_dumper* | db/event_helpers*) unit=cold ;;
        db/memtable.cc | db/write_batch.cc | db/dbformat.cc | db/db_iter.cc) unit=base ;;
        db/db_impl/* | db/c.cc) unit=calls ;;
        db/*) unit=db ;;
        table/*) unit=table ;;
        *) unit=base ;;
    esac
}

compiler=c++
# Cross compilers have names such as aarch64-linux-gnu-g++.
[ "${TARGET:-${HOST:-}}" = "${HOST:-}" ] || compiler="$(echo "$TARGET" | sed 's/-unknown//')-g++"

case "${CARGO_CFG_TARGET_OS:-} ${OPT_LEVEL:-} $* " in
    "linux 2 "*" -c rocksdb/"*) ;;
    *) exec "$compiler" "$@" ;;
esac

# Splits the arguments into the source file, the object file and the flags.
previous=""
for argument; do
    shift
    case "$previous $argument" in
        "-c "*) source="${argument#rocksdb/}" ;;
        "-o "*) object="$argument" ;;
        *" -c" | *" -o") ;;
        *) set -- "$@" "$argument" ;;
    esac
    previous="$argument"
done

classify "$source"
wanted="$unit"
files=""
while read -r file; do
    classify "$file"
    [ "$unit" != "$wanted" ] || files="$files $file"
done <rocksdb_lib_sources.txt

# The object of a unit's last file holds the whole unit. The other objects are empty.
if [ "$wanted" = none ] || [ "$source" != "${files##* }" ]; then
    exec "$compiler" -x assembler -c /dev/null -Wa,--noexecstack -o "$object"
fi
case "$wanted" in
    # At -O0, libstdc++ turns its assertions on. The unit would then bring unoptimised functions of std::string, and
    # the linker would use those in all units.
    cold) set -- "$@" -O0 -D_GLIBCXX_NO_ASSERTIONS ;;
    # The inner loops are in the other units.
    calls | db | options) set -- "$@" -O1 ;;
esac
# With -fPIC, the compiler would expect a shared library, and could inline few calls.
set -- "$@" -fPIE

# The paths of headers differ between profiles and target folders. The preprocessed text has no paths, so ccache
# serves all of them from one compilation.
trap 'rm -f "$object.ii"' EXIT
# shellcheck disable=SC2086 # one line for each file
printf '#include "rocksdb/%s"\n' $files | "$compiler" "$@" -w -x c++ -E -P - -o "$object.ii"
$(command -v ccache) "$compiler" "$@" -w -c "$object.ii" -o "$object"
