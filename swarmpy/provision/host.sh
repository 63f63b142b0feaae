# The part of swarmpy's installer that runs on a host, as root. A call of one function is appended to this text.
# $min_restic and $min_crun are set before it. Every function can be repeated, also after an interruption.
set -eu
umask 022
export PATH="$PATH:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin" LC_ALL=C

top=/opt/swarmpy
state=/var/lib/swarmpy
unit=/etc/systemd/system/swarmpyd.service
options=/etc/default/swarmpyd
unfinished=$top/.unfinished-packages

fail() { echo "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }
swarmpy() { /usr/local/bin/swarmpy --state-dir "$state" "$@"; }
has_memory_cgroup() { grep -qsw memory "$1/cgroup.controllers" || [ -e "$1/memory/memory.stat" ]; }
has_wireguard_module() { [ -d /sys/module/wireguard ] || modprobe --dry-run --quiet wireguard 2>/dev/null; }

# Print the packages whose programs are missing. One that came from elsewhere, such as Docker's containerd, is kept.
missing_packages() {
    for pair in containerd:containerd runc:runc nft:nftables haproxy:haproxy rsync:rsync tini:tini \
        update-ca-certificates:ca-certificates wg:wireguard-tools; do
        has "${pair%:*}" || printf '%s ' "${pair#*:}"
    done
    has_wireguard_module || has wireguard-go || printf 'wireguard-go '
    [ -z "${with_ufw:-}" ] || has ufw || printf 'ufw '
    [ -z "${with_crun:-}" ] || has crun || printf 'crun '
    [ -z "${with_restic:-}" ] || has restic || printf 'restic '
    if grep -qs Y /sys/module/apparmor/parameters/enabled && ! has apparmor_parser; then printf apparmor; fi
}

free_bytes() {
    directory=$1
    until [ -d "$directory" ]; do directory=${directory%/*}; directory=${directory:-/}; done
    df -Pk "$directory" | awk 'NR == 2 { printf "%.0f", $4 * 1024 }'
}

# resolve NAME: print the address of an interface or a host. With only IPv6, glibc maps IPv4 addresses, to no use.
resolve() {
    { ip -o -4 address show dev "$1" | awk '{ print $4 }'; getent ahosts "$1"; } 2>/dev/null |
        sed -n '/^::ffff:/d; 1s,[/ ].*,,p'
}

# listening_ports -t|-u: print the TCP or UDP ports in use.
listening_ports() {
    ss -Hln "$1" 2>/dev/null | awk '{ sub(/.*:/, "", $4); printf "%s ", $4 }'
}

# source_address HOST: print this host's address on its route to HOST. No packet is sent.
source_address() {
    target=$(resolve "$1")
    ip route get "${target:-$1}" 2>/dev/null | sed -n 's/.* src \([^ ]*\).*/\1/p'
}

# probe HOST PORT: print open, closed, or blocked if packets are dropped or rejected on the way.
probe() {
    if said=$(timeout 5 bash -c 'exec 3<>"/dev/tcp/$0/$1"' "$1" "$2" 2>&1); then
        echo "probe=open"
    else
        case $said in *"Connection refused"*) echo "probe=closed" ;; *) echo "probe=blocked" ;; esac
    fi
}

# Print the firewalls that drop incoming or forwarded packets by default. firewall.py describes their names.
firewalls() {
    printf 'firewalls='
    if firewall-cmd --state >/dev/null 2>&1; then
        printf 'firewalld '
    elif iptables -S ufw-user-input >/dev/null 2>&1; then
        printf 'ufw '
    else
        for program in iptables ip6tables; do
            if $program -S INPUT 2>/dev/null | grep -Eq '^-P INPUT DROP|^-A INPUT -j (DROP|REJECT)'; then
                printf '%s ' $program
            fi
        done
    fi
    nft --terse list ruleset 2>/dev/null | awk '
        $1 == "table" { table = $2 ":" $3 }
        $1 == "chain" { chain = $2; hook = "" }
        $1 == "type" && $3 == "hook" && $4 ~ /^(input|forward)$/ && table ~ /^(inet|ip|ip6):/ { hook = $4 }
        table ~ /:(firewalld|swarmpy.*)$/ || table ":" chain ~ /^ip6?:filter:(INPUT|FORWARD)$/ { next }
        hook != "" && (/policy drop;/ || /^\t*(counter packets [0-9]+ bytes [0-9]+ )?(drop|reject)/) {
            printf "nft:%s:%s:%s ", hook, table, chain
            hook = ""
        }'
    echo
}

