# SPDX-License-Identifier: Apache-2.0
"""Process and network faults for cluster_rounds.py. Disk faults are in disks.py."""

import concurrent.futures
import threading
import time

from rounds.network import clients, members


class Fault:
    """begin() injects the fault and returns a description, end() removes it, and settle() waits for restarts."""

    weight = 6  # Relative frequency.
    hold_seconds = (0.0, 0.5)  # The range of the fault's duration.
    needs_namespaces = False
    unavailable = ()  # Members that cannot take part in a quorum during the fault.
    may_stall = False  # Whether clients may make no progress although a quorum exists.

    def __init__(self, test, member, random):
        self.test, self.member, self.random = test, member, random
        self.cluster, self.network = test.cluster, test.cluster.network
        self.others = [i for i in members if i != member]

    def name(self, member=None):
        return f"node {self.cluster.ids[self.member if member is None else member]}"

    def settle(self):
        for node in self.cluster.nodes:
            node.wait_ready()


class Kill(Fault):
    """Sends SIGKILL, then restarts the member."""

    weight, hold_seconds = 24, (0.0, 1.5)

    def begin(self):
        self.unavailable = (self.member,)
        self.cluster.kill(self.member)
        return f"kill {self.name()}"

    def end(self):
        for i in self.unavailable:
            self.cluster.launch(i)


class KillAll(Kill):
    weight, hold_seconds = 3, (0.0, 0.5)

    def begin(self):
        self.unavailable = members
        for i in members:
            self.cluster.kill(i)
        return "kill all nodes"


class Stop(Fault):
    """Sends SIGSTOP, then SIGCONT."""

    weight, hold_seconds = 16, (0.2, 3.0)

    def begin(self):
        self.unavailable = (self.member,)
        self.cluster.pause(self.member)
        return f"stop {self.name()}"

    def end(self):
        self.cluster.resume(self.member)


class LinkFault(Fault):
    hold_seconds, needs_namespaces = (0.3, 3.0), True

    def cut(self, inbound=(), outbound=()):
        """Drops the member's packets from the `inbound` hosts and to the `outbound` hosts."""
        self.links = [(self.member, host) for host in outbound] + [(host, self.member) for host in inbound]
        self.network.cut(*self.links)

    def end(self):
        self.network.heal(*self.links)


class Partition(LinkFault):
    """Separates a member from its peers. Clients still reach it."""

    weight = 14

    def begin(self):
        self.unavailable = (self.member,)
        self.cut(self.others, self.others)
        return f"partition {self.name()}"


class DropInbound(LinkFault):
    def begin(self):
        self.cut(inbound=self.others)
        return f"drop peer traffic to {self.name()}"


class DropOutbound(LinkFault):
    def begin(self):
        self.cut(outbound=self.others)
        return f"drop peer traffic from {self.name()}"


class CutLink(LinkFault):
    """Separates two members. Both still reach the third."""

    def begin(self):
        other = self.random.choice(self.others)
        self.cut([other], [other])
        return f"cut the link between {self.name(other)} and {self.name()}"


class CutClients(LinkFault):
    weight, may_stall = 5, True

    def begin(self):
        self.cut([clients], [clients])
        return f"cut the clients off from {self.name()}"


class Isolate(LinkFault):
    """Separates a member from peers and clients, as a power failure would."""

    may_stall = True  # Its clients wait until their connections time out.

    def begin(self):
        self.unavailable = (self.member,)
        self.cut([clients, *self.others], [clients, *self.others])
        return f"isolate {self.name()}"


class Flap(Fault):
    """Cuts random peer links, one at a time, for 10 to 150 ms each."""

    weight, hold_seconds, needs_namespaces = 4, (1.0, 3.0), True
    may_stall = True  # Elections may keep failing.

    def begin(self):
        self.stopped = threading.Event()
        self.flapping = concurrent.futures.ThreadPoolExecutor(1).submit(self.flap)
        return "flap links"

    def flap(self):
        deadline = time.monotonic() + self.hold_seconds[1]  # Bounds the thread if the test is interrupted.
        while not self.stopped.is_set() and time.monotonic() < deadline:
            link = self.random.sample(members, 2)
            self.network.cut(link)
            time.sleep(self.random.uniform(0.01, 0.15))
            self.network.heal(link)

    def end(self):
        self.stopped.set()
        self.flapping.result()


class Slow(Fault):
    """Adds delay and loss to a member's outgoing packets."""

    weight, hold_seconds, needs_namespaces = 5, (1.0, 3.0), True

    def begin(self):
        delay, loss = self.random.randint(5, 40), self.random.randint(0, 5)
        self.network.delay(self.member, delay, loss)
        return f"slow down {self.name()} ({delay} ms, {loss}% loss)"

    def end(self):
        self.network.remove_delay(self.member)


class LoseQuorum(Fault):
    """Makes two members unavailable at once."""

    weight, hold_seconds = 10, (0.2, 2.0)

    def begin(self):
        kinds = [Kill, Stop, Partition] if self.network.can_partition else [Kill, Stop]
        self.unavailable = (self.member, self.random.choice(self.others))
        self.parts = [self.random.choice(kinds)(self.test, member, self.random) for member in self.unavailable]
        return " and ".join(part.begin() for part in self.parts)

    def end(self):
        for part in self.parts:
            part.end()


kinds = {
    "kill": Kill,
    "stop": Stop,
    "partition": Partition,
    "inbound": DropInbound,
    "outbound": DropOutbound,
    "link": CutLink,
    "clients": CutClients,
    "isolate": Isolate,
    "flap": Flap,
    "slow": Slow,
    "two": LoseQuorum,
    "all": KillAll,
}
