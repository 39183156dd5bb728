"""See test.sh."""

import secrets
import shutil
import sys
import tempfile
import time
from contextlib import closing
from functools import partial
from pathlib import Path

import yaml
from pods import Kubernetes

from container import Failure, Image, Redis, until

PASSWORD = secrets.token_hex(16)


def call(pods: Kubernetes, number: int, *words: str) -> bytes:
    with closing(Redis(pods.pods[number].address, PASSWORD)) as client:
        return client.call(*words)


def answers(pods: Kubernetes, number: int, expected: str, *words: str) -> bool:
    return call(pods, number, *words).decode() == expected


def is_whole(pods: Kubernetes) -> bool:
    """As the operator sees it, asked in a pod as `kubectl exec` does."""
    status = pods.pods[0].container.run("ringfort", "status", "--check")
    if status.returncode != 0:
        raise Failure(status.stdout + status.stderr)
    return True


def begin(pods: Kubernetes) -> None:
    began = time.monotonic()
    pods.scale(3)
    pods.until_ready()
    for number in range(3):
        until("it takes writes", partial(answers, pods, number, "OK", "SET", f"key:{number}", str(number)))
    print(f"kubernetes: three pods were ready after {time.monotonic() - began:.0f} s")


def configure_all(pods: Kubernetes) -> None:
    """The manifest sets admin-scope cluster, so a CONFIG SET at one pod reaches all of them."""
    until("CONFIG SET is stored", partial(answers, pods, 1, "OK", "CONFIG", "SET", "hz", "23"))
    shown = pods.pods[0].container.run("ringfort", "config", "get", "hz").stdout
    if shown.split()[-4:] != ["hz", "23", "cluster", "all"]:
        raise Failure(f"CONFIG SET did not reach all pods:\n{shown}")
    print("kubernetes: CONFIG SET at one pod applies to all")


def check_data(pods: Kubernetes) -> None:
    for number in pods.pods:
        for key in range(3):
            until("what was written is there", partial(answers, pods, number, str(key), "GET", f"key:{key}"))


def restart_one(pods: Kubernetes) -> None:
    """It comes back, so it gives nothing away."""
    took = pods.stop(1)
    if took > 5:
        raise Failure(f"a pod that comes back took {took:.0f} s before it ended")
    pods.start(1)
    pods.until_ready()
    check_data(pods)
    print(f"kubernetes: a pod that was replaced is back at another address; its hook took {took:.1f} s")


def restart_all(pods: Kubernetes) -> None:
    for number in list(pods.pods):
        pods.stop(number)
    pods.scale(3)
    pods.until_ready()
    check_data(pods)
    print("kubernetes: all three came back at other addresses, with their data")


def grow_and_shrink(pods: Kubernetes) -> None:
    until("all copies are there", lambda: is_whole(pods), 180)
    pods.scale(4)
    pods.until_ready()
    until("the fourth has its share", lambda: is_whole(pods) and holds(pods, 3) > 0, 180)
    pods.set["spec"]["replicas"] = 3
    share = holds(pods, 3)
    took = pods.stop(3)
    left = pods.pods[0].container.run("ringfort", "node", "list").stdout
    if "ringfort-3" in left:
        raise Failure(f"the fourth pod did not leave in order:\n{left}")
    until("the others have all copies", lambda: is_whole(pods))
    check_data(pods)
    print(f"kubernetes: a fourth pod joined; before it went for good it gave {share} copies away, in {took:.0f} s")
    pods.forget(3)
    pods.scale(4)
    pods.until_ready()
    print("kubernetes: with an empty volume it joins again")


def holds(pods: Kubernetes, number: int) -> int:
    """How many copies a pod's node has."""
    for line in pods.pods[0].container.run("ringfort", "node", "list").stdout.splitlines():
        words = line.split()
        if f"ringfort-{number}." in line:
            return int(words[words.index("up") + 2])
    return 0


def main() -> None:
    tag, files, manifests, is_short = sys.argv[1], Path(sys.argv[2]), Path(sys.argv[3]), sys.argv[4] == "--short"
    documents = list(yaml.safe_load_all(manifests.read_text()))
    (stateful_set,) = (found for found in documents if found["kind"] == "StatefulSet")
    directory = Path(tempfile.mkdtemp(prefix="ringfort-pods-"))
    known = {"ringfort": {"password": PASSWORD, "cluster-secret": secrets.token_hex(16)}}
    pods = Kubernetes(stateful_set, Image.mounted(tag, files), known, directory)
    try:
        begin(pods)
        configure_all(pods)
        restart_one(pods)
        restart_all(pods)
        if is_short:
            print("kubernetes: skipped in the short form: a StatefulSet that grows and shrinks")
        else:
            grow_and_shrink(pods)
    except Failure as error:
        logs = (f"--- {pod.name}\n{pod.container.last_words()}" for pod in pods.pods.values())
        sys.exit(f"kubernetes: {error}\n{''.join(logs)}")
    finally:
        pods.end()
        shutil.rmtree(directory)


if __name__ == "__main__":
    main()