# facts PEER [PORT...]: describe this host, and how it reaches those ports of PEER. It changes nothing.
facts() {
    peer=$1
    shift
    echo "time_s=$(date +%s)"
    echo "kernel=$(uname -s)"
    echo "hostname=$(uname -n)"
    echo "architecture=$(uname -m)"
    echo "system=$(sed -n 's/^PRETTY_NAME="\{0,1\}\([^"]*\).*/\1/p' /etc/os-release)"
    echo "glibc=$(getconf GNU_LIBC_VERSION 2>/dev/null | cut -d' ' -f2)"
    if [ -d /run/systemd/system ]; then echo "has_systemd=true"; fi
    if has apt-get; then echo "has_apt=true"; fi
    if has ufw; then echo "has_ufw=true"; fi
    if has netfilter-persistent; then echo "has_saved_rules=true"; fi
    firewalls
    echo "missing_packages=$(missing_packages)"
    has_memory_cgroup /sys/fs/cgroup || echo "has_memory_cgroup=false"
    echo "free_program_bytes=$(free_bytes "$top")"
    echo "free_state_bytes=$(free_bytes "$state")"
    echo "login_address=$(echo "${SSH_CONNECTION:-}" | cut -d' ' -f3)"
    echo "login_path=${LOGIN_PATH:-}"
    echo "addresses=$(ip -o address 2>/dev/null | awk '{ sub(/\/.*/, "", $4); printf "%s=%s ", $2, $4 }')"
    echo "peer_address=$(resolve "$peer")"
    echo "route_address=$(source_address "$peer")"
    echo "local_subnets=$(ip -4 route show scope link 2>/dev/null | awk '$1 ~ /\// { printf "%s ", $1 }')"
    echo "listening_ports=$(listening_ports -t)"
    echo "udp_ports=$(listening_ports -u)"
    if has_wireguard_module || [ -c /dev/net/tun ]; then echo "supports_wireguard=true"; fi
    echo "probes=$(for port; do probe "$peer" "$port"; done | cut -d= -f2 | tr '\n' ' ')"
    sed -En "s/^[^#]*(--state-dir[= ]+|SWARMPY_STATE_DIR=)[\"']?([^\"' ]+).*/state_dir=\2/p" "$options" 2>/dev/null || true
    if [ -e "$state/worker/identity.msgpack" ]; then echo "has_identity=true"; fi
    if [ -L "$top/current" ]; then echo "has_archive=true"; fi
    if [ -x /usr/local/bin/swarmpyd ]; then
        echo "is_installed=true"
        echo "installed_version=$(/usr/local/bin/swarmpyd --version 2>/dev/null | sed -n 's/^swarmpyd //p')"
        swarmpy info --format '
node_id={{.Swarm.NodeID}}
node_role={{.Swarm.Role}}
node_state={{.Swarm.LocalNodeState}}' 2>/dev/null || echo "node_state=stopped"
    fi
}

# Run `apt-get update` once, and keep its output in $updated.
update_package_lists() {
    [ -z "${updated+done}" ] || return 0
    # On a server that has just booted, automatic updates may hold the locks. `update` cannot wait for its own.
    # Any other error may concern a source that we do not need.
    tries=0
    until updated=$(apt-get -qq update 2>&1); do
        case $updated in *"Could not get lock"*) [ $((tries += 1)) -lt 12 ] || break ;; *) break ;; esac
        sleep 5
    done
}

first_version() { head -n 1 | grep -Eo '[0-9]+(\.[0-9]+)+' | head -n 1; }
offered_version() { apt-cache policy "$1" 2>/dev/null | grep Candidate: | first_version; }

# listener PORT: print the program that listens on a TCP port.
listener() {
    ss -Hltnp 2>/dev/null | awk -v port="$1" '
        $4 ~ ":" port "$" { print (split($0, quoted, "\"") > 1 ? quoted[2] : "another program"); exit }'
}

# docker_container PORT: print the container that publishes a TCP port. Without docker-proxy, it may have no listener.
docker_container() {
    has docker && pidof dockerd >/dev/null || return 0 # a request would start a stopped Docker
    timeout 10 docker --host unix:///run/docker.sock ps --format '{{.Names}} {{.Ports}}' 2>/dev/null |
    awk -v port="$1" '{
        for (i = 2; i <= NF; i++) if (sub(/->.*\/tcp,?$/, "", $i) && sub(/.*:/, "", $i)) {
            last = split($i, range, "-")
            if (range[1] <= port && port <= range[last]) { print $1; exit }
        }
    }'
}

