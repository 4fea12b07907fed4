# Shared by .ci/run and .ci/full, which source it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CI=true  # a test that needs a missing tool fails instead of being skipped
export PATH="$PATH:/sbin:/usr/sbin"
export KAFKALITE_KAFKA_JARS=${KAFKALITE_KAFKA_JARS:-$PWD/build/kafka}
unset REWRITE PYTHONPATH VIRTUAL_ENV
unset PYTHONDONTWRITEBYTECODE  # otherwise every process that a test starts compiles the package again

say() { printf '\n== %s (at %d s)\n' "$*" "$SECONDS"; }

# Takes COMMAND:PACKAGE pairs, and installs the Debian package of each missing command. Only root can do that.
install_missing() {
    local pair packages=()
    for pair in "$@"; do
        command -v "${pair%%:*}" >/dev/null || packages+=("${pair##*:}")
    done
    find_python >/dev/null || packages+=(python3 python3-venv)
    if [ "${#packages[@]}" -gt 0 ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        say "installing ${packages[*]}"
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}"
    fi
}

# Prints the path of the first Python that is new enough and can create virtual environments.
find_python() {
    local candidate
    for candidate in python3 python3.{15,14,13,12,11}; do
        command "$candidate" -c 'import ensurepip, sys, venv; assert sys.version_info >= (3, 11); print(sys.executable)' \
            2>/dev/null && return
    done
    return 1
}

install_missing unshare:util-linux mount:mount losetup:mount mkfs.ext4:e2fsprogs openssl:openssl kcat:kcat etcd:etcd-server \
    gcc:gcc curl:curl
python=$(find_python) || { echo "Python 3.11 or newer with venv is required: install python3-venv" >&2; exit 1; }
python3() { "$python" "$@"; }  # what the README calls python3

# Pins every later use of pip, also in builds and in tests. It is a URL, because pip splits a path at its spaces.
pin_pip() {
    PIP_CONSTRAINT=$(python3 -c 'import pathlib; print(pathlib.Path(".ci/constraints.txt").resolve().as_uri())')
    export PIP_CONSTRAINT PIP_BUILD_CONSTRAINT=$PIP_CONSTRAINT
}

install() { .venv/bin/uv pip install -q --constraint .ci/constraints.txt --build-constraint .ci/constraints.txt "$@"; }
