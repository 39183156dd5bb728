#!/usr/bin/env bash
# Three nodes, HAProxy in front of them and Prometheus beside them, on this machine, as a small team would run them on
# three: with a password, a secret between the nodes, certificates and alerts. Ctrl-C ends all of it.
#
#   deploy/start.sh [--port PORT] [--dir DIRECTORY]
#
#   --port PORT        where Redis clients are served; all other ports follow from it (default: 6379)
#   --dir DIRECTORY    where everything is kept, for the next start too (default: ./ringfort-data/start)
#
# Needs Debian's packages haproxy and prometheus. RINGFORT_BIN names the program; without it a release build is made.
# RINGFORT_LOG_FORMAT and RINGFORT_LOG_LEVEL apply to the nodes. Other RINGFORT_ variables are ignored.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/lib/common.sh"
# Debian keeps haproxy there, and not everybody looks there.
PATH="$PATH:/usr/sbin:/sbin"

PORT=6379
DIR=./ringfort-data/start
PARTS=(node1 node2 node3 haproxy prometheus)
# Copies of everything on all nodes take about 20 s.
READY_SECONDS_MAX=120
# Until what has ended is started again, as systemd would do it.
RESTART_SECONDS=5
END_SECONDS_MAX=20
declare -A PIDS=() RESTART_AT=()

main() {
    read_flags "$@"
    need haproxy "On Debian: apt-get install haproxy"
    need prometheus "On Debian: apt-get install prometheus"
    need setpriv "On Debian: apt-get install util-linux"
    need perl "On Debian: apt-get install perl"
    exec 8>&2
    look_for_ports
    [ -n "${RINGFORT_BIN:-}" ] || echo "Building the program, unless it is up to date: the first time that takes some minutes."
    use_ringfort
    PROGRAM="$(realpath "$(command -v "$RINGFORT_BIN")")"
    unset_settings
    began=$SECONDS
    prepare

    trap 'exit 0' INT TERM
    trap end_all EXIT
    echo "Starting three nodes, HAProxy and Prometheus. The nodes copy everything to each other: about 20 seconds."
    for part in "${PARTS[@]}"; do start "$part"; done
    wait_until_ready
    announce
    keep_running
}

read_flags() {
    while [ $# -gt 0 ]; do
        case "$1" in
        --port) PORT="${2:-}" ;;
        --dir) DIR="${2:-}" ;;
        -h | --help) sed -n '2,/^set /{/^#/s/^# \{0,1\}//p}' "${BASH_SOURCE[0]}"; exit 0 ;;
        *) die "unknown: $1; --help shows what there is" ;;
        esac
        [ $# -ge 2 ] || die "$1 needs a value"
        shift 2
    done
    if ! [[ "$PORT" =~ ^[0-9]{4,5}$ ]] || [ "$PORT" -lt 1024 ] || [ "$PORT" -gt 50000 ]; then
        die "--port must be from 1024 to 50000"
    fi
    [ -n "$DIR" ] || die "--dir must name a directory"
}

# The nodes read RINGFORT_ variables as settings, which would override the ports, directories and secrets chosen here.
unset_settings() {
    local name
    for name in "${!RINGFORT_@}"; do
        case "$name" in
        RINGFORT_LOG_FORMAT | RINGFORT_LOG_LEVEL) ;;
        *) unset "$name" ;;
        esac
    done
}

# port_of WHAT [NODE]: the ports are those of docs/settings.md, moved as proxies/for-this-machine.sh moves them.
port_of() {
    local -A from=([redis]=0 [tls]=1 [cluster]=1000 [http]=2000 [haproxy]=2025 [prometheus]=3000 [peer]=10000)
    echo $((PORT + from[$1] + 10 * ${2:-0}))
}