# programs HTTP_PORT HTTPS_PORT [restic]: print what programs.py describes. It changes only apt's package lists.
programs() {
    echo "installed_linux=$(uname -r | first_version)"
    for pair in containerd:--version runc:--version haproxy:-v ${3:+restic:version}; do
        program=${pair%:*}
        if has "$program"; then
            echo "installed_$program=$("$program" "${pair#*:}" 2>/dev/null | first_version)"
        elif has apt-get; then
            update_package_lists
            echo "offered_$program=$(offered_version "$program")"
        fi
    done
    if has haproxy; then haproxy -vv 2>/dev/null | sed -n 's/^Feature list *:/haproxy_features=/p'; fi
    for port in "$1" "$2"; do
        echo "container_$port=$(docker_container "$port")"
        echo "listener_$port=$(listener "$port")"
    done
}

# Add restic to the packages to install, if apt's is new enough.
select_restic() {
    if has restic || ! has apt-get; then return; fi
    update_package_lists
    if printf '%s\n' "$min_restic" "$(offered_version restic)" | sort -CV; then with_restic=true; fi
}

# Add crun to the packages to install, if apt can download one that is new enough. Without it, the node uses runc.
select_crun() {
    if has crun || ! has apt-get; then return; fi
    update_package_lists
    printf '%s\n' "$min_crun" "$(offered_version crun)" | sort -CV || return 0
    # The lists of a host without a network may still name the package.
    if apt-get -qq -o DPkg::Lock::Timeout=300 install -y --download-only --no-install-recommends crun >/dev/null 2>&1
    then
        with_crun=true
    fi
}

# unpack NAME SHA256: turn the uploaded archive into the release NAME, which is complete whenever it exists.
unpack() {
    cd "$top/releases"
    trap 'rm -rf .upload .partial' EXIT
    echo "$2  .upload" | sha256sum --check --status || fail "the archive was damaged in transit: try again"
    rm -rf .partial
    mkdir .partial
    tar -xzf .upload -C .partial --strip-components 1 --no-same-owner
    .partial/bin/swarmpyd --version >/dev/null || fail "the archive's programs do not run on this host"
    sync -f .partial
    [ -d "$1" ] || mv .partial "$1"
}

# The node runs its own instances of these packages' programs.
disable_services() {
    for package; do
        case $package in containerd | haproxy) systemctl disable --quiet --now "$package" ;; esac
    done
}

# Mark the packages of the node's programs as manually installed. One that came with Docker would otherwise go with it,
# at the next `apt-get autoremove`. The node calls this too, whenever a program changes.
# shellcheck disable=SC2086
keep_packages() {
    has apt-mark || return 0
    set --
    for program in containerd containerd-shim-runc-v2 runc crun tini haproxy nft wg wireguard-go rsync restic ufw \
        apparmor_parser update-ca-certificates; do
        set -- "$@" "*bin/$program"
    done
    owners=$(dpkg-query --search "$@" 2>/dev/null | sed -n 's/^\([^ :,]*\)[:,].*/\1/p' | sort -u)
    [ -n "$owners" ] || return 0 # without arguments, `showauto` lists all packages
    automatic=$(apt-mark showauto $owners) || return
    [ -z "$automatic" ] || apt-mark manual $automatic >/dev/null
}

# apt's output is captured, so that it continues if the connection is lost. If it is stopped nevertheless, the next run
# finds the programs, and only $unfinished tells it that their packages are ours to complete and disable.
# shellcheck disable=SC2086
install_packages() {
    packages=$(missing_packages)
    if [ -e "$unfinished" ]; then packages="$(cat "$unfinished") $packages"; fi
    if [ -z "$packages" ] || ! has apt-get; then return; fi
    export DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1
    update_package_lists
    echo "$packages" >"$unfinished"
    sync "$unfinished"
    if ! installed=$(apt-get -qq -o DPkg::Lock::Timeout=300 install -y --no-install-recommends --no-remove $packages 2>&1)
    then
        if [ "$(missing_packages)" = "$packages" ]; then rm "$unfinished"; else disable_services $packages || true; fi
        for output in "$updated" "$installed"; do
            printf '%s\n' "$output" | grep -E -m 1 '^(E: |dpkg: error)' >&2 || true
        done
        fail "cannot install ${packages% }: check this host's package sources, or run \`dpkg --configure -a\`"
    fi
    disable_services $packages
    rm "$unfinished"
}

