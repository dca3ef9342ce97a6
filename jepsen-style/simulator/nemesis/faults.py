"""Injects the faults of a plan. Each occurs at random times with its own rate, lasts for a while, and is undone.

A fault is the method whose name is in `plan.FAULTS`, with a leading underscore. It returns a description, or None if it
had no effect. Only faults with an effect are counted.
"""

from __future__ import annotations

from simulator.cluster.cluster import Cluster
from simulator.cluster.node import Node
from simulator.nemesis.admin_operations import AdminClient
from simulator.nemesis.membership import MemberChanges
from simulator.virtual_io.network import Link


class Nemesis:
    """Injects the faults of a plan."""

    def __init__(self, cluster: Cluster, members: MemberChanges) -> None:
        self._cluster = cluster
        self._env = env = cluster.env
        self._rng = env.rng
        self._plan = env.plan
        self._scale = env.plan.timing.election_timeout_s
        self._admin = AdminClient(cluster)
        self._members = members

    def start(self) -> None:
        """Schedules the first fault of each kind."""
        for name in self._plan.rates:
            self._schedule_next(name)
        self._admin.begin()

    def _schedule_next(self, name: str) -> None:
        self._env.scheduler.after(self._rng.expovariate(self._plan.rates[name]), self._inject, name)

    def _inject(self, name: str) -> None:
        if not self._env.healed:
            self.inject(name)
            self._schedule_next(name)

    def inject(self, name: str) -> None:
        """Injects one fault, unless the cluster has been healed."""
        what = None if self._env.healed else getattr(self, f"_{name}")()
        if what is not None:
            self._env.count(name)
            self._env.record("fault", name, what)

    def strike(self, node: Node) -> None:
        """Kills ``node`` at a moment that a client has chosen, unless the cluster has been healed."""
        if node.alive and not self._env.healed:
            node.die("killed")
            self._restart_later(node)
            self._env.count("kill")
            self._env.record("fault", "kill", node.name)

    def heal(self) -> None:
        """Stops all faults, and undoes all that can be undone."""
        self._env.healed = True
        env = self._env
        cluster = self._cluster
        env.record("heal")
        env.plan.install_kills = 0.0
        for node in cluster.nodes.values():
            node.crash_countdown = None
            node.slow_s = 0.0
            node.disk.full = node.disk.low_on_space = node.disk.broken = False
            node.disk.slow = 1.0
            node.resume()
            node.start()
            for n in range(1, 6):  # a node that is stopping may end only now, and must be started again
                env.scheduler.after(n * self._scale, self._start_if_dead, node)
        cluster.network.heal()

    # ---------------------------------------------------------------------------------------------------- choices
    def _pick_node(self) -> Node:
        """A random node, the leader more often than others."""
        nodes = list(self._cluster.nodes.values())
        leaders = [node for node in nodes if node.alive and node.core.replica.leads]
        if leaders and self._rng.random() < 0.4:
            return self._rng.choice(leaders)
        return self._rng.choice(nodes)

    def _duration_s(self) -> float:
        """The length of a fault: from a moment to a few election timeouts."""
        return self._scale * self._rng.choice((0.05, 0.3, 1.0, 1.0, 3.0)) * self._rng.uniform(0.5, 1.5)

    # ------------------------------------------------------------------------------------------------------ death
    def _kill(self, *, power: bool = False) -> str | None:
        node = self._pick_node()
        if not node.alive:
            return None
        node.die("power cut" if power else "killed", power=power)
        self._restart_later(node)
        return node.name

    def _restart_later(self, node: Node) -> None:
        self._env.scheduler.after(self._duration_s(), node.start)

    def _kill_at_step(self) -> str | None:
        node = self._pick_node()
        if not node.alive or node.crash_countdown is not None:
            return None
        node.crash_countdown = self._rng.randrange(1, 40)
        # The time of the crash is unknown, so check several times whether the node needs a restart.
        for n in range(1, 4):
            self._env.scheduler.after(n * self._scale, self._start_if_dead, node)
        return node.name

    def _start_if_dead(self, node: Node) -> None:
        if not node.alive:
            node.start()

    def _power_cut_one(self) -> str | None:
        return self._kill(power=True)

    def _power_cut_some(self) -> str | None:
        return self._power_cut(self._rng.sample(self._env.node_names, self._rng.randint(1, len(self._env.node_names))))

    def _power_cut_all(self) -> str | None:
        return self._power_cut(self._env.node_names)

    def _power_cut(self, node_names: list[str]) -> str | None:
        struck = [node for node in (self._cluster.nodes[name] for name in node_names) if node.alive]
        for node in struck:
            node.die("power cut", power=True)
            self._restart_later(node)
        return ",".join(node.name for node in struck) or None

    def _restart_cleanly(self) -> str | None:
        node = self._pick_node()
        if not node.runs or node.stopping:
            return None
        replica = node.core.replica
        others = sorted(replica.guard.voters - {node.name})
        if replica.leads and others and self._rng.random() < 0.5:
            node.run(node.core.replica.transfer, self._rng.choice(others), node.now)
            self._env.scheduler.after(self._scale * 0.2, node.stop_cleanly)
        else:
            node.stop_cleanly()
        for n in range(1, 4):
            self._env.scheduler.after(n * self._scale, self._start_if_dead, node)
        return node.name

    def _pause(self) -> str | None:
        node = self._pick_node()
        if not node.runs:
            return None
        node.pause()
        self._env.scheduler.after(self._duration_s(), node.resume)
        return node.name

    # ---------------------------------------------------------------------------------------------------- network
    def _cut(self, directions: set[tuple[str, str]]) -> str | None:
        if not directions:
            return None
        self._cluster.network.set_cut(directions, cut=True)
        self._env.scheduler.after(self._duration_s(), self._heal_partition, directions)
        return " ".join(f"{a}>{b}" for a, b in sorted(directions))

    def _heal_partition(self, directions: set[tuple[str, str]]) -> None:
        if not self._env.healed:  # `heal` has ended this partition, and a final check may have made its own since
            self._cluster.network.set_cut(directions, cut=False)

    def _partition(self, left: list[str], right: list[str]) -> set[tuple[str, str]]:
        return {(a, b) for a in left for b in right} | {(b, a) for a in left for b in right}

    def _partition_halves(self) -> str | None:
        """Separates a minority from a majority, with clients on both sides."""
        names = list(self._env.node_names)
        self._rng.shuffle(names)
        left = names[: self._rng.randint(1, max(1, len(names) // 2))]
        right = [name for name in names if name not in left]
        for client in self._env.client_names:
            (left if self._rng.random() < 0.5 else right).append(client)
        return self._cut(self._partition(left, right))

    def _partition_leader(self) -> str | None:
        leaders = [name for name, node in self._cluster.nodes.items() if node.alive and node.core.replica.leads]
        if not leaders:
            return None
        others = [name for name in self._env.node_names if name != leaders[0]]
        return self._cut(self._partition([leaders[0]], others))

    def _minority_leader(self) -> str | None:
        """Partitions the leader into a minority until it is replaced, and then returns leadership to it. What it did in
        the minority must not count. Usually the minority's messages to it are delayed and its own are dropped, so it
        leads again before the minority has followed another leader for long."""
        leader = self._leader()
        minority = (len(self._env.node_names) - 1) // 2
        if leader is None or not minority:
            return None
        others = [name for name in self._env.node_names if name != leader.name]
        few = self._rng.sample(others, minority - 1)
        directions = self._partition([leader.name, *few], [name for name in others if name not in few])
        self._cluster.network.set_cut(directions, cut=True)
        together_s = self._scale * self._rng.uniform(1.3, 2.5)
        self._env.scheduler.after(together_s, self._heal_partition, directions)
        if self._rng.random() < 0.7:
            for name in few:
                self._cluster.network.links[name, leader.name].extra_s = self._scale * self._rng.uniform(1, 4)
            outbound = {(leader.name, name) for name in few}
            self._env.scheduler.after(together_s + 0.05 * self._scale, self._cut_for, outbound, 3 * self._scale)
        for n in range(8):
            self._env.scheduler.after(together_s + 0.15 * (n + 1) * self._scale, self._return_leadership, leader)
        self._env.scheduler.after(together_s + 3 * self._scale, self._unclog_all)
        return f"{leader.name} {few}"

    def _cut_for(self, directions: set[tuple[str, str]], seconds: float) -> None:
        if not self._env.healed:
            self._cluster.network.set_cut(directions, cut=True)
            self._env.scheduler.after(seconds, self._heal_partition, directions)

    def _leader(self) -> Node | None:
        """A node that believes that it leads."""
        for node in self._cluster.nodes.values():
            if node.runs and node.core.replica.leads:
                return node
        return None

    def _return_leadership(self, to: Node) -> None:
        """Gives leadership to ``to`` again, if it accepts."""
        for node in self._cluster.nodes.values():
            if self._env.healed or node is to or not node.runs or not node.core.replica.leads:
                continue
            if to.name in node.core.replica.guard.voters:
                node.run(node.core.replica.transfer, to.name, node.now)
                node.run(node.wake)

    def _unclog_all(self) -> None:
        for link in self._cluster.network.links.values():
            link.extra_s = 0.0

    def _partition_ring(self) -> str | None:
        """Lets each node see only its two neighbours."""
        node_names = self._env.node_names
        if len(node_names) < 4:
            return None
        partition = {
            (a, b)
            for i, a in enumerate(node_names)
            for j, b in enumerate(node_names)
            if (i - j) % len(node_names) in (2, 3)
        }
        return self._cut(partition)

    def _partition_bridge(self) -> str | None:
        """Makes two sides, and one node that sees both."""
        node_names = list(self._env.node_names)
        if len(node_names) < 3:
            return None
        self._rng.shuffle(node_names)
        half = len(node_names) // 2
        return self._cut(self._partition(node_names[:half], node_names[half + 1 :]))

    def _zone(self) -> tuple[list[str], list[str]]:
        """The nodes of one zone, and those of all others."""
        there = self._cluster.nodes_in(self._rng.choice(sorted(set(self._plan.zones))))
        return there, [name for name in self._env.node_names if name not in there]

    def _zone_cut(self) -> str | None:
        """Cuts a zone off. Clients still reach it."""
        return self._cut(self._partition(*self._zone()))

    def _zone_power(self) -> str | None:
        return self._power_cut(self._zone()[0])

    def _zone_slow(self) -> str | None:
        """Adds latency between one zone and all others."""
        directions = self._partition(*self._zone())
        links = [link for way, link in self._cluster.network.links.items() if way in directions]
        extra_s = self._scale * self._rng.uniform(0.05, 0.3)
        for link in links:
            link.extra_s = extra_s
            self._env.scheduler.after(self._duration_s(), self._unclog, link)
        return f"{len(links)} links"

    def _one_way(self) -> str | None:
        if len(self._env.node_names) < 2:
            return None
        node = self._pick_node().name
        others = [name for name in self._env.node_names if name != node]
        chosen = self._rng.sample(others, self._rng.randint(1, len(others)))
        outward = self._rng.random() < 0.5
        return self._cut({(node, other) if outward else (other, node) for other in chosen})

    def _client_cut(self) -> str | None:
        client = self._rng.choice(self._env.client_names)
        node = self._pick_node().name
        return self._cut(self._partition([client], [node]))

    def _clog(self) -> str | None:
        """Makes a link very slow, so that its messages come late, perhaps in another term."""
        links = [link for link in self._cluster.network.links.values() if link.up]
        if not links:
            return None
        link = self._rng.choice(links)
        link.extra_s = self._duration_s()
        self._env.scheduler.after(self._duration_s(), self._unclog, link)
        return f"{link.sender}>{link.to}"

    def _unclog(self, link: Link) -> None:
        link.extra_s = 0.0

    def _reset(self) -> str | None:
        links = [link for link in self._cluster.network.links.values() if link.up]
        if not links:
            return None
        link = self._rng.choice(links)
        self._cluster.network.reset(link.sender, link.to)
        return f"{link.sender}>{link.to}"

    # ------------------------------------------------------------------------------------------- clocks and disks
    def _clock_jump(self) -> str | None:
        node = self._pick_node()
        jump = self._rng.choice((-3600.0, -1.0, -0.01, 0.01, 1.0, 3600.0))
        node.clock.wall_jump_s += jump
        return f"{node.name} {jump:+g}s"

    def _disk_slow(self) -> str | None:
        node = self._pick_node()
        node.disk.slow = self._rng.choice((5.0, 30.0))
        self._env.scheduler.after(self._duration_s(), self._restore_disk_speed, node)
        return node.name

    def _restore_disk_speed(self, node: Node) -> None:
        node.disk.slow = 1.0

    def _disk_full(self) -> str | None:
        node = self._pick_node()
        if not node.disk.has_capacity():
            return None
        node.disk.low_on_space = True
        node.disk.full = self._rng.random() < 0.7
        self._env.scheduler.after(self._duration_s(), self._disk_has_room, node)
        return node.name

    def _disk_has_room(self, node: Node) -> None:
        node.disk.full = node.disk.low_on_space = False

    def _disk_error(self) -> str | None:
        """Makes the next write fail. The process must end."""
        node = self._pick_node()
        if not node.alive or node.disk.broken:
            return None
        node.disk.broken = True
        for n in range(1, 4):
            self._env.scheduler.after(n * self._scale, self._start_if_dead, node)
        return node.name

    def _corrupt(self) -> str | None:
        """Flips bits on the disks of a fixed minority, because a majority must be able to continue."""
        victims = self._env.node_names[: (len(self._env.node_names) - 1) // 2]
        if not victims:
            return None
        if not self._all_joined():
            return None  # one disk at a time, because a node that lost its disk needs all others
        node = self._cluster.nodes[self._rng.choice(victims)]
        index = node.disk.flip()
        return None if index is None else f"{node.name} entry {index}"

    def _all_joined(self) -> bool:
        """Whether every node has joined, and has an undamaged disk."""
        nodes = self._cluster.nodes.values()
        return all(node.disk.joined and not node.disk.damaged and not node.unrecoverable for node in nodes)

    def _wipe(self) -> str | None:
        """Brings a node back with an empty disk."""
        node = self._pick_node()
        if len(self._env.node_names) < 3 or not self._all_joined():
            return None
        node.die("its disk is lost", power=True)
        node.disk.wipe()
        self._restart_later(node)
        return node.name

    def _long_gone(self) -> str | None:
        """Kills a node for so long that retention does not wait for it."""
        node = self._pick_node()
        if not node.alive or sum(not other.alive for other in self._cluster.nodes.values()):
            return None
        node.die("killed for long")
        self._env.scheduler.after(self._scale * self._rng.uniform(4, 10), self._come_back, node, node.incarnation)
        return node.name

    @staticmethod
    def _come_back(node: Node, incarnation: int) -> None:
        """Starts ``node`` after a long absence, unless somebody else started or killed it since."""
        if node.incarnation == incarnation:
            node.start()

    # ------------------------------------------------------------------------------------------------- membership
    def _member_add(self) -> str | None:
        """Lets the operator add a node."""
        return self._members.add()

    def _member_remove(self) -> str | None:
        """Lets the operator remove a node."""
        return self._members.remove()

    # ------------------------------------------------------------------------------------------------- leadership
    def _transfer(self) -> str | None:
        """Lets the operator move leadership."""
        for node in self._cluster.nodes.values():
            if node.runs and node.core.replica.leads and len(node.core.replica.guard.voters) > 1:
                to = self._rng.choice(sorted(node.core.replica.guard.voters - {node.name}))
                if node.core.replica.transferring_to is None:
                    node.run(node.core.replica.transfer, to, node.now)
                    node.run(node.wake)
                    return f"{node.name}>{to}"
        return None
