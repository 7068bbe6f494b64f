#!/usr/bin/env bash
# Builds RocksDB's library once per machine and prints its directory. Prints nothing where it cannot: then the crate
# compiles RocksDB itself, file by file, which takes 25 minutes on two cores.
#
#   rocksdb.sh [optimised|quick]    quick: without optimisation, for a first look
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

level=${1:-optimised}
case "$level" in
    optimised) optimisation=-O2 ;;
    quick) optimisation=-O0 ;;
    *) echo "error  unknown level $level: use optimised or quick" >&2; exit 2 ;;
esac
locked() { awk -v name="\"$1\"" '$1 == "name" && $3 == name { getline; gsub(/"/, "", $3); print $3 }' Cargo.lock; }
case "$(uname -sm)" in
    'Linux x86_64') machine=-march=x86-64-v2 ;; # As .cargo/config.toml.
    'Linux aarch64') machine=-march=armv8-a+crc+crypto ;;
    *) exit 0 ;;
esac
command -v clang++ >/dev/null || exit 0
version=$(locked librocksdb-sys)
made_of=$(cat deploy/rocksdb.sh <(clang++ --version) <(locked lz4-sys) | sha256sum | cut -c1-12)
into="${XDG_CACHE_HOME:-$HOME/.cache}/posthouse-rocksdb/$version-$level-$made_of"
if [ ! -e "$into/librocksdb.a" ]; then
    cargo fetch --locked --quiet
    source_of() {
        local found
        for found in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$1-$(locked "$1")"; do
            if [ -d "$found" ]; then echo "$found"; return; fi
        done
    }
    crate=$(source_of librocksdb-sys)
    lz4=$(source_of lz4-sys)
    # Vendored or mirrored sources lie elsewhere: leave them to the crate.
    [ -n "$crate" ] && [ -n "$lz4" ] || exit 0
    echo "compiling RocksDB ($level), once for this machine" >&2
    mkdir -p "${into%/*}"
    work=$(mktemp -d "$into.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    # The definitions are those of the crate's build.rs for Linux.
    flags=("$optimisation" "$machine" -std=c++20 -fPIC -ffunction-sections -fdata-sections -w
        -I"$crate/rocksdb/include" -I"$crate/rocksdb" -I"$crate" -I"$lz4/liblz4/lib"
        -DLZ4=1 -DNDEBUG=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX
        -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT
        -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT)
    # Headers that nearly every file includes.
    {
        printf '#include <%s>\n' cstdint algorithm atomic chrono condition_variable deque functional list map memory \
            mutex optional set sstream string thread unordered_map unordered_set vector
        printf '#include "%s"\n' db/db_impl/db_impl.h table/block_based/block_based_table_reader.h \
            table/block_based/block_based_table_factory.h rocksdb/utilities/options_type.h rocksdb/convenience.h
    } >"$work/all.h"
    # No timestamps in it: a package installed meanwhile may touch the system's headers.
    clang++ "${flags[@]}" -Xclang -fno-pch-timestamp -fpch-instantiate-templates -x c++-header "$work/all.h" -o "$work/all.pch"
    # Files of one directory compile together, twelve at a time: parsing shared headers once halves the time.
    mkdir "$work/groups"
    # What Posthouse never calls, calls once at its start, or what only passes a call on. These files are not optimised.
    # They come last in their group, so that the files before them have optimised code from the headers.
    seldom='^(utilities|tools|options|trace_replay|test_util|table/(plain|cuckoo|adaptive)|db/wide)/'
    seldom+='|/(c|repair|experimental|forward_iterator|import_column_family_job|db_info_dumper|compacted_db_impl).cc'
    seldom+='|/db_impl_(secondary|readonly|follower|debug|experimental)|/compaction_(picker_(fifo|universal)|service_job)'
    seldom+='|/(mock_env|env_encryption|env_chroot|fs_remap|fs_on_demand|file_system_tracer|sst_file_dumper).cc'
    tr -s ' \n' '\n' <"$crate/rocksdb_lib_sources.txt" | grep -v '^$\|^util/build_version.cc$' |
        awk -F/ -v groups="$work/groups" -v seldom="$seldom" '{
            directory = NF < 3 ? $1 : $1 "_" $2
            if (count[directory]++ % 12 == 0) part[directory]++
            group = groups "/" directory "_" part[directory] ".cc"
            line = "#include \"" $0 "\"\n"
            if ($0 ~ seldom) last[group] = last[group] line; else printf "%s", line > group
        } END { for (group in last) printf "#pragma clang optimize off\n%s", last[group] > group }'
    # The first failure ends it (xargs: 255), and the crate compiles RocksDB itself.
    compile() { clang++ "${@:2}" -c "$1" -o "$work/${1##*/}.o" || exit 255; }
    export -f compile
    export work
    # The groups of "db" take longest. They come first, so that all processors finish together.
    find "$work/groups" -name '*.cc' | sort |
        xargs -P "$(nproc)" -I{} bash -c 'compile "$@"' _ {} "${flags[@]}" -include-pch "$work/all.pch"
    compile "$crate/build_version.cc" "${flags[@]}" -include cstdint
    ar crs "$work/librocksdb.a" "$work"/*.o
    mkdir -p "$into"
    mv "$work/librocksdb.a" "$into/"
fi
echo "$into"