# activate NAME OPTIONS: make a release the current one. /usr/local/bin/swarmpyd comes last, since it marks the end.
activate() {
    ln -sfn "releases/$1" "$top/current"
    if [ -n "$2" ] && [ ! -e "$options" ]; then
        mkdir -p "${options%/*}"
        echo "SWARMPYD_OPTIONS=\"$2\"" >"$options"
    fi
    cp "$top/current/swarmpyd.service" "$unit"
    getent group swarmpy >/dev/null || groupadd --system swarmpy
    sync
    ln -sf "$top/current/bin/swarmpy" "$top/current/bin/swarmpyd" /usr/local/bin/
}

start() {
    # The user has root access through sudo already. The group lets their context reach the node without it.
    if [ "${SUDO_USER:-root}" != root ] && getent group swarmpy >/dev/null; then usermod -aG swarmpy "$SUDO_USER"; fi
    systemctl daemon-reload
    systemctl enable --quiet --now swarmpyd || fail "swarmpyd did not start: see \`journalctl -u swarmpyd\`"
}

# install_release NAME SHA256 OPTIONS: install the uploaded archive, or remove it again. OPTIONS are swarmpyd's.
install_release() (
    # The run before this one may have lost its connection, and still be at work.
    exec 9<"$top"
    flock --wait 900 9 || fail "an earlier installation is still running there: wait for its apt-get to end"
    release=$top/releases/$1
    trap '[ -L "$top/current" ] || { rm -rf "$release"; rmdir "$top/releases" "$top" 2>/dev/null || true; }' EXIT
    (unpack "$1" "$2")
    [ -e "$release/bin/restic" ] || select_restic 9<&-
    select_crun 9<&-
    install_packages 9<&-
    keep_packages || true # the node tries again, and reports a failure
    activate "$1" "$3"
)

# complete_packages: install the missing packages on a host that already has swarmpy.
complete_packages() {
    mkdir -p "$top"
    install_packages
}

# install_ufw: the package leaves it inactive. The node adds its rules, and then enables it.
install_ufw() {
    with_ufw=true
    complete_packages
}

# download_and_join URL NAME SHA256 MANAGER_HOST MANAGER_ADDRESS TOKEN [ufw]: the whole installation, for cloud-init.
download_and_join() {
    with_ufw=${7:-}
    if [ -n "$with_ufw" ] && ! has ufw && has netfilter-persistent; then
        fail "ufw conflicts with netfilter-persistent: run \`swarmpy swarm update --firewall=false\` and make a new script"
    fi
    if [ ! -x /usr/local/bin/swarmpyd ]; then
        mkdir -p "$top/releases"
        if has curl; then
            curl --fail --silent --show-error --location --retry 5 --output "$top/releases/.upload" "$1"
        else
            wget --no-verbose --output-document "$top/releases/.upload" "$1"
        fi
        address=$(source_address "$4")
        install_release "$2" "$3" "${address:+--addr $address}"
    fi
    start
    [ -e "$state/worker/identity.msgpack" ] || swarmpy swarm join --token "$6" "$5"
}

# uninstall [with-data]
uninstall() {
    if swarmpy info >/dev/null 2>&1; then swarmpy system shutdown; fi
    if [ -e "$unit" ]; then systemctl disable --quiet --now swarmpyd; fi
    if [ "${1:-}" = with-data ] && [ -d "$state" ]; then
        flock --wait 30 "$state/lock" true || fail "a swarmpyd still uses $state, so no data was deleted: stop it"
        # A volume may be a mount of a file server or of another directory, whose files are not ours to delete.
        mounts() { awk -v top="$(realpath "$state")/" 'index($5, top) == 1 { print $5 }' /proc/self/mountinfo; }
        mounts | sort -r | while read -r target; do umount "$target" || true; done
        [ -z "$(mounts)" ] || fail "cannot unmount $(mounts | head -n 1), so no data was deleted: unmount it"
        find "$state/" -mindepth 1 -delete
        mountpoint -q "$state" || [ -L "$state" ] || rmdir "$state"
    fi
    rm -f /usr/local/bin/swarmpyd /usr/local/bin/swarmpy "$unit" "$options" /etc/needrestart/conf.d/swarmpy.conf
    rm -rf "$top/releases" "$top/current" "$top/trial"
    rmdir "$top" 2>/dev/null || true
    systemctl daemon-reload
}
