# Shared by .ci/run and .ci/full, which source it.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
export CI=true  # a test that needs a missing tool fails instead of being skipped
export PATH="$PATH:/sbin:/usr/sbin"

# Downloaded programs and other Pythons are kept outside the checkout, where no test can come across them.
export KAFKALITE_TOOLS=${KAFKALITE_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/kafkalite-tests}
export KAFKALITE_KAFKA_JARS=${KAFKALITE_KAFKA_JARS:-$KAFKALITE_TOOLS/kafka}
NEWEST_PYTHON=3.15

unset REWRITE PYTEST_ADDOPTS PYTHONPATH VIRTUAL_ENV
unset PYTHONDONTWRITEBYTECODE  # otherwise every process that a test starts compiles the package again

say() { printf '\n== %s (at %d s)\n' "$*" "$SECONDS"; }

# Takes COMMAND:PACKAGE pairs, and installs the Debian package of each missing command. Only root can do that.
install_missing() {
    local pair packages=()
    for pair in "$@"; do
        command -v "${pair%%:*}" >/dev/null || packages+=("${pair##*:}")
    done
    if [ "${#packages[@]}" -gt 0 ] && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
        say "installing ${packages[*]}"
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${packages[@]}"
    fi
}

# Prints the path of the first Python that is new enough and can create virtual environments.
find_python() {
    local candidate
    for candidate in python3 python3.{14,15}; do
        command "$candidate" -c 'import ensurepip, sys, venv; assert sys.version_info >= (3, 14); print(sys.executable)' \
            2>/dev/null && return
    done
    return 1
}

install_missing unshare:util-linux mount:mount losetup:mount mkfs.ext4:e2fsprogs openssl:openssl kcat:kcat etcd:etcd-server \
    gcc:gcc curl:curl bindfs:bindfs mergerfs:mergerfs
python=$(find_python) || { echo "Python 3.14 or newer is required, with its module venv" >&2; exit 1; }
python3() { "$python" "$@"; }  # what the README calls python3

# Pins every later use of pip, also in builds and in tests. It is a URL, because pip splits a path at its spaces.
pin_pip() {
    PIP_CONSTRAINT=$(python3 -c 'import pathlib; print(pathlib.Path(".ci/constraints.txt").resolve().as_uri())')
    export PIP_CONSTRAINT PIP_BUILD_CONSTRAINT=$PIP_CONSTRAINT
}

install() { .venv/bin/uv pip install -q --constraint .ci/constraints.txt --build-constraint .ci/constraints.txt "$@"; }

# Usage: install_from_conda NAME PACKAGE...
# Creates the environment $KAFKALITE_TOOLS/NAME, unless it exists.
install_from_conda() {
    local prefix=$KAFKALITE_TOOLS/$1
    shift
    [ -e "$prefix/ready" ] && return
    rm -rf "$prefix"
    micromamba create -q -y -p "$prefix" -c conda-forge "$@" >&2 && touch "$prefix/ready"
}

# Prints the path of the Python with this version. It installs one with micromamba or uv if the machine has none.
python_of_version() {
    local version=$1
    if command "python$version" -c 'import sys; print(sys.executable)' 2>/dev/null; then
        return
    fi
    if command -v micromamba >/dev/null; then
        install_from_conda "python$version" "python=$version" && echo "$KAFKALITE_TOOLS/python$version/bin/python"
    else
        .venv/bin/uv python install -q --no-bin "$version" >&2 && .venv/bin/uv python find --system "$version"
    fi
}

# Usage: copy_checkout DIRECTORY PYTHON REQUIREMENT...
# Copies the checkout's sources, and installs the requirements in the copy's `.venv`. An editable installation writes
# its metadata into the sources, which the checkout's own environment uses.
copy_checkout() {
    local copy=$1 interpreter=$2
    shift 2
    mkdir -p "$copy"
    # The root is not archived itself: tar would fail if mypy created its cache there meanwhile.
    find . -mindepth 1 -maxdepth 1 -print0 |
        tar -c --exclude=./.git --exclude={.venv,build,__pycache__,'*.egg-info','.*_cache'} --null -T - |
        tar -x -C "$copy" || return
    .venv/bin/uv venv -q -p "$interpreter" "$copy/.venv" || return
    install --directory "$copy" -p .venv "$@"
}

# Prints the path of the newest Python, or says that its tests do not run.
newest_python() {
    python_of_version "$NEWEST_PYTHON" && return
    echo "NOT TESTED: Python $NEWEST_PYTHON could not be installed. Put python$NEWEST_PYTHON on the PATH." >&2
    return 1
}
