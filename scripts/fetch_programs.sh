#!/bin/sh
# Unpack containerd, runc, crun and HAProxy of a Debian release, and with --docker also its Docker daemon and CLI. Tests
# and nodes use them if DIRECTORY/bin is first on PATH. The system's packages and apt sources are not changed, and root
# is not needed. The directory cannot be moved afterwards.
#
# Usage: scripts/fetch_programs.sh SUITE DIRECTORY [--docker]
set -eu
packages="containerd runc crun haproxy"
programs="containerd containerd-shim-runc-v2 ctr runc crun haproxy"
case "$# ${3:-}" in
    "2 ") ;;
    "3 --docker")
        packages="$packages ^docker(.io|-cli)$"  # a pattern, because Debian 12 has no separate package for the CLI
        programs="$programs dockerd docker-proxy docker-init docker"
        ;;
    *) echo "usage: $0 SUITE DIRECTORY [--docker], such as: $0 trixie /tmp/trixie" >&2; exit 2 ;;
esac
command -v patchelf >/dev/null || { echo "$0: patchelf is missing; run: apt-get install patchelf" >&2; exit 1; }
suite=$1
mkdir -p "$2"
top=$(realpath "$2")
[ -z "$(ls -A "$top")" ] || { echo "$0: $top is not empty; remove it or choose another directory" >&2; exit 1; }
keyring=/usr/share/keyrings/debian-archive-keyring.gpg

mkdir -p "$top/apt/lists/partial" "$top/apt/archives/partial" "$top/apt/sources.list.d" "$top/root" "$top/bin"
echo "deb [signed-by=$keyring] ${DEBIAN_MIRROR:-http://deb.debian.org/debian} $suite main" > "$top/apt/sources.list"
: > "$top/apt/status"  # nothing counts as installed, so every library is downloaded
private_apt() {
    apt-get -qq -o Dir::State="$top/apt" -o Dir::State::status="$top/apt/status" -o Dir::Cache="$top/apt" \
        -o Dir::Etc::SourceList="$top/apt/sources.list" -o Dir::Etc::SourceParts="$top/apt/sources.list.d" \
        -o APT::Sandbox::User="$(id -un)" -o Acquire::Languages=none "$@"
}
private_apt update
private_apt install --yes --download-only --no-install-recommends $packages
for package in "$top"/apt/archives/*.deb; do
    dpkg-deb --extract "$package" "$top/root"
done
rm -r "$top/apt"

# The release's libraries may be newer than the system's, and need its own loader. A wrapper script that calls the
# loader would not work for runc and crun, which execute /proc/self/exe. The other programs need only an old C library.
loader=$(find "$top/root" -type f -name 'ld-linux*.so.*' | head -n 1)
multiarch=$(basename "$(dirname "$loader")")
libraries=$top/root/lib/$multiarch:$top/root/usr/lib/$multiarch:$top/root/usr/lib
for program in $programs; do
    path=$(PATH=$top/root/usr/bin:$top/root/usr/sbin; command -v "$program") ||
        { echo "$0: the packages of $suite have no $program" >&2; exit 1; }
    case $program in
        runc | crun | haproxy) patchelf --set-interpreter "$loader" --force-rpath --set-rpath "$libraries" "$path" ;;
    esac
    ln -s "$path" "$top/bin"
done
for program in containerd runc crun haproxy; do
    version=$("$top/bin/$program" "$([ $program = haproxy ] && echo -v || echo --version)")
    echo "$version" | head -n 1
done
