"""The brokers of ``python benchmarks mqtt``. Each has ``mqtt_ports`` by node, and says which node is the `leader`."""

from __future__ import annotations

from benchmarks.processes import BenchmarkError, ProcessGroup, accepts, find_program
from benchmarks.system import NODES
from benchmarks.systems.lanyinglog import LanyingCluster
from benchmarks.systems.mqtt_clients import connect, exchange
from benchmarks.systems.nats import NatsCluster


class LanyingBroker(LanyingCluster):
    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group)
        self.mqtt_ports = {name: group.reserve_port() for name in self._names}

    def start(self, name: str, *more: str) -> None:
        super().start(name, "--mqtt-listen", f"127.0.0.1:{self.mqtt_ports[name]}", "--mqtt-open", *more)


class NatsBroker(NatsCluster):
    """Three servers, whose MQTT streams have three replicas that sync each message."""

    def __init__(self, group: ProcessGroup) -> None:
        super().__init__(group, "always")
        self.mqtt_ports = {name: group.reserve_port() for name in self.names}
        self._stream = "$MQTT_msgs"

    def _config(self, name: str) -> str:
        mqtt = f'mqtt {{ listen: "127.0.0.1:{self.mqtt_ports[name]}", stream_replicas: {NODES} }}\n'
        return super()._config(name) + mqtt

    def _has_stream(self) -> bool:
        """A server creates or finds the streams when its first MQTT client comes."""
        try:
            for port in self.mqtt_ports.values():
                exchange([port], [(connect(f"first{port}"), 4)], keep=None)
        except BenchmarkError:
            return False
        return True


class MosquittoBroker:
    """One process that keeps everything in memory."""

    def __init__(self, group: ProcessGroup) -> None:
        self.group = group
        self.mqtt_ports = {"n1": group.reserve_port()}

    def start_all(self) -> None:
        config, port = self.group.directory / "mosquitto.conf", self.mqtt_ports["n1"]
        config.write_text(f"listener {port} 127.0.0.1\nallow_anonymous true\nset_tcp_nodelay true\nlog_type error\n")
        self.group.spawn("n1", [find_program("mosquitto") or "", "-c", str(config)])
        self.group.wait(lambda: accepts(port), what="a broker that listens")

    def leader(self) -> str:
        return "n1"


Broker = LanyingBroker | NatsBroker | MosquittoBroker
