"""The process of `ringfort import redis://...`."""

import os
import subprocess

import server as servers
from harness.errors import Failed
from harness.waiting import wait_until

WAIT_SECONDS = 60.0


class Import:
    """The command that follows a server."""

    def __init__(self, port: int, nodes: list[int], directory: str) -> None:
        hosts = ",".join(f"127.0.0.1:{node}" for node in nodes)
        self.words = [servers.ringfort_binary(), "import", f"redis://127.0.0.1:{port}", "--host", hosts]
        self.hosts = hosts
        self.log = os.path.join(directory, "import.log")
        self.start()

    def start(self) -> None:
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(self.words, stdout=log, stderr=log, env=servers.clean_environment())

    def said(self) -> str:
        with open(self.log, errors="replace") as log:
            return log.read()

    def wait_for(self, text: str, times: int = 1) -> None:
        def has_said() -> bool:
            has_ended = self.process.poll() is not None
            if self.said().count(text) >= times:
                return True
            if has_ended:
                raise Failed(f"the import ended without saying '{text}':\n{self.said()}")
            return False

        wait_until(f"the import says '{text}'", has_said, WAIT_SECONDS, pause_seconds=0.05, details=self.said)

    def cut_over(self, *more: str) -> str:
        words = [self.words[0], "import", "--cut-over", "--host", self.hosts, *more]
        done = subprocess.run(words, capture_output=True, text=True, env=servers.clean_environment(), check=False, timeout=WAIT_SECONDS)
        code = self.process.wait(WAIT_SECONDS) if done.returncode == 0 else None
        if done.returncode != 0 or code != 0:
            raise Failed(f"--cut-over ended with {done.returncode}, the import with {code}:\n{done.stdout}{done.stderr}\n{self.said()}")
        return done.stdout

    def kill(self) -> None:
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()