look_for_ports() {
    local taken=() what node
    for what in redis tls http haproxy prometheus; do is_served "$(port_of $what)" && taken+=("$(port_of $what)"); done
    for node in 1 2 3; do
        for what in redis tls cluster http peer; do
            is_served "$(port_of $what $node)" && taken+=("$(port_of $what $node)")
        done
    done
    [ ${#taken[@]} -eq 0 ] || die "taken by another program: port ${taken[*]}. Give another one with --port, for example --port 7000"
}

is_served() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# Writes what the parts need into DIR. Passwords and certificates stay as they are from the first start on.
prepare() {
    umask 077
    mkdir -p "$DIR" || die "cannot make the directory $DIR"
    DIR="$(realpath "$DIR")"
    exec 9>"$DIR/lock"
    flock -n 9 || die "$DIR is in use by another start.sh: end that one, or give another --dir"
    cd "$DIR"
    mkdir -p "${PARTS[@]}"
    [ -s password ] || new_secret >password
    [ -s prometheus/ringfort-password ] || new_secret >prometheus/ringfort-password
    [ -s cluster-secret ] || new_secret >cluster-secret
    [ -s certs/server.crt ] || "$PROGRAM" cert new --dir certs >/dev/null
    for node in 1 2 3; do settings_of "$node" >"node$node/ringfort.toml"; done
    local rewrite="$ROOT/deploy/proxies/for-this-machine.sh" monitoring="$ROOT/deploy/monitoring"
    "$rewrite" "$PORT" <"$ROOT/deploy/proxies/haproxy.cfg" >haproxy/haproxy.cfg
    # More often than among real hosts: whoever tries it out does not want to wait.
    "$rewrite" "$PORT" <"$monitoring/prometheus.yml" | sed 's/_interval: 15s/_interval: 5s/' >prometheus/prometheus.yml
    cat "$monitoring/rules.yml" >prometheus/rules.yml
    cat "$monitoring/alerts.yml" >prometheus/alerts.yml
}

new_secret() { head -c 24 /dev/urandom | base64 | tr '+/' '-_'; }

settings_of() {
    cat <<END
port = $(port_of redis "$1")
tls-port = $(port_of tls "$1")
cluster-port = $(port_of cluster "$1")
http-port = $(port_of http "$1")
peer-port = $(port_of peer "$1")
join = "127.0.0.1:$(port_of peer 1),127.0.0.1:$(port_of peer 2),127.0.0.1:$(port_of peer 3)"
bootstrap-expect = 3
dir = "data"
requirepass-file = "../password"
user = "monitoring on #$(tr -d '\n' <prometheus/ringfort-password | sha256sum | cut -d ' ' -f 1) +@status"
cluster-secret-file = "../cluster-secret"
tls-cert-file = "../certs/server.crt"
tls-key-file = "../certs/server.key"
tls-ca-cert-file = "../certs/ca.crt"
tls-auth-clients = "optional"
# Clients behind a balancer try again by themselves when a connection ends.
close-on-unknown = true
proxy-protocol-from = "127.0.0.1"
maxmemory = "1gb"
# All three share this machine.
threads = 1
END
}

# start PART: as a process of its own session, so that Ctrl-C reaches this script alone. It ends when this script is killed.
start() {
    local part="$1" command
    case "$part" in
    node*) command=("$PROGRAM" serve --config ringfort.toml) ;;
    haproxy) command=(haproxy -db -f haproxy.cfg) ;;
    prometheus) command=(prometheus --config.file=prometheus.yml --storage.tsdb.path=data
        "--web.listen-address=127.0.0.1:$(port_of prometheus)") ;;
    esac
    (cd "$DIR/$part" && exec setsid setpriv --pdeathsig TERM "${command[@]}" >>log 2>&1 </dev/null) &
    PIDS[$part]=$!
    echo "${PIDS[$part]}" >"$DIR/$part/pid.new" && mv "$DIR/$part/pid.new" "$DIR/$part/pid"
}

