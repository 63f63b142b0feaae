# The built-in dump commands, for any POSIX shell. The engine's script comes before this one, and defines:
#
#   programs    the programs that the image must have
#   is_ready    succeeds if the real server accepts connections
#   log_in      finds the credentials; if no dump can work, it sets `problem` and fails
#   names       prints a line for each database and role, such as `database shop`
#   dump        prints the dump, which ends with the text in `trailer`
#   prepare     removes the databases that the image has created
#   statements  reads a dump and prints the SQL that loads it, or fails; its argument is `restore` or `copy`
#   sql         runs the SQL on standard input, and stops at the first error
#
# Passwords pass only through the environment and the shell's built-in commands, so no command line shows them.

set -u
remedy="use the backup mode pause, or give your own dump and restore commands"
name_prefix="-- swarmpy: "

say() { printf '%s\n' "$@"; }

fail() {
    say "$1" >&2
    exit 1
}

# Print the first of these variables that is set, directly or through its _FILE variant, as the official images do.
setting() {
    for name; do
        eval "value=\${$name:-} file=\${${name}_FILE:-}"
        [ -n "$value" ] || [ -z "$file" ] || value=$(cat "$file")
        [ -z "$value" ] || break
    done
    printf %s "$value"
}

wait_until_ready() {
    seconds=0
    until is_ready >/dev/null 2>&1; do
        [ $((seconds += 1)) -le "$1" ] || fail "the database server did not accept TCP connections within ${1}s"
        sleep 1
    done
}

# Copy the rest of a dump from standard input to standard output, and fail if it lacks the trailer.
copy_dump() {
    { tee /dev/fd/3 | tail -c 100 | grep -q -e "$trailer"; } 3>&1
}

# A dump starts with its `names`, as SQL comments. This reads them, and leaves the line after them in `line`.
read_names() {
    dumped_names=
    while IFS= read -r line && [ "${line#"$name_prefix"}" != "$line" ]; do
        dumped_names=$(say "$dumped_names" "${line#"$name_prefix"}")
    done
}

check_names() {
    [ -n "$dumped_names" ] || fail "the dump was not made by the built-in command: back it up with only \`mode: dump\`"
    own_names=$(names) || exit
    while IFS= read -r name; do
        [ -z "$name" ] || say "$dumped_names" | grep -qxF -e "$name" ||
            fail "the dump has no $name: use the same names of databases and roles in both stacks"
    done <<END
$own_names
END
}

load() {
    wait_until_ready 600
    log_in || fail "$problem: $remedy"
    read_names
    [ "$1" = restore ] || check_names
    prepare || exit
    # A POSIX pipeline has only its last command's status. So the proof is the final query, which runs only if the dump
    # was complete and no statement has failed.
    result=$({ say "$line" && cat; } | { statements "$1" && say "SELECT 'ok';"; } | sql | tail -n 1)
    [ "$result" = ok ] || fail "the load stopped: the dump has an error, is cut short, or is from another command"
}

for program in $programs; do
    command -v "$program" >/dev/null || fail "the image has no $program: $remedy"
done

case $1 in
    dump)
        wait_until_ready 120
        log_in || fail "$problem: $remedy"
        own_names=$(names) || exit
        say "$own_names" | sed "s/^/$name_prefix/"
        dump
        ;;
    load) load restore ;;
    load_as_copy) load copy ;;
    ready) is_ready ;;
    read_all) ! log_in || dump >/dev/null ;;
esac
