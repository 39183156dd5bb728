# shellcheck shell=bash
# The tools that render and test the chart. Source it after scripts/lib/common.sh.

HELM3_VERSION=3.19.0
HELM4_VERSION=4.2.0
KUBERNETES_VERSION=1.34.3
ETCD_VERSION=3.4.16

# use_program VARIABLE PACKAGE PROGRAM VERSION: exports VARIABLE. Unless the caller has set it, the program comes from conda-forge into target/peers.
use_program() {
    local path="${!1:-}"
    [ -n "$path" ] ||
        path="$(PYTHONPATH="$ROOT/scripts" python3 -c 'import sys; from harness import tools; print(tools.from_conda_forge(*sys.argv[1:]) or "")' "$2" "$3" "$4" "$1")"
    path="$(command -v "$path")" || die "needs $3: install micromamba, or name the program in $1"
    export "$1=$path"
}

# Sets HELM: what the caller names, or what is installed, or Helm 4 from conda-forge.
use_helm() {
    HELM="${HELM:-$(command -v helm || true)}"
    use_program HELM kubernetes-helm helm "$HELM4_VERSION"
}

# Sets the programs that test_chart.py runs.
use_control_plane() {
    use_program HELM3 kubernetes-helm helm "$HELM3_VERSION"
    use_program HELM4 kubernetes-helm helm "$HELM4_VERSION"
    use_program KUBECTL kubernetes-client kubectl "$KUBERNETES_VERSION"
    use_program KUBE_APISERVER kubernetes-server kube-apiserver "$KUBERNETES_VERSION"
    use_program ETCD etcd etcd "$ETCD_VERSION"
}

# Sets PYTHON: one with PyYAML.
use_yaml() {
    local venv="${CARGO_TARGET_DIR:-$ROOT/target}/kubernetes/python"
    PYTHON="$venv/bin/python"
    if ! "$PYTHON" -c 'import yaml' 2>/dev/null; then
        python3 -m venv "$venv" || die "needs Python's venv. On Debian: apt-get install python3-venv"
        "$PYTHON" -m pip install --quiet PyYAML || die "pip could not install PyYAML"
    fi
}
