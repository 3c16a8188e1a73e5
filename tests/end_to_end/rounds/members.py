# SPDX-License-Identifier: Apache-2.0
"""The three members of a cluster under test, as processes: started, killed, stopped and asked how they are. Their logs are
kept beside their data."""

import http.client
import json
import os
import signal
import subprocess
import time

peers, native, redis = 7100, 7070, 6379  # ports
numbers = (1, 2, 3)


class Members:
    def __init__(self, program, tool, directory, network, settings, election_ms):
        self.program, self.tool, self.directory, self.network = program, tool, directory, network
        self.processes = dict.fromkeys(numbers)
        self.admin = dict.fromkeys(numbers)
        self.paused = set()
        self.node = {i: i for i in numbers}  # which member of the cluster runs there
        self.settings = f"election_ms = {election_ms}\n{settings}"
        with open(f"{directory}/key", "w") as file:
            file.write("the key of this test's cluster")
        os.chmod(f"{directory}/key", 0o600)
        for i in numbers:
            self.write_settings(i, "bootstrap = true")

    def write_settings(self, i, empty):
        """`empty`: what an empty directory is to be to it."""
        first = {number: self.network.address(number, peers) for number in numbers}
        members = " ".join(f"{node}={address}" for node, address in {**first, self.node[i]: self.peer_address(i)}.items())
        with open(f"{self.directory}/{i}.toml", "w") as file:
            file.write(f'[cluster]\nnode = {self.node[i]}\nname = "rounds"\nmembers = "{members}"\n'
                       f'key_file = "{self.directory}/key"\n{empty}\n{self.settings}')

    def peer_address(self, i):
        """Each member of the cluster, there may have been several at one place, has an address of its own."""
        return self.network.address(i, peers if self.node[i] == i else peers + self.node[i])

    def data(self, i):
        return f"{self.directory}/data{i}"

    def log(self, i):
        return f"{self.directory}/log{i}"

    def log_since(self, i, offset):
        with open(self.log(i), errors="replace") as file:
            file.seek(offset)
            return file.read()

    def log_end(self, i):
        return os.path.getsize(self.log(i)) if os.path.exists(self.log(i)) else 0

    def launch(self, i):
        """Starts the process; it is not ready yet."""
        ready = f"{self.directory}/ready{i}"
        if os.path.exists(ready):
            os.unlink(ready)
        command = [self.program, "serve", "--data", self.data(i), "--config", f"{self.directory}/{i}.toml",
                   "--listen", self.network.address(i, native), "--admin", "127.0.0.1:0", "--ready-file", ready]
        if os.path.basename(self.program) == "kv":
            command += ["--resp", self.network.address(i, redis)]
        with self.network.inside(i), open(self.log(i), "a") as log:
            self.processes[i] = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def await_ready(self, i, seconds=120):
        ready, deadline = f"{self.directory}/ready{i}", time.monotonic() + seconds
        while not os.path.exists(ready):
            if self.processes[i].poll() is not None:
                raise AssertionError(f"member {i} ended with {self.processes[i].returncode}; its log is {self.log(i)}")
            if time.monotonic() > deadline:
                raise AssertionError(f"member {i} was not ready in {seconds} s; its log is {self.log(i)}")
            time.sleep(0.01)
        with open(ready) as file:
            self.admin[i] = json.load(file)["admin"]

    def start(self, *which):
        for i in which:
            self.launch(i)
        for i in which:
            self.await_ready(i)

    def kill(self, i):
        self.processes[i].kill()
        self.processes[i].wait()
        self.processes[i] = None
        self.paused.discard(i)

    def pause(self, i):
        self.processes[i].send_signal(signal.SIGSTOP)
        self.paused.add(i)

    def resume(self, i):
        self.processes[i].send_signal(signal.SIGCONT)
        self.paused.discard(i)

    def end(self, i):
        """SIGTERM; it must end by itself, cleanly."""
        process = self.processes[i]
        process.send_signal(signal.SIGTERM)
        try:
            status = process.wait(timeout=60)
        except subprocess.TimeoutExpired:
            raise AssertionError(f"member {i} did not end within a minute of SIGTERM") from None
        self.processes[i] = None
        assert status == 0, f"member {i} ended with {status} after SIGTERM; its log is {self.log(i)}"

    def kill_all(self):
        for i in numbers:
            if self.processes[i] is not None:
                self.kill(i)

    def running(self):
        return [i for i in numbers if self.processes[i] is not None and i not in self.paused]

    def check_alive(self):
        for i in numbers:
            process = self.processes[i]
            if process is not None and process.poll() is not None:
                raise AssertionError(f"member {i} ended by itself with {process.returncode}; its log is {self.log(i)}")

    def page(self, i, path="/status"):
        """What the member's admin address tells; None when it does not answer."""
        host, port = self.admin[i].rsplit(":", 1)
        connection = http.client.HTTPConnection(host, int(port))
        try:
            connection.sock = self.network.connect(i, host, int(port), 2)
            connection.request("GET", path)
            return json.load(connection.getresponse())
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def status(self, i):
        page = self.page(i)
        return None if page is None else page["cluster"]

    def leader(self, among=numbers):
        """Who leads and stamps; of several who think so, the one of the newest term. None: nobody."""
        pages = {i: self.status(i) for i in self.running() if i in among}
        stamping = [(page["term"], i) for i, page in pages.items() if page is not None and page["accepts_requests"]]
        return max(stamping)[1] if stamping else None

    def await_leader(self, among=numbers, seconds=60):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            leader = self.leader(among)
            if leader is not None:
                return leader
            self.check_alive()
            time.sleep(0.01)
        raise AssertionError(f"nobody led within {seconds} s")

    def change(self, *words, seconds=120):
        """Has the members changed by whoever leads."""
        deadline = time.monotonic() + seconds
        while True:
            leader = self.await_leader()
            command = [self.tool, "cluster", *words, "--admin", self.admin[leader], "--timeout-ms", "30000"]
            with self.network.inside(leader):
                done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            if done.returncode == 0:
                return
            if time.monotonic() > deadline:
                raise AssertionError(f"{' '.join(command)}: exit {done.returncode}\n{done.stdout}")

    def await_converged(self, seconds=120):
        """Until all have executed the same, to the end, and nobody writes any more."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            pages = [self.page(i) for i in numbers]
            if all(page is not None for page in pages):
                ends = {(page["batch_executed"], page["cluster"]["last_batch"], page["cluster"]["committed_batch"])
                        for page in pages}
                if len(ends) == 1 and len(set(ends.pop())) == 1:
                    return
            self.check_alive()
            time.sleep(0.05)
        raise AssertionError("the members do not come to the same end: "
                             + str([page and (page["batch_executed"], page["cluster"]) for page in pages]))