wait_until_ready() {
    local part
    until is_served "$(port_of redis)" && is_served "$(port_of prometheus)" && is_whole; do
        for part in "${PARTS[@]}"; do is_running "$part" || give_up "$part"; done
        [ $((SECONDS - began)) -lt $READY_SECONDS_MAX ] || die "the nodes are not ready after $READY_SECONDS_MAX s: see $DIR/node1/log"
        sleep 0.5
    done
}

# Whether all nodes are up, all shards have leaders, and all copies are there.
is_whole() { "$PROGRAM" status --check --http "127.0.0.1:$(port_of http 1)" --password-file "$DIR/password" >/dev/null 2>&1; }

is_running() { kill -0 "${PIDS[$1]}" 2>/dev/null; }

give_up() {
    exec 2>&8
    echo "The end of $DIR/$1/log:" >&2
    tail -n 5 "$DIR/$1/log" >&2
    die "$1 has ended"
}

# Debian builds Prometheus without the current web interface, and serves the classic one under another path.
alerts_path() {
    local status=
    {
        printf 'GET /alerts HTTP/1.0\r\n\r\n' >&3
        read -r -t 10 _ status _ <&3
    } 3<>"/dev/tcp/127.0.0.1/$(port_of prometheus)" || true
    if [ "$status" = 404 ]; then echo /classic/alerts; else echo /alerts; fi
}

announce() {
    local node
    cat <<END
Ready after $((SECONDS - began)) s. Everything is in $DIR

Redis clients           127.0.0.1:$(port_of redis), by TLS :$(port_of tls)
HTTP                    http://127.0.0.1:$(port_of http)
what HAProxy sees       http://127.0.0.1:$(port_of haproxy)
Prometheus, its alerts  http://127.0.0.1:$(port_of prometheus)$(alerts_path)
END
    for node in 1 2 3; do
        echo "node $node by itself        127.0.0.1:$(port_of redis $node), HTTP :$(port_of http $node), process ${PIDS[node$node]}"
    done
    cat <<END

Try, in another terminal:
  cd '$DIR'
  export REDISCLI_AUTH="\$(cat password)"
  redis-cli -p $(port_of redis) SET greeting hello
  kill -9 "\$(cat node1/pid)"                    # it is started again after $RESTART_SECONDS s
  redis-cli -p $(port_of redis) GET greeting
  $PROGRAM status --watch --password-file password --http 127.0.0.1:$(port_of http)

Ctrl-C ends it all. The next start finds the data again.
END
}

# Starts again what ends, until this script is ended.
keep_running() {
    local part code
    # The shell would tell of each killed process in its own words.
    exec 2>/dev/null
    while sleep 0.5; do
        for part in "${PARTS[@]}"; do
            if [ -n "${RESTART_AT[$part]:-}" ]; then
                [ $SECONDS -ge "${RESTART_AT[$part]}" ] || continue
                unset "RESTART_AT[$part]"
                start "$part"
                echo "$part is started again, as process ${PIDS[$part]}"
            elif ! is_running "$part"; then
                code=0
                wait "${PIDS[$part]}" || code=$?
                # Wrong settings, or a node that was removed: another start would end in the same way.
                case "$code" in 1 | 2 | 3) give_up "$part" ;; esac
                echo "$part has ended (exit code $code)"
                RESTART_AT[$part]=$((SECONDS + RESTART_SECONDS))
            fi
        done
    done
}

end_all() {
    trap '' INT TERM
    echo "Ending everything."
    local part until=$((SECONDS + END_SECONDS_MAX))
    for part in "${!PIDS[@]}"; do kill -TERM "${PIDS[$part]}" 2>/dev/null || true; done
    for part in "${!PIDS[@]}"; do
        while is_running "$part"; do
            [ $SECONDS -lt $until ] || kill -KILL "${PIDS[$part]}" 2>/dev/null || true
            sleep 0.1
        done
        rm -f "$DIR/$part/pid"
    done
}

main "$@"
