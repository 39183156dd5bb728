#!/usr/bin/env bash
# Checks chart and manifests against the schemas of Kubernetes' API, and plays the StatefulSet: three pods that look for each other, are replaced one by
# one and all at once, at new addresses each time; a fourth that comes, and gives everything away before it goes for good.
#
#   deploy/kubernetes/test.sh [--short]     (--short: without the fourth pod)
#
# Needs root, Python 3 with pip and venv, and the Debian packages buildah, iproute2 and util-linux. RINGFORT_BIN names a built program.
set -euo pipefail
HERE="$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)"
source "$HERE/../../scripts/lib/common.sh"
source "$HERE/tools.sh"
need_python
need ip "On Debian: apt-get install iproute2"
need buildah "On Debian: apt-get install buildah"
use_helm
use_schemas

ALL=(--set "tls.clients=a,tls.nodes=b,monitoring.serviceMonitor=true,settings.maxmemory-policy=allkeys-lru,replicas=5")

# admin_scope [HELM FLAGS]: every value of RINGFORT_ADMIN_SCOPE that the chart renders.
admin_scope() {
    "$HELM" template ringfort "$HERE/ringfort" "$@" | sed -n '/name: RINGFORT_ADMIN_SCOPE/{n;s/.*value: //;s/"//g;p}'
}

check_manifests() {
    local rendered="$1"
    "$HERE/render.sh" --check
    "$HELM" lint --quiet --strict "$HERE/ringfort"
    "$HELM" template ringfort "$HERE/ringfort" "${ALL[@]}" >"$rendered"
    "$PYTHON" -m kubernetes_validate --strict --quiet --no-warn "$HERE/ringfort.yaml" "$rendered"
    for wrong in replicas=0 settings.port=7000 image.tga=1 drain.timeout=soon; do
        if "$HELM" template ringfort "$HERE/ringfort" --set "$wrong" >/dev/null 2>&1; then
            die "the chart takes $wrong"
        fi
    done
    [ "$(admin_scope)" = cluster ] || die "a new install does not get admin-scope cluster"
    [ "$(admin_scope --is-upgrade)" = "" ] || die "an upgrade changes admin-scope"
    [ "$(admin_scope --set settings.admin-scope=node)" = node ] || die "settings.admin-scope does not win"
    echo "kubernetes: chart and manifests hold against the schemas of Kubernetes 1.37"
    echo "kubernetes: skipped: the schema of ServiceMonitor, which is no part of Kubernetes, and an API server"
}

scratch="$(mktemp -d)"
tag="localhost/ringfort:pods-$$"
trap 'rm -r "$scratch"' EXIT
check_manifests "$scratch/all.yaml"
"$HERE/../container/build.sh" --tag "$tag" >/dev/null
container="$(buildah from --pull-never "$tag")"
trap 'buildah rm "$container" >/dev/null; buildah rmi "$tag" >/dev/null; rm -r "$scratch"' EXIT
files="$(buildah mount "$container")"
export PYTHONPATH="$HERE/../container:$PYTHONPATH"
unshare --net --pid --fork --kill-child --mount-proc "$PYTHON" "$HERE/test.py" "$tag" "$files" "$HERE/ringfort.yaml" "${1:-}"
