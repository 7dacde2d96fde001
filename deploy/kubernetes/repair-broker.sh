#!/bin/sh
# Repairs the broker's append-only files in the current folder, and then runs its arguments, which start the broker.
# Compose uses it too. It follows experimento/supervision/broker_repair.py, which explains each rule.
set -eu

folder=appendonlydir
manifest=appendonly.aof.manifest
entry='file [.0-9a-z_]+ seq [0-9]+ type [a-z]( [0-9a-z_]+ [0-9a-z_]+)*'

is_readable() {
    head -c 1 "$1" >/dev/null
}

# Prints how many of a file's first bytes the server can load. Fails if the checker gives no verdict.
measure_whole_size() {
    case $(head -c 9 "$1" | tr -c '*#:0-9A-Z' _) in
    \** | '#TS:'*) measure_commands "$1" ;;
    [A-Z][A-Z][A-Z][A-Z][A-Z][0-9A-Z][0-9][0-9][0-9]) measure_snapshot "$1" ;;
    *) is_readable "$1" && echo 0 ;;
    esac
}

measure_commands() {
    valkey-check-aof "$1" | sed -n 's/.*ok_up_to=\([0-9]*\),.*/\1/p' | grep .
}

measure_snapshot() {
    report=$(valkey-check-rdb "$1" | tr -d '\000')
    case $report in
    *'Wrong signature'* | *"Can't handle RDB format"* | *'Future RDB version'* | *'Foreign RDB version'*) return 1 ;;
    *'RDB ERROR DETECTED'*) echo 0 ;;
    *)
        case $1 in
        *.rdb) printf '%s\n' "$report" | sed -n 's/^\[offset \([0-9]*\)\] .o. RDB looks OK.*/\1/p' | grep . ;;
        *) measure_commands "$1" ;;
        esac
        ;;
    esac
}

get_number() {
    number=$(echo "$1" | cut -d . -f 3)
    echo "${number:-1}"
}

# Prints the names that match a pattern and whose number is at least $2, in the order of their numbers.
list_files() {
    for name in $1; do
        if [ -f "$name" ] && [ "$(get_number "$name")" -ge "$2" ]; then echo "$name"; fi
    done | sort -t . -k 3,3n
}

is_manifest_whole() {
    [ -s $manifest ] && [ "$(tail -c 1 $manifest | tr '\n\000' n0)" = n ] &&
        ! tr '\000' '?' <$manifest | grep -qvxE "$entry|#.*"
}

# Sets `parts` to the files that the server should load, and `needs_manifest` if the manifest does not list them all.
find_parts() {
    parts='' needs_manifest='' next_number=1
    if ! is_manifest_whole; then
        base=$({ list_files appendonly.aof 1 && list_files 'appendonly.aof.*.base.*' 1; } | tail -n 1)
        incrementals=$(list_files 'appendonly.aof.*.incr.aof' "$(get_number "$base")")
        if [ -n "$base$incrementals" ]; then parts="${base:-missing.rdb} $incrementals"; fi
        if [ -n "$parts" ] || [ -e $manifest ]; then needs_manifest=yes; fi
        return
    fi
    parts=$(awk '$1 == "file" && $6 != "h" { print $2 }' $manifest)
    for name in $parts; do
        case $name in *.incr.aof) next_number=$(($(get_number "$name") + 1)) ;; esac
    done
    for name in $(list_files 'appendonly.aof.*.incr.aof' $next_number); do
        if [ -s "$name" ]; then parts="$parts $name" needs_manifest=yes; fi
    done
}

# Succeeds for the empty snapshot of a server's first start, whose loss leaves no gap.
is_first_snapshot() {
    case $1:$parts in *.rdb:*.aof.1.incr.aof*) ;; *) return 1 ;; esac
}

# Sorts `parts` into `usable`, which ends at the first loss of data, and `useless`. `cuts` has SIZE:NAME of each usable
# file with a damaged end. Fails if a file cannot be checked.
judge_parts() {
    usable='' useless='' cuts='' has_gap=''
    for name in $parts; do
        whole_size=missing
        if [ -e "$name" ]; then whole_size=$(measure_whole_size "$name") || return 1; fi
        case $has_gap:$whole_size:$name in
        yes:* | :missing:* | :0:*.rdb)
            if [ -e "$name" ]; then useless="$name $useless"; fi
            is_first_snapshot "$name" || has_gap=yes
            needs_manifest=yes
            ;;
        *)
            usable="$usable $name"
            if [ "$whole_size" -lt $(($(wc -c <"$name"))) ]; then
                cuts="$cuts $whole_size:$name"
                case $name in *.aof) has_gap=yes ;; esac
            fi
            ;;
        esac
    done
}

# Copies files to a new private folder, and sets `kept` to its name.
keep_copies() {
    rm -rf ../damaged.new
    if ! { mkdir ../damaged.new && cp "$@" ../damaged.new && chmod 600 ../damaged.new/* && sync ../damaged.new/*; }; then
        rm -rf ../damaged.new
        echo "The broker's files are damaged, and cannot be copied aside. Nothing was deleted." >&2
        exit 1
    fi
    number=1
    while [ -e ../damaged-$number ]; do number=$((number + 1)); done
    kept=damaged-$number
    mv ../damaged.new "../$kept"
    sync "../$kept" ..
}

write_manifest() {
    case "$*" in
    *.incr.aof*) ;;
    *)
        number=1
        if [ $# -gt 0 ]; then number=$(($(get_number "$1") + 1)); fi
        while [ -e "appendonly.aof.$number.incr.aof" ]; do number=$((number + 1)); done
        : >"appendonly.aof.$number.incr.aof"
        set -- "$@" "appendonly.aof.$number.incr.aof"
        ;;
    esac
    for name in "$@"; do
        case $name in *.incr.aof) type=i ;; *) type=b ;; esac
        echo "file $name seq $(get_number "$name") type $type"
    done >$manifest.new
    sync $manifest.new
    mv $manifest.new $manifest
    sync .
}

# shellcheck disable=SC2086 # the lists hold names without spaces
repair() {
    if [ -e $manifest ] && ! is_readable $manifest; then return 0; fi # the server reports it
    find_parts
    if ! judge_parts; then
        echo "$folder/$name cannot be checked: it may be unreadable, or come from a newer server." >&2
        is_manifest_whole || exit 1 # the server could start empty, and overwrite it
        return
    fi
    [ -n "$cuts$needs_manifest" ] || return 0

    originals=$useless kept=''
    for cut in $cuts; do originals="$originals ${cut#*:}"; done
    if [ -n "$needs_manifest" ] && [ -e $manifest ]; then originals="$originals $manifest"; fi
    if [ -n "$originals" ]; then keep_copies $originals; fi

    # Work backwards, so that the first damage goes last. After a crash, the next repair still finds it.
    rm -f $useless
    if [ -n "$needs_manifest" ]; then write_manifest $usable; fi
    for cut in $cuts; do
        truncate -s "${cut%%:*}" "${cut#*:}"
        sync "${cut#*:}"
    done
    echo "The broker's files were damaged, and have been repaired.${kept:+ The originals are in $kept.}"
}

if [ -d $folder ]; then
    (
        export LC_ALL=C
        umask 077
        cd $folder
        repair
    )
fi
exec "$@"
