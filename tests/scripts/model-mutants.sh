#!/bin/bash
# Puts the known bugs of a crate back one at a time, and prints how many histories its model tests need to find each.
#
# usage: tests/scripts/model-mutants.sh core|quorum [NAMES...]
#        tests/scripts/model-mutants.sh --check    only checks that the patches of both crates apply
#
# crates/CRATE/mutants/ contains the bugs as patches. NAMES are patterns of these (default: *). One copy of the tree is
# compiled incrementally for each patch. The tests print the first failed history as "history of seed N: what", or as
# "history of state N: what" where they enumerate states. NORN_SEED and NORN_HISTORIES select the seeds.
# A patch whose bug no history finds names the unit test that does, in a line "test: NAME".
# The run fails if the tests fail without a patch, or if a mutant does not apply, does not compile, or survives.
set -uo pipefail
crate=${1:?usage: tests/scripts/model-mutants.sh core|quorum [NAMES...]}
names=("${@:2}")
root=$(cd "$(dirname "$0")/../.." && pwd)
export CARGO_TARGET_DIR=$root/target/model-mutants CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=1 RUST_BACKTRACE=0
export NORN_TEST_SIZE=full
tree=$CARGO_TARGET_DIR/tree
log=$CARGO_TARGET_DIR/$crate.log

apply() { # PATCH [OPTIONS...]
    patch --silent --force --strip 1 --fuzz 0 --no-backup-if-mismatch --input "$@"
}

# Copies only files that differ, so that cargo compiles nothing else again.
copy_tree() {
    mkdir -p "$tree"
    git ls-files -z --cached --others --exclude-standard -- '*.rs' '*.toml' .cargo Cargo.lock crates ':!*.patch' |
        while IFS= read -rd '' file; do
            [[ ! -e $file ]] || cmp -s "$file" "$tree/$file" || cp --parents "$file" "$tree" || exit 1
        done
}

# Prints the tests that look for the bug of a patch, the most likely one first.
tests_for() {
    local raft='histories::raft_is_safe histories::members_change' bootstrap=(bootstrap::histories::no_order bootstrap::histories::nor_does)
    if [[ $crate == core ]]; then
        echo replica::histories::committed_records
    elif grep -qE '^\+\+\+ .*/src/(bootstrap/|members\.rs)' "$1"; then
        echo "${bootstrap[@]}" $raft
    else
        echo $raft "${bootstrap[@]}"
    fi
}

# Prints the path of the test binary. Most mutants are found at once, so optimising each would only take time.
build() {
    local unoptimised=(--config "profile.dev.package.norn-$crate.opt-level=0")
    "${CARGO:-cargo}" test --locked "${unoptimised[@]}" -p "norn-$crate" --lib --no-run >"$log" 2>&1 &&
        sed -n 's/^ *Executable .*(\(.*\))$/\1/p' "$log" | grep .
}

# Runs the tests for a patch. Fails at the first one that does.
passes() { # BINARY PATCH
    local test
    for test in $(tests_for "$2"); do
        timeout 600 "$1" "$test" >"$log" 2>&1 || return 1
    done
}

# Prints the first failed history of the log. The message of a panic stands in the line after its location.
failed_history() {
    awk '
        /panicked at/ && !panic { getline; panic = $0 }
        /^history of (seed|state) [0-9]+: / { sub(/it panicked/, "panic: " panic); print substr($0, 12, 130); found = 1; exit }
        END { exit !found }
    ' "$log"
}

# Prints what became of the mutant in the copy. Fails unless a history found it.
hunt() { # PATCH
    local binary test
    binary=$(build) || { echo 'does not compile'; cat "$log" >&2; return 1; }
    test=$(sed -n 's/^test: //p' "$1")
    if [[ $test ]] && ! "$binary" --exact "$test" >"$log" 2>&1; then
        echo "no history; test $test"
        return
    fi
    ! passes "$binary" "$1" || { echo survives; return 1; }
    failed_history || { echo 'the tests failed or hung, but named no history'; return 1; }
}

failed=0
cd "$root" || exit 1
if [[ $crate == --check ]]; then
    for patch in crates/*/mutants/*.patch; do
        apply "$patch" --dry-run || { echo "$patch does not apply"; failed=1; }
    done
    exit $failed
fi
copy_tree && cd "$tree" || exit 1
if ! { binary=$(build) && passes "$binary" /dev/null; }; then
    cat "$log"
    echo 'the tests fail without any mutant'
    exit 1
fi
for name in "${names[@]:-*}"; do
    for patch in "$root/crates/$crate"/mutants/$name.patch; do
        if apply "$patch" --dry-run >"$log"; then
            apply "$patch"
            outcome=$(hunt "$patch") || failed=1
            apply "$patch" --reverse || exit 1
        else
            outcome='does not apply' failed=1
        fi
        printf '%-44s %s\n' "$(basename "$patch" .patch)" "$outcome"
    done
done
exit $failed
